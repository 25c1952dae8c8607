//! Tests that coordinators and agents refuse to start with a corrupt, truncated or otherwise unusable file.

use std::{fs, path::Path};

use baton_system_tests::{TestInstallation, fault_target::ProcessUnderTest, procedure::HOSTS, small_disk::can_mount};

use super::{
    assert_caught_up, assert_recovered, finish_run, follower, invalid_configuration, lost_permission, start_gated_run,
};

/// A function that corrupts a file's contents.
type CorruptionFn = fn(&[u8]) -> Vec<u8>;

/// Typical kinds of file corruption, caused by a disk or an operator. They damage the header or the data pages. An
/// empty file is not listed, because Baton treats it as a new file.
const CORRUPTIONS: &[(&str, CorruptionFn)] = &[
    // Cutting the file in half is not enough: the first half may hold every page in use.
    ("truncated to two pages", |good| good[..2 * 4096].to_vec()),
    ("first page zeroed", |good| [&[0; 4096], &good[4096..]].concat()),
    ("header from another file format", |good| [b"%PDF-1.7".as_slice(), &good[8..]].concat()),
    ("one bit flipped in every used page", |good| {
        let used = |page: &[u8]| page.iter().any(|byte| *byte != 0);
        let flipped = |page: &[u8]| match used(page) {
            true => {
                page.iter().enumerate().map(|(at, byte)| if at == page.len() / 2 { byte ^ 8 } else { *byte }).collect()
            }
            false => page.to_vec(),
        };
        // Do not corrupt the first page, because another test case does that.
        good[..4096].iter().copied().chain(good[4096..].chunks(4096).flat_map(flipped)).collect()
    }),
];

/// Starts the process with each kind of corruption in turn, and restores the intact file at the end.
fn assert_corruption_refused(
    world: &mut TestInstallation,
    target: ProcessUnderTest<'_>,
    file: &Path,
    expected: &[&str],
) {
    let good = fs::read(file).expect("a file");
    for (label, damage) in CORRUPTIONS {
        fs::write(file, damage(&good)).expect("written");
        target.start(world);
        let shown = file.display().to_string();
        let message = target.expect_exit_with(world, &[expected, &[&shown]].concat());
        // systemd would restart the process repeatedly, and it must refuse the file each time.
        let again = target.restart_and_expect_exit_with(world, expected);
        eprintln!("{label}:\n  {message}\n  {again}");
    }
    fs::write(file, good).expect("written");
}

/// After a crash, the embedded database (redb) repairs the file, and must still reject other corruption. After a clean
/// shutdown, it does not verify the file by default.
fn assert_corruption_refused_after_clean_stop(
    world: &mut TestInstallation,
    target: ProcessUnderTest<'_>,
    file: &Path,
    expected: &[&str],
) {
    target.start(world);
    world.wait_for_agents(&HOSTS);
    let status = target.stop(world);
    assert!(status.success(), "{status:?}: {}", target.log(world));
    assert_corruption_refused(world, target, file, expected);
}

#[test]
fn process_with_unusable_files_exits_while_run_continues() {
    let is_root = can_mount();
    let (mut world, run) = start_gated_run();
    invalid_configuration::assert_agent_refuses_to_start(&mut world, "db1");

    let agent = ProcessUnderTest::Agent("app1");
    let journal = world.cluster.agent_directory("app1").join("state/journal.redb");
    let expected = ["BTN-0454", "corrupt", "docs/how-to/disaster-recovery.md"];
    agent.kill(&mut world);
    if is_root {
        lost_permission::assert_read_only_file_refused(&mut world, agent, &journal, &["BTN-0451", "is writable"]);
    }
    assert_corruption_refused(&mut world, agent, &journal, &expected);
    assert_eq!(world.lines("begun.first"), 1, "the task was not restarted");
    assert_corruption_refused_after_clean_stop(&mut world, agent, &journal, &expected);
    agent.start(&mut world);
    world.wait_for_agents(&HOSTS);

    let number = follower(&world);
    let name = format!("c{}", number + 1);
    let coordinator = ProcessUnderTest::Coordinator(number);
    let log = world.cluster.coordinator_directory(number).join("data/log.redb");
    let expected = ["BTN-0163", &name, "corrupt", "docs/how-to/disaster-recovery.md"];
    coordinator.kill(&mut world);
    if is_root {
        lost_permission::assert_read_only_file_refused(&mut world, coordinator, &log, &["BTN-0162", &name, "writable"]);
    }
    assert_corruption_refused(&mut world, coordinator, &log, &expected);
    assert_corruption_refused_after_clean_stop(&mut world, coordinator, &log, &expected);
    invalid_configuration::assert_coordinator_refuses_to_start(&mut world, number);

    finish_run(&world, &run);
    coordinator.start(&mut world);
    assert_recovered(&mut world);
    assert_caught_up(&world, number, &run, "succeeded");
}
