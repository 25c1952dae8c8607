//! Prepared statements, executed by handle.

use baton_sqlserver::interface::{SqlRpcParameter, SqlSessionRequest, SqlValue};
use baton_sqlserver::tds::prepared::{PreparedStatements, ResolvedRpcCall};
use baton_sqlserver::tds::request::RpcCall;

fn value(value: SqlValue) -> SqlRpcParameter {
    SqlRpcParameter { name: String::new(), value, output: false }
}

fn call(name: &str, values: Vec<SqlValue>) -> RpcCall {
    RpcCall { name: name.into(), parameters: values.into_iter().map(value).collect() }
}

fn names(request: &SqlSessionRequest) -> Vec<String> {
    match request {
        SqlSessionRequest::Procedure { parameters, .. } => parameters.iter().map(|p| p.name.clone()).collect(),
        SqlSessionRequest::Batch(_) => Vec::new(),
    }
}

#[test]
fn positional_rpc_parameters_get_names_from_declaration_list() {
    let declarations = "@a int, @b decimal(10,2),@c nvarchar(max) OUTPUT";
    let values =
        vec![SqlValue::Text("x".into()), SqlValue::Text(declarations.into()), SqlValue::Int(1), SqlValue::Int(2)];
    match PreparedStatements::default().resolve_call(call("sys.sp_executesql", values)) {
        ResolvedRpcCall::Execute { request, handle_output: None } => {
            assert_eq!(names(&request), ["@stmt", "@params", "@a", "@b"])
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn prepared_statement_handle_is_valid_until_released() {
    let mut prepared = PreparedStatements::default();
    let statement = vec![SqlValue::Null, SqlValue::Text("@a int".into()), SqlValue::Text("SELECT @a".into())];
    let ResolvedRpcCall::ReturnHandle(handle) = prepared.resolve_call(call("sp_prepare", statement.clone())) else {
        panic!()
    };
    assert_eq!(handle.value, SqlValue::Int(1));
    let run = call("sp_execute", vec![SqlValue::Int(1), SqlValue::Int(7)]);
    match prepared.resolve_call(run.clone()) {
        ResolvedRpcCall::Execute { request, handle_output: None } => {
            assert_eq!(names(&request), ["@stmt", "@params", "@a"])
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(prepared.resolve_call(call("sp_unprepare", vec![SqlValue::Int(1)])), ResolvedRpcCall::Nothing);
    assert!(matches!(prepared.resolve_call(run), ResolvedRpcCall::Refused(message) if message.number == 8179));
    assert!(
        matches!(prepared.resolve_call(call("sp_prepexec", statement)), ResolvedRpcCall::Execute { handle_output: Some(handle), .. } if handle.value == SqlValue::Int(2))
    );
}

#[test]
fn cursor_procedures_are_rejected_but_other_procedures_are_executed() {
    let mut prepared = PreparedStatements::default();
    assert!(
        matches!(prepared.resolve_call(call("sp_cursoropen", vec![])), ResolvedRpcCall::Refused(message) if message.number == 2812)
    );
    assert!(matches!(prepared.resolve_call(call("sp_who2", vec![])), ResolvedRpcCall::Execute { .. }));
}
