//! Asymmetric partitions: messages arrive in only one direction.

use std::time::Duration;

use anyhow::{bail, ensure};
use baton_lab::namespaces::{
    NamespaceLabOptions, NetworkNamespaceLab, group::GroupFailoverTimings, network::COORDINATORS, world::until,
};

use crate::{UnwrapWithErrorChain, build_default_lab, build_namespace_lab, member};

/// Heals the network, and checks that exactly one host serves and that it is the group's primary.
fn heal_and_assert_consistent(world: &mut NetworkNamespaceLab) {
    world.network.heal().or_panic();
    world.until_settled().or_panic();
    let (host, epoch) = until("only the recorded primary is active", || {
        let status = world.status()?;
        ensure!(status["open_run"].is_null(), "a run is open: {status}");
        let host = if status["primary"] == member("h1") { "h1" } else { "h2" };
        match world.active().as_slice() {
            [one] if one.host == host && status["epoch"] == one.epoch => Ok((host, one.epoch)),
            other => bail!("active: {other:?}; {status}"),
        }
    })
    .or_panic();
    world.until_served(host, epoch, Duration::from_secs(2)).or_panic();
    world.check_invariants().or_panic();
}

#[test]
fn primary_unable_to_send_stops_before_standby_takes_over() {
    let mut world = build_default_lab();
    let epoch = world.until_active("h1").or_panic();
    for coordinator in COORDINATORS {
        world.network.cut_one_way("h1", coordinator).or_panic();
    }
    assert_eq!(world.until_taken_over("h2", epoch).or_panic(), epoch + 1);
    heal_and_assert_consistent(&mut world);
    println!("gap {:?}", world.check_invariants().or_panic().smallest_gap());
}

#[test]
fn primary_unable_to_receive_stops_before_standby_takes_over() {
    let mut world = build_default_lab();
    let epoch = world.until_active("h1").or_panic();
    for coordinator in COORDINATORS {
        world.network.cut_one_way(coordinator, "h1").or_panic();
    }
    assert_eq!(world.until_taken_over("h2", epoch).or_panic(), epoch + 1);
    heal_and_assert_consistent(&mut world);
    println!("gap {:?}", world.check_invariants().or_panic().smallest_gap());
}

#[test]
fn asymmetric_coordinator_partitions_cause_no_split_brain() {
    let timings =
        GroupFailoverTimings { lease: "{ lasts: 5s, stop_within: 1s }".to_owned(), ..GroupFailoverTimings::default() };
    let mut world = build_namespace_lab(&NamespaceLabOptions { pace: timings, ..NamespaceLabOptions::default() });
    let epoch = world.until_active("h1").or_panic();
    let others = |than: &str| COORDINATORS.into_iter().filter(|name| *name != than).collect::<Vec<_>>();
    let another_leads = |world: &NetworkNamespaceLab, than: &str| {
        until("a new leader is elected", || {
            let now = world.leader()?;
            ensure!(now != than, "{now} leads");
            Ok(())
        })
        .or_panic();
    };
    // The leader receives nothing from one follower, but keeps its quorum with the other.
    let leader = world.leader().or_panic();
    world.network.cut_one_way(others(leader)[0], leader).or_panic();
    world.until_served("h1", epoch, Duration::from_secs(6)).or_panic();
    heal_and_assert_consistent(&mut world);
    // The leader can receive but not send.
    for other in others(leader) {
        world.network.cut_one_way(leader, other).or_panic();
    }
    another_leads(&world, leader);
    heal_and_assert_consistent(&mut world);
    // Block all messages to the leader. The leader's own messages still arrive until TCP stops sending for lack of
    // acknowledgements.
    let leader = world.leader().or_panic();
    for other in others(leader) {
        world.network.cut_one_way(other, leader).or_panic();
    }
    another_leads(&world, leader);
    heal_and_assert_consistent(&mut world);
    // Block one direction of each link between coordinators, forming a ring. Each coordinator then receives from only
    // one of the other two.
    for (at, one) in COORDINATORS.iter().enumerate() {
        world.network.cut_one_way(one, COORDINATORS[(at + 1) % 3]).or_panic();
    }
    let members_output = world.cluster.baton(&["--timeout", "3s", "cluster", "members"]).expect("baton runs");
    println!("in a ring: {}", String::from_utf8_lossy(&members_output.stdout));
    heal_and_assert_consistent(&mut world);
    println!("{:?}", world.check_invariants().or_panic());
}
