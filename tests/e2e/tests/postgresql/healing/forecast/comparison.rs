//! Causes a loss, and compares what the clients and servers then do with the forecast.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::case::{Automation, Case, Degradation};
use crate::healing::fixture::{HOSTS, HealingGroup, MEMBERS, RECOVERY_TIMEOUT};

/// An automatic failover has detected the loss and waited for the lease by then.
const AUTOMATIC_WINDOW: Duration = Duration::from_secs(20);
/// How long clients may take to commit after a run that was not expected to help.
const COMMIT_WINDOW: Duration = Duration::from_secs(10);

pub enum Comparison {
    /// `downtime` is what the clients saw, from the loss or from the operator's command.
    Matched {
        downtime: Option<Duration>,
    },
    Pessimistic(&'static str),
}

/// Fails if the forecast has promised more than happens.
pub fn compare(case: &Case, forecast: &Value, group: &mut HealingGroup) -> Result<Comparison> {
    case.cause_loss(group)?;
    let lost = Instant::now();
    if forecast["recovery"] == "automatic" {
        return check_recovery(case, group, forecast, lost);
    }
    if case.automation == Automation::On && group.clients.wait_for_commit(lost, AUTOMATIC_WINDOW).is_ok() {
        return Ok(Comparison::Pessimistic("the service returned without an operator"));
    }
    if forecast["loses_quorum"] == true {
        return compare_without_quorum(forecast, group);
    }
    // A failover that leaves commits blocked has ended the alert about the lost primary.
    let has_moved = forecast["recovery"] == "none" && group.status()?["primary"] != MEMBERS[0];
    let advice = if has_moved { String::new() } else { wait_for_advice(case, group)? };
    if forecast["recovery"] == "none" {
        let restores = |member: &&str| {
            let accepted = format!("--accept-data-loss={NAME}");
            group.run(group.lossy_failover, &["--to", member, &accepted, "--override", "lease=off", "--detach"]).is_ok()
                && group.clients.wait_for_commit(lost, AUTOMATIC_WINDOW).is_ok()
        };
        let is_restored = MEMBERS[1..case.sites.len()].iter().any(restores);
        return Ok(if is_restored {
            Comparison::Pessimistic("force restored the service")
        } else {
            Comparison::Matched { downtime: None }
        });
    }
    let (runbook, to) = (forecast["runbook"].as_str().context("no runbook")?, forecast["to"].as_str());
    ensure!(advice.starts_with(&format!("baton plan {NAME} {runbook}")), "the alert recommends {advice:?}");
    if let Some(to) = to.filter(|_| forecast["data_loss"] == "possible") {
        let is_lossless = group.run("failover", &["--to", to, "--detach"]).is_ok()
            && group.clients.wait_for_commit(lost, COMMIT_WINDOW).is_ok();
        if is_lossless {
            return Ok(Comparison::Pessimistic("a failover without data loss succeeded"));
        }
    }
    let started = Instant::now();
    run_printed_command(group, forecast, &["--yes", "--reason", "test"])?;
    check_recovery(case, group, forecast, started)
}

fn check_recovery(case: &Case, group: &HealingGroup, forecast: &Value, since: Instant) -> Result<Comparison> {
    if let Degradation::ReplayPaused(host) = case.degradation
        && let Some(assumption) = forecast["assumes"].as_str()
        && assumption.contains(&format!("resumes on {}", MEMBERS[host]))
    {
        if group.clients.wait_for_commit(since, AUTOMATIC_WINDOW).is_ok() {
            return Ok(Comparison::Pessimistic("commits returned while replay was paused"));
        }
        group.sql(host, "SELECT pg_wal_replay_resume()")?;
        if assumption.contains("adjust-synchronous") {
            let streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name";
            poll_until(RECOVERY_TIMEOUT, "streaming", || {
                ensure!(group.query(0, &format!("{streams} = '{}'", HOSTS[host]))? == "1");
                Ok(())
            })?;
            group.run("adjust-synchronous", &[])?;
        }
    }

    let writer = group.clients.wait_for_commit(since, RECOVERY_TIMEOUT)?;
    let expected = forecast["to"].as_str().unwrap_or(MEMBERS[0]);
    ensure!(MEMBERS[writer] == expected, "{} has taken over", MEMBERS[writer]);
    if forecast["data_loss"] == "none" {
        group.check_commits(writer)?;
    }
    Ok(Comparison::Matched { downtime: Some(group.clients.longest_outage(since)) })
}

/// Waits until status has noticed the loss, and returns the command of its alert about the outage.
fn wait_for_advice(case: &Case, group: &HealingGroup) -> Result<String> {
    let key = if case.loss == "server" { format!("{NAME}/serv") } else { format!("{NAME}/hosts") };
    poll_until(RECOVERY_TIMEOUT, "alert about the outage", || {
        let status = group.status()?;
        let mut alerts =
            status["matters"].as_array().into_iter().flatten().filter(|alert| alert["grade"] == "critical");
        let alert = alerts.find(|alert| alert["key"].as_str().is_some_and(|own| own.starts_with(&key)));
        ensure!(status["open_run"].is_null(), "a run is open: {}", status["open_run"]);
        Ok(alert.with_context(|| format!("{}", status["matters"]))?["command"]
            .as_str()
            .context("no command")?
            .to_owned())
    })
}

fn compare_without_quorum(forecast: &Value, group: &HealingGroup) -> Result<Comparison> {
    if group.cluster.baton(&["auto", "pause", NAME, "--reason", "test", "--timeout", "5s"])?.status.success() {
        return Ok(Comparison::Pessimistic("the coordinators kept their quorum"));
    }
    if forecast["recovery"] == "manual" {
        poll_until(RECOVERY_TIMEOUT, "forced quorum", || {
            run_printed_command(group, forecast, &["--cluster", "baton"])
        })?;
        group.cluster.wait_for_leader(RECOVERY_TIMEOUT)?;
    }
    Ok(Comparison::Matched { downtime: None })
}

/// Runs the forecast's command, with `answers` in place of the prompts.
pub fn run_printed_command(group: &HealingGroup, forecast: &Value, answers: &[&str]) -> Result<()> {
    let command = forecast["command"].as_str().context("the forecast has no command")?;
    let command = command.replace("--accept-data-loss", &format!("--accept-data-loss={NAME}")).replace('…', "4");
    let arguments: Vec<&str> = command.split(' ').skip(1).chain(answers.iter().copied()).collect();
    let output = group.cluster.baton(&arguments)?;
    if !output.status.success() {
        bail!("{command}: {}: {}", output.status, String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    }
    Ok(())
}
