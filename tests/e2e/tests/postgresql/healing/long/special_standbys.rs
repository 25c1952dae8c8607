//! A delayed or cascading standby, `a3`, follows every move and is never promoted.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, with_group};

const OVERRIDES: &str = "automatic: { cooldown: 1s, grace: 3s, to: [a3, a2, a1] }";

/// Waits until `primary` commits with the other one of the first two hosts as its only synchronous standby, `a3` has
/// replayed a new commit, and Baton has nothing left to repair.
fn wait_until_settled(group: &HealingGroup, primary: usize, after: &str) -> Result<()> {
    let started = Instant::now();
    let settle = || {
        poll_until(RECOVERY_TIMEOUT, "synchronous standby", || {
            ensure!(group.clients.current_writer() == Some(primary), "{} does not commit", HOSTS[primary]);
            let names = group.query(primary, "current_setting('synchronous_standby_names')")?;
            ensure!(names == format!("ANY 1 (\"{}\")", HOSTS[1 - primary]), "the setting is {names}");
            Ok(())
        })?;
        let id = group.clients.acknowledgements().last().context("no commit")?.id;
        poll_until(RECOVERY_TIMEOUT, "replication to a3", || {
            ensure!(group.query(2, &format!("SELECT count(*) FROM commits WHERE id = {id}"))? == "1", "a3 lags");
            let status = group.status()?;
            ensure!(status["primary"] == MEMBERS[primary] && status["open_run"].is_null(), "a run is open");
            let flagged = &status["replication"]["possibly_diverged"];
            ensure!(flagged.as_array().is_none_or(Vec::is_empty), "{flagged} possibly diverged");
            ensure!(!status["members"].to_string().contains("detached"), "a member is detached");
            Ok(())
        })?;
        group.check_commits(primary)
    };
    settle().with_context(|| format!("after {after}"))?;
    println!("settled {:.1?} after {after}", started.elapsed());
    Ok(())
}

fn move_in_every_way(group: &mut HealingGroup) -> Result<()> {
    group.reconfigure("replication: { synchronous: { candidates: [a1, a2] } }")?;
    wait_until_settled(group, 0, "the setup")?;
    for host in [1, 0] {
        group.run("switchover", &["--to", MEMBERS[host]])?;
        wait_until_settled(group, host, "a switchover")?;
    }

    group.power_off(1)?;
    group.clients.wait_for_commit(Instant::now() + Duration::from_secs(5), RECOVERY_TIMEOUT)?;
    group.boot(1)?;
    wait_until_settled(group, 0, "the loss of a2")?;

    // Only without synchronous replication does `force` lack a proof, and flag the other members as possibly diverged.
    for synchronous in ["on=true", "on=false"] {
        group.command(&["auto", "pause", NAME])?;
        group.run("synchronous", &["-i", synchronous])?;
        group.servers[0].run_init_script("stop")?;
        group.run(group.lossy_failover, &["--to", "a2", &format!("--accept-data-loss={NAME}")])?;
        group.run("synchronous", &[])?;
        group.command(&["auto", "resume", NAME])?;
        wait_until_settled(group, 1, "a forced failover")?;
        group.run("switchover", &["--to", "a1"])?;
        wait_until_settled(group, 0, "the switchback")?;
    }

    // If a3 replicates directly, it receives WAL that the new primary lacks, and must be rewound.
    group.command(&["auto", "pause", NAME])?;
    group.cut(0, 1)?;
    thread::sleep(Duration::from_millis(300));
    group.power_off(0)?;
    poll_until(RECOVERY_TIMEOUT, "new leader", || group.command(&["auto", "resume", NAME]))?;
    ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 1, "a2 is not the primary");
    group.end_faults()?;
    wait_until_settled(group, 1, "a failover")
}

#[test]
fn delayed_standby_follows_every_move() {
    with_group(&HealingOptions::with_overrides(OVERRIDES), |group| {
        group.sql(2, "ALTER SYSTEM SET recovery_min_apply_delay = '5s'")?;
        group.sql(2, "SELECT pg_reload_conf()")?;
        wait_until_settled(group, 0, "the delay")?;
        for runbook in ["switchover", "failover"] {
            let refusal = group.run(runbook, &["--to", "a3"]).err().context("a3 was promoted")?.to_string();
            println!("{refusal}");
            ensure!(refusal.contains("recovery_min_apply_delay"), "{refusal}");
        }
        move_in_every_way(group)
    });
}

#[test]
fn cascading_standby_follows_every_move() {
    with_group(&HealingOptions::with_overrides(OVERRIDES), |group| {
        group.reconfigure("hosts: { pg3: { vars: { replicate_from: pg2 } } }")?;
        group.run("rejoin", &["-i", "member=a3"])?;
        move_in_every_way(group)?;
        let upstream = group.query(2, "SELECT sender_host FROM pg_stat_wal_receiver")?;
        ensure!(upstream == group.servers[1].address, "a3 replicates from {upstream}");
        Ok(())
    });
}
