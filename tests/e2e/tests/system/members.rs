//! Tests replacing coordinators while the cluster stays available.

use std::fs;

use baton_system_tests::{TestInstallation, eventually};
use serde_json::Value;

use crate::{audit_trail, clocks};

/// Returns the names of the voters.
fn voters(world: &TestInstallation) -> Vec<String> {
    let view = world.json(&["cluster", "members"]);
    let members = view["members"].as_array().expect("members").iter();
    let voters = members.filter(|member| member["spare"] != true && member["apart"] == Value::Null);
    voters.map(|member| member["name"].as_str().expect("a name").to_owned()).collect()
}

/// Applies a new group named `g<number>`, so that the test can check later that the write was not lost.
fn apply_numbered_group(world: &TestInstallation, number: usize) {
    let text = format!(
        "group: g{number}\nprimary: a\nmembers:\n  a: {{ hosts: {{ database: db1 }} }}\n  b: {{ hosts: {{ database: db2 }} }}\n\
         hosts: {{ db1: {{ address: 127.0.0.1 }}, db2: {{ address: 127.0.0.1 }} }}\n"
    );
    world.write(&format!("g{number}.yaml"), &text);
    world.apply(&format!("g{number}"));
}

#[test]
fn cluster_state_survives_lost_disks_and_wrong_clock() {
    let mut world = TestInstallation::start(&["app1"]);
    assert_coordinator_with_lost_disk_can_be_replaced(&mut world);
    world.cluster.kill_agent("app1");
    clocks::assert_wrong_clock_does_not_advance_cluster_time(&mut world);
    audit_trail::assert_new_coordinator_fetches_entries_older_than_snapshot(&mut world);
}

fn assert_coordinator_with_lost_disk_can_be_replaced(world: &mut TestInstallation) {
    apply_numbered_group(world, 1);
    // Move leadership to c2 before wiping the disk of c1. The test wipes c1 because it is the coordinator that always
    // starts with `--bootstrap`, even on an empty disk.
    clocks::make_leader(world, 1);
    world.cluster.kill_coordinator(0);
    fs::remove_dir_all(world.cluster.coordinator_directory(0).join("data")).expect("removed");
    world.cluster.start_coordinator(&world.registry, 0).expect("started");
    eventually("c1 is quarantined for its lost disk", || {
        let view = world.json(&["cluster", "members"]);
        if view["members"][0]["apart"] == "disk" { Ok(()) } else { Err(view.to_string()) }
    });
    let replace_healthy = ["cluster", "replace", "c3", "--yes", "--reason", "a test"];
    world
        .baton(&replace_healthy)
        .assert_refused("BTN-0198", &["cannot replace c3: it is still a voter with its original disk"]);
    // A newly started coordinator takes a moment to announce itself.
    let plan = eventually("c1 is replaced", || {
        let output = world.baton(&["cluster", "replace", "c1", "--yes", "--reason", "a test"]);
        if output.code == 0 { Ok(output.stderr) } else { Err(output.stderr) }
    });
    assert!(plan.contains("c1 is removed.") && plan.contains("c1 becomes a voter."), "{plan}");
    assert_eq!(voters(world), ["c1", "c2", "c3"]);
    // Kill c3 to prove that the replaced c1 is a voter. The next write needs the vote of c1 for a majority.
    world.cluster.kill_coordinator(2);
    apply_numbered_group(world, 2);
    world.cluster.start_coordinator(&world.registry, 2).expect("started");
}
