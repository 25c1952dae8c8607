//! A copy of a standby confirms commits under that standby's name.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};

use super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};
use crate::stray_copy::StandbyCopy;

fn wait_for_primary(group: &HealingGroup, expression: &str, expected: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, expression, || {
        let value = group.query(0, expression)?;
        ensure!(value == expected, "it is {value:?}");
        Ok(())
    })
}

fn wait_for_senders(group: &HealingGroup, names: &str) -> Result<()> {
    let streaming = "SELECT string_agg(application_name, ' ' ORDER BY application_name) FROM pg_stat_replication \
                     WHERE state = 'streaming'";
    wait_for_primary(group, streaming, names)
}

/// Suspends the oldest WAL sender of each of these standbys, as if their links had stalled.
fn stall(group: &HealingGroup, standbys: &[&str]) -> Result<()> {
    standbys.iter().try_for_each(|name| {
        let oldest = format!(
            "SELECT pid FROM pg_stat_replication WHERE application_name = '{name}' ORDER BY backend_start LIMIT 1"
        );
        let pid = Pid::from_raw(group.query(0, &oldest)?.parse()?).context("the sender has no pid")?;
        Ok(kill_process(pid, Signal::STOP)?)
    })
}

mod long {
    use super::*;

    /// The primary never has two senders of one name here, and no repair changes the set.
    #[test]
    fn failover_fetches_commits_that_only_a_copy_confirmed() {
        with_group(&HealingOptions::default(), |group| {
            group.reconfigure("automatic: { mode: observe }")?;
            let copy = StandbyCopy::take(&group.servers[1], &group.registry)?;
            group.sql(1, "ALTER SYSTEM SET primary_conninfo = ''")?;
            group.sql(1, "SELECT pg_reload_conf()")?;
            wait_for_senders(group, "pg3")?;
            group.on_host(1, || copy.start())?;
            wait_for_senders(group, "pg2 pg3")?;
            stall(group, &["pg3"])?;
            group.sql(0, "SET synchronous_commit = remote_apply; CREATE TABLE newer ()")?;
            // A switchover plan takes a fresh sample of the primary.
            group.cluster.baton(&["plan", NAME, "switchover", "--to", "a3"])?;
            copy.stop()?;
            wait_for_senders(group, "pg3")?;
            group.cluster.baton(&["plan", NAME, "switchover", "--to", "a3"])?;
            group.power_off(0)?;
            let start = ["run", NAME, "failover", "--to", "a3", "--yes", "--detach"];
            poll_until(RECOVERY_TIMEOUT, "start of the failover", || group.command(&start))?;
            poll_until(RECOVERY_TIMEOUT, "stopped replication", || {
                ensure!(group.query(2, "current_setting('primary_conninfo')")?.is_empty());
                Ok(())
            })?;
            group.boot(0)?;
            let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT);
            let primary = primary.or_else(|error| match group.query(2, "pg_is_in_recovery()")?.as_str() {
                "false" => Ok(2),
                _ => Err(error),
            })?;
            group.check_commits(primary)
        });
    }

    #[test]
    fn standby_whose_name_is_shared_leaves_the_set() {
        with_group(&HealingOptions::default(), |group| {
            let copy = StandbyCopy::take(&group.servers[1], &group.registry)?;
            group.on_host(1, || copy.start())?;
            wait_for_senders(group, "pg2 pg2 pg3")?;
            // These two are checked last, so that a failure shows the lost commits first.
            let repaired = wait_for_primary(group, "current_setting('synchronous_standby_names')", r#"ANY 1 ("pg3")"#);
            let alerted = poll_until(RECOVERY_TIMEOUT, "alert", || {
                let status = String::from_utf8(group.cluster.baton(&["status", NAME, "-o", "json"])?.stdout)?;
                ensure!(status.contains("orders/shared-standby-name") && group.status()?["open_run"].is_null());
                Ok(())
            });
            stall(group, &["pg2", "pg3"])?;
            let confirmed_by_copy = group.clients.wait_for_commit(Instant::now(), Duration::from_secs(1)).is_ok();
            group.power_off(0)?;
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)?;
            ensure!(!confirmed_by_copy, "the copy confirmed a commit");
            repaired.and(alerted)
        });
    }
}
