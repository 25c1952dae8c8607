//! A real PgBouncer, with a file as a person would write it.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    postgresql::{PostgresServer, servers::chown_to_postgres},
    processes::{TestChildProcess, TestProcessRegistry},
};
use baton_test_kit::{poll::poll_until, postgresql::run};
use rustix::process::Signal;

use crate::healing::fixture::RECOVERY_TIMEOUT;

pub const PORT: u16 = 6432;
pub const PASSWORD: &str = "pool-password";
/// The entries that must point to the primary.
pub const ENTRIES: [&str; 2] = ["orders", "reports"];

pub struct PgBouncer {
    home: PathBuf,
    /// The address of each server.
    addresses: Vec<String>,
    process: Option<TestChildProcess>,
}

impl PgBouncer {
    /// Writes the files, with all [`ENTRIES`] pointing to the first server.
    pub fn install(home: PathBuf, servers: &[PostgresServer]) -> Result<Self> {
        let addresses = servers.iter().map(|server| server.address.clone()).collect();
        let pgbouncer = Self { home, addresses, process: None };
        fs::create_dir(&pgbouncer.home)?;
        chown_to_postgres(&pgbouncer.home)?;
        fs::write(pgbouncer.home.join("userlist.txt"), format!("\"postgres\" \"{PASSWORD}\"\n"))?;
        fs::write(pgbouncer.file(), pgbouncer.format_file([0, 0]))?;
        Ok(pgbouncer)
    }

    fn file(&self) -> PathBuf {
        self.home.join("pgbouncer.ini")
    }

    /// Returns the file in which the [`ENTRIES`] point to these hosts. No host has the address of `archive`.
    fn format_file(&self, hosts: [usize; 2]) -> String {
        let [orders, reports] = hosts.map(|host| &self.addresses[host]);
        let (first, home) = (&self.addresses[0], self.home.display());
        format!(
            ";; Ask the database team before you change a pool size.
[databases]
; orders = host={first} dbname=orders_old
orders = host={orders} port=5432 dbname=postgres pool_size=40
reports   = dbname=postgres host={reports} pool_size=10

# Another team's server.
archive = host=10.77.0.200 port=5433 dbname=archive

[pgbouncer]
listen_addr = *
listen_port = {PORT}
unix_socket_dir = {home}
auth_type = md5
auth_file = {home}/userlist.txt
pool_mode = transaction
server_login_retry = 0.1
; Detect a lost primary, so that clients do not hang.
tcp_keepidle = 5
tcp_keepintvl = 1
tcp_user_timeout = 5000
log_connections = 0
log_disconnections = 0
"
        )
    }

    /// Returns the value of the add-on's setting `pgbouncer`.
    pub fn settings(&self) -> String {
        format!("{{ config: {:?}, socket_dir: {:?} }}", self.file(), self.home)
    }

    /// Starts PgBouncer in this thread's network namespace, unless it is running.
    pub fn ensure_running(&mut self, registry: &TestProcessRegistry) -> Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let mut command = Command::new("/usr/sbin/pgbouncer");
        command.args(["-u", "postgres"]).arg(self.file());
        self.process = Some(TestChildProcess::start(registry, "pgbouncer", None, command, &self.home.join("log"))?);
        poll_until(RECOVERY_TIMEOUT, "PgBouncer's admin console", || self.run_admin_command("SHOW VERSION"))
    }

    pub fn stop(&mut self) -> Result<()> {
        let mut process = self.process.take().context("PgBouncer is already stopped")?;
        ensure!(process.signal(Signal::TERM), "PgBouncer has exited by itself");
        poll_until(RECOVERY_TIMEOUT, "PgBouncer's exit", || process.exit_status().context("it is running")).map(drop)
    }

    /// Edits the file so that the [`ENTRIES`] point to these hosts, and reloads it.
    pub fn point_to(&self, hosts: [usize; 2]) -> Result<()> {
        fs::write(self.file(), self.format_file(hosts))?;
        self.run_admin_command("RELOAD")
    }

    pub fn run_admin_command(&self, command: &str) -> Result<()> {
        let mut psql = Command::new("runuser");
        psql.args(["-u", "postgres", "--", "psql", "-Xw", "-U", "pgbouncer", "-p", &PORT.to_string(), "-c", command]);
        run(psql.arg("-h").arg(&self.home).current_dir(&self.home)).map(drop)
    }

    /// Checks that the file differs from the original only in the addresses of the [`ENTRIES`].
    pub fn check_file(&self) -> Result<()> {
        let (text, hosts) = (fs::read_to_string(self.file())?, 0..self.addresses.len());
        let mut pairs = hosts.clone().flat_map(|first| hosts.clone().map(move |second| [first, second]));
        ensure!(
            pairs.any(|pair| self.format_file(pair) == text),
            "more than the primary's address has changed in PgBouncer's file:\n{text}"
        );
        Ok(())
    }

    pub fn log(&self) -> PathBuf {
        self.home.join("log")
    }
}
