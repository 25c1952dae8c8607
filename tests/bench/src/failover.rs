//! Measures the downtime of an automatic failover after a component crash or a host failure.
//!
//! It uses network namespaces, real processes and clients that write continuously. The component and the clients record
//! timestamps from the same machine's clock. In the results, "verdict" is the moment at which the coordinators
//! committed the decision to fail over.
//!
//! After a host failure, the failover must wait until the old primary's lease has expired. The measured downtime is
//! compared with that wait.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    namespaces::{
        NamespaceLabOptions as WorldOptions, NetworkNamespaceLab, component,
        group::{self, GroupFailoverTimings, TestServiceProbeKind},
    },
};
use baton_model::{group::Lease, time::TimeSpan};

use crate::{
    installation::binaries,
    sample::LatencyDistribution,
    table::{BenchmarkReport, BenchmarkResultRow},
};

const NAME: &str = "failover";
/// A `coordinator.toml` fragment that overrides nothing, so that the coordinators use their default timings.
const DEFAULT_TIMES: &str = "[raft]\n";
/// How long a failure must persist before it triggers a failover.
const FAILURE_THRESHOLD: TimeSpan = TimeSpan(1_000);

#[derive(Debug, Clone, clap::Args)]
pub struct FailoverBenchmarkOptions {
    /// Lease durations to test, in seconds. Each test sets the health probe interval to the same value
    #[arg(long, value_delimiter = ',', default_values_t = [5])]
    pub settings: Vec<u64>,
    /// Number of failures to inject of each kind
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
}

/// The failure injected on the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrimaryFailure {
    /// The component is killed with SIGKILL.
    ComponentCrash,
    /// The host is disconnected from the network and all its processes are killed.
    HostFailure,
}

/// The time at which each phase of a failover completed, in milliseconds since the failure was injected.
struct FailoverTimings {
    verdict: f64,
    served: f64,
}

pub async fn run(options: FailoverBenchmarkOptions, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    let binaries = binaries()?;
    // Run the measurement on a blocking thread, because the test environment waits synchronously.
    let rows = tokio::task::spawn_blocking(move || measure(&options, &binaries)).await??;
    report.rows.extend(rows);
    report.notes.push(format!(
        "{NAME}: the failure must persist for {FAILURE_THRESHOLD}; the runbook stops the old primary if reachable, \
         transfers the role and starts the new primary"
    ));
    Ok(())
}

fn measure(options: &FailoverBenchmarkOptions, binaries: &BatonBinaries) -> Result<Vec<BenchmarkResultRow>> {
    let helper = horizon::find_lab_binary().context("find baton-lab next to this binary")?;
    let mut rows = Vec::new();
    for seconds in &options.settings {
        let lease = Lease {
            lasts: TimeSpan::from_secs(*seconds),
            stop_within: TimeSpan(group::STOP_WITHIN.as_millis() as u64),
        };
        for (failure, probe) in [
            (PrimaryFailure::ComponentCrash, TestServiceProbeKind::Process),
            (PrimaryFailure::ComponentCrash, TestServiceProbeKind::Port),
            (PrimaryFailure::HostFailure, TestServiceProbeKind::Process),
        ] {
            let scenario = match (failure, probe) {
                (PrimaryFailure::ComponentCrash, TestServiceProbeKind::Process) => "crash, detected by process probe",
                (PrimaryFailure::ComponentCrash, TestServiceProbeKind::Port) => "crash, detected by port probe",
                (PrimaryFailure::HostFailure, _) => "host failure",
            };
            let pace = GroupFailoverTimings {
                lease: format!("{{ lasts: {}, stop_within: {} }}", lease.lasts, lease.stop_within),
                automatic: format!("for: {FAILURE_THRESHOLD}, grace: {}s, cooldown: 1s", seconds + 2),
                every: format!("{seconds}s"),
                probe,
            };
            let environment = WorldOptions { pace, times: Some(DEFAULT_TIMES.to_owned()), ..WorldOptions::default() };
            let mut environment = NetworkNamespaceLab::build(helper.clone(), binaries.clone(), &environment)?;
            let mut times = Vec::new();
            for _ in 0..options.rounds {
                times.push(
                    round(&mut environment, failure, Duration::from_secs(seconds + 3))
                        .with_context(|| format!("{seconds} s, {scenario}"))?,
                );
            }
            environment.check_invariants()?;
            let of = |pick: fn(&FailoverTimings) -> f64| LatencyDistribution::of_ms(times.iter().map(pick));
            let (verdict, served) = (of(|times| times.verdict), of(|times| times.served));
            let row = |measure: &str, value: f64| {
                BenchmarkResultRow::new(NAME, format!("{seconds} s: {scenario} → {measure}"), value, "ms")
            };
            rows.push(row(&format!("verdict, median of {}", verdict.count()), verdict.median()));
            let served_row = row("first write served, median", served.median());
            let limit = match failure {
                PrimaryFailure::HostFailure => (lease.guaranteed_expiry().0 as f64, "lease expiry"),
                PrimaryFailure::ComponentCrash => (FAILURE_THRESHOLD.0 as f64, "failure threshold"),
            };
            rows.push(served_row.with_baseline(limit.0, limit.1, served.median() / limit.0));
            rows.push(row("first write served, slowest", served.max()));
        }
    }
    Ok(rows)
}

/// Injects one failure into the primary, and waits until the group has failed over and is healthy again.
///
/// Before injecting it, waits for `settle_time`, because Baton ignores failures for a short time after the previous
/// failover.
fn round(
    environment: &mut NetworkNamespaceLab,
    failure: PrimaryFailure,
    settle_time: Duration,
) -> Result<FailoverTimings> {
    let Some(active) = environment.active().into_iter().next() else {
        bail!("no host is active: {}", environment.diagnostics())
    };
    let (old, epoch) = (active.host, active.epoch);
    let new = if old == "h1" { "h2" } else { "h1" };
    environment.until_settled()?;
    environment.until_served(&old, epoch, settle_time)?;
    let (begun_ns, begun_ms) = (component::now_ns(), now_unix_ms());
    match failure {
        PrimaryFailure::ComponentCrash => {
            ensure!(environment.kill_component(&old), "the component is not running on {old}")
        }
        PrimaryFailure::HostFailure => {
            environment.network.unplug(&old)?;
            environment.network.processes(&old).kill()?;
        }
    }
    let new_epoch = environment.until_taken_over(new, epoch)?;
    environment.until_acknowledged(new, new_epoch, 1)?;
    let first_ns = environment.clients.acks().iter().filter(|ack| ack.epoch == new_epoch).map(|ack| ack.at_ns).min();
    let first_ns = first_ns.context("no write was acknowledged after the failover")?;
    let verdict_ms = failover_commit_ms(environment)?;
    if failure == PrimaryFailure::HostFailure {
        environment.network.heal()?;
        environment.cluster.start_agent(&environment.registry, &old)?;
    }
    environment.until_settled()?;
    environment.run_baton(&["auto", "rearm", group::GROUP, "--reason", "next benchmark round"])?;
    Ok(FailoverTimings {
        verdict: verdict_ms
            .checked_sub(begun_ms)
            .context("the failover was committed before the failure was injected")? as f64,
        served: (first_ns - begun_ns) as f64 / 1e6,
    })
}

/// Returns the time at which the coordinators committed the decision to start the latest failover. It can be compared
/// with local timestamps, because the coordinators run on this machine.
fn failover_commit_ms(environment: &NetworkNamespaceLab) -> Result<u64> {
    let runs = environment.cluster.json(&["runs", group::GROUP])?;
    let runs = runs.as_array().context("a list of runs")?;
    let newest = runs.iter().filter(|run| run["runbook"] == "failover");
    let newest = newest.max_by_key(|run| run["started"]["when"].as_u64()).context("no failover")?;
    newest["started"]["when"].as_u64().with_context(|| format!("the run has no start time: {newest}"))
}

fn now_unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
