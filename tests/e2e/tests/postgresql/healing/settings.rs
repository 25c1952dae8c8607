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

mod long {
    use anyhow::Context as _;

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

    #[test]
    fn rotation_fails_if_a_host_has_the_old_secret() {
        with_group(&HealingOptions { requires_password: true, ..HealingOptions::default() }, |group| {
            let store = |host: &str| fs::write(group.cluster.directory().join(host).join("secrets/replication"), "new");
            group.run("rotate-password", &[])?;
            HOSTS[..2].iter().copied().try_for_each(store)?;
            let error = format!("{:#}", group.run("rotate-password", &[]).err().context("the rotation succeeds")?);
            ensure!(error.contains("pg3: failed (attempt 3) BTN-0840"), "{error}");
            store(HOSTS[2])?;
            group.run("rotate-password", &[])?;
            group.sql(0, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")?;
            group.wait_until_healthy().map(drop)
        });
    }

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
    fn primary_with_invalid_pg_hba_is_not_restarted() {
        with_group(&HealingOptions::default(), |group| {
            let (file, postmaster) = (group.servers[0].data().join("pg_hba.conf"), group.servers[0].postmaster());
            fs::write(&file, fs::read_to_string(&file)? + "nonsense\n")?;
            group.configure_all("max_connections = 150")?;
            ensure!(group.run("restart", &[]).is_err() && group.servers[0].postmaster() == postmaster);
            Ok(())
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
            },
        );
    }
}
