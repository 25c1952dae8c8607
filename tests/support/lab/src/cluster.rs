//! A test cluster of the shipped Baton binaries: three coordinators, an agent on each host, and the `baton` CLI.
//!
//! These are real processes with real certificates, started as systemd would start them. Tests control them only as a
//! user could: through files, signals and the CLI.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    identity::{IdentityName, OperatorRole},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::processes::{TestChildProcess, TestProcessRegistry};

mod network;
mod existing;
mod fault_injection;
pub mod windows;

pub use network::TestClusterNetwork;

/// The port that coordinators listen on.
pub const PORT: u16 = 7400;
/// The name of the operator's node in a [`TestClusterNetwork`].
pub const OPERATOR: &str = "operator";
/// Raft settings for a lab with many agents and servers. On a busy machine, the defaults cause constant elections, and
/// leases expire.
pub const BUSY_MACHINE_RAFT_TIMING: &str =
    "\n[raft]\nheartbeat_ms = 300\nelection_min_ms = 1500\nelection_max_ms = 2500\n";

/// Paths of the Baton binaries.
#[derive(Debug, Clone)]
pub struct BatonBinaries {
    pub coordinator: PathBuf,
    pub agent: PathBuf,
    pub baton: PathBuf,
}

/// Where to look for Baton's and the lab's programs: in `BATON_TEST_PROGRAMS` if it is set. Otherwise next to the
/// current executable, or in a directory above it: cargo keeps test binaries below the programs.
pub(crate) fn program_directories() -> Result<Vec<PathBuf>> {
    if let Some(directory) = std::env::var_os("BATON_TEST_PROGRAMS") {
        return Ok(vec![directory.into()]);
    }
    let current_exe = std::env::current_exe().context("cannot find the current executable")?;
    Ok(current_exe.ancestors().skip(1).map(Path::to_owned).collect())
}

/// Adds a line to the file from which `tests/support/budget.sh` counts the installations of a suite. A test that is run
/// again adds the same lines.
pub fn record_installation() -> io::Result<()> {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let Some(path) = std::env::var_os("BATON_INSTALLATIONS") else { return Ok(()) };

    let test = std::env::var_os("NEXTEST_TEST_NAME").unwrap_or_default();
    let line =
        format!("{test:?} {:?} {}\n", Vec::from_iter(std::env::args_os()), STARTED.fetch_add(1, Ordering::Relaxed));
    fs::File::options().create(true).append(true).open(path)?.write_all(line.as_bytes())
}

impl BatonBinaries {
    /// Finds the binaries under test.
    pub fn locate() -> Result<Self> {
        let directories = program_directories()?;
        directories.iter().find_map(|directory| Self::in_directory(directory)).with_context(|| {
            format!(
                "cannot find baton-coordinator, baton-agent and baton in {directories:?}: run \"cargo build \
                 --workspace --bins\" first"
            )
        })
    }

    /// Returns the Baton binaries in `directory`, or `None` if one is missing.
    pub fn in_directory(directory: &Path) -> Option<Self> {
        let found = Self {
            coordinator: directory.join("baton-coordinator"),
            agent: directory.join("baton-agent"),
            baton: directory.join("baton"),
        };
        [&found.coordinator, &found.agent, &found.baton].iter().all(|path| path.is_file()).then_some(found)
    }
}

/// The configuration of one agent in a test cluster: its policy file, secrets and host-specific settings.
#[derive(Debug, Clone, Default)]
pub struct TestAgentConfig {
    pub policy: String,
    pub secrets: BTreeMap<String, String>,
    /// The machine that the agent runs on, for simulated power failures. Defaults to the host name.
    pub machine: Option<String>,
    /// Overrides the directory of SysV init scripts.
    pub init_scripts: Option<PathBuf>,
    /// Extra TOML tables to append to `agent.toml`.
    pub extra_tables: String,
}

/// A running Baton cluster. Dropping it kills its processes.
pub struct TestBatonCluster {
    directory: PathBuf,
    binaries: BatonBinaries,
    network: TestClusterNetwork,
    authority: CertificateAuthority,
    coordinators: Vec<BatonClusterProcess>,
    agents: BTreeMap<String, BatonClusterProcess>,
    /// The directories that come first in the agents' `PATH`.
    agent_path: Vec<PathBuf>,
}

struct BatonClusterProcess {
    name: String,
    /// The binary to use at the next start.
    program: PathBuf,
    /// The path of the configuration file. It is a Windows path if `program` is a Windows binary.
    config: PathBuf,
    log: PathBuf,
    machine: Option<String>,
    daemon: Option<TestChildProcess>,
}

impl TestBatonCluster {
    /// Starts three coordinators on the loopback addresses `127.X.Y.201` to `127.X.Y.203`, and waits for a leader.
    pub fn start(
        registry: &TestProcessRegistry,
        directory: &Path,
        network: [u8; 2],
        binaries: BatonBinaries,
    ) -> Result<Self> {
        Self::start_on(TestClusterNetwork::loopback(network), registry, directory, binaries)
    }

    /// Starts three coordinators on the given network and waits for a leader.
    pub fn start_on(
        network: TestClusterNetwork,
        registry: &TestProcessRegistry,
        directory: &Path,
        binaries: BatonBinaries,
    ) -> Result<Self> {
        record_installation().context("cannot count the installation")?;
        create_private_directory(directory)?;
        let clock = SystemClock::new();
        let authority =
            CertificateAuthority::create(&directory.join("ca"), &CaOptions::named(parse_name("baton-lab")?), &clock)?;
        let mut cluster = Self {
            directory: directory.to_owned(),
            binaries,
            network,
            authority,
            coordinators: Vec::new(),
            agents: BTreeMap::new(),
            agent_path: Vec::new(),
        };
        cluster.operator("operator", OperatorRole::Admin)?;
        for number in 0..3 {
            cluster.prepare_coordinator(number)?;
        }
        for number in 0..3 {
            cluster.start_coordinator(registry, number)?;
        }
        cluster.wait_for_leader(Duration::from_secs(30))?;
        Ok(cluster)
    }

    fn address(&self, number: u8) -> SocketAddr {
        self.network.coordinator(number)
    }

    fn prepare_coordinator(&mut self, number: u8) -> Result<()> {
        let node_name = format!("c{}", number + 1);
        let directory = self.directory.join(&node_name);
        create_private_directory(&directory)?;
        let address = self.address(number).ip().to_string();
        self.authority
            .issue_coordinator(
                &parse_name(&node_name)?,
                &[address],
                &CertificateOptions::default(),
                &SystemClock::new(),
            )?
            .write(&directory.join("identity"))?;
        let site = self.network.sites.get(usize::from(number)).map(|site| format!("site = \"{site}\"\n"));
        let mut text = site.unwrap_or_default();
        text += &format!(
            "id = {}\nlisten = \"{}\"\nidentity = \"{}\"\ndata = \"{}\"\n\n{}",
            number + 1,
            self.address(number),
            directory.join("identity").display(),
            directory.join("data").display(),
            self.network.timing_config,
        );
        for member in 0..=number.max(2) {
            text.push_str(&format!(
                "\n[members.{}]\nname = \"c{}\"\naddress = \"{}\"\n",
                member + 1,
                member + 1,
                self.address(member)
            ));
        }
        let config = directory.join("coordinator.toml");
        fs::write(&config, text)?;
        self.coordinators.push(BatonClusterProcess {
            name: node_name,
            program: self.binaries.coordinator.clone(),
            config,
            log: directory.join("log"),
            machine: None,
            daemon: None,
        });
        Ok(())
    }

    /// Starts coordinator `number`, counted from 0. Coordinator 0 bootstraps the cluster if it does not exist yet.
    pub fn start_coordinator(&mut self, registry: &TestProcessRegistry, number: usize) -> Result<()> {
        let node = &mut self.coordinators[number];
        let mut command = self.network.command(&node.name, &node.program);
        command.arg("--config").arg(&node.config);
        if number == 0 {
            command.arg("--bootstrap");
        }
        node.daemon = Some(TestChildProcess::start(registry, &node.name, None, command, &node.log)?);
        Ok(())
    }

    /// Starts an additional coordinator that is not yet a cluster member. Returns its index.
    pub fn add_coordinator(&mut self, registry: &TestProcessRegistry) -> Result<usize> {
        let number = self.coordinators.len();
        self.prepare_coordinator(u8::try_from(number)?)?;
        self.start_coordinator(registry, number)?;
        Ok(number)
    }

    /// Kills a coordinator with SIGKILL.
    pub fn kill_coordinator(&mut self, number: usize) {
        if let Some(mut daemon) = self.coordinators[number].daemon.take() {
            daemon.kill();
        }
    }

    /// Stops a coordinator with SIGTERM and waits for it to exit. It transfers leadership first.
    pub async fn stop_coordinator(&mut self, number: usize) -> Option<std::process::ExitStatus> {
        let mut daemon = self.coordinators[number].daemon.take()?;
        Some(daemon.stop(Duration::from_secs(20)).await)
    }

    /// Returns the log file of coordinator `number`.
    pub fn coordinator_log(&self, number: usize) -> &Path {
        &self.coordinators[number].log
    }

    pub fn coordinator_count(&self) -> usize {
        self.coordinators.len()
    }

    /// Returns the index of the leader.
    pub fn leader(&self) -> Result<usize> {
        let view = self.json(&["cluster", "members"])?;
        let leader = view["leader"].as_str().context("there is no leader")?;
        self.coordinators
            .iter()
            .position(|node| node.name == leader)
            .context("the leader is not a coordinator of this lab")
    }

    /// Waits until a leader is elected, and returns its index.
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<usize> {
        poll_until(timeout, "leader", || self.leader())
    }

    /// Makes the agents that start from now on find PostgreSQL's and Slony's programs in this directory.
    pub fn add_to_agent_path(&mut self, directory: &Path) {
        self.agent_path.push(directory.to_owned());
    }

    /// Creates and starts the agent of a host.
    pub fn add_agent(
        &mut self,
        registry: &TestProcessRegistry,
        host: &str,
        agent_config: &TestAgentConfig,
    ) -> Result<()> {
        let directory = self.directory.join(host);
        create_private_directory(&directory)?;
        self.authority
            .issue_agent(&parse_name(host)?, &CertificateOptions::default(), &SystemClock::new())?
            .write(&directory.join("identity"))?;
        let secrets = directory.join("secrets");
        create_private_directory(&secrets)?;
        for (secret, value) in &agent_config.secrets {
            let path = secrets.join(secret);
            fs::write(&path, value)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        }
        fs::write(directory.join("policy.toml"), &agent_config.policy)?;
        let coordinators: Vec<String> = (0..3).map(|number| format!("\"{}\"", self.address(number))).collect();
        let config = directory.join("agent.toml");
        // By default an agent arms the real machine's watchdog, so killing the agent would reset that machine.
        let tables: toml::Table = agent_config.extra_tables.parse().context("cannot parse the agent's extra tables")?;
        let watchdog = if tables.contains_key("watchdog") { "" } else { "[watchdog]\nmode = \"off\"\n\n" };
        fs::write(
            &config,
            format!(
                "coordinators = [{}]\n{}identity = \"{}\"\nstate = \"{}\"\npolicy = \"{}\"\n\n[secrets]\ndirectory = \"{}\"\n\n{watchdog}{}",
                coordinators.join(", "),
                agent_config
                    .init_scripts
                    .as_ref()
                    .map_or(String::new(), |path| format!("init_scripts = \"{}\"\n", path.display())),
                directory.join("identity").display(),
                directory.join("state").display(),
                directory.join("policy.toml").display(),
                secrets.display(),
                agent_config.extra_tables,
            ),
        )?;
        let config = if windows::is_windows_binary(&self.binaries.agent) {
            windows::rewrite_for_windows(&directory.join("policy.toml"))?;
            windows::rewrite_for_windows(&config)?;
            PathBuf::from(windows::windows_path(&config))
        } else {
            config
        };
        let machine = agent_config.machine.clone().or_else(|| Some(host.to_owned()));
        let (program, log) = (self.binaries.agent.clone(), directory.join("log"));
        let node = BatonClusterProcess { name: host.to_owned(), program, config, log, machine, daemon: None };
        self.agents.insert(host.to_owned(), node);
        self.start_agent(registry, host)
    }

    /// Starts a copy of a host's agent, with its certificate and state, on the machine named `clone`.
    pub fn clone_agent(&mut self, registry: &TestProcessRegistry, host: &str, clone: &str) -> Result<()> {
        let (original, directory) = (self.directory.join(host), self.directory.join(clone));
        self.signal_agent(host, rustix::process::Signal::STOP);
        let copied = Command::new("cp").arg("-a").arg(&original).arg(&directory).status();
        self.signal_agent(host, rustix::process::Signal::CONT);
        anyhow::ensure!(copied?.success(), "cannot copy {}", original.display());

        let (config, log) = (directory.join("agent.toml"), directory.join("log"));
        let (from, to) = (original.display().to_string(), directory.display().to_string());
        fs::write(&config, fs::read_to_string(&config)?.replace(&from, &to))?;
        fs::write(&log, "")?;

        let (program, machine) = (self.binaries.agent.clone(), Some(clone.to_owned()));
        let node = BatonClusterProcess { name: clone.to_owned(), program, config, log, machine, daemon: None };
        self.agents.insert(clone.to_owned(), node);
        self.start_agent(registry, clone)
    }

    pub fn start_agent(&mut self, registry: &TestProcessRegistry, host: &str) -> Result<()> {
        let node = self.agents.get_mut(host).with_context(|| format!("unknown agent {host}"))?;
        let mut command = self.network.command(&node.name, &node.program);
        // The machine's systemd does not run the simulated host. Agents of earlier releases ignore the variable.
        command.arg("--config").arg(&node.config).env("BATON_SYSTEMD", "off");
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let directories = self.agent_path.iter().cloned().chain(std::env::split_paths(&inherited));
        command.env("PATH", std::env::join_paths(directories)?);
        node.daemon = Some(TestChildProcess::start(registry, &node.name, node.machine.as_deref(), command, &node.log)?);
        Ok(())
    }

    /// Runs a subcommand of `baton-agent` on a host.
    pub fn agent_command(&self, host: &str, arguments: &[&str]) -> Result<std::process::Output> {
        let node = self.agents.get(host).with_context(|| format!("unknown agent {host}"))?;
        let mut command = self.network.command(&node.name, &node.program);
        Ok(command.arg("--config").arg(&node.config).args(arguments).env("BATON_SYSTEMD", "off").output()?)
    }

    /// Kills only the agent with SIGKILL. Its child processes keep running.
    pub fn kill_agent(&mut self, host: &str) {
        if let Some(mut daemon) = self.agents.get_mut(host).and_then(|node| node.daemon.take()) {
            daemon.kill();
        }
    }

    /// Stops an agent with SIGTERM and waits for it to exit.
    pub async fn stop_agent(&mut self, host: &str) -> Option<std::process::ExitStatus> {
        let mut daemon = self.agents.get_mut(host)?.daemon.take()?;
        Some(daemon.stop(Duration::from_secs(20)).await)
    }

    pub fn agents(&self) -> Vec<String> {
        self.agents.keys().cloned().collect()
    }

    /// Returns the last line of an agent's log, which usually explains why it is not connected.
    fn last_log_line(&self, host: &str) -> String {
        let log = self.agents.get(host).and_then(|node| fs::read_to_string(&node.log).ok()).unwrap_or_default();
        log.lines().last().unwrap_or("its log is empty").to_owned()
    }

    /// Waits until every agent of `hosts` is connected to every running coordinator.
    pub fn wait_for_agents(&self, hosts: &[&str], timeout: Duration) -> Result<()> {
        let running = self.coordinators.iter().filter(|node| node.daemon.is_some()).count();
        poll_until(timeout, "connection from every agent", || {
            let view = self.json(&["hosts"])?;
            for host in hosts {
                let reached = view
                    .as_array()
                    .into_iter()
                    .flatten()
                    .find(|view| view["name"] == *host)
                    .and_then(|view| view["reached_by"].as_array())
                    .map_or(0, Vec::len);
                ensure!(
                    reached >= running,
                    "{host} is connected to {reached} of {running} coordinators; last log line: {}",
                    self.last_log_line(host)
                );
            }
            Ok(())
        })
    }

    /// Returns an operator's identity directory, creating it if necessary.
    pub fn operator(&self, operator: &str, role: OperatorRole) -> Result<PathBuf> {
        let directory = self.directory.join("operators").join(operator);
        if !directory.exists() {
            create_private_directory(&self.directory.join("operators"))?;
            self.authority
                .issue_operator(&parse_name(operator)?, role, &CertificateOptions::default(), &SystemClock::new())?
                .write(&directory)?;
        }
        Ok(directory)
    }

    /// Returns the directory with an agent's certificate and key. Tests use them to pose as the agent, and check that
    /// requests which agents may not make are rejected.
    pub fn agent_identity(&self, host: &str) -> PathBuf {
        self.directory.join(host).join("identity")
    }

    /// Returns the environment variables that the `baton` CLI needs to connect to this cluster as the operator.
    pub fn environment(&self) -> Vec<(String, String)> {
        let coordinators: Vec<String> =
            (0..self.coordinators.len() as u8).map(|number| self.address(number).to_string()).collect();
        vec![
            ("BATON_COORDINATORS".to_owned(), coordinators.join(",")),
            ("BATON_IDENTITY".to_owned(), self.directory.join("operators/operator").display().to_string()),
        ]
    }

    /// Builds a `baton` command that runs as the operator.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.network.command(OPERATOR, &self.binaries.baton);
        command.args(arguments).envs(self.environment()).stdin(Stdio::null());
        command
    }

    /// Runs `baton` and returns its output, even if it fails.
    pub fn baton(&self, arguments: &[&str]) -> io::Result<Output> {
        self.command(arguments).output()
    }

    /// Runs `baton` with `-o json` and returns the parsed output. Fails unless the exit code is 0. A stale status is
    /// requested again, because an election can be slow on a busy machine.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let mut all = arguments.to_vec();
        all.extend(["-o", "json"]);
        let (started, mut output) = (std::time::Instant::now(), self.baton(&all)?);
        let is_stale = |output: &Output| {
            serde_json::from_slice::<Value>(&output.stdout).is_ok_and(|document| document["stale"].is_object())
        };
        while !output.status.success() && is_stale(&output) && started.elapsed() < Duration::from_secs(30) {
            output = self.baton(&all)?;
        }
        if !output.status.success() {
            bail!(
                "baton {} failed with {}: {}",
                arguments.join(" "),
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("cannot parse the output of baton {}", arguments.join(" ")))
    }

    /// Returns the root directory of this cluster's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

fn parse_name(text: &str) -> Result<IdentityName> {
    text.parse().map_err(|error| anyhow::anyhow!("{error}"))
}

/// Creates a directory with mode 0700, because it will contain keys and secrets.
fn create_private_directory(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("cannot create directory {}", path.display()))
}
