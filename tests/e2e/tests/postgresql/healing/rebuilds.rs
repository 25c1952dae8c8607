//! Standbys that a base backup cannot repair, or that need an operator before they can rejoin.

use std::{fs, time::Instant};

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// The standby that the tests break.
const STANDBY: usize = 2;

fn wait_for_output(group: &HealingGroup, command: &str, text: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, text, || {
        let output = String::from_utf8(group.cluster.baton(&[command, NAME, "-o", "json"])?.stdout)?;
        ensure!(output.contains(text), "{output}");
        Ok(())
    })
}

fn count_old_directories(group: &HealingGroup) -> Result<usize> {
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

#[test]
fn misconfigured_standby_is_not_rebuilt() {
    with_group(&HealingOptions::default(), |group| {
        for (line, cause) in [
            ("shared_bufers = 1", "shared_bufers"),
            ("shared_preload_libraries = 'absent'", "exits before recovery begins"),
            ("max_connections = 50", "max_connections is 50, but must be at least 100"),
        ] {
            with_broken_file(group, "postgresql.conf", line, || wait_for_output(group, "runs", cause))?;
            ensure!(count_old_directories(group)? == 0, "{line} caused a base backup");
        }
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn useless_base_backup_is_not_repeated() {
        with_group(&HealingOptions::default(), |group| {
            // PostgreSQL reads this file so late that the failure looks like one of recovery.
            with_broken_file(group, "pg_hba.conf", "nonsense", || wait_for_output(group, "runs", "BTN-0847"))?;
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
    fn standby_paused_by_low_setting_names_it() {
        with_group(&HealingOptions::default(), |group| {
            group.command(&["auto", "pause", NAME])?;
            group.sql(0, "ALTER SYSTEM SET max_connections = 120")?;
            ["stop", "start"].into_iter().try_for_each(|action| group.servers[0].run_init_script(action))?;
            wait_for_output(group, "status", "max_connections is 100, but 120 on the primary")
        });
    }

    #[test]
    fn empty_data_directory_rejoins_after_manual_base_backup() {
        with_group(&HealingOptions::default(), |group| {
            let (server, primary) = (&group.servers[STANDBY], &group.servers[0].address);
            let (data, lost) = (server.data(), server.data().with_extension("lost"));
            server.stop_immediately()?;
            fs::rename(&data, &lost)?;
            wait_for_output(group, "status", "no repair can start")?;
            let target = data.display().to_string();
            group.command(&["auto", "pause", NAME])?;
            server.postgres("pg_basebackup", &["-R", "-D", &target, "-h", primary, "-U", "postgres", "-c", "fast"])?;
            fs::copy(lost.join("postgresql.conf"), data.join("postgresql.conf"))?;
            group.command(&["auto", "resume", NAME])?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn halted_rejoin_does_not_prevent_failover() {
        with_group(&HealingOptions::with_overrides("automatic: { repairs: { rejoin: { for: 1h } } }"), |group| {
            let server = &group.servers[STANDBY];
            server.stop_immediately()?;
            fs::rename(server.data(), server.data().with_extension("lost"))?;
            poll_until(RECOVERY_TIMEOUT, "one synchronous standby", || {
                let status = group.status()?;
                ensure!(
                    status["replication"]["standbys"] == serde_json::json!(["pg2"]) && status["open_run"].is_null()
                );
                Ok(())
            })?;
            let accepted = format!("--accept-data-loss={NAME}");
            ensure!(group.run("rejoin", &["-i", "member=a3", &accepted]).is_err());
            ensure!(group.status()?["open_run"]["phase"] == "halted", "the rejoin has not halted");
            group.power_off(0)?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 1, "a2 is not the primary");
            group.check_commits(1)
        });
    }
}
