//! Tests a coordinator leader that is paused while another leader is elected. When the old leader resumes, it must not
//! repeat a task or start one late.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
};
use rustix::process::Signal;

fn runbook() -> String {
    format!(
        "runbook: work\nsteps:\n  - name: First\n    {}  - name: Second\n    {}",
        gate("app", "first"),
        gate("new.database", "second").replace("new.database", "host:db2")
    )
}

#[test]
fn paused_former_leader_does_not_repeat_tasks_when_it_resumes() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &runbook())]);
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

#[test]
fn abort_command_cancels_task_of_frozen_agent() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &runbook())]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    assert!(world.cluster.signal_agent("app1", Signal::STOP));
    let output = world.baton(&["abort", &run, "--reason", "a test"]);
    assert_eq!(output.code, 0, "{output:?}");
    let view = world.show(&run);
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "fencing", "the task may still be running: {view}");
    assert_eq!(view["over"], false, "an abort must wait for the host's report: {view}");
    assert!(world.cluster.signal_agent("app1", Signal::CONT));
    let view = world.wait_for_end(&run, "aborted");
    // The run was aborted while its command was blocked. Unblock the command now, to check that it never takes effect.
    world.release("first");
    let next = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("second", 1);
    world.release("second");
    world.wait_for_end(&next, "succeeded");
    assert_eq!((world.lines("begun.first"), world.effects("first")), (2, 1), "{view}");
}
