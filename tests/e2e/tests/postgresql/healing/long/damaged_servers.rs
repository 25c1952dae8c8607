//! Primaries that run and respond, but have lost a file or cannot be restarted.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

#[test]
fn primary_that_fails_every_login_is_replaced_and_rebuilt() {
    let overrides = "automatic: { cooldown: 1s, grace: 3s }".to_owned();
    with_group(&HealingOptions { overrides, ..HealingOptions::pair() }, |group| {
        fs::remove_file(group.servers[0].data().join("global/pg_filenode.map"))?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "CREATE TABLE served ()"))?;
        ensure!(group.wait_until_healthy()? == 1);
        group.wait_for_automatic_failover_forecast()?;

        // Without pg_control, only fencing can stop the server, and its rejoin needs consent.
        let global = group.servers[1].data().join("global");
        let postmaster = fs::read_to_string(group.servers[1].data().join("postmaster.pid"))?;
        let process = format!("/proc/{}", postmaster.lines().next().context("no pid")?);
        ["pg_control", "pg_filenode.map"].iter().try_for_each(|file| fs::remove_file(global.join(file)))?;

        poll_until(RECOVERY_TIMEOUT, "a commit on pg1", || group.sql(0, "INSERT INTO served DEFAULT VALUES"))?;
        // Until init has reaped the postmaster, its lock on the socket keeps a new copy from starting.
        poll_until(RECOVERY_TIMEOUT, "the end of the old primary", || {
            ensure!(!fs::exists(&process)?, "it is running");
            Ok(())
        })?;

        let consent = format!("--accept-data-loss={NAME}");
        poll_until(RECOVERY_TIMEOUT, "the rejoin", || group.run("rejoin", &["-i", "member=a2", &consent]))?;
        ensure!(group.wait_until_healthy()? == 0);
        Ok(())
    });
}

#[test]
fn commits_are_released_although_the_agents_database_is_damaged() {
    with_group(&HealingOptions::pair(), |group| {
        let session = group.runtime.block_on(group.servers[0].client())?;
        let oid = group.query(0, "SELECT oid FROM pg_database WHERE datname = 'postgres'")?;
        fs::remove_file(group.servers[0].data().join(format!("base/{oid}/pg_filenode.map")))?;
        // The agent's own long session must log in again.
        group.stop_agent(0);
        group.start_agent(0)?;
        group.wait_for_output("status", "its database postgres admits no connection")?;

        group.power_off(1)?;
        for statement in ["CREATE TABLE served ()", "CREATE DATABASE shop"] {
            let executed = async { tokio::time::timeout(RECOVERY_TIMEOUT, session.batch_execute(statement)).await };
            group.runtime.block_on(executed)??;
        }
        Ok(())
    });
}

fn socket(group: &HealingGroup, host: usize) -> PathBuf {
    let server = &group.servers[host];
    server.home.join(format!(".s.PGSQL.{}", server.port))
}

fn delete_socket(group: &HealingGroup, host: usize) -> Result<()> {
    Ok(fs::remove_file(socket(group, host))?)
}

#[test]
fn unreachable_socket_raises_a_critical_alert_whose_remedy_works() {
    with_group(&HealingOptions::pair(), |group| {
        for loses_standby in [true, false] {
            delete_socket(group, 0)?;
            group.restart_agent_without_net_admin(0)?;
            poll_until(RECOVERY_TIMEOUT, "a critical alert", || {
                let status = group.status()?;
                let alerts = status["matters"].as_array().into_iter().flatten();
                let mut critical = alerts.filter(|alert| alert["grade"] == "critical");
                ensure!(critical.any(|alert| alert["says"].to_string().contains("Do that by hand")), "{status}");
                Ok(())
            })?;
            if loses_standby {
                group.servers[1].power_off()?;
            }

            group.servers[0].run_init_script("stop")?;
            // A failover or a repair may start the server first.
            if let Err(error) = group.servers[0].run_init_script("start") {
                eprintln!("{error:#}");
            }
            group.wait_for_writer()?;
            group.wait_until_healthy()?;
            ensure!(socket(group, 0).exists());
        }
        Ok(())
    });
}

/// The agent opens this session only some time after it or the server has started.
fn wait_for_reserved_session(group: &HealingGroup, host: usize) -> Result<()> {
    const OLD_SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity
        WHERE application_name = 'baton' AND backend_start < now() - interval '2s'";

    poll_until(RECOVERY_TIMEOUT, "the reserved session", || {
        ensure!(group.query(host, OLD_SESSIONS)? != "0");
        Ok(())
    })
}

#[test]
fn commits_are_released_although_the_primarys_socket_is_missing() {
    with_group(&HealingOptions::pair(), |group| {
        // This agent cannot reach a deleted socket, and has only its reserved session.
        group.restart_agent_without_net_admin(0)?;
        wait_for_reserved_session(group, 0)?;

        delete_socket(group, 0)?;
        group.power_off(1)?;
        ensure!(group.wait_for_writer()? == 0);
        group.wait_for_output("status", "a1 serves only in part: the Unix socket")?;

        group.end_faults()?;
        ensure!(group.wait_until_healthy()? == 0);
        group.run("restart", &[])?;
        ensure!(group.wait_until_healthy()? == 0 && socket(group, 0).exists());
        wait_for_reserved_session(group, 0)?;

        delete_socket(group, 0)?;
        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_until_healthy()? == 1);

        // The agent's open session must not hide a postmaster that hangs.
        wait_for_reserved_session(group, 1)?;
        delete_socket(group, 1)?;
        group.wait_for_automatic_failover_forecast()?;
        group.servers[1].freeze_postmaster()?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg1", || group.sql(0, "CREATE TABLE IF NOT EXISTS served ()"))
    });
}

#[test]
fn start_obstacle_keeps_an_asynchronous_primary_until_it_is_corrected() {
    with_group(&HealingOptions { is_synchronous: false, ..HealingOptions::pair() }, |group| {
        let data = group.servers[0].data();
        fs::set_permissions(&data, fs::Permissions::from_mode(0o770))?;
        group.wait_for_output("status", "pg1 would not start again: the data directory")?;
        let error = group.run("failover", &["--to", "a2"]).err().context("the role has moved")?;
        ensure!(format!("{error:#}").contains("would not start again"), "{error:#}");
        ensure!(group.run("switchover", &["--to", "a2"]).is_err() && group.wait_for_writer()? == 0);

        // A server that hangs may come back, unless a failover has stopped it.
        group.servers[0].freeze();
        group.wait_for_output("status", "should have failed over and could not")?;
        group.servers[0].thaw();
        poll_until(RECOVERY_TIMEOUT, "a commit on pg1", || group.sql(0, "CREATE TABLE IF NOT EXISTS served ()"))?;

        fs::set_permissions(&data, fs::Permissions::from_mode(0o700))?;
        poll_until(RECOVERY_TIMEOUT, "a sample without the obstacle", || {
            let status = group.status()?.to_string();
            ensure!(!status.contains("the data directory") && !status.contains("sample replication"), "{status}");
            Ok(())
        })?;
        group.servers[0].freeze();
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "CREATE TABLE moved ()"))
    });
}
