//! A session over a server's socket on this host, as one of the host's users. It needs no password: by default a server
//! accepts its own user there (`peer`), and the kernel tells it who connects. The agent is root, so the thread that
//! connects switches to that user.

use std::{
    io,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::{CancelToken, Config, NoTls};

use super::{Error, Limits, SERVER_GRACE, Session, begun, reason};
use crate::host::blocking::{self, Call};

/// A server on the same machine answers at once, or hangs.
const WITHIN: Duration = Duration::from_secs(5);
/// This database exists in every installation.
const DATABASE: &str = "postgres";

/// A server's socket, and the user who connects to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Door {
    pub socket: PathBuf,
    /// The user's name, the same on the host and in the server.
    pub user: String,
    pub uid: u32,
}

impl Session {
    pub async fn at(door: &Door, limits: &Limits) -> Result<Self, Error> {
        let entering: BoxFuture<'_, _> = Box::pin(Self::enter(door, limits));
        entering.await
    }

    async fn enter(door: &Door, limits: &Limits) -> Result<Self, Error> {
        let label = format!("{DATABASE} at {} as {}", door.socket.display(), door.user);
        let failed = |reason: String| Error::Connect { target: label.clone(), reason, insecure: false, refused: false };
        let until = limits.deadline.min(Instant::now() + WITHIN);
        let (socket, uid) = (door.socket.clone(), door.uid);
        let entered = blocking::ask(WITHIN, move |call: &Call| {
            call.enter(&socket)?;
            connect_as(uid, &socket)
        });
        let stream = entered.await.map_err(|silence| failed(silence.to_string()))?;
        let stream = stream.and_then(|stream| {
            stream.set_nonblocking(true)?;
            tokio::net::UnixStream::from_std(stream)
        });
        let stream = stream.map_err(|error| failed(error.to_string()))?;
        let mut config = Config::new();
        config.user(&door.user).dbname(DATABASE).application_name("baton");
        let statement_ms = (limits.left() + SERVER_GRACE).as_millis().min(i32::MAX as u128);
        config.options(format!("-c statement_timeout={statement_ms}"));
        let connecting =
            async { config.connect_raw(stream, NoTls).await.map(|(client, connection)| (client, begun(connection))) };
        let connected = tokio::select! {
            () = limits.cancel.cancelled() => return Err(Error::Cancelled { what: format!("connect to {label}") }),
            connected = timeout_at(until, connecting) => connected,
        };
        let connected = connected.map_err(|_| failed("no answer; the server may be frozen".to_owned()))?;
        let (client, (connection, version)) = connected.map_err(|error| failed(reason(&error)))?;
        Ok(Self {
            client,
            label,
            limits: limits.clone(),
            connection,
            tls: None,
            socket: Some(door.socket.clone()),
            open_because: None,
            in_flight: Arc::default(),
            version,
        })
    }
}

/// Cancels a statement through the server's socket.
pub(super) async fn cancel(token: CancelToken, socket: &Path) -> Result<(), tokio_postgres::Error> {
    match tokio::net::UnixStream::connect(socket).await {
        Ok(stream) => token.cancel_query_raw(stream, NoTls).await,
        // Nothing listens any more, so there is nothing to cancel.
        Err(_) => Ok(()),
    }
}

/// Connects as this user. It changes the calling thread for good, so that thread must end afterwards.
fn connect_as(uid: u32, socket: &Path) -> io::Result<UnixStream> {
    /// Leaves the real and the saved user id as they are.
    const KEEP: libc::c_long = -1;
    if rustix::process::geteuid().as_raw() != uid {
        // SAFETY: this system call takes no pointers. Called directly, without the C library's wrapper, it changes this
        // thread alone.
        let changed = unsafe { libc::syscall(libc::SYS_setresuid, KEEP, libc::c_long::from(uid), KEEP) };
        if changed != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    UnixStream::connect(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// The user whom the server sees.
    fn peer(stream: &UnixStream) -> u32 {
        rustix::net::sockopt::socket_peercred(stream).expect("a peer").uid.as_raw()
    }

    #[test]
    fn the_server_sees_the_user_whom_the_thread_became_and_the_agent_stays_who_it_is() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).expect("set");
        let path = directory.path().join("socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).expect("set");
        let own = rustix::process::geteuid().as_raw();
        // Without root the thread can only stay the same user.
        let wanted = if own == 0 { 65_534 } else { own };
        let connected =
            std::thread::spawn(move || connect_as(wanted, &path)).join().expect("it ends").expect("connected");
        let (accepted, _) = listener.accept().expect("a caller");
        assert_eq!(peer(&accepted), wanted);
        assert_eq!(rustix::process::geteuid().as_raw(), own);
        drop(connected);
    }
}
