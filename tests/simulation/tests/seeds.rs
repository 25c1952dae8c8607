//! Runs the simulation: a batch of seeds, and a determinism check.

use std::process::Command;

use baton_simulation::{
    invariant::site_move::SiteOrderChecker,
    product::site::{DependencyShape, GROUPS, NEW_HOST, OLD_HOST, SiteScenario},
    simulated_hosts::{HostOperation, RecordedHostChange, SimulatedHosts},
    trace::SimulationTrace,
};

/// The default number of seeds to run, which takes under a minute on two CPUs. `SIM_SEEDS` overrides the count, and
/// `SIM_FROM` sets the first seed. `tests/long seeds` runs hundreds.
const SEEDS: u64 = 4;

fn env_number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|error| panic!("{name}={text:?} is not a number: {error}")),
        Err(_) => default,
    }
}

fn simulation() -> Command {
    Command::new(env!("CARGO_BIN_EXE_baton-simulation"))
}

#[test]
fn simulations_with_random_faults_violate_no_invariant() {
    let (seeds, from) = (env_number("SIM_SEEDS", SEEDS).max(1), env_number("SIM_FROM", 1));
    let run = simulation()
        .args(["--seeds", &seeds.to_string(), "--from", &from.to_string()])
        .output()
        .expect("the simulation binary starts");
    let stdout = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&run.stderr));
    // Check the seed count in the output, to prove that the seeds actually ran.
    assert!(stdout.contains(&format!("{seeds} seeds, 0 failed")), "{stdout}");
}

#[test]
fn simulated_disaster_recoveries_violate_no_invariant() {
    let from = baton_simulation::plan::sequence::FIRST_SEED.to_string();
    let run = simulation()
        .args(["--seeds", "1", "--from", &from, "--jobs", "1", "--no-shrink"])
        .output()
        .expect("the simulation binary starts");
    let stdout = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success() && stdout.contains("1 seeds, 0 failed"), "{stdout}");
}

#[test]
fn simulated_site_moves_survive_crashes_of_every_party() {
    let from = baton_simulation::plan::site::FIRST_SEED.to_string();
    let run = simulation()
        .args(["--seeds", "4", "--from", &from, "--jobs", "1", "--no-shrink"])
        .output()
        .expect("the simulation binary starts");
    let stdout = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success(), "{stdout}");
    for expected in ["4 seeds, 0 failed", "leader", "follower", "agent", "client"] {
        assert!(stdout.contains(expected), "{expected:?} is missing from {stdout}");
    }
}

#[test]
fn simulated_postgresql_outages_end_by_recommended_commands() {
    let from = baton_simulation::plan::outage::FIRST_SEED.to_string();
    let run = simulation()
        .args(["--seeds", "4", "--from", &from, "--no-shrink"])
        .output()
        .expect("the simulation binary starts");
    let stdout = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success() && stdout.contains("4 seeds, 0 failed"), "{stdout}");
}

#[test]
fn site_order_checker_detects_early_stops_and_starts() {
    use DependencyShape::{Chain, SharedDatabase};
    for (shape, forced, changes, expected) in [
        (Chain, false, "stop web, stop api, stop db, start db, start api, start web", ""),
        (Chain, false, "stop db", "api web"),
        (Chain, false, "stop web, stop api, stop db, start db, start web", "web"),
        (Chain, false, "stop web, stop api, undo api, undo web", ""),
        (Chain, false, "stop web, stop api, undo web", "web"),
        (Chain, false, "stop web, stop api, stop db, start db, undo api", "api"),
        (SharedDatabase, false, "stop api, stop db", "web"),
        (SharedDatabase, true, "stop db, start db, start web, start api", ""),
        (SharedDatabase, true, "start api", "api"),
    ] {
        let hosts = SimulatedHosts::new(1, &[OLD_HOST, NEW_HOST], SimulationTrace::default());
        GROUPS.iter().for_each(|group| hosts.set_running(OLD_HOST, group, true));
        let mut checker = SiteOrderChecker::new(SiteScenario { shape, forced, rolls_back: false });
        let mut found = Vec::new();
        for (verb, group) in changes.split(", ").filter_map(|change| change.split_once(' ')) {
            let (host, work) = match verb {
                "stop" => (OLD_HOST, HostOperation::Stop(group.to_owned())),
                "undo" => (OLD_HOST, HostOperation::Start(group.to_owned())),
                _ => (NEW_HOST, HostOperation::Start(group.to_owned())),
            };
            hosts.set_running(host, group, verb != "stop");
            found.extend(
                checker.check(&RecordedHostChange { tick: 0, host: host.to_owned(), work, task: None }, &hosts),
            );
        }
        assert_eq!(found.join(" "), expected, "{shape:?}: {changes}");
    }
}

#[test]
fn same_seed_produces_identical_trace() {
    let trace = |seed: &str| {
        simulation().args(["--seed", seed, "--trace"]).output().expect("the simulation binary starts").stdout
    };
    let (first, again) = (trace("3"), trace("3"));
    assert!(first.len() > 1_000, "the trace is unexpectedly short");
    let lines = |trace: &[u8]| String::from_utf8_lossy(trace).lines().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(lines(&first).into_iter().zip(lines(&again)).find(|(first, again)| first != again), None);
    assert_eq!(first.len(), again.len());
    assert_ne!(first, trace("5"));
}
