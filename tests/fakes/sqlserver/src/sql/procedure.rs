//! Simulates SQL Server's system stored procedures. Calling one that is not implemented raises error 2812 (procedure
//! not found).

use super::batch::{SqlBatchExecutor, SqlExecutionContext, SqlStatementResult, done};
use super::parse;
use super::reader::SqlVariableScope;
use super::rows::{SqlResultSet, text};
use super::run::{require_permission, result_set};
use super::shipping;
use super::syntax::{SqlExecuteStatement, SqlExpression};
use super::value::{cast, format_value, integer, nvarchar};
use crate::interface::{SqlResponsePart, SqlType, SqlValue};
use crate::world::SqlError;
use crate::world::server::ServerPermission;

/// A procedure call with evaluated arguments.
pub struct StoredProcedureCall {
    pub procedure: String,
    pub arguments: Vec<(String, SqlValue)>,
}

impl StoredProcedureCall {
    /// Looks up an argument by name, or by position if it is unnamed.
    pub fn get(&self, name: &str, at: usize) -> Option<&SqlValue> {
        let named = self.arguments.iter().find(|(given, _)| given.eq_ignore_ascii_case(name));
        named
            .or_else(|| self.arguments.get(at).filter(|(given, _)| given.is_empty()))
            .map(|(_, value)| value)
            .filter(|value| **value != SqlValue::Null)
    }

    pub fn text(&self, name: &str, at: usize) -> Option<String> {
        self.get(name, at).map(format_value)
    }

    pub fn number(&self, name: &str, at: usize) -> Option<i64> {
        let value = cast(self.get(name, at)?, SqlType::BigInt).ok()?;
        integer(&value).and_then(|number| i64::try_from(number).ok())
    }

    pub fn required(&self, name: &str, at: usize) -> Result<String, SqlError> {
        self.text(name, at).ok_or_else(|| SqlError::new(201, &[&self.procedure, name]))
    }

    /// Fails on an unknown argument name or too many arguments.
    pub fn check_argument_names(&self, names: &[&str]) -> Result<(), SqlError> {
        for (name, _) in &self.arguments {
            if !name.is_empty() && !names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
                return Err(SqlError::new(8145, &[name, &self.procedure]));
            }
        }
        if self.arguments.len() > names.len() {
            return Err(SqlError::new(8144, &[&self.procedure]));
        }
        Ok(())
    }
}

pub fn execute(
    batch: &mut SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    execute: &SqlExecuteStatement,
) -> Result<SqlStatementResult, SqlError> {
    let name = execute.procedure.last().cloned().unwrap_or_default();
    let lower = name.to_lowercase();
    let mut arguments = Vec::new();
    for argument in &execute.arguments {
        arguments.push((argument.name.clone(), batch.evaluate(context, &argument.value)?));
    }
    let call = StoredProcedureCall { procedure: lower.clone(), arguments };
    if lower == "sp_executesql" {
        return execute_sql(batch, context, execute, &call);
    }
    let mut answers = match lower.as_str() {
        "sp_set_session_context" => {
            call.check_argument_names(&["@key", "@value", "@read_only"])?;
            let key = call.required("@key", 0)?;
            let value = call.get("@value", 1).cloned().unwrap_or(SqlValue::Null);
            let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
            session.context.insert(key.to_lowercase(), value);
            Vec::new()
        }
        "sp_who2" => {
            call.check_argument_names(&["@loginame"])?;
            result_set(who2_rows(batch, context))
        }
        "sp_delete_database_backuphistory" => {
            require_sysadmin(batch, context)?;
            call.check_argument_names(&["@database_name"])?;
            let database = call.required("@database_name", 0)?;
            let msdb = &mut context.world.servers.get_mut(context.instance).expect("the current instance exists").msdb;
            msdb.backups.retain(|backup| !backup.database.eq_ignore_ascii_case(&database));
            msdb.restores.retain(|restore| !restore.database.eq_ignore_ascii_case(&database));
            Vec::new()
        }
        _ => match shipping::call(batch, context, &call)? {
            Some(answers) => answers,
            None => return Err(SqlError::new(2812, &[&execute.procedure.join(".")])),
        },
    };
    if let Some(into) = &execute.into {
        batch.assign(into, &SqlValue::Int(0))?;
    }
    if answers.is_empty() {
        answers.push(done(None));
    }
    answers.push(SqlResponsePart::ReturnStatus(0));
    Ok(SqlStatementResult::Answers(answers))
}

/// Raises error 21089 unless the login is a sysadmin, as the log shipping procedures require.
pub fn require_sysadmin(batch: &SqlBatchExecutor, context: &SqlExecutionContext<'_>) -> Result<(), SqlError> {
    require_permission(batch, context, ServerPermission::Sysadmin).map_err(|_| SqlError::new(21089, &[]))
}

fn execute_sql(
    batch: &mut SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    execute: &SqlExecuteStatement,
    call: &StoredProcedureCall,
) -> Result<SqlStatementResult, SqlError> {
    let text = call.text("@stmt", 0).or_else(|| call.text("@statement", 0)).unwrap_or_default();
    let declared = match call.text("@params", 1) {
        Some(declared) => parse::declarations(&declared)?,
        None => Vec::new(),
    };
    let given: Vec<_> = call
        .arguments
        .iter()
        .zip(&execute.arguments)
        .skip(2)
        .map(|((name, value), argument)| (name, value, argument))
        .collect();
    let mut variables = SqlVariableScope::new();
    let mut outputs = Vec::new();
    for (at, (name, kind, _)) in declared.iter().enumerate() {
        let found = given
            .iter()
            .find(|(given, _, _)| given.eq_ignore_ascii_case(name))
            .or_else(|| given.get(at).filter(|(given, _, _)| given.is_empty()));
        let Some((_, value, argument)) = found else { return Err(SqlError::new(8178, &[&text, name])) };
        variables.insert(name.to_lowercase(), (*kind, cast(value, *kind)?));
        if argument.output {
            // Record the name under which this output parameter is returned: the caller's variable if it has the same
            // name, and otherwise the parameter's own name.
            outputs.push(match &argument.value {
                SqlExpression::Variable(outer) if outer.eq_ignore_ascii_case(name) => outer.clone(),
                _ => name.clone(),
            });
        }
    }
    batch.enter(context, &text, variables, outputs, execute.into.clone())
}

/// Builds the result of `sp_who2`. Like the real procedure, it has two columns named SPID and pads text with spaces.
fn who2_rows(batch: &SqlBatchExecutor, context: &SqlExecutionContext<'_>) -> SqlResultSet {
    let reader = batch.reader(context);
    let mut rows = SqlResultSet::of(&[
        ("SPID", SqlType::Char { length: 5 }),
        ("Status", nvarchar(30)),
        ("Login", nvarchar(128)),
        ("HostName", nvarchar(128)),
        ("BlkBy", SqlType::Char { length: 5 }),
        ("DBName", nvarchar(128)),
        ("Command", nvarchar(16)),
        ("CPUTime", SqlType::VarChar { length: 30 }),
        ("DiskIO", SqlType::VarChar { length: 30 }),
        ("LastBatch", SqlType::VarChar { length: 48 }),
        ("ProgramName", nvarchar(128)),
        ("SPID", SqlType::Char { length: 5 }),
        ("REQUESTID", SqlType::Char { length: 5 }),
    ]);
    let all = reader.has_permission(ServerPermission::ViewServerState);
    for session in reader.sessions.all.values().filter(|session| all || session.spid == reader.spid) {
        let spid = format!("{:<5}", session.spid);
        let at = super::value::format_time(session.last_batch, ' ');
        rows.push(vec![
            text(&spid),
            text(if session.running.is_some() { "RUNNABLE" } else { "sleeping" }),
            text(&session.user),
            text(&session.client_host),
            text("  .  "),
            text(&session.database),
            text(session.running.as_ref().map_or("AWAITING COMMAND", |running| running.command.as_str())),
            text("0"),
            text("0"),
            text(format!("{}/{} {}", &at[5..7], &at[8..10], &at[11..19])),
            text(&session.application),
            text(&spid),
            text("0    "),
        ]);
    }
    rows
}
