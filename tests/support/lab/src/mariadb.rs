//! Two real MariaDB servers, set up as `docs/products/mariadb.md` says. They do not depend on Baton.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;

use crate::processes::{TestChildProcess, TestProcessRegistry};

mod writer;

pub use writer::MariaDbWriteClients;

/// Settings that make a server small and quick to start.
const SMALL_SERVER_OPTIONS: [&str; 5] = [
    "--innodb-buffer-pool-size=16M",
    "--innodb-log-file-size=8M",
    "--innodb-use-native-aio=0",
    "--innodb-flush-method=fsync",
    "--skip-name-resolve",
];
const REQUIRED_OPTIONS: [&str; 5] =
    ["--log-bin=binlog", "--log-slave-updates", "--gtid-strict-mode", "--read-only", "--slave-parallel-threads=8"];
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A MariaDB server whose files are all under one directory. It listens on the standard port at its own loopback
/// address, and is killed on drop.
#[derive(Debug)]
pub struct MariaDbServer {
    pub address: String,
    id: usize,
    home: PathBuf,
    process: Option<TestChildProcess>,
    /// Further options of `mariadbd`, from its next start.
    pub options: Vec<String>,
}

/// Starts a primary with the table `shop.orders`, and its replica. `password` is that of Baton's user.
pub fn build_pair(
    registry: &TestProcessRegistry,
    directory: &Path,
    addresses: [String; 2],
    password: &str,
) -> Result<[MariaDbServer; 2]> {
    let [primary, replica] = addresses;
    let primary = MariaDbServer::install(registry, directory, 1, primary, password)?;
    let replica = MariaDbServer::install(registry, directory, 2, replica, password)?;
    primary.sql("SET GLOBAL read_only = 0; CREATE DATABASE shop; CREATE TABLE shop.orders (id SERIAL, note TEXT)")?;
    replica.sql(&format!(
        "CHANGE MASTER TO MASTER_HOST='{}', MASTER_USER='baton', MASTER_PASSWORD='{password}',
         MASTER_CONNECT_RETRY=2, MASTER_USE_GTID=slave_pos; START SLAVE",
        primary.address
    ))?;
    Ok([primary, replica])
}

/// Inserts an order as an application would. Returns whether the server at `address` acknowledged it.
pub fn insert_order(address: &str, note: &str) -> Result<bool> {
    let mut client = Command::new("mariadb");
    client.args(["--no-defaults", "--user=app", "--host", address, "-e"]);
    client.arg(format!("INSERT INTO shop.orders (note) VALUES ('{note}')"));
    Ok(client.output().context("start the MariaDB client")?.status.success())
}

impl MariaDbServer {
    fn install(
        registry: &TestProcessRegistry,
        directory: &Path,
        id: usize,
        address: String,
        password: &str,
    ) -> Result<Self> {
        let mut server =
            Self { address, id, home: directory.join(format!("mariadb{id}")), process: None, options: Vec::new() };
        fs::create_dir_all(server.home.join("tmpdir")).with_context(|| format!("create {}", server.home.display()))?;
        let mut install = server.server_command("mariadb-install-db");
        run(install.args(["--auth-root-authentication-method=normal", "--skip-test-db"]))?;
        server.start(registry)?;
        server.sql(&format!(
            "SET sql_log_bin = 0; CREATE USER baton@'127.%' IDENTIFIED BY '{password}';
             GRANT ALL ON *.* TO baton@'127.%'; CREATE USER app@'127.%'; GRANT ALL ON shop.* TO app@'127.%';
             RESET MASTER"
        ))?;
        Ok(server)
    }

    fn path_option(&self, option: &str) -> String {
        format!("--{option}={}", self.home.join(option).display())
    }

    fn server_command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.arg("--no-defaults").arg(self.path_option("datadir")).args(SMALL_SERVER_OPTIONS);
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
        if !self.is_running() {
            let mut command = self.server_command("/usr/sbin/mariadbd");
            command.args(REQUIRED_OPTIONS).args(&self.options).arg(self.path_option("socket"));
            command.arg(format!("--server-id={}", self.id)).arg(format!("--bind-address={}", self.address));
            self.process =
                Some(TestChildProcess::start(registry, &format!("mariadb{}", self.id), None, command, &log)?);
        }
        let started = poll_until(START_TIMEOUT, "MariaDB accepts connections", || self.sql("SELECT 1").map(drop));
        started.with_context(|| fs::read_to_string(&log).unwrap_or_default())
    }

    /// Whether the server was started, and has not been killed since.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Kills the server with SIGKILL. Returns `false` if it was not running.
    pub fn kill(&mut self) -> bool {
        self.process.take().map(|mut process| process.kill()).is_some()
    }

    /// Sends a signal to the server. Returns `false` if it is not running.
    pub fn signal(&self, signal: Signal) -> bool {
        self.process.as_ref().is_some_and(|process| process.signal(signal))
    }

    /// Returns a client command that logs in as root, which can write on a read-only server.
    pub fn root_client(&self) -> Command {
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "--user=root", "--skip-column-names"]).arg(self.path_option("socket"));
        client
    }

    /// Runs statements as root, and returns their rows.
    pub fn sql(&self, sql: &str) -> Result<String> {
        run(self.root_client().args(["-e", sql]))
    }

    /// Returns the address of the server that this one replicates from, if both replication threads are running.
    pub fn upstream(&self) -> Result<Option<String>> {
        let status = run(self.root_client().args(["--column-names", "--vertical", "-e", "SHOW SLAVE STATUS"]))?;
        let field = |name: &str| status.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));
        let is_replicating = field("Slave_IO_Running") == Some("Yes") && field("Slave_SQL_Running") == Some("Yes");
        Ok(field("Master_Host").filter(|_| is_replicating).map(str::to_owned))
    }
}

/// Runs a MariaDB program, and returns its output. Fails unless it exits with 0.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| {
        format!("cannot start {}: install mariadb-server-core and mariadb-client", command.get_program().display())
    })?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
