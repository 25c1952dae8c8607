//! Manages the simulated machines of one test environment: their addresses, the registry of their processes, and a
//! cleanup process that kills those processes when the test exits.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;

use super::{ServiceEventLogEntry, SimulatedMachine, SimulatedServiceDefinition, layout, read_effects};
use crate::{
    cluster::TestAgentConfig,
    horizon::LoopbackAddressRange,
    processes::{CleanupProcess, PidWithStartTime, ProcessInfo, TestProcessRegistry, kill_until_gone, signal},
};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(60);

/// All simulated machines of one test environment. Dropping the fleet kills all their processes.
#[derive(Debug)]
pub struct SimulatedMachineFleet {
    directory: PathBuf,
    helper: PathBuf,
    machines: BTreeMap<String, SimulatedMachine>,
    network: LoopbackAddressRange,
    registry: TestProcessRegistry,
    _keeper: CleanupProcess,
}

/// The permissions and secrets of a machine's agent. The agent may always control the machine's own services, so they
/// are not listed here.
#[derive(Debug, Clone, Default)]
pub struct TestAgentPolicy {
    /// The databases that the agent may access, in policy file syntax: `master` or `10.0.0.1:1433/master`.
    pub databases: Vec<String>,
    /// The programs that the agent may run, in addition to the service scripts.
    pub programs: Vec<String>,
    pub paths: Vec<String>,
    /// The PowerShell cmdlets that the agent may run.
    pub cmdlets: Vec<String>,
    pub secrets: BTreeMap<String, String>,
}

impl SimulatedMachineFleet {
    /// Creates an empty fleet, after killing any processes that a crashed test left in the directory. `helper` is the
    /// `baton-lab` binary, whose hidden subcommands implement the services and the cleanup process.
    pub fn build(directory: &Path, network: LoopbackAddressRange, helper: PathBuf) -> Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let directory = fs::canonicalize(directory)?;
        let (registry, swept) = TestProcessRegistry::create(&directory)?;
        if swept > 0 {
            tracing::warn!(swept, directory = %directory.display(), "killed processes left by a crashed lab");
        }
        let keeper = CleanupProcess::start(&helper, &registry)?;
        Ok(Self { directory, helper, machines: BTreeMap::new(), network, registry, _keeper: keeper })
    }

    /// Adds a simulated machine whose IP address ends in the octet `host`. Nothing runs on it yet.
    pub fn add(&mut self, name: &str, host: u8, services: &[SimulatedServiceDefinition]) -> Result<SimulatedMachine> {
        ensure!(!self.machines.contains_key(name), "machine {name} already exists");
        let root = self.directory.join(name);
        let machine = SimulatedMachine { name: name.to_owned(), address: self.network.address(host), root };
        layout::write(&machine, &self.helper, &self.registry)?;
        services.iter().try_for_each(|service| layout::add(&machine, service))?;
        self.machines.insert(name.to_owned(), machine.clone());
        Ok(machine)
    }

    /// # Panics
    /// Panics if there is no such machine.
    pub fn machine(&self, name: &str) -> &SimulatedMachine {
        self.machines.get(name).unwrap_or_else(|| panic!("unknown machine {name}"))
    }

    pub fn machines(&self) -> impl Iterator<Item = &SimulatedMachine> {
        self.machines.values()
    }

    pub fn network(&self) -> &LoopbackAddressRange {
        &self.network
    }

    /// Returns the process registry, which callers need to start additional processes in this test environment.
    pub fn registry(&self) -> &TestProcessRegistry {
        &self.registry
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Runs `service NAME VERB` on a machine. The error includes the exit code and output.
    pub async fn service(&self, machine: &str, service: &str, verb: &str) -> Result<String> {
        let what = format!("service {service} {verb} on {machine}");
        let mut command = tokio::process::Command::new(self.machine(machine).service_command());
        command.args([service, verb]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = tokio::time::timeout(SCRIPT_TIMEOUT, command.kill_on_drop(true).output());
        let output = output.await.with_context(|| format!("{what}: timed out"))?.with_context(|| what.clone())?;
        let combined_output =
            format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "{what}: {}: {}", output.status, combined_output.trim());
        Ok(combined_output.trim().to_owned())
    }

    /// The process of a service, if it runs.
    pub fn process(&self, machine: &str, service: &str) -> Option<PidWithStartTime> {
        let text = fs::read_to_string(self.machine(machine).pid_file(service)).ok()?;
        let process = ProcessInfo::read(text.trim().parse().ok()?)?;
        let cmdline = fs::read(format!("/proc/{}/cmdline", process.id.pid)).ok()?;
        let mut arguments = cmdline.split(|byte| *byte == 0);
        (arguments.any(|argument| argument == service.as_bytes()) && process.id.alive()).then_some(process.id)
    }

    pub fn is_running(&self, machine: &str, service: &str) -> bool {
        self.process(machine, service).is_some()
    }

    /// Kills a service with SIGKILL to simulate a crash. Returns false if it was not running.
    pub fn kill(&self, machine: &str, service: &str) -> Result<bool> {
        let Some(id) = self.process(machine, service) else { return Ok(false) };
        let left = || ProcessInfo::read(id.pid).filter(|process| process.id == id && id.alive()).into_iter().collect();
        kill_until_gone(left, Duration::from_secs(10))?;
        Ok(true)
    }

    /// Sends SIGSTOP or SIGCONT to a service. Returns false if it is not running.
    pub fn freeze(&self, machine: &str, service: &str, frozen: bool) -> bool {
        let kind = if frozen { Signal::STOP } else { Signal::CONT };
        self.process(machine, service).is_some_and(|id| signal(id, kind))
    }

    /// Simulates a power failure by killing all processes of a machine, including its agent. Returns their number.
    pub fn crash(&self, machine: &str) -> Result<usize> {
        let nowhere = self.directory.join("no-postgres-here");
        let left = || self.registry.members_on(machine, &nowhere).unwrap_or_default();
        let killed = kill_until_gone(left, Duration::from_secs(10))?;
        // Empty the machine's `/run` directory, as a reboot would.
        for entry in fs::read_dir(self.machine(machine).path("/run"))?.flatten() {
            fs::remove_file(entry.path())?;
        }
        Ok(killed)
    }

    /// Reads a machine's log of service starts and stops, which the services write themselves.
    pub fn effects(&self, machine: &str) -> Result<Vec<ServiceEventLogEntry>> {
        let path = self.machine(machine).effects();
        read_effects(&path).with_context(|| format!("read {}", path.display()))
    }

    /// Polls a health endpoint until it returns 200, and returns the body.
    pub async fn wait_until_healthy(&self, machine: &str, port: u16, within: Duration) -> Result<String> {
        let started = Instant::now();
        loop {
            let last_observed = match self.health(machine, port, "").await {
                Ok((200, body)) => return Ok(body),
                Ok((status, body)) => format!("{status} {body}"),
                Err(error) => error.to_string(),
            };
            if started.elapsed() > within {
                bail!("port {port} of {machine} is not healthy after {within:?}: {last_observed}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Requests a health endpoint once. Fails if the connection is refused or times out.
    pub async fn health(&self, machine: &str, port: u16, path: &str) -> std::io::Result<(u16, String)> {
        super::program::http_get(self.machine(machine).at(port), path).await
    }

    /// Builds the agent configuration of a machine. Its policy allows the machine's own services and the entries in
    /// `allowed`.
    pub fn agent_config(&self, machine: &str, allowed: &TestAgentPolicy) -> Result<TestAgentConfig> {
        let machine = self.machine(machine);
        let mut services = Vec::new();
        for entry in fs::read_dir(machine.init_scripts())?.flatten() {
            services.push(entry.file_name().to_string_lossy().into_owned());
        }
        services.sort();
        let root = machine.root.display();
        let mut programs = vec![format!("{root}/etc/init.d/*"), format!("{root}/bin/*")];
        programs.extend(allowed.programs.iter().cloned());
        let secrets: Vec<&String> = allowed.secrets.keys().collect();
        let list = |name: &str, entries: &[String]| {
            let entries: Vec<String> = entries.iter().map(|entry| format!("{entry:?}")).collect();
            format!("{name} = [{}]\n", entries.join(", "))
        };
        let policy = list("services", &services)
            + &list("programs", &programs)
            + &list("paths", &allowed.paths)
            + &list("databases", &allowed.databases)
            + &list("cmdlets", &allowed.cmdlets)
            + &list("secrets", &secrets.into_iter().cloned().collect::<Vec<_>>());
        Ok(TestAgentConfig {
            policy,
            secrets: allowed.secrets.clone(),
            machine: Some(machine.name.clone()),
            init_scripts: Some(machine.init_scripts()),
            extra_tables: String::new(),
        })
    }
}

impl Drop for SimulatedMachineFleet {
    fn drop(&mut self) {
        // Kill the remaining processes now. The fallback cleanup process would kill them too, but only after the test
        // process has exited.
        if let Err(error) = self.registry.sweep() {
            tracing::error!(%error, "cannot kill the lab's processes");
        }
    }
}
