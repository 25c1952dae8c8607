//! SQL on SQL Server, and the user-facing errors for its failures.

use baton_agent_host::action::{ActionContext, read_only};
use baton_model::{
    action::sql::{Connection, DatabaseKind, SqlAuthentication, SqlQuerySideEffect, SqlTlsMode},
    outcome::Fault,
    time::TimeSpan,
};
use futures::future::BoxFuture;
use serde_json::Value;

use crate::client::{
    CertificateVerificationSettings, SqlServerAuthentication, SqlServerConnectionTarget, SqlServerEncryptionMode,
    SqlServerError, SqlServerParameter, SqlServerSession, browser,
};

// The `number` module lists the sources of these error numbers.
const NO_SUCH_PROCEDURE: u32 = 2812;
/// SQL Server error numbers for statements and procedures that cannot run inside a transaction. Errors 266, 3902 and
/// 3903 mean that the statement ended the transaction.
const REFUSES_TRANSACTIONS: [u32; 8] = [226, 266, 574, 3021, 3902, 3903, 6115, 15002];
/// Errors of a linked-server query when the Distributed Transaction Coordinator is unavailable or rejects the
/// transaction.
const MSDTC_ERRORS: [u32; 4] = [627, 3933, 7391, 8501];

/// The connection parameters of the instance, with secrets resolved.
pub fn target<'a>(
    connection: &'a Connection,
    context: &'a ActionContext,
) -> BoxFuture<'a, Result<SqlServerConnectionTarget, Fault>> {
    Box::pin(async move {
        if connection.kind != DatabaseKind::Sqlserver {
            let message = format!(
                "{}:{} is not a SQL Server connection: it is configured with \"kind: postgres\"",
                connection.host,
                connection.port()
            );
            return Err(Fault::new(
                btn::UNSUITABLE_CONNECTION,
                message,
                "Set \"kind: sqlserver\" on the connection, or use another connection.",
            ));
        }
        let authority = CertificateVerificationSettings {
            ca_file: connection.ca_file.clone(),
            name: connection.certificate_name.clone(),
        };
        connection.check_login()?;
        Ok(SqlServerConnectionTarget {
            host: connection.host.clone(),
            port: if connection.instance_name.is_some() { browser::PORT } else { connection.port() },
            instance_name: connection.instance_name.clone(),
            database: connection.database.clone(),
            authentication: match connection.authentication {
                None | Some(SqlAuthentication::Sql) => SqlServerAuthentication::SqlLogin,
                Some(SqlAuthentication::Windows) if connection.uses_agent_account() => {
                    SqlServerAuthentication::AgentAccount
                }
                Some(SqlAuthentication::Windows) => SqlServerAuthentication::WindowsUser,
            },
            user: connection.user.clone().unwrap_or_else(|| "of the agent's Windows account".to_owned()),
            password: context.password(connection.password.as_ref()).await?,
            encryption: match connection.tls {
                None if connection.ca_file.is_some() => SqlServerEncryptionMode::Verify(authority),
                None | Some(SqlTlsMode::Off) => SqlServerEncryptionMode::Off,
                Some(SqlTlsMode::Verify) => SqlServerEncryptionMode::Verify(authority),
                Some(SqlTlsMode::Strict) => SqlServerEncryptionMode::Strict(authority),
                Some(SqlTlsMode::Trust) => SqlServerEncryptionMode::Trust,
            },
            instance: connection.server_name.clone(),
            connect_timeout: connection.connect_timeout.to_std(),
        })
    })
}

/// Opens a session that is closed when the task ends.
pub fn open<'a>(
    connection: &'a Connection,
    context: &'a ActionContext,
) -> BoxFuture<'a, Result<SqlServerSession, Fault>> {
    Box::pin(async move {
        let target = target(connection, context).await?;
        Ok(SqlServerSession::open(&target, context.limits()).await?)
    })
}

pub async fn rows(session: &mut SqlServerSession, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    let found = session.rows(sql, &bind_parameters(sql, params)?).await?;
    Ok(found.iter().map(|row| row.object()).collect())
}

/// Runs a query in a transaction that is always rolled back.
///
/// A statement that is known to be read-only runs without a transaction. Inside one, a SELECT from a linked server or
/// another database could require MSDTC, which few sites run.
pub async fn query_read_only(session: &mut SqlServerSession, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
    if SqlQuerySideEffect::of(DatabaseKind::Sqlserver, sql) == SqlQuerySideEffect::Reads {
        return rows(session, sql, params).await;
    }
    let bound = bind_parameters(sql, params)?;
    session.batch("BEGIN TRANSACTION").await?;
    let found = session.rows(sql, &bound).await.map_err(|error| read_only_query_fault(&error))?;
    session.batch("IF @@TRANCOUNT > 0 ROLLBACK TRANSACTION").await?;
    Ok(found.iter().map(|row| row.object()).collect())
}

/// Converts the error of a query in a rolled-back transaction.
fn read_only_query_fault(error: &SqlServerError) -> Fault {
    match error.number() {
        Some(number) if REFUSES_TRANSACTIONS.contains(&number) => read_only::write_attempt_fault(&error.to_string()),
        Some(number) if MSDTC_ERRORS.contains(&number) => read_only::distributed_transaction_fault(&error.to_string()),
        _ => error.into(),
    }
}

pub async fn execute(session: &mut SqlServerSession, sql: &str, params: &[Value]) -> Result<u64, Fault> {
    Ok(session.execute(sql, &bind_parameters(sql, params)?).await?)
}

/// Takes an application lock for the session.
pub async fn acquire_lock(session: &mut SqlServerSession, number: i64, time_limit: TimeSpan) -> Result<(), Fault> {
    let sql = format!(
        "DECLARE @got int; EXEC @got = sp_getapplock @Resource = N'baton-{number}', @LockMode = N'Exclusive', @LockOwner = N'Session', @LockTimeout = {}; SELECT @got AS got",
        milliseconds(time_limit)
    );
    let sets = match session.result_sets(&sql).await {
        // Continue without a lock if the server has no `sp_getapplock`, as with some SQL Server-compatible products.
        // Only the step's `unless` query then prevents the statements from running twice.
        Err(error) if error.number() == Some(NO_SUCH_PROCEDURE) => return Ok(()),
        other => other?,
    };
    match sets.last().and_then(|rows| rows.first()).and_then(|row| row.int("got")) {
        // A result of 0 or more means that the lock was granted (MicrosoftDocs/sql-docs, sp_getapplock).
        Some(0..) => Ok(()),
        got => {
            let message = format!(
                "{}: another session is running the same statements (sp_getapplock returned {got:?})",
                session.session_label()
            );
            Err(Fault::new(btn::MSSQL_BLOCKED, message, "Wait for that session to finish, then retry."))
        }
    }
}

/// Begins a transaction with `XACT_ABORT` and a lock timeout.
pub async fn begin(session: &mut SqlServerSession, time_limit: TimeSpan) -> Result<(), Fault> {
    let settings = format!("SET XACT_ABORT ON; SET LOCK_TIMEOUT {}", milliseconds(time_limit));
    session.batch(&settings).await?;
    Ok(session.batch("BEGIN TRANSACTION").await?)
}

/// The span in milliseconds, within the range of `SET LOCK_TIMEOUT`.
fn milliseconds(span: TimeSpan) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX).clamp(0, i64::from(i32::MAX))
}

/// Converts a statement's parameters after checking their count.
fn bind_parameters<'a>(sql: &str, params: &'a [Value]) -> Result<Vec<SqlServerParameter<'a>>, Fault> {
    let expected = highest_parameter_index(sql);
    if expected != params.len() {
        let message = format!("SQL statement {sql:?} takes {expected} parameters, but {} were given", params.len());
        return Err(Fault::new(
            btn::SQL_PARAMS_MISMATCH,
            message,
            "Correct the step's \"params\" list. In the statement, refer to the parameters as @P1, @P2 and so on.",
        ));
    }
    params.iter().map(parameter).collect()
}

fn parameter(value: &Value) -> Result<SqlServerParameter<'_>, Fault> {
    Ok(match value {
        Value::Null => SqlServerParameter::Null,
        Value::Bool(value) => SqlServerParameter::Bit(*value),
        Value::String(text) => SqlServerParameter::Text(text),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => SqlServerParameter::Int(whole),
            (None, Some(value)) if !number.is_u64() => SqlServerParameter::Float(value),
            _ => return Err(unsupported_parameter_fault(value)),
        },
        Value::Array(_) | Value::Object(_) => return Err(unsupported_parameter_fault(value)),
    })
}

fn unsupported_parameter_fault(value: &Value) -> Fault {
    Fault::new(
        btn::SQL_PARAMS_MISMATCH,
        format!("cannot convert {value} to a SQL Server parameter"),
        "Pass it as a string.",
    )
}

/// Returns the highest `n` of any `@Pn` parameter in the statement, ignoring strings, quoted names and comments.
fn highest_parameter_index(sql: &str) -> usize {
    let bytes = sql.as_bytes();
    let mut at = 0;
    let mut highest = 0;
    while at < bytes.len() {
        let ends_with = |end: &[u8], from: usize| {
            bytes[from.min(bytes.len())..]
                .windows(end.len())
                .position(|window| window == end)
                .map_or(bytes.len(), |found| from + found + end.len())
        };
        at = match bytes[at] {
            b'\'' => ends_with(b"'", at + 1),
            b'"' => ends_with(b"\"", at + 1),
            b'[' => ends_with(b"]", at + 1),
            b'-' if bytes[at..].starts_with(b"--") => ends_with(b"\n", at + 2),
            b'/' if bytes[at..].starts_with(b"/*") => ends_with(b"*/", at + 2),
            b'@' => {
                let name =
                    bytes[at + 1..].iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
                let word = &sql[at + 1..at + 1 + name];
                let digits = word.strip_prefix(['P', 'p']).and_then(|digits| digits.parse::<usize>().ok());
                highest = highest.max(digits.unwrap_or(0));
                at + 1 + name
            }
            _ => at + 1,
        };
    }
    highest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::{SqlServerErrorMessage, SqlServerSessionLabel};

    fn session_label() -> SqlServerSessionLabel {
        SqlServerSessionLabel { target: "SQL2 at 10.0.0.2:1433".to_owned(), login: "baton".to_owned() }
    }

    fn refused(number: u32, message: &str) -> SqlServerError {
        SqlServerError::Statement {
            who: session_label(),
            server_error: SqlServerErrorMessage { number, state: 1, level: 14, message: message.to_owned() },
        }
    }

    #[test]
    fn sql_server_errors_identify_instance_and_suggest_remedy() {
        let login = SqlServerError::Login {
            who: session_label(),
            server_error: SqlServerErrorMessage {
                number: 18456,
                state: 1,
                level: 14,
                message: "Login failed for user 'baton'.".to_owned(),
            },
        };
        let table = [
            (login, "BTN-0603", "18456"),
            (refused(15151, "Cannot alter the availability group 'pom'"), "BTN-0606", "15151"),
            (refused(300, "VIEW SERVER STATE permission was denied"), "BTN-0606", "300"),
            (refused(14260, "You do not have sufficient permission"), "BTN-0606", "14260"),
            (refused(6102, "no KILL"), "BTN-0606", "6102"),
            (refused(976, "not accessible"), "BTN-0607", "976"),
            (refused(988, "no quorum"), "BTN-0607", "988"),
            (refused(1222, "lock"), "BTN-0609", "1222"),
            (refused(41140, "not the primary"), "BTN-0610", "41140"),
            (
                SqlServerError::Broken {
                    who: session_label(),
                    number: Some(596),
                    reason: "error 596, level 21".to_owned(),
                },
                "BTN-0608",
                "596",
            ),
            (SqlServerError::Routed { who: session_label(), to: "SQL3:1433".to_owned() }, "BTN-0604", "SQL3:1433"),
            (
                SqlServerError::OtherInstance {
                    who: session_label(),
                    expected: "SQL2".to_owned(),
                    found: "SQL9".to_owned(),
                },
                "BTN-0605",
                "SQL9",
            ),
            (
                SqlServerError::Insecure { who: session_label(), reason: "certificate not valid for name".to_owned() },
                "BTN-0602",
                "certificate",
            ),
            (
                SqlServerError::Unreachable { who: session_label(), reason: "connection refused".to_owned() },
                "BTN-0601",
                "refused",
            ),
            (
                SqlServerError::Handshake { who: session_label(), reason: "tls handshake eof".to_owned() },
                "BTN-0616",
                "no common cipher",
            ),
        ];
        for (error, code, named) in table {
            let fault = Fault::from(&error);
            assert_eq!(fault.code, code, "{fault}");
            for part in ["SQL2 at 10.0.0.2:1433", "login baton", named] {
                assert!(fault.message.contains(part), "{part:?} in {fault}");
            }
            assert!(!fault.remedy.is_empty(), "{fault}");
        }
    }

    #[test]
    fn distributed_transaction_errors_are_not_reported_as_write_attempts() {
        let code = |number: u32| read_only_query_fault(&refused(number, "no")).code;
        assert_eq!([7391, 8501].map(code), ["BTN-0477"; 2]);
        assert_eq!([code(226), code(1222)], ["BTN-0725", "BTN-0609"]);
    }

    #[test]
    fn sql_parameter_count_ignores_placeholders_in_strings_and_comments() {
        let table = [
            ("SELECT 1", 0),
            ("SELECT @P1, @p2", 2),
            ("UPDATE t SET a = @P2 WHERE b = @P1 AND c = '@P7' -- @P8\n AND d = [@P9] /* @P10 */", 2),
            ("SELECT @@SERVERNAME, @Plan, @P12", 12),
            ("SELECT 'it''s @P3', @P1", 1),
            ("SELECT 'open", 0),
        ];
        for (sql, expected) in table {
            assert_eq!(highest_parameter_index(sql), expected, "{sql}");
        }
    }

    #[test]
    fn json_values_bind_as_matching_sql_server_types() {
        let values = [json!(null), json!(true), json!(-3), json!(1.5), json!("O'Hara")];
        let kinds: Vec<SqlServerParameter> =
            values.iter().map(|value| parameter(value).expect("a supported value")).collect();
        assert_eq!(
            kinds,
            [
                SqlServerParameter::Null,
                SqlServerParameter::Bit(true),
                SqlServerParameter::Int(-3),
                SqlServerParameter::Float(1.5),
                SqlServerParameter::Text("O'Hara")
            ]
        );
        for value in [json!([1]), json!({"a": 1}), json!(u64::MAX)] {
            assert_eq!(parameter(&value).expect_err("an unsupported value").code, "BTN-0715", "{value}");
        }
        assert_eq!(bind_parameters("SELECT @P1", &[]).expect_err("one is missing").code, "BTN-0715");
    }
}
