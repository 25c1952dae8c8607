//! Baton with a coordinator on each host. The group file overrides no timeout.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_lab::{
    cluster::{PORT, TestClusterNetwork},
    postgresql::{NAME, PostgresServer, PostgresTestServers},
    virtual_host::VirtualHost,
};
use rustix::process::Signal;
use serde_json::Value;

use super::{
    RECOVERY_TIMEOUT, Setup,
    cluster::{Daemon, ManagedCluster, issue_certificate},
    debian,
    hosts::{self, ALL_HOSTS, Hosts, SmallDisk, VIRTUAL_IP},
    pgbouncer::PgBouncer,
};
use crate::postgresql::{
    baton::{BatonBenchmarkDriver, run_command, unix_ms},
    compared_tool::FailoverTool as _,
    external_process::in_own_session,
    scenario::Timing,
    until,
};

/// A second more than the product's `grace` and `cooldown`, during which no failover starts.
const GRACE_MS: u64 = 11_000;
const COOLDOWN_MS: u64 = 31_000;

pub struct BatonCluster {
    /// The hosts on which systemd runs the server and the agent.
    systemd_hosts: Vec<VirtualHost>,
    pgbouncer: Option<PgBouncer>,
    driver: BatonBenchmarkDriver,
    disks: Vec<SmallDisk>,
    setup: Setup,
    /// When the group was applied or the leadership last moved.
    changed: Instant,
}

impl BatonCluster {
    pub(super) async fn start(hosts: &Hosts, world: PostgresTestServers, root: &Path, setup: Setup) -> Result<Self> {
        let mount = |host: usize| SmallDisk::mount(&root.join(format!("baton/c{}/data", host + 1)));
        let disks = ALL_HOSTS.into_iter().map(mount).collect::<Result<_>>()?;
        let driver = BatonBenchmarkDriver::install_on(build_network(hosts), world, root, Timing::Standard)?;
        let mut baton =
            Self { systemd_hosts: Vec::new(), pgbouncer: None, driver, disks, setup, changed: Instant::now() };

        let lab = &mut baton.driver.lab;
        match setup {
            Setup::BatonBare => lab.group_file.write(&lab.world.minimal_group_text())?,
            Setup::BatonPgbouncer => baton.pgbouncer = Some(PgBouncer::install(lab, &root.join("pgbouncer"))?),
            Setup::BatonDebianPair => baton.systemd_hosts = debian::move_to_systemd(lab, hosts, root).await?,
            Setup::Baton | Setup::BatonVirtualIp | Setup::BatonPair | Setup::Patroni | Setup::PgAutoFailover => {}
        }
        baton.driver.apply()?;
        if setup == Setup::BatonVirtualIp {
            baton.add_virtual_ip().await?;
        }
        Ok(Self { changed: Instant::now(), ..baton })
    }

    async fn add_virtual_ip(&self) -> Result<()> {
        for host in ALL_HOSTS {
            hosts::append_line(&self.agent_path(host, "policy.toml"), &format!("virtual_ips = [\"{VIRTUAL_IP}\"]"))?;
            self.reload_agent(host);
        }
        super::wait_until_healthy(self).await?;

        self.driver.lab.group_file.add_product("virtual-ip@1")?;
        self.driver.lab.group_file.merge(&format!("vars: {{ virtual_ip: {VIRTUAL_IP}/24 }}"))?;
        self.driver.apply()?;
        // The command is refused while a repair runs.
        let assign = async || self.run(&["run", NAME, "restore-virtual-ip", "--yes"]).map(|()| true);
        until(RECOVERY_TIMEOUT, "virtual IP", assign).await
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        run_command(&self.driver.lab, &[arguments, &["--reason", "measured"]].concat())
    }

    fn agent_path(&self, host: usize, name: &str) -> PathBuf {
        self.driver.lab.cluster.agent_directory(&host_name(host)).join(name)
    }

    fn authority(&self) -> PathBuf {
        self.driver.lab.cluster.directory().join("ca")
    }
}

fn host_name(host: usize) -> String {
    format!("pg{}", host + 1)
}

/// Runs c1 and pg1 on the first host, and so on. The CLI and PgBouncer's agent stay with the client.
fn build_network(hosts: &Hosts) -> TestClusterNetwork {
    let namespaces = ALL_HOSTS.map(|host| hosts.namespace(host));
    let addresses = ALL_HOSTS.map(|host| SocketAddr::from((hosts::address(host), PORT)));
    TestClusterNetwork::new(addresses, String::new(), move |node, program| {
        let host = ALL_HOSTS.into_iter().find(|host| node.ends_with(&(host + 1).to_string()));
        let Some(host) = host else { return Command::new(program) };
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", namespaces[host].display())).arg(program);
        in_own_session(command)
    })
}

impl ManagedCluster for BatonCluster {
    fn description(&self) -> String {
        self.driver.description()
    }

    fn servers(&self) -> &[PostgresServer] {
        &self.driver.lab.world.servers
    }

    fn coordinator_disks(&self) -> &[SmallDisk] {
        &self.disks
    }

    fn agent_files(&self, host: usize) -> Vec<PathBuf> {
        vec![self.agent_path(host, "agent.toml"), self.agent_path(host, "policy.toml")]
    }

    fn log_tail(&self) -> String {
        self.systemd_hosts.iter().map(VirtualHost::journal).chain([self.driver.log_tail()]).collect()
    }

    fn is_ready(&self, primary: usize) -> Result<bool> {
        let names: Vec<&str> = self.servers().iter().map(|server| server.name.as_str()).collect();
        self.driver.lab.cluster.wait_for_agents(&names, Duration::from_secs(1))?;
        Ok(self.setup == Setup::BatonBare || self.driver.is_ready(primary)?)
    }

    async fn prepare(&mut self, primary: usize) -> Result<()> {
        if self.driver.lab.cluster.wait_for_leader(RECOVERY_TIMEOUT)? != primary {
            run_command(&self.driver.lab, &["cluster", "transfer", "--to", &format!("c{}", primary + 1)])?;
            self.changed = Instant::now();
        }

        let armed_after = |run: &Value| {
            Some(run["ended"].as_u64()? + if run["runbook"] == "failover" { COOLDOWN_MS } else { GRACE_MS })
        };
        let armed = self.driver.runs()?.iter().filter_map(armed_after).fold(unix_ms(self.changed) + GRACE_MS, u64::max);
        self.supervise_for(Duration::from_millis(armed.saturating_sub(unix_ms(Instant::now())))).await
    }

    fn start_daemon(&mut self, daemon: Daemon) -> Result<()> {
        let lab = &mut self.driver.lab;
        match daemon {
            Daemon::Agent(host) => lab.cluster.start_agent(&lab.world.registry, &host_name(host)),
            Daemon::Coordinator(host) => lab.cluster.start_coordinator(&lab.world.registry, host),
        }
    }

    async fn stop_daemon(&mut self, daemon: Daemon) {
        match daemon {
            Daemon::Agent(host) => self.driver.lab.cluster.stop_agent(&host_name(host)).await,
            Daemon::Coordinator(host) => self.driver.lab.cluster.stop_coordinator(host).await,
        };
    }

    fn kill_daemon(&mut self, daemon: Daemon) {
        match daemon {
            Daemon::Agent(host) => self.driver.lab.cluster.kill_agent(&host_name(host)),
            Daemon::Coordinator(host) => self.driver.lab.cluster.kill_coordinator(host),
        }
    }

    fn has_crashed(&mut self, daemon: Daemon) -> bool {
        match daemon {
            Daemon::Agent(host) => self.driver.lab.cluster.agent_exit_status(&host_name(host)).is_some(),
            Daemon::Coordinator(host) => self.driver.lab.cluster.coordinator_exit_status(host).is_some(),
        }
    }

    fn reload_agent(&self, host: usize) {
        self.driver.lab.cluster.signal_agent(&host_name(host), Signal::HUP);
    }

    fn replace_coordinator_certificate(&self, host: usize, validity: Duration) -> Result<()> {
        let cluster = &self.driver.lab.cluster;
        issue_certificate(&self.authority(), host, validity)?
            .replace(&cluster.coordinator_directory(host).join("identity"))?;
        cluster.signal_coordinator(host, Signal::HUP);
        Ok(())
    }

    fn revoke_agent(&self, host: usize) -> Result<()> {
        self.run(&["revoke", &format!("agent/{}", host_name(host))])
    }

    fn readmit_agent(&self, host: usize) -> Result<()> {
        let authority = format!("--ca={}", self.authority().display());
        let identity = format!("--out={}", self.agent_path(host, "identity").display());
        run_command(&self.driver.lab, &["ca", "agent", &host_name(host), "--replace", &authority, &identity])?;
        self.reload_agent(host);
        Ok(())
    }

    fn pause(&self) -> Result<()> {
        self.run(&["auto", "pause", NAME])
    }

    fn resume(&self) -> Result<()> {
        self.run(&["auto", "resume", NAME])
    }

    fn remove(&self) -> Result<()> {
        self.run(&["remove", NAME, "--yes"])
    }

    fn switch_over(&mut self, old: usize) -> Result<()> {
        let new = (old + 1) % self.servers().len();
        self.driver.switch_over(old, new)
    }

    fn boot(&mut self, host: usize) -> Result<()> {
        let Some(machine) = self.systemd_hosts.get_mut(host) else { return self.start_daemon(Daemon::Agent(host)) };
        machine.cut_power();
        machine.boot()
    }

    fn pooler(&self) -> Option<PostgresServer> {
        self.pgbouncer.as_ref().map(|pgbouncer| pgbouncer.endpoint.clone())
    }

    fn endpoints(&self) -> Vec<PostgresServer> {
        let mut endpoints = self.servers().to_vec();
        if self.setup == Setup::BatonVirtualIp {
            endpoints.truncate(1);
            endpoints[0].address = VIRTUAL_IP.to_string();
        }
        endpoints
    }

    fn step_timings(&self, origin: Instant) -> Option<String> {
        self.driver.step_timings(origin..Instant::now())
    }
}
