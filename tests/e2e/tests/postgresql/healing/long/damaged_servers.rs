//! Primaries that run and respond, but have lost a file or cannot be restarted.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{NAME, servers};
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};
use tokio_postgres::Client;

use super::crash_loops::crash;
use crate::healing::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// Opens a session whose backend handles no signal, as during a call that cannot be interrupted.
fn open_stuck_session(group: &HealingGroup, host: usize) -> Result<(Client, i32)> {
    let session = group.runtime.block_on(group.servers[host].client())?;
    let pid = group.runtime.block_on(session.query_one("SELECT pg_backend_pid()", &[]))?.get(0);
    kill_process(Pid::from_raw(pid).context("no pid")?, Signal::STOP)?;
    Ok((session, pid))
}

#[test]
fn primary_that_fails_every_login_is_replaced_and_rebuilt() {
    with_group(&HealingOptions::pair(), |group| {
        fs::remove_file(group.servers[0].data().join("global/pg_filenode.map"))?;
        poll_until(RECOVERY_TIMEOUT, "a commit on the standby", || group.sql(1, "CREATE TABLE served ()"))?;
        ensure!(group.wait_until_healthy()? == 1);
        Ok(())
    });
}

#[test]
fn primary_without_pg_control_is_replaced_stopped_and_rejoined() {
    with_group(&HealingOptions::pair(), |group| {
        let global = group.servers[0].data().join("global");
        let postmaster = fs::read_to_string(group.servers[0].data().join("postmaster.pid"))?;
        let process = format!("/proc/{}", postmaster.lines().next().context("no pid")?);
        ["pg_control", "pg_filenode.map"].iter().try_for_each(|file| fs::remove_file(global.join(file)))?;

        poll_until(RECOVERY_TIMEOUT, "a commit on the standby", || group.sql(1, "CREATE TABLE served ()"))?;
        // Until init has reaped the postmaster, its lock on the socket keeps a new copy from starting.
        poll_until(RECOVERY_TIMEOUT, "the end of the old primary", || {
            ensure!(!fs::exists(&process)?, "it is running");
            Ok(())
        })?;

        let consent = format!("--accept-data-loss={NAME}");
        poll_until(RECOVERY_TIMEOUT, "the rejoin", || group.run("rejoin", &["-i", "member=a1", &consent]))?;
        ensure!(group.wait_until_healthy()? == 1);
        Ok(())
    });
}

#[test]
fn damage_to_one_database_raises_an_alert_and_no_failover() {
    with_group(&HealingOptions::pair(), |group| {
        group.sql(0, "CREATE DATABASE shop ALLOW_CONNECTIONS false")?;
        let oid = group.query(0, "SELECT oid FROM pg_database WHERE datname = 'shop'")?;
        fs::remove_file(group.servers[0].data().join(format!("base/{oid}/pg_filenode.map")))?;
        group.sql(0, "ALTER DATABASE shop ALLOW_CONNECTIONS true")?;

        group.wait_for_output("status", "a1 serves only in part: its database shop admits no connection")?;
        ensure!(group.wait_for_writer()? == 0);
        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_for_writer()? == 1);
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

fn socket(group: &HealingGroup, host: usize) -> std::path::PathBuf {
    let server = &group.servers[host];
    server.home.join(format!(".s.PGSQL.{}", server.port))
}

fn delete_socket(group: &HealingGroup, host: usize) -> Result<()> {
    Ok(fs::remove_file(socket(group, host))?)
}

/// Waits until the standby of a pair is detached, and then rejoins it as an operator.
fn rejoin_detached_standby(group: &HealingGroup) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "commits that do not wait for pg2", || {
        let names = group.query(0, "current_setting('synchronous_standby_names')")?;
        ensure!(!names.contains("pg2") && group.status()?["open_run"].is_null(), "{names}");
        Ok(())
    })?;
    group.run("rejoin", &["-i", "member=a2", "--detach"])?;
    ensure!(group.wait_until_healthy()? == 0);
    Ok(())
}

#[test]
fn commits_are_released_without_the_socket_after_an_agent_restart() {
    with_group(&HealingOptions::pair(), |group| {
        delete_socket(group, 0)?;
        group.stop_agent(0);
        group.start_agent(0)?;
        group.power_off(1)?;
        ensure!(group.wait_for_writer()? == 0);
        poll_until(RECOVERY_TIMEOUT, "the end of the repair", || {
            ensure!(group.status()?["open_run"].is_null());
            Ok(())
        })?;

        // A crash ends the agent's sessions too. The standby must be rejoined all the same.
        crash(group, 0)?;
        group.wait_for_output("status", "the server on pg1 has crashed and recovered once")?;
        group.end_faults()?;
        ensure!(group.wait_until_healthy()? == 0 && !socket(group, 0).exists());

        group.run("restart", &[])?;
        ensure!(group.wait_until_healthy()? == 0 && socket(group, 0).exists());
        Ok(())
    });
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
fn wait_for_reserved_session(group: &HealingGroup) -> Result<()> {
    const OLD_SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity
        WHERE application_name = 'baton' AND backend_start < now() - interval '2s'";

    poll_until(RECOVERY_TIMEOUT, "the reserved session", || {
        ensure!(group.query(0, OLD_SESSIONS)? != "0");
        Ok(())
    })
}

#[test]
fn commits_are_released_although_the_primarys_socket_is_missing() {
    with_group(&HealingOptions::pair(), |group| {
        // This agent cannot reach a deleted socket, and has only its reserved session.
        group.restart_agent_without_net_admin(0)?;
        wait_for_reserved_session(group)?;

        delete_socket(group, 0)?;
        group.power_off(1)?;
        ensure!(group.wait_for_writer()? == 0);
        group.wait_for_output("status", "a1 serves only in part: the Unix socket")?;

        group.end_faults()?;
        ensure!(group.wait_until_healthy()? == 0);
        group.run("restart", &[])?;
        ensure!(group.wait_until_healthy()? == 0 && socket(group, 0).exists());
        wait_for_reserved_session(group)?;

        delete_socket(group, 0)?;
        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_until_healthy()? == 1);
        Ok(())
    });
}

#[test]
fn standby_is_repaired_after_all_sockets_were_deleted() {
    with_group(&HealingOptions::pair(), |group| {
        delete_socket(group, 0)?;
        delete_socket(group, 1)?;
        poll_until(RECOVERY_TIMEOUT, "a synchronous standby with a socket", || {
            ensure!(socket(group, 1).exists() && group.status()?["verdict"]["protection"] == "automatic");
            ensure!(group.query(0, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'")? == "1");
            Ok(())
        })?;

        // The agent's open session must not hide a postmaster that hangs.
        group.servers[0].freeze_postmaster()?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "CREATE TABLE IF NOT EXISTS served ()"))
    });
}

#[test]
fn paused_standby_is_not_restarted_for_its_socket() {
    with_group(&HealingOptions::default(), |group| {
        let postmaster = group.servers[2].postmaster();
        group.sql(2, "SELECT pg_wal_replay_pause()")?;
        delete_socket(group, 2)?;

        // The other standby's repair shows that the paused one has had time for its own.
        delete_socket(group, 1)?;
        let wait_for_socket = |host| {
            poll_until(RECOVERY_TIMEOUT, "a new socket", || {
                ensure!(socket(group, host).exists());
                Ok(())
            })
        };
        wait_for_socket(1)?;
        group.wait_for_replication(2, "reason", "WAL replay is paused")?;
        ensure!(group.servers[2].postmaster() == postmaster, "the paused standby was restarted");

        group.sql(2, "SELECT pg_wal_replay_resume()")?;
        wait_for_socket(2)?;
        group.wait_until_healthy().map(drop)
    });
}

#[test]
fn rejoin_completes_the_smart_shutdown_of_a_standby() {
    with_group(&HealingOptions::pair(), |group| {
        let _pooled = group.runtime.block_on(group.servers[1].client())?;
        let postmaster = group.servers[1].postmaster().and_then(Pid::from_raw).context("no postmaster")?;
        kill_process(postmaster, Signal::TERM)?;
        rejoin_detached_standby(group)?;

        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_until_healthy()? == 1);
        Ok(())
    });
}

#[test]
fn session_that_ignores_the_shutdown_is_ended() {
    with_group(&HealingOptions::pair(), |group| {
        let (_session, pid) = open_stuck_session(group, 0)?;
        let error = group.run("switchover", &["--to", "a2"]).err().context("the role has moved")?;
        ensure!(format!("{error:#}").contains(&format!("process {pid} ")), "{error:#}");
        ensure!(group.wait_until_healthy()? == 0);

        let _sessions = [open_stuck_session(group, 0)?, open_stuck_session(group, 1)?];
        group.configure_all("shared_buffers = 20MB")?;
        group.run("restart", &[])?;
        ensure!(group.wait_until_healthy()? == 0 && group.query(0, "current_setting('shared_buffers')")? == "20MB");
        group.check_commits(0)
    });
}

#[test]
fn restart_waits_for_a_slow_session_to_keep_unlogged_tables() {
    const SLOW_EXPORT: &str = r#"COPY (SELECT 1) TO PROGRAM 'trap "sleep 8; exit" TERM; sleep 120 & wait'"#;

    with_group(&HealingOptions::pair(), |group| {
        group.sql(0, "CREATE UNLOGGED TABLE cache AS SELECT 1")?;
        let session = group.runtime.block_on(group.servers[0].client())?;
        let export = async { tokio::time::timeout(Duration::from_secs(1), session.batch_execute(SLOW_EXPORT)).await };
        ensure!(group.runtime.block_on(export).is_err(), "the export has ended");

        group.configure_all("shared_buffers = 20MB")?;
        group.run("restart", &[])?;
        ensure!(group.wait_until_healthy()? == 0 && group.query(0, "current_setting('shared_buffers')")? == "20MB");
        ensure!(group.query(0, "SELECT count(*) FROM cache")? == "1", "the unlogged table is empty");
        Ok(())
    });
}

/// Turns TLS on for the first server, and then makes its key too open for a start. Returns the key and the certificate.
fn spoil_tls_key(group: &HealingGroup) -> Result<(PathBuf, PathBuf)> {
    let data = group.servers[0].data();
    let (key, certificate) = (data.join("server.key"), data.join("server.crt"));
    let request = "req -x509 -nodes -newkey rsa:2048 -subj /CN=pg1 -keyout server.key -out server.crt";
    ensure!(Command::new("openssl").args(request.split(' ')).current_dir(&data).output()?.status.success());
    servers::chown_to_postgres(&key)?;
    servers::chown_to_postgres(&certificate)?;
    group.sql(0, "ALTER SYSTEM SET ssl = on")?;
    group.sql(0, "SELECT pg_reload_conf()")?;

    fs::set_permissions(&key, fs::Permissions::from_mode(0o660))?;
    group.wait_for_output("status", "pg1 would not start again: the private key server.key")?;
    Ok((key, certificate))
}

#[test]
fn asynchronous_failover_spares_a_primary_that_would_not_start_again() {
    with_group(&HealingOptions { is_synchronous: false, ..HealingOptions::pair() }, |group| {
        spoil_tls_key(group)?;
        let error = group.run("failover", &["--to", "a2"]).err().context("the role has moved")?;
        ensure!(format!("{error:#}").contains("would not start again"), "{error:#}");
        group.sql(0, "CREATE TABLE served ()")
    });
}

#[test]
fn only_a_real_start_obstacle_keeps_the_primary() {
    with_group(&HealingOptions { is_synchronous: false, ..HealingOptions::pair() }, |group| {
        // PostgreSQL lists both lines as errors, but starts with them.
        group.configure_all("default_text_search_config = 'public.of_another_database'")?;
        for server in &group.servers {
            let rules = server.data().join("pg_hba.conf");
            fs::write(&rules, format!("{}hostssl all all 192.0.2.0/24 md5\n", fs::read_to_string(&rules)?))?;
        }
        group.run("switchover", &["--to", "a2"])?;
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "CREATE TABLE IF NOT EXISTS moved ()"))?;
        poll_until(RECOVERY_TIMEOUT, "replay", || group.sql(0, "TABLE moved"))?;

        let data = group.servers[1].data();
        fs::set_permissions(&data, fs::Permissions::from_mode(0o770))?;
        group.wait_for_output("status", "pg2 would not start again: the data directory")?;
        ensure!(group.run("switchover", &["--to", "a1"]).is_err() && group.wait_for_writer()? == 1);

        // A server that hangs may come back, unless a failover has stopped it.
        group.servers[1].freeze();
        group.wait_for_output("status", "should have failed over and could not")?;
        group.servers[1].thaw();
        poll_until(RECOVERY_TIMEOUT, "a commit on pg2", || group.sql(1, "INSERT INTO moved DEFAULT VALUES"))?;

        fs::set_permissions(&data, fs::Permissions::from_mode(0o700))?;
        poll_until(RECOVERY_TIMEOUT, "a sample without the obstacle", || {
            let status = group.status()?.to_string();
            ensure!(!status.contains("the data directory") && !status.contains("sample replication"), "{status}");
            Ok(())
        })?;
        group.servers[1].freeze();
        poll_until(RECOVERY_TIMEOUT, "a commit on pg1", || group.sql(0, "INSERT INTO moved DEFAULT VALUES"))
    });
}

#[test]
fn primary_with_an_unusable_key_is_not_stopped() {
    with_group(&HealingOptions::pair(), |group| {
        let data = group.servers[0].data();
        let (key, certificate) = spoil_tls_key(group)?;
        ensure!(group.run("switchover", &["--to", "a2"]).is_err() && group.wait_for_writer()? == 0);

        fs::set_permissions(&key, fs::Permissions::from_mode(0o600))?;
        fs::rename(&certificate, data.join("renewed.crt"))?;
        group.wait_for_output("status", "pg1 would not start again: ssl_cert_file")?;

        fs::rename(data.join("renewed.crt"), &certificate)?;
        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_until_healthy()? == 1);
        Ok(())
    });
}
