//! pg_auto_failover with its default timeouts. An agent is a keeper, and every coordinator is the one monitor.
//!
//! The unit from `pg_autoctl show systemd` has the default `KillMode=control-group`, and PostgreSQL runs inside it. When
//! the unit stops or its main process dies, all its processes get SIGTERM. Here, those are all processes of the host.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    slice,
    time::Duration,
};

use anyhow::{Result, bail};
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{PostgresServer, PostgresTestServers},
};
use rustix::process::Signal;

use super::{
    cluster::{Daemon, ManagedCluster},
    hosts::{self, Hosts, SmallDisk},
};
use crate::postgresql::{
    auto_failover::{MONITOR_HOST, PgAutoFailoverDriver, monitor_home},
    compared_tool::FailoverTool as _,
    external_process::{HaToolDaemonProcess, STOP_TIMEOUT},
};

const MONITOR_PORT: u16 = 5432;
const UNSUPPORTED: &str = "the benchmark does not have this fault for pg_auto_failover";

pub struct PgAutoFailoverCluster<'a> {
    driver: PgAutoFailoverDriver,
    disk: SmallDisk,
    hosts: &'a Hosts,
}

impl<'a> PgAutoFailoverCluster<'a> {
    pub async fn start(
        hosts: &'a Hosts,
        world: PostgresTestServers,
        root: &Path,
        programs: &DatabaseBinaries,
    ) -> Result<Self> {
        let disk = SmallDisk::mount(&monitor_home(root))?;
        let monitor = SocketAddr::from((hosts::address(MONITOR_HOST), MONITOR_PORT));
        let mut driver = PgAutoFailoverDriver::start_on(
            &|host, action| hosts.run_on(host, action),
            monitor,
            world,
            root,
            programs,
            false,
        )
        .await?;
        driver.use_unit_command();
        Ok(Self { driver, disk, hosts })
    }

    fn process(&mut self, daemon: Daemon) -> &mut HaToolDaemonProcess {
        match daemon {
            Daemon::Agent(host) => &mut self.driver.keepers[host],
            Daemon::Coordinator(_) => &mut self.driver.monitor,
        }
    }
}

fn host_of(daemon: Daemon) -> usize {
    match daemon {
        Daemon::Agent(host) => host,
        Daemon::Coordinator(_) => MONITOR_HOST,
    }
}

impl ManagedCluster for PgAutoFailoverCluster<'_> {
    fn description(&self) -> String {
        format!("{}; one monitor on a fourth host", self.driver.description())
    }

    fn servers(&self) -> &[PostgresServer] {
        &self.driver.world.servers
    }

    fn coordinator_disks(&self) -> &[SmallDisk] {
        slice::from_ref(&self.disk)
    }

    fn log_tail(&self) -> String {
        self.driver.log_tail()
    }

    fn is_ready(&self, primary: usize) -> Result<bool> {
        self.driver.is_ready(primary)
    }

    async fn prepare(&mut self, _primary: usize) -> Result<()> {
        // The monitor's `startup_grace_period` is shorter than the observation after a fault.
        Ok(())
    }

    fn start_daemon(&mut self, daemon: Daemon) -> Result<()> {
        if self.process(daemon).is_running() {
            return Ok(());
        }

        // systemd starts a unit again only when its previous processes have exited.
        self.hosts.stop_all(host_of(daemon), STOP_TIMEOUT)?;
        let PgAutoFailoverDriver { keepers, monitor, world, .. } = &mut self.driver;
        self.hosts.run_on(host_of(daemon), || match daemon {
            Daemon::Agent(host) => keepers[host].start(&world.registry),
            Daemon::Coordinator(_) => monitor.start(&world.registry),
        })
    }

    async fn stop_daemon(&mut self, daemon: Daemon) {
        self.hosts.signal_all(host_of(daemon), Signal::TERM);
        self.process(daemon).stop().await;
    }

    fn kill_daemon(&mut self, daemon: Daemon) {
        self.process(daemon).kill_main_process();
        self.hosts.signal_all(host_of(daemon), Signal::TERM);
    }

    fn has_crashed(&mut self, daemon: Daemon) -> bool {
        self.process(daemon).has_crashed()
    }

    // Only the faults that `Setup::supports` excludes need the remaining methods.

    fn agent_files(&self, _host: usize) -> Vec<PathBuf> {
        Vec::new()
    }

    fn reload_agent(&self, _host: usize) {}

    fn replace_coordinator_certificate(&self, _host: usize, _validity: Duration) -> Result<()> {
        bail!(UNSUPPORTED)
    }

    fn revoke_agent(&self, _host: usize) -> Result<()> {
        bail!(UNSUPPORTED)
    }

    fn readmit_agent(&self, _host: usize) -> Result<()> {
        bail!(UNSUPPORTED)
    }

    fn pause(&self) -> Result<()> {
        bail!(UNSUPPORTED)
    }

    fn resume(&self) -> Result<()> {
        bail!(UNSUPPORTED)
    }

    fn remove(&self) -> Result<()> {
        bail!(UNSUPPORTED)
    }
}
