//! Detects a running server whose Unix socket file was deleted. PostgreSQL creates that file only at its start.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::ActionContext,
    system::blocking::{self, BlockingCallHandle},
};

use super::{open_session, settings::find_start_obstacle, state::read_standby_state};
use crate::postmaster::{LocalPgServer, LocalPgServerStatus};

/// Displays as the problem and its remedy.
pub struct MissingSocket {
    path: PathBuf,
    /// Without the socket's directory, the server may not start again.
    pub has_directory: bool,
}

impl MissingSocket {
    /// Returns `None` if the socket exists, or if that is unknown.
    pub async fn find(server: &LocalPgServer, status: &LocalPgServerStatus, context: &ActionContext) -> Option<Self> {
        let postmaster = status.postmaster().filter(|_| status.accepts_connections())?;
        let server_root = PathBuf::from(format!("/proc/{}/root", postmaster.pid));
        let path = server.socket_login(status)?.socket;

        let check = move |call: &BlockingCallHandle| {
            call.enter(&path)?;
            Self::check(path, &server_root)
        };
        blocking::run_blocking_io(context.lookup_timeout(), check).await.ok()?
    }

    /// Returns the missing socket of a standby that a repair should restart. A standby that the agent can still inspect
    /// keeps running if its replay is paused, or if it would not start again.
    pub async fn find_repairable(
        server: &LocalPgServer,
        status: &LocalPgServerStatus,
        context: &ActionContext,
    ) -> Option<Self> {
        if !status.is_running_standby() {
            return None;
        }
        let missing = Self::find(server, status, context).await.filter(|socket| socket.has_directory)?;
        let Ok(session) = Box::pin(open_session(server, status, context)).await else { return Some(missing) };

        let is_paused = read_standby_state(&session).await.ok()?.is_paused;
        let obstacle = Box::pin(find_start_obstacle(server, status, &session, context)).await.ok()?;
        (!is_paused && obstacle.is_none()).then_some(missing)
    }

    /// `server_root` is the file system as the postmaster sees it, and exists only while that runs. A restart does not
    /// help if the socket is merely hidden from the agent, as by systemd's `PrivateTmp`.
    fn check(path: PathBuf, server_root: &Path) -> io::Result<Option<Self>> {
        let path_for_server = server_root.join(path.strip_prefix("/").unwrap_or(&path));
        if path.try_exists()? || path_for_server.try_exists()? || !server_root.try_exists()? {
            return Ok(None);
        }
        let has_directory = path.parent().is_some_and(Path::is_dir);
        Ok(Some(Self { path, has_directory }))
    }
}

impl fmt::Display for MissingSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = if self.has_directory { "Restart" } else { "Create its directory, and restart" };
        write!(
            f,
            "the Unix socket {} is missing, so local clients cannot connect. {remedy} PostgreSQL",
            self.path.display()
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn socket_is_missing_only_if_a_running_server_lacks_it_too() {
        let (own, server_root) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
        let socket = own.path().join("socket");
        let check = |path: &Path, root: &Path| {
            MissingSocket::check(path.to_owned(), root).expect("readable").map(|missing| missing.has_directory)
        };
        assert_eq!(check(&socket, server_root.path()), Some(true));
        assert_eq!(check(&own.path().join("deleted/socket"), server_root.path()), Some(false));
        assert_eq!(check(&socket, &server_root.path().join("exited")), None);

        let hidden = server_root.path().join(socket.strip_prefix("/").unwrap_or(&socket));
        fs::create_dir_all(hidden).expect("created");
        assert_eq!(check(&socket, server_root.path()), None);
    }
}
