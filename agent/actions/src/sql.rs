//! `sql.exec` and `sql.query`: run a runbook's SQL on a connection that the group defines.
//!
//! Values are bound as parameters and never interpolated. One `sql.exec` is one transaction. Dry runs, prechecks and
//! probes are read-only.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_agent_host::action::{
    ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff,
    expect::{evaluate_boolean, parse_expect},
    read_only,
};
use baton_model::{
    action::sql::{SqlExecParams, SqlQueryParams, SqlStatement},
    expression::Expression,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

mod server;
#[cfg(test)]
mod tests;

use server::SqlSession;

/// The `Owner` of these actions.
pub struct AnyDatabase;

/// Maximum interval between attempts of a query with `wait`.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

fn reject_forced_failover(sql: &str) -> Result<(), Fault> {
    if !sql.to_ascii_uppercase().contains("FORCE_FAILOVER_ALLOW_DATA_LOSS") {
        return Ok(());
    }
    let message = "FORCE_FAILOVER_ALLOW_DATA_LOSS is not allowed in an SQL step";
    Err(Fault::new(btn::FORCED_FAILOVER_IN_SQL, message, "Use mssql.ag.force_failover in a forced runbook."))
}

/// Whether the statement would begin or end a transaction itself.
fn is_transaction_control(sql: &str) -> bool {
    let first =
        sql.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default().to_ascii_lowercase();
    matches!(
        first.as_str(),
        "begin" | "commit" | "end" | "rollback" | "abort" | "start" | "save" | "savepoint" | "release"
    )
}

#[async_trait]
impl HostAction<AnyDatabase> for SqlExecParams {
    fn validate(&self) -> Result<(), Fault> {
        self.statements.iter().chain(&self.unless).try_for_each(|statement| reject_forced_failover(&statement.sql))
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let Some(unless) = &self.unless else {
            return Ok(DryRunObservation::CannotTell {
                why: "cannot determine whether the statements have run: the step has no `unless`".to_owned(),
            });
        };
        read_only::reject_irreversible(self.connection.kind, &unless.sql)?;
        let mut session = SqlSession::open(&self.connection, context).await?;
        Ok(match evaluate_unless(&mut session, unless).await? {
            true => DryRunObservation::InPlace { note: format!("`unless` is already true: {}", unless.sql) },
            false => DryRunObservation::Differs {
                change: self.statements.iter().map(|statement| statement.sql.as_str()).collect::<Vec<_>>().join("; "),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        if let Some(invalid) = self.statements.iter().find(|statement| is_transaction_control(&statement.sql)) {
            let message = format!("{:?} is not allowed: sql.exec manages its own transaction", invalid.sql);
            return Err(Fault::new(btn::TRANSACTION_CONTROL, message, "Remove the statement from the step.").into());
        }
        self.unless.iter().try_for_each(|unless| read_only::reject_irreversible(self.connection.kind, &unless.sql))?;
        let mut session = SqlSession::open(&self.connection, context).await?;
        if let Some(unless) = &self.unless {
            // Take an advisory lock before running the `unless` query, which checks whether the change was already
            // made. A killed agent may have left a session whose COMMIT is still in progress. Taking the lock waits for
            // that session to close, so the query sees whether that COMMIT succeeded.
            session.acquire_lock(lock_key(self), self.lock_timeout).await?;
            if evaluate_unless(&mut session, unless).await? {
                let summary = format!("{}: `unless` is already true: {}", session.label(), unless.sql);
                return Ok(ActionSuccess::unchanged(summary, Value::Null));
            }
        }
        session.begin(self.lock_timeout).await?;
        // An error before the COMMIT drops the session, and so rolls the transaction back.
        let mut affected = Vec::with_capacity(self.statements.len());
        for (number, statement) in self.statements.iter().enumerate() {
            let rows = session.execute(&statement.sql, &statement.params).await?;
            context.output().line(format!("{}: {rows} rows", statement.sql));
            if statement.rows.is_some_and(|expected| expected != rows) {
                let expected = statement.rows.unwrap_or_default();
                let message = format!(
                    "statement {} affected {rows} rows instead of {expected}, and the transaction was rolled back: {}",
                    number + 1,
                    statement.sql
                );
                return Err(Fault::new(
                    btn::UNEXPECTED_ROW_COUNT,
                    message,
                    "Check the statement's parameters. A misspelled value matches no rows, but does not \
                     raise an SQL error.",
                )
                .into());
            }
            affected.push(rows);
        }
        session.commit().await?;
        let total: u64 = affected.iter().sum();
        Ok(ActionSuccess {
            summary: format!("{}: {} statements, {total} rows", session.label(), affected.len()),
            data: json!({ "rows": affected }),
            changed: None,
        })
    }

    /// An `unless` query makes the action safe to retry. That query returns true once the change has been made, so a
    /// false result shows that the earlier transaction did not commit.
    fn repeatable(&self) -> bool {
        self.repeatable || self.unless.is_some()
    }

    fn repeatable_without_check(&self) -> bool {
        self.repeatable
    }
}

/// An advisory lock key derived from the statements.
fn lock_key(params: &SqlExecParams) -> i64 {
    let digest = baton_model::digest::Digest::of(&(&params.statements, &params.unless)).0;
    i64::from_str_radix(&digest[..15], 16).expect("a digest is hexadecimal, and 60 bits fit")
}

async fn evaluate_unless(session: &mut SqlSession, statement: &SqlStatement) -> Result<bool, Fault> {
    let found = session.query_read_only(&statement.sql, &statement.params).await?;
    let value = found.first().and_then(Value::as_object).filter(|row| found.len() == 1 && row.len() == 1);
    let value = value.and_then(|row| row.values().next()).and_then(Value::as_bool);
    value.ok_or_else(|| {
        let message = format!(
            "the step's `unless` query must return one row with one boolean, but returned {}",
            Value::Array(found.clone())
        );
        Fault::new(btn::INVALID_UNLESS_RESULT, message, "Correct the step's `unless` query.")
    })
}

fn expectation(params: &SqlQueryParams) -> Result<Option<Expression>, Fault> {
    params.expect.as_deref().map(|expect| parse_expect(expect).map(Expression::with_numeric_coercion)).transpose()
}

fn build_effect(params: &SqlQueryParams, rows: Vec<Value>) -> ActionSuccess {
    let summary = format!("{} rows, as expected", rows.len());
    let omitted = rows.len().saturating_sub(params.rows_max as usize);
    let returned: Vec<Value> = rows.into_iter().take(params.rows_max as usize).collect();
    ActionSuccess::unchanged(summary, json!({ "rows": returned, "left_out": omitted }))
}

/// Whether the expectation holds for these rows; true if there is none.
fn rows_match(expectation: Option<&Expression>, rows: &[Value]) -> Result<bool, Fault> {
    let Some(expectation) = expectation else { return Ok(true) };
    evaluate_boolean(expectation, &BTreeMap::from([("rows".to_owned(), Value::Array(rows.to_vec()))]))
}

#[async_trait]
impl HostAction<AnyDatabase> for SqlQueryParams {
    fn validate(&self) -> Result<(), Fault> {
        reject_forced_failover(&self.sql)
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        read_only::reject_irreversible(self.connection.kind, &self.sql)?;
        let expectation = expectation(self)?;
        let found = SqlSession::open(&self.connection, context).await?.query_read_only(&self.sql, &self.params).await?;
        Ok(match rows_match(expectation.as_ref(), &found) {
            Ok(true) => DryRunObservation::InPlace { note: format!("{} rows, as expected", found.len()) },
            Ok(false) => DryRunObservation::Differs { change: describe_mismatch(self, &found) },
            // The `expect` expression cannot be evaluated yet. If the step sets `wait`, a real run would keep polling,
            // so the dry run reports the condition as unmet instead of failing.
            Err(fault) if self.wait => DryRunObservation::Differs { change: fault.message },
            Err(fault) => return Err(fault),
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let is_read_only = read_only::is_read_only(context);
        if is_read_only {
            read_only::reject_irreversible(self.connection.kind, &self.sql)?;
        }
        let expectation = expectation(self)?;
        let mut session: Option<SqlSession> = None;
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        loop {
            // Reconnect if the previous attempt lost its session, so that a query with `wait` survives a server
            // restart.
            let found = async {
                if session.is_none() {
                    session = Some(SqlSession::open(&self.connection, context).await?);
                }
                let session = session.as_mut().expect("opened just above");
                match is_read_only {
                    true => session.query_read_only(&self.sql, &self.params).await,
                    false => session.rows(&self.sql, &self.params).await,
                }
            };
            let last_fault = match found.await {
                Ok(found) => match rows_match(expectation.as_ref(), &found) {
                    Ok(true) => return Ok(build_effect(self, found)),
                    Ok(false) => {
                        let remedy = "Bring the server into the expected state or correct the step's `expect` \
                         expression, then retry the step.";
                        Fault::new(btn::UNEXPECTED_ROWS, describe_mismatch(self, &found), remedy)
                    }
                    // Keep waiting: the `expect` expression may become evaluable once the query returns a row.
                    Err(fault) => fault,
                },
                Err(fault) => {
                    session = None;
                    fault
                }
            };
            if !self.wait || read_only::is_final(&last_fault) {
                return Err(last_fault.into());
            }
            context.progress(&last_fault.message, None);
            if !backoff.pause(context).await {
                return Err(Fault::new(
                    &last_fault.code,
                    format!("{} (still failing when the step timed out)", last_fault.message),
                    last_fault.remedy,
                )
                .into());
            }
        }
    }
}

/// Describes a query result that does not satisfy the step's `expect` expression. The text names the server, because a
/// step may involve two.
fn describe_mismatch(query: &SqlQueryParams, rows: &[Value]) -> String {
    const SHOWN: usize = 5;
    let shown: Vec<String> = rows.iter().take(SHOWN).map(Value::to_string).collect();
    let more = if rows.len() > SHOWN { format!(" and {} more", rows.len() - SHOWN) } else { String::new() };
    let (instance, database) = (query.connection.instance(), &query.connection.database);
    let expected = query.expect.as_deref().unwrap_or("the expectation");
    format!(
        "the query on {instance}, database {database}, returned [{}]{more}, which does not satisfy {expected}",
        shown.join(", ")
    )
}
