//! Tests failovers with asynchronous replication, where the primary's last writes never reached the standby.
//!
//! If the primary's host is still up, Baton fetches the missing WAL and nothing is lost. If the host is lost, Baton
//! promotes the standby only after an operator accepts the data loss. Only writes that the standby had not received may
//! then be lost, and no more than the plan estimated.
//!
//! The same rules apply if replication was synchronous until both hosts lost power.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    postgresql::{HOSTS, MEMBERS, NAME, PostgresServer, PostgresWriteClients},
    story::command,
};
use baton_model::data_loss::DataLossEstimate;
use baton_test_kit::poll::poll_until;

use crate::{
    long::failovers::GRACE,
    pair::{PostgresPairFixture, PrimaryChangeRound, round_count, run_scenario, run_scenario_on_version},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrimaryFaultWithAsyncReplication {
    /// The server is killed, but its host stays up.
    Killed,
    /// The primary's host is lost. `was_sampled` is true if Baton polled the primary's replication status between the
    /// unreplicated writes and the crash.
    HostLost { was_sampled: bool },
}

/// How long clients write while the standby receives nothing.
const UNSENT_WRITE_PERIOD: Duration = Duration::from_millis(500);
/// Queries a standby's replay LSN.
const REPLAY_LSN_SQL: &str = "SELECT pg_last_wal_replay_lsn()::text";
/// Reads a primary's timeline history. The last line has the LSN at which it forked from the previous primary.
const TIMELINE_HISTORY_SQL: &str =
    "SELECT pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')";

/// Stops WAL streaming to the standby, and lets clients keep writing for a while. Returns the writes made before that,
/// which the standby has received.
async fn write_unsent(
    pair: &PostgresPairFixture,
    writer: &PostgresWriteClients,
    PrimaryChangeRound { old, new, .. }: PrimaryChangeRound,
) -> Result<BTreeSet<i64>> {
    let sent = writer.acknowledged_by(old);
    let last = sent.last().context("clients write")?;
    pair.wait_for_sql(new, &format!("SELECT coalesce(max(number), 0) >= {last} FROM writes")).await?;
    pair.servers()[old].pause_wal_senders();
    tokio::time::sleep(UNSENT_WRITE_PERIOD).await;
    Ok(sent)
}

async fn query_text(server: &PostgresServer, sql: &str) -> Result<String> {
    Ok(server.client().await?.query_one(sql, &[]).await?.get(0))
}

/// Converts an LSN to a byte offset.
fn parse_lsn(position: &str) -> Result<u64> {
    let (upper, lower) = position.split_once('/').with_context(|| format!("invalid LSN {position:?}"))?;
    Ok((u64::from_str_radix(upper, 16)? << 32) + u64::from_str_radix(lower, 16)?)
}

/// Makes the coordinators poll the servers' replication status now. It does so by requesting a plan for a forced
/// failover, which needs that status to estimate the data loss.
fn refresh_samples(pair: &PostgresPairFixture) -> Result<()> {
    pair.lab.cluster.json(&["plan", NAME, "failover"]).map(drop)
}

/// Crashes the old primary's host and forces a failover, accepting the data loss that the plan estimates. Fails if more
/// WAL is lost than estimated. Returns the time before which no commit is lost, according to the estimate.
async fn lose_host(
    pair: &mut PostgresPairFixture,
    PrimaryChangeRound { old, new, .. }: PrimaryChangeRound,
    was_sampled: bool,
) -> Result<Instant> {
    if was_sampled {
        refresh_samples(pair)?;
    }
    let received = parse_lsn(&query_text(&pair.servers()[new], REPLAY_LSN_SQL).await?)?;
    pair.lab.crash(old)?;
    let view = pair.lab.cluster.json(&["plan", NAME, "failover"])?;
    let estimate: DataLossEstimate =
        serde_json::from_value(view["bill"].clone()).context("the plan has no data-loss estimate")?;
    let at_most = estimate
        .max_loss()
        .with_context(|| format!("the data-loss estimate has no upper bound: {}", estimate.verdict()))?;
    let made = SystemTime::UNIX_EPOCH + Duration::from_millis(estimate.made.0);
    let safe_until = Instant::now() - made.elapsed()? - at_most.to_std();
    println!("  {}", estimate.verdict());
    let line = &estimate.databases[0];
    ensure!(!was_sampled || line.unsent_kb.value().is_some_and(|kb| *kb > 0), "nothing was unsent: {line:?}");
    let shown = u64::try_from(line.target.log.value().context("the data-loss estimate has no LSN for the target")?.0)?;
    ensure!(shown >= received, "{} has WAL up to {received}, but the estimate shows {shown}", HOSTS[new]);
    let accepted = format!("--accept-data-loss={NAME}");
    let force = ["failover", NAME, "--yes", &accepted, "--override", "lease=it is off", "--reason", "the host is lost"];
    pair.wait_for_primary(new, Some(&force))?;
    let history = query_text(&pair.servers()[new], TIMELINE_HISTORY_SQL).await?;
    let end = history.lines().rev().find_map(|line| line.split_whitespace().nth(1));
    let fork_lsn = parse_lsn(end.context("the timeline history has no fork point")?)?;
    ensure!(fork_lsn >= shown, "WAL is lost from {fork_lsn}, but the estimate showed {shown}");
    Ok(safe_until)
}

async fn run_round(pair: &mut PostgresPairFixture, fault: PrimaryFaultWithAsyncReplication) -> Result<String> {
    // Disable automatic failover in rounds where the primary's host is lost. An automatic failover would start, but
    // could not prove that no data is lost. It would then block the operator's forced failover.
    pair.set_automatic_mode(if fault == PrimaryFaultWithAsyncReplication::Killed { "on" } else { "observe" })?;
    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    tokio::time::sleep(GRACE).await;
    // Make Baton poll the replication status again. Its latest status for the primary may be from before the promotion,
    // which is no basis for estimating the data loss.
    refresh_samples(pair)?;
    let sent = write_unsent(pair, &writer, round).await?;
    let safe_until = match fault {
        PrimaryFaultWithAsyncReplication::Killed => {
            pair.servers()[old].kill()?;
            pair.wait_for_primary(new, None)?;
            None
        }
        PrimaryFaultWithAsyncReplication::HostLost { was_sampled } => Some(lose_host(pair, round, was_sampled).await?),
    };
    writer.wait_for_ack(new, round.begun, GRACE * 10).await?;
    let lost: BTreeSet<i64> = writer.lost(new).await?.into_iter().collect();
    let beyond: Vec<&i64> = lost.intersection(&sent).collect();
    ensure!(beyond.is_empty(), "lost {} writes that the standby had received: {beyond:?}", beyond.len());
    match safe_until {
        None => ensure!(lost.is_empty(), "lost {} writes although the host is up", lost.len()),
        Some(safe_until) => {
            let first = writer.first_of(&lost).context("nothing is lost, although writes were held back")?;
            ensure!(first >= safe_until, "lost writes begin {:?} earlier than estimated", safe_until - first);
            pair.lab.boot(old)?;
        }
    }
    pair.rejoin(old)?;
    pair.ensure_streaming(old).await?;
    let took = pair.verify_round(round, writer, &lost).await?;
    Ok(format!("{} ms of downtime; {} writes lost", took.as_millis(), lost.len()))
}

/// Both hosts lose power with synchronous replication on. The primary returns alone, is promoted and accepts writes
/// asynchronously. Then its host is lost again.
async fn lose_both_hosts(pair: &mut PostgresPairFixture) -> Result<()> {
    pair.set_synchronous(true)?;
    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    pair.lab.crash(old)?;
    pair.lab.crash(new)?;
    // Create `standby.signal`, so that the rebooted server is read-only until a run promotes it.
    fs::write(pair.servers()[old].data().join("standby.signal"), "")?;
    pair.servers()[old].boot()?;
    pair.lab.boot(old)?;
    let alone = Instant::now();
    pair.run_until_success(&["run", NAME, "start"])?;
    writer.wait_for_ack(old, alone, GRACE * 10).await?;
    tokio::time::sleep(UNSENT_WRITE_PERIOD).await;
    pair.lab.crash(old)?;
    pair.servers()[new].boot()?;
    pair.lab.boot(new)?;
    // `--override` lets the run start despite the standby check. The runbook must still fail, because it cannot prove
    // that no data is lost.
    let failover = ["failover", NAME, "--yes", "--override", "standby=test", "--reason", "the host is lost again"];
    let mut output = String::new();
    poll_until(GRACE * 30, "failover that is rolled back without a proof", || {
        let group = command::group(&pair.lab.cluster, NAME)?;
        ensure!(group["primary"] == MEMBERS[old], "{} is primary; {output}", group["primary"]);
        // The failover command may be refused at first, so repeat it whenever no run is in progress.
        if group["open_run"].is_null() {
            output = pair.run_cli(&failover)?.1;
        }
        let run = command::newest_run(&pair.lab.cluster, NAME)?.context("there is no run")?;
        let view = pair.lab.cluster.json(&["show", &run])?;
        ensure!(view["over"] == true && view.to_string().contains("BTN-0833"), "{}; {output}", view["why"]);
        Ok(())
    })?;
    ensure!(!pair.servers()[new].is_writable().await?, "{} accepts writes although it lacks commits", HOSTS[new]);
    pair.lab.boot(old)?;
    pair.run_until_success(&["run", NAME, "start"])?;
    pair.ensure_streaming(new).await?;
    let back = ["switchover", NAME, "--to", MEMBERS[new], "--yes", "--reason", "the long test"];
    pair.wait_for_primary(new, Some(&back))?;
    pair.ensure_streaming(old).await?;
    let took = pair.verify_round(round, writer, &BTreeSet::new()).await?;
    println!("both hosts lost power: {} ms of downtime", took.as_millis());
    Ok(())
}

#[test]
fn failover_ignores_synchronous_replication_status_recorded_before_last_promotion() {
    run_scenario_on_version(1, async |pair: &mut PostgresPairFixture| {
        lose_both_hosts(pair).await.context("both hosts lost power")
    });
}

mod release {
    use super::*;

    #[test]
    fn asynchronous_failover_loses_only_unreplicated_writes() {
        run_scenario(async |pair: &mut PostgresPairFixture| {
            let all = [
                PrimaryFaultWithAsyncReplication::Killed,
                PrimaryFaultWithAsyncReplication::HostLost { was_sampled: true },
                PrimaryFaultWithAsyncReplication::HostLost { was_sampled: false },
            ];
            let rounds = pair.choose_faults(all, round_count("BATON_FAILOVERS", all.len()).div_ceil(4).max(all.len()));
            for (index, fault) in rounds.into_iter().enumerate() {
                let summary =
                    run_round(pair, fault).await.with_context(|| format!("failover {}: {fault:?}", index + 1))?;
                println!("failover {}: {fault:?}: {summary}", index + 1);
            }
            anyhow::Ok(())
        });
    }
}
