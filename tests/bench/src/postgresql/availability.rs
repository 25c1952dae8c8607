//! Measures the outages of a healthy PostgreSQL primary when the HA tool itself or the network fails. Baton, Patroni
//! and pg_auto_failover have their default timeouts, and run one after the other on the same three hosts.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::packages::{self, DatabaseBinaries};
use clap::ValueEnum;

use super::{baton::unix_ms, create_root, until, with_logs};
use crate::table::BenchmarkReport;

mod auto_failover;
mod baton;
mod client;
mod cluster;
mod debian;
mod fault;
mod hosts;
mod patroni;
mod pgbouncer;
mod results;

use client::{ClientKind, CommitRecorder};
use cluster::ManagedCluster;
use fault::Fault;
use hosts::Hosts;
use results::{FaultOutcome, FaultOutcomes};

/// How long a cluster is watched after a fault has ended. Patroni acts only every 10 s.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(15);
/// A cluster that takes longer to become healthy needs an operator.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// A cluster is replaced after this many failovers, because Baton limits the repairs per hour.
const FAILOVERS_PER_CLUSTER: usize = 5;

#[derive(Debug, Clone, clap::Args)]
pub struct AvailabilityBenchmarkOptions {
    /// Faults to measure (default: all)
    #[arg(long, value_delimiter = ',', value_enum)]
    faults: Vec<Fault>,
    /// Installations to measure
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = [Setup::Baton, Setup::Patroni, Setup::PgAutoFailover])]
    tools: Vec<Setup>,
    /// Number of rounds per fault and tool
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Keep each cluster's directory, with its logs
    #[arg(long)]
    keep: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Setup {
    /// Three servers, quorum commit and automatic failover
    Baton,
    /// The same, with the client at the address of virtual-ip@1
    BatonVirtualIp,
    /// As baton, with new clients that connect directly, and others behind PgBouncer
    BatonPgbouncer,
    /// Two servers and a witness
    BatonPair,
    /// The same, with the servers under Debian's systemd unit
    BatonDebianPair,
    /// Three servers, with asynchronous replication and no automatic failover
    BatonBare,
    /// Three servers, quorum commit and three etcd members
    Patroni,
    /// Three servers, quorum commit and a monitor on a fourth host
    PgAutoFailover,
}

impl Setup {
    fn is_baton(self) -> bool {
        !matches!(self, Self::Patroni | Self::PgAutoFailover)
    }

    fn standbys(self) -> u8 {
        if matches!(self, Self::BatonPair | Self::BatonDebianPair) { 1 } else { 2 }
    }

    fn supports(self, fault: Fault) -> bool {
        match self {
            Self::Baton | Self::BatonVirtualIp | Self::BatonPair => true,
            Self::BatonPgbouncer | Self::BatonDebianPair => {
                matches!(fault, Fault::Switchover | Fault::ServerKilled | Fault::HostLost)
            }
            Self::BatonBare => !matches!(fault, Fault::ServerKilled | Fault::HostLost),
            // The benchmark `postgresql` compares these.
            Self::Patroni => !matches!(fault, Fault::Switchover | Fault::ServerKilled),
            Self::PgAutoFailover => !matches!(
                fault,
                Fault::DisksFull19
                    | Fault::Switchover
                    | Fault::ServerKilled
                    | Fault::CertificatesExpired
                    | Fault::AgentRevoked
                    | Fault::InvalidConfiguration
                    | Fault::Maintenance
                    | Fault::Removed
            ),
        }
    }
}

/// The name of a value on the command line.
fn argument_name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

pub async fn run(options: AvailabilityBenchmarkOptions, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    let programs = packages::ensure(&packages::POSTGRESQL, |line| eprintln!("{line}")).await?;
    let faults = if options.faults.is_empty() { Fault::value_variants() } else { &options.faults };

    let mut outcomes = FaultOutcomes::new();
    let mut errors = Vec::new();
    for &setup in &options.tools {
        let faults = faults.iter().filter(|&&fault| setup.supports(fault));
        let pending = faults.flat_map(|&fault| std::iter::repeat_n(fault, options.rounds)).collect();
        let mut series = FaultSeries { setup, pending, outcomes: &mut outcomes, description: None };
        while !series.pending.is_empty() {
            let remaining = series.pending.len();
            if let Err(error) = series.run_on_new_cluster(&programs, options.keep) {
                eprintln!("{error:#}");
                errors.push(format!("{}: {error:#}", argument_name(setup)));
            }
            // A cluster that cannot be set up would fail again.
            if series.pending.len() == remaining {
                break;
            }
        }
        report.notes.extend(series.description.map(|text| format!("{}: {text}", argument_name(setup))));
    }

    results::add_to_report(&outcomes, report);
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// The measurement of one installation.
struct FaultSeries<'a> {
    setup: Setup,
    pending: VecDeque<Fault>,
    outcomes: &'a mut FaultOutcomes,
    description: Option<String>,
}

impl FaultSeries<'_> {
    fn run_on_new_cluster(&mut self, programs: &DatabaseBinaries, keep: bool) -> Result<()> {
        let mut directory = create_root()?;
        directory.disable_cleanup(keep);
        let root = directory.path();
        eprintln!("{}: setting up a cluster in {}", argument_name(self.setup), root.display());

        Hosts::run(async |hosts: &Hosts| {
            let world = hosts.build_servers(root, programs, self.setup.standbys()).await?;
            match self.setup {
                Setup::Patroni => {
                    self.run_on(patroni::PatroniCluster::start(hosts, world, root, programs).await?, hosts).await
                }
                Setup::PgAutoFailover => {
                    let cluster = auto_failover::PgAutoFailoverCluster::start(hosts, world, root, programs).await?;
                    self.run_on(cluster, hosts).await
                }
                setup => self.run_on(baton::BatonCluster::start(hosts, world, root, setup).await?, hosts).await,
            }
        })
    }

    /// Measures pending faults for as long as the cluster recovers from them.
    async fn run_on(&mut self, mut cluster: impl ManagedCluster, hosts: &Hosts) -> Result<()> {
        self.description = Some(cluster.description());
        with_logs(wait_until_healthy(&cluster).await, || cluster.log_tail())?;

        let mut failovers = 0;
        while let Some(fault) = self.pending.pop_front() {
            let outcome = measure(&mut cluster, hosts, fault).await.context(argument_name(fault));
            let outcome = with_logs(outcome, || cluster.log_tail())?;
            eprintln!("  {}: {outcome}", argument_name(self.setup));
            self.outcomes.entry((fault, self.setup)).or_default().push(outcome);
            ensure!(outcome.lost == 0 || !self.setup.is_baton(), "{}: {outcome}", argument_name(fault));

            failovers += usize::from(outcome.role_moved);
            if fault == Fault::Removed || failovers == FAILOVERS_PER_CLUSTER || cluster.check_health().await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

async fn wait_until_healthy(cluster: &impl ManagedCluster) -> Result<()> {
    until(RECOVERY_TIMEOUT, "healthy cluster", async || cluster.check_health().await.map(|()| true)).await
}

async fn measure(cluster: &mut impl ManagedCluster, hosts: &Hosts, fault: Fault) -> Result<FaultOutcome> {
    let servers = cluster.servers().to_vec();
    let old = cluster.find_primary().await?;
    let postmaster = servers[old].postmaster();
    cluster.prepare(old).await?;

    let (kind, pooled) = match cluster.pooler() {
        Some(pooler) => {
            (ClientKind::New, Some(CommitRecorder::start(&servers[old], vec![pooler], ClientKind::New).await?))
        }
        None => (ClientKind::Established, None),
    };
    let client = CommitRecorder::start(&servers[old], cluster.endpoints(), kind).await?;

    let began = Instant::now();
    eprintln!("{}: the primary is {}, at Unix time {} ms", argument_name(fault), servers[old].name, unix_ms(began));
    let mut service = fault.inject(cluster, hosts, old, &client).await?;
    if fault != Fault::Removed {
        cluster.supervise_for(OBSERVATION_PERIOD).await?;
        service = service.and(wait_until_healthy(cluster).await).and(cluster.check_service(&client).await);
    }
    if let Some(pooled) = &pooled {
        service = service.and(cluster.check_service(pooled).await);
    }

    let downtime = sum_gaps(&client, began, "commits");
    let pooled_downtime = pooled.as_ref().map(|pooled| sum_gaps(pooled, began, "commits through PgBouncer"));
    if fault != Fault::Removed
        && let Some(steps) = cluster.step_timings(began)
    {
        eprintln!("  ms after the fault: {steps}");
    }
    if let Err(error) = &service {
        eprintln!("  {error:#}\n{}", cluster.log_tail());
    }

    let primary = cluster.find_primary().await.ok();
    let mut lost = 0;
    if let Some(primary) = primary {
        for recorder in pooled.iter().chain([&client]) {
            lost += recorder.count_lost(&servers[primary]).await?;
        }
    }

    Ok(FaultOutcome {
        downtime,
        pooled_downtime,
        role_moved: primary.is_some_and(|primary| primary != old),
        primary_stopped: servers[old].postmaster() != postmaster,
        needs_operator: service.is_err(),
        lost,
    })
}

/// Prints the intervals without commits, and returns their total length.
fn sum_gaps(client: &CommitRecorder, origin: Instant, label: &str) -> Duration {
    let gaps = client.gaps_since(origin);
    for gap in &gaps {
        eprintln!("  no {label} from {:.2?} to {:.2?}", gap.start, gap.end);
    }
    gaps.iter().map(|gap| gap.end - gap.start).sum()
}
