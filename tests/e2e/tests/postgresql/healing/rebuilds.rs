//! Rejoins that a restart or another repair interrupts.

use std::{fs, os::unix::fs::DirBuilderExt as _};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{NAME, servers};
use baton_test_kit::poll::poll_until;

use super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// The standby that the tests break.
const STANDBY: usize = 2;

pub fn count_old_directories(group: &HealingGroup) -> Result<usize> {
    let siblings = fs::read_dir(group.servers[STANDBY].data().with_file_name(""))?.flatten();
    Ok(siblings.filter(|entry| entry.file_name().to_string_lossy().contains(".before-")).count())
}

/// Leaves only the host's configuration, as a new host has it.
pub fn empty_data_directory(group: &HealingGroup, host: usize) -> Result<()> {
    let server = &group.servers[host];
    let (data, lost) = (server.data(), server.data().with_extension("lost"));
    server.stop_immediately()?;
    fs::rename(&data, &lost)?;
    fs::DirBuilder::new().mode(0o700).create(&data)?;
    servers::chown_to_postgres(&data)?;
    fs::rename(lost.join("postgresql.conf"), data.join("postgresql.conf"))?;
    group.wait_for_output("status", "no repair can start")
}

mod long {
    use super::*;

    #[test]
    fn standby_that_is_restarted_during_its_rejoin_is_not_rebuilt() {
        with_group(&HealingOptions { product_version: 1, ..HealingOptions::default() }, |group| {
            // A paused standby does not connect to a new primary, so its rejoin waits.
            group.sql(STANDBY, "SELECT pg_wal_replay_pause()")?;
            poll_until(RECOVERY_TIMEOUT, "switchover", || group.run("switchover", &["--to", "a2", "--detach"]))?;
            poll_until(RECOVERY_TIMEOUT, "a waiting rejoin", || {
                let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'baton' \
                                AND backend_start < now() - interval '2 s'";
                ensure!(group.status()?["open_run"]["runbook"] == "rejoin" && group.query(STANDBY, sessions)? != "0");
                Ok(())
            })?;
            let table = group.servers[STANDBY].data().join("base/1/PG_VERSION");
            let written = fs::metadata(&table)?.modified()?;
            ["stop", "start"].into_iter().try_for_each(|action| group.servers[STANDBY].run_init_script(action))?;
            group.wait_until_healthy()?;
            ensure!(fs::metadata(&table)?.modified()? == written, "the standby was rewound or copied");
            Ok(())
        });
    }

    #[test]
    fn preempted_copy_into_empty_directory_is_finished_by_repair() {
        with_group(&HealingOptions::default(), |group| {
            empty_data_directory(group, STANDBY)?;
            // A base backup waits for a checkpoint.
            group.servers[0].freeze_process("checkpointer");
            group.run("rejoin", &["-i", "member=a3", &format!("--accept-data-loss={NAME}"), "--detach"])?;
            poll_until(RECOVERY_TIMEOUT, "a base backup", || {
                let backups = "SELECT count(*) FROM pg_stat_progress_basebackup";
                ensure!(group.query(0, backups)? == "1");
                Ok(())
            })?;
            let rejoin = group.status()?["open_run"]["id"].as_str().context("the rejoin has ended")?.to_owned();

            group.servers[1].stop_immediately()?;
            poll_until(RECOVERY_TIMEOUT, "a repair with a higher priority", || {
                let why = &group.cluster.json(&["show", &rejoin])?["why"];
                ensure!(why == "preempted by detach" || why == "preempted by adjust-synchronous", "{why}");
                Ok(())
            })?;
            group.end_faults()?;
            group.wait_until_healthy().map(drop)
        });
    }
}
