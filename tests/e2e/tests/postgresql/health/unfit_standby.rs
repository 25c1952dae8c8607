//! Tests each kind of unhealthy PostgreSQL standby. `baton status` must report the problem, and no switchover or
//! failover may make the outage worse.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;

use super::{ACCEPT_DATA_LOSS, PostgresTestCluster, with_version_1_cluster};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedStandbyFault {
    Stopped,
    Frozen,
    Paused,
    Delayed,
    ReplayBlocked,
    Lagging,
    Diverged,
}

/// Each case holds the injected fault, the replication state that `baton status` must show, and a substring of the
/// reason shown.
const CASES: [(InjectedStandbyFault, &str, &str); 7] = [
    (InjectedStandbyFault::Stopped, "not_ready", "not running"),
    (InjectedStandbyFault::Frozen, "unknown", ""),
    (InjectedStandbyFault::Paused, "not_ready", "paused"),
    (InjectedStandbyFault::Delayed, "not_ready", "recovery_min_apply_delay"),
    (InjectedStandbyFault::ReplayBlocked, "not_ready", "long_report"),
    (InjectedStandbyFault::Lagging, "lagging", ""),
    (InjectedStandbyFault::Diverged, "not_ready", "timeline"),
];

fn inject(
    cluster: &mut PostgresTestCluster,
    problem: InjectedStandbyFault,
    primary: usize,
    standby: usize,
) -> Result<()> {
    let server = cluster.server(standby).clone();
    match problem {
        InjectedStandbyFault::Stopped => server.run_init_script("stop")?,
        InjectedStandbyFault::Frozen => server.freeze(),
        InjectedStandbyFault::Paused => cluster.sql(standby, "SELECT pg_wal_replay_pause()")?,
        InjectedStandbyFault::Delayed => cluster.set(standby, "recovery_min_apply_delay", "1h")?,
        InjectedStandbyFault::ReplayBlocked => drop(cluster.block_replay(primary, standby)?),
        InjectedStandbyFault::Lagging => cluster.server(primary).pause_wal_senders(),
        InjectedStandbyFault::Diverged => {
            // Kill the standby's agent before promoting the standby by hand. Otherwise the agent would immediately stop
            // it as a second primary.
            cluster.lab.cluster.kill_agent(&server.name);
            cluster.lab.world.promote(standby)?;
            cluster.insert(standby)?;
            server.run_init_script("stop")?;
            fs::write(server.data().join("standby.signal"), "")?;
            server.run_init_script("start")?;
            cluster.lab.boot(standby)?;
        }
    }
    cluster.insert(primary)
}

/// Injects one standby fault and checks the status, switchover and failover. Returns the index of the server that is
/// primary afterwards.
fn check_case(
    cluster: &mut PostgresTestCluster,
    case: (InjectedStandbyFault, &str, &str),
    primary: usize,
) -> Result<usize> {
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
    cluster.server(primary).power_off()?;
    if problem == InjectedStandbyFault::Lagging {
        // The primary's host is up, so the failover fetches the missing WAL from it.
        cluster.wait_until_primary(standby)?;
        ensure!(cluster.count_rows(standby)? == rows, "commits were lost");
        cluster.rejoin(primary, &[])?;

        // Repeat the test in the opposite direction, with a failover forced by an operator.
        cluster.baton(&["auto", "pause", NAME, "--reason", "test"])?.expect(0, &[])?;
        cluster.wait_until_ready(primary)?;
        inject(cluster, problem, standby, primary)?;
        cluster.wait_for_member(primary, "lagging standby", |replication| replication["assessment"] == assessment)?;
        cluster.server(standby).power_off()?;
        force_failover_and_rejoin(cluster, standby, primary)?;
        cluster.baton(&["auto", "resume", NAME, "--reason", "test"])?.expect(0, &[])?;
        return Ok(primary);
    }
    cluster.wait_for_alert("automatic/missed", true)?;
    ensure!(cluster.newest_run()? == last_run, "a run has started");
    ensure!(!cluster.server(primary).data().join("standby.signal").exists(), "the primary was demoted");

    if matches!(problem, InjectedStandbyFault::Stopped | InjectedStandbyFault::Frozen) {
        cluster.run("force", &[ACCEPT_DATA_LOSS])?.expect(5, &["Start"])?;
        cluster.server(primary).boot()?;
        cluster.insert(primary)?;
        cluster.wait_for_alert("automatic/missed", false)?;
        match problem {
            InjectedStandbyFault::Stopped => cluster.server(standby).boot()?,
            _ => cluster.server(standby).thaw(),
        }
        cluster.wait_for_replay(primary, 1)?;
        return Ok(primary);
    }
    force_failover_and_rejoin(cluster, primary, standby)?;
    Ok(standby)
}

fn force_failover_and_rejoin(cluster: &PostgresTestCluster, primary: usize, standby: usize) -> Result<()> {
    cluster.run("force", &[])?.expect(5, &["--accept-data-loss"])?;
    cluster.run("force", &[ACCEPT_DATA_LOSS])?.expect(0, &[])?;
    cluster.insert(standby)?;
    cluster.set(standby, "recovery_min_apply_delay", "0")?;

    // The rejoin must require `--accept-data-loss`, because the old primary may hold the only copy of the lost commits.
    let input = format!("member={}", super::member(primary));
    cluster.run("rejoin", &["-i", &input])?.expect(5, &["--accept-data-loss"])?;
    cluster.rejoin(primary, &[ACCEPT_DATA_LOSS])?;
    cluster.wait_for_replay(standby, 1)
}

mod long {
    use super::*;

    #[test]
    fn unhealthy_standby_is_reported_and_causes_no_outage() {
        with_version_1_cluster(1, |cluster| {
            cluster.apply("on")?;
            let mut primary = 0;
            for case in CASES {
                println!("{:?}", case.0);
                primary = check_case(cluster, case, primary).with_context(|| format!("{:?}", case.0))?;
            }
            Ok(())
        });
    }
}
