//! Recovery from interrupted runs, restored data and failures in the middle of a repair.

use std::{fs, time::Instant};

use anyhow::ensure;
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group};

const TIMELINE: &str = "left(pg_walfile_name(pg_current_wal_lsn()), 8)";

mod long {
    use super::*;

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn standby_with_restore_command_is_refused_on_version_13() {
        with_group(&HealingOptions { version: 13, ..HealingOptions::default() }, |group| {
            group.sql(2, "ALTER SYSTEM SET restore_command = 'false'")?;
            ["stop", "start"].into_iter().try_for_each(|action| group.servers[2].run_init_script(action))?;
            poll_until(RECOVERY_TIMEOUT, "refusal of a3", || {
                let status = group.status()?;
                ensure!(status.to_string().contains("PostgreSQL 13 cannot turn off"));
                ensure!(status["replication"]["standbys"] == serde_json::json!(["pg2"]), "a3 is still synchronous");
                Ok(())
            })?;
            group.power_off(0)?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 1, "a2 is not the primary");
            group.check_commits(1)
        });
    }

    #[test]
    fn aborted_failover_resumes_replication() {
        with_group(&HealingOptions::version_2("lease: { lasts: 2m }"), |group| {
            group.command(&["auto", "pause", NAME])?;
            // Without its agent, the primary keeps running while the failover waits for its lease.
            group.cluster.kill_agent(HOSTS[0]);
            let run = group.command(&["run", NAME, "failover", "--to", "a2", "--yes", "--detach"])?;
            poll_until(RECOVERY_TIMEOUT, "blocked commits", || {
                ensure!(group.query(0, "SELECT count(*) FROM pg_stat_replication")? == "0");
                Ok(())
            })?;
            group.command(&["abort", &run])?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 0, "a1 is not the primary");
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn restored_primary_is_replaced_by_standby() {
        // The `start` repair comes before the failover, as it does during the cooldown.
        with_group(&HealingOptions::with_overrides("automatic: { for: 8s }"), |group| {
            let server = &group.servers[0];
            let (data, backup) = (server.data(), server.data().with_extension("backup"));
            let target = backup.display().to_string();
            server
                .postgres("pg_basebackup", &["-D", &target, "-h", &server.address, "-U", "postgres", "-c", "fast"])?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            server.stop_immediately()?;
            fs::rename(&data, data.with_extension("lost"))?;
            fs::rename(&backup, &data)?;
            ensure!(group.wait_until_healthy()? != 0, "the restored server is the primary");
            Ok(())
        });
    }

    #[test]
    fn promotions_never_share_a_timeline() {
        with_group(&HealingOptions::default(), |group| {
            group.command(&["auto", "pause", NAME])?;
            // The standbys cannot connect, so they never learn of the timeline that `start` begins.
            let hba = group.servers[0].data().join("pg_hba.conf");
            let rules = fs::read_to_string(&hba)?;
            fs::write(&hba, format!("host replication all all reject\n{rules}"))?;
            group.servers[0].run_init_script("stop")?;
            group.run("start", &[])?;
            let unseen = group.query(0, TIMELINE)?;
            group.servers[0].stop_immediately()?;
            fs::write(&hba, rules)?;
            group.run(group.lossy_failover, &["--to", "a2", &format!("--accept-data-loss={NAME}")])?;
            let timeline = group.query(1, TIMELINE)?;
            ensure!(timeline > unseen, "a2 is on timeline {timeline}, and a1 was on {unseen}");
            group
                .run("rejoin", &["-i", "member=a1", "-i", "at_worst=rewind", &format!("--accept-data-loss={NAME}")])?;
            group.command(&["auto", "resume", NAME])?;
            group.wait_until_healthy()?;
            group.servers[1].kill()?;
            group.wait_until_healthy().map(drop)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn new_primary_acknowledges_nothing_until_its_checkpointer_has_reloaded() {
            with_group(&HealingOptions::with_overrides(NO_RESTART), |group| {
                group.servers[1..].iter().for_each(|server| server.freeze_process("checkpointer"));
                group.servers[0].kill()?;
                poll_until(RECOVERY_TIMEOUT, "a promotion that waits", || {
                    let sql =
                        "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND pg_is_in_recovery()";
                    ensure!(group.query(1, sql)? != "0" || group.query(2, sql)? != "0");
                    Ok(())
                })?;
                group.end_faults()?;
                group.wait_until_healthy().map(drop)
            });
        }
    }
}
