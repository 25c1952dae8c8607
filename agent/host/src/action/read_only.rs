//! Enforces that certain SQL queries are read-only: those of dry runs, prechecks, probes and replication status
//! samples, and every `unless` condition.
//!
//! These queries run in a read-only or rolled-back transaction. Statements that a rollback cannot undo are rejected.
//! Queries in ordinary runbook steps may have side effects.

use baton_model::{
    action::sql::{DatabaseKind, SqlQuerySideEffect},
    outcome::Fault,
};

use crate::action::ActionContext;

/// Whether SQL queries must be read-only in this context. This is true in a precheck step, and when there is no task,
/// as in a dry run.
pub fn is_read_only(context: &ActionContext) -> bool {
    context.task().is_none_or(|task| task.step.is_precheck())
}

/// Rejects a statement that takes effect even if its transaction is rolled back.
pub fn reject_irreversible(kind: DatabaseKind, sql: &str) -> Result<(), Fault> {
    let SqlQuerySideEffect::NonTransactional(operation) = SqlQuerySideEffect::of(kind, sql) else { return Ok(()) };
    let message = format!("{operation} cannot be rolled back, so it is not allowed in a read-only query: {sql}");
    Err(Fault::new(
        btn::QUERY_NOT_RUN,
        message,
        "Run the statement in a sql.exec step instead. Give that step an \"unless\" query that returns true \
         once the statement has taken effect.",
    ))
}

/// Builds the error for a read-only query that the server rejected because it tried to write.
pub fn write_attempt_fault(server_message: &str) -> Fault {
    let message = format!("the query must be read-only here, but tried to modify data: {server_message}");
    Fault::new(btn::WRITE_ATTEMPT, message, "Use a plain SELECT. Make changes in a sql.exec step.")
}

/// Builds the error for a query that cannot reach a linked server from inside a transaction.
pub fn distributed_transaction_fault(server_message: &str) -> Fault {
    let message = format!(
        "query result unknown: Baton runs read-only queries in a transaction, and that transaction could \
         not be extended to the linked server: {server_message}"
    );
    let remedy = "Query that server with a plain SELECT: SELECT … FROM OPENQUERY(SERVER, 'SELECT …'). Or start the \
     Distributed Transaction Coordinator (MSDTC) on both servers.";
    Fault::new(btn::DISTRIBUTED_TRANSACTION, message, remedy)
}

/// Builds the error for a connection pooler that rejects BEGIN. The server itself does respond, so this error does not
/// count as a server failure.
pub fn statement_pooler_fault(server_message: &str) -> Fault {
    let message = format!(
        "query result unknown: the server responds, but the connection does not accept transactions: \
         {server_message}"
    );
    let remedy = "A connection pooler is in statement mode. Set its pool_mode to transaction or session, or connect to \
     the server directly.";
    Fault::new(btn::NO_TRANSACTIONS, message, remedy)
}

/// Whether this error is permanent, so that retrying the query is pointless.
pub fn is_final(fault: &Fault) -> bool {
    [btn::WRITE_ATTEMPT, btn::DISTRIBUTED_TRANSACTION].contains(&fault.code.as_str())
}
