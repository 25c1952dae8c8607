//! The test environment: three coordinators, two virtual hosts with one agent each, and writing clients.
//!
//! Its helpers poll for conditions instead of sleeping for a fixed time. A service counts as moved only when the other
//! host acknowledges the clients' writes, regardless of what Baton reports.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_lab::{
    cluster::{BatonBinaries, OPERATOR, PORT, TestBatonCluster, TestClusterNetwork},
    namespaces::{
        LinuxNamespaceNetwork,
        network::{COORDINATORS, HOSTS, OUTSIDE, address},
    },
    processes::TestProcessRegistry,
    virtual_host::{self, VirtualHost},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{
    clients::WritingClients,
    group::{self, member},
    host,
    record::{self, PeriodAsPrimary},
    service::PackagedService,
};

/// Long enough for any wait on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);
const DELIVERY_CONFIG: &str = "[delivery]\nheartbeat_ms = 500\nunreachable_after_ms = 3000\n";
/// How many acknowledged writes to wait for before the service is moved again. They show that the service works. The
/// wait also gives the coordinators time to learn which host holds the lease.
const WRITES_BETWEEN: usize = 30;
/// How many lines of each log a failed test prints.
const LOG_TAIL_LINES: usize = 80;

/// Coordinators, virtual hosts and clients for one test. Kills all its processes on drop.
pub struct VirtualHostTestEnvironment {
    // Dropped in this order: the clients, the processes, the network, the files.
    pub clients: WritingClients,
    pub hosts: BTreeMap<&'static str, VirtualHost>,
    pub cluster: TestBatonCluster,
    _registry: TestProcessRegistry,
    pub network: LinuxNamespaceNetwork,
    root: PathBuf,
    _directory: tempfile::TempDir,
    /// The hosts that each service has run on, in order.
    host_history: BTreeMap<&'static str, Vec<&'static str>>,
}

impl VirtualHostTestEnvironment {
    /// Creates the test environment and boots its hosts. Returns `None` if this machine cannot run virtual hosts. The
    /// agents may start and stop `services`.
    pub fn build(services: &[&str]) -> Option<Self> {
        virtual_host::is_supported().then(|| Self::make(services).unwrap_or_else(|error| panic!("{error:#}")))
    }

    fn make(services: &[&str]) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let binaries = BatonBinaries::locate()?;
        let directory = tempfile::Builder::new().prefix("baton-lab-").tempdir()?;
        let root = directory.path().canonicalize()?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(&root)?;
        let network = LinuxNamespaceNetwork::create()?;
        let hosts_in_sequence = COORDINATORS.map(|node| (node, network.file(node))).into_iter();
        let files: BTreeMap<&str, PathBuf> = hosts_in_sequence.chain([(OPERATOR, network.file(OUTSIDE))]).collect();
        let enter = move |node: &str, program: &Path| {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={}", files[node].display())).arg("--").arg(program);
            command
        };
        let coordinators = COORDINATORS.map(|node| SocketAddr::from((address(node), PORT)));
        let cluster_network = TestClusterNetwork::new(coordinators, DELIVERY_CONFIG.to_owned(), enter);
        let cluster = TestBatonCluster::start_on(cluster_network, &registry, &root.join("baton"), binaries.clone())?;
        let mut hosts = BTreeMap::new();
        for name in HOSTS {
            let mut host = host::install(name, &network, &cluster, &binaries.agent, services)?;
            host.boot().with_context(|| format!("boot {name}"))?;
            hosts.insert(name, host);
        }
        let (clients, hosts_in_sequence) = (WritingClients::default(), BTreeMap::new());
        Ok(Self {
            clients,
            hosts,
            cluster,
            _registry: registry,
            network,
            root,
            _directory: directory,
            host_history: hosts_in_sequence,
        })
    }

    /// Runs the test, and prints the logs of all processes if it fails.
    pub fn run_scenario(mut self, scenario: impl FnOnce(&mut Self) -> Result<()>) {
        if let Err(error) = scenario(&mut self) {
            eprintln!("{}", self.collect_logs());
            panic!("{error:#}");
        }
    }

    /// Puts a service under Baton's control, starts it on the first host, and starts clients for both hosts.
    pub fn take_over(&mut self, service: &PackagedService) -> Result<()> {
        self.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
        // Installing its package may have started the service on both hosts, and a new group file stops nothing.
        self.hosts[HOSTS[1]].run(120, &["systemctl", "stop", service.unit])?;
        // Apply the group with automatic failover off, because the component is not running yet and would trigger a
        // failover.
        self.apply(service, "off")?;
        self.run_cli(&["run", service.name, "start", "--yes", "--reason", "the first day"])?;
        self.wait_until_stable(service, HOSTS[0])?;
        self.clients.start(&self.network, service)?;
        self.host_history.insert(service.name, vec![HOSTS[0]]);
        self.wait_for_more_writes(service)?;
        self.apply(service, "on")
    }

    /// Applies the service's group. `mode` is the automatic failover mode.
    pub fn apply(&self, service: &PackagedService, mode: &str) -> Result<()> {
        let file = group::write(&self.root.join("files"), service, mode)?;
        self.run_cli(&["apply", &file.display().to_string(), "--reason", "a test"])
    }

    /// Runs a `baton` command that must succeed.
    pub fn run_cli(&self, args: &[&str]) -> Result<()> {
        let output = self.cluster.baton(args)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ensure!(output.status.success(), "baton {}: {}{}", args.join(" "), text(&output.stdout), text(&output.stderr));
        Ok(())
    }

    /// Runs a command on a host, as its administrator would. It must succeed.
    pub fn run_on_host(&self, host: &str, args: &[&str]) -> Result<String> {
        self.hosts[host].run(120, args).with_context(|| format!("on {host}"))
    }

    /// Cuts a host's power. The network is cut first, so that its last messages are not delivered.
    pub fn cut_power(&mut self, host: &str) -> Result<()> {
        self.network.unplug(host)?;
        self.hosts.get_mut(host).context("unknown test host")?.cut_power();
        Ok(())
    }

    /// Boots a host, and waits until every enabled systemd unit has started or failed.
    pub fn restore_power(&mut self, host: &str) -> Result<()> {
        self.network.heal()?;
        self.hosts.get_mut(host).context("unknown test host")?.boot()?;
        poll_until(TIMEOUT, &format!("end of the boot of {host}"), || {
            // The boot is complete when systemd has no pending jobs.
            let pending_jobs = self.run_on_host(host, &["systemctl", "list-jobs", "--no-legend"])?;
            ensure!(pending_jobs.trim().is_empty() || pending_jobs.contains("No jobs"), "{pending_jobs}");
            Ok(())
        })
    }

    /// Returns the host on which a service runs.
    pub fn current_host(&self, service: &PackagedService) -> &'static str {
        self.host_history
            .get(service.name)
            .and_then(|hosts_in_sequence| hosts_in_sequence.last().copied())
            .expect("take_over was called for the service")
    }

    /// Returns the host on which the service does not run.
    pub fn other_host(&self, service: &PackagedService) -> &'static str {
        if self.current_host(service) == HOSTS[0] { HOSTS[1] } else { HOSTS[0] }
    }

    /// Waits until the other host has acknowledged a write, after a move has begun.
    pub fn wait_until_moved(&mut self, service: &PackagedService) -> Result<()> {
        let to = self.other_host(service);
        let is_there = |periods: &[PeriodAsPrimary]| periods.last().is_some_and(|period| period.host == to);
        self.wait_for_writes(service, &format!("write to {} accepted by {to}", service.name), is_there)?;
        self.host_history.entry(service.name).or_default().push(to);
        Ok(())
    }

    /// Waits until the group is healthy, rearms automatic failover, and checks all acknowledged writes.
    pub fn wait_until_healthy(&self, service: &PackagedService) -> Result<()> {
        self.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
        let status = self.wait_until_stable(service, self.current_host(service))?;
        if status["automatic"]["limited"].is_object() {
            self.run_cli(&["auto", "rearm", service.name, "--reason", "the next one"])?;
        }
        self.wait_for_more_writes(service)
    }

    /// Waits until no run is open, and the service is reported healthy on this host and stopped on the other.
    fn wait_until_stable(&self, service: &PackagedService, node: &str) -> Result<Value> {
        poll_until(TIMEOUT, &format!("settled {}", service.name), || {
            let status = self.cluster.json(&["status", service.name])?;
            let components = status["components"].as_array().context("a group has components")?;
            let is_right = |component: &Value| {
                component["health"] == if component["host"] == node { "healthy" } else { "stopped" }
            };
            let is_held = !status["lease"]["holders"][node].is_null();
            let settled = status["open_run"].is_null() && status["primary"] == member(node) && is_held;
            ensure!(settled && components.iter().all(is_right), "{status}");
            Ok(status)
        })
    }

    /// Waits until the service's host has acknowledged more writes. Fails if another host acknowledges one meanwhile.
    fn wait_for_more_writes(&self, service: &PackagedService) -> Result<()> {
        let count = |periods: &[PeriodAsPrimary]| periods.iter().map(|period| period.writes).sum::<usize>();
        let enough = count(&self.primary_periods(service)?) + WRITES_BETWEEN;
        let periods =
            self.wait_for_writes(service, &format!("more writes to {}", service.name), |now| count(now) >= enough)?;
        let hosts: Vec<&str> = periods.iter().map(|period| period.host).collect();
        let hosts_in_sequence = &self.host_history[service.name];
        ensure!(
            hosts == *hosts_in_sequence,
            "{} should have run on {hosts_in_sequence:?} in that order, but writes were accepted by {periods:?}",
            service.name
        );
        Ok(())
    }

    /// Waits until the acknowledged writes satisfy a condition. Fails immediately on split brain.
    fn wait_for_writes(
        &self,
        service: &PackagedService,
        description: &str,
        condition: impl Fn(&[PeriodAsPrimary]) -> bool,
    ) -> Result<Vec<PeriodAsPrimary>> {
        poll_until(TIMEOUT, description, || match self.primary_periods(service) {
            Ok(periods) => {
                ensure!(condition(&periods), "writes were accepted by {periods:?}");
                Ok(Ok(periods))
            }
            Err(error) => Ok(Err(error)),
        })?
    }

    /// Returns the successive periods in which each host accepted the service's writes. Fails on split brain.
    pub fn primary_periods(&self, service: &PackagedService) -> Result<Vec<PeriodAsPrimary>> {
        record::primary_periods(service.name, &self.clients.writes()).map_err(|error| anyhow!(error))
    }

    /// The logs of all processes, for a failed test.
    fn collect_logs(&self) -> String {
        let end = |path: &Path| {
            let bytes = fs::read(path).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            let lines: Vec<&str> = text.lines().collect();
            lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
        };
        let mut text = format!("damage: {}\n", self.network.describe_faults());
        for number in 0..self.cluster.coordinator_count() {
            text += &format!("--- coordinator {}\n{}\n", number + 1, end(self.cluster.coordinator_log(number)));
        }
        for (name, host) in &self.hosts {
            text += &format!("--- {name}: agent\n{}\n", end(&host.path(host::LOG)));
            text += &format!("--- {name}: journal\n{}\n", host.journal());
        }
        text
    }
}
