//! `sql.exec` and `sql.query`: execute the statements of a runbook's author, on a connection that the group defines.
//!
//! Values are bound as parameters and never become part of the text. One `sql.exec` is one transaction. In dry runs,
//! prechecks and probes nothing changes.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::sql::{Exec, Query, Statement},
    expression::Expression,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::postgres::Limits,
};

mod cell;
mod look;
mod parameter;
mod postgres;
mod server;
pub(super) mod sqlserver;
#[cfg(test)]
mod tests;

pub(super) use postgres::{fault, lock_timeout, target};
use server::Server;

/// The longest pause between two attempts of a query that waits.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Creates the actions. Refuses a statement that would force an availability group: only `mssql.ag.force_failover` may
/// do that, after an operator has accepted the loss.
pub mod bind {
    use baton_model::{
        action::sql::{Exec, Query},
        outcome::Fault,
    };

    use crate::action::Perform;

    pub fn exec(params: &Exec) -> Result<Box<dyn Perform>, Fault> {
        params.statements.iter().chain(&params.unless).try_for_each(|statement| never_forces(&statement.sql))?;
        Ok(Box::new(params.clone()))
    }

    pub fn query(params: &Query) -> Result<Box<dyn Perform>, Fault> {
        never_forces(&params.sql)?;
        Ok(Box::new(params.clone()))
    }

    fn never_forces(sql: &str) -> Result<(), Fault> {
        if !sql.to_ascii_uppercase().contains("FORCE_FAILOVER_ALLOW_DATA_LOSS") {
            return Ok(());
        }
        let message = "a statement of the step holds FORCE_FAILOVER_ALLOW_DATA_LOSS";
        Err(Fault::new("BTN-0615", message, "Use mssql.ag.force_failover in a forced runbook."))
    }

    #[cfg(test)]
    mod tests {
        use serde_json::json;

        use super::*;

        #[test]
        fn no_statement_forces_a_group() {
            let exec = |sql: &str| -> Exec {
                let connection = json!({ "host": "a", "database": "master", "user": "u", "kind": "sqlserver" });
                serde_json::from_value(json!({ "connection": connection, "statements": [{ "sql": sql }] })).unwrap()
            };
            let forced = bind_code(exec("alter availability group [a] Force_Failover_Allow_Data_Loss"));
            assert_eq!(forced.as_deref(), Some("BTN-0615"));
            assert_eq!(bind_code(exec("alter availability group [a] failover")), None);
        }

        fn bind_code(params: Exec) -> Option<String> {
            super::exec(&params).err().map(|fault| fault.code)
        }
    }
}

/// The limits of a task's work on servers: its deadline and its cancellation.
pub(super) fn limits(context: &Context) -> Limits {
    Limits { cancel: context.cancel_token().clone(), deadline: context.deadline() }
}

/// Whether the statement would begin or end a transaction itself.
fn ends_transaction(sql: &str) -> bool {
    let first =
        sql.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default().to_ascii_lowercase();
    matches!(
        first.as_str(),
        "begin" | "commit" | "end" | "rollback" | "abort" | "start" | "save" | "savepoint" | "release"
    )
}

#[async_trait]
impl Perform for Exec {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let Some(unless) = &self.unless else {
            return Ok(Observation::CannotTell { why: "statements without `unless` cannot be observed".to_owned() });
        };
        look::permit(self.connection.kind, &unless.sql)?;
        let mut session = Server::open(&self.connection, context).await?;
        Ok(match truth(&mut session, unless).await? {
            true => Observation::InPlace { note: format!("already so: {}", unless.sql) },
            false => Observation::Differs {
                change: self.statements.iter().map(|statement| statement.sql.as_str()).collect::<Vec<_>>().join("; "),
            },
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        if let Some(wrong) = self.statements.iter().find(|statement| ends_transaction(&statement.sql)) {
            let message = format!("{:?} does not belong here: sql.exec is one transaction of its own", wrong.sql);
            return Err(Fault::new("BTN-0719", message, "Take it out of the step.").into());
        }
        self.unless.iter().try_for_each(|unless| look::permit(self.connection.kind, &unless.sql))?;
        let mut session = Server::open(&self.connection, context).await?;
        if let Some(unless) = &self.unless {
            // The COMMIT of an agent that was killed may still be under way. Its session holds this lock until it ends,
            // and only then does the condition show whether the COMMIT succeeded.
            session.hold(self.lock(), self.lock_timeout).await?;
            if truth(&mut session, unless).await? {
                let summary = format!("{}: already so: {}", session.label(), unless.sql);
                return Ok(Effect { summary, data: Value::Null, changed: Some(false) });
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
                    "BTN-0720",
                    message,
                    "Check the values it was given: a wrong name affects no row and is no error.",
                )
                .into());
            }
            affected.push(rows);
        }
        session.commit().await?;
        let total: u64 = affected.iter().sum();
        Ok(Effect {
            summary: format!("{}: {} statements, {total} rows", session.label(), affected.len()),
            data: json!({ "rows": affected }),
            changed: None,
        })
    }

    /// If there is a condition and it is not met, the transaction has not happened.
    fn repeatable(&self) -> bool {
        self.repeatable || self.unless.is_some()
    }

    fn repeatable_blind(&self) -> bool {
        self.repeatable
    }
}

trait Lock {
    fn lock(&self) -> i64;
}

impl Lock for Exec {
    /// A lock number derived from these statements.
    fn lock(&self) -> i64 {
        let digest = baton_model::digest::Digest::of(&(&self.statements, &self.unless)).0;
        i64::from_str_radix(&digest[..15], 16).expect("a digest is hexadecimal, and 60 bits fit")
    }
}

async fn truth(session: &mut Server, statement: &Statement) -> Result<bool, Fault> {
    let found = session.look(&statement.sql, &statement.params).await?;
    let value = found.first().and_then(Value::as_object).filter(|row| found.len() == 1 && row.len() == 1);
    let value = value.and_then(|row| row.values().next()).and_then(Value::as_bool);
    value.ok_or_else(|| {
        let message =
            format!("`unless` must return one row with one boolean, and returned {}", Value::Array(found.clone()));
        Fault::new("BTN-0721", message, "Correct the step's `unless`.")
    })
}

/// Evaluates an expression over these names.
pub(super) fn holds_over(expect: &str, scope: &BTreeMap<String, Value>) -> Result<bool, Fault> {
    judge(&parsed(expect)?, scope)
}

fn parsed(expect: &str) -> Result<Expression, Fault> {
    Expression::parse(expect).map_err(|error| no_value(expect, &error.to_string()))
}

fn judge(expectation: &Expression, scope: &BTreeMap<String, Value>) -> Result<bool, Fault> {
    let expect = expectation.source();
    match expectation.evaluate(scope).map_err(|error| no_value(expect, &error.to_string()))? {
        Value::Bool(answer) => Ok(answer),
        other => Err(no_value(expect, &format!("is {other} and not true or false"))),
    }
}

fn no_value(expect: &str, why: &str) -> Fault {
    Fault::new("BTN-0722", format!("expect {expect:?}: {why}"), "Correct the step's `expect`.")
}

trait Expect {
    fn expectation(&self) -> Result<Option<Expression>, Fault>;
    fn answered(&self, rows: Vec<Value>) -> Effect;
}

impl Expect for Query {
    fn expectation(&self) -> Result<Option<Expression>, Fault> {
        self.expect.as_deref().map(|expect| parsed(expect).map(Expression::reading_numbers)).transpose()
    }

    fn answered(&self, rows: Vec<Value>) -> Effect {
        let summary = format!("{} rows, as expected", rows.len());
        let left_out = rows.len().saturating_sub(self.rows_max as usize);
        let kept: Vec<Value> = rows.into_iter().take(self.rows_max as usize).collect();
        Effect { summary, data: json!({ "rows": kept, "left_out": left_out }), changed: Some(false) }
    }
}

/// Whether the expectation holds for these rows; true if there is none.
fn holds(expectation: Option<&Expression>, rows: &[Value]) -> Result<bool, Fault> {
    let Some(expectation) = expectation else { return Ok(true) };
    judge(expectation, &BTreeMap::from([("rows".to_owned(), Value::Array(rows.to_vec()))]))
}

#[async_trait]
impl Perform for Query {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        look::permit(self.connection.kind, &self.sql)?;
        let expectation = self.expectation()?;
        let found = Server::open(&self.connection, context).await?.look(&self.sql, &self.params).await?;
        Ok(match holds(expectation.as_ref(), &found) {
            Ok(true) => Observation::InPlace { note: format!("{} rows, as expected", found.len()) },
            Ok(false) => Observation::Differs { change: unexpected(self, &found) },
            // A run waits until the expectation has a value.
            Err(fault) if self.wait => Observation::Differs { change: fault.message },
            Err(fault) => return Err(fault),
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let limits = limits(context);
        let looks = look::only_looks(context);
        if looks {
            look::permit(self.connection.kind, &self.sql)?;
        }
        let expectation = self.expectation()?;
        let mut session: Option<Server> = None;
        let mut pauses = Pauses::up_to(POLL_EVERY);
        loop {
            // A server that restarts does not end the wait.
            let found = async {
                if session.is_none() {
                    session = Some(Server::open(&self.connection, context).await?);
                }
                let session = session.as_mut().expect("opened just above");
                match looks {
                    true => session.look(&self.sql, &self.params).await,
                    false => session.rows(&self.sql, &self.params).await,
                }
            };
            let seen = match found.await {
                Ok(found) => match holds(expectation.as_ref(), &found) {
                    Ok(true) => return Ok(self.answered(found)),
                    Ok(false) => {
                        let remedy = "Make it so on that server, or correct what the step expects; then retry it.";
                        Fault::new("BTN-0723", unexpected(self, &found), remedy)
                    }
                    // The expectation may have a value once there is a row.
                    Err(fault) => fault,
                },
                Err(fault) => {
                    session = None;
                    fault
                }
            };
            if !self.wait || look::is_final(&seen) {
                return Err(seen.into());
            }
            context.progress(&seen.message, None);
            if limits.pause("sql.query", pauses.longer()).await.is_err() {
                return Err(Fault::new(
                    &seen.code,
                    format!("{}, until the end of the step", seen.message),
                    seen.remedy,
                )
                .into());
            }
        }
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

/// Names the server, because a step may be about two of them.
fn unexpected(query: &Query, rows: &[Value]) -> String {
    const SHOWN: usize = 5;
    let shown: Vec<String> = rows.iter().take(SHOWN).map(Value::to_string).collect();
    let more = if rows.len() > SHOWN { format!(" and {} more", rows.len() - SHOWN) } else { String::new() };
    let (instance, database) = (query.connection.instance(), &query.connection.database);
    let expected = query.expect.as_deref().unwrap_or("expected");
    format!(
        "the query on {instance}, database {database}, returned [{}]{more}, which is not {expected}",
        shown.join(", ")
    )
}
