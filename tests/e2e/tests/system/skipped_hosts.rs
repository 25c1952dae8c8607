//! Tests that a step is not skipped while an unreachable host may still be executing it. This also applies if a
//! previous leader sent the task to that host. The agent resumes the task when it restarts.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
    world::format_run,
};

use crate::named_groups::define_group;

const COMPONENTS: &str =
    "components:\n  worker: { on: database, probe: { process: { program: baton-no-such-worker } }, exclusive: true }\n";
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
fn dispatched_task_outlasts_crashes_of_leader_and_agent() {
    let mut world = TestInstallation::start(&HOSTS);
    assert_new_leader_waits_for_task_of_previous_leader(&mut world);
    assert_restarted_agent_resumes_task_of_halted_run(&mut world);
}

fn assert_new_leader_waits_for_task_of_previous_leader(world: &mut TestInstallation) {
    define(world, &[("work", &runbook())]);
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

    world.cluster.start_coordinator(&world.registry, leader).expect("started");
    world.wait_for_agents(&HOSTS);
}

/// Regression test: the leader did not resend a task to a restarted agent, so the step waited until its timeout. The
/// resend is needed in a group with a lease, where an agent does not start tasks that it received before its restart.
fn assert_restarted_agent_resumes_task_of_halted_run(world: &mut TestInstallation) {
    let runbook = format!(
        "runbook: work\nsteps:\n  - together:\n      - name: Long\n        {}      - name: Wrong\n        on: app\n\
         \x20       exec.run: {{ argv: [/bin/sh, -c, 'exit 1'] }}\n",
        gate("host:db1", "long").replace("\n    ", "\n        ")
    );
    define_group(world, "stock", &format!("{COMPONENTS}lease: 5s\n"), &[("work", &runbook)]);
    let run = world.start_run(&["run", "stock", "work"]);
    world.wait_for_gate("long", 1);
    world.wait_for_run(&run, "is halted", |view| view["phase"] == "halted");
    world.cluster.kill_agent("db1");
    world.cluster.start_agent(&world.registry, "db1").expect("started");
    world.wait_for_gate("long", 2);
    world.release("long");
    eventually("the task takes effect exactly once", || {
        if world.effects("long") == 1 { Ok(()) } else { Err(world.read("begun.long")) }
    });
}
