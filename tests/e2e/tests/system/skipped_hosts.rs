//! Tests that a step is not skipped while an unreachable host may still be executing it. This also applies if a
//! previous leader sent the task to that host.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT,
    procedure::{HOSTS, define, gate},
    world::format_run,
};

const GHOSTS: &str = "group: ghosts
primary: a
members:
  a: { hosts: { database: ghost1 } }
  b: { hosts: { database: ghost2 } }
hosts: { ghost1: { address: 127.0.0.1 }, ghost2: { address: 127.0.0.1 } }
runbooks: { nothing: nothing.yaml }
";
const NOTHING: &str = "runbook: nothing
steps:
  - name: Nobody is there
    on: host:ghost1
    unreachable: skip
    exec.run: { argv: [/bin/sh, -c, 'exit 1'] }
";

fn runbook() -> String {
    format!(
        "runbook: work\nsteps:\n  - name: First\n    unreachable: skip\n    {}  - name: Second\n    {}",
        gate("app", "first"),
        gate("host:db2", "second"),
    )
}

#[test]
fn new_leader_waits_for_task_dispatched_by_previous_leader() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &runbook())]);
    world.write("nothing.yaml", NOTHING);
    world.write("ghosts.yaml", GHOSTS);
    world.apply("ghosts");
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    // Kill only the agent process. The step's command, which the agent started, keeps running unmonitored.
    world.cluster.kill_agent("app1");
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("another leader");
    // For comparison, start a run whose task never reached its unreachable host. The new leader must skip that step.
    let nothing = world.start_run(&["run", "ghosts", "nothing"]);
    let view = world.wait_for_end(&nothing, "succeeded");
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "skipped", "{}", format_run(&view));
    let view = world.show(&run);
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "dispatched", "{}", format_run(&view));
    assert_eq!(
        world.lines("begun.second"),
        0,
        "the next step must not start while the first may be running: {}",
        format_run(&view)
    );

    world.cluster.start_agent(&world.registry, "app1").expect("started");
    // The restarted agent kills the step's interrupted command and runs it again from the beginning.
    world.wait_for_gate("first", 2);
    world.release("first");
    world.wait_for_gate("second", 1);
    world.release("second");
    world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("first"), world.effects("second")), (1, 1));
}
