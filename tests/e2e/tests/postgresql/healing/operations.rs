//! Operator commands in a self-healing group.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::{
    fixture::{HealingOptions, RECOVERY_TIMEOUT, with_group},
    rebuilds::count_old_directories,
};

#[test]
fn switchover_and_switchback_keep_both_synchronous_standbys() {
    with_group(&HealingOptions::default(), |group| {
        for (member, host) in [("a2", 1), ("a1", 0)] {
            let started = Instant::now();
            group.run("switchover", &["--to", member])?;
            ensure!(group.wait_until_healthy()? == host, "{member} is not the primary");
            let log = std::fs::read_to_string(group.servers[host].home.join("log"))?;
            ensure!(!log.contains("restartpoint starting: immediate"), "{member} wrote its cache during the outage");
            println!("switchover to {member}: write outage {:.2?}", group.clients.longest_outage(started));
        }
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn slow_checkpoint_delays_the_rewind_but_not_the_failover() {
        with_group(&HealingOptions::with_overrides("automatic: { to: [a1, a3] }"), |group| {
            // A former primary needs no reload of its checkpointer before the promotion.
            group.run("switchover", &["--to", "a3"])?;
            group.wait_until_healthy()?;
            group.servers[0].freeze_process("checkpointer");
            group.servers[2].pause_wal_senders();
            group.query(2, "pg_logical_emit_message(false, 'test', 'diverged'::text) < pg_switch_wal()")?;
            group.power_off(2)?;
            poll_until(RECOVERY_TIMEOUT, "the end of the failover", || {
                let runs = group.cluster.json(&["runs", NAME])?;
                let is_done = |run: &serde_json::Value| run["runbook"] == "failover" && run["phase"] == "succeeded";
                ensure!(runs.as_array().is_some_and(|runs| runs.iter().any(is_done)), "{runs}");
                Ok(())
            })?;
            group.boot(2)?;
            poll_until(RECOVERY_TIMEOUT, "a rewind that waits", || {
                let run = group.status()?["open_run"]["id"].as_str().context("no run")?.to_owned();
                let shown = group.cluster.json(&["show", &run])?.to_string();
                ensure!(shown.contains("waiting for the first checkpoint"), "{shown}");
                Ok(())
            })?;
            group.end_faults()?;
            ensure!(group.wait_until_healthy()? == 0, "a1 is not the primary");
            ensure!(count_old_directories(group)? == 0, "a3 got a base backup instead of a rewind");
            Ok(())
        });
    }

    #[test]
    fn paused_switchover_does_not_resume_after_loss_of_target() {
        with_group(&HealingOptions::default(), |group| {
            group.reconfigure("hooks: { before_stop: [{ confirm: Continue, only: planned }] }")?;
            group.run("switchover", &["--to", "a2", "--detach"])?;
            let run = poll_until(RECOVERY_TIMEOUT, "request for confirmation", || {
                let run = &group.status()?["open_run"];
                ensure!(run["waiting"] == true, "{run}");
                Ok(run["id"].as_str().context("no run")?.to_owned())
            })?;
            // Otherwise the run rolls back before the operator can try to resume it.
            group.command(&["auto", "pause", NAME])?;
            group.command(&["pause", &run])?;
            group.command(&["confirm", &run])?;
            group.power_off(1)?;
            poll_until(RECOVERY_TIMEOUT, "loss of a2", || {
                let status = group.status()?;
                ensure!(
                    status["members"][1]["hosts"][0]["reached_by"].as_array().is_some_and(Vec::is_empty),
                    "{status}"
                );
                Ok(())
            })?;
            let refusal = group.command(&["resume", &run]).err().context("the run was resumed")?;
            ensure!(refusal.to_string().contains("its target pg2 is unreachable"), "{refusal}");

            group.command(&["auto", "resume", NAME])?;
            poll_until(RECOVERY_TIMEOUT, "the rollback", || {
                ensure!(group.cluster.json(&["show", &run])?["over"] == true);
                Ok(())
            })?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 0, "a1 is not the primary");
            group.boot(1)?;
            group.wait_until_healthy().map(drop)
        });
    }
}
