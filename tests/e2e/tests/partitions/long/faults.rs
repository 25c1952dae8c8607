//! Injects a sequence of random faults while automatic failover is enabled. The primary-only service must never run on
//! two hosts at once. After one automatic failover, a second must not happen until the operator re-enables it.
//!
//! Failovers are counted from the epochs in which the service was started.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use baton_lab::namespaces::{
    NamespaceLabOptions, NetworkNamespaceLab,
    checker::MANUAL_START_EPOCH,
    network::{COORDINATORS, HOSTS},
    world::until,
};
use baton_system_tests::seed;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::Signal;

use crate::{UnwrapWithErrorChain, build_namespace_lab, env_count, member, other};

/// The range of fault durations. The upper bound exceeds the time that a failover takes.
const FAULT_DURATION_MS: std::ops::Range<u64> = 200..9_000;
/// How long a component started manually on the wrong host may run. It is probed every 500 ms and then stopped.
const MANUAL_START_MAX_RUNTIME: Duration = Duration::from_secs(3);
/// Timeout for the group to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Debug, Clone, PartialEq)]
enum RandomFault {
    /// The host is cut off from every coordinator.
    CutHost(&'static str),
    CutSome(Vec<(&'static str, &'static str)>),
    CutOneWay(Vec<(&'static str, &'static str)>),
    Isolate(&'static str),
    Unplug(&'static str),
    KillComponent(&'static str),
    KillAgent(&'static str),
    KillCoordinators(Vec<usize>),
    StopCoordinator(usize),
    /// The agent is suspended, so its watchdog resets the host.
    StopAgent(&'static str),
    /// All processes on the host are killed, and the agent restarts immediately.
    Reboot(&'static str),
    StartOnWrongHost(&'static str),
    /// The component is killed, and then its host is cut off.
    KillThenCut(&'static str),
}

fn pick<T: Copy>(rng: &mut StdRng, from: &[T]) -> T {
    from[rng.random_range(0..from.len())]
}

fn pairs(rng: &mut StdRng) -> Vec<(&'static str, &'static str)> {
    let nodes: Vec<&'static str> = COORDINATORS.into_iter().chain(HOSTS).collect();
    let number = rng.random_range(2..=8);
    let mut pairs: Vec<_> = (0..number).map(|_| (pick(rng, &nodes), pick(rng, &nodes))).collect();
    pairs.retain(|(one, two)| one != two);
    pairs
}

fn fault(rng: &mut StdRng, primary: &'static str, leader: usize) -> RandomFault {
    let host = pick(rng, &[primary, primary, other(primary)]);
    let coordinator = pick(rng, &[leader, 0, 1, 2]);
    match rng.random_range(0..16) {
        0 | 1 => RandomFault::CutHost(host),
        2 => RandomFault::CutSome(pairs(rng)),
        3 | 4 => RandomFault::CutOneWay(pairs(rng)),
        5 => RandomFault::Isolate(pick(rng, &[COORDINATORS[coordinator], host])),
        6 => RandomFault::Unplug(pick(rng, &[COORDINATORS[coordinator], host])),
        7 | 8 => RandomFault::KillComponent(primary),
        9 => RandomFault::KillAgent(host),
        10 => RandomFault::KillCoordinators(vec![coordinator]),
        11 => RandomFault::KillCoordinators(vec![0, 1, 2]),
        12 => RandomFault::StopCoordinator(coordinator),
        13 => RandomFault::StopAgent(host),
        14 if rng.random_bool(0.5) => RandomFault::Reboot(host),
        14 => RandomFault::KillThenCut(primary),
        _ => RandomFault::StartOnWrongHost(other(primary)),
    }
}

fn apply(world: &mut NetworkNamespaceLab, fault: &RandomFault) -> Result<()> {
    match fault {
        RandomFault::CutHost(host) => {
            COORDINATORS.iter().try_for_each(|coordinator| world.network.cut(host, coordinator))
        }
        RandomFault::CutSome(pairs) => pairs.iter().try_for_each(|(one, two)| world.network.cut(one, two)),
        RandomFault::CutOneWay(pairs) => pairs.iter().try_for_each(|(from, to)| world.network.cut_one_way(from, to)),
        RandomFault::Isolate(node) => world.network.isolate(node),
        RandomFault::Unplug(node) => world.network.unplug(node),
        RandomFault::KillComponent(host) => {
            world.kill_component(host);
            Ok(())
        }
        RandomFault::KillAgent(host) => {
            world.cluster.kill_agent(host);
            Ok(())
        }
        RandomFault::KillCoordinators(numbers) => {
            numbers.iter().for_each(|number| world.cluster.kill_coordinator(*number));
            Ok(())
        }
        RandomFault::StopCoordinator(number) => {
            world.cluster.signal_coordinator(*number, Signal::STOP);
            Ok(())
        }
        RandomFault::StopAgent(host) => {
            world.cluster.signal_agent(host, Signal::STOP);
            Ok(())
        }
        RandomFault::Reboot(host) => {
            world.network.processes(host).kill()?;
            world.cluster.kill_agent(host);
            world.cluster.start_agent(&world.registry, host)
        }
        RandomFault::StartOnWrongHost(host) => world.start_component_manually(host),
        RandomFault::KillThenCut(host) => {
            world.kill_component(host);
            // The sleep is part of the fault: the agent may or may not have reported the crash by then.
            thread::sleep(Duration::from_millis(300));
            COORDINATORS.iter().try_for_each(|coordinator| world.network.cut(host, coordinator))
        }
    }
}

/// Restores all connections, and starts all processes that do not run.
fn repair(world: &mut NetworkNamespaceLab) -> Result<()> {
    world.network.heal()?;
    for number in 0..world.cluster.coordinator_count() {
        if !world.cluster.signal_coordinator(number, Signal::CONT) {
            world.cluster.kill_coordinator(number);
            world.cluster.start_coordinator(&world.registry, number)?;
        }
    }
    for host in HOSTS {
        if !world.cluster.signal_agent(host, Signal::CONT) {
            world.cluster.kill_agent(host);
            world.cluster.start_agent(&world.registry, host)?;
        }
    }
    Ok(())
}

/// The group's state once it has recovered.
#[derive(Debug, Clone, Copy)]
struct StableGroupState {
    primary: &'static str,
    epoch: u64,
    limited: bool,
}

/// Waits until the group has recovered, and meanwhile acts as an operator would. It retries a halted run. It also
/// starts the service if that is stopped and automatic failover is disabled.
fn wait_until_stable(world: &mut NetworkNamespaceLab) -> Result<StableGroupState> {
    let started = Instant::now();
    loop {
        match check_stable(world) {
            Ok(stable) => return Ok(stable),
            Err(error) if started.elapsed() > RECOVERY_TIMEOUT => {
                return Err(error.context(format!("the group did not recover: {}", world.diagnostics())));
            }
            Err(_) => {}
        }
        // Restart any host that its watchdog has reset in the meantime.
        repair(world)?;
        act_as_operator(world)?;
        thread::sleep(Duration::from_millis(100));
    }
}

fn check_stable(world: &NetworkNamespaceLab) -> Result<StableGroupState> {
    let status = world.status()?;
    ensure!(status["open_run"].is_null(), "a run is open: {status}");
    let primary = if status["primary"] == member("h1") { "h1" } else { "h2" };
    let limited = status["automatic"]["limited"].is_object();
    match world.active().as_slice() {
        [one] if one.host == primary && status["epoch"] == one.epoch => {
            Ok(StableGroupState { primary, epoch: one.epoch, limited })
        }
        other => bail!("active: {other:?}"),
    }
}

fn act_as_operator(world: &NetworkNamespaceLab) -> Result<()> {
    let Ok(status) = world.status() else { return Ok(()) };
    let run = &status["open_run"];
    if run["phase"] == "halted" {
        let id = run["id"].as_str().unwrap_or_default();
        let args = |verb| {
            ["--reason", "the operator's turn"].iter().fold(vec![verb, id], |mut all, word| {
                all.push(word);
                all
            })
        };
        // Retry the run, or abort it if the retry is refused. If both are refused, the next iteration tries again.
        if !world.cluster.baton(&args("retry"))?.status.success() {
            drop(world.cluster.baton(&args("abort"))?);
        }
    } else if run.is_null() && status["automatic"]["limited"].is_object() && world.active().is_empty() {
        drop(world.run("start", &[]));
    }
    Ok(())
}

#[test]
fn random_faults_cause_no_split_brain_or_repeated_automatic_failover() {
    let seed = seed::seed();
    println!("BATON_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = build_namespace_lab(&NamespaceLabOptions { watchdogs: true, ..NamespaceLabOptions::default() });
    let mut stable = wait_until_stable(&mut world).or_panic();
    let (mut failovers, mut limited_faults) = (0, 0);
    for round in 0..env_count("BATON_FAULTS", 4) {
        let leader = world.cluster.leader().unwrap_or(0);
        let fault = fault(&mut rng, stable.primary, leader);
        let duration = Duration::from_millis(rng.random_range(FAULT_DURATION_MS));
        println!("{round}: {fault:?} for {duration:?}; {stable:?}");
        let started = Instant::now();
        apply(&mut world, &fault).or_panic();
        // This is the fault's duration, not a wait for a condition.
        while started.elapsed() < duration {
            thread::sleep(Duration::from_millis(200));
            world.check_invariants().or_panic();
        }
        repair(&mut world).or_panic();
        let next = wait_until_stable(&mut world).or_panic();
        world.check_invariants().or_panic();
        let moved = next.epoch - stable.epoch;
        limited_faults += usize::from(stable.limited);
        failovers += usize::try_from(moved).expect("the count fits in usize");
        let most = u64::from(!stable.limited);
        assert!(moved <= most, "{moved} automatic failovers, from {stable:?} to {next:?}; {}", world.diagnostics());
        assert!(
            moved == 0 || next.limited,
            "the group failed over but further automatic failovers are still allowed: {}",
            world.diagnostics()
        );
        stable = next;
        // If the last failover has disabled automatic failover, re-enable it 60 % of the time. Otherwise leave it
        // disabled for the next fault.
        if stable.limited && rng.random_bool(0.6) {
            world.until_settled().or_panic();
            if rng.random_bool(0.5) {
                world.run("switchback", &["--to", member(other(stable.primary))]).or_panic();
            } else {
                world.run_baton(&["auto", "rearm", "svc", "--reason", "the next one"]).or_panic();
            }
            let before = stable.epoch;
            stable = wait_until_stable(&mut world).or_panic();
            assert!(!stable.limited && stable.epoch <= before + 1, "{stable:?}; {}", world.diagnostics());
        }
    }
    assert_manual_starts_stopped(&world);
    let verdict = world.check_invariants().or_panic();
    println!(
        "BATON_SEED={seed}: {failovers} automatic failovers, {limited_faults} faults while limited, {} moves in all, smallest gap {:?}, median {:?}",
        verdict.gaps.len(),
        verdict.smallest_gap(),
        verdict.median_gap()
    );
}

/// Checks that every manually started component was stopped in time.
fn assert_manual_starts_stopped(world: &NetworkNamespaceLab) {
    until("manually started components are stopped", || {
        ensure!(world.active().iter().all(|one| one.epoch != MANUAL_START_EPOCH), "{:?}", world.active());
        Ok(())
    })
    .or_panic();
    for one in world.active_periods().into_iter().filter(|one| one.epoch == MANUAL_START_EPOCH) {
        let ran = Duration::from_nanos(one.last_ns - one.first_ns);
        println!("manually started on {}: ran for {ran:?}", one.host);
        assert!(ran < MANUAL_START_MAX_RUNTIME, "{one:?}");
    }
}
