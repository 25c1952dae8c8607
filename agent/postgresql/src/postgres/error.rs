//! PostgreSQL connection and statement errors, with the server's own message where there is one.

use baton_model::outcome::Fault;
use baton_platform::error_chain::sources;
use tokio_postgres::error::{DbError, SqlState};

/// A failure to reach a PostgreSQL server, or an error that it returned.
#[derive(Debug, thiserror::Error)]
pub enum PgError {
    /// The connection failed. `insecure` means that TLS negotiation failed, and `refused` that nothing is listening on
    /// the TCP port. `state` is set if the server rejected the login.
    #[error("cannot connect to {target}: {reason}")]
    Connect { target: String, reason: String, insecure: bool, refused: bool, state: Option<SqlState> },
    #[error("cannot load the CA file {path}: {reason}")]
    Authority { path: String, reason: String },
    #[error("{target}: the server's certificate is not trusted: {reason}")]
    Certificate { target: String, reason: String },
    /// The server rejected the statement.
    #[error("{target}: {}", format_db_error(.error))]
    Statement { target: String, error: Box<DbError> },
    /// The connection was lost, so it is unknown whether the statement took effect.
    #[error("{target}: connection lost: {reason}")]
    Broken { target: String, reason: String },
    #[error("{target}: cannot send the statement: {reason}")]
    Unsendable { target: String, reason: String },
    #[error("{what}: no response before the task's deadline")]
    TooSlow { what: String },
    #[error("{what}: cancelled")]
    Cancelled { what: String },
}

impl PgError {
    /// The SQLSTATE, if the server sent one.
    pub fn state(&self) -> Option<&SqlState> {
        match self {
            PgError::Statement { error, .. } => Some(error.code()),
            _ => None,
        }
    }

    /// Whether the server refused a login because it has no free connection slot.
    pub fn is_too_many_connections(&self) -> bool {
        matches!(self, PgError::Connect { state: Some(state), .. } if *state == SqlState::TOO_MANY_CONNECTIONS)
    }

    /// Whether a login has waited for a lock until its `lock_timeout`.
    pub fn is_locked_at_login(&self) -> bool {
        matches!(self, PgError::Connect { state: Some(state), .. } if *state == SqlState::LOCK_NOT_AVAILABLE)
    }

    /// Whether a superuser's login failed on the server's own files or memory. Such a user lacks no privilege, so that
    /// state means a file's permissions.
    pub fn is_system_failure_at_login(&self) -> bool {
        matches!(self, PgError::Connect { state: Some(state), .. }
            if *state == SqlState::INSUFFICIENT_PRIVILEGE || ["58", "XX"].iter().any(|class| state.code().starts_with(class)))
    }

    /// Whether the server may have executed the statement despite the error.
    pub fn is_uncertain(&self) -> bool {
        matches!(self, PgError::Broken { .. } | PgError::TooSlow { .. } | PgError::Cancelled { .. })
    }
}

fn format_db_error(error: &DbError) -> String {
    let mut text = format!("{}: {} ({})", error.severity(), error.message(), error.code().code());
    for (label, detail) in [("detail", error.detail()), ("hint", error.hint())] {
        if let Some(detail) = detail {
            text.push_str(&format!("; {label}: {detail}"));
        }
    }
    text
}

/// Formats the error with all its causes, because tokio-postgres's own message is just "db error".
pub(super) fn reason(error: &tokio_postgres::Error) -> String {
    if let Some(db_error) = error.as_db_error() {
        return format_db_error(db_error);
    }
    sources(error).fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

pub(super) fn is_connection_refused(error: &tokio_postgres::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Whether the error means that a TLS connection is impossible: the server has no TLS, its certificate is invalid, or
/// `pg_hba.conf` accepts this host and user only unencrypted (`hostnossl`).
pub(super) fn is_tls_failure(error: &tokio_postgres::Error) -> bool {
    let refused = error.as_db_error().map(DbError::code) == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    // tokio-postgres does not expose the kind of its errors, so a handshake failure can only be recognized by its
    // message.
    refused || error.to_string() == "error performing TLS handshake"
}

/// Adds the error code and remedy.
///
/// There is no such conversion to `ActionFailure`: the caller must decide whether an [uncertain](PgError::is_uncertain)
/// error leaves the action's outcome unknown.
impl From<PgError> for Fault {
    fn from(error: PgError) -> Self {
        let (code, remedy) = match &error {
            PgError::Connect { .. } => (
                btn::POSTGRES_CONNECTION_FAILED,
                "Check that the server is running, that the address is correct, and that pg_hba.conf allows \
                 this host and user.",
            ),
            PgError::Authority { .. } => (btn::SQL_CERTIFICATE_REJECTED, "Correct the connection's ca_file."),
            PgError::Certificate { .. } => (
                btn::SQL_CERTIFICATE_REJECTED,
                "Set \"ca_file\" to the CA that signed the server's certificate, or to a copy of that \
                 certificate (server.crt). Set \"host\" to a name that appears in the certificate.",
            ),
            PgError::Statement { error, .. } if *error.code() == SqlState::LOCK_NOT_AVAILABLE => (
                btn::SQL_BLOCKED,
                "Another session holds the lock. Find it in pg_stat_activity (pg_blocking_pids), wait for it to \
                 finish, then retry.",
            ),
            PgError::Statement { .. } => (btn::SQL_REJECTED, ""),
            PgError::Broken { .. } => (
                btn::SQL_CONNECTION_LOST,
                "Check the server's log. The last statement may or may not have taken effect.",
            ),
            PgError::Unsendable { .. } => (btn::SQL_PARAMS_MISMATCH, "Correct the statement's parameters."),
            PgError::TooSlow { .. } => {
                (btn::SQL_TIMED_OUT, "Find out what the server is waiting for, or increase the step's timeout.")
            }
            PgError::Cancelled { .. } => (btn::SQL_CANCELLED, ""),
        };
        Fault::new(code, error.to_string(), remedy)
    }
}
