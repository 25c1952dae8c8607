//! PostgreSQL sessions that never hang, even if the server is frozen.
//!
//! Connecting has a timeout, because an open TCP port does not prove that the server is alive. Every statement has a
//! timeout too. If a task ends during a statement, the session sends a cancel request. Passwords never appear in
//! messages.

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

use baton_agent_host::{
    secrets::Secret,
    system::{deadline::DeadlineAndCancellation, tls_client::TlsTrustConfig},
};
use baton_platform::dial::{HostResolver, SystemResolver, connect_any, resolve};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::{Client, Config, NoTls, Row, Statement, config::SslMode, error::SqlState, types::ToSql};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

#[cfg_attr(windows, path = "postgres/socket/windows.rs")]
mod socket;
mod error;

pub use error::PgError;
pub use socket::PgSocketLogin;

use error::{is_connection_refused, is_tls_failure, reason};

/// Timeout for a cancel request. A server that does not respond to it is frozen, and nothing more can be done.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// The server's `statement_timeout` is set this far beyond the task's deadline, so that the server cancels the
/// statement itself if the agent dies.
const SERVER_GRACE: Duration = Duration::from_secs(5);

/// Whether and how the connection is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PgTlsMode {
    Off,
    /// Require TLS. The server's certificate must match the host name and be signed by the CA in the given file.
    Verify(String),
    /// libpq's default: TLS without certificate verification if both sides support it, otherwise unencrypted.
    Prefer,
}

/// The server, database and credentials of a PostgreSQL connection.
#[derive(Clone)]
pub struct PgConnectParams {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Option<Secret>,
    pub encryption: PgTlsMode,
    pub connect_timeout: Duration,
}

impl fmt::Display for PgConnectParams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}:{}", self.database, self.host, self.port)
    }
}

impl fmt::Debug for PgConnectParams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({self}, user {})", self.user)
    }
}

/// A connection to one PostgreSQL database.
pub struct PgSession {
    client: Arc<Client>,
    label: String,
    limits: DeadlineAndCancellation,
    connection: Arc<AbortOnDropHandle<()>>,
    tls: Option<MakeRustlsConnect>,
    /// The Unix socket path, for a local session.
    socket: Option<PathBuf>,
    in_flight: Arc<AtomicBool>,
    version: Option<u32>,
}

impl PgSession {
    /// Connects within the target's `connect_timeout`, which includes the handshake and authentication.
    pub async fn open(target: &PgConnectParams, limits: &DeadlineAndCancellation) -> Result<Self, PgError> {
        let opening: BoxFuture<'_, _> = Box::pin(Self::open_encrypted(target, limits));
        opening.await
    }

    async fn open_encrypted(target: &PgConnectParams, limits: &DeadlineAndCancellation) -> Result<Self, PgError> {
        let deadline = limits.deadline.min(Instant::now() + target.connect_timeout);
        match &target.encryption {
            PgTlsMode::Off => Self::connect(target, None, limits, deadline).await,
            PgTlsMode::Prefer => Self::prefer(target, limits, deadline).await,
            PgTlsMode::Verify(path) => {
                let trust = TlsTrustConfig::from_ca_file(path).await;
                let trust = trust.map_err(|reason| PgError::Authority { path: path.clone(), reason })?;
                Self::connect(target, Some(&trust), limits, deadline).await
            }
        }
    }

    async fn prefer(
        target: &PgConnectParams,
        limits: &DeadlineAndCancellation,
        deadline: Instant,
    ) -> Result<Self, PgError> {
        let Ok(trust) = TlsTrustConfig::accept_any() else {
            return Self::connect(target, None, limits, deadline).await;
        };
        match Self::connect(target, Some(&trust), limits, deadline).await {
            // The TLS handshake failed, so retry without TLS. Servers older than PostgreSQL 9.4 have no cipher in
            // common with this client.
            Err(PgError::Connect { insecure: true, .. }) => Self::connect(target, None, limits, deadline).await,
            opened => opened,
        }
    }

    async fn connect(
        target: &PgConnectParams,
        trust: Option<&TlsTrustConfig>,
        limits: &DeadlineAndCancellation,
        deadline: Instant,
    ) -> Result<Self, PgError> {
        let tls = trust.map(|trust| MakeRustlsConnect::new(trust.config.clone()));
        let label = target.to_string();
        let failed = |reason: String| PgError::Connect {
            target: label.clone(),
            reason,
            insecure: false,
            refused: false,
            state: None,
        };
        let mut config = Config::new();
        config.host(&target.host).port(target.port).dbname(&target.database).user(&target.user);
        config.application_name("baton").connect_timeout(target.connect_timeout);
        config.keepalives_idle(Duration::from_secs(10)).tcp_user_timeout(Duration::from_secs(30));
        config.ssl_mode(match (&tls, &target.encryption) {
            (None, _) => SslMode::Disable,
            (Some(_), PgTlsMode::Prefer) => SslMode::Prefer,
            (Some(_), _) => SslMode::Require,
        });
        if let Some(password) = &target.password {
            config.password(password.expose());
        }
        let statement_ms = (limits.time_left() + SERVER_GRACE).as_millis().min(i32::MAX as u128);
        config.options(format!("-c statement_timeout={statement_ms}"));
        let connecting = async {
            let reachable = pick_reachable_address(&SystemResolver, &target.host, target.port).await;
            if let Some(address) = reachable.map_err(|error| failed(error.to_string()))? {
                config.hostaddr(address);
            }
            let connected = match tls.clone() {
                Some(tls) => {
                    config.connect(tls).await.map(|(client, connection)| (client, spawn_connection(connection)))
                }
                None => config.connect(NoTls).await.map(|(client, connection)| (client, spawn_connection(connection))),
            };
            connected.map_err(|error| match trust.and_then(TlsTrustConfig::take_rejection) {
                Some(reason) => PgError::Certificate { target: label.clone(), reason },
                None => PgError::Connect {
                    target: label.clone(),
                    reason: reason(&error),
                    insecure: tls.is_some() && is_tls_failure(&error),
                    refused: is_connection_refused(&error),
                    state: error.code().cloned(),
                },
            })
        };
        let (client, (connection, version)) = tokio::select! {
            () = limits.cancel.cancelled() => return Err(PgError::Cancelled { what: format!("connect to {label}") }),
            connected = timeout_at(deadline, connecting) => connected
                .map_err(|_| failed(format!("no response within {:?}; the server may be frozen", target.connect_timeout)))??,
        };
        let (client, limits) = (Arc::new(client), limits.clone());
        Ok(Self { client, label, limits, connection, tls, socket: None, in_flight: Arc::default(), version })
    }

    /// Whether the server has at least this version (90300 for 9.3, 100000 for 10). True if the server reports no
    /// version.
    pub fn is_version_at_least(&self, version: u32) -> bool {
        self.version.is_none_or(|own| own >= version)
    }

    pub fn supports_lock_timeout(&self) -> bool {
        self.is_version_at_least(90_300)
    }

    /// The database and server, for messages.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Sets the deadline and cancellation token for all further statements.
    pub fn replace_limits(&mut self, limits: DeadlineAndCancellation) {
        self.limits = limits;
    }

    /// Returns another handle on the same connection. Its users must not change the session's settings, or leave a
    /// transaction open.
    pub fn share(&self, limits: &DeadlineAndCancellation) -> Self {
        Self {
            client: self.client.clone(),
            label: self.label.clone(),
            limits: limits.clone(),
            connection: self.connection.clone(),
            tls: self.tls.clone(),
            socket: self.socket.clone(),
            in_flight: Arc::default(),
            version: self.version,
        }
    }

    /// Prepares a statement, which determines its parameter and column types.
    pub async fn prepare(&self, sql: &str) -> Result<Statement, PgError> {
        self.with_limits(Box::pin(self.client.prepare(sql))).await
    }

    /// The rows of a query. Without parameters, it is not prepared first, which saves two of three round trips.
    pub async fn rows(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, PgError> {
        match params {
            [] => self.with_limits(Box::pin(self.client.query_typed(sql, &[]))).await,
            _ => self.with_limits(Box::pin(self.client.query(sql, params))).await,
        }
    }

    /// The rows of a prepared query.
    pub async fn rows_of(&self, statement: &Statement, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, PgError> {
        self.with_limits(Box::pin(self.client.query(statement, params))).await
    }

    /// The only row of a query.
    pub async fn row(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Row, PgError> {
        match params {
            [] => self.with_limits(Box::pin(self.client.query_typed_one(sql, &[]))).await,
            _ => self.with_limits(Box::pin(self.client.query_one(sql, params))).await,
        }
    }

    /// Streams rows, for results that may not fit in memory.
    pub async fn stream(
        &self,
        sql: &str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<std::pin::Pin<Box<tokio_postgres::RowStream>>, PgError> {
        Ok(Box::pin(self.with_limits(Box::pin(self.client.query_raw(sql, params.iter().copied()))).await?))
    }

    /// The next row of a stream.
    pub async fn next(
        &self,
        stream: &mut std::pin::Pin<Box<tokio_postgres::RowStream>>,
    ) -> Result<Option<Row>, PgError> {
        use futures::TryStreamExt;
        self.with_limits(Box::pin(stream.try_next())).await
    }

    /// Executes a prepared statement and returns the number of affected rows.
    pub async fn execute_of(&self, statement: &Statement, params: &[&(dyn ToSql + Sync)]) -> Result<u64, PgError> {
        self.with_limits(Box::pin(self.client.execute(statement, params))).await
    }

    /// Executes a statement and returns the number of affected rows.
    pub async fn execute(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<u64, PgError> {
        self.with_limits(Box::pin(self.client.execute(sql, params))).await
    }

    /// Executes statements without parameters.
    pub async fn batch(&self, sql: &str) -> Result<(), PgError> {
        self.with_limits(Box::pin(self.client.batch_execute(sql))).await
    }

    /// Executes statements that must outlive the agent. They have no deadline, and are never cancelled.
    pub async fn batch_unattended(&self, sql: &str) -> Result<(), PgError> {
        let request: BoxFuture<'_, _> = Box::pin(self.client.batch_execute(sql));
        request.await.map_err(|error| self.classify(&error))
    }

    /// The process id of this session's backend on the server.
    pub async fn backend_pid(&self) -> Result<i32, PgError> {
        Ok(self.row("SELECT pg_backend_pid()", &[]).await?.get(0))
    }

    /// Runs a request, and cancels it on the server if the session's deadline passes or the task is cancelled.
    ///
    /// The request is boxed to save the compiler work. Otherwise it would check that the whole tokio-postgres future is
    /// `Send` again for every action.
    async fn with_limits<T>(&self, request: BoxFuture<'_, Result<T, tokio_postgres::Error>>) -> Result<T, PgError> {
        self.in_flight.store(true, Ordering::Relaxed);
        let result = tokio::select! {
            () = self.limits.cancel.cancelled() => Err(PgError::Cancelled { what: self.label.clone() }),
            result = timeout_at(self.limits.deadline, request) => match result {
                Err(_) => Err(PgError::TooSlow { what: self.label.clone() }),
                Ok(result) => result.map_err(|error| self.classify(&error)),
            },
        };
        if matches!(result, Err(PgError::Cancelled { .. } | PgError::TooSlow { .. })) {
            let token = self.client.cancel_token();
            let cancelling: BoxFuture<'_, _> = Box::pin(request_cancel(token, self.tls.clone(), self.socket.clone()));
            cancelling.await;
        }
        self.in_flight.store(false, Ordering::Relaxed);
        result
    }

    fn classify(&self, error: &tokio_postgres::Error) -> PgError {
        let target = self.label.clone();
        match error.as_db_error() {
            // These codes mean that the server terminated the session, so the current statement may or may not have
            // committed.
            Some(db_error) if [SqlState::ADMIN_SHUTDOWN, SqlState::CRASH_SHUTDOWN].contains(db_error.code()) => {
                PgError::Broken { target, reason: db_error.message().to_owned() }
            }
            Some(db_error) => PgError::Statement { target, error: Box::new(db_error.clone()) },
            None if error.is_closed() || self.client.is_closed() => PgError::Broken { target, reason: reason(error) },
            None => PgError::Unsendable { target, reason: reason(error) },
        }
    }
}

impl Drop for PgSession {
    fn drop(&mut self) {
        // If the session is dropped during a statement, send a cancel request. Otherwise the server would keep running
        // the statement.
        if self.in_flight.load(Ordering::Relaxed)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(request_cancel(self.client.cancel_token(), self.tls.clone(), self.socket.clone()));
        }
    }
}

/// Picks a reachable address if the host name has several, by trying to connect to them. Otherwise the client library
/// could spend the whole timeout on an unreachable first address. These trial connections are harmless, because
/// PostgreSQL ignores a connection that sends nothing.
async fn pick_reachable_address(resolver: &dyn HostResolver, host: &str, port: u16) -> io::Result<Option<IpAddr>> {
    // A host that starts with `/` is a local Unix socket directory, so there is no address to pick.
    if host.starts_with('/') {
        return Ok(None);
    }
    let addresses = resolve(resolver, host, port).await?;
    if addresses.len() == 1 {
        return Ok(None);
    }
    Ok(Some(connect_any(addresses).await?.peer_addr()?.ip()))
}

async fn request_cancel(token: tokio_postgres::CancelToken, tls: Option<MakeRustlsConnect>, socket: Option<PathBuf>) {
    let request = async {
        match (socket, tls) {
            (Some(socket), _) => socket::cancel(token, &socket).await,
            (None, Some(tls)) => token.cancel_query(tls).await,
            (None, None) => token.cancel_query(NoTls).await,
        }
    };
    match tokio::time::timeout(CANCEL_TIMEOUT, request).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(error = reason(&error), "PostgreSQL cancel request failed"),
        Err(_) => tracing::warn!("PostgreSQL cancel request timed out"),
    }
}

/// Spawns the connection's background task. Also returns the server version received during startup.
fn spawn_connection<S, T>(connection: tokio_postgres::Connection<S, T>) -> (Arc<AbortOnDropHandle<()>>, Option<u32>)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    T: tokio_postgres::tls::TlsStream + Unpin + Send + 'static,
{
    let version = connection.parameter("server_version").and_then(version_number);
    let task = tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(error = reason(&error), "PostgreSQL connection closed with an error");
        }
    });
    (Arc::new(AbortOnDropHandle::new(task)), version)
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
