//! Measures the time from SIGKILL of the leader to the first commit on its successor.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

use crate::{
    environment::BenchmarkEnvironment,
    kv::{KvOperation, send_request},
    nodes::RaftNodeCluster,
    sample::LatencyDistribution,
    table::{BenchmarkReport, BenchmarkResultRow},
};

const NAME: &str = "leader-loss";
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct LeaderLossBenchmarkOptions {
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 15)]
    pub rounds: usize,
}

pub async fn run(options: LeaderLossBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let environment = BenchmarkEnvironment::create(directory)?;
    let mut nodes = RaftNodeCluster::start(&environment)?;
    let service = nodes.service(&environment)?;
    let mut times = Vec::new();
    for _ in 0..options.rounds {
        nodes.wait_until_caught_up(&service, TIMEOUT).await?;
        let leader = service.leader(TIMEOUT).await?;
        let mut others = Vec::new();
        for number in (0..3).filter(|number| *number != leader) {
            let mut client = service.client(number);
            // Send one write to this follower, only to open the connection before the measurement starts. The write is
            // expected to be rejected.
            let _ = send_request(&mut client, KvOperation::Put, 0).await;
            others.push(client);
        }
        let killed = Instant::now();
        nodes.kill(leader);
        'commits: loop {
            for client in &mut others {
                let result =
                    tokio::time::timeout(Duration::from_millis(500), send_request(client, KvOperation::Put, 1)).await;
                if matches!(result, Ok(Ok(()))) {
                    break 'commits;
                }
            }
            if killed.elapsed() > TIMEOUT {
                bail!("no commit within {TIMEOUT:?} after the leader was killed");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        times.push(killed.elapsed());
        nodes.start_one(&environment, leader)?;
    }
    let sample = LatencyDistribution::of(times);
    let row = BenchmarkResultRow::new(
        NAME,
        format!("SIGKILL → next commit, median of {}", sample.count()),
        sample.median(),
        "ms",
    );
    report.rows.push(row.at_most(500.0, "ms"));
    report.rows.push(BenchmarkResultRow::new(NAME, "SIGKILL → next commit, slowest", sample.max(), "ms"));
    Ok(())
}
