//! Coordinators at three distant sites keep their leader, with election timeouts of ten round trips.

use std::{thread, time::Duration};

use anyhow::{Context as _, ensure};

use crate::healing::fixture::{HealingOptions, with_group};

const ROUND_TRIP: Duration = Duration::from_millis(200);
const IDLE_TIME: Duration = Duration::from_secs(600);

#[test]
fn coordinators_200_ms_apart_hold_no_election_in_ten_idle_minutes() {
    let options = HealingOptions {
        coordinator_settings: "[raft]\nelection_min_ms = 2000\nelection_max_ms = 3000\n".to_owned(),
        ..HealingOptions::with_overrides("vars: { timing: distant }")
    };
    with_group(&options, |group| {
        let read_term = || group.cluster.json(&["cluster", "members"])?["term"].as_u64().context("no term");
        let term = read_term()?;
        let postmaster = group.servers[0].postmaster();

        // Writes would hide the fault, because their samples confirm the leader. Without the table, none succeeds.
        group.sql(0, "ALTER TABLE commits RENAME TO idle")?;
        let _links = group.delay_links(ROUND_TRIP)?;
        thread::sleep(IDLE_TIME);
        group.sql(0, "ALTER TABLE idle RENAME TO commits")?;
        group.wait_until_healthy()?;

        let commit = group.clients.acknowledgements().pop().context("no commit")?;
        ensure!(commit.acknowledged - commit.sent >= ROUND_TRIP, "the links have no delay");
        ensure!(read_term()? == term, "the Raft term went from {term} to {}", read_term()?);
        ensure!(group.servers[0].postmaster() == postmaster, "the primary was stopped");
        Ok(())
    });
}
