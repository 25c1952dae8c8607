//! SQL on PostgreSQL.

use baton_model::{
    action::sql::{Connection, Tls},
    outcome::Fault,
    time::Span,
};
use futures::future::BoxFuture;
use serde_json::Value;
use tokio_postgres::{error::SqlState, types::ToSql};

use super::{cell, limits, look, parameter::Parameter};
use crate::{
    action::Context,
    host::postgres::{Encryption, Error, Session, Target},
};

/// The statement writes, cannot run in a transaction (VACUUM), or would end it (a procedure with a COMMIT).
const REFUSES_TRANSACTION: [SqlState; 3] =
    [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::ACTIVE_SQL_TRANSACTION, SqlState::INVALID_TRANSACTION_TERMINATION];

/// The fault for an operator if a server cannot be asked or refuses.
pub(in crate::action) fn fault(error: &Error) -> Fault {
    let (code, remedy) = match error {
        Error::Connect { .. } => (
            "BTN-0710",
            "Check that the server runs, that the address is right, and that it admits this host and user.",
        ),
        Error::Authority { .. } => ("BTN-0711", "Correct ca_file of the connection."),
        Error::Certificate { .. } => (
            "BTN-0711",
            "Name in ca_file the authority that signed it, or a copy of this very certificate (server.crt), and as host a name that it is for.",
        ),
        Error::Statement { error, .. } if *error.code() == SqlState::LOCK_NOT_AVAILABLE => (
            "BTN-0712",
            "Another session holds the lock. Find it in pg_stat_activity (pg_blocking_pids), let it end, then retry.",
        ),
        Error::Statement { .. } => ("BTN-0713", ""),
        Error::Broken { .. } => {
            ("BTN-0714", "Check the server's log; whether the last statement took effect is not known.")
        }
        Error::Unsendable { .. } => ("BTN-0715", "Correct the statement's parameters."),
        Error::TooSlow { .. } => ("BTN-0716", "Find out what the server waits for, or give the step a longer timeout."),
        Error::Cancelled { .. } => ("BTN-0717", ""),
    };
    Fault::new(code, error.to_string(), remedy)
}

/// The address of the server, with secrets filled in.
pub(in crate::action) async fn target(connection: &Connection, context: &Context) -> Result<Target, Fault> {
    Ok(Target {
        host: connection.host.clone(),
        port: connection.port(),
        database: connection.database.clone(),
        user: connection.user.clone(),
        password: context.password(connection.password.as_ref()).await?,
        encryption: match connection.tls {
            // A ca_file alone means that encryption is wanted but not required.
            None => connection.ca_file.clone().map_or(Encryption::Off, Encryption::Attempt),
            Some(Tls::Off) => Encryption::Off,
            Some(Tls::Strict | Tls::Trust) => {
                return Err(Fault::new(
                    "BTN-0711",
                    "PostgreSQL knows tls: off and verify",
                    "Give the connection tls: verify and a ca_file.",
                ));
            }
            Some(Tls::Verify) => Encryption::Verify(connection.ca_file.clone().ok_or_else(|| {
                Fault::new(
                    "BTN-0711",
                    "tls: verify needs the authority that signed the server's certificate",
                    "Give the connection a ca_file.",
                )
            })?),
        },
        connect_timeout: connection.connect_timeout.to_std(),
    })
}

pub(super) fn open<'a>(connection: &'a Connection, context: &'a Context) -> BoxFuture<'a, Result<Session, Fault>> {
    Box::pin(async move {
        let target = target(connection, context).await?;
        let session = Session::open(&target, &limits(context)).await.map_err(|error| fault(&error))?;
        if let Some(why) = session.open_because() {
            context.output().line(format!("{}: the line is not encrypted: {why}", session.label()));
        }
        Ok(session)
    })
}

/// Executes a statement after checking the number of its values.
pub(super) async fn execute(session: &Session, sql: &str, params: &[Value]) -> Result<u64, Fault> {
    let statement = session.prepare(sql).await.map_err(|error| fault(&error))?;
    count(sql, statement.params().len(), params.len())?;
    let values: Vec<Parameter> = params.iter().map(Parameter).collect();
    let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| value as &(dyn ToSql + Sync)).collect();
    session.execute_of(&statement, &values).await.map_err(|error| fault(&error))
}

pub(super) async fn rows(session: &Session, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    answer(session, sql, params, fault).await
}

/// Runs a query in a read-only transaction. A statement begins the transaction, because a connection pooler may drop or
/// refuse session options. A pooler that changes servers after each transaction then keeps the query on one server. One
/// that changes servers after each statement accepts no transaction at all. So a plain query comes first: if that
/// succeeds and BEGIN fails, the server itself is well.
pub(super) async fn look(session: &Session, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    let untaken = |error: Error| match error {
        Error::Statement { .. } | Error::Broken { .. } => look::pooled(&error.to_string()),
        _ => fault(&error),
    };
    session.batch("SELECT 1").await.map_err(|error| fault(&error))?;
    session.batch("BEGIN READ ONLY").await.map_err(untaken)?;
    let told = |error: &Error| match error.state() {
        Some(state) if REFUSES_TRANSACTION.contains(state) => look::changes(&error.to_string()),
        _ => fault(error),
    };
    let found = answer(session, sql, params, told).await?;
    session.batch("ROLLBACK").await.map_err(untaken)?;
    Ok(found)
}

async fn answer(
    session: &Session,
    sql: &str,
    params: &[Value],
    fault: fn(&Error) -> Fault,
) -> Result<Vec<Value>, Fault> {
    let statement = session.prepare(sql).await.map_err(|error| fault(&error))?;
    count(sql, statement.params().len(), params.len())?;
    let values: Vec<Parameter> = params.iter().map(Parameter).collect();
    let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| value as &(dyn ToSql + Sync)).collect();
    let found = session.rows_of(&statement, &values).await.map_err(|error| fault(&error))?;
    found.iter().map(|row| cell::object(row).map_err(|why| Fault::new("BTN-0718", why, ""))).collect()
}

fn count(sql: &str, takes: usize, given: usize) -> Result<(), Fault> {
    if takes == given {
        return Ok(());
    }
    Err(Fault::new(
        "BTN-0715",
        format!("{sql:?} takes {takes} parameters and {given} were given"),
        "Correct the step's params.",
    ))
}

/// `SET LOCAL lock_timeout`. A span is a number, so nothing can be injected. Empty if the server does not know this
/// setting; then only the task's deadline applies.
pub(in crate::action) fn lock_timeout(session: &Session, span: Span) -> String {
    match session.bounds_locks() {
        true => format!("SET LOCAL lock_timeout = '{}ms'", span.as_millis()),
        false => String::new(),
    }
}

/// Takes an advisory lock for the session.
pub(super) async fn hold(session: &Session, number: i64, within: Span) -> Result<(), Fault> {
    if session.bounds_locks() {
        let timeout = format!("SET lock_timeout = '{}ms'", within.as_millis());
        session.batch(&timeout).await.map_err(|error| fault(&error))?;
    }
    session.rows("SELECT pg_advisory_lock($1)", &[&number]).await.map_err(|error| fault(&error))?;
    Ok(())
}

pub(super) async fn begin(session: &Session, within: Span) -> Result<(), Fault> {
    session.batch(&format!("BEGIN; {}", lock_timeout(session, within))).await.map_err(|error| fault(&error))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        time::Instant,
    };
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::host::postgres::Limits;

    /// A server that accepts one client, and disconnects at the first statement for which `takes` is false.
    /// `parameters` are its startup parameters.
    async fn server(parameters: &'static [u8], takes: impl Fn(&[u8]) -> bool + Send + 'static) -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            let (mut caller, _) = listener.accept().await.expect("a caller");
            let length = caller.read_u32().await.expect("a first message");
            let mut message = vec![0; length as usize - 4];
            caller.read_exact(&mut message).await.expect("all of it");
            let begin = [b"R\0\0\0\x08\0\0\0\0".as_slice(), parameters, b"Z\0\0\0\x05I"].concat();
            caller.write_all(&begin).await.expect("let in");
            loop {
                caller.read_u8().await.expect("a statement");
                let length = caller.read_u32().await.expect("its length");
                let mut sql = vec![0; length as usize - 4];
                caller.read_exact(&mut sql).await.expect("all of it");
                if !takes(&sql) {
                    return;
                }
                caller.write_all(b"C\0\0\0\x0dSELECT 1\0Z\0\0\0\x05I").await.expect("answered");
            }
        });
        Target {
            host: "127.0.0.1".to_owned(),
            port,
            database: "shop".to_owned(),
            user: "baton".to_owned(),
            password: None,
            encryption: Encryption::Off,
            connect_timeout: Duration::from_secs(10),
        }
    }

    #[tokio::test]
    async fn a_line_that_takes_no_transaction_says_nothing_against_the_server_behind_it() {
        let limits = Limits { cancel: CancellationToken::new(), deadline: Instant::now() + Duration::from_secs(20) };
        // Such a pooler gives its server away after each statement, if it has one.
        for (serves, code) in [(true, "BTN-0478"), (false, "BTN-0714")] {
            let pooler = server(b"", move |sql| serves && !sql.starts_with(b"BEGIN")).await;
            let session = Session::open(&pooler, &limits).await.expect("it lets everybody in");
            let fault = look(&session, "SELECT true", &[]).await.expect_err("no transaction");
            assert_eq!(fault.code, code, "{fault}");
        }
    }

    #[tokio::test]
    async fn a_server_is_not_asked_for_bounds_that_came_after_it() {
        let limits = Limits { cancel: CancellationToken::new(), deadline: Instant::now() + Duration::from_secs(20) };
        let takes = |sql: &[u8]| !String::from_utf8_lossy(sql).contains("lock_timeout");
        let old: &[u8] = b"S\0\0\0\x1aserver_version\x009.2.24\0";
        for (parameters, is_taken) in [(old, true), (b"".as_slice(), false)] {
            let session = Session::open(&server(parameters, takes).await, &limits).await.expect("it lets everybody in");
            assert_eq!(begin(&session, Span::from_secs(3)).await.is_ok(), is_taken, "{parameters:?}");
        }
    }
}
