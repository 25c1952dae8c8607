//! Fast failure detection with `automatic.unreachable_after` and quorum fencing.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HTTP_PORT, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, SERVERS, with_group};

/// The grace period and the lease are so long that a failover which waits for either fails the tests.
const TUNED: &str = "
automatic: { unreachable_after: 750ms, grace: 30s }
replication: { fencing: quorum }
lease: { lasts: 15s, stop_within: 2s }
";
/// The target is 1.5 s. This limit leaves room for a busy machine.
const OUTAGE_LIMIT: Duration = Duration::from_secs(6);
/// A coordinator reports no host as unreachable until it has run for this long.
const WARM_UP: Duration = Duration::from_secs(10);
const TWO_DEFAULT_LEASES: Duration = Duration::from_secs(10);

fn with_tuned_group(test: impl FnOnce(&mut HealingGroup) -> Result<()> + Send) {
    with_group(&HealingOptions::with_overrides(TUNED), |group| {
        thread::sleep(WARM_UP);
        test(group)
    });
}

/// Makes `host` the primary, and then cuts its power.
fn lose_primary_on(group: &mut HealingGroup, host: usize) -> Result<()> {
    if host != group.wait_until_healthy()? {
        group.run("switchover", &["--to", MEMBERS[host]])?;
        group.wait_until_healthy()?;
    }
    let (leader, started) = (group.cluster.leader()?, Instant::now());
    group.power_off(host)?;
    let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
    let outage = group.clients.longest_outage(started);
    println!("lost {} with the leader on {}: write outage {outage:.2?}", HOSTS[host], HOSTS[leader]);
    ensure!(outage < OUTAGE_LIMIT, "the write outage lasted {outage:?}");
    group.check_commits(primary)
}

#[test]
fn lost_primary_host_is_replaced_before_lease_expires() {
    with_tuned_group(|group| lose_primary_on(group, (group.cluster.leader()? + 1) % SERVERS));
}

#[test]
fn primary_lost_with_leader_is_replaced_without_grace_period() {
    with_tuned_group(|group| lose_primary_on(group, group.cluster.leader()?));
}

/// Fails unless the agent on the first host responds to the health check with this status.
fn expect_status(group: &HealingGroup, check: &str, status: u16) -> Result<()> {
    let mut stream = TcpStream::connect((group.servers[0].address.as_str(), HTTP_PORT))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(format!("GET /groups/{NAME}/{check} HTTP/1.1\r\nHost: {}\r\n\r\n", HOSTS[0]).as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    ensure!(line.contains(&format!(" {status} ")), "/{check} returned {line}");
    Ok(())
}

#[test]
fn isolated_primary_fails_health_checks_before_lease_expires() {
    with_tuned_group(|group| {
        poll_until(RECOVERY_TIMEOUT, "writable primary", || expect_status(group, "writable", 200))?;

        group.isolate(0)?;
        poll_until(Duration::from_secs(3), "failed health check", || expect_status(group, "primary", 503))?;
        expect_status(group, "writable", 503)?;
        let primary = group.clients.wait_for_commit(Instant::now(), OUTAGE_LIMIT)?;
        group.check_commits(primary)
    });
}

/// The standbys lose their connections at once, while the primary's host still counts as reachable.
#[test]
fn standbys_are_not_detached_when_primary_fails_behind_silent_agent() {
    with_group(&HealingOptions::with_overrides("automatic: { unreachable_after: 4s }"), |group| {
        ensure!(group.cluster.signal_agent(HOSTS[0], rustix::process::Signal::STOP), "the agent is not running");
        group.servers[0].power_off()?;
        let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT);
        let runs = group.cluster.json(&["runs", NAME])?.to_string();
        ensure!(!runs.contains(r#""runbook":"detach""#), "a standby was detached: {runs}");
        group.check_commits(primary?)
    });
}

mod long {
    use super::*;

    #[test]
    fn step_on_lost_standby_is_skipped_after_unreachable_after() {
        with_tuned_group(|group| {
            let standby = if group.cluster.leader()? == 1 { 2 } else { 1 };
            let started = Instant::now();
            group.power_off(standby)?;
            // The repair that updates the setting first queries all standbys.
            poll_until(RECOVERY_TIMEOUT, "removal of the standby", || {
                ensure!(!group.query(0, "current_setting('synchronous_standby_names')")?.contains(HOSTS[standby]));
                Ok(())
            })?;
            let elapsed = started.elapsed();
            println!("the lost standby left the synchronous set after {elapsed:.2?}");
            ensure!(elapsed < Duration::from_secs(10), "the repair waited for the delivery timeout");
            Ok(())
        });
    }

    /// The coordinator on the primary's host is cut off from the leader too, so only one coordinator vouches for the host.
    #[test]
    fn primary_keeps_its_lease_when_cut_off_from_the_leader() {
        with_group(&HealingOptions::default(), |group| {
            thread::sleep(WARM_UP);
            let leader = group.cluster.leader()?;
            let primary = (leader + 1) % SERVERS;
            if primary != 0 {
                group.run("switchover", &["--to", MEMBERS[primary]])?;
                group.wait_until_healthy()?;
            }
            let server_started = group.query(primary, "pg_postmaster_start_time()")?;
            group.cut(primary, leader)?;
            thread::sleep(TWO_DEFAULT_LEASES);
            ensure!(group.query(primary, "pg_postmaster_start_time()")? == server_started, "the primary was restarted");
            group.end_faults()?;
            ensure!(group.wait_until_healthy()? == primary, "the primary has moved");
            Ok(())
        });
    }

    #[test]
    fn agent_restart_causes_no_failover() {
        // The grace period is over, so only the standbys' logins prevent the failover.
        let options = HealingOptions::with_overrides(&TUNED.replace("grace: 30s", "grace: 3s"));
        with_group(&options, |group| {
            thread::sleep(WARM_UP);
            for _ in 0..3 {
                group.cluster.kill_agent(HOSTS[0]);
                thread::sleep(Duration::from_secs(2));
                group.cluster.start_agent(&group.registry, HOSTS[0])?;
                group.cluster.wait_for_agents(&HOSTS[..SERVERS], RECOVERY_TIMEOUT)?;
                thread::sleep(Duration::from_secs(1));
                ensure!(group.wait_until_healthy()? == 0, "the primary has moved");
            }
            Ok(())
        });
    }
}
