//! SQL Server sessions that never hang, even if the server is frozen.
//!
//! Connections and statements use the agent's own timeouts, because the client library's timeouts would break the
//! session in the middle of a failover. When a task is cancelled, the session sends a TDS attention signal to cancel
//! the statement.
//!
//! A session must reach exactly the instance that was asked for. It fails if the server reports a different name, or if
//! a listener redirects the connection. Passwords never appear in messages.

use std::{fmt, path::Path, time::Duration};

use baton_agent_host::{
    secrets::Secret,
    system::{blocking, deadline::DeadlineAndCancellation},
};
use baton_platform::dial::{self, SystemResolver};
use futures::future::BoxFuture;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tiberius::{AuthMethod, Client, ColumnData, Config, EncryptionLevel, ToSql};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::compat::{Compat, TokioAsyncWriteCompatExt};

pub mod browser;
mod plaintext_fallback;
mod error;
pub mod number;
mod row;
#[cfg_attr(unix, path = "client/unix.rs")]
#[cfg_attr(windows, path = "client/windows.rs")]
mod os;
pub mod text;

pub use error::{SqlServerError, SqlServerErrorMessage};
pub use row::{SqlServerColumnValue, SqlServerRow};

/// How long SQL Server may take to acknowledge an attention signal (a request to cancel the statement). After that, the
/// server is considered frozen and the connection is dropped.
const ATTENTION_TIMEOUT: Duration = Duration::from_secs(2);
/// A dead peer is detected after this time, even during a restore that runs for hours.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether and how the connection is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SqlServerEncryptionMode {
    /// Only the login is encrypted, and any certificate is accepted. If the server and the agent have no cipher in
    /// common, even the login is sent unencrypted.
    Off,
    /// Nothing is encrypted, not even the password.
    Plaintext,
    /// TLS negotiated inside the TDS protocol. The server certificate must be valid.
    Verify(CertificateVerificationSettings),
    /// TLS established before any TDS traffic (TDS 8). The server certificate must be valid.
    Strict(CertificateVerificationSettings),
    /// TLS with any certificate.
    Trust,
}

/// What a server's certificate is checked against.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CertificateVerificationSettings {
    /// A file of CA certificates, trusted in addition to the host's.
    pub ca_file: Option<String>,
    /// The host name expected in the server certificate, if it differs from the host that is connected to.
    pub name: Option<String>,
}

/// How a session logs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlServerAuthentication {
    SqlLogin,
    /// A Windows account, with its `DOMAIN\user` and password.
    WindowsUser,
    /// The Windows account that the agent runs as.
    AgentAccount,
}

/// The instance, database and login of a SQL Server connection.
#[derive(Clone)]
pub struct SqlServerConnectionTarget {
    pub host: String,
    /// The instance's TCP port or, with `instance_name`, the UDP port of SQL Server Browser.
    pub port: u16,
    /// The named instance whose port SQL Server Browser is asked for.
    pub instance_name: Option<String>,
    pub database: String,
    pub authentication: SqlServerAuthentication,
    /// The login. For the agent's own account, this only describes it in messages.
    pub user: String,
    pub password: Option<Secret>,
    pub encryption: SqlServerEncryptionMode,
    /// The expected `@@SERVERNAME`, if known. Any other instance is refused.
    pub instance: Option<String>,
    pub connect_timeout: Duration,
}

impl SqlServerConnectionTarget {
    /// `HOST:PORT` or `HOST\INSTANCE`.
    pub fn address(&self) -> String {
        match &self.instance_name {
            Some(name) => format!("{}\\{name}", self.host),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    fn label(&self) -> SqlServerSessionLabel {
        SqlServerSessionLabel { target: self.to_string(), login: self.user.clone() }
    }
}

impl fmt::Display for SqlServerConnectionTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.instance.as_deref().unwrap_or("SQL Server"), self.address())
    }
}

impl fmt::Debug for SqlServerConnectionTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({self}, login {})", self.user)
    }
}

/// A parameter value for a SQL Server statement. It is bound, and never inserted into the SQL text.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlServerParameter<'a> {
    Null,
    Bit(bool),
    Int(i64),
    Float(f64),
    Text(&'a str),
}

impl<'a> From<&'a str> for SqlServerParameter<'a> {
    fn from(text: &'a str) -> Self {
        SqlServerParameter::Text(text)
    }
}

impl ToSql for SqlServerParameter<'_> {
    fn to_sql(&self) -> ColumnData<'_> {
        match self {
            SqlServerParameter::Null => ColumnData::String(None),
            SqlServerParameter::Bit(value) => ColumnData::Bit(Some(*value)),
            SqlServerParameter::Int(value) => ColumnData::I64(Some(*value)),
            SqlServerParameter::Float(value) => ColumnData::F64(Some(*value)),
            SqlServerParameter::Text(text) => ColumnData::String(Some((*text).into())),
        }
    }
}

/// A connection to a SQL Server instance.
pub struct SqlServerSession {
    client: Client<Compat<TcpStream>>,
    label: SqlServerSessionLabel,
    limits: DeadlineAndCancellation,
    id: i64,
    /// The session cannot be used any more: a statement was abandoned, or the server closed the connection.
    is_closed: bool,
}

/// Identifies a SQL Server session in messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlServerSessionLabel {
    pub target: String,
    pub login: String,
}

impl fmt::Display for SqlServerSessionLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (login {})", self.target, self.login)
    }
}

impl SqlServerSession {
    /// Connects and checks which instance answers, within the target's `connect_timeout`.
    pub async fn open(
        target: &SqlServerConnectionTarget,
        limits: &DeadlineAndCancellation,
    ) -> Result<Self, SqlServerError> {
        let opening: BoxFuture<'_, _> = Box::pin(Self::open_encrypted(target, limits));
        opening.await
    }

    async fn open_encrypted(
        target: &SqlServerConnectionTarget,
        limits: &DeadlineAndCancellation,
    ) -> Result<Self, SqlServerError> {
        let deadline = limits.deadline.min(Instant::now() + target.connect_timeout);
        let target = &browser::resolve(target, limits, deadline).await?;
        match &target.encryption {
            SqlServerEncryptionMode::Off => Self::open_with_login_encryption(target, limits, deadline).await,
            _ => Self::connect(target, limits, deadline).await,
        }
    }

    /// Connects with only the login encrypted, as Microsoft's own clients do. If an old server cannot encrypt the
    /// login, it is sent in clear text.
    async fn open_with_login_encryption(
        target: &SqlServerConnectionTarget,
        limits: &DeadlineAndCancellation,
        deadline: Instant,
    ) -> Result<Self, SqlServerError> {
        let clear = SqlServerConnectionTarget { encryption: SqlServerEncryptionMode::Plaintext, ..target.clone() };
        if plaintext_fallback::is_needed(target) {
            return Self::connect(&clear, limits, deadline).await;
        }
        // Try twice before falling back to plaintext. A connection that closes during the handshake may mean that the
        // server has no cipher in common with the agent, or only that it is starting or stopping.
        for _ in 0..2 {
            match Self::connect(target, limits, deadline).await {
                Err(SqlServerError::Handshake { .. }) => {}
                connected => return connected,
            }
        }
        let session = Self::connect(&clear, limits, deadline).await?;
        plaintext_fallback::record_fallback(target);
        Ok(session)
    }

    async fn connect(
        target: &SqlServerConnectionTarget,
        limits: &DeadlineAndCancellation,
        deadline: Instant,
    ) -> Result<Self, SqlServerError> {
        let label = target.label();
        let config = configuration(target, &label).await?;
        let opening = async {
            let unreachable = |reason: String| SqlServerError::Unreachable { who: label.clone(), reason };
            // Try all addresses of the host. A multi-subnet availability group listener has one address per subnet, but
            // responds on only one of them.
            let connected = dial::connect(&SystemResolver, &target.host, target.port).await;
            let stream = connected.map_err(|error| unreachable(error.to_string()))?;
            os::enable_keepalive(&stream).map_err(|error| unreachable(error.to_string()))?;
            let client = Client::connect(config, stream.compat_write())
                .await
                .map_err(|error| SqlServerError::from_login_error(&label, target, error))?;
            let (label, limits) = (label.clone(), limits.clone());
            let mut session = Self { client, label, limits, id: 0, is_closed: false };
            session.verify_instance(target).await?;
            Ok(session)
        };
        tokio::select! {
            () = limits.cancel.cancelled() => Err(SqlServerError::Cancelled { who: label.clone() }),
            opened = timeout_at(deadline, opening) => opened.unwrap_or_else(|_| {
                let reason = format!("no response within {:?}; the instance may be frozen or starting", target.connect_timeout);
                Err(SqlServerError::Unreachable { who: label.clone(), reason })
            }),
        }
    }

    async fn verify_instance(&mut self, target: &SqlServerConnectionTarget) -> Result<(), SqlServerError> {
        let rows = self.rows("SELECT @@SERVERNAME AS server_name, @@SPID AS session_id", &[]).await?;
        let row = rows.first().cloned().unwrap_or_default();
        self.id = row.int("session_id").unwrap_or_default();
        let found = row.text("server_name").unwrap_or_default();
        match &target.instance {
            Some(expected) if !expected.eq_ignore_ascii_case(&found) => {
                Err(SqlServerError::OtherInstance { who: self.label.clone(), expected: expected.clone(), found })
            }
            _ => Ok(()),
        }
    }

    /// The instance and the login, for messages.
    pub fn session_label(&self) -> &SqlServerSessionLabel {
        &self.label
    }

    /// The server's number for this session, `@@SPID`.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Whether the session is unusable and a new one is needed.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Sets the deadline and cancellation token for all later statements.
    pub fn set_limits(&mut self, limits: DeadlineAndCancellation) {
        self.limits = limits;
    }

    /// Executes SQL without parameters as one batch, as needed for DDL, RESTORE, KILL and SET. Only the first error of
    /// a batch is reported. Messages below severity 11 are ignored.
    pub async fn batch(&mut self, sql: &str) -> Result<(), SqlServerError> {
        self.result_sets(sql).await.map(|_| ())
    }

    /// The result sets of a batch without parameters.
    pub async fn result_sets(&mut self, sql: &str) -> Result<Vec<Vec<SqlServerRow>>, SqlServerError> {
        let Self { client, label, limits, is_closed, .. } = self;
        let query = async { client.simple_query(sql).await?.into_results().await };
        let result = run_with_limits(label, limits, is_closed, Box::pin(query)).await;
        let results = self.cancel_if_abandoned(result).await?;
        results.iter().map(|rows| self.read(rows)).collect()
    }

    /// The rows of a query's first result.
    pub async fn rows(
        &mut self,
        sql: &str,
        parameters: &[SqlServerParameter<'_>],
    ) -> Result<Vec<SqlServerRow>, SqlServerError> {
        let bound: Vec<&dyn ToSql> = parameters.iter().map(|value| value as &dyn ToSql).collect();
        let Self { client, label, limits, is_closed, .. } = self;
        let query = async { client.query(sql, &bound).await?.into_first_result().await };
        let result = run_with_limits(label, limits, is_closed, Box::pin(query)).await;
        let rows = self.cancel_if_abandoned(result).await?;
        self.read(&rows)
    }

    /// Executes a statement and returns the number of affected rows.
    pub async fn execute(&mut self, sql: &str, parameters: &[SqlServerParameter<'_>]) -> Result<u64, SqlServerError> {
        let bound: Vec<&dyn ToSql> = parameters.iter().map(|value| value as &dyn ToSql).collect();
        let Self { client, label, limits, is_closed, .. } = self;
        let query = async { client.execute(sql, &bound).await };
        let result = run_with_limits(label, limits, is_closed, Box::pin(query)).await;
        Ok(self.cancel_if_abandoned(result).await?.total())
    }

    fn read(&self, rows: &[tiberius::Row]) -> Result<Vec<SqlServerRow>, SqlServerError> {
        let read = rows.iter().map(SqlServerRow::read).collect::<Result<Vec<_>, _>>();
        read.map_err(|reason| SqlServerError::Unreadable { who: self.label.clone(), reason })
    }

    /// If a statement timed out or was cancelled before its response arrived, cancels it on the server too. The session
    /// can be reused only if the server acknowledges the cancellation.
    async fn cancel_if_abandoned<T>(&mut self, result: Result<T, SqlServerError>) -> Result<T, SqlServerError> {
        match &result {
            Ok(_) => {}
            Err(SqlServerError::TimedOut { .. } | SqlServerError::Cancelled { .. }) if !self.is_closed => {
                let attention: BoxFuture<'_, _> = Box::pin(self.client.cancel_query());
                self.is_closed = !matches!(timeout(ATTENTION_TIMEOUT, attention).await, Ok(Ok(())));
            }
            Err(SqlServerError::Broken { .. }) => self.is_closed = true,
            Err(_) => {}
        }
        result
    }
}

/// Runs a request under the session's deadline and cancellation token. The future is boxed so that the compiler does
/// not have to prove `Send` for the whole client library in every action.
async fn run_with_limits<T>(
    label: &SqlServerSessionLabel,
    limits: &DeadlineAndCancellation,
    is_closed: &bool,
    query: BoxFuture<'_, tiberius::Result<T>>,
) -> Result<T, SqlServerError> {
    if *is_closed {
        return Err(SqlServerError::Broken {
            who: label.clone(),
            number: None,
            reason: "the session was already closed".to_owned(),
        });
    }
    tokio::select! {
        () = limits.cancel.cancelled() => Err(SqlServerError::Cancelled { who: label.clone() }),
        answer = timeout_at(limits.deadline, query) => match answer {
            Err(_) => Err(SqlServerError::TimedOut { who: label.clone() }),
            Ok(answer) => answer.map_err(|error| SqlServerError::from_statement_error(label, error)),
        },
    }
}

async fn configuration(
    target: &SqlServerConnectionTarget,
    label: &SqlServerSessionLabel,
) -> Result<Config, SqlServerError> {
    let mut config = Config::new();
    config.host(&target.host);
    config.port(target.port);
    config.database(&target.database);
    config.application_name("baton");
    // Use the agent's own timeouts: the client library's would abandon the session in the middle of a response.
    config.handshake_timeout(None);
    config.command_timeout(None);
    let password = target.password.as_ref().map_or("", Secret::expose);
    let method = match target.authentication {
        SqlServerAuthentication::SqlLogin => Some(AuthMethod::sql_server(&target.user, password)),
        SqlServerAuthentication::WindowsUser => os::windows_authentication(Some((&target.user, password))),
        SqlServerAuthentication::AgentAccount => os::windows_authentication(None),
    };
    config.authentication(method.ok_or_else(|| SqlServerError::NoWindowsAuthentication { who: label.clone() })?);
    match &target.encryption {
        SqlServerEncryptionMode::Plaintext => config.encryption(EncryptionLevel::NotSupported),
        SqlServerEncryptionMode::Off => {
            config.encryption(EncryptionLevel::Off);
            config.trust_cert();
        }
        SqlServerEncryptionMode::Trust => {
            config.encryption(EncryptionLevel::Required);
            config.trust_cert();
        }
        SqlServerEncryptionMode::Verify(verification) => {
            config.encryption(EncryptionLevel::Required);
            configure_verification(&mut config, verification, label).await?;
        }
        SqlServerEncryptionMode::Strict(verification) => {
            config.encryption(EncryptionLevel::Strict);
            configure_verification(&mut config, verification, label).await?;
        }
    }
    Ok(config)
}

async fn configure_verification(
    config: &mut Config,
    verification: &CertificateVerificationSettings,
    label: &SqlServerSessionLabel,
) -> Result<(), SqlServerError> {
    if let Some(path) = &verification.ca_file {
        let failed = |reason: String| SqlServerError::CaFile { who: label.clone(), path: path.clone(), reason };
        let text = blocking::read(Path::new(path)).await.map_err(|error| failed(error.to_string()))?;
        let certificates = CertificateDer::pem_slice_iter(&text);
        let found = certificates.collect::<Result<Vec<_>, _>>().map_err(|error| failed(error.to_string()))?;
        if found.is_empty() {
            return Err(failed("the file contains no certificate".to_owned()));
        }
        config.trust_cert_ca_bundle(text);
    }
    if let Some(name) = &verification.name {
        config.hostname_in_certificate(name);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
