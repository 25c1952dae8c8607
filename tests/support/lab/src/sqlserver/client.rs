//! A SQL Server client that is independent of Baton's, for simulated services, test writers and checks.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use tiberius::{AuthMethod, Client, Config, EncryptionLevel, Row};
use tokio::net::TcpStream;
use tokio_util::compat::{Compat, TokioAsyncWriteCompatExt as _};

/// The connection parameters of a SQL Server database: instance address, database name and login.
#[derive(Debug, Clone)]
pub struct SqlServerEndpoint {
    pub address: SocketAddr,
    pub database: String,
    pub user: String,
    pub password: String,
}

/// An open connection to a SQL Server instance.
pub struct SqlServerSession(Client<Compat<TcpStream>>);

impl SqlServerEndpoint {
    pub async fn connect(&self) -> Result<SqlServerSession> {
        let mut config = Config::new();
        config.host(self.address.ip());
        config.port(self.address.port());
        config.database(&self.database);
        config.application_name("baton-lab");
        config.authentication(AuthMethod::sql_server(&self.user, &self.password));
        // Require encryption. The certificate cannot be verified, because the simulated instance creates a new one at
        // every start.
        config.encryption(EncryptionLevel::Required);
        config.trust_cert();
        let context = || format!("connect to {} at {}", self.database, self.address);
        let stream = TcpStream::connect(self.address).await.with_context(context)?;
        stream.set_nodelay(true)?;
        Ok(SqlServerSession(Client::connect(config, stream.compat_write()).await.with_context(context)?))
    }

    /// Whether the database is writable on this instance. It is writable if it is the primary replica, or belongs to no
    /// availability group.
    pub async fn is_writable(&self) -> Result<bool> {
        let mut session = self.connect().await?;
        let sql = "SELECT sys.fn_hadr_is_primary_replica(DB_NAME()) AS leads, \
                   CAST(DATABASEPROPERTYEX(DB_NAME(), 'Status') AS nvarchar(60)) AS status, \
                   CAST(DATABASEPROPERTYEX(DB_NAME(), 'Updateability') AS nvarchar(60)) AS updateability";
        let rows = session.rows(sql).await?;
        let row = rows.first().context("the writability query returned no row")?;
        let text = |name: &str| row.get::<&str, _>(name).unwrap_or_default().to_owned();
        let leads = row.get::<bool, _>("leads").unwrap_or(true);
        Ok(leads && text("status") == "ONLINE" && text("updateability") == "READ_WRITE")
    }
}

impl SqlServerSession {
    /// The rows of one statement.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Row>> {
        let results = self.0.simple_query(sql).await.with_context(|| sql.to_owned())?;
        results.into_first_result().await.with_context(|| sql.to_owned())
    }

    /// Runs a statement that returns no rows.
    pub async fn run(&mut self, sql: &str) -> Result<()> {
        let results = self.0.simple_query(sql).await.with_context(|| sql.to_owned())?;
        results.into_results().await.with_context(|| sql.to_owned()).map(drop)
    }
}
