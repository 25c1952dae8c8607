//! Tests a coordinator or agent whose data directory becomes read-only. File modes do not restrict root, so the tests
//! use a read-only mount.

use std::path::Path;

use baton_system_tests::{TestInstallation, fault_target::ProcessUnderTest, small_disk::ReadOnlyMount};

use super::{finish_run, retry};

/// Starts the stopped process while the directory of its data file is read-only.
pub fn assert_read_only_file_refused(
    world: &mut TestInstallation,
    target: ProcessUnderTest<'_>,
    file: &Path,
    expected: &[&str],
) {
    let _read_only = ReadOnlyMount::over(file.parent().expect("a directory"));
    let shown = file.display().to_string();
    let expected = [expected, &[shown.as_str(), "Read-only file system"][..]].concat();

    target.start(world);
    target.expect_exit_with(world, &expected);
    target.restart_and_expect_exit_with(world, &expected);
}

pub fn assert_task_fails_while_state_directory_is_read_only(world: &mut TestInstallation, run: &str) {
    let target = ProcessUnderTest::Agent("db2");
    // Make the agent's state directory read-only. The agent can still write to its open files, but cannot create a
    // directory for the next task.
    let read_only = ReadOnlyMount::over(&world.cluster.agent_directory("db2").join("state"));
    world.release("first");
    let view = world.wait_for_run(run, "is halted", |view| view["phase"] == "halted");
    let fault = &view["steps"][1]["tasks"][0]["fault"];
    assert_eq!(fault["code"], "BTN-0491", "{view}");
    let fault_text = fault.to_string();
    let state = world.cluster.agent_directory("db2").join("state").display().to_string();
    for word in ["Read-only file system", &state, "disk"] {
        assert!(fault_text.contains(word), "no {word:?} in {fault_text}");
    }
    assert_eq!(world.effects("second"), 0);
    assert!(target.exit_status(world).is_none(), "the agent keeps running on its open files");
    drop(read_only);
    retry(world, run);
    finish_run(world, run);
}
