//! Tests the tasks of a group with a lease.

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, gate, write},
};

const COMPONENTS: &str =
    "components:\n  worker: { on: database, probe: { process: { program: baton-no-such-worker } }, exclusive: true }\n";

/// Regression test: the leader did not resend a task to a restarted agent, so the step waited until its timeout. The
/// resend is needed in a group with a lease, where an agent does not start tasks that it received before its restart.
#[test]
fn restarted_agent_resumes_task_of_halted_run() {
    let mut world = TestInstallation::start(&HOSTS);
    let runbook = format!(
        "runbook: work\nsteps:\n  - together:\n      - name: Long\n        {}      - name: Wrong\n        on: app\n\
         \x20       exec.run: {{ argv: [/bin/sh, -c, 'exit 1'] }}\n",
        gate("host:db1", "long").replace("\n    ", "\n        ")
    );
    write(&world, &format!("{COMPONENTS}lease: 5s\n"), &[("work", &runbook)]);
    world.apply("shop");
    let run = world.start_run(&["run", "shop", "work"]);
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
