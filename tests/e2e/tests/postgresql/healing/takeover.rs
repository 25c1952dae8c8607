//! `postgresql@2` keeps the durability that it finds, unless the group file asks for another.

use std::time::Instant;

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const STANDBY_NAMES: &str = "current_setting('synchronous_standby_names')";

fn classic() -> HealingOptions {
    HealingOptions { is_self_healing: false, ..HealingOptions::default() }
}

/// Changes `use`, and returns once the coordinators manage the group.
fn change_to_version_2(group: &HealingGroup, setting: &str) -> Result<()> {
    let (postmasters, started) =
        (Vec::from_iter(group.servers.iter().map(|server| server.postmaster())), Instant::now());
    group.reconfigure("use: [postgresql@2]")?;
    poll_until(RECOVERY_TIMEOUT, setting, || {
        let (names, status) = (group.query(0, STANDBY_NAMES)?, group.status()?);
        ensure!(names.split('(').next() == Some(setting), "{names}");
        ensure!(
            status["replication"]["changing"] == false && status["members"][1]["replication"]["assessment"] == "ready"
        );
        Ok(())
    })?;
    group.wait_for_clean_status()?;
    ensure!(group.servers.iter().map(|server| server.postmaster()).eq(postmasters), "a server was restarted");
    println!("write outage {:.2?}", group.clients.longest_outage(started));
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn classic_group_keeps_its_two_synchronous_standbys() {
        with_group(&classic(), |group| {
            change_to_version_2(group, "ANY 2 ")?;
            group.power_off(0)?;
            group.check_commits(group.wait_for_writer()?)
        });
    }

    #[test]
    fn first_failover_without_repairs_stays_synchronous() {
        with_group(&HealingOptions { is_automatic: false, ..classic() }, |group| {
            group.reconfigure("use: [postgresql@2]")?;
            group.wait_for_output("status", "orders/synchronous")?;
            group.servers[0].kill()?;
            group.run("failover", &["--to", "a2"])?;
            let names = group.query(1, STANDBY_NAMES)?;
            ensure!(names == r#"ANY 1 ("pg3")"#, "{names}");
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)
        });
    }

    #[test]
    fn asynchronous_group_stays_so_and_fails_over_with_accepted_loss() {
        with_group(&classic(), |group| {
            group.run("synchronous", &["-i", "on=false"])?;
            change_to_version_2(group, "")?;
            group.wait_for_output("status", "replication: { synchronous: { count: 1 } }")?;
            let plan = |group: &HealingGroup| group.command(&["plan", NAME, "failover", "--to", "a2"]);
            ensure!(plan(group)?.contains("proven"));
            group.power_off(0)?;
            group.wait_for_output("status", "should have failed over and could not")?;
            let refusal = format!("{:#}", group.run("failover", &["--to", "a2"]).expect_err("no proof"));
            ensure!(refusal.contains("will be lost") && refusal.contains("--accept-data-loss=orders"), "{refusal}");
            group.run("failover", &["--to", "a2", &format!("--accept-data-loss={NAME}")])?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 1);
            ensure!(group.query(1, STANDBY_NAMES)?.is_empty());
            Ok(())
        });
    }
}
