//! Tests that a coordinator's wrong wall clock does not affect the timestamps in the Raft log.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command, time::SystemTime};

use baton_lab::{cluster::BatonBinaries, namespaces::clocks::FaketimeCleanupGuard};
use baton_system_tests::{TestInstallation, eventually, procedure::define};

/// Returns the path of libfaketime.
pub fn faketime_library() -> PathBuf {
    let directories = fs::read_dir("/usr/lib").expect("list /usr/lib").flatten();
    let mut found = directories.map(|directory| directory.path().join("faketime/libfaketimeMT.so.1"));
    found.find(|path| path.is_file()).expect("libfaketime is installed; tests/run does so")
}

/// Returns the environment variables that shift a process's wall clock by an offset such as `+30d`.
pub fn faketime_environment(offset: &str) -> [(&'static str, String); 3] {
    [
        ("LD_PRELOAD", faketime_library().display().to_string()),
        ("FAKETIME", offset.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

pub fn restart_with_clock(world: &mut TestInstallation, number: usize, offset: &str) -> FaketimeCleanupGuard {
    restart_with_environment(world, number, Command::new("env").envs(faketime_environment(offset)))
}

/// Restarts a coordinator with the environment variables that are set on `template`.
pub fn restart_with_environment(
    world: &mut TestInstallation,
    number: usize,
    template: &Command,
) -> FaketimeCleanupGuard {
    let programs = BatonBinaries::locate().expect("the programs are built");
    let assignments =
        template.get_envs().filter_map(|(name, value)| Some(format!("{}='{}'", name.display(), value?.display())));
    let variables = assignments.collect::<Vec<_>>().join(" ");
    let coordinator = world.root().join(format!("coordinator-{number}"));
    fs::write(&coordinator, format!("#!/bin/sh\n{variables} exec '{}' \"$@\"\n", programs.coordinator.display()))
        .expect("written");
    fs::set_permissions(&coordinator, fs::Permissions::from_mode(0o755)).expect("made executable");
    world.cluster.kill_coordinator(number);
    world.cluster.install_coordinator(number, &BatonBinaries { coordinator, ..programs });
    world.cluster.start_coordinator(&world.registry, number).expect("the coordinator starts");
    FaketimeCleanupGuard
}

pub fn make_leader(world: &TestInstallation, number: usize) {
    eventually("the coordinator is the leader", || {
        world.baton(&["cluster", "transfer", "--to", &format!("c{}", number + 1)]);
        let leader = world.cluster.leader().map_err(|error| format!("{error:#}"))?;
        if leader == number { Ok(()) } else { Err(format!("coordinator number {leader} leads")) }
    });
}

/// Defines the group `shop` while a leader's clock is 30 days ahead.
pub fn assert_wrong_clock_does_not_advance_cluster_time(world: &mut TestInstallation) {
    let _leftovers = restart_with_clock(world, 2, "+30d");
    make_leader(world, 2);
    define(world, &[("move", "runbook: move\nsteps:\n  - role.transfer: {}\n")]);
    make_leader(world, 0);
    let log_time = world.json(&["cluster", "members"])["now"].as_u64().expect("a time") / 1000;
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    assert_eq!(log_time.abs_diff(now) / 86_400, 0, "days between the log's time and the real one");

    world.cluster.kill_coordinator(2);
    world.cluster.install_coordinator(2, &BatonBinaries::locate().expect("the programs are built"));
    world.cluster.start_coordinator(&world.registry, 2).expect("the coordinator starts");
}
