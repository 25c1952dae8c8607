//! Why PostgreSQL has no answer, in the server's own words as far as it sent any.

use tokio_postgres::error::{DbError, SqlState};

/// Why the server could not be asked, or what error it returned.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `insecure` is true if the two sides could not agree on encryption, and `refused` if no process listens on the
    /// TCP port.
    #[error("cannot connect to {target}: {reason}")]
    Connect { target: String, reason: String, insecure: bool, refused: bool },
    #[error("cannot use the certificate authority {path}: {reason}")]
    Authority { path: String, reason: String },
    #[error("{target}: its certificate is not believed: {reason}")]
    Certificate { target: String, reason: String },
    /// The server refused the statement.
    #[error("{target}: {}", said(.error))]
    Statement { target: String, error: Box<DbError> },
    /// The session broke off, so it is unknown whether the statement took effect.
    #[error("{target}: the session broke: {reason}")]
    Broken { target: String, reason: String },
    #[error("{target}: the statement cannot be sent: {reason}")]
    Unsendable { target: String, reason: String },
    #[error("{what}: no answer before the task's deadline")]
    TooSlow { what: String },
    #[error("{what}: cancelled")]
    Cancelled { what: String },
}

impl Error {
    /// The server's own error code, if it sent one.
    pub fn state(&self) -> Option<&SqlState> {
        match self {
            Error::Statement { error, .. } => Some(error.code()),
            _ => None,
        }
    }
    /// Whether the server may have executed the statement all the same.
    pub fn is_uncertain(&self) -> bool {
        matches!(self, Error::Broken { .. } | Error::TooSlow { .. } | Error::Cancelled { .. })
    }
}

fn said(error: &DbError) -> String {
    let mut text = format!("{}: {} ({})", error.severity(), error.message(), error.code().code());
    for (label, more) in [("detail", error.detail()), ("hint", error.hint())] {
        if let Some(more) = more {
            text.push_str(&format!("; {label}: {more}"));
        }
    }
    text
}

/// The error with all its causes: the first line of tokio-postgres says only "db error".
pub(super) fn reason(error: &tokio_postgres::Error) -> String {
    use std::error::Error as _;
    if let Some(said_by_server) = error.as_db_error() {
        return said(said_by_server);
    }
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        text.push_str(&format!(": {next}"));
        cause = next.source();
    }
    text
}

pub(super) fn is_connection_refused(error: &tokio_postgres::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Whether the server has no TLS, its certificate is invalid, or it accepts this host and user only unencrypted
/// (`hostnossl`).
pub(super) fn is_about_encryption(error: &tokio_postgres::Error) -> bool {
    let refused = error.as_db_error().map(DbError::code) == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    // The library does not expose the kind of its errors, so the text is compared.
    refused || error.to_string() == "error performing TLS handshake"
}
