//! Tests that clients find the leader through any coordinator, and get an error if there is none.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
};

fn work() -> String {
    format!(
        "runbook: work\nsteps:\n  - name: First\n    {}  - name: Second\n    {}",
        gate("app", "first"),
        gate("host:db1", "second")
    )
}

#[test]
fn followers_redirect_clients_to_leader() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    ["first", "second"].iter().for_each(|gate| world.release(gate));
    for number in 0..3 {
        let address = world.cluster.coordinator_address(number).to_string();
        let run = world.baton(&["--coordinator", &address, "run", "shop", "work", "--yes"]);
        assert_eq!(run.code, 0, "{number}: {run:?}");
        // Check that this coordinator reports the current leader. Poll, because leadership may have just moved.
        eventually("the leader is named", || {
            let status = world.baton(&["--coordinator", &address, "status", "-o", "json"]).document();
            let leader = format!("c{}", world.cluster.leader().map_err(|error| format!("{error:#}"))? + 1);
            if status["cluster"]["leader"] == leader { Ok(()) } else { Err(format!("{leader} leads: {status}")) }
        });
    }
    assert_eq!(world.effects("first"), 1, "only the first run may apply the change");
    // An isolated coordinator has no quorum, and responds that there is no leader.
    let leader = world.cluster.leader().expect("a leader");
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.kill_coordinator(leader);
    world.cluster.kill_coordinator(one);
    let run_on_isolated = |world: &TestInstallation, number: usize| {
        let alone = world.cluster.coordinator_address(number).to_string();
        world.baton(&["--coordinator", &alone, "--timeout", "5s", "run", "shop", "work", "--yes", "--detach"])
    };
    run_on_isolated(&world, two).assert_error(6, "BTN-0804", &["majority"]);
    // A leader whose peers have died must also respond that there is no leader, even before it notices that it lost
    // leadership.
    world.cluster.start_coordinator(&world.registry, one).expect("started");
    let last = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let other = if last == one { two } else { one };
    world.cluster.kill_coordinator(other);
    run_on_isolated(&world, last).assert_error(6, "BTN-0804", &["majority"]);
    world.cluster.start_coordinator(&world.registry, other).expect("started");
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    assert_eq!(
        world.json(&["runs", "shop"]).as_array().map(Vec::len),
        Some(3),
        "rejected requests must not start a run"
    );
}
