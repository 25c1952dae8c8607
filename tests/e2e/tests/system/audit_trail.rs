//! Tests that the audit trail survives the loss of the coordinators that wrote it.

use std::{fs, process::Command};

use baton_lab::cluster::BatonBinaries;
use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, eventually};

use crate::clocks::make_leader;

/// Repeats a command until it succeeds, and returns its output.
fn retry_until_success(world: &TestInstallation, args: &[&str]) -> String {
    eventually(&args.join(" "), || {
        let output = world.baton(args);
        if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
    })
}

/// Takes a backup, wipes every coordinator's disk, and restores the backup on c1. Returns the audit trail as it was
/// before the backup.
fn restore_on_first_coordinator(world: &mut TestInstallation) -> String {
    let trail = retry_until_success(world, &["audit", "export"]);
    assert!(trail.contains("define group shop"), "{trail}");
    let backup = world.path("backup.baton");
    retry_until_success(world, &["cluster", "backup", backup.to_str().expect("UTF-8")]);
    for number in 0..3 {
        world.cluster.kill_coordinator(number);
        fs::remove_dir_all(world.cluster.coordinator_directory(number).join("data")).expect("removed");
    }
    let mut restore = Command::new(BatonBinaries::locate().expect("the programs are built").coordinator);
    restore.arg("--config").arg(world.cluster.coordinator_directory(0).join("coordinator.toml"));
    let restored = restore.arg("--restore").arg(backup).output().expect("run baton-coordinator");
    assert!(restored.status.success(), "{restored:?}");
    world.cluster.start_coordinator(&world.registry, 0).expect("started");
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    trail
}

/// After a restore, the Raft log begins with a snapshot. A coordinator that joins later never sees the log entries from
/// before the snapshot. It must therefore fetch the audit records for those entries separately.
///
/// The installation has the group `shop`.
pub fn assert_new_coordinator_fetches_entries_older_than_snapshot(world: &mut TestInstallation) {
    let backed_up = restore_on_first_coordinator(world);
    let before = retry_until_success(world, &["audit", "export"]);
    assert!(before.starts_with(&backed_up) && before.contains("begin anew"), "backup:\n{backed_up}restored:\n{before}");
    for number in [1, 2] {
        world.cluster.start_coordinator(&world.registry, number).expect("started");
    }
    retry_until_success(world, &["cluster", "add", "c2", "c3", "--yes", "--reason", "new disks"]);
    make_leader(world, 1);
    let after = retry_until_success(world, &["audit", "export"]);
    assert!(after.starts_with(&before), "before:\n{before}after:\n{after}");
}
