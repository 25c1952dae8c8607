//! Tests replacing coordinators while the cluster stays available.

use std::fs;

use baton_system_tests::{TestInstallation, eventually};
use serde_json::Value;

/// Retries a `baton cluster` command until it succeeds, and returns its stderr. Retries are needed because a newly
/// started coordinator takes a moment to announce itself.
fn change_membership(world: &TestInstallation, args: &[&str]) -> String {
    let all = [&["cluster"][..], args, &["--yes", "--reason", "a test"]].concat();
    eventually(&args.join(" "), || {
        let output = world.baton(&all);
        if output.code == 0 { Ok(output.stderr) } else { Err(output.stderr) }
    })
}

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
fn coordinator_with_lost_disk_can_be_replaced() {
    let mut world = TestInstallation::start(&["app1"]);
    apply_numbered_group(&world, 1);
    // Move leadership to c2 before wiping the disk of c1. The test wipes c1 because it is the coordinator that always
    // starts with `--bootstrap`, even on an empty disk.
    eventually("c2 is the leader", || {
        world.baton(&["cluster", "transfer", "--to", "c2"]);
        let leader = world.cluster.leader().map_err(|error| format!("{error:#}"))?;
        if leader == 1 { Ok(()) } else { Err(format!("{leader}")) }
    });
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
    let plan = change_membership(&world, &["replace", "c1"]);
    assert!(plan.contains("c1 is removed.") && plan.contains("c1 becomes a voter."), "{plan}");
    assert_eq!(voters(&world), ["c1", "c2", "c3"]);
    // Kill c3 to prove that the replaced c1 is a voter. The next write needs the vote of c1 for a majority.
    world.cluster.kill_coordinator(2);
    apply_numbered_group(&world, 2);
}
