//! Tests a leader that is paused during an election, and an agent that is paused during an abort. When they resume,
//! they must not repeat a task or start one late.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
};
use rustix::process::Signal;

fn define_gates(world: &TestInstallation, first: &str, second: &str) {
    let steps =
        format!("  - name: First\n    {}  - name: Second\n    {}", gate("app", first), gate("host:db2", second));
    define(world, &[("work", &format!("runbook: work\nsteps:\n{steps}"))]);
}

fn check_paused_leader_repeats_no_task(world: &TestInstallation) {
    define_gates(world, "first", "second");
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    let paused = world.cluster.leader().expect("a leader");
    assert!(world.cluster.signal_coordinator(paused, Signal::STOP));
    eventually("another leader", || match world.cluster.leader() {
        Ok(leader) if leader != paused => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Finish the first step while the old leader is paused. The new leader receives the report and dispatches the
    // second step.
    world.release("first");
    world.wait_for_gate("second", 1);
    assert!(world.cluster.signal_coordinator(paused, Signal::CONT));
    eventually("the resumed coordinator knows the new leader", || {
        let log = std::fs::read_to_string(world.cluster.coordinator_directory(paused).join("log")).unwrap_or_default();
        let address = world.cluster.coordinator_address(paused).to_string();
        let output = world.baton(&["--coordinator", &address, "show", &run, "-o", "json"]);
        if output.code == 0 && output.document()["steps"][0]["state"] == "done" { Ok(()) } else { Err(log) }
    });
    world.release("second");
    let view = world.wait_for_end(&run, "succeeded");
    for gate in ["first", "second"] {
        assert_eq!((world.lines(&format!("begun.{gate}")), world.effects(gate)), (1, 1), "{gate}: {view}");
    }
    assert!(view["steps"].as_array().expect("steps").iter().all(|step| step["tasks"][0]["attempt"] == 1), "{view}");
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
}

fn check_abort_cancels_task_of_frozen_agent(world: &TestInstallation) {
    define_gates(world, "third", "fourth");
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("third", 1);
    assert!(world.cluster.signal_agent("app1", Signal::STOP));
    let output = world.baton(&["abort", &run, "--reason", "a test"]);
    assert_eq!(output.code, 0, "{output:?}");
    let view = world.show(&run);
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "fencing", "the task may still be running: {view}");
    assert_eq!(view["over"], false, "an abort must wait for the host's report: {view}");
    assert!(world.cluster.signal_agent("app1", Signal::CONT));
    let view = world.wait_for_end(&run, "aborted");
    // The run was aborted while its command was blocked. Unblock the command now, to check that it never takes effect.
    world.release("third");
    let next = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("fourth", 1);
    world.release("fourth");
    world.wait_for_end(&next, "succeeded");
    assert_eq!((world.lines("begun.third"), world.effects("third")), (2, 1), "{view}");
}

#[test]
fn paused_leader_or_agent_neither_repeats_nor_revives_tasks() {
    let world = TestInstallation::start(&HOSTS);
    check_paused_leader_repeats_no_task(&world);
    world.wait_for_agents(&HOSTS);
    check_abort_cancels_task_of_frozen_agent(&world);
}
