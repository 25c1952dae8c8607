//! Runs and connects to the PostgreSQL server of a simulated host in the test environment.
//!
//! `fsync` and `synchronous_commit` stay on, so that crashes are realistic. Only `initdb` skips its syncs, because
//! there is no data to lose yet.

use std::{fs, net::SocketAddr, path::PathBuf, process::Stdio, time::Duration};

use anyhow::Context as _;
use baton_test_kit::postgresql::{PostgresDataDirectory, PostgresOsUser};
use tokio::{process::Command, time::timeout};
use tokio_postgres::{Client, NoTls};

use super::{TestEnvironmentError, appliance::HorizonAppliance};
use crate::packages::DatabaseBinaries;

/// The connection timeout. It is needed because a frozen server accepts a connection and then never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the time for which `pg_ctl` itself waits.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(70);
const SETTINGS: &str = "max_connections = 80\nmax_wal_size = 256MB\nautovacuum_naptime = 20s\n\
                        log_line_prefix = '%m [%p] %d %a '";

/// The parameters of a PostgreSQL connection.
#[derive(Clone, PartialEq, Eq)]
pub struct PostgresEndpoint {
    pub address: SocketAddr,
    pub database: String,
    pub user: String,
    /// The login password. It is omitted from the `Debug` output.
    pub password: String,
}

impl std::fmt::Debug for PostgresEndpoint {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}@{}/{}", self.user, self.address, self.database)
    }
}

impl PostgresEndpoint {
    /// Connects with a 30 s timeout, to allow for a busy machine. The connection closes when the client is dropped.
    pub async fn connect(&self) -> Result<Client, TestEnvironmentError> {
        self.connect_within(CONNECT_TIMEOUT).await
    }

    pub async fn connect_within(&self, within: Duration) -> Result<Client, TestEnvironmentError> {
        let mut config = tokio_postgres::Config::new();
        config
            .host(self.address.ip().to_string())
            .port(self.address.port())
            .dbname(&self.database)
            .user(&self.user)
            .password(&self.password)
            .application_name("lab");
        let timed_out = || TestEnvironmentError::ConnectTimeout {
            address: self.address,
            database: self.database.clone(),
            seconds: within.as_secs(),
        };
        let connect_error =
            |source| TestEnvironmentError::Connect { address: self.address, database: self.database.clone(), source };
        let (client, connection) =
            timeout(within, config.connect(NoTls)).await.map_err(|_| timed_out())?.map_err(connect_error)?;
        // The connection task ends when the client is dropped or the server disconnects. Its result can be ignored,
        // because the client also receives any error.
        tokio::spawn(connection);
        Ok(client)
    }

    /// Returns a closure that adds the attempted operation and this endpoint to a SQL error.
    pub fn sql_error(&self, what: impl Into<String>) -> impl FnOnce(tokio_postgres::Error) -> TestEnvironmentError {
        let (what, address, database) = (what.into(), self.address, self.database.clone());
        move |source| TestEnvironmentError::Sql { what, address, database, source }
    }

    /// Connects and runs statements.
    pub async fn run(&self, what: &str, statements: &str) -> Result<(), TestEnvironmentError> {
        self.connect().await?.batch_execute(statements).await.map_err(self.sql_error(what))
    }
}

/// The data directory, log file and address of a PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresServerLocation {
    pub data: PathBuf,
    pub log: PathBuf,
    pub address: SocketAddr,
}

impl From<&HorizonAppliance> for PostgresServerLocation {
    fn from(appliance: &HorizonAppliance) -> Self {
        let address = SocketAddr::from((appliance.address, appliance.database_port));
        Self { data: appliance.data(), log: appliance.log("postgres"), address }
    }
}

/// The PostgreSQL server of one simulated host.
#[derive(Debug, Clone)]
pub struct TestPostgresServer {
    data: PostgresDataDirectory,
    address: SocketAddr,
}

impl TestPostgresServer {
    /// Creates the handle without initializing or starting the server.
    pub fn new(
        location: impl Into<PostgresServerLocation>,
        programs: &DatabaseBinaries,
        user: &PostgresOsUser,
    ) -> Self {
        let PostgresServerLocation { data: path, log, address } = location.into();
        let data = PostgresDataDirectory { programs: programs.postgres.clone(), user: user.clone(), path, log };
        Self { data, address }
    }

    /// Initializes an empty data directory for each server, with the superuser `postgres`.
    pub fn initialize(servers: &[Self], password: &str) -> anyhow::Result<()> {
        let Some((first, others)) = servers.split_first() else { return Ok(()) };
        first.data.initdb("postgres", Some(password), &[])?;
        // Allow password logins from loopback addresses only.
        let rules = "host all all 127.0.0.0/8 scram-sha-256\n";
        fs::write(first.data.path.join("pg_hba.conf"), rules).context("cannot write pg_hba.conf")?;
        others.iter().try_for_each(|other| other.data.copy_from(&first.data))?;
        let configure =
            |Self { data, address }: &Self| data.configure(&address.ip().to_string(), address.port(), SETTINGS);
        servers.iter().try_for_each(configure)
    }

    /// Starts the server and waits until it accepts connections, including any crash recovery.
    pub async fn start(&self) -> Result<(), TestEnvironmentError> {
        run_to_completion("pg_ctl start", self.data.pg_ctl(&["start"]).into(), CONTROL_TIMEOUT).await.map(drop)
    }

    /// Stops the server cleanly with a fast shutdown.
    pub async fn stop(&self) -> Result<(), TestEnvironmentError> {
        let stop = self.data.pg_ctl(&["stop", "-m", "fast"]);
        run_to_completion("pg_ctl stop", stop.into(), CONTROL_TIMEOUT).await.map(drop)
    }
}

/// Runs a program to completion and returns its output. On failure, the error contains the last lines of the output.
pub(super) async fn run_to_completion(
    what: &str,
    mut command: Command,
    within: Duration,
) -> Result<String, TestEnvironmentError> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let child = child.map_err(|source| TestEnvironmentError::Start { what: what.to_owned(), source })?;
    let Ok(result) = timeout(within, child.wait_with_output()).await else {
        return Err(TestEnvironmentError::ProgramTimeout {
            what: what.to_owned(),
            seconds: within.as_secs(),
            output: "killed".into(),
        });
    };
    let output = result.map_err(|source| TestEnvironmentError::Start { what: what.to_owned(), source })?;
    let combined_output =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.success() {
        return Ok(combined_output);
    }
    let tail: Vec<&str> = combined_output.lines().rev().take(6).collect();
    let output_tail = tail.into_iter().rev().collect::<Vec<_>>().join(" | ");
    Err(TestEnvironmentError::Program { what: what.to_owned(), status: output.status.to_string(), output: output_tail })
}
