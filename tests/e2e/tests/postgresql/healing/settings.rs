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

mod long {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn primary_that_fails_to_restart_is_replaced() {
        with_group(&HealingOptions::default(), |group| {
            group.sql(0, "ALTER SYSTEM SET huge_pages = on")?;
            group.sql(0, "ALTER SYSTEM SET huge_page_size = '1GB'")?;
            ensure!(group.run("restart", &[]).is_err());
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)
        });
    }

    #[test]
    fn loss_of_any_host_during_restart_is_repaired() {
        with_group(&HealingOptions::default(), |group| {
            for (host, value) in [(1, 150), (0, 160)] {
                group.configure_all(&format!("max_connections = {value}"))?;
                // The restart waits for a checkpoint.
                group.servers[host].freeze_process("checkpointer");
                group.run("restart", &["--detach"])?;
                poll_until(RECOVERY_TIMEOUT, "a waiting restart", || {
                    ensure!(
                        group.query(host, "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT'")? != "0"
                    );
                    Ok(())
                })?;
                // The agent must not report that its server has died.
                group.cluster.kill_agent(HOSTS[host]);
                group.power_off(host)?;
                group.wait_for_output("status", "detached")?;
                group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
                group.end_faults()?;
                group.wait_until_healthy()?;
            }
            Ok(())
        });
    }

    #[test]
    fn restart_raises_and_lowers_max_connections() {
        // PostgreSQL's default, which standbys have until Baton first repoints them.
        let server_settings = "wal_retrieve_retry_interval = 5s".to_owned();
        with_group(&HealingOptions { server_settings, ..HealingOptions::default() }, |group| {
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
        with_group(
            &HealingOptions { requires_password: true, server_settings, ..HealingOptions::default() },
            |group| {
                let directory = group.cluster.directory();
                let store = |host: &str| fs::write(directory.join(host).join("secrets/replication"), new_password);
                group.run("rotate-password", &[])?;

                // One host still has the old secret.
                HOSTS[..2].iter().copied().try_for_each(store)?;
                let error = group.run("rotate-password", &[]).err().context("the rotation succeeds")?;
                ensure!(format!("{error:#}").contains("pg3: failed (attempt 3) BTN-0840"), "{error:#}");

                store(HOSTS[2])?;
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
            },
        );
    }
}
