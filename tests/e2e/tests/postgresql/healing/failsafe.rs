//! Failsafe mode: the primary keeps running without coordinators, and is still fenced before a promotion.

use std::{
    env, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const FAILSAFE: &str = "replication: { failsafe_mode: true }";
/// Longer than the coordinators wait for the product's default lease to expire.
const LEASE_EXPIRY: Duration = Duration::from_secs(15);

fn start_time(group: &HealingGroup) -> Result<String> {
    group.query(0, "pg_postmaster_start_time()")
}

fn wait_until_primary_stops(group: &HealingGroup) -> Result<()> {
    poll_until(LEASE_EXPIRY, "expiry of the lease", || {
        ensure!(group.servers[0].postmaster().is_none(), "the primary is running");
        Ok(())
    })
}

/// Cuts the primary and its synchronous standby off from the coordinators, and forces a failover to the third member.
fn force_past_partitioned_primary(group: &mut HealingGroup, is_target_cut_off: bool) -> Result<()> {
    let paused = group.cluster.baton(&["auto", "pause", NAME, "--reason", "test"])?;
    ensure!(paused.status.success(), "{}", String::from_utf8_lossy(&paused.stderr));
    group.cluster.kill_coordinator(0);
    group.cluster.kill_agent(HOSTS[1]);
    group.cut_from_coordinators(0)?;
    thread::sleep(LEASE_EXPIRY);
    ensure!(group.clients.current_writer() == Some(0), "the primary has stopped");
    if is_target_cut_off {
        group.cut(0, 2)?;
    }
    let started = Instant::now();
    group.run(group.lossy_failover, &["--to", "a3", &format!("--accept-data-loss={NAME}")])?;
    ensure!(group.servers[0].postmaster().is_none(), "the old primary is running after the promotion");
    ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 2, "a3 is not the primary");
    let commits = group.clients.acknowledgements();
    let last_old = commits.iter().rfind(|commit| commit.host == 0).context("a1 has no commit")?.acknowledged;
    let first_new = commits.iter().find(|commit| commit.host == 2).context("a3 has no commit")?.acknowledged;
    println!("a1 committed until {:.1?}, and a3 from {:.1?}", last_old - started, first_new - started);
    ensure!(last_old < first_new, "two servers accepted writes");
    Ok(())
}

#[test]
fn force_across_partition_never_has_two_writers() {
    with_group(&HealingOptions::version_2(FAILSAFE), |group| force_past_partitioned_primary(group, true));
}

mod long {
    use super::*;

    /// `BATON_OUTAGE_SECONDS` sets the length of the outage.
    #[test]
    fn primary_survives_coordinator_outage_until_a_standby_is_lost() {
        let seconds = env::var("BATON_OUTAGE_SECONDS").map_or(300, |text| text.parse().expect("a number of seconds"));
        with_group(&HealingOptions::version_2(FAILSAFE), |group| {
            let (server_started, outage_started) = (start_time(group)?, Instant::now());
            group.kill_coordinators();
            thread::sleep(Duration::from_secs(seconds) / 3);
            for _ in 0..2 {
                group.cluster.kill_agent(HOSTS[0]);
                group.cluster.start_agent(&group.registry, HOSTS[0])?;
                thread::sleep(Duration::from_secs(seconds) / 3);
            }
            group.start_coordinators()?;
            group.wait_until_healthy()?;
            // No connection was closed, so no write has failed.
            ensure!(start_time(group)? == server_started, "the primary was restarted");
            let gap = group.clients.longest_outage(outage_started);
            println!("longest time between commits in {seconds} s without coordinators: {gap:.2?}");
            ensure!(gap < Duration::from_secs(3), "no commit for {gap:?}");

            check_stop_after_loss_of_standby(group)
        });
    }

    fn check_stop_after_loss_of_standby(group: &mut HealingGroup) -> Result<()> {
        group.kill_coordinators();
        thread::sleep(LEASE_EXPIRY);
        ensure!(group.clients.current_writer() == Some(0), "the primary has stopped");
        // The other standby still confirms commits, and this one is still listed as streaming.
        group.cut(0, 2)?;
        wait_until_primary_stops(group)
    }

    mod release {
        use super::*;

        /// The last renewal is older than the lease here, and the target confirms the old primary until the run stops it.
        #[test]
        fn force_waits_a_full_lease_after_target_stops_replication() {
            with_group(&HealingOptions::version_2(FAILSAFE), |group| force_past_partitioned_primary(group, false));
        }
    }
}
