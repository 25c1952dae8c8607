//! Tests that clients find the leader through any coordinator, and get an error if there is none.

use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, eventually};

/// `run` is a command that starts a run of the group `shop`.
pub fn assert_followers_redirect_to_leader(world: &TestInstallation, run: &[&str]) {
    for number in 0..3 {
        let address = world.cluster.coordinator_address(number).to_string();
        let output = world.baton(&[&["--coordinator", address.as_str()][..], run].concat());
        assert_eq!(output.code, 0, "{number}: {output:?}");
        // Check that this coordinator reports the current leader. Poll, because leadership may have just moved.
        eventually("the leader is named", || {
            let status = world.baton(&["--coordinator", &address, "status", "-o", "json"]).document();
            let leader = format!("c{}", world.cluster.leader().map_err(|error| format!("{error:#}"))? + 1);
            if status["cluster"]["leader"] == leader { Ok(()) } else { Err(format!("{leader} leads: {status}")) }
        });
    }
}

pub fn assert_run_is_refused_without_quorum(world: &mut TestInstallation, run: &[&str]) {
    let count_runs = |world: &TestInstallation| world.json(&["runs", "shop"]).as_array().expect("a list").len();
    let runs_before = count_runs(world);

    // An isolated coordinator has no quorum, and responds that there is no leader.
    let leader = world.cluster.leader().expect("a leader");
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.kill_coordinator(leader);
    world.cluster.kill_coordinator(one);
    let run_on_isolated = |world: &TestInstallation, number: usize| {
        let alone = world.cluster.coordinator_address(number).to_string();
        world.baton(&[&["--coordinator", alone.as_str(), "--timeout", "5s"][..], run, &["--detach"][..]].concat())
    };
    run_on_isolated(world, two).assert_error(6, "BTN-0804", &["majority"]);
    let dead = world.cluster.coordinator_address(leader).to_string();
    world.baton(&["--coordinator", &dead, "--timeout", "2s", "status"]).assert_error(6, "BTN-0803", &[&dead]);

    // A leader whose peers have died must also respond that there is no leader, even before it notices that it lost
    // leadership.
    world.cluster.start_coordinator(&world.registry, one).expect("started");
    let last = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let other = if last == one { two } else { one };
    world.cluster.kill_coordinator(other);
    run_on_isolated(world, last).assert_error(6, "BTN-0804", &["majority"]);
    world.cluster.start_coordinator(&world.registry, other).expect("started");
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    assert_eq!(count_runs(world), runs_before, "rejected requests must not start a run");
}
