//! Counts needless failovers: the primary is healthy but saturated, its hosts pause, and the network drops packets.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_lab::{
    namespaces::wan::WanLinkProfile,
    packages::{self, DatabaseBinaries},
    postgresql::{NAME, PostgresWriteClients},
    processes::run_in_real_time,
};
use rustix::process::Signal;

use super::{
    baton::BatonBenchmarkDriver,
    compared_tool::build_servers,
    create_root, load, round,
    scenario::{DISTANT_LATENCY, Timing, run_on_network},
};
use crate::table::{BenchmarkReport, BenchmarkResultRow};

const BENCHMARK: &str = "stability";
const CLIENTS: u32 = 32;
const PAUSE: Duration = Duration::from_millis(200);
/// The time between two pauses. The hosts take turns.
const PAUSE_INTERVAL: Duration = Duration::from_secs(2);
const LOSES_ONE_IN: u32 = 100;

#[derive(Debug, Clone, clap::Args)]
pub struct StabilityBenchmarkOptions {
    /// Duration of the load
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The preset to measure
    #[arg(long, value_enum, default_value_t = Timing::Standard)]
    timing: Timing,
}

pub async fn run(options: StabilityBenchmarkOptions, report: &mut BenchmarkReport) -> Result<()> {
    let programs = packages::ensure(&packages::POSTGRESQL, |line| eprintln!("{line}")).await?;
    let duration = Duration::from_secs(60 * options.minutes);
    let latency = if options.timing == Timing::Distant { DISTANT_LATENCY } else { Duration::ZERO };
    let link = WanLinkProfile { latency, loses_one_in: LOSES_ONE_IN };
    run_on_network(Some(link), async || measure(options.timing, duration, &programs, &mut report.rows).await)
}

async fn measure(
    timing: Timing,
    duration: Duration,
    programs: &DatabaseBinaries,
    rows: &mut Vec<BenchmarkResultRow>,
) -> Result<()> {
    let root = create_root()?;
    let world = build_servers(root.path(), programs).await?;
    load::prepare(&world).await?;
    let baton = BatonBenchmarkDriver::install(world, root.path(), timing)?;
    baton.apply()?;
    let (lab, servers) = (&baton.lab, &baton.lab.world.servers);
    let primary = round::wait_until_healthy(&baton, servers).await?;
    let read_term =
        || Ok::<_, anyhow::Error>(lab.cluster.json(&["cluster", "members"])?["term"].as_f64().unwrap_or(0.0));
    let (term, runs, postmaster) = (read_term()?, baton.runs()?.len(), servers[primary].postmaster());
    let writer = PostgresWriteClients::start(&servers[primary..=primary], 0).await?;
    let (load, started) = (load::start(&lab.world, &servers[primary], CLIENTS)?, Instant::now());
    // Otherwise the load would lengthen the pauses.
    run_in_real_time()?;
    for host in (0..servers.len()).cycle() {
        if started.elapsed() >= duration || servers[primary].postmaster() != postmaster {
            break;
        }
        servers[host].freeze();
        baton.signal_host(host, Signal::STOP);
        thread::sleep(PAUSE);
        baton.signal_host(host, Signal::CONT);
        servers[host].thaw();
        tokio::time::sleep(PAUSE_INTERVAL).await;
    }
    let (minutes, is_intact) = (started.elapsed().as_secs_f64() / 60.0, servers[primary].postmaster() == postmaster);
    eprintln!("{}: {}", timing.name(), load.log_tail());
    drop(load);
    let pause = writer.longest_pause(started).map_or(0.0, |pause| pause.duration.as_secs_f64() * 1000.0);
    let runs = baton.runs()?.split_off(runs);
    let failovers = runs.iter().filter(|run| run["runbook"] == "failover").count();
    let row = |measure: &str, value: f64, unit: &'static str| {
        BenchmarkResultRow::new(BENCHMARK, format!("{}, {measure}", timing.name()), value, unit)
    };
    rows.extend([
        row("duration", minutes, "min"),
        row("failovers", failovers as f64, "").at_most(0.0, ""),
        row("repairs", (runs.len() - failovers) as f64, ""),
        row("elections", read_term()? - term, ""),
        row("longest time between commits", pause, "ms"),
    ]);
    if !is_intact || failovers > 0 {
        let runs = lab.cluster.baton(&["runs", NAME])?.stdout;
        eprintln!("{}\nthe logs are in {}", String::from_utf8_lossy(&runs), root.keep().display());
    }
    ensure!(is_intact, "with timing {}, the primary was stopped after {minutes:.1} min", timing.name());
    Ok(())
}
