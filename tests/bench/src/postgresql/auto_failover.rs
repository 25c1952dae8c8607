//! Benchmark driver for pg_auto_failover. That tool has a monitor, which is itself a PostgreSQL server, and a keeper
//! process on each host.
//!
//! The monitor accepts timeouts as short as one millisecond (see pg_auto_failover.c), but keepers report only once per
//! second. Tuned, it has the shortest settings that still let the monitor run more than one health check before it
//! fails over.
//!
//! `primary_demote_timeout` is how long the monitor waits for an unreachable primary to stop. The benchmark sets it to
//! 1 s, but a primary cut off by a network partition takes up to 20 s to stop. Both servers can therefore be primary
//! for a while. Commits on the old primary then hang, waiting for synchronous replication.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{PostgresServer, PostgresTestServers, servers},
};

use super::{
    compared_tool::{AUXILIARY_HOST, FailoverTool, OutageEvent, STANDBYS, describe_times},
    external_process::{HaToolCommand, HaToolDaemonProcess},
    until, with_logs,
};
use crate::installed;

/// The timing settings of the pg_auto_failover monitor: durations in milliseconds, and the number of retries.
const TUNED: [(&str, u32); 7] = [
    ("health_check_period", 100),
    ("health_check_retry_delay", 100),
    ("health_check_max_retries", 1),
    ("health_check_timeout", 250),
    ("node_considered_unhealthy_timeout", 1_000),
    ("primary_demote_timeout", 1_000),
    ("startup_grace_period", 1),
];
/// The time allowed for setting up each server. Setting up a standby includes a base backup of the primary.
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The index of the monitor's host. It follows those of the PostgreSQL servers.
pub const MONITOR_HOST: usize = STANDBYS as usize + 1;

/// Runs an action so that the processes it starts are on the host with this index.
type RunOnHost<'a> = &'a dyn Fn(usize, &mut (dyn FnMut() -> Result<()> + Send)) -> Result<()>;

pub struct PgAutoFailoverDriver {
    // Fields are dropped in declaration order, so the keepers are killed before the monitor and the PostgreSQL servers.
    pub keepers: Vec<HaToolDaemonProcess>,
    pub monitor: HaToolDaemonProcess,
    pub world: PostgresTestServers,
    program: PathBuf,
    /// The connection URI of the pg_auto_failover monitor, used by the keepers and by `pg_autoctl` commands.
    uri: String,
    description: String,
}

impl PgAutoFailoverDriver {
    /// Sets up a cluster on loopback addresses.
    pub async fn start(
        world: PostgresTestServers,
        directory: &Path,
        programs: &DatabaseBinaries,
        is_tuned: bool,
    ) -> Result<Self> {
        let monitor_address = TcpListener::bind((world.network.address(AUXILIARY_HOST), 0))?.local_addr()?;
        Self::start_on(&|_, action| action(), monitor_address, world, directory, programs, is_tuned).await
    }

    pub async fn start_on(
        run_on: RunOnHost<'_>,
        monitor_address: SocketAddr,
        world: PostgresTestServers,
        directory: &Path,
        programs: &DatabaseBinaries,
        is_tuned: bool,
    ) -> Result<Self> {
        let extension = Path::new("/usr/share/postgresql/15/extension/pgautofailover.control");
        let Some(program) = installed::program("pg_autoctl").filter(|_| extension.is_file()) else {
            anyhow::bail!("not installed: apt-get install --no-install-recommends postgresql-15-auto-failover");
        };
        let output = HaToolCommand::new(&program, &["--version"]).output()?;
        let version = output.lines().next().unwrap_or_default().trim().to_owned();
        // Stop the servers, because the pg_auto_failover keepers start them from now on.
        world.servers.iter().try_for_each(|server| server.run_init_script("stop"))?;
        // Delete the standbys' data, because `pg_autoctl` refuses to adopt a server that has run as a standby.
        world.servers[1..].iter().try_for_each(|server| fs::remove_dir_all(server.data()))?;
        let home = monitor_home(directory);
        let uri = format!("postgres://autoctl_node@{monitor_address}/pg_auto_failover?sslmode=prefer");
        let control = programs.postgres_binary("pg_ctl").display().to_string();
        let data = home.join("data");
        let shown = data.display().to_string();
        let (own, at) = (monitor_address.ip().to_string(), monitor_address.port().to_string());
        let common = ["--pgctl", &control, "--skip-pg-hba", "--no-ssl"];
        let location = ["--pgdata", &shown, "--pgport", &at, "--hostname", &own, "--listen", &own];
        world.registry.add_data(&data)?;
        make_home(&home)?;
        let create = call(&program, &[&["create", "monitor"][..], &location[..], &common[..]].concat(), &home);
        run_on(MONITOR_HOST, &mut || create.output().map(drop)).context("create the monitor")?;
        let file = data.join("pg_hba.conf");
        fs::write(&file, fs::read_to_string(&file)? + "host pg_auto_failover autoctl_node samenet trust\n")?;
        let times: &[(&str, u32)] = if is_tuned { &TUNED } else { &[] };
        let description = format!("{version}; {}; number_sync_standbys 1", describe_times(times));
        let times: String = times.iter().map(|(name, value)| format!("pgautofailover.{name} = {value}\n")).collect();
        let file = data.join("postgresql.conf");
        fs::write(&file, fs::read_to_string(&file)? + &times)?;
        let run = call(&program, &["run", "--pgdata", &shown], &home);
        let mut monitor = HaToolDaemonProcess::new("pg_autoctl", "monitor", run, directory);
        run_on(MONITOR_HOST, &mut || monitor.start(&world.registry))?;
        let mut keepers = Vec::new();
        for server in &world.servers {
            let PostgresServer { name, address, port, home, .. } = server;
            let (data, at, socket) =
                (server.data().display().to_string(), port.to_string(), home.display().to_string());
            let location = ["--pgdata", &data, "--pgport", &at, "--hostname", address, "--listen", address];
            let own = ["--pghost", &socket, "--name", name, "--monitor", &uri, "--run"];
            make_home(home)?;
            // The first call of `create postgres --run` sets the keeper up, and later ones only start it.
            let call =
                call(&program, &[&["create", "postgres"][..], &location[..], &common[..], &own[..]].concat(), home);
            keepers.push(HaToolDaemonProcess::new("pg_autoctl", name, call, directory));
        }
        let mut cluster = Self { keepers, monitor, world, program, uri, description };
        let done = cluster.start_all(run_on).await;
        with_logs(done, || cluster.log_tail())?;
        Ok(cluster)
    }

    /// Starts the keepers one by one, so that the node IDs follow the order of the servers. The first is the primary.
    async fn start_all(&mut self, run_on: RunOnHost<'_>) -> Result<()> {
        run_on(0, &mut || self.keepers[0].start(&self.world.registry))?;
        until(SETUP_TIMEOUT, "primary", async || self.world.servers[0].is_writable().await).await?;
        for host in 1..self.keepers.len() {
            run_on(host, &mut || self.keepers[host].start(&self.world.registry))?;
            until(SETUP_TIMEOUT, "standby", async || Ok(self.count_healthy_nodes()? > host)).await?;
        }
        Ok(())
    }

    /// Makes later starts of the keepers use the command of their systemd unit.
    pub fn use_unit_command(&mut self) {
        for (keeper, server) in self.keepers.iter_mut().zip(&self.world.servers) {
            let data = server.data().display().to_string();
            keeper.set_command(call(&self.program, &["run", "--pgdata", &data], &server.home));
        }
    }

    /// The number of nodes that are in a state that the monitor requires for a switchover.
    fn count_healthy_nodes(&self) -> Result<usize> {
        let sql = "SELECT count(*) FROM pgautofailover.node WHERE reportedstate = goalstate AND health = 1
            AND reportedstate IN ('primary', 'secondary')";
        let output = self.world.servers[0].postgres("psql", &["-X", "-A", "-t", "-d", &self.uri, "-c", sql])?;
        Ok(output.trim().parse()?)
    }
}

/// The directory of all of the monitor's files.
pub fn monitor_home(directory: &Path) -> PathBuf {
    directory.join("monitor")
}

/// Creates the directories for the files that pg_autoctl keeps outside the data directory.
fn make_home(home: &Path) -> Result<()> {
    for subdirectory in [home.to_owned(), home.join("run")] {
        fs::create_dir_all(&subdirectory)?;
        servers::chown_to_postgres(&subdirectory)?;
    }
    Ok(())
}

/// Builds a `pg_autoctl` command whose own files, and the PostgreSQL socket, go under `home`.
fn call(program: &Path, args: &[&str], home: &Path) -> HaToolCommand {
    let below = |subdirectory: &str| home.join(subdirectory).display().to_string();
    let socket = home.display().to_string();
    let call =
        HaToolCommand::new(program, args).with_env("PGHOST", socket.clone()).with_env("PG_REGRESS_SOCK_DIR", socket);
    let call = call.with_env("XDG_CONFIG_HOME", below("config")).with_env("XDG_DATA_HOME", below("share"));
    call.with_env("XDG_RUNTIME_DIR", below("run"))
}

impl FailoverTool for PgAutoFailoverDriver {
    fn description(&self) -> String {
        self.description.clone()
    }

    fn world(&self) -> &PostgresTestServers {
        &self.world
    }

    fn switch_over(&mut self, _old: usize, _new: usize) -> Result<()> {
        HaToolCommand::new(&self.program, &["perform", "switchover", "--monitor", &self.uri]).output().map(drop)
    }

    fn freeze_agent(&mut self, host: usize) {
        self.keepers[host].freeze();
    }

    fn kill_agent(&mut self, host: usize) {
        self.keepers[host].kill();
    }

    fn recover_host(&mut self, _event: OutageEvent, host: usize, _primary: usize) -> Result<()> {
        // The keeper starts, rewinds or re-clones its server automatically.
        self.keepers[host].start(&self.world.registry)
    }

    fn is_ready(&self, _primary: usize) -> Result<bool> {
        Ok(self.count_healthy_nodes()? == self.keepers.len())
    }

    fn log_tail(&self) -> String {
        let all = self.keepers.iter().chain([&self.monitor]).map(HaToolDaemonProcess::log_tail);
        format!("{}\n{}", all.collect::<Vec<_>>().join("\n"), self.world.log_tails())
    }
}
