//! Frozen and full disks, with the product's default settings.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;

use super::{
    fixture::{DiskLayout, HealingGroup, HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group},
    loop_disk::LoopDisk,
    witness::{ALERT_DEADLINE, read_alerts},
};

fn separate_wal() -> HealingOptions {
    HealingOptions { disks: DiskLayout::SeparateWal, ..HealingOptions::default() }
}

fn wal_disk(group: &HealingGroup) -> Result<&LoopDisk> {
    group.disks.get(group.servers.len()).context("the primary has no WAL disk")
}

/// Freezes a disk of the first primary, and expects a failover that ends before the thaw.
fn expect_failover(group: &HealingGroup, disk: &LoopDisk, cause: &str) -> Result<()> {
    disk.freeze()?;
    let (frozen, mut is_named) = (Instant::now(), false);
    let primary = poll_until(RECOVERY_TIMEOUT, "commit on another server", || {
        is_named |= group.status()?.to_string().contains(cause);
        group.clients.current_writer().filter(|writer| *writer != 0).context("the primary has not been replaced")
    })?;
    println!("writes resumed {:.1?} after the freeze", frozen.elapsed());
    ensure!(is_named, "the status never named the {cause}");
    let host = &group.status()?["members"][0]["hosts"][0];
    ensure!(host["reached_by"].as_array().is_some_and(|all| !all.is_empty()), "the agent hangs: {host}");
    group.check_commits(primary)
}

mod long {
    use std::thread;

    use super::*;
    use crate::healing::fixture::HOSTS;

    /// Below the time after which a write counts as hung, although two such stalls exceed it.
    const STALL: Duration = Duration::from_secs(18);

    fn check_stalls_stop_no_primary(group: &HealingGroup) -> Result<()> {
        let started = group.query(0, "pg_postmaster_start_time()")?;
        for _ in 0..2 {
            wal_disk(group)?.freeze()?;
            thread::sleep(STALL);
            wal_disk(group)?.thaw()?;
            ensure!(group.wait_for_writer()? == 0, "the primary has moved");
        }
        ensure!(group.query(0, "pg_postmaster_start_time()")? == started, "the primary was restarted");
        Ok(())
    }

    fn check_idle_primary_writes_no_wal(group: &HealingGroup) -> Result<()> {
        const IDLE_TIME: Duration = Duration::from_secs(20);

        group.sql(0, "ALTER TABLE commits RENAME TO paused; ALTER TABLE paused SET (autovacuum_enabled = off)")?;
        // PostgreSQL itself writes a few more records after the last transaction.
        poll_until(2 * RECOVERY_TIMEOUT, "a period without WAL", || {
            let before = group.query(0, "pg_current_wal_insert_lsn()")?;
            thread::sleep(IDLE_TIME);
            let after = group.query(0, "pg_current_wal_insert_lsn()")?;
            ensure!(before == after, "the WAL grew from {before} to {after}");
            Ok(())
        })?;
        group.sql(0, "ALTER TABLE paused RENAME TO commits")
    }

    fn check_frozen_journal_stops_no_heartbeats(group: &mut HealingGroup) -> Result<()> {
        const SILENCE_LIMIT: Duration = Duration::from_secs(15);

        let directory = group.cluster.agent_directory(HOSTS[2]);
        let disk = LoopDisk::mount(&directory.join("disk"))?;
        group.cluster.kill_agent(HOSTS[2]);
        disk.adopt(&directory.join("state"))?;
        group.cluster.start_agent(&group.registry, HOSTS[2])?;
        group.cluster.wait_for_agents(&HOSTS[..3], RECOVERY_TIMEOUT)?;
        group.wait_until_healthy()?;

        disk.freeze()?;
        // The agent writes the new leader to its journal.
        let leader = group.cluster.leader()?;
        group.cluster.kill_coordinator(leader);
        thread::sleep(SILENCE_LIMIT);
        let host = &group.status()?["members"][2]["hosts"][0];
        ensure!(host["reached_by"].as_array().is_some_and(|all| all.len() == 2), "the agent is silent: {host}");
        Ok(())
    }

    #[test]
    fn disk_monitoring_does_no_harm() {
        let server_settings = "archive_mode = on\narchive_command = '/bin/true'\narchive_timeout = 3s".to_owned();
        with_group(&HealingOptions { server_settings, ..separate_wal() }, |group| {
            check_idle_primary_writes_no_wal(group)?;
            group.wait_until_healthy()?;
            check_stalls_stop_no_primary(group)?;
            check_frozen_journal_stops_no_heartbeats(group)
        });
    }

    #[test]
    fn frozen_classic_primary_raises_alert_until_failover_is_enabled() {
        let options = HealingOptions { overrides: "automatic: { mode: observe }".to_owned(), ..separate_wal() };
        with_group(&HealingOptions { is_self_healing: false, ..options }, |group| {
            wal_disk(group)?.freeze()?;
            poll_until(ALERT_DEADLINE, "alert", || {
                let alerts = read_alerts(group)?;
                ensure!(alerts.iter().any(|alert| alert.is_critical && alert.text.contains("WAL disk")), "{alerts:?}");
                Ok(())
            })?;

            wal_disk(group)?.thaw()?;
            poll_until(RECOVERY_TIMEOUT, "the end of the alert", || {
                let alerts = read_alerts(group)?;
                ensure!(alerts.iter().all(|alert| !alert.is_critical), "{alerts:?}");
                Ok(())
            })?;
            group.reconfigure("automatic: { mode: on }")?;
            ensure!(group.wait_until_healthy()? == 0, "the primary has moved");
            expect_failover(group, &group.disks[0], "data disk")
        });
    }

    #[test]
    fn failover_avoids_standby_with_full_disk() {
        let options = HealingOptions { disks: DiskLayout::OnePerServer, ..HealingOptions::with_overrides(NO_RESTART) };
        with_group(&options, |group| {
            // The standby keeps replicating, but has no room for a promotion.
            group.disks[1].fill(40 << 20)?;
            group.wait_for_replication(1, "assessment", "not_ready")?;
            group.wait_for_replication(1, "reason", "disk has")?;
            group.servers[0].power_off()?;
            let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            ensure!(primary == 2, "host {primary} was promoted");
            group.check_commits(primary)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn primary_on_frozen_wal_disk_is_replaced_and_rejoins() {
            with_group(&separate_wal(), |group| {
                expect_failover(group, wal_disk(group)?, "WAL disk")?;
                group.end_faults()?;
                group.wait_until_healthy().map(drop)
            });
        }
    }
}
