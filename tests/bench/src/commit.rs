//! Benchmarks commits and linearizable reads on three Raft nodes over mutual TLS.
//!
//! The results are compared with etcd and with the raw disk. Measurements alternate between Baton and etcd.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result};

use crate::{
    disk,
    environment::BenchmarkEnvironment,
    etcd::{self, EtcdCluster},
    installed,
    kv::{KvBenchmarkMeasurement, KvCluster, KvOperation, measure_window},
    nodes::RaftNodeCluster,
    sample::median,
    table::{BenchmarkReport, BenchmarkResultRow},
};

const NAME: &str = "commit";
/// The operations to measure, each with its number of concurrent clients.
const LOADS: [(KvOperation, usize); 5] = [
    (KvOperation::Put, 1),
    (KvOperation::Put, 16),
    (KvOperation::Put, 64),
    (KvOperation::Get, 1),
    (KvOperation::Get, 64),
];

/// Options that set how long the commit benchmark runs.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct CommitBenchmarkOptions {
    /// Number of times to measure each workload on each cluster
    #[arg(long, default_value_t = 7)]
    pub windows: usize,
    /// Duration of one measurement, in milliseconds
    #[arg(long, default_value_t = 2000)]
    pub window_ms: u64,
}

pub async fn run(options: CommitBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let environment = BenchmarkEnvironment::create(directory)?;
    let before = disk::fdatasync(environment.path(), Duration::from_secs(1))?;
    let nodes = RaftNodeCluster::start(&environment)?;
    let ours = nodes.service(&environment)?;
    let etcd = match installed::program("etcd") {
        Some(program) => {
            report.notes.push(format!("commit: compared with {}", etcd::version(&program)?));
            Some(EtcdCluster::start(&environment, &program)?)
        }
        None => {
            report.notes.push("commit: no comparison, because etcd is not installed (apt install etcd-server)".into());
            None
        }
    };
    let theirs = etcd.as_ref().map(|etcd| etcd.service(&environment)).transpose()?;
    for (workload, client_count) in LOADS {
        measure(options, workload, client_count, &ours, theirs.as_ref(), report).await?;
    }
    drop((nodes, etcd));
    let after = disk::fdatasync(environment.path(), Duration::from_secs(1))?;
    report.rows.push(BenchmarkResultRow::new(NAME, "raw disk: 4 KiB + fdatasync", (before.0 + after.0) / 2.0, "/s"));
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        "raw disk, p50",
        median([before.1.median(), after.1.median()]),
        "ms",
    ));
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        "raw disk, p99",
        before.1.percentile(0.99).max(after.1.percentile(0.99)),
        "ms",
    ));
    Ok(())
}

async fn measure(
    options: CommitBenchmarkOptions,
    workload: KvOperation,
    client_count: usize,
    ours: &KvCluster,
    theirs: Option<&KvCluster>,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let length = Duration::from_millis(options.window_ms);
    let our_clients = ours.clients(client_count).await?;
    let their_clients = match theirs {
        Some(service) => Some(service.clients(client_count).await?),
        None => None,
    };
    let (mut own, mut other) = (Vec::new(), Vec::new());
    for turn in 0..options.windows {
        // Alternate which cluster goes first, so that neither always runs right after the other.
        for side in [turn % 2, (turn + 1) % 2] {
            match (&their_clients, side) {
                (_, 0) => {
                    own.push(measure_window(&our_clients, workload, length).await.context("benchmark baton-log")?)
                }
                (Some(clients), _) => {
                    other.push(measure_window(clients, workload, length).await.context("benchmark etcd")?)
                }
                (None, _) => {}
            }
        }
    }
    let operation = if workload == KvOperation::Put { "put" } else { "linearizable get" };
    let plural = if client_count == 1 { "client" } else { "clients" };
    let row = |figure: &str, unit: &'static str, read: &dyn Fn(&KvBenchmarkMeasurement) -> f64| {
        let row = BenchmarkResultRow::new(
            NAME,
            format!("{operation}, {client_count} {plural}, {figure}"),
            median(own.iter().map(read)),
            unit,
        );
        if other.is_empty() {
            return row;
        }
        let ratio = median(own.iter().zip(&other).map(|(own, other)| read(own) / read(other)));
        row.with_baseline(median(other.iter().map(read)), "etcd", ratio)
    };
    let mut rate = row("rate", "/s", &|window| window.per_second);
    let mut p50 = row("p50", "ms", &|window| window.times.median());
    let p99 = row("p99", "ms", &|window| window.times.percentile(0.99));
    match (workload, client_count) {
        (KvOperation::Put, 64) => rate = with_ratio(rate, "≥ 2 × etcd's", |ratio| ratio >= 2.0),
        (KvOperation::Put, 1) => p50 = with_ratio(p50, "≤ etcd's", |ratio| ratio <= 1.0),
        (KvOperation::Get, 64) => rate = with_ratio(rate, "≥ 2.5 × etcd's", |ratio| ratio >= 2.5),
        _ => {}
    }
    report.rows.extend([rate, p50, p99]);
    Ok(())
}

fn with_ratio(row: BenchmarkResultRow, target: &str, met: impl FnOnce(f64) -> bool) -> BenchmarkResultRow {
    match row.ratio {
        Some(ratio) => row.with_target(target.to_owned(), met(ratio)),
        None => row,
    }
}
