//! Patroni with its default timeouts, and an etcd member with TLS on each host.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{PostgresServer, PostgresTestServers, servers::chown_to_postgres},
};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority},
    clock::SystemClock,
};
use serde_json::json;

use super::{
    cluster::{Daemon, LONG_VALIDITY, ManagedCluster, issue_certificate},
    hosts::{self, ALL_HOSTS, Hosts, MAX_CONNECTIONS, SmallDisk},
};
use crate::{
    installed,
    postgresql::{
        external_process::{HaToolCommand, HaToolDaemonProcess},
        patroni::{self, ETCD_CLIENT_PORT, ETCD_PEER_PORT, STARTUP_TIMEOUT},
        until, with_logs,
    },
};

/// The password of every etcd user. Authentication is enabled only while an agent is revoked.
const PASSWORD: &str = "measured";

pub struct PatroniCluster<'a> {
    // Fields are dropped in declaration order, so Patroni is killed before etcd and the PostgreSQL servers.
    agents: Vec<HaToolDaemonProcess>,
    etcd: Vec<HaToolDaemonProcess>,
    world: PostgresTestServers,
    disks: Vec<SmallDisk>,
    hosts: &'a Hosts,
    root: &'a Path,
    patronictl: PathBuf,
    version: String,
}

impl<'a> PatroniCluster<'a> {
    pub async fn start(
        hosts: &'a Hosts,
        world: PostgresTestServers,
        root: &'a Path,
        programs: &DatabaseBinaries,
    ) -> Result<Self> {
        let ([patroni_program, patronictl, etcd_program], version) = patroni::find_programs()?;
        installed::program("etcdctl").context("not installed: apt-get install etcd-client")?;
        world.servers.iter().try_for_each(|server| server.run_init_script("stop"))?;
        patroni::write_dynamic_configuration(&world.servers[0], &[], MAX_CONNECTIONS)?;
        let authority =
            CertificateAuthority::create(&root.join("ca"), &CaOptions::named("etcd".parse()?), &SystemClock::new())?;
        fs::write(root.join("ca.pem"), authority.certificate_pem())?;

        let (agents, etcd, disks) = Default::default();
        let mut cluster = Self { agents, etcd, world, disks, hosts, root, patronictl, version };
        for host in ALL_HOSTS {
            cluster.start_etcd(host, &etcd_program)?;
            cluster.configure_agent(host, &patroni_program, programs)?;
        }
        let started = cluster.start_agents().await;
        with_logs(started, || cluster.log_tail())?;
        Ok(cluster)
    }

    /// The path of one of a host's files.
    fn path(&self, host: usize, name: &str) -> PathBuf {
        self.world.servers[host].home.join(name)
    }

    fn start_etcd(&mut self, host: usize, program: &Path) -> Result<()> {
        let data = self.path(host, "etcd");
        self.disks.push(SmallDisk::mount(&data)?);
        chown_to_postgres(&data)?;
        self.replace_coordinator_certificate(host, LONG_VALIDITY)?;

        let members = ALL_HOSTS.map(|member| format!("etcd{member}={}", url(member, ETCD_PEER_PORT)));
        let arguments = [
            format!("--name=etcd{host}"),
            format!("--data-dir={}/data", data.display()),
            format!("--listen-client-urls={}", url(host, ETCD_CLIENT_PORT)),
            format!("--advertise-client-urls={}", url(host, ETCD_CLIENT_PORT)),
            format!("--listen-peer-urls={}", url(host, ETCD_PEER_PORT)),
            format!("--initial-advertise-peer-urls={}", url(host, ETCD_PEER_PORT)),
            format!("--initial-cluster={}", members.join(",")),
            format!("--cert-file={}", self.path(host, "cert.pem").display()),
            format!("--key-file={}", self.path(host, "key.pem").display()),
            format!("--peer-cert-file={}", self.path(host, "cert.pem").display()),
            format!("--peer-key-file={}", self.path(host, "key.pem").display()),
            format!("--peer-trusted-ca-file={}/ca.pem", self.root.display()),
        ];
        let command = HaToolCommand::new(program, &arguments.each_ref().map(String::as_str));
        self.etcd.push(HaToolDaemonProcess::new("etcd", &self.world.servers[host].name, command, self.root));
        self.start_daemon(Daemon::Coordinator(host))
    }

    fn configure_agent(&mut self, host: usize, program: &Path, programs: &DatabaseBinaries) -> Result<()> {
        let server = &self.world.servers[host];
        let members = ALL_HOSTS.map(|member| format!("{}:{ETCD_CLIENT_PORT}", hosts::address(member)));
        let etcd = json!({
            "hosts": members, "protocol": "https", "cacert": self.root.join("ca.pem"),
            "username": server.name, "password": PASSWORD,
        });
        let file = self.path(host, "patroni.yml");
        fs::write(&file, patroni::configuration(server, etcd, programs))?;

        let command = HaToolCommand::new(program, &[&file.display().to_string()]);
        self.agents.push(HaToolDaemonProcess::new("patroni", &server.name, command, self.root));
        Ok(())
    }

    /// The standbys start once the first agent holds the leader lock.
    async fn start_agents(&mut self) -> Result<()> {
        until(STARTUP_TIMEOUT, "etcd quorum", async || self.run_etcdctl("endpoint health").map(|_| true)).await?;
        for user in self.world.servers.iter().map(|server| server.name.as_str()).chain(["root"]) {
            self.run_etcdctl(&format!("user add {user}:{PASSWORD}"))?;
            self.run_etcdctl(&format!("user grant-role {user} root"))?;
        }

        self.start_daemon(Daemon::Agent(0))?;
        until(STARTUP_TIMEOUT, "primary", async || self.world.servers[0].is_writable().await).await?;
        (1..self.agents.len()).try_for_each(|host| self.start_daemon(Daemon::Agent(host)))
    }

    fn run_etcdctl(&self, arguments: &str) -> Result<String> {
        let endpoints = format!("--endpoints={}", ALL_HOSTS.map(|host| url(host, ETCD_CLIENT_PORT)).join(","));
        let authority = format!("--cacert={}/ca.pem", self.root.display());
        let arguments: Vec<&str> = arguments.split(' ').chain([endpoints.as_str(), authority.as_str()]).collect();
        HaToolCommand::new(Path::new("etcdctl"), &arguments).output()
    }

    fn run_patronictl(&self, command: &str) -> Result<()> {
        let file = self.path(0, "patroni.yml").display().to_string();
        HaToolCommand::new(&self.patronictl, &["-c", &file, command, "--wait"]).output().map(drop)
    }

    fn process(&mut self, daemon: Daemon) -> &mut HaToolDaemonProcess {
        match daemon {
            Daemon::Agent(host) => &mut self.agents[host],
            Daemon::Coordinator(host) => &mut self.etcd[host],
        }
    }
}

fn url(host: usize, port: u16) -> String {
    format!("https://{}:{port}", hosts::address(host))
}

impl ManagedCluster for PatroniCluster<'_> {
    fn description(&self) -> String {
        format!("{}; default timeouts; synchronous_mode quorum; three etcd members", self.version)
    }

    fn servers(&self) -> &[PostgresServer] {
        &self.world.servers
    }

    fn coordinator_disks(&self) -> &[SmallDisk] {
        &self.disks
    }

    fn agent_files(&self, host: usize) -> Vec<PathBuf> {
        vec![self.path(host, "patroni.yml")]
    }

    fn log_tail(&self) -> String {
        let daemons = self.agents.iter().chain(&self.etcd).map(HaToolDaemonProcess::log_tail);
        daemons.chain([self.world.log_tails()]).collect::<Vec<_>>().join("\n")
    }

    fn is_ready(&self, primary: usize) -> Result<bool> {
        Ok(patroni::all_health_checks_pass(&self.world.servers, primary)?
            && self.run_etcdctl("endpoint health").is_ok())
    }

    async fn prepare(&mut self, primary: usize) -> Result<()> {
        let members = self.run_etcdctl("member list")?;
        let member = members.lines().find(|line| line.contains(&url(primary, ETCD_PEER_PORT)));
        let (id, _) = member.and_then(|line| line.split_once(',')).context("the primary's host has no etcd member")?;
        self.run_etcdctl(&format!("move-leader {id}")).map(drop)
    }

    fn start_daemon(&mut self, daemon: Daemon) -> Result<()> {
        let (host, process) = match daemon {
            Daemon::Agent(host) => (host, &mut self.agents[host]),
            Daemon::Coordinator(host) => (host, &mut self.etcd[host]),
        };
        let registry = &self.world.registry;
        self.hosts.run_on(host, || process.start(registry))
    }

    async fn stop_daemon(&mut self, daemon: Daemon) {
        self.process(daemon).stop().await;
    }

    fn kill_daemon(&mut self, daemon: Daemon) {
        self.process(daemon).kill();
    }

    fn has_crashed(&mut self, daemon: Daemon) -> bool {
        self.process(daemon).has_crashed()
    }

    fn reload_agent(&self, host: usize) {
        self.agents[host].reload();
    }

    fn replace_coordinator_certificate(&self, host: usize, validity: Duration) -> Result<()> {
        // etcd reads these files for each new connection.
        let certificate = issue_certificate(&self.root.join("ca"), host, validity)?;
        fs::write(self.path(host, "key.pem"), certificate.key_pem().context("the certificate has no key")?)?;
        Ok(fs::write(self.path(host, "cert.pem"), certificate.certificate_pem())?)
    }

    fn revoke_agent(&self, host: usize) -> Result<()> {
        self.run_etcdctl(&format!("user revoke-role {} root", self.world.servers[host].name))?;
        self.run_etcdctl("auth enable").map(drop)
    }

    fn readmit_agent(&self, host: usize) -> Result<()> {
        self.run_etcdctl(&format!("auth disable --user=root:{PASSWORD}"))?;
        self.run_etcdctl(&format!("user grant-role {} root", self.world.servers[host].name)).map(drop)
    }

    fn pause(&self) -> Result<()> {
        self.run_patronictl("pause")
    }

    fn resume(&self) -> Result<()> {
        self.run_patronictl("resume")
    }

    fn remove(&self) -> Result<()> {
        // Only a paused Patroni leaves its server running when it stops.
        self.pause()
    }
}
