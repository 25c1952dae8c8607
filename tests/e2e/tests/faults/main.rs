//! Fault injection tests. While a run is in progress, one coordinator or agent runs out of disk space, file descriptors
//! or CPU time, or has misbehaving clients.
//!
//! The process must log the problem, and no acknowledged write may be lost. The other processes must continue. The
//! affected process must recover, on its own or after a restart by systemd.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    fault_target::ProcessUnderTest,
    procedure::{HOSTS, define, gate},
};
use serde_json::Value;

mod damaged_file;
mod descriptors;
mod full_disk;
mod invalid_configuration;
mod invalid_messages;
mod lost_permission;
mod misuse;
mod unauthenticated;

mod long {
    mod reconnect_storm;
    mod slow;
}

/// Returns a runbook with three steps that block until the test releases them: two on the application host and one on a
/// database host.
fn work() -> String {
    format!(
        "runbook: work\nsteps:\n  - name: First\n    {}  - name: Second\n    {}  - name: Third\n    {}",
        gate("app", "first"),
        gate("host:db2", "second"),
        gate("app", "third"),
    )
}

/// Starts the hosts, defines the group `shop`, and starts a run that blocks in its first step until the test releases
/// it.
fn start_gated_run() -> (TestInstallation, String) {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let run = start_next_run(&world);
    (world, run)
}

/// Closes the gates that an earlier run has passed, and starts a run that blocks in its first step.
fn start_next_run(world: &TestInstallation) -> String {
    for gate in ["first", "second", "third"] {
        let files = ["begun", "go", "effect"].map(|kind| world.path(&format!("{kind}.{gate}")));
        files.iter().filter(|file| file.exists()).for_each(|file| std::fs::remove_file(file).expect("removed"));
    }

    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    run
}

fn retry(world: &TestInstallation, run: &str) {
    let output = world.baton(&["retry", run]);
    assert_eq!(output.code, 0, "{output:?}");
}

/// Releases all blocking steps and waits for the run to succeed. Every step must take effect exactly once.
fn finish_run(world: &TestInstallation, run: &str) -> Value {
    for gate in ["first", "second", "third"] {
        world.release(gate);
    }
    let view = world.wait_for_end(run, "succeeded");
    for gate in ["first", "second", "third"] {
        assert_eq!(world.effects(gate), 1, "{gate}: {view}");
    }
    view
}

/// The index of a coordinator that is not the leader.
fn follower(world: &TestInstallation) -> usize {
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    (leader + 1) % world.cluster.coordinator_count()
}

/// Waits until this coordinator has caught up with the Raft log, and reports this run in the given phase.
fn assert_caught_up(world: &TestInstallation, number: usize, run: &str, phase: &str) {
    let address = world.cluster.coordinator_address(number).to_string();
    let query = |arguments: &[&str]| {
        let all = [&["--coordinator", &address, "--timeout", "3s", "-o", "json"][..], arguments].concat();
        let output = world.baton(&all);
        if output.code == 0 { Ok(output.document()) } else { Err(output.stderr) }
    };
    eventually(&format!("c{} has caught up", number + 1), || {
        let members = world.cluster.json(&["cluster", "members"]).map_err(|error| format!("{error:#}"))?;
        let name = format!("c{}", number + 1);
        let all = members["members"].as_array().ok_or("members")?;
        let entry = all.iter().find(|member| member["name"] == name.as_str()).ok_or("a member")?;
        let applied = members["applied"].as_u64().ok_or("a number")?;
        if entry["matched"].as_u64().is_none_or(|matched| matched < applied) {
            return Err(members.to_string());
        }
        let view = query(&["show", run])?;
        if view["phase"] == phase { Ok(()) } else { Err(view.to_string()) }
    });
}

/// Transfers leadership to this coordinator.
fn make_leader(world: &TestInstallation, number: usize) {
    if world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader") == number {
        return;
    }
    let name = format!("c{}", number + 1);
    eventually(&format!("{name} leads"), || {
        let output = world.baton(&["cluster", "transfer", "--to", &name]);
        let leader = world.cluster.leader().map_err(|error| format!("{error:#}"))?;
        if leader == number { Ok(()) } else { Err(output.stderr) }
    });
}

/// Waits until every agent is connected to every coordinator, and checks that all coordinators are running.
fn assert_recovered(world: &mut TestInstallation) {
    world.wait_for_agents(&HOSTS);
    for number in 0..world.cluster.coordinator_count() {
        let target = ProcessUnderTest::Coordinator(number);
        assert!(target.exit_status(world).is_none(), "{target:?}: {}", target.log(world));
    }
}
