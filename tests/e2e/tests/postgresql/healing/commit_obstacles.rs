//! Servers that respond, but cannot commit or could not after a promotion.

use std::{fs, time::Instant};

use anyhow::ensure;
use baton_system_tests::small_disk::{SizeLimitedTmpfs, can_mount};
use baton_test_kit::poll::poll_until;

use super::{
    faults::exhaust_connections,
    fixture::{HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group},
};

mod long {
    use anyhow::Context as _;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn commits_are_released_although_clients_hold_every_connection_slot() {
        with_group(&HealingOptions::pair(), |group| {
            let session = group.runtime.block_on(group.servers[0].client())?;
            let sessions = exhaust_connections(group, 0, "postgres");
            group.wait_for_replication(0, "cannot_commit", "connection slots")?;

            group.power_off(1)?;
            let commit = async { timeout(RECOVERY_TIMEOUT, session.batch_execute("CREATE TABLE released ()")).await };
            let committed = group.runtime.block_on(commit);
            sessions.abort();
            Ok(committed.context("the commit still waits for the lost standby")??)
        });
    }

    #[test]
    fn commits_are_released_from_a_standby_that_confirms_nothing() {
        // The primary would list the standby as streaming until this timeout.
        let server_settings = "wal_sender_timeout = 0\nwal_receiver_timeout = 0".to_owned();
        with_group(&HealingOptions { server_settings, ..HealingOptions::pair() }, |group| {
            group.servers[1].freeze_process("walreceiver");
            group.wait_for_replication(1, "reason", "confirmed no WAL")?;
            group.wait_for_writer()?;

            group.end_faults()?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn files_that_a_reload_would_break_on_raise_alerts() {
        with_group(&HealingOptions::pair(), |group| {
            for (host, alert) in [(0, "on pg1, the next reload of pg_hba.conf"), (1, "locks the agent out")] {
                let rules = group.servers[host].data().join("pg_hba.conf");
                let original = fs::read_to_string(&rules)?;
                fs::write(&rules, format!("local all all scram-sha-256\n{original}"))?;
                group.wait_for_output("status", alert)?;
                fs::write(&rules, original)?;
                group.wait_for_clean_status()?;
            }

            let file = group.servers[0].data().join("postgresql.conf");
            let original = fs::read_to_string(&file)?;
            fs::write(&file, format!("{original}work_mem = 64mb\n"))?;
            group.wait_for_output("status", "pg1 would not start again: invalid value for work_mem")?;
            ensure!(group.run("switchover", &["--to", "a2"]).is_err() && group.wait_for_writer()? == 0);

            fs::write(&file, format!("{original}log_min_duration_statment = 500\n"))?;
            group.wait_for_output("status", "pg1 can neither restart nor reload its configuration")?;

            // The usual backoff after the fourth failure is five minutes.
            group.power_off(1)?;
            group.wait_for_output("status", "has failed 4 times in a row")?;
            fs::write(&file, original)?;
            group.wait_for_writer().map(drop)
        });
    }

    #[test]
    fn failover_does_not_rely_on_standby_whose_agent_has_a_full_disk() {
        with_group(&HealingOptions::with_overrides(NO_RESTART), |group| {
            ensure!(can_mount());
            group.cluster.kill_agent("pg3");
            let disk = SizeLimitedTmpfs::over(&group.cluster.agent_directory("pg3").join("state"), 32);
            group.cluster.start_agent(&group.registry, "pg3")?;
            group.wait_until_healthy()?;
            disk.fill();
            group.wait_for_replication(2, "reason", "free disk space")?;
            poll_until(RECOVERY_TIMEOUT, "commits that do not wait for pg3", || {
                let names = group.query(0, "current_setting('synchronous_standby_names')")?;
                ensure!(!names.contains("pg3"), "{names}");
                Ok(())
            })?;
            group.servers[0].power_off()?;
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)
        });
    }

    #[test]
    fn commits_are_released_although_agent_of_primary_has_a_full_disk() {
        with_group(&HealingOptions::pair(), |group| {
            ensure!(can_mount());
            group.cluster.kill_agent("pg1");
            let state = group.cluster.agent_directory("pg1").join("state");
            let disk = SizeLimitedTmpfs::over(&state, 32);
            group.cluster.start_agent(&group.registry, "pg1")?;
            group.wait_until_healthy()?;
            disk.fill_with_inodes();
            group.wait_for_output("status", "has no free disk space")?;
            ensure!(fs::create_dir(state.join("spare")).is_err(), "the disk still has room for a directory");

            group.power_off(1)?;
            ensure!(group.wait_for_writer()? == 0);
            group.wait_for_output("status", "the agent on pg1 has no free disk space")?;

            disk.free();
            group.end_faults()?;
            group.wait_for_clean_status()
        });
    }
}
