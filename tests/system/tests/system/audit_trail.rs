//! The audit trail survives the coordinators that wrote it.

use std::{fs, process::Command};

use baton_lab::cluster::Binaries;
use baton_system_tests::{PATIENCE, World, eventually};

/// Repeats a command until it succeeds, and returns its output.
fn succeed(world: &World, words: &[&str]) -> String {
    eventually(&words.join(" "), || {
        let said = world.baton(words);
        if said.code == 0 { Ok(said.stdout) } else { Err(said.stderr) }
    })
}

/// Takes a backup, loses every coordinator's disk, and restores the backup on c1. Returns the trail before the backup.
fn restore_on_first_coordinator(world: &mut World) -> String {
    let group = "group: shop\nprimary: a\nmembers:\n  a: { hosts: { database: db1 } }\n  b: { hosts: { database: db2 } }\n\
                 hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.1 } }\n";
    succeed(world, &["audit", "head"]);
    world.write("shop.yaml", group);
    world.apply("shop");
    let trail = succeed(world, &["audit", "export"]);
    assert!(trail.contains("define group shop"), "{trail}");
    let backup = world.path("backup.baton");
    succeed(world, &["cluster", "backup", backup.to_str().expect("UTF-8")]);
    for number in 0..3 {
        world.cluster.kill_coordinator(number);
        fs::remove_dir_all(world.cluster.coordinator_directory(number).join("data")).expect("removed");
    }
    let mut restore = Command::new(Binaries::beside_this().expect("the programs are built").coordinator);
    restore.arg("--config").arg(world.cluster.coordinator_directory(0).join("coordinator.toml"));
    let restored = restore.arg("--restore").arg(backup).output().expect("it runs");
    assert!(restored.status.success(), "{restored:?}");
    world.cluster.start_coordinator(&world.registry, 0).expect("started");
    world.cluster.wait_for_leader(PATIENCE).expect("a leader");
    trail
}

#[test]
fn restored_backup_contains_the_audit_trail() {
    let mut world = World::start(&[]);
    let before = restore_on_first_coordinator(&mut world);
    let after = succeed(&world, &["audit", "export"]);
    assert!(after.starts_with(&before) && after.contains("begin anew"), "before:\n{before}after:\n{after}");
}

/// After a restore the log begins with a snapshot, so a new coordinator never applies the earlier entries.
#[test]
fn new_coordinator_fetches_lines_before_its_snapshot() {
    let mut world = World::start(&[]);
    restore_on_first_coordinator(&mut world);
    let before = succeed(&world, &["audit", "export"]);
    for number in [1, 2] {
        world.cluster.start_coordinator(&world.registry, number).expect("started");
    }
    succeed(&world, &["cluster", "add", "c2", "c3", "--yes", "--reason", "new disks"]);
    eventually("c2 leads", || {
        world.baton(&["cluster", "transfer", "--to", "c2"]);
        let leader = world.cluster.leader().map_err(|error| format!("{error:#}"))?;
        if leader == 1 { Ok(()) } else { Err(format!("coordinator {leader} leads")) }
    });
    let after = succeed(&world, &["audit", "export"]);
    assert!(after.starts_with(&before), "before:\n{before}after:\n{after}");
}
