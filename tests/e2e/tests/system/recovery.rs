//! Tests the procedures in `docs/how-to/disaster-recovery.md`, one after another.

use std::{fs, net::Ipv4Addr, process::Command};

use baton_system_tests::{
    eventually,
    manual::{DISASTER_RECOVERY, procedure},
};

use self::site::RecoveryTestCluster;

mod site;

const ALL: [&str; 3] = ["c1", "c2", "c3"];

#[test]
fn cluster_recovers_from_rollback_and_then_from_lost_majority() {
    let mut site = RecoveryTestCluster::start();
    recover_from_rollback(&mut site);
    site.operator("baton run shop rejoin -i member=a");
    replace_coordinator_that_forced_quorum(&mut site);
}

fn recover_from_rollback(site: &mut RecoveryTestCluster) {
    site.snapshot(&ALL);
    site.start_coordinators(&ALL);
    site.switch_over();
    site.revert(&ALL);
    site.start_coordinators(&ALL);

    let alert = site.wait_for_alert("shop/unsettled");
    assert!(alert["says"].to_string().contains("has seen epoch 2 of shop"), "{alert}");
    assert_eq!(alert["command"], "baton cluster recover --reason …");
    assert!(site.operator("baton status").stdout.contains("a (unconfirmed)"));
    site.try_operator("baton run shop start").assert_refused("BTN-0293", &["cluster recover"]);
    site.try_operator("baton cluster confirm-primary shop b -r test").assert_refused("BTN-0203", &["cluster recover"]);

    let mut recover = procedure(DISASTER_RECOVERY, "The coordinators were rolled back");
    let confirm = recover.split_off(2);
    site.run_commands(recover);
    // Until its lease ends, the running service is the reason for the refusal.
    eventually("the agents contradict the recorded primary", || {
        let refused = site.try_operator("baton cluster confirm-primary shop a --reason test");
        assert_ne!(refused.code, 0, "{refused:?}");
        if refused.stderr.contains("b was the last primary") { Ok(()) } else { Err(refused.stderr) }
    });
    site.run_commands(confirm);
    site.assert_healthy_on_b();
    let again = site.operator("baton cluster recover --reason test");
    assert!(again.stderr.contains("Nothing to recover"), "{again:?}");
    site.assert_healthy_on_b();
}

fn replace_coordinator_that_forced_quorum(site: &mut RecoveryTestCluster) {
    site.wait_for_replication();
    site.lose_disks(&["c1", "c2"]);
    site.follow_manual_section("A majority of the coordinators is lost");
    site.assert_healthy_on_b();

    // The rebuilt coordinators c1 and c2 received a Raft snapshot that lists c3 as the only voter. Check that this
    // outdated snapshot does not prevent replacing c3.
    site.operator("baton switchover shop --reason test");
    site.switch_over();
    site.lose_disks(&["c3"]);
    site.start_coordinators(&["c3"]);
    site.operator("timeout 30 baton cluster replace c3 --reason test --yes");
    site.assert_healthy_on_b();
    site.kill(&["c1"]);
    site.operator("baton switchover shop --reason test");
    assert_eq!(site.serving(), ["db1"]);
}

#[test]
fn group_still_moves_after_each_procedure_that_keeps_the_quorum() {
    let mut site = RecoveryTestCluster::start();
    fail_over_and_rejoin_lost_site(&mut site);
    replace_lost_journal(&mut site);
    correct_clock(&mut site);
    change_address(&mut site);
}

fn fail_over_and_rejoin_lost_site(site: &mut RecoveryTestCluster) {
    site.kill(&["c1"]);
    site.world.cluster.kill_agent("db1");
    fs::remove_file(site.world.path("serves.db1")).expect("the service loses power");

    let mut failover = procedure(DISASTER_RECOVERY, "The primary's site is lost");
    let rejoin = failover.split_off(2);
    site.run_commands(failover);
    assert_eq!(site.serving(), ["db2"]);

    site.start_coordinators(&["c1"]);
    site.world.cluster.start_agent(&site.world.registry, "db1").expect("started");
    site.run_commands(rejoin);
    site.assert_healthy_on_b();
    site.operator("baton switchover shop --reason test");
    assert_eq!(site.serving(), ["db1"]);
}

fn replace_lost_journal(site: &mut RecoveryTestCluster) {
    site.switch_over();
    site.follow_manual_section("An agent's journal is lost");
    site.assert_healthy_on_b();
    site.operator("baton switchover shop --reason test");
    assert_eq!(site.serving(), ["db1"]);
}

fn change_address(site: &mut RecoveryTestCluster) {
    let old = site.world.cluster.coordinator_address(1).ip().to_string();
    let [a, b, c, _] = old.parse::<Ipv4Addr>().expect("an IPv4 address").octets();
    let new = Ipv4Addr::new(a, b, c, 212).to_string();
    std::os::unix::fs::symlink(site.world.cluster.directory().join("ca"), site.world.path("ca")).expect("linked");

    let mut commands = procedure(DISASTER_RECOVERY, "A coordinator's address has changed");
    for command in &mut commands {
        command.text = command.text.replace("192.0.2.12", &new).replace("192.0.2.2", &old);
    }
    site.run_commands(commands);
    site.wait_for_status("the new address", |status| status["cluster"]["members"][1].to_string().contains(&new));
    site.assert_healthy_on_b();
    site.kill(&["c1"]);
    site.operator("baton switchover shop --reason test");
    assert_eq!(site.serving(), ["db1"]);
}

fn correct_clock(site: &mut RecoveryTestCluster) {
    let mut template = Command::new("env");
    site.clocks().set("c3", "+600").expect("the clock is set");
    site.clocks().apply("c3", &mut template);
    let _leftovers = crate::clocks::restart_with_environment(&mut site.world, 2, &template);
    site.wait_for_alert("coordinators/clock/c3");

    site.follow_manual_section("A coordinator's clock is wrong");
    site.wait_for_status("the alert ends", |status| !status["matters"].to_string().contains("coordinators/clock"));
    site.switch_over();
    site.assert_healthy_on_b();
}

mod long {
    use super::*;

    #[test]
    fn cluster_recovers_from_total_loss_with_and_without_backup() {
        let mut site = RecoveryTestCluster::start();
        site.operator("baton cluster backup last.baton");
        site.switch_over();
        site.lose_disks(&ALL);
        site.follow_manual_section("Restore a backup");
        site.assert_healthy_on_b();
        let generation = site.world.json(&["cluster", "members"])["generation"].as_u64();
        assert!(generation < Some(100), "all agents reported, so the clock plays no part: {generation:?}");

        site.follow_manual_section("A coordinator's disk is lost");
        site.assert_healthy_on_b();
        rebuild_without_backup(&mut site);
    }

    fn rebuild_without_backup(site: &mut RecoveryTestCluster) {
        site.lose_disks(&ALL);
        site.start_coordinators(&ALL);
        let alert = site.wait_for_alert("coordinators/outdated");
        assert_eq!(alert["grade"], "critical");

        site.lose_disks(&ALL);
        site.follow_manual_section("Rebuild without a backup");
        site.assert_healthy_on_b();
    }

    #[test]
    fn coordinator_restored_alongside_running_cluster_requires_manual_recovery() {
        let mut site = RecoveryTestCluster::start();
        site.operator("baton cluster backup last.baton");
        site.switch_over();
        site.kill(&["c2", "c3"]);
        site.lose_disks(&["c1"]);
        site.on_coordinator("c1", "sudo -u baton baton-coordinator --restore last.baton");
        site.start_coordinators(&["c2", "c3", "c1"]);
        let restored = format!("baton --coordinator {}", site.world.cluster.coordinator_address(0));
        eventually("the restored coordinator has seen the others", || {
            let status = site.operator(&format!("{restored} -o json status")).document();
            if status["groups"][0]["disputed"].is_string() { Ok(()) } else { Err(status.to_string()) }
        });

        site.kill(&["c2", "c3"]);
        // Wait until `baton cluster recover` considers c2 and c3 unreachable. To test this without changing anything,
        // pass a wrong cluster name. The command rejects the name only after its reachability check has passed.
        eventually("the other coordinators are unreachable", || {
            let output = site.try_operator(&format!("{restored} cluster recover --reason test --cluster wrong"));
            if output.stderr.contains("BTN-0299") { Ok(()) } else { Err(output.stderr) }
        });
        let refused = site.try_operator("baton cluster confirm-primary shop b --anyway --reason test");
        refused.assert_refused("BTN-0295", &["another cluster was running"]);
        site.operator("baton cluster recover --reason test");
        site.operator("baton cluster confirm-primary shop b --reason test");
    }

    #[test]
    fn restored_coordinator_does_not_take_over_from_healthy_quorum() {
        let mut site = RecoveryTestCluster::start();
        site.operator("baton cluster backup last.baton");
        site.switch_over();
        // Replace c2 and c3 with c4 and c5. The configuration file of c1 still lists c2 and c3 as its peers. If c1 is
        // then restored from a backup, it knows none of the running coordinators.
        for (old, new) in [("c2", "c4"), ("c3", "c5")] {
            site.world.cluster.add_coordinator(&site.world.registry).expect("one more");
            site.operator(&format!("baton cluster replace {old} {new} --reason test"));
            site.kill(&[old]);
        }
        site.operator("baton cluster transfer --to c4");
        site.lose_disks(&["c1"]);
        site.on_coordinator("c1", "sudo -u baton baton-coordinator --restore last.baton");
        site.start_coordinators(&["c1"]);

        let [restored, majority] = [0, 3].map(|number| site.world.cluster.coordinator_address(number));
        let refused = site
            .try_operator(&format!("baton --coordinator {restored} cluster confirm-primary shop a --anyway -r test"));
        assert!(refused.code == 5 && refused.stderr.contains("has not taken over"), "{refused:?}");
        let members = site.operator(&format!("baton --coordinator {majority} -o json cluster members")).document();
        assert_eq!((&members["generation"], &members["members"][0]["apart"]), (&0.into(), &"disk".into()), "{members}");
        assert_eq!(site.serving(), ["db2"]);

        site.lose_disks(&["c1"]);
        site.start_coordinators(&["c1"]);
        site.operator(&format!("baton --coordinator {majority} cluster replace c1 --yes --reason test"));
        assert_eq!(site.serving(), ["db2"]);
    }

    /// Creates diverged Raft logs, which Raft itself cannot detect. First c1 and c2 commit a switchover. Then the
    /// disk of c2 is reverted to an earlier copy. Finally c2 and c3 elect a leader in the same Raft term as that
    /// switchover, so their log conflicts with the log of c1.
    #[test]
    fn coordinator_with_diverged_raft_log_raises_alert() {
        let mut site = RecoveryTestCluster::start();
        let term =
            |site: &RecoveryTestCluster| site.operator("baton -o json cluster members").document()["term"].clone();
        site.operator("baton cluster transfer --to c1");
        site.wait_for_replication();
        site.snapshot(&["c3"]);
        site.snapshot(&["c2"]);
        site.kill(&["c1"]);
        site.start_coordinators(&["c1", "c2"]);
        // With its assertions on, openraft panics in a former leader that meets a second leader of the same term.
        if site.operator("baton -o json cluster members").document()["leader"] != "c2" {
            site.operator("baton cluster transfer --to c2");
        }
        site.switch_over();
        let lost_term = term(&site).as_u64();
        site.kill(&["c1"]);
        // Retry until c2 and c3 elect a leader in the same Raft term in which the lost switchover was committed. An
        // election can take several terms, so an attempt may skip past that term.
        eventually("the term is used twice", || {
            site.revert(&["c2", "c3"]);
            site.start_coordinators(&["c2", "c3"]);
            while term(&site).as_u64() < lost_term {
                site.operator("baton cluster transfer");
            }
            if term(&site).as_u64() == lost_term { Ok(()) } else { Err(term(&site).to_string()) }
        });
        site.wait_for_alert("shop/unsettled");
        site.start_coordinators(&["c1"]);
        let status = eventually("a diverged coordinator", || {
            let status = site.world.cluster.json(&["status"]).map_err(|error| format!("{error:#}"))?;
            if status["matters"].to_string().contains("/diverged") { Ok(status) } else { Err(status.to_string()) }
        });
        assert!(status["matters"].to_string().contains("start it with an empty data directory"), "{status}");
    }
}
