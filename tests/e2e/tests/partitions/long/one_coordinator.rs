//! A host is partitioned from only one coordinator, or one coordinator is isolated. Neither may cause a failover.

use std::time::Duration;

use anyhow::ensure;
use baton_lab::namespaces::{NamespaceLabOptions, group::GroupFailoverTimings, network::COORDINATORS};
use baton_test_kit::poll::poll_until;

use crate::{UnwrapWithErrorChain, build_namespace_lab, member};

/// A primary lease duration that is long enough for the coordinators to elect a new leader before the lease expires, as
/// docs/concepts/leases.md requires.
const LEASE: Duration = Duration::from_secs(5);

fn long_lease_options() -> NamespaceLabOptions {
    NamespaceLabOptions {
        pace: GroupFailoverTimings {
            lease: "{ lasts: 5s, stop_within: 1s }".to_owned(),
            ..GroupFailoverTimings::default()
        },
        ..NamespaceLabOptions::default()
    }
}

fn others(than: &str) -> Vec<&'static str> {
    COORDINATORS.into_iter().filter(|name| *name != than).collect()
}

#[test]
fn primary_partitioned_from_leader_keeps_serving() {
    let mut world = build_namespace_lab(&long_lease_options());
    let epoch = world.until_active("h1").or_panic();
    let leader = world.leader().or_panic();
    world.network.cut("h1", leader).or_panic();
    world.until_reached_by("h1", &others(leader)).or_panic();
    let pause = world.until_served("h1", epoch, 4 * LEASE).or_panic();
    world.network.heal().or_panic();
    let status = world.until_settled().or_panic();
    assert_eq!(status["primary"], member("h1"), "{status}");
    assert_eq!(world.until_active("h1").or_panic(), epoch);
    println!("longest time without a write: {pause:?}");
    assert_eq!(world.check_invariants().or_panic().run_periods.len(), 1, "the component was never stopped");
}

#[test]
fn leader_partitioned_from_standby_hands_over_once() {
    let mut world = build_namespace_lab(&long_lease_options());
    let epoch = world.until_active("h1").or_panic();
    let leader = world.leader().or_panic();

    world.network.cut("h2", leader).or_panic();
    let next = poll_until(Duration::from_secs(40), "another leader", || {
        let next = world.leader()?;
        ensure!(next != leader, "{leader} still leads");
        Ok(next)
    });
    let next = next.or_panic();

    world.network.heal().or_panic();
    world.until_served("h1", epoch, 2 * LEASE).or_panic();
    assert_eq!(world.leader().or_panic(), next);
    assert_eq!(world.check_invariants().or_panic().run_periods.len(), 1, "the component was never stopped");
}

#[test]
fn task_sent_by_isolated_leader_runs_only_once() {
    let mut world = build_namespace_lab(&long_lease_options());
    let epoch = world.until_active("h1").or_panic();
    let leader = world.leader().or_panic();
    // Block the leader's messages to the primary, so that a task sent to it stays queued in the connection.
    world.network.cut_one_way(leader, "h1").or_panic();
    let run = world.cluster.baton(&["run", "svc", "note", "--yes", "--detach", "--reason", "a test"]).expect("baton");
    assert!(run.status.success(), "{run:?}");
    world.network.isolate(leader).or_panic();
    let next = world.leader().or_panic();
    assert_ne!(next, leader);
    let pause = world.until_served("h1", epoch, 2 * LEASE).or_panic();
    world.network.heal().or_panic();
    world.until_settled().or_panic();
    let more = world.until_served("h1", epoch, LEASE).or_panic();
    println!("longest time without a write: {pause:?}, after the cut {more:?}");
    assert_eq!(world.notes("h1"), 1, "the step ran exactly once");
    assert_eq!(world.check_invariants().or_panic().run_periods.len(), 1, "the component was never stopped");
}
