//! Prepared statements, which a client executes by handle. The SQL engine knows nothing of handles, so the session maps
//! each handle to its statement and runs it with `sp_executesql`. This module does no I/O.

use std::collections::BTreeMap;

use super::request::RpcCall;
use crate::interface::{SqlRpcParameter, SqlServerMessage, SqlSessionRequest, SqlValue};

/// A session's prepared statements, by handle.
#[derive(Debug, Default)]
pub struct PreparedStatements {
    last: i32,
    statements: BTreeMap<i32, PreparedStatement>,
}

#[derive(Debug, Clone)]
struct PreparedStatement {
    text: String,
    declarations: String,
}

/// The action that a session takes for an RPC call.
#[derive(Debug, Clone, PartialEq)]
pub enum ResolvedRpcCall {
    /// Passes the request to the SQL engine. If the call also prepared the statement, `handle_output` holds the new
    /// handle to return to the client.
    Execute {
        request: SqlSessionRequest,
        handle_output: Option<SqlRpcParameter>,
    },
    /// Returns a handle to the client without executing anything.
    ReturnHandle(SqlRpcParameter),
    Reset,
    Nothing,
    Refused(SqlServerMessage),
}

/// Maximum number of prepared statements per session.
const HANDLES_MAX: usize = 1000;

impl PreparedStatements {
    /// Decides what the session must do for an RPC call. Calls that manage prepared statements are handled here, and
    /// other calls become requests to the SQL engine.
    pub fn resolve_call(&mut self, call: RpcCall) -> ResolvedRpcCall {
        let bare = call.name.rsplit('.').next().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
        match bare.as_str() {
            "sp_executesql" => execute_action(execute_sql(call.parameters)),
            "sp_prepare" => match self.prepare(&call.parameters) {
                Ok((handle, _)) => ResolvedRpcCall::ReturnHandle(handle),
                Err(refusal) => ResolvedRpcCall::Refused(refusal),
            },
            "sp_prepexec" => match self.prepare(&call.parameters) {
                Ok((handle, statement)) => {
                    let values = call.parameters.into_iter().skip(3).collect();
                    ResolvedRpcCall::Execute { request: statement.request(values), handle_output: Some(handle) }
                }
                Err(refusal) => ResolvedRpcCall::Refused(refusal),
            },
            "sp_execute" => match handle_of(&call.parameters).and_then(|handle| self.statements.get(&handle)) {
                Some(statement) => {
                    let statement = statement.clone();
                    execute_action(statement.request(call.parameters.into_iter().skip(1).collect()))
                }
                None => ResolvedRpcCall::Refused(no_such_handle(&call.parameters)),
            },
            "sp_unprepare" => match handle_of(&call.parameters).and_then(|handle| self.statements.remove(&handle)) {
                Some(_) => ResolvedRpcCall::Nothing,
                None => ResolvedRpcCall::Refused(no_such_handle(&call.parameters)),
            },
            "sp_reset_connection" => {
                *self = Self::default();
                ResolvedRpcCall::Reset
            }
            name if name.starts_with("sp_cursor") || name == "sp_prepexecrpc" => {
                ResolvedRpcCall::Refused(error(2812, format!("Could not find stored procedure '{name}'.")))
            }
            _ => execute_action(SqlSessionRequest::Procedure { name: call.name, parameters: call.parameters }),
        }
    }

    /// Prepares a statement. The RPC parameters are, in order: the output handle, the parameter declarations and the
    /// statement text.
    fn prepare(
        &mut self,
        parameters: &[SqlRpcParameter],
    ) -> Result<(SqlRpcParameter, PreparedStatement), SqlServerMessage> {
        let [handle, declarations, text, ..] = parameters else {
            return Err(error(201, "Procedure or function 'sp_prepare' expects a parameter, which was not supplied."));
        };
        let (declarations, text) = match (&declarations.value, &text.value) {
            (SqlValue::Text(declarations), SqlValue::Text(text)) => (declarations.clone(), text.clone()),
            (SqlValue::Null, SqlValue::Text(text)) => (String::new(), text.clone()),
            _ => return Err(error(214, "Procedure expects parameter '@statement' of type 'ntext/nchar/nvarchar'.")),
        };
        if self.statements.len() >= HANDLES_MAX {
            return Err(error(8622, "The session holds too many prepared statements."));
        }
        self.last += 1;
        let statement = PreparedStatement { text, declarations };
        self.statements.insert(self.last, statement.clone());
        let handle_output =
            SqlRpcParameter { name: handle.name.clone(), value: SqlValue::Int(self.last), output: true };
        Ok((handle_output, statement))
    }
}

fn execute_action(request: SqlSessionRequest) -> ResolvedRpcCall {
    ResolvedRpcCall::Execute { request, handle_output: None }
}

fn handle_of(parameters: &[SqlRpcParameter]) -> Option<i32> {
    match parameters.first()?.value {
        SqlValue::Int(handle) => Some(handle),
        _ => None,
    }
}

fn no_such_handle(parameters: &[SqlRpcParameter]) -> SqlServerMessage {
    let handle = handle_of(parameters).unwrap_or_default();
    error(8179, format!("Could not find prepared statement with handle {handle}."))
}

impl PreparedStatement {
    fn request(self, values: Vec<SqlRpcParameter>) -> SqlSessionRequest {
        let mut parameters = vec![text(self.text)];
        if !values.is_empty() {
            parameters.push(text(self.declarations));
            parameters.extend(values);
        }
        execute_sql(parameters)
    }
}

fn text(text: String) -> SqlRpcParameter {
    SqlRpcParameter { name: String::new(), value: SqlValue::Text(text), output: false }
}

/// Builds an `sp_executesql` request, giving a name to each unnamed parameter. The first two are named `@stmt` and
/// `@params`. The others take their names from the declaration list in `@params`.
fn execute_sql(mut parameters: Vec<SqlRpcParameter>) -> SqlSessionRequest {
    for (parameter, name) in parameters.iter_mut().zip(["@stmt", "@params"]) {
        name.clone_into(&mut parameter.name);
    }
    let declared = match parameters.get(1).map(|declarations| &declarations.value) {
        Some(SqlValue::Text(declarations)) => declared_names(declarations),
        _ => Vec::new(),
    };
    for (parameter, name) in parameters.iter_mut().skip(2).zip(declared) {
        if parameter.name.is_empty() {
            parameter.name = name;
        }
    }
    SqlSessionRequest::Procedure { name: "sp_executesql".to_owned(), parameters }
}

/// Extracts the parameter names from a declaration list such as `@a int, @b decimal(10,2) OUTPUT`.
fn declared_names(declarations: &str) -> Vec<String> {
    let mut depth = 0_usize;
    declarations
        .split(|character| {
            match character {
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            character == ',' && depth == 0
        })
        .filter_map(|declaration| declaration.split_whitespace().next())
        .filter(|name| name.starts_with('@'))
        .map(str::to_owned)
        .collect()
}

fn error(number: i32, text: impl Into<String>) -> SqlServerMessage {
    SqlServerMessage { number, state: 1, class: 16, text: text.into(), procedure: String::new(), line: 1 }
}
