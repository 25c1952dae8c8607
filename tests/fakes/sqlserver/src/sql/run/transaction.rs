//! Transactions: tracks a session's uncommitted changes, and commits or rolls them back.

use super::super::batch::{PendingSqlOperation, SqlExecutionContext, SqlStatementResult, done};
use super::super::session::OpenTransaction;
use super::super::table::{RowChangesOfStatement, recheck_unique};
use crate::interface::SqlResponsePart;
use crate::world::SqlError;
use std::collections::BTreeMap;

fn open<'a>(context: &'a mut SqlExecutionContext<'_>) -> &'a mut OpenTransaction {
    let now = context.world.clock;
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    session.transaction.get_or_insert_with(|| OpenTransaction {
        count: 0,
        since: now,
        changes: BTreeMap::new(),
        touched: BTreeMap::new(),
    })
}

pub fn begin(context: &mut SqlExecutionContext<'_>) -> Vec<SqlResponsePart> {
    open(context).count += 1;
    vec![done(None)]
}

/// Adds a statement's changes to the session's open transaction. If no transaction is open, commits them immediately.
pub fn store(
    context: &mut SqlExecutionContext<'_>,
    database: &str,
    changed: RowChangesOfStatement,
) -> Result<SqlStatementResult, SqlError> {
    let answers = vec![done(Some(changed.rows))];
    context.world.next_row += changed.rows;
    let epoch = context.world.database(context.instance, database).map_or(0, |item| item.epoch);
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    if session.implicit_transactions && session.transaction.is_none() {
        open(context).count = 1;
    }
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    if let Some(transaction) = &mut session.transaction {
        let key = database.to_lowercase();
        transaction.touched.insert(key.clone(), epoch);
        transaction.changes.entry(key).or_default().extend(changed.changes);
        return Ok(SqlStatementResult::Answers(answers));
    }
    if changed.changes.is_empty() {
        return Ok(SqlStatementResult::Answers(answers));
    }
    let commit = context.world.commit(context.instance, database, changed.changes)?;
    Ok(SqlStatementResult::Pending(PendingSqlOperation::Commit { commits: vec![commit], answers }))
}

pub fn commit(context: &mut SqlExecutionContext<'_>) -> Result<SqlStatementResult, SqlError> {
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    let Some(transaction) = &mut session.transaction else { return Err(SqlError::new(3902, &[])) };
    if transaction.count > 1 {
        transaction.count -= 1;
        return Ok(SqlStatementResult::Answers(vec![done(None)]));
    }
    let changes = session.transaction.take().map(|item| item.changes).unwrap_or_default();
    let mut commits = Vec::new();
    for (database, changes) in changes {
        if changes.is_empty() {
            continue;
        }
        let found = context.world.check_access(
            context.instance,
            &database,
            crate::world::access::DatabaseAccessIntent::Write,
        )?;
        recheck_unique(&context.world.log_of(found).tables(found.fork, found.end), &changes)?;
        commits.push(context.world.commit(context.instance, &database, changes)?);
    }
    Ok(SqlStatementResult::Pending(PendingSqlOperation::Commit { commits, answers: vec![done(None)] }))
}

pub fn rollback(context: &mut SqlExecutionContext<'_>) -> Result<Vec<SqlResponsePart>, SqlError> {
    let session = context.sessions.all.get_mut(&context.spid).expect("the executing session is open");
    if session.transaction.take().is_none() {
        return Err(SqlError::new(3903, &[]));
    }
    Ok(vec![done(None)])
}
