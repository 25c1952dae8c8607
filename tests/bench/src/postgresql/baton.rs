//! Benchmark driver for Baton. It uses `baton-lab` to install Baton on running PostgreSQL servers, as a self-healing
//! group. Each host also runs a coordinator, and the primary's is the Raft leader when that host is lost. After a
//! failure, the benchmark only boots the host.

use std::{
    ops::Range,
    path::Path,
    process::Command,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::{TestBatonCluster, TestClusterNetwork},
    group_file::LabGroupFile,
    postgresql::{NAME, PostgresServersWithBaton, PostgresTestServers},
    story::command,
};
use rustix::process::Signal;
use serde_json::Value;

use super::{
    compared_tool::{FailoverTool, OutageEvent},
    external_process::in_own_session,
    scenario::{Scenario, Timing},
};
use crate::installation::binaries;

/// These settings only shorten the time between two rounds.
const QUICK_ROUNDS: &str = "
automatic:
  grace: 2500ms
  cooldown: 1s
  repairs:
    start: { rate_limit: none }
    rearm: { for: 200ms }
    rejoin: { for: 500ms, rate_limit: none }
    repoint: { for: 500ms, rate_limit: none }
";
/// How long after a run the next failure is injected. It must exceed `grace`.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// A coordinator reports no host as unreachable until it has run for this long.
const COORDINATOR_WARM_UP: Duration = Duration::from_secs(10);

pub struct BatonBenchmarkDriver {
    pub lab: PostgresServersWithBaton,
    description: String,
    /// When a coordinator last started.
    started: Instant,
    /// When the leadership last moved.
    elected: Instant,
}

impl BatonBenchmarkDriver {
    /// `overrides` is YAML to merge into the group file.
    pub fn start(
        world: PostgresTestServers,
        directory: &Path,
        scenario: Scenario,
        overrides: Option<&str>,
    ) -> Result<Self> {
        let mut baton = Self::install(world, directory, scenario.timing())?;
        baton.lab.group_file.merge(QUICK_ROUNDS)?;
        if let Some(overrides) = overrides {
            baton.lab.group_file.merge(overrides)?;
            baton.description += &format!("; {}", overrides.split_whitespace().collect::<Vec<_>>().join(" "));
        }
        baton.apply().map(|()| baton)
    }

    /// Starts Baton's processes with their default settings, and writes the manual's group file.
    pub fn install(world: PostgresTestServers, directory: &Path, timing: Timing) -> Result<Self> {
        let [_, second, third, _] = world.network.address(1).octets();
        let addresses = TestClusterNetwork::loopback([second, third]).coordinators;
        let network =
            TestClusterNetwork::new(addresses, String::new(), |_, program| in_own_session(Command::new(program)));
        Self::install_on(network, world, directory, timing)
    }

    pub fn install_on(
        network: TestClusterNetwork,
        world: PostgresTestServers,
        directory: &Path,
        timing: Timing,
    ) -> Result<Self> {
        let mut cluster = TestBatonCluster::start_on(network, &world.registry, &directory.join("baton"), binaries()?)?;
        world.add_agents(&mut cluster)?;
        let group_file = LabGroupFile::new(directory.join("files/group.yaml"));
        group_file.write(&world.minimal_group_text())?;
        let description = format!("postgresql@{}; timing {}", world.product_version, timing.name());
        group_file.merge(&format!("vars: {{ timing: {} }}", timing.name()))?;
        group_file.merge(
            "replication: { synchronous: { count: 1 } }
automatic: { mode: on }",
        )?;
        let (lab, now) = (PostgresServersWithBaton { cluster, world, group_file }, Instant::now());
        Ok(Self { lab, description, started: now, elected: now })
    }

    pub fn apply(&self) -> Result<()> {
        run_command(&self.lab, &["apply", &self.lab.group_file.path().display().to_string(), "--reason", "measured"])
    }

    /// Sends a signal to the host's agent and coordinator.
    pub fn signal_host(&self, host: usize, signal: Signal) {
        self.lab.cluster.signal_coordinator(host, signal);
        self.lab.cluster.signal_agent(&self.lab.world.servers[host].name, signal);
    }

    /// How long Baton would still ignore a failure.
    pub fn grace_left(&self) -> Result<Duration> {
        let last_end = self.runs()?.iter().filter_map(|run| run["ended"].as_u64()).max().unwrap_or_default();
        let quiet_for = Duration::from_millis(unix_ms(Instant::now()).saturating_sub(last_end));
        let grace = QUIET_PERIOD.saturating_sub(quiet_for.min(self.elected.elapsed()));
        Ok(grace.max(COORDINATOR_WARM_UP.saturating_sub(self.started.elapsed())))
    }

    /// The group's recent runs, oldest first.
    pub fn runs(&self) -> Result<Vec<Value>> {
        let mut runs: Vec<Value> = serde_json::from_value(self.lab.cluster.json(&["runs", NAME])?)?;
        runs.sort_by_key(|run| run["started"]["when"].as_u64());
        Ok(runs)
    }

    /// Lists when a run started, and when each of its steps began and ended, in milliseconds after `origin`.
    fn format_run(&self, id: &str, origin: u64) -> Option<String> {
        let view = self.lab.cluster.json(&["show", id]).ok()?;
        let offset = |time: &Value| Some(time.as_u64()?.saturating_sub(origin));
        let format_step = |step: &Value| {
            let (began, ended) = (offset(&step["began"])?, offset(&step["ended"])?);
            let is_listed = step["state"] != "skipped";
            is_listed.then_some(format!(
                "{began}-{ended} {} ({} ms)",
                step["name"].as_str()?,
                ended.saturating_sub(began)
            ))
        };
        let start = format!("{} START OF RUN {}", offset(&view["started"]["when"])?, view["runbook"].as_str()?);
        let steps = view["steps"].as_array()?.iter().filter_map(format_step);
        Some([start].into_iter().chain(steps).collect::<Vec<_>>().join("; "))
    }
}

/// Runs `baton`. If it fails, the error includes all of its output.
pub fn run_command(lab: &PostgresServersWithBaton, arguments: &[&str]) -> Result<()> {
    let output = lab.cluster.baton(arguments)?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "baton {}: {}: {}", arguments[0], output.status, String::from_utf8_lossy(&text));
    Ok(())
}

pub fn member_name(host: usize) -> String {
    format!("a{}", host + 1)
}

/// Converts a past time to the milliseconds since 1970 that Baton reports.
pub fn unix_ms(time: Instant) -> u64 {
    let wall_clock = SystemTime::now() - time.elapsed();
    wall_clock.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl FailoverTool for BatonBenchmarkDriver {
    fn description(&self) -> String {
        self.description.clone()
    }

    fn world(&self) -> &PostgresTestServers {
        &self.lab.world
    }

    fn prepare(&mut self, event: OutageEvent, primary: usize) -> Result<Duration> {
        if event == OutageEvent::HostLost && self.lab.cluster.leader()? != primary {
            run_command(&self.lab, &["cluster", "transfer", "--to", &format!("c{}", primary + 1)])?;
            self.elected = Instant::now();
        }
        if event == OutageEvent::Switchover { Ok(Duration::ZERO) } else { self.grace_left() }
    }

    fn switch_over(&mut self, _old: usize, new: usize) -> Result<()> {
        run_command(&self.lab, &["switchover", NAME, "--to", &member_name(new), "--yes", "--reason", "measured"])
    }

    fn freeze_agent(&mut self, host: usize) {
        self.signal_host(host, Signal::STOP);
    }

    fn kill_agent(&mut self, host: usize) {
        self.lab.cluster.kill_coordinator(host);
        self.lab.cluster.kill_agent(&self.lab.world.servers[host].name);
    }

    fn recover_host(&mut self, event: OutageEvent, host: usize, _primary: usize) -> Result<()> {
        if event == OutageEvent::ServerKilled {
            return Ok(());
        }
        self.lab.cluster.start_coordinator(&self.lab.world.registry, host)?;
        self.started = Instant::now();
        self.lab.boot(host)
    }

    fn is_ready(&self, primary: usize) -> Result<bool> {
        // The exit code of `baton status` is not 0 while the group has an alert.
        let output = self.lab.cluster.baton(&["status", NAME, "-o", "json"])?;
        let status = serde_json::from_slice(&output.stdout).context("baton status")?;
        let group = command::find_group(&status, NAME).context("the group is missing from baton status")?;
        let set = &group["replication"];
        let is_synchronous = set["required_acks"] == 1
            && set["changing"] == false
            && set["standbys"].as_array().is_some_and(|standbys| standbys.len() == self.lab.world.servers.len() - 1);
        let is_armed = group["open_run"].is_null() && group["automatic"]["limited"].is_null();
        Ok(group["primary"] == member_name(primary) && is_synchronous && is_armed)
    }

    fn step_timings(&self, period: Range<Instant>) -> Option<String> {
        let (period, runs) = (unix_ms(period.start)..unix_ms(period.end), self.runs().ok()?);
        let runs = runs.iter().filter(|run| run["started"]["when"].as_u64().is_some_and(|at| period.contains(&at)));
        let runs: Vec<String> = runs.filter_map(|run| self.format_run(run["id"].as_str()?, period.start)).collect();
        Some(if runs.is_empty() { "no run".to_owned() } else { runs.join("; ") })
    }

    fn log_tail(&self) -> String {
        let output = |command: &str| match self.lab.cluster.baton(&[command, NAME]) {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) => format!("baton {command} failed: {error}"),
        };
        format!("{}\n{}\n{}", self.lab.world.log_tails(), output("status"), output("runs"))
    }
}
