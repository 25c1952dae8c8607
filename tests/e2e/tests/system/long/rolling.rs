//! Tests a rolling upgrade while a run is in progress. Each process in turn is stopped gracefully and restarted with
//! the current binaries. Coordinators and agents can still be downgraded as long as one coordinator runs the older
//! version.
//!
//! `BATON_OTHER_PROGRAMS` names a directory with an older version's `baton-coordinator`, `baton-agent` and `baton`.
//! Without it, the same binaries are used and the test reports that it covered only restarts.

use std::path::Path;

use baton_lab::cluster::BatonBinaries;
use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    fault_target::ProcessUnderTest,
    procedure::{HOSTS, define, gate},
    world::TestInstallationOptions,
};
use serde_json::Value;

/// Returns a runbook with one step for each process to upgrade. Each step blocks until the test releases it, so that
/// every upgrade happens in the middle of a step.
fn runbook() -> String {
    format!(
        "runbook: switchover\nsteps:\n  - name: Stop the old one\n    {}  - confirm: Is everybody out?\n  - together:\n      - name: Application\n        {}      \
         - name: New database\n        {}  - role.transfer: {{}}\n  - name: Start the new one\n    {}  - name: Last\n    {}",
        gate("old.database", "1"),
        gate("app", "3a").replace("\n    ", "\n        "),
        gate("new.database", "3n").replace("\n    ", "\n        "),
        gate("new.database", "5"),
        gate("app", "6"),
    )
}

const GATES: [&str; 5] = ["1", "3a", "3n", "5", "6"];

pub fn current_binaries() -> BatonBinaries {
    BatonBinaries::locate().expect("the programs are built")
}

/// Returns the older binaries, or `None` if `BATON_OTHER_PROGRAMS` is not set.
pub fn older_binaries() -> Option<BatonBinaries> {
    let directory = std::env::var_os("BATON_OTHER_PROGRAMS")?;
    Some(BatonBinaries::in_directory(Path::new(&directory)).expect("BATON_OTHER_PROGRAMS has all three programs"))
}

/// Stops a process gracefully, and restarts it with these binaries.
pub fn restart_with_binaries(world: &mut TestInstallation, party: ProcessUnderTest<'_>, binaries: &BatonBinaries) {
    let status = party.stop(world);
    assert!(status.success(), "{party:?} must stop gracefully: {status:?}; {}", party.log(world));
    match party {
        ProcessUnderTest::Coordinator(number) => world.cluster.install_coordinator(number, binaries),
        ProcessUnderTest::Agent(host) => world.cluster.install_agent(host, binaries),
    }
    party.start(world);
}

/// Waits until a coordinator responds and has caught up with the Raft log.
pub fn wait_for_rejoin(world: &TestInstallation, number: usize) {
    let address = world.cluster.coordinator_address(number).to_string();
    eventually(&format!("c{} has rejoined the cluster", number + 1), || {
        let output = world.baton(&["--coordinator", &address, "--timeout", "3s", "status"]);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
    world.wait_for_agents(&HOSTS);
}

fn step(view: &Value, index: usize) -> &Value {
    &view["steps"][index]
}

#[test]
fn run_continues_through_rolling_upgrade() {
    let newer = current_binaries();
    let older = older_binaries().unwrap_or_else(|| {
        eprintln!("BATON_OTHER_PROGRAMS is not set: testing restarts only, not an upgrade");
        newer.clone()
    });
    let mut world = TestInstallation::with(
        &HOSTS,
        &TestInstallationOptions { programs: Some(older.clone()), ..TestInstallationOptions::default() },
    );
    define(&world, &[("switchover", &runbook())]);
    let run = world.start_run(&["switchover", "shop", "--to", "b"]);
    world.wait_for_gate("1", 1);

    // Upgrade the followers first and the leader last, as docs/how-to/upgrade.md instructs.
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let order = [(leader + 1) % 3, (leader + 2) % 3, leader];
    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(order[0]), &newer);
    wait_for_rejoin(&world, order[0]);
    world.release("1");
    world.wait_for_run(&run, "waits for confirmation", |view| step(view, 1)["state"] == "waiting");
    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(order[1]), &newer);
    wait_for_rejoin(&world, order[1]);
    // The leader still runs the older version, so the Raft log has no entries in the newer format. An upgraded follower
    // can therefore be downgraded and upgraded again.
    for binaries in [&older, &newer] {
        restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(order[0]), binaries);
        wait_for_rejoin(&world, order[0]);
    }
    assert_eq!(world.baton(&["confirm", &run]).code, 0);
    world.wait_for_gate("3a", 1);
    world.wait_for_gate("3n", 1);
    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(leader), &newer);
    wait_for_rejoin(&world, leader);

    // Upgrade the agent while a step's command is running. The upgraded agent reruns the command from the beginning,
    // and the command must take effect only once.
    restart_with_binaries(&mut world, ProcessUnderTest::Agent("app1"), &newer);
    world.wait_for_gate("3a", 2);
    world.release("3a");
    world.release("3n");
    world.wait_for_gate("5", 1);
    restart_with_binaries(&mut world, ProcessUnderTest::Agent("db1"), &newer);
    restart_with_binaries(&mut world, ProcessUnderTest::Agent("db2"), &newer);
    world.wait_for_gate("5", 2);
    world.wait_for_agents(&HOSTS);
    let hosts = world.json(&["hosts"]);
    let versions = hosts.as_array().expect("hosts").iter().filter_map(|host| host["version"].as_str());
    assert_eq!(versions.collect::<Vec<_>>(), [env!("CARGO_PKG_VERSION"); HOSTS.len()], "{hosts}");

    restart_with_binaries(&mut world, ProcessUnderTest::Agent("app1"), &older);
    world.release("5");
    world.wait_for_gate("6", 1);
    world.release("6");
    let view = world.wait_for_end(&run, "succeeded");

    for gate in GATES {
        assert_eq!(world.effects(gate), 1, "{gate}: {view}");
    }
    let tasks =
        view["steps"].as_array().expect("steps").iter().flat_map(|step| step["tasks"].as_array().expect("tasks"));
    tasks.for_each(|task| assert_eq!(task["attempt"], 1, "no task may need a retry: {view}"));
    let group = &world.json(&["status"])["groups"][0];
    assert_eq!((&group["primary"], &group["epoch"]), (&"b".into(), &2.into()), "{group}");
    let output = world.json(&["cluster", "members"]);
    assert_eq!(output["members"].as_array().map(Vec::len), Some(3), "{output}");
}
