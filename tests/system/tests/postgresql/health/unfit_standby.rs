//! For each way in which a standby can be unfit: status names it, and no move makes the outage worse.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;

use super::{ACCEPT_DATA_LOSS, TestCluster, with_cluster};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Problem {
    Stopped,
    Frozen,
    Paused,
    Delayed,
    ReplayBlocked,
    Lagging,
    Diverged,
}

/// Each problem, with the assessment and a part of the reason that status must show.
const CASES: [(Problem, &str, &str); 7] = [
    (Problem::Stopped, "not_ready", "not running"),
    (Problem::Frozen, "unknown", ""),
    (Problem::Paused, "not_ready", "paused"),
    (Problem::Delayed, "not_ready", "recovery_min_apply_delay"),
    (Problem::ReplayBlocked, "not_ready", "long_report"),
    (Problem::Lagging, "lagging", ""),
    (Problem::Diverged, "not_ready", "timeline"),
];

fn inject(cluster: &mut TestCluster, problem: Problem, primary: usize, standby: usize) -> Result<()> {
    let server = cluster.server(standby).clone();
    match problem {
        Problem::Stopped => server.script("stop")?,
        Problem::Frozen => server.freeze(),
        Problem::Paused => cluster.sql(standby, "SELECT pg_wal_replay_pause()")?,
        Problem::Delayed => cluster.set(standby, "recovery_min_apply_delay", "1h")?,
        Problem::ReplayBlocked => drop(cluster.block_replay(primary, standby)?),
        Problem::Lagging => cluster.server(primary).hold_back(),
        Problem::Diverged => {
            // The agent would stop a second primary at once.
            cluster.lab.cluster.kill_agent(&server.name);
            cluster.lab.world.promote(standby)?;
            cluster.insert(standby)?;
            server.script("stop")?;
            fs::write(server.data().join("standby.signal"), "")?;
            server.script("start")?;
            cluster.lab.boot(standby)?;
        }
    }
    cluster.insert(primary)
}

/// Returns the server that is primary afterwards.
fn check_case(cluster: &mut TestCluster, case: (Problem, &str, &str), primary: usize) -> Result<usize> {
    let ((problem, assessment, reason), standby) = (case, 1 - primary);
    cluster.wait_until_ready(standby)?;
    cluster.wait_for_alert("automatic/missed", false)?;
    let (last_run, postmaster) = (cluster.newest_run()?, cluster.server(primary).postmaster());
    inject(cluster, problem, primary, standby)?;

    cluster.wait_for_member(standby, "status that names the problem", |replication| {
        let shown = replication["reason"].as_str().unwrap_or_default();
        replication["assessment"] == assessment && !shown.is_empty() && shown.contains(reason)
    })?;
    cluster.wait_for_alert(&format!("standby/{}", super::member(standby)), true)?;

    cluster.run("switchover", &[])?.expect(5, &[])?;
    ensure!(cluster.server(primary).postmaster() == postmaster, "the switchover stopped the primary");
    cluster.insert(primary)?;

    let rows = cluster.count_rows(primary)?;
    cluster.server(primary).cut()?;
    if problem == Problem::Lagging {
        // The primary's host is up, so the failover fetches the missing WAL from it.
        cluster.wait_until_primary(standby)?;
        ensure!(cluster.count_rows(standby)? == rows, "commits were lost");
        cluster.rejoin(primary, &[])?;

        // The same in the other direction, forced by an operator.
        cluster.baton(&["auto", "pause", NAME, "--reason", "test"])?.expect(0, &[])?;
        cluster.wait_until_ready(primary)?;
        inject(cluster, problem, standby, primary)?;
        cluster.wait_for_member(primary, "lagging standby", |replication| replication["assessment"] == assessment)?;
        cluster.server(standby).cut()?;
        force_failover_and_rejoin(cluster, standby, primary)?;
        cluster.baton(&["auto", "resume", NAME, "--reason", "test"])?.expect(0, &[])?;
        return Ok(primary);
    }
    cluster.wait_for_alert("automatic/missed", true)?;
    ensure!(cluster.newest_run()? == last_run, "a run has started");
    ensure!(!cluster.server(primary).data().join("standby.signal").exists(), "the primary was demoted");

    if matches!(problem, Problem::Stopped | Problem::Frozen) {
        cluster.run("force", &[ACCEPT_DATA_LOSS])?.expect(5, &["Start"])?;
        cluster.server(primary).boot()?;
        cluster.insert(primary)?;
        cluster.wait_for_alert("automatic/missed", false)?;
        match problem {
            Problem::Stopped => cluster.server(standby).boot()?,
            _ => cluster.server(standby).thaw(),
        }
        cluster.wait_for_replay(primary, 1)?;
        return Ok(primary);
    }
    force_failover_and_rejoin(cluster, primary, standby)?;
    Ok(standby)
}

fn force_failover_and_rejoin(cluster: &TestCluster, primary: usize, standby: usize) -> Result<()> {
    cluster.run("force", &[])?.expect(5, &["--accept-data-loss"])?;
    cluster.run("force", &[ACCEPT_DATA_LOSS])?.expect(0, &[])?;
    cluster.insert(standby)?;
    cluster.set(standby, "recovery_min_apply_delay", "0")?;

    // The old primary may hold the only copy of the lost commits.
    let input = format!("member={}", super::member(primary));
    cluster.run("rejoin", &["-i", &input])?.expect(5, &["--accept-data-loss"])?;
    cluster.rejoin(primary, &[ACCEPT_DATA_LOSS])?;
    cluster.wait_for_replay(standby, 1)
}

#[test]
fn unfit_standby_is_reported_and_causes_no_outage() {
    with_cluster(1, |cluster| {
        cluster.apply("on", |_, text| text)?;
        let mut primary = 0;
        for case in CASES {
            println!("{:?}", case.0);
            primary = check_case(cluster, case, primary).with_context(|| format!("{:?}", case.0))?;
        }
        Ok(())
    });
}
