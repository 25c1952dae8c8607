//! SQL Server sessions that never hang, even if the server is frozen.
//!
//! Connections and statements use the agent's own timeouts, since the client library's would break the session in the
//! middle of a failover. A cancelled task sends the server an attention signal. A session also verifies the instance:
//! it rejects an unexpected server name and does not follow a listener's redirection. Passwords never appear in
//! messages.

use std::{fmt, path::Path, time::Duration};

use baton_platform::dial::{self, SystemResolver};
use futures::future::BoxFuture;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tiberius::{AuthMethod, Client, ColumnData, Config, EncryptionLevel, ToSql};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::compat::{Compat, TokioAsyncWriteCompatExt};

mod plaintext_fallback;
mod error;
pub mod number;
mod row;
#[cfg_attr(unix, path = "sqlserver/unix.rs")]
#[cfg_attr(windows, path = "sqlserver/windows.rs")]
mod socket;
pub mod text;

use super::{blocking, deadline::DatabaseOperationLimits};
use crate::secrets::Secret;
pub use error::{SqlServerError, SqlServerErrorMessage};
pub use row::{SqlServerCell, SqlServerRow};

/// How long the server may take to confirm an attention signal. If it does not, it is frozen, and the connection is
/// dropped.
const ATTENTION_TIMEOUT: Duration = Duration::from_secs(2);
/// A dead peer is detected after this time, even during a restore that runs for hours.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether and how the connection is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SqlServerEncryption {
    /// Only the login is encrypted, and any certificate is accepted. If the server shares no cipher with the agent, the
    /// login is not encrypted either.
    Off,
    /// Nothing is encrypted, not even the password.
    Plaintext,
    /// TLS within the protocol, with a valid certificate.
    Verify(CertificateVerificationSettings),
    /// TLS around the protocol (TDS 8), with a valid certificate.
    Strict(CertificateVerificationSettings),
    /// TLS with any certificate.
    Trust,
    /// Uses TLS with certificate verification if possible, and otherwise behaves like `Off`.
    Prefer(CertificateVerificationSettings),
}

/// What a server's certificate is checked against.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CertificateVerificationSettings {
    /// A file of CA certificates, trusted in addition to the host's.
    pub ca_file: Option<String>,
    /// The name in the certificate, if it differs from the host's.
    pub name: Option<String>,
}

/// The instance, database and login of a SQL Server connection.
#[derive(Clone)]
pub struct SqlServerConnectionTarget {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Option<Secret>,
    pub encryption: SqlServerEncryption,
    /// The expected `@@SERVERNAME`, if known. Any other instance is refused.
    pub instance: Option<String>,
    pub connect_timeout: Duration,
}

impl fmt::Display for SqlServerConnectionTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.instance {
            Some(instance) => write!(f, "{instance} at {}:{}", self.host, self.port),
            None => write!(f, "SQL Server at {}:{}", self.host, self.port),
        }
    }
}

impl fmt::Debug for SqlServerConnectionTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({self}, login {})", self.user)
    }
}

/// A value for a statement. It is bound as a parameter and never becomes part of the text.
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

/// One connection to one instance.
pub struct SqlServerSession {
    client: Client<Compat<TcpStream>>,
    label: SqlServerSessionLabel,
    limits: DatabaseOperationLimits,
    id: i64,
    unencrypted_reason: Option<String>,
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
        limits: &DatabaseOperationLimits,
    ) -> Result<Self, SqlServerError> {
        let opening: BoxFuture<'_, _> = Box::pin(Self::open_encrypted(target, limits));
        opening.await
    }

    async fn open_encrypted(
        target: &SqlServerConnectionTarget,
        limits: &DatabaseOperationLimits,
    ) -> Result<Self, SqlServerError> {
        let deadline = limits.deadline.min(Instant::now() + target.connect_timeout);
        let with = |encryption: SqlServerEncryption| SqlServerConnectionTarget { encryption, ..target.clone() };
        match &target.encryption {
            SqlServerEncryption::Off => Self::open_with_login_encryption(target, limits, deadline).await,
            SqlServerEncryption::Prefer(verification) => {
                match Self::connect(&with(SqlServerEncryption::Verify(verification.clone())), limits, deadline).await {
                    // An old server reports no TLS error; it just closes the connection.
                    Err(
                        error @ (SqlServerError::Insecure { .. }
                        | SqlServerError::CaFile { .. }
                        | SqlServerError::Handshake { .. }
                        | SqlServerError::Unreachable { .. }),
                    ) => {
                        let mut session =
                            Self::open_with_login_encryption(&with(SqlServerEncryption::Off), limits, deadline).await?;
                        session.unencrypted_reason = Some(error.to_string());
                        Ok(session)
                    }
                    connected => connected,
                }
            }
            _ => Self::connect(target, limits, deadline).await,
        }
    }

    /// Encrypts only the login, as Microsoft's own clients do. An old server that cannot do that gets it in clear text.
    async fn open_with_login_encryption(
        target: &SqlServerConnectionTarget,
        limits: &DatabaseOperationLimits,
        deadline: Instant,
    ) -> Result<Self, SqlServerError> {
        let clear = SqlServerConnectionTarget { encryption: SqlServerEncryption::Plaintext, ..target.clone() };
        if plaintext_fallback::is_needed(target) {
            return Self::connect(&clear, limits, deadline).await;
        }
        // Try twice before concluding that the server shares no cipher with the agent. A server that is starting or
        // stopping closes the connection in the same way.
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
        limits: &DatabaseOperationLimits,
        deadline: Instant,
    ) -> Result<Self, SqlServerError> {
        let label = SqlServerSessionLabel { target: target.to_string(), login: target.user.clone() };
        let config = configuration(target, &label).await?;
        let opening = async {
            let unreachable = |reason: String| SqlServerError::Unreachable { who: label.clone(), reason };
            // Try all addresses of the host. An availability group listener that spans several subnets has an address
            // in each, but responds on only one.
            let connected = dial::connect(&SystemResolver, &target.host, target.port).await;
            let stream = connected.map_err(|error| unreachable(error.to_string()))?;
            socket::enable_keepalive(&stream).map_err(|error| unreachable(error.to_string()))?;
            let client = Client::connect(config, stream.compat_write())
                .await
                .map_err(|error| SqlServerError::from_login_error(&label, target, error))?;
            let (label, limits) = (label.clone(), limits.clone());
            let mut session = Self { client, label, limits, id: 0, unencrypted_reason: None, is_closed: false };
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

    /// Why the connection is unencrypted although encryption was preferred.
    pub fn unencrypted_reason(&self) -> Option<&str> {
        self.unencrypted_reason.as_deref()
    }

    /// Whether the session is unusable and a new one is needed.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Sets the limits of all further statements.
    pub fn set_limits(&mut self, limits: DatabaseOperationLimits) {
        self.limits = limits;
    }

    /// Executes text without parameters as one batch, as needed for DDL, RESTORE, KILL and SET. Only the first error of
    /// a batch is reported, and messages below level 11 never are.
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

    /// Cancels a statement on the server if it was abandoned before its response. If the server acknowledges that, the
    /// session can be reused.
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

/// Runs a request under the session's deadline and cancellation token. The future is boxed, so that the compiler need
/// not prove `Send` down to the socket for every action.
async fn run_with_limits<T>(
    label: &SqlServerSessionLabel,
    limits: &DatabaseOperationLimits,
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
    config.authentication(AuthMethod::sql_server(&target.user, password));
    match &target.encryption {
        SqlServerEncryption::Plaintext => config.encryption(EncryptionLevel::NotSupported),
        SqlServerEncryption::Off => {
            config.encryption(EncryptionLevel::Off);
            config.trust_cert();
        }
        SqlServerEncryption::Trust => {
            config.encryption(EncryptionLevel::Required);
            config.trust_cert();
        }
        SqlServerEncryption::Verify(verification) | SqlServerEncryption::Prefer(verification) => {
            config.encryption(EncryptionLevel::Required);
            configure_verification(&mut config, verification, label).await?;
        }
        SqlServerEncryption::Strict(verification) => {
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
