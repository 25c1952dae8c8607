//! Real MariaDB or MySQL servers, set up as `docs/products/mariadb.md` says. They do not depend on Baton.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};

use crate::processes::{TestChildProcess, TestProcessRegistry};

mod flavor;
mod writer;

pub use flavor::Flavor;
pub use writer::{AcknowledgedOrder, MariaDbWriteClients};

const STANDARD_PORT: u16 = 3306;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A MariaDB or MySQL server whose files are all under one directory. It listens at its own loopback address, and is
/// killed on drop.
#[derive(Debug)]
pub struct MariaDbServer {
    pub flavor: Flavor,
    pub address: String,
    pub port: u16,
    id: usize,
    home: PathBuf,
    process: Option<TestChildProcess>,
    /// Further options of the server, from its next start.
    pub options: Vec<String>,
    /// The file of the network namespace in which the server runs, unless that is the caller's.
    pub namespace: Option<PathBuf>,
}

/// Starts a MariaDB primary with the table `shop.orders`, and its replica. `password` is that of Baton's user.
pub fn build_pair(
    registry: &TestProcessRegistry,
    directory: &Path,
    addresses: [String; 2],
    password: &str,
) -> Result<[MariaDbServer; 2]> {
    let [primary, replica] = addresses;
    let mut servers = [(1, primary), (2, replica)]
        .map(|(id, address)| MariaDbServer::new(Flavor::MariaDb, directory, id, address, STANDARD_PORT));
    install_group(registry, &mut servers, password, "")?;
    Ok(servers)
}

/// Installs and starts a primary with the table `shop.orders`, and its replicas. `options` end their `CHANGE MASTER`.
pub fn install_group(
    registry: &TestProcessRegistry,
    servers: &mut [MariaDbServer],
    password: &str,
    options: &str,
) -> Result<()> {
    servers.iter_mut().try_for_each(|server| server.install(registry, password))?;
    let (primary, replicas) = servers.split_first().context("there is no server")?;
    primary.sql("SET GLOBAL read_only = 0; CREATE DATABASE shop; CREATE TABLE shop.orders (id SERIAL, note TEXT)")?;

    let follow = primary.flavor.translate(&format!(
        "CHANGE MASTER TO MASTER_HOST='{}', MASTER_PORT={}, MASTER_USER='baton', MASTER_PASSWORD='{password}',
         MASTER_CONNECT_RETRY=2, MASTER_USE_GTID=slave_pos{options}; START SLAVE",
        primary.address, primary.port
    ));
    replicas.iter().try_for_each(|replica| replica.sql(&follow).map(drop))
}

/// An application's client of one server.
#[derive(Debug)]
pub struct OrderClient {
    flavor: Flavor,
    address: String,
    port: u16,
}

impl OrderClient {
    /// Inserts an order. Returns whether the server acknowledged it.
    pub fn insert(&self, note: &str) -> Result<bool> {
        let mut client = self.command(&format!("INSERT INTO shop.orders (note) VALUES ('{note}')"));
        Ok(client.output().context("start the database client")?.status.success())
    }

    /// Returns a client command that runs these statements.
    pub fn command(&self, sql: &str) -> Command {
        let mut client = self.session();
        client.args(["-ne", sql]);
        client
    }

    fn session(&self) -> Command {
        let mut client = self.flavor.client();
        client.args(["--user=app", "--host", &self.address, &format!("--port={}", self.port), "-N"]);
        client
    }
}

impl MariaDbServer {
    /// Describes a server that is not installed yet.
    pub fn new(flavor: Flavor, directory: &Path, id: usize, address: String, port: u16) -> Self {
        let home = directory.join(format!("{}{id}", flavor.name()));
        Self { flavor, address, port, id, home, process: None, options: Vec::new(), namespace: None }
    }

    /// Starts the server on an empty data directory, with the users of Baton and of the application.
    pub fn install(&mut self, registry: &TestProcessRegistry, password: &str) -> Result<()> {
        self.kill();
        if self.home.exists() {
            fs::remove_dir_all(&self.home).with_context(|| format!("remove {}", self.home.display()))?;
        }
        fs::create_dir_all(self.home.join("tmpdir")).with_context(|| format!("create {}", self.home.display()))?;
        run(&mut self.with_directories(self.flavor.installer()))?;
        self.start(registry)?;
        let (before, after) = match self.flavor {
            Flavor::MariaDb => ("", "RESET MASTER"),
            Flavor::MySql(_) => ("SET GLOBAL super_read_only = 0;", "SET GLOBAL super_read_only = 1"),
        };
        let from = format!("'{}.%'", self.address.split('.').next().unwrap_or_default());
        self.sql(&format!(
            "{before} SET sql_log_bin = 0; CREATE USER baton@{from} IDENTIFIED BY '{password}';
             GRANT ALL ON *.* TO baton@{from}; CREATE USER app@{from}; GRANT ALL ON shop.* TO app@{from}; {after}"
        ))?;
        Ok(())
    }

    pub fn order_client(&self) -> OrderClient {
        OrderClient { flavor: self.flavor, address: self.address.clone(), port: self.port }
    }

    fn path_option(&self, option: &str) -> String {
        format!("--{option}={}", self.home.join(option).display())
    }

    fn with_directories(&self, mut command: Command) -> Command {
        command.arg(self.path_option("datadir"));
        // Give each server its own temporary directory, because a starting server deletes all temporary tables in that
        // directory.
        command.arg(self.path_option("tmpdir"));
        if rustix::process::geteuid().is_root() {
            command.arg("--user=root");
        }
        command
    }

    /// Starts the server unless it is running, and waits until it accepts connections. It starts read-only.
    pub fn start(&mut self, registry: &TestProcessRegistry) -> Result<()> {
        let log = self.home.join("log");
        if self.has_exited() {
            let mut command = self.with_directories(self.flavor.server());
            command.arg(format!("--bind-address={}", self.address));
            command.args(&self.options).arg(self.path_option("socket")).arg(format!("--port={}", self.port));
            command.arg(format!("--server-id={}", self.id));
            command.arg(self.path_option("pid-file"));
            if let Some(namespace) = &self.namespace {
                let server = std::mem::replace(&mut command, Command::new("nsenter"));
                command.arg(format!("--net={}", namespace.display())).arg(server.get_program()).args(server.get_args());
            }
            let name = format!("{}{}", self.flavor.name(), self.id);
            self.process = Some(TestChildProcess::start(registry, &name, None, command, &log)?);
        }
        let started = poll_until(START_TIMEOUT, "the server accepts connections", || self.sql("SELECT 1").map(drop));
        started.with_context(|| fs::read_to_string(&log).unwrap_or_default())
    }

    /// Whether the server was started, and has not been killed since.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Also true if another process has killed the server.
    pub fn has_exited(&mut self) -> bool {
        self.process.as_mut().is_none_or(|process| process.exit_status().is_some())
    }

    /// Kills the server with SIGKILL. Returns `false` if it was not running.
    pub fn kill(&mut self) -> bool {
        let Some(mut process) = self.process.take() else { return false };
        // MySQL's supervisor kills the server, and exits once that has released its port and files.
        if self.flavor != Flavor::MariaDb && process.signal(Signal::TERM) {
            let exited = || process.exit_status().context("it is running");
            if let Err(error) = poll_until(START_TIMEOUT, "the supervisor exits", exited) {
                eprintln!("{error:#}");
            }
        }
        process.kill();
        true
    }

    /// Sends a signal to the server, and not to MySQL's supervisor. Returns `false` if it is not running.
    pub fn signal(&mut self, signal: Signal) -> bool {
        let text = fs::read_to_string(self.home.join("pid-file")).unwrap_or_default();
        let pid = text.trim().parse().ok().and_then(Pid::from_raw);
        !self.has_exited() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Returns a client command that logs in as root, which can write on a read-only MariaDB server.
    pub fn root_client(&self) -> Command {
        let mut client = self.flavor.client();
        client.args(["--user=root", "--skip-column-names"]).arg(self.path_option("socket"));
        client
    }

    /// Runs statements as root, and returns their rows.
    pub fn sql(&self, sql: &str) -> Result<String> {
        run(self.root_client().args(["-e", sql]))
    }

    /// Returns these columns of `SHOW SLAVE STATUS`, by MariaDB's names. They are empty unless the server is a replica.
    pub fn replica_status<const N: usize>(&self, columns: [&str; N]) -> Result<[String; N]> {
        let show = self.flavor.translate("SHOW SLAVE STATUS");
        let status = run(self.root_client().args(["--column-names", "--vertical", "-e", &show]))?;
        Ok(columns.map(|column| {
            let label = self.flavor.translate(&format!("{column}: "));
            status.lines().find_map(|line| line.trim().strip_prefix(&label)).unwrap_or_default().to_owned()
        }))
    }

    /// Returns the address of the server that this one replicates from, if both replication threads are running.
    pub fn upstream(&self) -> Result<Option<String>> {
        let [host, io, sql] = self.replica_status(["Master_Host", "Slave_IO_Running", "Slave_SQL_Running"])?;
        Ok((io == "Yes" && sql == "Yes").then_some(host))
    }
}

impl Drop for MariaDbServer {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a program, and returns its output. Fails unless it exits with 0.
fn run(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot start {}: run tests/setup", command.get_program().display()))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
