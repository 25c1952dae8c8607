//! Executes individual T-SQL statements. `SqlBatchExecutor` decides when a statement runs, and `SimulationState`
//! decides whether the server's current state allows it.

mod admin;
mod transaction;

use super::backup;
use super::batch::{
    PendingSqlOperation, SqlBatchExecutor, SqlExecutionContext, SqlStatementResult, done, set_current_database,
};
use super::evaluate::RowEvaluationScope;
use super::procedure;
use super::reader::SqlQueryContext;
use super::syntax::{SelectListItem, SelectQuery, SelectQueryBody, SqlStatement, SqlStatementKind};
use super::table;
use crate::interface::{SqlResponsePart, SqlServerMessage, SqlValue};
use crate::world::SqlError;
use crate::world::access::DatabaseAccessIntent;
use crate::world::server::ServerPermission;

pub use transaction::store;

/// The `command` value of a statement in `sys.dm_exec_requests`.
pub fn command_name(kind: &SqlStatementKind) -> &'static str {
    match kind {
        SqlStatementKind::Select(_) => "SELECT",
        SqlStatementKind::Insert(_) => "INSERT",
        SqlStatementKind::Update { .. } => "UPDATE",
        SqlStatementKind::Delete { .. } => "DELETE",
        SqlStatementKind::Backup(backup) if backup.log => "BACKUP LOG",
        SqlStatementKind::Backup(_) => "BACKUP DATABASE",
        SqlStatementKind::Restore(restore) => backup::restore_command_name(restore.kind),
        SqlStatementKind::AlterGroup { .. } => "ALTER AVAILABILITY GROUP",
        SqlStatementKind::AlterDatabase { .. } => "ALTER DATABASE",
        SqlStatementKind::WaitFor { .. } => "WAITFOR",
        SqlStatementKind::Kill { .. } => "KILL",
        SqlStatementKind::Execute(_) => "EXECUTE",
        _ => "SELECT",
    }
}

/// Session SET options that the simulator accepts and ignores. Setting an unknown option is an error.
const IGNORED_SET_OPTIONS: &[&str] = &[
    "ANSI_DEFAULTS",
    "ANSI_NULLS",
    "ANSI_NULL_DFLT_ON",
    "ANSI_NULL_DFLT_OFF",
    "ANSI_PADDING",
    "ANSI_WARNINGS",
    "ARITHABORT",
    "ARITHIGNORE",
    "CONCAT_NULL_YIELDS_NULL",
    "CURSOR_CLOSE_ON_COMMIT",
    "DATEFIRST",
    "DATEFORMAT",
    "DEADLOCK_PRIORITY",
    "LANGUAGE",
    "LOCK_TIMEOUT",
    "NUMERIC_ROUNDABORT",
    "QUOTED_IDENTIFIER",
    "TEXTSIZE",
    "TRANSACTION ISOLATION LEVEL",
];

pub fn run(
    batch: &mut SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    statement: &SqlStatement,
) -> Result<SqlStatementResult, SqlError> {
    let answers = match &statement.kind {
        SqlStatementKind::Empty => Vec::new(),
        SqlStatementKind::Select(query) => select(batch, context, query)?,
        SqlStatementKind::Insert(insert) => {
            return change_table(batch, context, &insert.table, |reader, database, name| {
                table::insert(reader, database, name, insert)
            });
        }
        SqlStatementKind::Update { table, assignments, filter } => {
            return change_table(batch, context, table, |reader, database, name| {
                table::update(reader, database, name, assignments, filter.as_ref())
            });
        }
        SqlStatementKind::Delete { table, filter } => {
            return change_table(batch, context, table, |reader, database, name| {
                table::delete(reader, database, name, filter.as_ref())
            });
        }
        SqlStatementKind::CreateTable { table, columns } => {
            return change_table(batch, context, table, |reader, database, name| {
                table::create(reader, database, name, columns)
            });
        }
        SqlStatementKind::DropTable { table, if_exists } => {
            return change_table(batch, context, table, |reader, database, name| {
                table::drop(reader, database, name, *if_exists)
            });
        }
        SqlStatementKind::Use(database) => use_database(context, database)?,
        SqlStatementKind::SetOption { name, value } => set_option(context, name, value)?,
        SqlStatementKind::Declare(all) => {
            for (name, kind, value) in all {
                let value = value.as_ref().map_or(Ok(SqlValue::Null), |value| batch.evaluate(context, value))?;
                batch.declare(name, *kind, &value)?;
            }
            Vec::new()
        }
        SqlStatementKind::Assign { variable, value } => {
            let value = batch.evaluate(context, value)?;
            batch.assign(variable, &value)?;
            Vec::new()
        }
        SqlStatementKind::WaitFor { ms } => {
            return Ok(SqlStatementResult::Pending(PendingSqlOperation::Until {
                at: context.world.clock + ms,
                answers: vec![done(None)],
            }));
        }
        SqlStatementKind::If { condition, then, otherwise } => {
            let truth = batch.reader(context).evaluate_condition(condition, &RowEvaluationScope::EMPTY)?;
            let chosen = if truth == Some(true) { Some(then) } else { otherwise.as_ref() };
            return Ok(match chosen {
                Some(chosen) => batch.enter_block(vec![(**chosen).clone()]),
                None => SqlStatementResult::Answers(vec![done(None)]),
            });
        }
        SqlStatementKind::Block(statements) => return Ok(batch.enter_block(statements.clone())),
        SqlStatementKind::BeginTransaction => transaction::begin(context),
        SqlStatementKind::Commit => return transaction::commit(context),
        SqlStatementKind::Rollback => transaction::rollback(context)?,
        SqlStatementKind::Kill { spid, status_only } => kill(batch, context, *spid, *status_only)?,
        SqlStatementKind::Execute(execute) => return procedure::execute(batch, context, execute),
        SqlStatementKind::AlterGroup { group, action } => {
            admin::alter_group(batch, context, group, action, statement.line)?
        }
        SqlStatementKind::CreateGroup(definition) => admin::create_group(batch, context, definition)?,
        SqlStatementKind::DropGroup(group) => admin::drop_group(batch, context, group)?,
        SqlStatementKind::AlterDatabase { database, action } => {
            admin::alter_database(batch, context, database, action, statement.line)?
        }
        SqlStatementKind::CreateDatabase(name) => admin::create_database(batch, context, name)?,
        SqlStatementKind::DropDatabase { names, if_exists } => admin::drop_database(batch, context, names, *if_exists)?,
        SqlStatementKind::ChangeOwner { database, login } => admin::change_owner(batch, context, database, login)?,
        SqlStatementKind::Backup(backup) => return backup::begin_backup(batch, context, backup),
        SqlStatementKind::Restore(restore) => return backup::begin_restore(batch, context, restore),
    };
    Ok(SqlStatementResult::Answers(answers))
}

/// Checks that the table's database is writable, and stores the changes that `change` computes for the table.
fn change_table(
    batch: &SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    table: &[String],
    change: impl FnOnce(&SqlQueryContext<'_>, &str, &str) -> Result<table::RowChangesOfStatement, SqlError>,
) -> Result<SqlStatementResult, SqlError> {
    let reader = batch.reader(context);
    let (database, name) = table::resolve_table_name(&reader, table)?;
    reader.world.check_access(context.instance, &database, DatabaseAccessIntent::Write)?;
    let changed = change(&reader, &database, &name)?;
    store(context, &database, changed)
}

pub fn require_permission(
    batch: &SqlBatchExecutor,
    context: &SqlExecutionContext<'_>,
    right: ServerPermission,
) -> Result<(), SqlError> {
    if batch.reader(context).has_permission(right) { Ok(()) } else { Err(SqlError::new(15247, &[])) }
}

pub fn info_message(number: i32, text: String, line: i32) -> SqlServerMessage {
    SqlServerMessage { number, state: 1, class: 0, text, procedure: String::new(), line }
}

fn select(
    batch: &mut SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    query: &SelectQuery,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let rows = batch.reader(context).query(query, None)?;
    if let SelectQueryBody::Select(select) = &query.body {
        let assigned = select.items.iter().filter(|item| matches!(item, SelectListItem::Assign { .. })).count();
        if assigned > 0 {
            if assigned < select.items.len() {
                return Err(SqlError::unsupported("a SELECT that assigns and returns"));
            }
            let count = rows.rows.len() as u64;
            for row in rows.rows {
                for (item, value) in select.items.iter().zip(row) {
                    if let SelectListItem::Assign { variable, .. } = item {
                        batch.assign(variable, &value)?;
                    }
                }
            }
            return Ok(vec![done(Some(count))]);
        }
    }
    Ok(result_set(rows))
}

pub fn result_set(rows: super::rows::SqlResultSet) -> Vec<SqlResponsePart> {
    let count = rows.rows.len() as u64;
    std::iter::once(SqlResponsePart::Columns(rows.columns))
        .chain(rows.rows.into_iter().map(SqlResponsePart::Row))
        .chain([done(Some(count))])
        .collect()
}

/// Checks that this login may use the database now. Returns the database's canonical name.
pub fn check_database_access(
    context: &SqlExecutionContext<'_>,
    database: &str,
    user: &str,
    read_only_intent: bool,
) -> Result<String, SqlError> {
    let intent = if read_only_intent { DatabaseAccessIntent::ReadOnlyIntent } else { DatabaseAccessIntent::Read };
    let found = context.world.check_access(context.instance, database, intent)?;
    let account = context.world.servers[context.instance].logins.get(&user.to_lowercase());
    let denied = account.is_none_or(|account| account.denied_databases.contains(&database.to_lowercase()));
    if denied {
        return Err(SqlError::new(916, &[user, &found.name]));
    }
    let restricted = found.access == crate::world::database::DatabaseUserAccessMode::Restricted
        && !account.is_some_and(|account| account.has_permission(ServerPermission::AlterAnyDatabase));
    if restricted {
        return Err(SqlError::new(916, &[user, &found.name]));
    }
    let single_user = found.access == crate::world::database::DatabaseUserAccessMode::Single;
    if single_user && !context.sessions.using_database(&found.name, Some(context.spid)).is_empty() {
        return Err(SqlError::new(924, &[&found.name]));
    }
    Ok(found.name.clone())
}

pub fn use_database(context: &mut SqlExecutionContext<'_>, database: &str) -> Result<Vec<SqlResponsePart>, SqlError> {
    let session = &context.sessions.all[&context.spid];
    let name = check_database_access(context, database, &session.user.clone(), session.read_only_intent)?;
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    set_current_database(context.world, context.instance, session, &name);
    let messages = SqlError::new(5701, &[&name]).messages(1);
    Ok(std::iter::once(SqlResponsePart::Database(name))
        .chain(messages.into_iter().map(SqlResponsePart::Message))
        .chain([done(None)])
        .collect())
}

fn set_option(
    context: &mut SqlExecutionContext<'_>,
    name: &str,
    value: &str,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    let on = value == "ON";
    for name in name.split(',') {
        match name {
            "NOCOUNT" => session.no_count = on,
            "XACT_ABORT" => session.abort_on_error = on,
            "IMPLICIT_TRANSACTIONS" => session.implicit_transactions = on,
            "ROWCOUNT" if value == "0" => {}
            _ if IGNORED_SET_OPTIONS.contains(&name) => {}
            _ => return Err(SqlError::new(195, &[name])),
        }
    }
    Ok(vec![done(None)])
}

fn kill(
    batch: &SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    spid: i64,
    status_only: bool,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let reader = batch.reader(context);
    if !reader.has_permission(ServerPermission::AlterAnyConnection) {
        return Err(SqlError::new(6102, &[]));
    }
    if reader.session().in_transaction() {
        return Err(SqlError::new(6115, &[]));
    }
    let number = spid.to_string();
    if !(1..=32767).contains(&spid) {
        return Err(SqlError::new(6101, &[&number]));
    }
    if spid == i64::from(context.spid) {
        return Err(SqlError::new(6104, &[]));
    }
    let spid = u16::try_from(spid).unwrap_or(u16::MAX);
    if spid < super::session::FIRST_USER_SPID {
        return Err(SqlError::new(6107, &[]));
    }
    if !context.sessions.all.contains_key(&spid) {
        return Err(SqlError::new(6106, &[&number]));
    }
    if status_only {
        return Err(SqlError::new(6120, &[&number]));
    }
    context.to_disconnect.push(spid);
    Ok(vec![done(None)])
}
