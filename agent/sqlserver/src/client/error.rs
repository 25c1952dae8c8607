//! Errors from connecting to or querying SQL Server. Every error names the instance and the login.

use std::io::ErrorKind;

use baton_agent_host::action::ActionFailure;
use baton_model::outcome::Fault;

use super::{
    SqlServerAuthentication, SqlServerConnectionTarget, SqlServerEncryptionMode, SqlServerSessionLabel,
    number::{self, SqlServerErrorClass},
};

/// An error that the server returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlServerErrorMessage {
    pub number: u32,
    pub state: u8,
    /// The severity level: 11 to 19 are errors, and higher ones end the session.
    pub level: u8,
    pub message: String,
}

impl std::fmt::Display for SqlServerErrorMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "error {}, level {}, state {}: {}", self.number, self.level, self.state, self.message)
    }
}

/// An error of a SQL Server session.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SqlServerError {
    #[error("cannot connect to {who}: {reason}")]
    Unreachable { who: SqlServerSessionLabel, reason: String },
    /// The port of a named instance is unknown. The instance itself may be running.
    #[error("cannot get the port of {who} from SQL Server Browser: {reason}")]
    Browser { who: SqlServerSessionLabel, reason: String },
    #[error("cannot log in to {who}: Windows authentication needs an agent on Windows")]
    NoWindowsAuthentication { who: SqlServerSessionLabel },
    /// The instance responded, but the agent's host could not produce an NTLM token.
    #[error("cannot log in to {who}: NTLM failed on the agent's host: {reason}")]
    Ntlm { who: SqlServerSessionLabel, reason: String },
    #[error("{who}: cannot use CA file {path}: {reason}")]
    CaFile { who: SqlServerSessionLabel, path: String, reason: String },
    /// The server's certificate or encryption does not satisfy the connection's TLS settings.
    #[error("{who}: cannot establish a secure connection: {reason}")]
    Insecure { who: SqlServerSessionLabel, reason: String },
    /// The agent and the server both support TLS, but share no version or cipher. Most servers then just close the
    /// connection, which looks the same as a server that is shutting down.
    #[error("{who}: no common cipher: the instance closed the connection during the TLS handshake ({reason})")]
    Handshake { who: SqlServerSessionLabel, reason: String },
    #[error("login to {who} was refused: {server_error}")]
    Login { who: SqlServerSessionLabel, server_error: SqlServerErrorMessage },
    /// An availability group listener or read-only routing redirected the connection away from the requested instance.
    #[error("{who} redirects the connection to {to} instead of serving it")]
    Routed { who: SqlServerSessionLabel, to: String },
    #[error("{who}: connected to instance {found:?}, expected {expected:?}")]
    OtherInstance { who: SqlServerSessionLabel, expected: String, found: String },
    /// The server refused the statement.
    #[error("{who}: {server_error}")]
    Statement { who: SqlServerSessionLabel, server_error: SqlServerErrorMessage },
    /// The session ended, so it is unknown whether the statement took effect.
    #[error("{who}: the connection was lost during the statement: {reason}")]
    Broken { who: SqlServerSessionLabel, number: Option<u32>, reason: String },
    #[error("{who}: cannot send the statement: {reason}")]
    Unsendable { who: SqlServerSessionLabel, reason: String },
    #[error("{who}: cannot read the response: {reason}")]
    Unreadable { who: SqlServerSessionLabel, reason: String },
    #[error("{who}: no response before the task's deadline")]
    TimedOut { who: SqlServerSessionLabel },
    #[error("{who}: the operation was cancelled")]
    Cancelled { who: SqlServerSessionLabel },
}

impl SqlServerError {
    /// The server's error number, if it sent one.
    pub fn number(&self) -> Option<u32> {
        match self {
            SqlServerError::Statement { server_error, .. } | SqlServerError::Login { server_error, .. } => {
                Some(server_error.number)
            }
            SqlServerError::Broken { number, .. } => *number,
            _ => None,
        }
    }

    /// Returns the error's category, which tells the caller how to react. A lost connection is classified as `Ended`,
    /// even if the server sent no error number.
    pub fn class(&self) -> SqlServerErrorClass {
        match self {
            SqlServerError::Broken { .. } => SqlServerErrorClass::Ended,
            SqlServerError::Unreachable { .. } | SqlServerError::Browser { .. } | SqlServerError::Handshake { .. } => {
                SqlServerErrorClass::Retry
            }
            other => other.number().map_or(SqlServerErrorClass::Unlisted, number::class),
        }
    }

    /// Whether the server may have executed the statement despite the error.
    pub fn is_uncertain(&self) -> bool {
        matches!(
            self,
            SqlServerError::Broken { .. }
                | SqlServerError::TimedOut { .. }
                | SqlServerError::Cancelled { .. }
                | SqlServerError::Unreadable { .. }
        )
    }

    pub(super) fn from_login_error(
        label: &SqlServerSessionLabel,
        target: &SqlServerConnectionTarget,
        error: tiberius::error::Error,
    ) -> Self {
        let label = label.clone();
        match error {
            tiberius::error::Error::Routing { host, port } => {
                SqlServerError::Routed { who: label, to: format!("{host}:{port}") }
            }
            tiberius::error::Error::Tls(reason) => {
                SqlServerError::Insecure { who: label, reason: strip_library_advice(&reason) }
            }
            tiberius::error::Error::Protocol(reason) if reason.contains("encryption") => {
                SqlServerError::Insecure { who: label, reason: reason.into_owned() }
            }
            tiberius::error::Error::Server(token) => {
                let mut server_error = parse_error_token(&token);
                if number::is_database_unavailable(server_error.number) {
                    server_error.message =
                        format!("{} (requested database: {:?})", server_error.message, target.database);
                }
                SqlServerError::Login { who: label, server_error }
            }
            tiberius::error::Error::Io { kind, message }
                if target.encryption != SqlServerEncryptionMode::Plaintext && is_handshake_failure(kind, &message) =>
            {
                SqlServerError::Handshake { who: label, reason: message }
            }
            // The client library reports errors of Windows authentication as I/O errors.
            tiberius::error::Error::Io { kind, message }
                if target.authentication != SqlServerAuthentication::SqlLogin && !is_connection_lost(kind) =>
            {
                SqlServerError::Ntlm { who: label, reason: message }
            }
            other => SqlServerError::Unreachable { who: label, reason: other.to_string() },
        }
    }

    pub(super) fn from_statement_error(label: &SqlServerSessionLabel, error: tiberius::error::Error) -> Self {
        let label = label.clone();
        match error {
            tiberius::error::Error::Server(token) => {
                let server_error = parse_error_token(&token);
                // These errors terminate the session, so the running statement may or may not have taken effect.
                if server_error.level >= 20 || number::class(server_error.number) == SqlServerErrorClass::Ended {
                    SqlServerError::Broken {
                        who: label,
                        number: Some(server_error.number),
                        reason: server_error.to_string(),
                    }
                } else {
                    SqlServerError::Statement { who: label, server_error }
                }
            }
            tiberius::error::Error::Io { message, .. } => {
                SqlServerError::Broken { who: label, number: None, reason: message }
            }
            tiberius::error::Error::Protocol(reason) | tiberius::error::Error::Encoding(reason) => {
                SqlServerError::Broken { who: label, number: None, reason: reason.into_owned() }
            }
            tiberius::error::Error::BulkInput(reason) => {
                SqlServerError::Unsendable { who: label, reason: reason.into_owned() }
            }
            other => SqlServerError::Broken { who: label, number: None, reason: other.to_string() },
        }
    }
}

fn parse_error_token(token: &tiberius::error::TokenError) -> SqlServerErrorMessage {
    SqlServerErrorMessage {
        number: token.code(),
        state: token.state(),
        level: token.class(),
        message: token.message().to_owned(),
    }
}

/// Whether the error suggests that the server shares no cipher with the client: the server sent a TLS alert or just
/// closed the connection.
fn is_handshake_failure(kind: ErrorKind, message: &str) -> bool {
    const PATTERNS: [&str; 4] =
        ["tls handshake eof", "received fatal alert", "peer is incompatible", "received corrupt message"];
    matches!(kind, ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe)
        || PATTERNS.iter().any(|server_error| message.contains(server_error))
}

fn is_connection_lost(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::BrokenPipe
            | ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkDown
            | ErrorKind::NetworkUnreachable
            | ErrorKind::NotConnected
            | ErrorKind::TimedOut
            | ErrorKind::UnexpectedEof
    )
}

/// Removes the client library's advice about its own settings from a TLS error, because it does not help an operator.
fn strip_library_advice(reason: &str) -> String {
    reason.split(" To connect anyway").next().unwrap_or(reason).trim().to_owned()
}

/// Adds the error code and remedy.
impl From<&SqlServerError> for Fault {
    fn from(error: &SqlServerError) -> Self {
        let (code, remedy) = match error {
            SqlServerError::Unreachable { who, .. } if who.target.contains('\\') => (
                btn::MSSQL_UNREACHABLE,
                "Check that the instance is running and listening on this port. A named instance needs a static \
                 port, or \"instance_name\" instead of \"port\". Then check the firewall.",
            ),
            SqlServerError::Unreachable { .. } => (
                btn::MSSQL_UNREACHABLE,
                "Check that the instance is running, that the address and port are correct, that TCP is \
                 enabled, and that the firewall allows the connection.",
            ),
            SqlServerError::Browser { .. } => (
                btn::BROWSER_GAVE_NO_PORT,
                "Check \"instance_name\", that the SQL Server Browser service is running, that the instance is not \
                 hidden, and that the firewall allows UDP port 1434. Or set \"port\" to a static port instead.",
            ),
            SqlServerError::NoWindowsAuthentication { .. } => {
                (btn::NEEDS_WINDOWS_AGENT, "Run the step on a Windows host, or use a SQL Server login.")
            }
            SqlServerError::Ntlm { .. } => (
                btn::MSSQL_LOGIN_FAILED,
                "Check that this host may send NTLM logins, and that the agent's account is valid.",
            ),
            SqlServerError::CaFile { .. } => (btn::MSSQL_TLS_REJECTED, "Correct the connection's ca_file."),
            SqlServerError::Insecure { .. } => (
                btn::MSSQL_TLS_REJECTED,
                "Set \"ca_file\" to the CA that signed the instance's certificate, and \"certificate_name\" to \
                 the name in that certificate. Alternatively, install a certificate that is valid for the host \
                 name. An instance without a configured certificate uses a self-signed one, which is accepted \
                 only with \"tls: trust\".",
            ),
            SqlServerError::Handshake { .. } => (
                btn::MSSQL_HANDSHAKE_CLOSED,
                "The TLS ciphers that Baton supports require Windows Server 2016 or later. On older versions, \
                 omit the connection's \"tls\" setting; the password is then sent in clear text. If the error \
                 is intermittent, retry: the instance was starting or stopping.",
            ),
            SqlServerError::Login { server_error, .. } if number::is_login_error(server_error.number) => (
                btn::MSSQL_LOGIN_FAILED,
                "Correct the connection's user and password; the instance's error log has the reason. A SQL \
                 Server login needs mixed mode. A Windows account needs \"authentication: windows\", a login on \
                 the instance, and a domain that allows NTLM.",
            ),
            SqlServerError::Login { server_error, .. } | SqlServerError::Statement { server_error, .. } => {
                code_and_remedy(server_error.number)
            }
            SqlServerError::Routed { .. } => (
                btn::MSSQL_REDIRECTED,
                "Connect to the instance directly, not through a listener or read-only routing: an action must \
                 know which instance it is connected to.",
            ),
            SqlServerError::OtherInstance { .. } => (
                btn::MSSQL_WRONG_INSTANCE,
                "Correct the connection's \"host\", \"port\" or \"server_name\". The value of \"server_name\" \
                 must match SELECT @@SERVERNAME on the instance.",
            ),
            SqlServerError::Broken { .. } => (
                btn::MSSQL_SESSION_KILLED,
                "The session was terminated (KILL, failover or restart), or the network failed. Check the \
                 instance's error log. The last statement may or may not have taken effect.",
            ),
            SqlServerError::Unsendable { .. } | SqlServerError::Unreadable { .. } => {
                (btn::MSSQL_INVALID_VALUE, "Cast the value to nvarchar in the statement, or use a different value.")
            }
            SqlServerError::TimedOut { .. } => {
                (btn::MSSQL_TIMED_OUT, "Find out what the instance is waiting for, or increase the step's timeout.")
            }
            SqlServerError::Cancelled { .. } => (btn::MSSQL_CANCELLED, ""),
        };
        Fault::new(code, error.to_string(), remedy)
    }
}

impl From<SqlServerError> for Fault {
    fn from(error: SqlServerError) -> Self {
        Self::from(&error)
    }
}

/// For a statement that changes the server. The outcome is unknown if the server may have executed it.
impl From<SqlServerError> for ActionFailure {
    fn from(error: SqlServerError) -> Self {
        if error.is_uncertain() { Self::UnknownOutcome(error.into()) } else { Self::Failed(error.into()) }
    }
}

fn code_and_remedy(number: u32) -> (&'static str, &'static str) {
    match number {
        15151 => (
            btn::MSSQL_NO_PERMISSION,
            "The object does not exist, or the login cannot see it. Correct the name, or grant the login ALTER ANY AVAILABILITY GROUP, VIEW SERVER STATE and VIEW ANY DEFINITION.",
        ),
        297 | 300 => (
            btn::MSSQL_NO_PERMISSION,
            "GRANT VIEW SERVER STATE to the login (SQL Server 2022 and later: VIEW SERVER PERFORMANCE STATE).",
        ),
        6102 => (btn::MSSQL_NO_PERMISSION, "GRANT ALTER ANY CONNECTION to the login."),
        14260 | 21089 => (
            btn::MSSQL_NO_PERMISSION,
            "This procedure requires the sysadmin role. Add the login to that role on the instance.",
        ),
        _ if number::is_permission_error(number) => {
            (btn::MSSQL_NO_PERMISSION, "Grant the login the permission named in the error.")
        }
        911 | 4060 => (
            btn::MSSQL_DATABASE_UNAVAILABLE,
            "Check the connection's database. Use master for instance-level statements.",
        ),
        927 => (
            btn::MSSQL_DATABASE_UNAVAILABLE,
            "Connect to master instead: the database is being restored and accepts no connections.",
        ),
        976 | 978 | 979 => (
            btn::MSSQL_DATABASE_UNAVAILABLE,
            "Connect to the primary replica or to master: this secondary replica does not accept the connection.",
        ),
        988 => (
            btn::MSSQL_DATABASE_UNAVAILABLE,
            "The failover cluster has no quorum. First bring nodes back online or force quorum.",
        ),
        942 | 945 => {
            (btn::MSSQL_DATABASE_UNAVAILABLE, "The database is offline. Check the instance's error log for the reason.")
        }
        1222 | 1205 => (
            btn::MSSQL_BLOCKED,
            "Another session holds the lock. Find it in sys.dm_exec_requests (blocking_session_id), then retry.",
        ),
        41105 => (
            btn::MSSQL_REJECTED,
            "The availability group resource type is not registered in the failover cluster. Disable Always \
             On for the instance and enable it again.",
        ),
        41146 => (
            btn::MSSQL_REJECTED,
            "The Cluster service is not running on that node, or has no quorum. First start it or force quorum.",
        ),
        41161 | 41162 => (
            btn::MSSQL_REJECTED,
            "The availability group's configuration in the failover cluster is corrupt. Check the error \
             log; the group may have to be recreated.",
        ),
        1408 | 1412 | 1478 => (
            btn::MSSQL_REJECTED,
            "The secondary database needs transaction log records that the primary no longer has. Restore a \
             newer full backup and all later log backups, then join the database to the availability group \
             again.",
        ),
        _ if number::is_database_unavailable(number) => {
            (btn::MSSQL_DATABASE_UNAVAILABLE, "Wait until the database is online on that instance, then retry.")
        }
        _ => match number::class(number) {
            SqlServerErrorClass::Retry => (btn::MSSQL_REJECTED, "The error should be transient. Retry the step."),
            SqlServerErrorClass::WrongInstanceOrState => (
                btn::MSSQL_REJECTED,
                "The statement ran on the wrong instance, or too early. Check the role of each instance \
                 (mssql.ag.role).",
            ),
            SqlServerErrorClass::Kill => (
                btn::MSSQL_REJECTED,
                "Open sessions block the operation. Terminate them (mssql.kill_connections), then retry.",
            ),
            SqlServerErrorClass::Permission => (
                btn::MSSQL_REJECTED,
                "Correct the permissions or configuration that prevent the operation, then retry.",
            ),
            _ => (btn::MSSQL_REJECTED, ""),
        },
    }
}
