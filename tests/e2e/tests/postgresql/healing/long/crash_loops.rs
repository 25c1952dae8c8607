//! Primaries whose postmaster survives the crash of a child, and runs crash recovery.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};

use crate::healing::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// No cooldown and no grace period may be what keeps the role in place.
const OVERRIDES: &str = "automatic: { cooldown: 1s, grace: 3s }";
/// Longer than the grace period and the time for which a crash loop must hold.
const FAILOVER_TIME: Duration = Duration::from_secs(9);

fn crash(group: &HealingGroup, host: usize) -> Result<()> {
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid: i32 = poll_until(RECOVERY_TIMEOUT, "a checkpointer", || Ok(group.query(host, checkpointer)?.parse()?))?;
    Ok(kill_process(Pid::from_raw(pid).context("no pid")?, Signal::KILL)?)
}

/// Crashes the primary several times, each time until its alert counts that. It must then keep its role and commit.
pub(super) fn survive_crashes(group: &HealingGroup, host: usize, crashes: usize) -> Result<()> {
    let postmaster = group.servers[host].postmaster();
    for times in ["once", "2 times", "3 times"].into_iter().take(crashes) {
        crash(group, host)?;
        group.wait_for_output("status", &format!("the server on {} has crashed and recovered {times}", HOSTS[host]))?;
    }

    thread::sleep(FAILOVER_TIME);
    ensure!(group.wait_for_writer()? == host && group.servers[host].postmaster() == postmaster, "it was stopped");
    Ok(())
}

#[test]
fn crash_loop_causes_one_failover_although_it_follows_the_workload() {
    with_group(&HealingOptions { overrides: OVERRIDES.to_owned(), ..HealingOptions::pair() }, |group| {
        survive_crashes(group, 0, 2)?;
        group.wait_until_healthy()?;

        crash(group, 0)?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "CREATE TABLE IF NOT EXISTS served ()"))?;
        ensure!(group.wait_until_healthy()? == 1);
        survive_crashes(group, 1, 3)?;
        ensure!(group.wait_until_healthy()? == 1);

        // The loss of the host is still a reason for a failover.
        group.power_off(1)?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg1", || group.sql(0, "INSERT INTO served DEFAULT VALUES"))?;
        group.check_commits(0)
    });
}
