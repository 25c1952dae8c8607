//! Standbys that a base backup cannot repair, or that need an operator before they can rejoin.

use std::{
    fs,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{NAME, servers};
use baton_test_kit::poll::poll_until;

use super::fixture::{HealingGroup, HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group};

/// The standby that the tests break.
const STANDBY: usize = 2;

pub fn count_old_directories(group: &HealingGroup) -> Result<usize> {
    let siblings = fs::read_dir(group.servers[STANDBY].data().with_file_name(""))?.flatten();
    Ok(siblings.filter(|entry| entry.file_name().to_string_lossy().contains(".before-")).count())
}

/// Stops the standby with `line` appended to one of its files, and runs `check`. Then restores the file.
fn with_broken_file(group: &HealingGroup, file: &str, line: &str, check: impl Fn() -> Result<()>) -> Result<()> {
    let server = &group.servers[STANDBY];
    let file = server.data().join(file);
    let original = fs::read_to_string(&file)?;
    fs::write(&file, format!("{original}{line}\n"))?;
    server.run_init_script("stop")?;
    check()?;
    fs::write(&file, original)?;
    group.wait_until_healthy().map(drop)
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
    fn useless_base_backup_is_not_repeated() {
        with_group(&HealingOptions::default(), |group| {
            // PostgreSQL reads this file so late that the failure looks like one of recovery.
            with_broken_file(group, "pg_hba.conf", "nonsense", || group.wait_for_output("runs", "BTN-0847"))?;
            ensure!(count_old_directories(group)? == 1);
            // The limit has ended, because the standby has streamed.
            let server = &group.servers[STANDBY];
            server.stop_immediately()?;
            fs::remove_dir_all(server.data().join("pg_wal"))?;
            group.wait_until_healthy()?;
            ensure!(count_old_directories(group)? == 2);
            Ok(())
        });
    }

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
    fn group_access_survives_switchover_and_base_backup() {
        with_group(&HealingOptions::default(), |group| {
            let modes = [("", 0o750), ("postgresql.auto.conf", 0o640)];
            for server in &group.servers {
                for (name, mode) in modes {
                    fs::set_permissions(server.data().join(name), fs::Permissions::from_mode(mode))?;
                }
            }

            poll_until(RECOVERY_TIMEOUT, "switchover", || group.run("switchover", &["--to", "a2"]))?;
            group.wait_until_healthy()?;
            group.servers[STANDBY].stop_immediately()?;
            fs::remove_dir_all(group.servers[STANDBY].data().join("pg_wal"))?;
            group.wait_until_healthy()?;
            ensure!(count_old_directories(group)? == 1);

            for server in &group.servers {
                for (name, expected) in modes {
                    let path = server.data().join(name);
                    let mode = path.metadata()?.permissions().mode() & 0o777;
                    ensure!(mode == expected, "{} has mode {mode:o}", path.display());
                }
            }
            ensure!(!group.servers[0].data().join("baton.pgpass").exists(), "a backup could not read the passfile");
            Ok(())
        });
    }

    #[test]
    fn only_an_operator_fills_an_empty_data_directory() {
        with_group(&HealingOptions::default(), |group| {
            empty_data_directory(group, STANDBY)?;
            ensure!(!group.servers[STANDBY].data().join("PG_VERSION").exists());
            // PostgreSQL refuses the mode that `mkdir` gives.
            fs::set_permissions(group.servers[STANDBY].data(), fs::Permissions::from_mode(0o755))?;
            group.run("rejoin", &["-i", "member=a3", &format!("--accept-data-loss={NAME}")])?;
            group.wait_until_healthy()?;
            group.run("switchover", &["--to", "a3"])?;
            group.wait_until_healthy().map(drop)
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

    #[test]
    fn misconfigured_standby_is_not_rebuilt() {
        with_group(&HealingOptions::default(), |group| {
            for (line, cause) in [
                ("shared_bufers = 1", "shared_bufers"),
                ("shared_preload_libraries = 'absent'", "exits before recovery begins"),
            ] {
                with_broken_file(group, "postgresql.conf", line, || group.wait_for_output("runs", cause))?;
                ensure!(count_old_directories(group)? == 0, "{line} caused a base backup");
            }
            Ok(())
        });
    }

    #[test]
    fn rewind_keeps_logs_and_the_hosts_own_files() {
        let options = HealingOptions::with_overrides(NO_RESTART);
        with_group(&options, |group| {
            let files = ["log/postgresql.log", "conf.d/site.conf", "tls/db.key"];
            for (server, file) in
                group.servers.iter().flat_map(|server| files.map(|file| (server, server.data().join(file))))
            {
                let directory = file.parent().context("a directory")?;
                fs::create_dir(directory)?;
                fs::write(&file, &server.name)?;
                [directory, &file].into_iter().try_for_each(servers::chown_to_postgres)?;
            }
            // Commits that no standby receives make the old primary diverge.
            group.isolate(0)?;
            group.sql(0, "SET synchronous_commit = local; CREATE TABLE unreplicated ()")?;
            group.power_off(0)?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            group.end_faults()?;
            group.wait_until_healthy()?;
            ensure!(
                !group.servers[0]
                    .home
                    .read_dir()?
                    .flatten()
                    .any(|entry| entry.file_name().to_string_lossy().starts_with("data.b"))
            );
            for file in files {
                let owner = fs::read_to_string(group.servers[0].data().join(file))?;
                ensure!(owner == "pg1", "{file} is that of {owner}");
            }
            Ok(())
        });
    }
}
