//! Tests `baton cluster force-quorum`: two of three coordinators are permanently lost, and the third continues alone.

use std::fs;

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, define, gate},
};

/// Retries a `baton` command until it succeeds. The coordinator may have just started, and agents need one heartbeat
/// interval to notice which coordinators are gone.
fn retry_until_accepted(world: &TestInstallation, args: &[&str]) {
    let all = [args, &["--reason", "it has burnt"]].concat();
    eventually(&args.join(" "), || {
        let output = world.baton(&all);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
}

#[test]
fn surviving_coordinator_finishes_run_after_forced_quorum() {
    let mut world = TestInstallation::start(&HOSTS);
    let steps =
        format!("  - name: First\n    {}  - name: Second\n    {}", gate("app", "first"), gate("host:db1", "second"));
    define(&world, &[("work", &format!("runbook: work\nsteps:\n{steps}"))]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    eventually("c3 has replicated the whole log", || {
        let view = world.json(&["cluster", "members"]);
        let has_all = view["members"][2]["matched"].as_u64() >= view["applied"].as_u64();
        if has_all { Ok(()) } else { Err(view.to_string()) }
    });
    [0, 1].iter().for_each(|gone| world.cluster.kill_coordinator(*gone));

    // Pass `--unreachable-agents 1`, because one host of the group never had an agent.
    let force = ["cluster", "force-quorum", "c3", "--gone", "c1,c2", "--unreachable-agents", "1", "--cluster", "baton"];
    retry_until_accepted(&world, &force);
    let resume = ["resume", &run, "--reason", "a test"];
    world.baton(&resume).assert_refused("BTN-0293", &["the primary of shop has not been confirmed"]);
    retry_until_accepted(&world, &["cluster", "confirm-primary", "shop", "a"]);
    retry_until_accepted(&world, &resume[..2]);
    world.release("first");
    world.wait_for_gate("second", 1);
    world.release("second");
    world.wait_for_end(&run, "succeeded");

    for back in [0, 1] {
        world.cluster.start_coordinator(&world.registry, back).expect("started");
    }
    for back in [0, 1] {
        let log = world.cluster.coordinator_directory(back).join("log");
        eventually("the coordinator exits", || {
            let ended = world.cluster.coordinator_exit_status(back);
            let output = fs::read_to_string(&log).unwrap_or_default();
            if ended.is_some() && output.contains("BTN-0166") { Ok(()) } else { Err(output) }
        });
    }
    let next = world.start_run(&["run", "shop", "work"]);
    assert_eq!(next, "shop-1001", "run numbers must skip any that hosts may have seen");
    world.wait_for_end(&next, "succeeded");
    assert_eq!((world.effects("first"), world.effects("second")), (1, 1));
}
