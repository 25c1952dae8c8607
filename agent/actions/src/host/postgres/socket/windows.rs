//! On Windows, PostgreSQL has no login without a password, so servers are reached over TCP alone.

use std::path::{Path, PathBuf};

use tokio_postgres::CancelToken;

use super::{Error, Limits, Session};

/// A server's socket, and the user who connects to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Door {
    pub socket: PathBuf,
    /// The user's name, the same on the host and in the server.
    pub user: String,
    pub uid: u32,
}

impl Session {
    pub async fn at(door: &Door, _: &Limits) -> Result<Self, Error> {
        let target = format!("{} as {}", door.socket.display(), door.user);
        let reason = "there is no such way on Windows".to_owned();
        Err(Error::Connect { target, reason, insecure: false, refused: false })
    }
}

/// Does nothing, because no session came through a socket.
pub(super) async fn cancel(_: CancelToken, _: &Path) -> Result<(), tokio_postgres::Error> {
    Ok(())
}
