//! Runs the recipes of `postgresql@1` on the newest version.

use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    namespaces::network::{self, OUTSIDE},
    postgresql::NAME,
};
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const RELEASE_PORT: u16 = 7000;

fn manual_pair() -> HealingOptions {
    HealingOptions { sites: vec!["east", "west"], is_automatic: false, ..HealingOptions::default() }
}

fn abort_switchover_before(group: &HealingGroup, step_name: &str) -> Result<()> {
    let run = group.command(&["switchover", NAME, "--yes", "--detach"])?;
    let run = run.trim();
    let show = || group.cluster.json(&["show", run]);
    let shown = show()?;
    let step = shown["steps"].as_array().into_iter().flatten().find(|step| step["name"] == step_name);
    group.command(&["pause", run, "--before", step.and_then(|step| step["id"].as_str()).context("no such step")?])?;

    let _release = TcpListener::bind((network::address(OUTSIDE), RELEASE_PORT))?;
    poll_until(RECOVERY_TIMEOUT, "the pause", || {
        (show()?["gate"]["kind"] == "pause").then_some(()).context("running")
    })?;
    group.command(&["abort", run])?;
    poll_until(RECOVERY_TIMEOUT, "the abort", || (show()?["over"] == true).then_some(()).context("open"))
}

fn return_after_abort_before(step_name: &str) {
    // The precheck holds the switchover until its pause is set.
    let wait = format!("wait.tcp: {{ host: {}, port: {RELEASE_PORT} }}", network::address(OUTSIDE));
    let overrides = format!("hooks: {{ precheck: [{{ only: planned, on: old.database, {wait} }}] }}");
    with_group(&HealingOptions { overrides, ..manual_pair() }, |group| {
        abort_switchover_before(group, step_name)?;
        group.run("return", &[])?;
        ensure!(group.wait_until_healthy()? == 0, "a1 is not the primary");
        Ok(())
    });
}

#[test]
fn return_promotes_the_stopped_old_primary() {
    return_after_abort_before("Start the old primary as a standby");
}

#[test]
fn return_promotes_the_restarted_old_primary() {
    return_after_abort_before("Promote the new primary");
}

#[test]
fn switch_site_and_force_move_the_primary() {
    with_group(&manual_pair(), |group| {
        group.run("switch-site", &[])?;
        ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");
        for (runbook, expected) in [("return", "has accepted writes"), ("force", "the loss was not accepted")] {
            let refusal = group.run(runbook, &[]).err().context("the run has started")?;
            ensure!(refusal.to_string().contains(expected), "{refusal}");
        }

        group.power_off(1)?;
        group.run("force", &[&format!("--accept-data-loss={NAME}")])?;
        group.check_commits(0)
    });
}
