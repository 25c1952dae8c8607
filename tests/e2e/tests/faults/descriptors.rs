//! Tests a coordinator or agent that runs out of file descriptors. Existing connections must keep working, new ones
//! wait, and the process must recover when the limit is raised.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually, fault_target::ProcessUnderTest, procedure::HOSTS, small_disk::can_mount,
};

use super::{assert_recovered, finish_run, lost_permission, make_leader, retry, start_gated_run, start_next_run};

/// A file descriptor limit below the number that the process already has open, so that it cannot open any more.
const EXHAUSTED_FILE_LIMIT: u64 = 8;

#[test]
fn task_fails_while_agent_cannot_create_files() {
    let is_root = can_mount();
    let (mut world, run) = start_gated_run();
    assert_task_fails_without_file_descriptors(&mut world, &run);

    if is_root {
        let run = start_next_run(&world);
        lost_permission::assert_task_fails_while_state_directory_is_read_only(&mut world, &run);
    }
}

fn assert_task_fails_without_file_descriptors(world: &mut TestInstallation, run: &str) {
    let target = ProcessUnderTest::Agent("db2");
    let before = target.limit_files(world, EXHAUSTED_FILE_LIMIT);
    world.release("first");
    let view = world.wait_for_run(run, "is halted", |view| view["phase"] == "halted");
    let fault = &view["steps"][1]["tasks"][0]["fault"];
    let fault_text = fault.to_string();
    assert!(fault_text.contains("BTN-04") && fault_text.contains("Too many open files"), "{fault_text}");
    assert!(fault["remedy"].as_str().is_some_and(|remedy| remedy.contains("LimitNOFILE")), "{fault_text}");
    assert_eq!(world.effects("second"), 0);
    target.limit_files(world, before);
    assert!(target.exit_status(world).is_none(), "the agent keeps running");
    world.wait_for_agents(&HOSTS);
    retry(world, run);
    finish_run(world, run);
}

mod long {
    use super::*;

    #[test]
    fn leader_out_of_file_descriptors_keeps_existing_sessions() {
        let (mut world, run) = start_gated_run();
        let number = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
        let target = ProcessUnderTest::Coordinator(number);
        let log = target.log(&world).len();
        let before = target.limit_files(&world, EXHAUSTED_FILE_LIMIT);
        // A new client gets no response from this coordinator, and the log says why.
        let address = world.cluster.coordinator_address(number).to_string();
        let output = world.baton(&["--coordinator", &address, "--timeout", "2s", "status"]);
        assert_eq!(output.code, 6, "the new connection must fail: {output:?}");
        target.wait_for_log_line(&world, log, &["BTN-0334", "Too many open files", "LimitNOFILE"]);
        // The run continues over the existing sessions.
        for gate in ["first", "second", "third"] {
            world.wait_for_gate(gate, 1);
            world.release(gate);
        }
        eventually("the last effect", || if world.effects("third") == 1 { Ok(()) } else { Err(String::new()) });
        target.limit_files(&world, before);
        assert_recovered(&mut world);
        make_leader(&world, number);
        let output = world.baton(&["--coordinator", &address, "status"]);
        assert_eq!(output.code, 0, "the coordinator must accept connections again: {output:?}");
        finish_run(&world, &run);
        let refusals = target.log(&world).matches("BTN-0334").count();
        assert!(refusals < 10, "the error must be rate-limited in the log: {refusals}");
    }
}
