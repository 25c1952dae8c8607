//! Tests a host that is partitioned while the leader is sending a task to its agent.

use std::time::Duration;

use baton_lab::namespaces::{network::COORDINATORS, world::until};

use crate::{UnwrapWithErrorChain, build_namespace_lab, long_sessions, was_ordered};

/// Regression test. After a host is partitioned, the leader may notice slightly later than the other coordinators, and
/// still send it a task. That task must not block the failover.
#[test]
fn task_in_flight_to_partitioned_host_does_not_block_failover() {
    let mut world = build_namespace_lab(&long_sessions("500ms"));
    let epoch = world.until_active("h1").or_panic();
    let leader = world.leader().or_panic();
    // Automatic failover is suppressed for a grace period after each run. A run has just started the service, so wait
    // for that period to end.
    world.until_served("h1", epoch, Duration::from_secs(2)).or_panic();
    world.network.cut_one_way(leader, "h1").or_panic();
    assert!(world.kill_component("h1"));
    until("the failover has begun", || {
        let status = world.status()?;
        anyhow::ensure!(status["open_run"]["phase"] == "running", "{status}");
        Ok(())
    })
    .or_panic();
    for coordinator in COORDINATORS {
        world.network.cut("h1", coordinator).or_panic();
    }
    let new_epoch = world.until_taken_over("h2", epoch).or_panic();
    assert_eq!(new_epoch, epoch + 1);
    assert!(was_ordered(&world, "svc-2/1@h1#1"), "the order was never sent, so the test proves nothing");
    world.network.heal().or_panic();
    world.until_settled().or_panic();
    world.until_acknowledged("h2", new_epoch, 20).or_panic();
    world.check_invariants().or_panic();
}
