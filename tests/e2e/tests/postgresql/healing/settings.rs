//! Changes of the servers' limits, and of the replication password.

use std::{fs, time::Instant};

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{
    HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, REPLICATION_PASSWORD, SERVERS, with_group,
};

fn max_connections(group: &HealingGroup) -> Result<Vec<String>> {
    (0..SERVERS).map(|host| group.query(host, "current_setting('max_connections')")).collect()
}

fn version_1() -> HealingOptions {
    HealingOptions { product_version: 1, ..HealingOptions::default() }
}

#[test]
fn restart_raises_and_lowers_max_connections() {
    with_group(&HealingOptions::default(), |group| {
        for value in ["150", "80"] {
            group.configure_all(&format!("max_connections = {value}"))?;
            group.wait_for_output("status", "pg2 must be restarted to apply max_connections")?;
            let started = Instant::now();
            group.run("restart", &[])?;
            ensure!(group.wait_until_healthy()? == 0 && max_connections(group)? == [value; SERVERS]);
            println!("max_connections = {value}: write outage {:.2?}", group.clients.longest_outage(started));
        }
        let started = Instant::now();
        group.run("switchover", &["--to", "a2"])?;
        group.wait_until_healthy()?;
        println!("switchover: write outage {:.2?}", group.clients.longest_outage(started));

        let postmaster = group.servers[1].postmaster();
        fs::write(
            group.servers[1].data().join("postgresql.auto.conf"),
            "shared_buffers = lots\nmax_connections = 70\n",
        )?;
        ensure!(group.run("restart", &[]).is_err() && group.servers[1].postmaster() == postmaster);
        Ok(())
    });
}

#[test]
fn rotated_password_works_after_reconnection_and_is_in_no_log() {
    let new_password = r"new:pass\word's";
    let server_settings = "log_statement = ddl".to_owned();
    with_group(&HealingOptions { requires_password: true, server_settings, ..HealingOptions::default() }, |group| {
        for host in &HOSTS[..SERVERS] {
            fs::write(group.cluster.directory().join(host).join("secrets/replication"), new_password)?;
        }
        let started = Instant::now();
        group.run("rotate-password", &[])?;
        println!("write outage {:.2?}", group.clients.longest_outage(started));
        // Without repairs, only the stored password lets the standbys reconnect.
        group.command(&["auto", "pause", NAME])?;
        group.sql(0, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")?;
        group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
        group.command(&["auto", "resume", NAME])?;
        group.wait_until_healthy()?;
        group.run("switchover", &["--to", "a2"])?;
        group.wait_until_healthy()?;
        for server in &group.servers {
            let log = fs::read_to_string(server.home.join("log"))?;
            // PostgreSQL logs the new value at a reload, which the switchover causes on the other standby.
            let has_reload = log.contains("parameter \"primary_conninfo\" changed");
            ensure!(has_reload || server.name != HOSTS[2], "the log of {} shows no reload", server.name);
            for secret in ["new:pass", "SCRAM-SHA-256$", REPLICATION_PASSWORD] {
                ensure!(!log.contains(secret), "the log of {} has {secret}", server.name);
            }
        }
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn servers_start_after_power_loss_with_lowered_limit() {
        with_group(&version_1(), |group| {
            group.configure_all("max_connections = 60")?;
            (0..SERVERS).try_for_each(|host| group.power_off(host))?;
            group.end_faults()?;
            let primary = group.wait_until_healthy()?;
            let files = fs::read_to_string(group.servers[primary].data().join("postgresql.auto.conf"))?;
            ensure!(!files.contains("max_connections"), "{files}");
            group.wait_for_output("status", "must be restarted to apply max_connections")
        });
    }

    #[test]
    fn standby_that_pauses_for_raised_limit_is_restarted() {
        with_group(&version_1(), |group| {
            group.command(&["auto", "pause", NAME])?;
            group.sql(0, "ALTER SYSTEM SET max_connections = 120")?;
            ["stop", "start"].into_iter().try_for_each(|action| group.servers[0].run_init_script(action))?;
            group.wait_for_output("status", "max_connections is 100, but 120 on the primary")?;
            group.command(&["auto", "resume", NAME])?;
            poll_until(RECOVERY_TIMEOUT, "restarted standbys", || {
                ensure!(max_connections(group)? == ["120"; SERVERS]);
                Ok(())
            })?;
            group.wait_until_healthy().map(drop)
        });
    }
}
