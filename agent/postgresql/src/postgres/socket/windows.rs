//! On Windows, PostgreSQL has no `peer` authentication, so servers are reached only over TCP.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::system::processes::ProcessInfo;
use tokio_postgres::CancelToken;

use super::{DeadlineAndCancellation, PgError, PgSession};

/// A server's Unix socket and the user to connect as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PgSocketLogin {
    pub socket: PathBuf,
    /// The user name, which is the same in the OS and in PostgreSQL.
    pub user: String,
    pub uid: u32,
    /// The process that listens on the socket.
    pub postmaster: Option<ProcessInfo>,
    /// Replaces the server's `lock_timeout`. It applies only to the end of the login.
    pub lock_timeout: Option<Duration>,
}

impl PgSession {
    pub async fn open_local_database(
        login: &PgSocketLogin,
        _: &str,
        limits: &DeadlineAndCancellation,
    ) -> Result<Self, PgError> {
        Self::open_local(login, limits).await
    }

    pub async fn open_local(login: &PgSocketLogin, _: &DeadlineAndCancellation) -> Result<Self, PgError> {
        let target = format!("{} as {}", login.socket.display(), login.user);
        let reason = "Unix socket connections are not supported on Windows".to_owned();
        Err(PgError::Connect { target, reason, insecure: false, refused: false, state: None })
    }
}

/// Does nothing, because there are no socket sessions on Windows.
pub(super) async fn cancel(_: CancelToken, _: &Path) -> Result<(), tokio_postgres::Error> {
    Ok(())
}
