//! Connects to a local PostgreSQL server through its Unix socket. No password is needed, because by default PostgreSQL
//! accepts its own OS user on that socket (`peer` authentication). The agent runs as root, so the connecting thread
//! first switches to that OS user.

use std::{
    io,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_agent_host::system::{
    blocking::{self, BlockingCallHandle},
    processes::ProcessInfo,
};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::{CancelToken, Config, NoTls};

use self::deleted_file::DeletedSocketFile;
use super::{DeadlineAndCancellation, PgError, PgSession, SERVER_GRACE, reason, spawn_connection};

mod deleted_file;

/// Timeout for connecting to the Unix socket. It is short, because a local server either responds immediately or is
/// hung.
const SOCKET_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The database that local sessions connect to. It exists in every PostgreSQL installation.
const DATABASE: &str = "postgres";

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
    pub async fn open_local(login: &PgSocketLogin, limits: &DeadlineAndCancellation) -> Result<Self, PgError> {
        Self::open_local_database(login, DATABASE, limits).await
    }

    pub async fn open_local_database(
        login: &PgSocketLogin,
        database: &str,
        limits: &DeadlineAndCancellation,
    ) -> Result<Self, PgError> {
        let connecting: BoxFuture<'_, _> = Box::pin(Self::connect_socket(login, database, limits));
        connecting.await
    }

    async fn connect_socket(
        login: &PgSocketLogin,
        database: &str,
        limits: &DeadlineAndCancellation,
    ) -> Result<Self, PgError> {
        let label = format!("{database} at {} as {}", login.socket.display(), login.user);
        let failed = |reason: String| PgError::Connect {
            target: label.clone(),
            reason,
            insecure: false,
            refused: false,
            state: None,
        };
        let deadline = limits.deadline.min(Instant::now() + SOCKET_CONNECT_TIMEOUT);
        let PgSocketLogin { socket, uid, postmaster, .. } = login.clone();
        let entered = blocking::run_on_new_thread(SOCKET_CONNECT_TIMEOUT, move |call: &BlockingCallHandle| {
            call.enter(&socket)?;
            // This needs the agent's privileges, which `connect_as` gives up.
            let deleted = postmaster
                .filter(|_| matches!(socket.try_exists(), Ok(false)))
                .and_then(|postmaster| DeletedSocketFile::open(&postmaster, &socket));
            connect_as(uid, &deleted.as_ref().map_or(socket, DeletedSocketFile::path))
        });
        let stream = entered.await.map_err(|blocking_error| failed(blocking_error.to_string()))?;
        let stream = stream.and_then(|stream| {
            stream.set_nonblocking(true)?;
            tokio::net::UnixStream::from_std(stream)
        });
        let stream = stream.map_err(|error| failed(error.to_string()))?;
        let mut config = Config::new();
        config.user(&login.user).dbname(database).application_name("baton");
        let statement_ms = (limits.time_left() + SERVER_GRACE).as_millis().min(i32::MAX as u128);
        let lock_timeout = login.lock_timeout.map(|limit| format!("-c lock_timeout={} ", limit.as_millis()));
        // A standby refuses serializable transactions. With the default search path, any role that can create a function
        // could make this superuser session call it.
        config.options(format!(
            r"{}-c statement_timeout={statement_ms} -c default_transaction_isolation=read\ committed -c search_path=pg_catalog",
            lock_timeout.unwrap_or_default()
        ));
        let connecting = async {
            config.connect_raw(stream, NoTls).await.map(|(client, connection)| (client, spawn_connection(connection)))
        };
        let connected = tokio::select! {
            () = limits.cancel.cancelled() => return Err(PgError::Cancelled { what: format!("connect to {label}") }),
            connected = timeout_at(deadline, connecting) => connected,
        };
        let connected = connected.map_err(|_| failed("no response; the server may be frozen".to_owned()))?;
        let (client, (connection, version)) = connected.map_err(|error| PgError::Connect {
            target: label.clone(),
            reason: reason(&error),
            insecure: false,
            refused: false,
            state: error.code().cloned(),
        })?;
        Ok(Self {
            client: Arc::new(client),
            label,
            limits: limits.clone(),
            connection,
            tls: None,
            socket: Some(login.socket.clone()),
            in_flight: Arc::default(),
            version,
        })
    }
}

/// Cancels a statement through the server's socket.
pub(super) async fn cancel(token: CancelToken, socket: &Path) -> Result<(), tokio_postgres::Error> {
    match tokio::net::UnixStream::connect(socket).await {
        Ok(stream) => token.cancel_query_raw(stream, NoTls).await,
        // The server no longer listens on its socket, so there is no statement to cancel.
        Err(_) => Ok(()),
    }
}

/// Connects as this user. Permanently changes the calling thread's uid, so the thread must exit afterwards.
fn connect_as(uid: u32, socket: &Path) -> io::Result<UnixStream> {
    /// The `setresuid` argument that leaves an id unchanged. It is passed for the real and saved uid.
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

    /// The peer uid that the server sees.
    fn peer(stream: &UnixStream) -> u32 {
        rustix::net::sockopt::socket_peercred(stream).expect("a peer").uid.as_raw()
    }

    #[test]
    fn socket_connection_switches_uid_of_calling_thread_only() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).expect("set");
        let path = directory.path().join("socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).expect("set");
        let own = rustix::process::geteuid().as_raw();
        // Only root can switch users. As root, connect as `nobody` (65534). Otherwise connect as the current user.
        let expected_uid = if own == 0 { 65_534 } else { own };
        let connected = std::thread::spawn(move || connect_as(expected_uid, &path))
            .join()
            .expect("the thread does not panic")
            .expect("connected");
        let (accepted, _) = listener.accept().expect("a client connects");
        assert_eq!(peer(&accepted), expected_uid);
        assert_eq!(rustix::process::geteuid().as_raw(), own);
        drop(connected);
    }
}
