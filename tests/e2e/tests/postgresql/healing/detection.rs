//! Fast failure detection with `automatic.unreachable_after` and quorum fencing.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, SERVERS, with_group};

/// The grace period is so long that a failover which waits for it fails the tests.
const TUNED: &str = "automatic: { unreachable_after: 750ms, grace: 30s }";
/// So is this lease.
const QUORUM_FENCING: &str = "replication: { fencing: quorum }\nlease: { lasts: 15s, stop_within: 2s }";
/// Shorter than both. The benchmarks measure the outage.
const OUTAGE_LIMIT: Duration = Duration::from_secs(12);
/// A coordinator reports no host as unreachable until it has run for this long.
const WARM_UP: Duration = Duration::from_secs(10);
const TWO_DEFAULT_LEASES: Duration = Duration::from_secs(10);

fn tuned() -> HealingOptions {
    HealingOptions::with_overrides(TUNED)
}

fn tuned_with_lease() -> HealingOptions {
    HealingOptions::version_2(&format!("{TUNED}\n{QUORUM_FENCING}"))
}

fn with_warm_group(options: &HealingOptions, test: impl FnOnce(&mut HealingGroup) -> Result<()> + Send) {
    with_group(options, |group| {
        thread::sleep(WARM_UP);
        test(group)
    });
}

/// Makes `host` the primary, and then cuts its power.
fn lose_primary_on(group: &mut HealingGroup, host: usize) -> Result<()> {
    if host != group.wait_until_healthy()? {
        group.run("switchover", &["--to", MEMBERS[host]])?;
        group.wait_until_healthy()?;
    }
    let (leader, started) = (group.cluster.leader()?, Instant::now());
    group.power_off(host)?;
    let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
    let outage = group.clients.longest_outage(started);
    println!("lost {} with the leader on {}: write outage {outage:.2?}", HOSTS[host], HOSTS[leader]);
    ensure!(outage < OUTAGE_LIMIT, "the write outage lasted {outage:?}");
    group.check_commits(primary)
}

#[test]
fn lost_primary_host_is_replaced_before_lease_expires() {
    with_warm_group(&tuned_with_lease(), |group| lose_primary_on(group, (group.cluster.leader()? + 1) % SERVERS));
}

mod long {
    use super::*;

    #[test]
    fn step_on_lost_standby_is_skipped_after_unreachable_after() {
        with_warm_group(&tuned(), |group| {
            let standby = if group.cluster.leader()? == 1 { 2 } else { 1 };
            let started = Instant::now();
            group.power_off(standby)?;
            // The repair that updates the setting first queries all standbys.
            poll_until(RECOVERY_TIMEOUT, "removal of the standby", || {
                ensure!(!group.query(0, "current_setting('synchronous_standby_names')")?.contains(HOSTS[standby]));
                Ok(())
            })?;
            let elapsed = started.elapsed();
            println!("the lost standby left the synchronous set after {elapsed:.2?}");
            ensure!(elapsed < Duration::from_secs(10), "the repair waited for the delivery timeout");
            Ok(())
        });
    }

    /// The coordinator on the primary's host is cut off from the leader too, so only one coordinator vouches for the host.
    #[test]
    fn primary_keeps_its_lease_when_cut_off_from_the_leader() {
        with_warm_group(&HealingOptions::version_2(""), |group| {
            let leader = group.cluster.leader()?;
            let primary = (leader + 1) % SERVERS;
            if primary != 0 {
                group.run("switchover", &["--to", MEMBERS[primary]])?;
                group.wait_until_healthy()?;
            }
            let server_started = group.query(primary, "pg_postmaster_start_time()")?;
            group.cut(primary, leader)?;
            thread::sleep(TWO_DEFAULT_LEASES);
            ensure!(group.query(primary, "pg_postmaster_start_time()")? == server_started, "the primary was restarted");
            group.end_faults()?;
            ensure!(group.wait_until_healthy()? == primary, "the primary has moved");
            Ok(())
        });
    }

    #[test]
    fn primary_lost_with_leader_is_replaced_without_grace_period() {
        with_warm_group(&tuned(), |group| lose_primary_on(group, group.cluster.leader()?));
    }

    #[test]
    fn isolated_primary_fails_health_checks_before_lease_expires() {
        with_warm_group(&tuned_with_lease(), |group| {
            poll_until(RECOVERY_TIMEOUT, "writable primary", || group.check_endpoint(0, "writable", 200))?;

            group.isolate(0)?;
            poll_until(Duration::from_secs(3), "failed health check", || group.check_endpoint(0, "primary", 503))?;
            group.check_endpoint(0, "writable", 503)?;
            let primary = group.clients.wait_for_commit(Instant::now(), OUTAGE_LIMIT)?;
            group.check_commits(primary)
        });
    }
}
