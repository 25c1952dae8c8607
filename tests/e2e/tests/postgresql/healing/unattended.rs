//! Injects random faults into a group that no operator attends, while a [`Witness`] watches.
//!
//! `BATON_SEED` sets the order of the faults. `BATON_FAULTS` selects some, as in `FrozenDisk,StrayCopy`.
//! `BATON_FENCING` selects `standbys`, or `lease` or `quorum` on version 2; by default each gets a third of the time.
//! Clients connect directly and through every [`Route`], except for the virtual IP with quorum fencing.

use std::{
    env,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_system_tests::seed;
use baton_test_kit::poll::poll_until;
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use super::{
    faults::{Fault, InjectedFault},
    fixture::{DiskLayout, HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, SERVERS, with_group},
    routing::Route,
    witness::Witness,
    workload,
};

/// The product's limits assume that faults are rare.
pub const RAISED_LIMITS: &str = "cooldown: 1s, repairs: { start: { rate_limit: none }, rejoin: { rate_limit: none } }";
/// How long a second fault waits for a repair to start. A short fault may need none.
const REPAIR_START_TIMEOUT: Duration = Duration::from_secs(8);
/// A repair can still react to a fault that has just ended. The next fault would then be a second one.
const QUIET_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
struct PlannedFault {
    fault: Fault,
    /// The position of the host after the primary, which is 0.
    offset: usize,
    /// How long the fault lasts at least.
    duration: Duration,
}

impl PlannedFault {
    fn new(fault: Fault, offset: usize, rng: &mut StdRng) -> Self {
        Self { fault, offset, duration: Duration::from_millis(rng.random_range(1000..8000)) }
    }

    fn relative_to(self, primary: usize) -> InjectedFault {
        InjectedFault { fault: self.fault, host: (primary + self.offset) % SERVERS, is_primary: self.offset == 0 }
    }
}

fn selected_faults() -> Vec<Fault> {
    let all = || Fault::CRASHES.into_iter().chain(Fault::OTHERS);
    let Ok(names) = env::var("BATON_FAULTS") else { return all().collect() };
    let find = |name: &str| {
        let fault = all().find(|fault| format!("{fault:?}") == name);
        fault.unwrap_or_else(|| panic!("BATON_FAULTS: {name:?} is not one of {:?}", all().collect::<Vec<_>>()))
    };
    names.split(',').map(find).collect()
}

/// Returns each fault once for the primary and once for a standby, in random order. A third of the crashes are followed
/// by a second one.
fn plan_rounds(faults: &[Fault], rng: &mut StdRng) -> Vec<(PlannedFault, Option<PlannedFault>)> {
    let crashes: Vec<Fault> = faults.iter().copied().filter(|fault| Fault::CRASHES.contains(fault)).collect();
    let mut rounds = Vec::new();
    for &fault in faults {
        for offset in [0, rng.random_range(1..SERVERS)].into_iter().filter(|offset| fault.applies_to(*offset == 0)) {
            let second = crashes.choose(rng).filter(|_| crashes.contains(&fault) && rng.random_ratio(1, 3));
            let second = second.map(|second| PlannedFault::new(*second, rng.random_range(0..SERVERS), rng));
            rounds.push((PlannedFault::new(fault, offset, rng), second));
        }
    }
    rounds.shuffle(rng);
    rounds
}

fn wait_for_commit(group: &HealingGroup, witness: &mut Witness) -> Result<usize> {
    let since = Instant::now();
    witness.watch_until(group, RECOVERY_TIMEOUT, "commit during the fault", |_| group.clients.writer_since(since))
}

fn inject_second(group: &mut HealingGroup, witness: &mut Witness, planned: PlannedFault, writer: usize) -> Result<()> {
    let repair = poll_until(REPAIR_START_TIMEOUT, "repair", || {
        let run = group.status()?["open_run"]["runbook"].clone();
        ensure!(!run.is_null());
        Ok(run)
    });
    let fault = planned.relative_to(writer);
    println!("  then {fault}{}", repair.map_or_else(|_| String::new(), |run| format!(" during {run}")));
    fault.start(group)?;
    witness.record(fault);
    // With two faults, the group may have to wait for a host, so writes need not resume yet.
    witness.watch(group, Instant::now() + planned.duration)?;
    group.end_faults()
}

fn run_round(
    group: &mut HealingGroup,
    witness: &mut Witness,
    (first, second): (PlannedFault, Option<PlannedFault>),
) -> Result<()> {
    witness.watch(group, Instant::now() + QUIET_TIME)?;
    let primary = group.wait_until_healthy()?;
    let (started, fault) = (Instant::now(), first.relative_to(primary));
    println!("{fault}");
    let undo = fault.start(group)?;
    witness.record(fault);
    let held_until = Instant::now() + first.duration;
    let writer = match fault.is_healed() {
        true => {
            let writer = wait_for_commit(group, witness)?;
            witness.wait_for_routes(group, fault.fault.stopped_route())?;
            // The host stays silent until they have recovered, so that no reset can help them.
            if group.has_host_without_power() {
                witness.wait_for_established(group, fault.fault.stopped_route())?;
            }
            writer
        }
        false => witness.wait_for_alert(group).map(|()| primary)?,
    };
    witness.watch(group, held_until)?;
    let writer = group.clients.current_writer().unwrap_or(writer);
    undo.map_or(Ok(()), |undo| undo(group))?;
    group.end_faults()?;
    if let Some(second) = second {
        inject_second(group, witness, second, writer)?;
    }
    let ended = Instant::now();
    witness.wait_for_recovery(group)?;
    let new_primary = group.wait_until_healthy()?;
    ensure!(fault.may_cause_failover() || new_primary == primary, "the fault caused a failover");
    let outage = |route| format!(", {route} {:.1?}", group.route_clients.longest_outage(route, started));
    let route_outages: String = group.route_clients.routes().into_iter().map(outage).collect();
    println!(
        "  write outage {:.2?}{route_outages}; healthy and without alerts {:.1?} after the fault ended, with primary {}",
        group.clients.longest_outage(started),
        ended.elapsed(),
        HOSTS[new_primary]
    );
    Ok(())
}

/// Runs at least one round in each fencing mode, and starts no further round after this time.
pub fn run_for(duration: Duration) {
    let modes = env::var("BATON_FENCING")
        .map_or_else(|_| ["standbys", "lease", "quorum"].map(String::from).to_vec(), |mode| vec![mode]);
    let (seed, faults, mut witness) = (seed::seed(), selected_faults(), Witness::default());
    println!("BATON_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut rounds = std::iter::repeat_with(|| plan_rounds(&faults, &mut rng)).flatten();
    for mode in &modes {
        println!("fencing: {mode}");
        let detection = if mode == "quorum" { "unreachable_after: 750ms, " } else { "" };
        let routes = if mode == "quorum" { vec![Route::Dns, Route::PgBouncer] } else { Route::ALL.to_vec() };
        let is_possible = |fault: Fault| fault.route().is_none_or(|route| routes.contains(&route));
        if !faults.iter().copied().any(is_possible) {
            println!("none of the selected faults is possible");
            continue;
        }
        let options = HealingOptions {
            routes: routes.clone(),
            disks: DiskLayout::OnePerServer,
            requires_password: true,
            server_settings: workload::SERVER_SETTINGS.to_owned(),
            ..HealingOptions::with_fencing(mode, &format!("automatic: {{ {detection}{RAISED_LIMITS} }}"))
        };
        let deadline = Instant::now() + duration.div_f64(modes.len() as f64);
        with_group(&options, |group| {
            let jobs = workload::start(group)?;
            witness.wait_for_recovery(group).context("before the first fault")?;
            loop {
                let round = rounds.find(|(first, _)| is_possible(first.fault)).context("no fault is selected")?;
                run_round(group, &mut witness, round).with_context(|| format!("{round:?} with BATON_SEED={seed}"))?;
                if Instant::now() >= deadline {
                    break;
                }
            }
            poll_until(RECOVERY_TIMEOUT, "a batch job", || {
                (jobs.load(Ordering::Relaxed) > 0).then_some(()).context("none")
            })?;
            println!("{} commits were acknowledged, and none was lost", group.clients.acknowledgements().len());
            Ok(())
        });
    }
    witness.print_summary();
}
