//! Tests a coordinator or agent whose data directory becomes read-only. File modes do not restrict root, so the tests
//! use a read-only mount.

use baton_system_tests::{
    fault_target::ProcessUnderTest,
    procedure::HOSTS,
    small_disk::{ReadOnlyMount, can_mount},
};

use super::{assert_caught_up, assert_recovered, finish_run, follower, start_gated_run};

#[test]
fn coordinator_with_read_only_data_directory_exits_then_recovers() {
    if !can_mount() {
        return;
    }
    let (mut world, run) = start_gated_run();
    let number = follower(&world);
    let target = ProcessUnderTest::Coordinator(number);
    let data = world.cluster.coordinator_directory(number).join("data");
    target.kill(&mut world);
    let read_only = ReadOnlyMount::over(&data);
    let file = data.join("log.redb").display().to_string();
    let expected = ["BTN-0162", &format!("c{}", number + 1), &file, "Read-only file system", "writable"];
    target.start(&mut world);
    target.expect_exit_with(&mut world, &expected);
    target.restart_and_expect_exit_with(&mut world, &expected);
    finish_run(&world, &run);
    drop(read_only);
    target.start(&mut world);
    assert_recovered(&mut world);
    assert_caught_up(&world, number, &run, "succeeded");
}

#[test]
fn agent_recovers_from_read_only_journal_without_repeating_tasks() {
    if !can_mount() {
        return;
    }
    let (mut world, run) = start_gated_run();
    let target = ProcessUnderTest::Agent("app1");
    let state = world.cluster.agent_directory("app1").join("state");
    target.kill(&mut world);
    let read_only = ReadOnlyMount::over(&state);
    let file = state.join("journal.redb").display().to_string();
    let expected = ["BTN-0451", &file, "Read-only file system", "is writable"];
    target.start(&mut world);
    target.expect_exit_with(&mut world, &expected);
    target.restart_and_expect_exit_with(&mut world, &expected);
    drop(read_only);
    target.start(&mut world);
    world.wait_for_agents(&HOSTS);
    finish_run(&world, &run);
}

#[test]
fn task_fails_while_agent_state_directory_is_read_only() {
    if !can_mount() {
        return;
    }
    let (mut world, run) = start_gated_run();
    let target = ProcessUnderTest::Agent("db2");
    // Make the agent's state directory read-only. The agent can still write to its open files, but cannot create a
    // directory for the next task.
    let read_only = ReadOnlyMount::over(&world.cluster.agent_directory("db2").join("state"));
    world.release("first");
    let view = world.wait_for_run(&run, "is halted", |view| view["phase"] == "halted");
    let fault = &view["steps"][1]["tasks"][0]["fault"];
    assert_eq!(fault["code"], "BTN-0491", "{view}");
    let fault_text = fault.to_string();
    let state = world.cluster.agent_directory("db2").join("state").display().to_string();
    for word in ["Read-only file system", &state, "disk"] {
        assert!(fault_text.contains(word), "no {word:?} in {fault_text}");
    }
    assert_eq!(world.effects("second"), 0);
    assert!(target.exit_status(&mut world).is_none(), "the agent keeps running on its open files");
    drop(read_only);
    let output = world.baton(&["retry", &run]);
    assert_eq!(output.code, 0, "{output:?}");
    finish_run(&world, &run);
}
