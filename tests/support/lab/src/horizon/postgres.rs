//! Runs and connects to the PostgreSQL server of a simulated host in the test environment.
//!
//! `fsync` and `synchronous_commit` stay on, so that crashes are realistic. Only `initdb` skips its syncs, because
//! there is no data to lose yet.

use std::{
    ffi::OsStr,
    fs,
    net::SocketAddr,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{process::Command, time::timeout};
use tokio_postgres::{Client, NoTls};

use super::{TestEnvironmentError, appliance::HorizonAppliance, layout};
use crate::packages::DatabaseBinaries;

/// The connection timeout. It is needed because a frozen server accepts a connection and then never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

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

/// The OS user that runs the servers, because PostgreSQL refuses to run as root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PostgresOsUser {
    uid: u32,
    gid: u32,
}

impl PostgresOsUser {
    /// Returns the OS user `postgres` if this process runs as root. Otherwise returns `None`, and the servers run as
    /// the current user.
    pub fn detect() -> Result<Option<Self>, TestEnvironmentError> {
        if !rustix::process::geteuid().is_root() {
            return Ok(None);
        }
        let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let fields = accounts
            .lines()
            .find_map(|line| line.strip_prefix("postgres:"))
            .ok_or(TestEnvironmentError::NoPostgresUser)?;
        let mut fields = fields.split(':').skip(1).map(str::parse);
        match (fields.next(), fields.next()) {
            (Some(Ok(uid)), Some(Ok(gid))) => Ok(Some(Self { uid, gid })),
            _ => Err(TestEnvironmentError::NoPostgresUser),
        }
    }

    /// Checks that the user can enter the directory and all its ancestors.
    pub fn check_access(self, directory: &Path) -> Result<(), TestEnvironmentError> {
        for ancestor in directory.ancestors() {
            let Ok(metadata) = fs::metadata(ancestor) else { continue };
            let bit = if metadata.uid() == self.uid {
                0o100
            } else if metadata.gid() == self.gid {
                0o010
            } else {
                0o001
            };
            if metadata.permissions().mode() & bit == 0 {
                return Err(TestEnvironmentError::InaccessibleDirectory { path: ancestor.to_owned() });
            }
        }
        Ok(())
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
    programs: DatabaseBinaries,
    user: Option<PostgresOsUser>,
    location: PostgresServerLocation,
}

impl TestPostgresServer {
    /// Creates the handle without initializing or starting the server.
    pub fn new(
        location: impl Into<PostgresServerLocation>,
        programs: &DatabaseBinaries,
        user: Option<PostgresOsUser>,
    ) -> Self {
        Self { programs: programs.clone(), user, location: location.into() }
    }

    /// Initializes an empty data directory for each server, with the superuser `postgres`. `initdb` takes a second of
    /// CPU time, so it runs only for the first server, and the other servers get a copy of the result.
    pub async fn initialize(servers: &[Self], password: &str) -> Result<(), TestEnvironmentError> {
        for server in servers {
            let PostgresServerLocation { data, log, .. } = &server.location;
            layout::create_directory(data)?;
            layout::write_file(log, 0o600, "")?;
            server.chown_to_server_user([data, log])?;
        }
        let Some((first, others)) = servers.split_first() else { return Ok(()) };
        first.initdb(password).await?;
        // Allow password logins from loopback addresses only.
        first.write("pg_hba.conf", "host all all 127.0.0.0/8 scram-sha-256\n")?;
        for other in others {
            let mut copy = other.as_user("cp");
            copy.arg("-a").arg(first.location.data.join(".")).arg(&other.location.data);
            run_to_completion("cp", copy, Duration::from_secs(60)).await?;
        }
        for server in servers {
            let path = server.location.data.join("postgresql.conf");
            let defaults = fs::read_to_string(&path).map_err(|source| TestEnvironmentError::File {
                verb: "read",
                path,
                source,
            })?;
            server.write("postgresql.conf", &(defaults + &configuration(server.location.address)))?;
        }
        Ok(())
    }

    async fn initdb(&self, password: &str) -> Result<(), TestEnvironmentError> {
        let password_file = self.location.data.with_extension("password");
        layout::write_file(&password_file, 0o600, password)?;
        self.chown_to_server_user([&password_file])?;
        let mut initdb = self.command("initdb");
        initdb.args(["-U", "postgres", "-A", "scram-sha-256", "-E", "UTF8", "--locale=C.UTF-8", "--no-sync"]);
        initdb.arg("--no-instructions").arg("--pwfile").arg(&password_file);
        let result = run_to_completion("initdb", initdb, Duration::from_secs(60)).await;
        drop(fs::remove_file(&password_file));
        result.map(drop)
    }

    /// Changes the owner of `paths` to the user that runs the server.
    fn chown_to_server_user<const N: usize>(&self, paths: [&PathBuf; N]) -> Result<(), TestEnvironmentError> {
        let Some(user) = self.user else { return Ok(()) };
        for path in paths {
            let result = chown(path, Some(user.uid), Some(user.gid));
            result.map_err(|source| TestEnvironmentError::File {
                verb: "change the owner of",
                path: path.clone(),
                source,
            })?;
        }
        Ok(())
    }

    /// Starts the server and waits until it accepts connections, including any crash recovery.
    pub async fn start(&self) -> Result<(), TestEnvironmentError> {
        let mut start = self.command("pg_ctl");
        start.args(["start", "-w", "-s", "-t", "60", "-l"]).arg(&self.location.log);
        run_to_completion("pg_ctl start", start, Duration::from_secs(70)).await.map(drop)
    }

    /// Stops the server cleanly with a fast shutdown.
    pub async fn stop(&self) -> Result<(), TestEnvironmentError> {
        let mut stop = self.command("pg_ctl");
        stop.args(["stop", "-w", "-s", "-m", "fast", "-t", "60"]);
        run_to_completion("pg_ctl stop", stop, Duration::from_secs(70)).await.map(drop)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.as_user(self.programs.postgres_binary(program));
        command.arg("-D").arg(&self.location.data);
        command
    }

    fn as_user(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.location.data).env_clear().env("LANG", "C.UTF-8").env("PATH", "/usr/bin:/bin");
        if let Some(user) = self.user {
            command.uid(user.uid).gid(user.gid);
        }
        command
    }

    fn write(&self, file: &str, text: &str) -> Result<(), TestEnvironmentError> {
        let path = self.location.data.join(file);
        fs::write(&path, text).map_err(|source| TestEnvironmentError::File { verb: "write", path, source })
    }
}

fn configuration(address: SocketAddr) -> String {
    format!(
        "\n# The lab's own.\nlisten_addresses = '{}'\nport = {}\nunix_socket_directories = ''\n\
         max_connections = 80\nshared_buffers = 32MB\nmax_wal_size = 256MB\nautovacuum_naptime = 20s\n\
         # Files in the data directory: a killed server leaves nothing in /dev/shm.\n\
         dynamic_shared_memory_type = mmap\n\
         # No query here is worth compiling; loading the compiler costs every session more than its query.\n\
         jit = off\n\
         fsync = on\nsynchronous_commit = on\nlog_min_messages = warning\nlog_line_prefix = '%m [%p] %d %a '\n",
        address.ip(),
        address.port()
    )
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
