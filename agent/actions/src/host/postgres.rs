//! Sessions with PostgreSQL that always end, even if the server is frozen.
//!
//! Connecting has a time limit, since an open TCP port is no sign of life. So has every statement, and a task that ends
//! early sends the server a cancel request. Passwords never appear in messages.

use std::{
    fmt, io,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_platform::dial::{Resolve, SystemNames, connect_any, resolve};
use futures::future::BoxFuture;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until, timeout_at},
};
use tokio_postgres::{Client, Config, NoTls, Row, Statement, config::SslMode, error::SqlState, types::ToSql};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::sync::CancellationToken;

use super::trust::Trust;
use crate::secrets::Secret;

#[cfg_attr(windows, path = "postgres/socket/windows.rs")]
mod socket;
mod error;

pub use error::Error;
pub use socket::Door;

use error::{is_about_encryption, is_connection_refused, reason};

/// How long a cancel request may take. A server that does not answer it is frozen, and nothing more can be done.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);
/// If the agent has died, the server itself ends a statement this long after the task's deadline.
const SERVER_GRACE: Duration = Duration::from_secs(5);

/// Whether and how the connection is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Encryption {
    Off,
    /// Encrypted, with a certificate that the authority in this file has signed for the host's name.
    Verify(String),
    /// As `Verify`, but unencrypted if that fails.
    Attempt(String),
    /// As libpq does by default: encrypted if both sides can, without checking the certificate, and otherwise
    /// unencrypted.
    Prefer,
}

/// The server, the database and the login.
#[derive(Clone)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Option<Secret>,
    pub encryption: Encryption,
    pub connect_timeout: Duration,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}:{}", self.database, self.host, self.port)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({self}, user {})", self.user)
    }
}

/// When work on a server ends, whatever it is doing.
#[derive(Debug, Clone)]
pub struct Limits {
    pub cancel: CancellationToken,
    pub deadline: Instant,
}

impl Limits {
    /// The same limits, but with a deadline at most `within` from now.
    pub fn at_most(&self, within: Duration) -> Self {
        Self { cancel: self.cancel.clone(), deadline: self.deadline.min(Instant::now() + within) }
    }
    /// The time left until the deadline.
    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
    /// Waits between two polls; fails if the task ends first.
    pub async fn pause(&self, what: &str, time: Duration) -> Result<(), Error> {
        let end = Instant::now() + time;
        tokio::select! {
            () = self.cancel.cancelled() => Err(Error::Cancelled { what: what.to_owned() }),
            () = sleep_until(self.deadline.min(end)) => {
                if end > self.deadline { Err(Error::TooSlow { what: what.to_owned() }) } else { Ok(()) }
            }
        }
    }
}

/// One connection to one database.
pub struct Session {
    client: Client,
    label: String,
    limits: Limits,
    connection: JoinHandle<()>,
    tls: Option<MakeRustlsConnect>,
    /// The socket, for a session on this host.
    socket: Option<PathBuf>,
    open_because: Option<String>,
    in_flight: Arc<AtomicBool>,
    version: Option<u32>,
}

impl Session {
    /// Connects, within the target's `connect_timeout`, handshake and authentication included.
    pub async fn open(target: &Target, limits: &Limits) -> Result<Self, Error> {
        let opening: BoxFuture<'_, _> = Box::pin(Self::open_encrypted(target, limits));
        opening.await
    }

    async fn open_encrypted(target: &Target, limits: &Limits) -> Result<Self, Error> {
        let until = limits.deadline.min(Instant::now() + target.connect_timeout);
        let path = match &target.encryption {
            Encryption::Off => return Self::connect(target, None, limits, until).await,
            Encryption::Prefer => return Self::prefer(target, limits, until).await,
            Encryption::Verify(path) | Encryption::Attempt(path) => path,
        };
        let opened = match Trust::named(path).await {
            Ok(trust) => Self::connect(target, Some(&trust), limits, until).await,
            Err(reason) => Err(Error::Authority { path: path.clone(), reason }),
        };
        let is_attempt = matches!(target.encryption, Encryption::Attempt(_));
        match opened {
            Err(
                error @ (Error::Authority { .. } | Error::Certificate { .. } | Error::Connect { insecure: true, .. }),
            ) if is_attempt => {
                let mut session = Self::connect(target, None, limits, until).await?;
                session.open_because = Some(error.to_string());
                Ok(session)
            }
            opened => opened,
        }
    }

    async fn prefer(target: &Target, limits: &Limits, until: Instant) -> Result<Self, Error> {
        let Ok(trust) = Trust::anybody() else { return Self::connect(target, None, limits, until).await };
        match Self::connect(target, Some(&trust), limits, until).await {
            // A server before PostgreSQL 9.4 shares no cipher with this client.
            Err(Error::Connect { insecure: true, .. }) => Self::connect(target, None, limits, until).await,
            opened => opened,
        }
    }

    async fn connect(target: &Target, trust: Option<&Trust>, limits: &Limits, until: Instant) -> Result<Self, Error> {
        let tls = trust.map(|trust| MakeRustlsConnect::new(trust.config.clone()));
        let label = target.to_string();
        let failed = |reason: String| Error::Connect { target: label.clone(), reason, insecure: false, refused: false };
        let mut config = Config::new();
        config.host(&target.host).port(target.port).dbname(&target.database).user(&target.user);
        config.application_name("baton").connect_timeout(target.connect_timeout);
        config.keepalives_idle(Duration::from_secs(10)).tcp_user_timeout(Duration::from_secs(30));
        config.ssl_mode(match (&tls, &target.encryption) {
            (None, _) => SslMode::Disable,
            (Some(_), Encryption::Prefer) => SslMode::Prefer,
            (Some(_), _) => SslMode::Require,
        });
        if let Some(password) = &target.password {
            config.password(password.expose());
        }
        let statement_ms = (limits.left() + SERVER_GRACE).as_millis().min(i32::MAX as u128);
        config.options(format!("-c statement_timeout={statement_ms}"));
        let connecting = async {
            let answering = answering(&SystemNames, &target.host, target.port).await;
            if let Some(address) = answering.map_err(|error| failed(error.to_string()))? {
                config.hostaddr(address);
            }
            let connected = match tls.clone() {
                Some(tls) => config.connect(tls).await.map(|(client, connection)| (client, begun(connection))),
                None => config.connect(NoTls).await.map(|(client, connection)| (client, begun(connection))),
            };
            connected.map_err(|error| match trust.and_then(Trust::refused) {
                Some(reason) => Error::Certificate { target: label.clone(), reason },
                None => Error::Connect {
                    target: label.clone(),
                    reason: reason(&error),
                    insecure: tls.is_some() && is_about_encryption(&error),
                    refused: is_connection_refused(&error),
                },
            })
        };
        let (client, (connection, version)) = tokio::select! {
            () = limits.cancel.cancelled() => return Err(Error::Cancelled { what: format!("connect to {label}") }),
            connected = timeout_at(until, connecting) => connected
                .map_err(|_| failed(format!("no answer within {:?}; the server may be frozen", target.connect_timeout)))??,
        };
        let limits = limits.clone();
        let (socket, open_because, in_flight) = (None, None, Arc::default());
        Ok(Self { client, label, limits, connection, tls, socket, open_because, in_flight, version })
    }

    /// Whether the server has at least this version, written as 90300 for 9.3 and 100000 for 10. A server that does not
    /// name its version counts as new.
    pub fn is_since(&self, version: u32) -> bool {
        self.version.is_none_or(|own| own >= version)
    }

    /// Whether the server knows `lock_timeout`.
    pub fn bounds_locks(&self) -> bool {
        self.is_since(90_300)
    }

    /// Why the connection is unencrypted although encryption was preferred.
    pub fn open_because(&self) -> Option<&str> {
        self.open_because.as_deref()
    }

    /// The database and server, for messages.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Sets the limits of all further statements.
    pub fn limit(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Learns the types of a statement's parameters and columns.
    pub async fn prepare(&self, sql: &str) -> Result<Statement, Error> {
        self.bounded(Box::pin(self.client.prepare(sql))).await
    }

    /// The rows of a query.
    pub async fn rows(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, Error> {
        self.bounded(Box::pin(self.client.query(sql, params))).await
    }

    /// The rows of a prepared query.
    pub async fn rows_of(&self, statement: &Statement, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, Error> {
        self.bounded(Box::pin(self.client.query(statement, params))).await
    }

    /// The only row of a query.
    pub async fn row(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Row, Error> {
        self.bounded(Box::pin(self.client.query_one(sql, params))).await
    }

    /// Rows one by one, for results that need not fit into memory.
    pub async fn stream(
        &self,
        sql: &str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<std::pin::Pin<Box<tokio_postgres::RowStream>>, Error> {
        Ok(Box::pin(self.bounded(Box::pin(self.client.query_raw(sql, params.iter().copied()))).await?))
    }

    /// The next row of a stream.
    pub async fn next(&self, stream: &mut std::pin::Pin<Box<tokio_postgres::RowStream>>) -> Result<Option<Row>, Error> {
        use futures::TryStreamExt;
        self.bounded(Box::pin(stream.try_next())).await
    }

    /// Executes a prepared statement; how many rows it affected.
    pub async fn execute_of(&self, statement: &Statement, params: &[&(dyn ToSql + Sync)]) -> Result<u64, Error> {
        self.bounded(Box::pin(self.client.execute(statement, params))).await
    }

    /// Executes a statement; how many rows it affected.
    pub async fn execute(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<u64, Error> {
        self.bounded(Box::pin(self.client.execute(sql, params))).await
    }

    /// Executes statements without parameters.
    pub async fn batch(&self, sql: &str) -> Result<(), Error> {
        self.bounded(Box::pin(self.client.batch_execute(sql))).await
    }

    /// The process id of this session's backend on the server.
    pub async fn backend(&self) -> Result<i32, Error> {
        Ok(self.row("SELECT pg_backend_pid()", &[]).await?.get(0))
    }

    /// Boxed, because otherwise the compiler has to prove for each action, down to the socket, that the future is
    /// `Send`.
    async fn bounded<T>(&self, asking: BoxFuture<'_, Result<T, tokio_postgres::Error>>) -> Result<T, Error> {
        self.in_flight.store(true, Ordering::Relaxed);
        let answer = tokio::select! {
            () = self.limits.cancel.cancelled() => Err(Error::Cancelled { what: self.label.clone() }),
            answer = timeout_at(self.limits.deadline, asking) => match answer {
                Err(_) => Err(Error::TooSlow { what: self.label.clone() }),
                Ok(answer) => answer.map_err(|error| self.classify(&error)),
            },
        };
        if matches!(answer, Err(Error::Cancelled { .. } | Error::TooSlow { .. })) {
            let token = self.client.cancel_token();
            let cancelling: BoxFuture<'_, _> = Box::pin(request_cancel(token, self.tls.clone(), self.socket.clone()));
            cancelling.await;
        }
        self.in_flight.store(false, Ordering::Relaxed);
        answer
    }

    fn classify(&self, error: &tokio_postgres::Error) -> Error {
        let target = self.label.clone();
        match error.as_db_error() {
            // The server ends the session with these codes: the statement under way may or may not have been committed.
            Some(said) if [SqlState::ADMIN_SHUTDOWN, SqlState::CRASH_SHUTDOWN].contains(said.code()) => {
                Error::Broken { target, reason: said.message().to_owned() }
            }
            Some(said) => Error::Statement { target, error: Box::new(said.clone()) },
            None if error.is_closed() || self.client.is_closed() => Error::Broken { target, reason: reason(error) },
            None => Error::Unsendable { target, reason: reason(error) },
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The future was dropped in the middle of a statement. Without a cancel request the server would go on with it.
        if self.in_flight.load(Ordering::Relaxed)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(request_cancel(self.client.cancel_token(), self.tls.clone(), self.socket.clone()));
        }
        self.connection.abort();
    }
}

/// Picks the address that answers if the host has several, because the library would wait for the first one until the
/// time is up. The server does not mind a connection that sends nothing.
async fn answering(names: &dyn Resolve, host: &str, port: u16) -> io::Result<Option<IpAddr>> {
    // A path names a socket on this machine.
    if host.starts_with('/') {
        return Ok(None);
    }
    let addresses = resolve(names, host, port).await?;
    if addresses.len() == 1 {
        return Ok(None);
    }
    Ok(Some(connect_any(addresses).await?.peer_addr()?.ip()))
}

async fn request_cancel(token: tokio_postgres::CancelToken, tls: Option<MakeRustlsConnect>, socket: Option<PathBuf>) {
    let asking = async {
        match (socket, tls) {
            (Some(socket), _) => socket::cancel(token, &socket).await,
            (None, Some(tls)) => token.cancel_query(tls).await,
            (None, None) => token.cancel_query(NoTls).await,
        }
    };
    match tokio::time::timeout(CANCEL_WITHIN, asking).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(error = reason(&error), "the server did not take the cancel request"),
        Err(_) => tracing::warn!("no answer to the cancel request"),
    }
}

/// Runs a connection in the background. Also returns the server's version, which it has sent by now.
fn begun<S, T>(connection: tokio_postgres::Connection<S, T>) -> (JoinHandle<()>, Option<u32>)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    T: tokio_postgres::tls::TlsStream + Unpin + Send + 'static,
{
    let version = connection.parameter("server_version").and_then(version_number);
    let working = tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(error = reason(&error), "a database session ended");
        }
    });
    (working, version)
}

/// A version in the form of `server_version_num`: 90324 for `9.3.24`, 150020 for `15.20 (Debian 15.20-0+deb12u1)`,
/// 170000 for `17beta1`.
pub fn version_number(text: &str) -> Option<u32> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let parts: Vec<u32> = text[..end].split('.').map_while(|part| part.parse().ok()).collect();
    let part = |number: usize| parts.get(number).copied().unwrap_or(0);
    let major = parts.first()?;
    Some(if *major >= 10 { major * 10_000 + part(1) } else { major * 10_000 + part(1) * 100 + part(2) })
}

#[cfg(test)]
mod tests;
