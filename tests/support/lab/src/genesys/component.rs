//! Runs one simulated Genesys Framework component as a process. The component listens on its port while its
//! dependencies are available, and keeps a TCP connection to an upstream server. If that server goes away, it tries the
//! next Configuration Server in its list.
//!
//! Genesys servers run in pairs of a primary and a backup. According to the vendor's documentation, the backup connects
//! to its primary, and accepts no clients until it has taken over. The simulation assumes that the backup's port is
//! closed until then, and that the backup steps down when the primary returns. A test can instead make the primary
//! return as the backup, by setting its `backup_of`.
//!
//! A Configuration Server accepts clients only while the databases of its own SQL Server instance are writable. A
//! Solution Control Server never starts other components automatically, because Baton's documentation for Genesys
//! requires that feature to be off.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    signal::unix::Signal,
    sync::watch,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::UpstreamServerAddress;
use crate::sqlserver::SqlServerEndpoint;

/// The configuration of a simulated Framework component.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GenesysComponent {
    pub port: u16,
    /// The SQL Server databases that must be writable before this component accepts clients, and the login for them.
    pub databases: Option<RequiredWritableDatabases>,
    /// If this component is the backup in a high-availability pair, the address of the pair's primary.
    pub backup_of: Option<SocketAddr>,
    /// Upstream servers in order of preference. The first that accepts a connection is used.
    pub follows: Vec<UpstreamServerAddress>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RequiredWritableDatabases {
    pub instance: SocketAddr,
    pub names: Vec<String>,
    pub user: String,
    pub password: String,
}

/// The offset from a component's service port to its lock port. The component keeps the lock port bound even while it
/// is not serving, so that a second instance cannot start.
pub(crate) const LOCK_PORT_OFFSET: u16 = 20_000;
const GREETING: &[u8] = b"welcome\n";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
const HEALTHY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the file in which a component records its current upstream server.
pub fn peer_file(root: &Path, name: &str) -> PathBuf {
    root.join(format!("var/peer-{name}"))
}

impl GenesysComponent {
    /// Runs the component until SIGTERM. Calls `started` after binding the port that serves as a lock. A successful
    /// bind proves that no other instance is running.
    pub async fn serve(
        self,
        root: &Path,
        name: &str,
        address: Ipv4Addr,
        terminated: &mut Signal,
        started: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let _lock = TcpListener::bind((address, self.port + LOCK_PORT_OFFSET))
            .await
            .context("another instance is already running")?;
        let (can_serve, mut serves) = watch::channel(self.databases.is_none() && self.follows.is_empty());
        let peer = peer_file(root, name);
        drop(fs::remove_file(&peer));
        started()?;
        let monitor = tokio::spawn(monitor_dependencies(self.clone(), address, peer, can_serve));
        loop {
            tokio::select! {
                _ = terminated.recv() => break,
                waited = serves.wait_for(|serves| *serves) => drop(waited.context("watch")?),
            }
            let listener =
                TcpListener::bind((address, self.port)).await.with_context(|| format!("listen on {}", self.port))?;
            eprintln!("{name} is serving");
            let stopped = CancellationToken::new();
            let terminating = loop {
                tokio::select! {
                    _ = terminated.recv() => break true,
                    _ = serves.wait_for(|serves| !*serves) => break false,
                    accepted = listener.accept() => {
                        let (stream, _) = accepted?;
                        tokio::spawn(handle_client(stream, stopped.child_token()));
                    }
                }
            };
            stopped.cancel();
            eprintln!("{name} stopped serving");
            if terminating {
                break;
            }
        }
        monitor.abort();
        Ok(())
    }
}

/// Keeps a client connection open until the client disconnects or this component stops serving.
async fn handle_client(mut stream: TcpStream, stopped: CancellationToken) {
    let session = async {
        stream.write_all(GREETING).await?;
        let mut rest = [0; 64];
        while stream.read(&mut rest).await? > 0 {}
        std::io::Result::Ok(())
    };
    tokio::select! {
        () = stopped.cancelled() => {}
        _ = session => {}
    }
}

async fn monitor_dependencies(
    component: GenesysComponent,
    address: Ipv4Addr,
    peer: PathBuf,
    can_serve: watch::Sender<bool>,
) {
    if let Some(databases) = &component.databases {
        loop {
            if let Some(primary) = component.backup_of
                && let Some(stream) = connect(address, primary).await
            {
                can_serve.send_replace(false);
                eprintln!("backup of {primary}");
                wait_for_disconnect(stream).await;
            }
            let open = databases.are_writable().await;
            if can_serve.send_replace(open) != open {
                eprintln!("databases {} open for writing", if open { "are" } else { "are not" });
            }
            tokio::time::sleep(if open { HEALTHY_POLL_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }
    loop {
        for server in &component.follows {
            let Some(server) = server.address() else { continue };
            let Some(stream) = connect(address, server).await else { continue };
            eprintln!("connected to {server}");
            drop(fs::write(&peer, server.to_string()));
            // After its first connection to an upstream server, the component has a cached configuration. From then on
            // it serves clients even while it is reconnecting.
            can_serve.send_replace(true);
            wait_for_disconnect(stream).await;
            drop(fs::remove_file(&peer));
            eprintln!("lost the connection to {server}");
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Connects from the machine's own address. Returns `None` if the server does not accept the connection.
async fn connect(address: Ipv4Addr, server: SocketAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind(SocketAddr::from((address, 0))).ok()?;
    let mut stream = timeout(CONNECT_TIMEOUT, socket.connect(server)).await.ok()?.ok()?;
    let mut greeting = [0; GREETING.len()];
    timeout(CONNECT_TIMEOUT * 2, stream.read_exact(&mut greeting)).await.ok()?.ok()?;
    (greeting == GREETING).then_some(stream)
}

/// Waits until the server closes the connection.
async fn wait_for_disconnect(mut stream: TcpStream) {
    let mut rest = [0; 64];
    while stream.read(&mut rest).await.is_ok_and(|read| read > 0) {}
}

impl RequiredWritableDatabases {
    async fn are_writable(&self) -> bool {
        for database in &self.names {
            let endpoint = SqlServerEndpoint {
                address: self.instance,
                database: database.clone(),
                user: self.user.clone(),
                password: self.password.clone(),
            };
            if !matches!(timeout(QUERY_TIMEOUT, endpoint.is_writable()).await, Ok(Ok(true))) {
                return false;
            }
        }
        true
    }
}
