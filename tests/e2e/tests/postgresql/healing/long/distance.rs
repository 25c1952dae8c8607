//! Coordinators at three distant sites keep their leader, with election timeouts of ten round trips.

use std::{thread, time::Duration};

use anyhow::{Context as _, ensure};

use crate::healing::fixture::{HealingOptions, with_group};

fn check_no_election(round_trip_ms: u64, [min, max]: [u64; 2], idle_time: Duration) {
    let options = HealingOptions {
        coordinator_settings: format!("[raft]\nelection_min_ms = {min}\nelection_max_ms = {max}\n"),
        ..HealingOptions::with_overrides("vars: { timing: distant }")
    };
    with_group(&options, |group| {
        let read_term = || group.cluster.json(&["cluster", "members"])?["term"].as_u64().context("no term");
        let term = read_term()?;
        let postmaster = group.servers[0].postmaster();

        // Writes would hide the fault, because their samples confirm the leader. Without the table, none succeeds.
        group.sql(0, "ALTER TABLE commits RENAME TO idle")?;
        let _links = group.delay_links(Duration::from_millis(round_trip_ms))?;
        thread::sleep(idle_time);
        group.sql(0, "ALTER TABLE idle RENAME TO commits")?;
        group.wait_until_healthy()?;

        let commit = group.clients.acknowledgements().pop().context("no commit")?;
        ensure!(commit.acknowledged - commit.sent >= Duration::from_millis(round_trip_ms), "the links have no delay");
        ensure!(read_term()? == term, "the Raft term went from {term} to {}", read_term()?);
        ensure!(group.servers[0].postmaster() == postmaster, "the primary was stopped");
        Ok(())
    });
}

#[test]
fn idle_coordinators_90_ms_apart_hold_no_election() {
    check_no_election(90, [1000, 1500], Duration::from_secs(35));
}

#[test]
fn coordinators_200_ms_apart_hold_no_election_in_ten_idle_minutes() {
    check_no_election(200, [2000, 3000], Duration::from_secs(600));
}
