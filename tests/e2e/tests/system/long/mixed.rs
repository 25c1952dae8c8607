//! Tests a cluster whose coordinators run two different versions. The cluster must keep working with any leader, and
//! survive the crash of any coordinator.
//!
//! Log entries that the older version does not know are written only after the last coordinator is upgraded. After
//! that, an older binary exits with an explanation.
//!
//! `BATON_OTHER_PROGRAMS` names a directory with an older version's binaries. `tests/long upgrade` builds them.

use baton_engine::level::FeatureLevel;
use baton_lab::cluster::BatonBinaries;
use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    fault_target::ProcessUnderTest,
    procedure::{HOSTS, define, gate},
    world::TestInstallationOptions,
};
use serde_json::Value;

use super::rolling::{current_binaries, older_binaries, restart_with_binaries, wait_for_rejoin};

/// Checks that the cluster has quorum, by changing the group and running a step on a host.
fn assert_cluster_works(world: &TestInstallation, turn: &mut u32) {
    *turn += 1;
    let name = format!("turn{turn}");
    world.release(&name);
    let runbook = format!("runbook: maintenance\nsteps:\n  - name: Turn {turn}\n    {}", gate("app", &name));
    define(world, &[("care", &runbook)]);
    let run = world.start_run(&["run", "shop", "care"]);
    world.wait_for_end(&run, "succeeded");
    assert_eq!(world.effects(&name), 1);
}

fn members(world: &TestInstallation) -> Value {
    eventually("the leader reports the membership", || {
        world.cluster.json(&["cluster", "members"]).map_err(|error| format!("{error:#}"))
    })
}

/// Makes coordinator `number` the leader.
fn transfer_leadership(world: &TestInstallation, number: usize) {
    let name = format!("c{}", number + 1);
    eventually(&format!("{name} leads"), || {
        let response = world.baton(&["cluster", "transfer", "--to", &name]);
        if members(world)["leader"] == *name { Ok(()) } else { Err(response.stderr) }
    });
}

/// Kills the leader, checks that the cluster still works, and then restarts the killed coordinator.
fn crash_and_restart_leader(world: &mut TestInstallation, turn: &mut u32) {
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    ProcessUnderTest::Coordinator(leader).kill(world);
    assert_cluster_works(world, turn);
    ProcessUnderTest::Coordinator(leader).start(world);
    wait_for_rejoin(world, leader);
}

/// Waits until the leader reports which coordinators still run the older version. Those coordinators keep the cluster
/// from enabling newer features. The leader itself must be upgraded already, because the older version does not report
/// this.
fn wait_for_outdated_members(world: &TestInstallation, older: &[usize]) {
    eventually("the older coordinators are listed", || {
        let response = members(world);
        assert!(response["level"].as_u64().is_some_and(|level| level < FeatureLevel::SUPPORTED.0.into()), "{response}");
        let members = response["members"].as_array().expect("members").iter().enumerate();
        let older = |number| if older.contains(&number) { Value::from("older") } else { Value::Null };
        let right = members.into_iter().all(|(number, member)| member["behind"] == older(number));
        if right { Ok(()) } else { Err(response.to_string()) }
    });
    let table = world.baton(&["cluster", "members"]).stdout;
    assert!(table.contains("runs an older version: the cluster stays at the older feature level until all"), "{table}");
}

fn assert_no_unknown_entries(world: &TestInstallation) {
    for number in 0..3 {
        let log = ProcessUnderTest::Coordinator(number).log(world);
        assert!(!log.contains("BTN-0199"), "c{}: {log}", number + 1);
    }
}

#[test]
#[ignore = "needs the released binaries that tests/long upgrade builds"]
fn new_cluster_features_are_enabled_only_after_last_coordinator_is_upgraded() {
    let older = older_binaries().expect("BATON_OTHER_PROGRAMS names a directory with an older version's binaries");
    let newer = current_binaries();
    // Start with the older servers but the newer CLI, because the older CLI would drop JSON fields that it does not
    // know.
    let begins_with = BatonBinaries { baton: newer.baton.clone(), ..older.clone() };
    let mut world = TestInstallation::with(
        &HOSTS,
        &TestInstallationOptions { programs: Some(begins_with), ..TestInstallationOptions::default() },
    );
    let turn = &mut 0;
    assert_cluster_works(&world, turn);

    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(0), &newer);
    wait_for_rejoin(&world, 0);
    transfer_leadership(&world, 0);
    wait_for_outdated_members(&world, &[1, 2]);
    assert_cluster_works(&world, turn);
    crash_and_restart_leader(&mut world, turn);

    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(1), &newer);
    wait_for_rejoin(&world, 1);
    crash_and_restart_leader(&mut world, turn);
    transfer_leadership(&world, 1);
    wait_for_outdated_members(&world, &[2]);
    // Transfer leadership to the only coordinator that still runs the older version.
    transfer_leadership(&world, 2);
    assert_cluster_works(&world, turn);
    crash_and_restart_leader(&mut world, turn);
    transfer_leadership(&world, 0);
    wait_for_outdated_members(&world, &[2]);
    assert_no_unknown_entries(&world);

    // Upgrade the last coordinator and crash the leader. The leader may crash before it has noticed the upgrade, or
    // before it has recorded in the Raft log that newer features are enabled. The cluster must still enable them.
    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(2), &newer);
    wait_for_rejoin(&world, 2);
    crash_and_restart_leader(&mut world, turn);
    eventually("the cluster is at the new feature level", || {
        let response = members(&world);
        if response["level"] == FeatureLevel::SUPPORTED.0 { Ok(()) } else { Err(response.to_string()) }
    });
    crash_and_restart_leader(&mut world, turn);
    assert_no_unknown_entries(&world);

    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let back = (leader + 1) % 3;
    restart_with_binaries(&mut world, ProcessUnderTest::Coordinator(back), &older);
    ProcessUnderTest::Coordinator(back).expect_exit_with(&mut world, &["BTN-0199", "Install the"]);
    assert_cluster_works(&world, turn);
    ProcessUnderTest::Coordinator(back).restart_and_expect_exit_with(&mut world, &["BTN-0199"]);
    world.cluster.install_coordinator(back, &newer);
    ProcessUnderTest::Coordinator(back).start(&mut world);
    wait_for_rejoin(&world, back);
    assert_cluster_works(&world, turn);
}
