//! SQL on PostgreSQL.

use baton_agent_host::action::{ActionContext, read_only};
use baton_model::{
    action::sql::{Connection, SqlTlsMode},
    outcome::Fault,
    time::TimeSpan,
};
use futures::future::BoxFuture;
use serde_json::Value;
use tokio_postgres::{error::SqlState, types::ToSql};

use crate::postgres::{PgConnectParams, PgError, PgSession, PgTlsMode};

mod cell;
mod parameter;

use parameter::JsonSqlParameter;

/// The SQLSTATE codes for a statement that cannot run in a read-only transaction. Such a statement writes, cannot run
/// in any transaction (like VACUUM), or ends the transaction (like a procedure with a COMMIT).
const REFUSES_TRANSACTION: [SqlState; 3] =
    [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::ACTIVE_SQL_TRANSACTION, SqlState::INVALID_TRANSACTION_TERMINATION];

/// The connection parameters of the server, with secrets resolved.
pub async fn target(connection: &Connection, context: &ActionContext) -> Result<PgConnectParams, Fault> {
    connection.check_login()?;
    Ok(PgConnectParams {
        host: connection.host.clone(),
        port: connection.port(),
        database: connection.database.clone(),
        user: connection.user.clone().unwrap_or_default(),
        password: context.password(connection.password.as_ref()).await?,
        encryption: match connection.tls {
            None => connection.ca_file.clone().map_or(PgTlsMode::Prefer, PgTlsMode::Verify),
            Some(SqlTlsMode::Off) => PgTlsMode::Off,
            Some(SqlTlsMode::Strict | SqlTlsMode::Trust) => {
                return Err(Fault::new(
                    btn::SQL_CERTIFICATE_REJECTED,
                    "PostgreSQL connections support only \"tls: off\" and \"tls: verify\"",
                    "Set \"tls: verify\" and \"ca_file\" on the connection.",
                ));
            }
            Some(SqlTlsMode::Verify) => PgTlsMode::Verify(connection.ca_file.clone().ok_or_else(|| {
                Fault::new(
                    btn::SQL_CERTIFICATE_REJECTED,
                    "the PostgreSQL connection sets \"tls: verify\", but has no ca_file to verify the \
                     server's certificate against",
                    "Set ca_file on the connection.",
                )
            })?),
        },
        connect_timeout: connection.connect_timeout.to_std(),
    })
}

pub fn open<'a>(connection: &'a Connection, context: &'a ActionContext) -> BoxFuture<'a, Result<PgSession, Fault>> {
    Box::pin(async move {
        let target = target(connection, context).await?;
        Ok(PgSession::open(&target, context.limits()).await?)
    })
}

/// Executes a statement after checking its parameter count.
pub async fn execute(session: &PgSession, sql: &str, params: &[Value]) -> Result<u64, Fault> {
    let statement = session.prepare(sql).await?;
    check_parameter_count(sql, statement.params().len(), params.len())?;
    let values: Vec<JsonSqlParameter> = params.iter().map(JsonSqlParameter).collect();
    let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| value as &(dyn ToSql + Sync)).collect();
    Ok(session.execute_of(&statement, &values).await?)
}

pub async fn rows(session: &PgSession, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    query_json_rows(session, sql, params, Fault::from).await
}

/// Runs a query in a read-only transaction. It uses `BEGIN READ ONLY` instead of a session option, because a connection
/// pooler may drop or reject session options.
///
/// A pooler in statement mode rejects every BEGIN, which looks like a server failure. To tell the two apart, `SELECT 1`
/// runs first. If that succeeds and BEGIN then fails, the error is attributed to the pooler.
pub async fn query_read_only(session: &PgSession, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    let transaction_fault = |error: PgError| match error {
        PgError::Statement { .. } | PgError::Broken { .. } => read_only::statement_pooler_fault(&error.to_string()),
        _ => error.into(),
    };
    session.batch("SELECT 1").await?;
    session.batch("BEGIN READ ONLY").await.map_err(transaction_fault)?;
    let query_fault = |error: PgError| match error.state() {
        Some(state) if REFUSES_TRANSACTION.contains(state) => read_only::write_attempt_fault(&error.to_string()),
        _ => error.into(),
    };
    let found = query_json_rows(session, sql, params, query_fault).await?;
    session.batch("ROLLBACK").await.map_err(transaction_fault)?;
    Ok(found)
}

async fn query_json_rows(
    session: &PgSession,
    sql: &str,
    params: &[Value],
    to_fault: fn(PgError) -> Fault,
) -> Result<Vec<Value>, Fault> {
    let statement = session.prepare(sql).await.map_err(to_fault)?;
    check_parameter_count(sql, statement.params().len(), params.len())?;
    let values: Vec<JsonSqlParameter> = params.iter().map(JsonSqlParameter).collect();
    let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| value as &(dyn ToSql + Sync)).collect();
    let found = session.rows_of(&statement, &values).await.map_err(to_fault)?;
    found
        .iter()
        .map(|row| cell::object(row).map_err(|reason| Fault::new(btn::SQL_ROW_UNCONVERTIBLE, reason, "")))
        .collect()
}

fn check_parameter_count(sql: &str, expected: usize, given: usize) -> Result<(), Fault> {
    if expected == given {
        return Ok(());
    }
    Err(Fault::new(
        btn::SQL_PARAMS_MISMATCH,
        format!("SQL statement {sql:?} takes {expected} parameters, but {given} were given"),
        "Correct the step's \"params\" list.",
    ))
}

/// Builds a `SET LOCAL lock_timeout` statement. The value is a number, so SQL injection is impossible. Returns an empty
/// string if the server does not support the setting; then only the task's deadline applies.
pub fn lock_timeout(session: &PgSession, span: TimeSpan) -> String {
    match session.supports_lock_timeout() {
        true => format!("SET LOCAL lock_timeout = '{}ms'", span.as_millis()),
        false => String::new(),
    }
}

/// Takes an advisory lock for the session.
pub async fn acquire_lock(session: &PgSession, number: i64, time_limit: TimeSpan) -> Result<(), Fault> {
    if session.supports_lock_timeout() {
        let timeout = format!("SET lock_timeout = '{}ms'", time_limit.as_millis());
        session.batch(&timeout).await?;
    }
    session.rows("SELECT pg_advisory_lock($1)", &[&number]).await?;
    Ok(())
}

pub async fn begin(session: &PgSession, time_limit: TimeSpan) -> Result<(), Fault> {
    Ok(session.batch(&format!("BEGIN; {}", lock_timeout(session, time_limit))).await?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use baton_agent_host::system::deadline::DeadlineAndCancellation;

    /// Starts a fake server that accepts one client, and disconnects at the first statement for which `accepts` returns
    /// false. `parameters` are the parameter status messages that it sends at startup.
    async fn server(parameters: &'static [u8], accepts: impl Fn(&[u8]) -> bool + Send + 'static) -> PgConnectParams {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            let (mut client, _) = listener.accept().await.expect("a client connects");
            let length = client.read_u32().await.expect("a first message");
            let mut message = vec![0; length as usize - 4];
            client.read_exact(&mut message).await.expect("the whole startup message");
            let begin = [b"R\0\0\0\x08\0\0\0\0".as_slice(), parameters, b"Z\0\0\0\x05I"].concat();
            client.write_all(&begin).await.expect("the login reply is sent");
            loop {
                client.read_u8().await.expect("a statement");
                let length = client.read_u32().await.expect("its length");
                let mut sql = vec![0; length as usize - 4];
                client.read_exact(&mut sql).await.expect("the whole statement");
                if !accepts(&sql) {
                    return;
                }
                client.write_all(b"C\0\0\0\x0dSELECT 1\0Z\0\0\0\x05I").await.expect("the reply is sent");
            }
        });
        PgConnectParams {
            host: "127.0.0.1".to_owned(),
            port,
            database: "shop".to_owned(),
            user: "baton".to_owned(),
            password: None,
            encryption: PgTlsMode::Off,
            connect_timeout: Duration::from_secs(10),
        }
    }

    #[tokio::test]
    async fn pooler_that_rejects_transactions_is_not_reported_as_server_failure() {
        let limits = DeadlineAndCancellation::detached(Duration::from_secs(20));
        // Simulate a connection pooler in statement mode, first with a working server behind it and then without one.
        for (serves, code) in [(true, "BTN-0478"), (false, "BTN-0714")] {
            let pooler = server(b"", move |sql| serves && !sql.starts_with(b"BEGIN")).await;
            let session = PgSession::open(&pooler, &limits).await.expect("the fake server accepts any login");
            let fault = query_read_only(&session, "SELECT true", &[]).await.expect_err("no transaction");
            assert_eq!(fault.code, code, "{fault}");
        }
    }

    #[tokio::test]
    async fn lock_timeout_is_not_set_before_postgres_9_3() {
        let limits = DeadlineAndCancellation::detached(Duration::from_secs(20));
        let accepts = |sql: &[u8]| !String::from_utf8_lossy(sql).contains("lock_timeout");
        let old: &[u8] = b"S\0\0\0\x1aserver_version\x009.2.24\0";
        for (parameters, is_accepted) in [(old, true), (b"".as_slice(), false)] {
            let session = PgSession::open(&server(parameters, accepts).await, &limits)
                .await
                .expect("the fake server accepts any login");
            assert_eq!(begin(&session, TimeSpan::from_secs(3)).await.is_ok(), is_accepted, "{parameters:?}");
        }
    }
}
