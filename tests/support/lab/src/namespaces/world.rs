//! Builds the network namespace test environment. It runs Baton's release binaries, each in its own namespace. One
//! failover group manages a test service that may run only on the primary, and clients write to that service. The code
//! calls the service the component.
//!
//! The helpers wait for conditions, never for fixed durations. Where possible, they read results from the service's own
//! activity log rather than from Baton.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{
    cluster::{BatonBinaries, OPERATOR, PORT, TestAgentConfig, TestBatonCluster, TestClusterNetwork},
    processes::{ProcessInfo, TestProcessRegistry, signal},
};

use super::{
    checker::{self, SplitBrainCheckSummary, TestServiceActivePeriod},
    clients::ContinuousWriteClients,
    clocks::{FakeClocks, FaketimeCleanupGuard},
    component, group,
    network::{COORDINATORS, EXTRA_COORDINATORS, HOSTS, LinuxNamespaceNetwork, OUTSIDE, address},
    watchdog::SimulatedWatchdog,
};

/// Timeout for any wait, long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The test service counts as active if it has written to its activity log within this time.
const ACTIVE_WINDOW: Duration = Duration::from_millis(100);

/// Default coordinator timings. Tests can override them.
pub const DEFAULT_TIMINGS: &str = "[raft]\nheartbeat_ms = 100\nelection_min_ms = 400\nelection_max_ms = 800\n\n\
                    [delivery]\nheartbeat_ms = 300\nunreachable_after_ms = 1000\n";

#[derive(Debug, Clone, Default)]
pub struct NamespaceLabOptions {
    pub pace: group::GroupFailoverTimings,
    /// TOML tables for the coordinator configuration. Defaults to [`DEFAULT_TIMINGS`].
    pub times: Option<String>,
    /// The path of libfaketime. If set, every agent and coordinator loads it, so that a test can set their wall clocks
    /// with [`NetworkNamespaceLab::set_clock`].
    pub clocks: Option<PathBuf>,
    /// Whether each host has a watchdog, which its agent must feed.
    pub watchdogs: bool,
}

/// The running network namespace test environment. Dropping it kills all processes that it started.
pub struct NetworkNamespaceLab {
    // The fields are declared in drop order: first the clients, then the processes, the network and the files.
    pub clients: ContinuousWriteClients,
    pub cluster: TestBatonCluster,
    pub watchdogs: BTreeMap<&'static str, SimulatedWatchdog>,
    pub registry: TestProcessRegistry,
    pub network: LinuxNamespaceNetwork,
    clocks: Option<FakeClocks>,
    _leftovers: FaketimeCleanupGuard,
    records: Mutex<[component::ActivityLogReader; HOSTS.len()]>,
    helper: PathBuf,
    root: PathBuf,
    _directory: tempfile::TempDir,
}

impl NetworkNamespaceLab {
    /// Builds the test environment, and returns once the test service is active on h1. `helper` is the path of the
    /// `baton-lab` binary.
    pub fn build(helper: PathBuf, binaries: BatonBinaries, options: &NamespaceLabOptions) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::Builder::new().prefix("baton-lab-").tempdir()?;
        let root = directory.path().canonicalize()?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(&root)?;
        let network = LinuxNamespaceNetwork::create()?;
        let files: BTreeMap<String, PathBuf> = COORDINATORS
            .iter()
            .chain(&EXTRA_COORDINATORS)
            .chain(&HOSTS)
            .map(|dir| ((*dir).to_owned(), network.file(dir)))
            .chain([(OPERATOR.to_owned(), network.file(OUTSIDE))])
            .collect();
        let clocks = options.clocks.clone().map(|library| FakeClocks::new(library, root.clone()));
        let node_clocks = clocks.clone();
        let enter = move |dir: &str, program: &Path| {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={}", files[dir].display())).arg("--").arg(program);
            if let Some(clocks) = node_clocks.as_ref().filter(|_| dir != OPERATOR) {
                clocks.apply(dir, &mut command);
            }
            command
        };
        if let Some(clocks) = &clocks {
            COORDINATORS.iter().chain(&HOSTS).try_for_each(|dir| clocks.set(dir, "+0"))?;
        }
        let at = |dir: &str| SocketAddr::from((address(dir), PORT));
        let ground = TestClusterNetwork::new(
            COORDINATORS.map(at),
            options.times.clone().unwrap_or_else(|| DEFAULT_TIMINGS.to_owned()),
            enter,
        )
        .with_extra_coordinators(EXTRA_COORDINATORS.map(at).to_vec());
        let cluster = TestBatonCluster::start_on(ground, &registry, &root.join("baton"), binaries)?;
        let clients = ContinuousWriteClients::start(&network)?;
        let watchdogs = BTreeMap::new();
        let records = Mutex::new(HOSTS.map(|host| component::ActivityLogReader::new(root.join(host), host)));
        let mut world = Self {
            clients,
            cluster,
            watchdogs,
            registry,
            network,
            clocks,
            _leftovers: FaketimeCleanupGuard,
            records,
            helper,
            root,
            _directory: directory,
        };
        for host in HOSTS {
            let dir = world.component_dir(host);
            fs::create_dir_all(&dir)?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
            let policy = format!("programs = ['/bin/sh', '{}']\n", world.helper.display());
            let mut tables = String::from("[watchdog]\nmode = \"off\"\n");
            if options.watchdogs {
                let device = dir.join("watchdog");
                let watchdog = SimulatedWatchdog::start(&device, group::STOP_WITHIN, world.network.processes(host))?;
                world.watchdogs.insert(host, watchdog);
                tables = format!("[watchdog]\ndevice = \"{}\"\nmode = \"required\"\n", device.display());
            }
            let setting = TestAgentConfig { policy, extra_tables: tables, ..TestAgentConfig::default() };
            world.cluster.add_agent(&world.registry, host, &setting)?;
        }
        world.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT)?;
        // Start with automatic failover off. The test service is not running yet, and Baton would treat that as a
        // failure of the primary.
        world.apply(&options.pace, "off")?;
        world.run("start", &[])?;
        world.until_active("h1")?;
        until("the component to be reported healthy", || {
            let status = world.status()?;
            let mut components = status["components"].as_array().into_iter().flatten();
            ensure!(components.any(|entry| entry["host"] == "h1" && entry["health"] == "healthy"), "{status}");
            Ok(())
        })?;
        world.apply(&options.pace, "on")?;
        Ok(world)
    }

    fn apply(&self, pace: &group::GroupFailoverTimings, automatic: &str) -> Result<()> {
        let files = self.root.join("files");
        group::write(&files, &self.root, &self.helper, pace, automatic)?;
        self.run_baton(&["apply", &files.join("group.yaml").display().to_string(), "--reason", "the first day"])
    }

    /// Starts a coordinator on its own address, not yet part of a cluster. Returns its index.
    pub fn add_coordinator(&mut self) -> Result<usize> {
        let later = self.cluster.coordinator_count() - COORDINATORS.len();
        let node = EXTRA_COORDINATORS.get(later).copied().context("no free namespace for another coordinator")?;
        self.network.add_node(node)?;
        self.cluster.add_coordinator(&self.registry)
    }

    /// Returns the test service's directory on a host.
    pub fn component_dir(&self, host: &str) -> PathBuf {
        self.root.join(host)
    }

    /// Sets the wall clock of an agent or coordinator ahead of or behind the real clock. `offset` is in seconds, such
    /// as `+3600`, `-3600` or `+0`.
    pub fn set_clock(&self, node: &str, offset: &str) -> Result<()> {
        self.clocks.as_ref().context("the lab was built without adjustable clocks")?.set(node, offset)
    }

    /// Runs a runbook to completion and fails unless it succeeds.
    pub fn run(&self, runbook: &str, extra: &[&str]) -> Result<()> {
        let mut args = vec!["run", group::GROUP, runbook, "--yes", "--reason", "a test"];
        args.extend(extra);
        self.run_baton(&args)
    }

    /// Runs a `baton` command that must succeed.
    pub fn run_baton(&self, args: &[&str]) -> Result<()> {
        let output = self.cluster.baton(args)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ensure!(output.status.success(), "baton {}: {}{}", args.join(" "), text(&output.stdout), text(&output.stderr));
        Ok(())
    }

    /// Returns the output of `baton status` for the group. Tests use it in failure messages, and to check state that
    /// the activity logs cannot show.
    pub fn status(&self) -> Result<Value> {
        self.cluster.json(&["status", group::GROUP])
    }

    /// Returns the periods in which the test service was active, according to its activity logs.
    pub fn active_periods(&self) -> Vec<TestServiceActivePeriod> {
        let mut records = self.records.lock().unwrap_or_else(PoisonError::into_inner);
        records.iter_mut().flat_map(component::ActivityLogReader::run_periods).collect()
    }

    /// Returns the instances of the test service that are active now, including manually started ones.
    pub fn active(&self) -> Vec<TestServiceActivePeriod> {
        // Read the clock before the activity logs. Reading the logs can be slow, and a later timestamp would make an
        // active service look idle.
        let now = component::now_ns();
        let mut periods = self.active_periods();
        periods.retain(|entry| Duration::from_nanos(now.saturating_sub(entry.last_ns)) < ACTIVE_WINDOW);
        periods
    }

    /// Returns the highest epoch with which the test service has been started.
    pub fn epoch(&self) -> u64 {
        self.active_periods().iter().map(|entry| entry.epoch).max().unwrap_or(0)
    }

    /// Polls `check` until it succeeds. On timeout, the error includes the network faults and group status. These
    /// diagnostics are collected only on timeout, because collecting them spawns a process.
    fn until<T>(&self, description: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
        until(description, check).map_err(|error| error.context(self.diagnostics()))
    }

    /// Waits until the test service is active on this host and nowhere else, in the newest epoch. Returns the epoch.
    pub fn until_active(&self, host: &str) -> Result<u64> {
        self.until(&format!("{host} active"), || match self.active().as_slice() {
            [entry] if entry.host == host && entry.epoch == self.epoch() => Ok(entry.epoch),
            other => bail!("active: {other:?}"),
        })
    }

    /// Waits until the test service is active on this host, in an epoch newer than `epoch`.
    pub fn until_taken_over(&self, host: &str, epoch: u64) -> Result<u64> {
        self.until(&format!("{host} active in an epoch after {epoch}"), || {
            let active = self.active();
            let found = active.iter().find(|entry| entry.host == host && entry.epoch > epoch);
            found.map(|entry| entry.epoch).ok_or_else(|| anyhow!("active: {active:?}"))
        })
    }

    /// Waits until `host` has acknowledged `extra` more writes in this epoch.
    pub fn until_acknowledged(&self, host: &str, epoch: u64, extra: usize) -> Result<()> {
        let started = self.clients.count_acks(host, epoch);
        self.until(&format!("{extra} more writes acknowledged by {host} in epoch {epoch}"), || {
            let taken = self.clients.count_acks(host, epoch) - started;
            ensure!(taken >= extra, "{taken} writes acknowledged; active: {:?}", self.active());
            Ok(())
        })
    }

    /// Waits until `host` has served client writes for the duration `span`, measured by the writes' timestamps. Returns
    /// the longest gap between two acknowledgements. Fails if any write in that time was acknowledged by another host,
    /// or in an epoch other than `epoch`.
    pub fn until_served(&self, host: &str, epoch: u64, span: Duration) -> Result<Duration> {
        let started_ns = component::now_ns();
        let acks = self.until(&format!("writes acknowledged by {host} in epoch {epoch} for {span:?}"), || {
            let acks = self.clients.acks_since(started_ns);
            let last_ns = acks.last().map_or(started_ns, |ack| ack.at_ns);
            let so_far = Duration::from_nanos(last_ns - started_ns);
            ensure!(so_far >= span, "served for only {so_far:?}; active: {:?}", self.active());
            Ok(acks)
        })?;
        if let Some(foreign) = acks.iter().find(|ack| ack.host != host || ack.epoch != epoch) {
            bail!("a write was acknowledged by another host or epoch: {foreign:?}; {}", self.diagnostics());
        }
        let mut at: Vec<u64> = acks.iter().map(|ack| ack.at_ns).collect();
        at.sort_unstable();
        let pauses = at.windows(2).map(|pair| pair[1] - pair[0]);
        Ok(Duration::from_nanos(pauses.max().unwrap_or(0).max(at[0] - started_ns)))
    }

    /// Returns how often the `note` runbook has run on a host, by counting the lines that it appended to its file.
    pub fn notes(&self, host: &str) -> usize {
        fs::read_to_string(self.component_dir(host).join("notes")).unwrap_or_default().lines().count()
    }

    /// Waits until exactly these coordinators have a session with a host's agent.
    pub fn until_reached_by(&self, host: &str, coordinators: &[&str]) -> Result<()> {
        until(&format!("{host} reached by {coordinators:?}"), || {
            let hosts = self.cluster.json(&["hosts"])?;
            let view = hosts.as_array().into_iter().flatten().find(|view| view["name"] == host);
            let mut by: Vec<&str> = view
                .iter()
                .flat_map(|view| view["reached_by"].as_array())
                .flatten()
                .filter_map(Value::as_str)
                .collect();
            by.sort_unstable();
            ensure!(by == coordinators, "the host is connected to {by:?}");
            Ok(())
        })
    }

    /// The name of the current leader.
    pub fn leader(&self) -> Result<&'static str> {
        let leader = self.cluster.wait_for_leader(WAIT_TIMEOUT)?;
        COORDINATORS
            .iter()
            .chain(&EXTRA_COORDINATORS)
            .nth(leader)
            .copied()
            .context("the leader's index has no coordinator name")
    }

    /// Waits until all agents are connected and the group has no unfinished run. Returns the group's status.
    pub fn until_settled(&self) -> Result<Value> {
        self.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT)?;
        until("the group to have no open run", || {
            let status = self.status()?;
            ensure!(status["open_run"].is_null(), "a run is open: {status}");
            Ok(status)
        })
    }

    /// Sends an HTTP GET from inside this namespace. Returns the status and body, or `None` if there is no response.
    pub fn http_get(&self, node: &str, port: u16, path: &str) -> Option<(u16, Value)> {
        const HTTP_GET_SCRIPT: &str = r#"exec 3<>"/dev/tcp/127.0.0.1/$1" && printf 'GET %s HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n' "$2" >&3 && cat <&3"#;
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.file(node).display())).args([
            "--",
            "bash",
            "-c",
            HTTP_GET_SCRIPT,
            "page",
        ]);
        let output = command.args([&port.to_string(), path]).output().ok().filter(|output| output.status.success())?;
        let text = String::from_utf8(output.stdout).ok()?;
        let (head, body) = text.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
    }

    /// Starts the test service on this host manually, bypassing Baton.
    pub fn start_component_manually(&self, host: &str) -> Result<()> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.file(host).display())).arg("--").arg("/bin/sh");
        command
            .arg(self.root.join("files/start.sh"))
            .arg(&self.helper)
            .arg(self.component_dir(host))
            .arg(host)
            .arg("0");
        let started = command.status().context("start the component manually")?;
        ensure!(started.success(), "manual start of the component failed: {started}");
        Ok(())
    }

    /// Kills the test service on a host with SIGKILL. Returns false if it is not running.
    pub fn kill_component(&self, host: &str) -> bool {
        let dir = self.component_dir(host).display().to_string();
        let runs = |process: &ProcessInfo| process.command.iter().any(|word| *word == component::SUBCOMMAND);
        let here = |process: &ProcessInfo| process.command.contains(&dir);
        let program =
            |process: &ProcessInfo| process.command.first().is_some_and(|program| program.ends_with("baton-lab"));
        let found = crate::processes::table::all().into_iter();
        let found = found.filter(|process| runs(process) && here(process) && program(process));
        found.filter(|process| signal(process.id, rustix::process::Signal::KILL)).count() > 0
    }

    /// Checks all activity logs and acknowledged writes recorded so far for split brain.
    pub fn check_invariants(&self) -> Result<SplitBrainCheckSummary> {
        // Read the clients' acknowledgements before the activity logs. The logs then reach at least as far in time as
        // the last acknowledgement.
        let acks = self.clients.acks();
        checker::check_exclusivity(&self.active_periods(), &acks)
            .map_err(|violation| anyhow!("{violation}\n{}", self.diagnostics()))
    }

    /// The current network faults and group status, for a test's failure message.
    pub fn diagnostics(&self) -> String {
        let status = self.status().map_or_else(|error| format!("{error:#}"), |status| status.to_string());
        format!("network faults: {}; {status}", self.network.describe_faults())
    }
}

impl Drop for NetworkNamespaceLab {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // On failure, print the log tails: they are more useful than the assertion alone.
        for node in COORDINATORS.iter().chain(&EXTRA_COORDINATORS).chain(&HOSTS) {
            let Ok(text) = fs::read_to_string(self.root.join("baton").join(node).join("log")) else { continue };
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("--- {node}\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}

/// Polls until the check succeeds, with the default timeout.
pub fn until<T>(description: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
    poll_until(WAIT_TIMEOUT, description, check)
}
