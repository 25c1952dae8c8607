//! Servers that respond, but cannot commit or could not after a promotion.

use std::{fs, time::Instant};

use anyhow::{Result, ensure};
use baton_system_tests::small_disk::{SizeLimitedTmpfs, can_mount};
use baton_test_kit::poll::poll_until;

use super::{
    faults::{APPLICATION_ROLE, exhaust_connections, set_read_only},
    fixture::{HealingGroup, HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group},
};

fn wait_for_obstacle(group: &HealingGroup, text: &str) -> Result<()> {
    group.wait_for_replication(0, "cannot_commit", text)
}

fn wait_for_no_obstacle(group: &HealingGroup) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "primary without an obstacle", || {
        let replication = &group.status()?["members"][0]["replication"];
        ensure!(replication["role"] == "primary" && replication["cannot_commit"].is_null(), "{replication}");
        Ok(())
    })
}

mod long {
    use anyhow::Context as _;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn primary_that_cannot_commit_is_reported_and_keeps_its_role() {
        with_group(&HealingOptions::default(), |group| {
            let started = group.query(0, "pg_postmaster_start_time()")?;
            group.sql(0, &format!("CREATE ROLE {APPLICATION_ROLE} LOGIN"))?;
            group.sql(0, "CREATE DATABASE archive")?;

            set_read_only(group, 0, true)?;
            wait_for_obstacle(group, "ALTER SYSTEM")?;
            set_read_only(group, 0, false)?;
            wait_for_no_obstacle(group)?;

            group.sql(0, "ALTER DATABASE archive SET default_transaction_read_only = on")?;
            group.sql(0, "ALTER DATABASE postgres SET default_transaction_read_only = on")?;
            wait_for_obstacle(group, "on for archive, postgres")?;
            // The archive stays read-only, as if on purpose.
            group.sql(0, "BEGIN READ WRITE; ALTER DATABASE postgres RESET default_transaction_read_only; COMMIT")?;
            wait_for_no_obstacle(group)?;

            // A superuser also takes the slots that are reserved for the agent.
            for role in [APPLICATION_ROLE, "postgres"] {
                let sessions = exhaust_connections(group, 0, role);
                wait_for_obstacle(group, "connection slots")?;
                sessions.abort();
                wait_for_no_obstacle(group)?;
            }

            group.reconfigure("automatic: { mode: observe }")?;
            group.sql(0, "ALTER SYSTEM SET synchronous_standby_names = 'typo'")?;
            group.sql(0, "SELECT pg_reload_conf()")?;
            wait_for_obstacle(group, "\"typo\"")?;
            ensure!(group.query(0, "pg_postmaster_start_time()")? == started, "the primary was restarted");
            Ok(())
        });
    }

    #[test]
    fn commits_are_released_although_clients_hold_every_connection_slot() {
        with_group(&HealingOptions::pair(), |group| {
            let session = group.runtime.block_on(group.servers[0].client())?;
            let sessions = exhaust_connections(group, 0, "postgres");
            wait_for_obstacle(group, "connection slots")?;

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
    fn hung_checks_do_not_keep_commits_blocked() {
        with_group(&HealingOptions::pair(), |group| {
            let locker = group.runtime.block_on(group.servers[0].client())?;
            let lock = "BEGIN; LOCK pg_subscription, pg_hba_file_rules, pg_stat_archiver";
            group.runtime.block_on(locker.batch_execute(lock))?;
            group.wait_for_output("status", "not checked on pg1: subscriptions")?;

            group.power_off(1)?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT).map(drop)
        });
    }

    #[test]
    fn failover_avoids_standby_without_free_connection_slots() {
        with_group(&HealingOptions::with_overrides(NO_RESTART), |group| {
            group.sql(0, &format!("CREATE ROLE {APPLICATION_ROLE} LOGIN"))?;
            let sessions = exhaust_connections(group, 1, APPLICATION_ROLE);
            group.wait_for_replication(1, "reason", "connection slots")?;
            group.servers[0].power_off()?;
            let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            sessions.abort();
            ensure!(primary == 2, "host {primary} was promoted");
            group.check_commits(primary)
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

    #[test]
    fn standby_that_would_serve_differently_raises_alerts() {
        let server_settings = "archive_mode = on\narchive_command = 'test -e %p'".to_owned();
        with_group(&HealingOptions { server_settings, ..HealingOptions::default() }, |group| {
            let rules = group.servers[0].data().join("pg_hba.conf");
            let original = fs::read_to_string(&rules)?;
            fs::write(&rules, format!("host shop app 10.1.0.0/16 scram-sha-256\n{original}"))?;
            group.wait_for_output("status", "pg_hba.conf on pg2 lacks the primary's rule in line 1")?;
            fs::write(&rules, original)?;

            group.sql(1, "ALTER SYSTEM SET archive_command = '/bin/true'")?;
            group.sql(1, "SELECT pg_reload_conf()")?;
            group.wait_for_output("status", "archive_command is 'true' on pg2, but 'test' on the primary")?;
            group.sql(1, "ALTER SYSTEM SET archive_command = 'HOST=pg2 /usr/bin/test -f %p'")?;
            group.sql(1, "SELECT pg_reload_conf()")?;

            group.sql(2, "SELECT pg_create_physical_replication_slot('left', true)")?;
            group.wait_for_output("status", "unused replication slot left on pg3")?;
            group.sql(2, "SELECT pg_drop_replication_slot('left')")?;
            group.wait_for_clean_status()?;

            let server = &group.servers[1];
            let is_open = group.query(1, "current_setting('listen_addresses')")? == "*";
            let addresses = if is_open { server.address.as_str() } else { "*" };
            group.sql(1, &format!("ALTER SYSTEM SET listen_addresses = '{addresses}'"))?;
            group.run("restart", &[])?;
            group.wait_for_output("status", "listen_addresses is '")
        });
    }

    #[test]
    fn failover_avoids_read_only_standby() {
        with_group(&HealingOptions::with_overrides(NO_RESTART), |group| {
            set_read_only(group, 1, true)?;
            group.wait_for_replication(1, "reason", "default_transaction_read_only")?;
            group.servers[0].power_off()?;
            let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            ensure!(primary == 2, "host {primary} was promoted");
            group.check_commits(primary)
        });
    }
}
