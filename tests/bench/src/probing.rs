//! Measures the cost of health probes: 1000 components on one host, each probed every five seconds.
//!
//! The agent and coordinators are real. The components are only stand-ins, so they add almost no load: each probe
//! checks either a TCP port of this benchmark or the running coordinator processes. The baseline is the same host with
//! no components.

use std::{
    fmt::Write as _,
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::cluster::{BatonBinaries, TestAgentConfig};
use baton_test_kit::poll::poll_until;
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use crate::{
    installation::{BenchInstallation, binaries},
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "probing";
const TIMEOUT: Duration = Duration::from_secs(120);
const HOST: &str = "watched";
/// Maximum number of components in a group.
const COMPONENTS_PER_GROUP: usize = baton_model::group::COMPONENTS_MAX;

#[derive(Debug, Clone, clap::Args)]
pub struct HealthProbeBenchmarkOptions {
    /// Probe types to measure.
    #[arg(long, value_delimiter = ',', default_values = ["tcp", "process"], value_parser = ["tcp", "process"])]
    pub kinds: Vec<String>,
    #[arg(long, default_value_t = 1000)]
    pub components: usize,
    /// Seconds between two probes of the same component.
    #[arg(long, default_value_t = 5)]
    pub every: u64,
    /// Duration of the CPU measurement, in milliseconds.
    #[arg(long, default_value_t = 30_000)]
    pub watch_ms: u64,
}

/// CPU usage of the agent and the leader as a fraction of a core, and the agent's memory in KiB.
struct ProbeResourceUsage {
    agent: f64,
    leader: f64,
    resident: f64,
}

pub async fn run(options: HealthProbeBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.components > 0 && options.every > 0, "--components and --every must be at least 1");
    let binaries = binaries()?;
    for kind in &options.kinds {
        // Use a fresh installation for each probe type, so that memory from the previous one is not counted.
        let mut installation = BenchInstallation::start(directory, binaries.clone())?;
        measure(&options, kind, &binaries, &mut installation, report)
            .await
            .with_context(|| format!("{kind} probes"))?;
    }
    Ok(())
}

async fn measure(
    options: &HealthProbeBenchmarkOptions,
    kind: &str,
    binaries: &BatonBinaries,
    installation: &mut BenchInstallation,
    report: &mut BenchmarkReport,
) -> Result<()> {
    // Make the process probes check for the coordinator process, which is running anyway. This benchmark's own process
    // cannot be the target, because probes ignore the agent's parent processes.
    let program = &binaries.coordinator;
    let port = spawn_listener(installation.environment.address(10, 0))?;
    let probe = match kind {
        "tcp" => format!("{{ tcp: {{ host: {}, port: {} }} }}", port.ip(), port.port()),
        _ => format!("{{ process: {{ program: {program:?} }} }}"),
    };
    let policy = format!("programs = [{program:?}]\n");
    let setting = TestAgentConfig { policy, ..TestAgentConfig::default() };
    installation.cluster.add_agent(&installation.environment.registry, HOST, &setting)?;
    installation.cluster.wait_for_agents(&[HOST], TIMEOUT)?;
    let duration = Duration::from_millis(options.watch_ms);
    let without = measure_usage(installation, duration).await?;
    define_groups(installation, options, kind, &probe)?;
    // Start measuring once every component has been probed and is healthy.
    poll_until(TIMEOUT, "every component healthy", || check_healthy(installation, options.components))?;
    let with = measure_usage(installation, duration).await?;
    let row = |measure: &str, value: f64, unit| {
        BenchmarkResultRow::new(
            NAME,
            format!("{} × {kind} every {} s: {measure}", options.components, options.every),
            value,
            unit,
        )
    };
    let share = |measure: &str, with: f64, without: f64| {
        let row = row(measure, with * 100.0, "% of a core");
        // Compare with the no-probe baseline only if its CPU usage was large enough to measure.
        if without > 0.0 { row.with_baseline(without * 100.0, "no probes", with / without) } else { row }
    };
    let probes_per_second = options.components as f64 / options.every as f64;
    // The target is 5% for 1,000 probes every 5 s.
    report.rows.push(share("agent CPU", with.agent, without.agent).at_most(probes_per_second / 40.0, "%"));
    let cpu_per_probe = (with.agent - without.agent) * 1e6 / probes_per_second;
    let probe_row = row("agent CPU per probe", cpu_per_probe, "µs");
    report.rows.push(match kind {
        "tcp" => {
            let bare = measure_bare_connection(port)?;
            probe_row.with_baseline(bare, "a bare connect and close", cpu_per_probe / bare)
        }
        _ => probe_row,
    });
    report.rows.push(share("leader CPU", with.leader, without.leader));
    let memory_per_component = (with.resident - without.resident) / options.components as f64;
    report.rows.push(row("agent resident memory per component", memory_per_component, "KiB"));
    Ok(())
}

async fn measure_usage(installation: &BenchInstallation, duration: Duration) -> Result<ProbeResourceUsage> {
    let agent = installation.agent_pid(HOST)?;
    let leader = installation.coordinator_pid(installation.cluster.leader()?)?;
    let (agent_cpu, leader_cpu) = (usage::load(agent, duration), usage::load(leader, duration));
    let (agent_load, leader_load) = tokio::join!(agent_cpu, leader_cpu);
    Ok(ProbeResourceUsage { agent: agent_load?, leader: leader_load?, resident: usage::memory(agent)?.resident })
}

/// Defines groups that each have the maximum number of components.
fn define_groups(
    installation: &BenchInstallation,
    options: &HealthProbeBenchmarkOptions,
    kind: &str,
    probe: &str,
) -> Result<()> {
    let numbers: Vec<usize> = (0..options.components).collect();
    for (group, numbers) in numbers.chunks(COMPONENTS_PER_GROUP).enumerate() {
        let group = format!("{kind}-{group}");
        let other = format!("nobody-{group}");
        let mut text = format!(
            "group: {group}\nprimary: a\nmembers:\n  a: {{ hosts: {{ service: {HOST} }} }}\n  b: {{ hosts: {{ service: {other} }} }}\n\
             hosts:\n  {HOST}: {{ address: 127.0.0.1 }}\n  {other}: {{ address: 127.0.0.1 }}\ncomponents:\n"
        );
        for number in numbers {
            writeln!(text, "  c{number}: {{ on: service, probe: {probe}, every: {}s }}", options.every)?;
        }
        text += "runbooks: { work: work.yaml }\n";
        installation.define(&group, &text, "runbook: work\nsteps:\n  - confirm: Nothing is done\n")?;
    }
    Ok(())
}

/// Fails unless the coordinators report exactly `expected` healthy components.
fn check_healthy(installation: &BenchInstallation, expected: usize) -> Result<()> {
    let status = installation.cluster.json(&["status"])?;
    let groups = status["groups"].as_array().or(status.as_array()).context("a list of groups")?;
    let components = groups.iter().flat_map(|group| group["components"].as_array()).flatten();
    let on_host: Vec<&Value> = components.filter(|component| component["host"] == HOST).collect();
    let healthy_count = on_host.iter().filter(|component| component["health"] == "healthy").count();
    let other = on_host.iter().find(|component| component["health"] != "healthy");
    ensure!(
        healthy_count == expected && on_host.len() == expected,
        "{healthy_count} of {} components are healthy; first unhealthy component: {other:?}",
        on_host.len()
    );
    Ok(())
}

/// Returns the client's CPU time for a bare TCP connect and close, in microseconds.
fn measure_bare_connection(port: SocketAddr) -> Result<f64> {
    const TIMES: u32 = 2000;
    let spent = || {
        let now = clock_gettime(ClockId::ThreadCPUTime);
        now.tv_sec as f64 * 1e6 + now.tv_nsec as f64 / 1e3
    };
    let before = spent();
    for _ in 0..TIMES {
        drop(TcpStream::connect(port)?);
    }
    Ok((spent() - before) / f64::from(TIMES))
}

/// Listens on a port for the lifetime of this program, accepting and closing every connection.
fn spawn_listener(address: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    let bound = listener.local_addr()?;
    thread::spawn(move || listener.incoming().for_each(drop));
    Ok(bound)
}
