//! Events after which a good copy of the data is left, so the group must serve again.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_system_tests::product_forecast::fill_command;
use baton_test_kit::poll::poll_until;

use super::{
    fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, SERVERS, with_group},
    workload::BATCH_JOB,
};

/// Lets `crash` happen during the job, after a checkpoint or restartpoint on each server.
fn crash_during_batch_job(group: &mut HealingGroup, crash: fn(&mut HealingGroup) -> Result<()>) -> Result<()> {
    let job = group.runtime.block_on(group.servers[0].client())?;
    group.runtime.block_on(job.batch_execute(BATCH_JOB))?;
    group.sql(0, "CHECKPOINT")?;
    let written = group.query(0, "pg_current_wal_flush_lsn()")?;
    for standby in 1..group.servers.len() {
        poll_until(RECOVERY_TIMEOUT, "the replay of the checkpoint", || {
            ensure!(group.query(standby, &format!("pg_last_wal_replay_lsn() >= '{written}'"))? == "true");
            group.sql(standby, "CHECKPOINT")
        })?;
    }
    crash(group)
}

fn survives_power_loss_during_batch_job(version: u32) {
    with_group(&HealingOptions { version, ..HealingOptions::default() }, |group| {
        crash_during_batch_job(group, |group| (0..SERVERS).try_for_each(|host| group.power_off(host)))?;
        group.end_faults()?;
        group.wait_until_healthy().map(drop)
    });
}

mod long {
    use super::*;

    /// Waits until the forecast for the primary's server names a failover to `to`, and returns its arguments.
    fn wait_for_failover_advice(group: &HealingGroup, to: &str) -> Result<Vec<String>> {
        poll_until(RECOVERY_TIMEOUT, "advice", || {
            let forecast = group.status()?["forecast"][0].clone();
            let line = forecast["command"].as_str().filter(|line| line.contains(&format!("--to {to} --accept")));
            fill_command(line.with_context(|| forecast.to_string())?, NAME)
        })
    }

    #[test]
    fn failover_goes_on_after_crash_during_promotion() {
        with_group(&HealingOptions::pair(), |group| {
            group.command(&["auto", "pause", NAME])?;
            fs::write(group.servers[1].data().join("crash"), "")?;
            group.sql(1, "ALTER SYSTEM SET recovery_end_command = 'rm crash && kill -9 $$'")?;
            group.sql(1, "SELECT pg_reload_conf()")?;

            let halted = group.run("failover", &["--to", "a2"]);
            ensure!(format!("{halted:?}").contains("stopped during its promotion"), "{halted:?}");
            wait_for_failover_advice(group, "a1")?;

            let status = group.status()?;
            group.command(&["retry", status["open_run"]["id"].as_str().context("no open run")?, "--watch"])?;
            group.command(&["auto", "resume", NAME])?;
            ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");
            Ok(())
        });
    }

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn other_versions_survive_power_loss_during_batch_job() {
        [13, 18].into_iter().for_each(survives_power_loss_during_batch_job);
    }

    #[test]
    fn asynchronous_group_survives_crash_during_batch_job() {
        with_group(&HealingOptions::default(), |group| {
            group.run("synchronous", &["-i", "on=false"])?;
            crash_during_batch_job(group, |group| group.servers[0].kill())?;
            group.check_commits(group.wait_for_writer()?)?;

            poll_until(RECOVERY_TIMEOUT, "the end of the failover", || group.run("synchronous", &[]))?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn forecast_command_promotes_last_detached_standby() {
        with_group(&HealingOptions::default(), |group| {
            for standby in [1, 2] {
                group.stop_agent(standby);
                group.servers[standby].kill()?;
            }
            poll_until(RECOVERY_TIMEOUT, "two detached standbys", || {
                let status = group.status()?;
                ensure!([1, 2].iter().all(|own| status["members"][own]["standing"] == "detached"));
                Ok(())
            })?;
            // The repair of the synchronous standbys may outdate the first plan.
            poll_until(RECOVERY_TIMEOUT, "the refusal", || {
                let early = group.run("failover", &["--to", "a2", &format!("--accept-data-loss={NAME}")]);
                ensure!(format!("{early:?}").contains("a1 may be serving"), "{early:?}");
                Ok(())
            })?;

            group.power_off(0)?;
            group.clients.accept_loss_of(0)?;
            group.start_agent(1)?;
            let command = poll_until(RECOVERY_TIMEOUT, "advice", || {
                let forecast = group.status()?["forecast"][1].clone();
                fill_command(forecast["command"].as_str().with_context(|| forecast.to_string())?, NAME)
            })?;
            group.command(&Vec::from_iter(command.iter().map(String::as_str).chain(["--yes"])))?;

            ensure!(group.wait_for_writer()? == 1, "a2 is not the primary");
            Ok(())
        });
    }

    #[test]
    fn group_survives_power_loss_during_batch_job() {
        survives_power_loss_during_batch_job(HealingOptions::default().version);
    }
}
