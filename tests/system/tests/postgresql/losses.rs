//! Failovers while commits do not wait for the standby, and the primary's last writes were never sent.
//!
//! If its host lives, they are fetched and nothing is lost. If the host is lost, no standby is promoted until a person
//! accepts the loss. Then only those writes are lost that the standby had not received, and no more than the plan's
//! bill had shown. That is so, too, if commits had waited for the standby until both hosts lost power.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::until,
    postgresql::{HOSTS, MEMBERS, NAME, Server, Writer},
    story::command,
};
use baton_model::bill::Bill;

use crate::{
    failovers::GRACE,
    pair::{Pair, Round, tell, times},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Accident {
    /// The server is killed, and its host lives.
    Killed,
    /// `was_sampled`: the primary has answered once more, with the writes that it had not sent.
    HostLost { was_sampled: bool },
}

/// How long clients write while the standby receives nothing.
const UNSENT: Duration = Duration::from_millis(500);
/// How far a standby has replayed the log.
const REPLAYED: &str = "SELECT pg_last_wal_replay_lsn()::text";
/// The history of a primary's timeline. Its last line has the end of what was taken over from the primary before.
const HISTORY: &str = "SELECT pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')";

/// Lets clients write while the standby receives nothing. Returns the writes from before, which the standby has.
async fn write_unsent(pair: &Pair, writer: &Writer, Round { old, new, .. }: Round) -> Result<BTreeSet<i64>> {
    let sent = writer.taken_by(old);
    let last = sent.last().context("clients write")?;
    pair.until_true(new, &format!("SELECT coalesce(max(number), 0) >= {last} FROM writes")).await?;
    pair.servers()[old].hold_back();
    tokio::time::sleep(UNSENT).await;
    Ok(sent)
}

async fn ask(server: &Server, question: &str) -> Result<String> {
    Ok(server.client().await?.query_one(question, &[]).await?.get(0))
}

/// A position in the log, in bytes from its beginning.
fn bytes(position: &str) -> Result<u64> {
    let (upper, lower) = position.split_once('/').with_context(|| format!("{position:?} is no position"))?;
    Ok((u64::from_str_radix(upper, 16)? << 32) + u64::from_str_radix(lower, 16)?)
}

/// Lets the coordinators ask the hosts for their samples, as each plan with a bill does.
fn sample(pair: &Pair) -> Result<()> {
    pair.lab.cluster.json(&["plan", NAME, "force"]).map(drop)
}

/// Loses the old primary's host, and accepts the bill that the plan shows. Fails if more of the log is lost. Returns the
/// moment from which on the bill says that commits may be lost.
async fn lose_host(pair: &mut Pair, Round { old, new, .. }: Round, was_sampled: bool) -> Result<Instant> {
    if was_sampled {
        sample(pair)?;
    }
    let received = bytes(&ask(&pair.servers()[new], REPLAYED).await?)?;
    pair.lab.crash(old)?;
    let view = pair.lab.cluster.json(&["plan", NAME, "force"])?;
    let bill: Bill = serde_json::from_value(view["bill"].clone()).context("the plan has no bill")?;
    let at_most = bill.at_most().with_context(|| format!("the bill has no figure: {}", bill.verdict()))?;
    let made = SystemTime::UNIX_EPOCH + Duration::from_millis(bill.made.0);
    let safe_until = Instant::now() - made.elapsed()? - at_most.to_std();
    println!("  {}", bill.verdict());
    let line = &bill.databases[0];
    ensure!(!was_sampled || line.unsent_kb.value().is_some_and(|kb| *kb > 0), "nothing was unsent: {line:?}");
    let shown = u64::try_from(line.target.log.value().context("the bill has no log of the target")?.0)?;
    ensure!(shown >= received, "{} has the log up to {received}, and the bill shows {shown}", HOSTS[new]);
    let accepted = format!("--accept-data-loss={NAME}");
    let force = ["run", NAME, "force", "--yes", &accepted, "--reason", "the host is lost"];
    pair.until_moved(new, Some(&force))?;
    let history = ask(&pair.servers()[new], HISTORY).await?;
    let end = history.lines().rev().find_map(|line| line.split_whitespace().nth(1));
    let kept = bytes(end.context("the new timeline has no beginning")?)?;
    ensure!(kept >= shown, "the log is lost from {kept} on, and the bill had shown {shown}");
    Ok(safe_until)
}

async fn go(pair: &mut Pair, accident: Accident) -> Result<String> {
    // If the host is lost, an automatic failover would begin without a proof, and be in the way of the person who
    // accepts the loss.
    pair.lab.apply(if accident == Accident::Killed { "on" } else { "observe" }, "the long test")?;
    let (round, writer) = pair.begin().await?;
    let Round { old, new, .. } = round;
    tokio::time::sleep(GRACE).await;
    // The primary's last answer may be from before its promotion, and the loss is unknown then.
    sample(pair)?;
    let sent = write_unsent(pair, &writer, round).await?;
    let safe_until = match accident {
        Accident::Killed => {
            pair.servers()[old].kill()?;
            pair.until_moved(new, None)?;
            None
        }
        Accident::HostLost { was_sampled } => Some(lose_host(pair, round, was_sampled).await?),
    };
    writer.served_by(new, round.begun, GRACE * 10).await?;
    let lost: BTreeSet<i64> = writer.lost(new).await?.into_iter().collect();
    let beyond: Vec<&i64> = lost.intersection(&sent).collect();
    ensure!(beyond.is_empty(), "{} writes are lost that the standby had: {beyond:?}", beyond.len());
    match safe_until {
        None => ensure!(lost.is_empty(), "{} writes of a host that lives are lost", lost.len()),
        Some(safe_until) => {
            let first = writer.first_of(&lost).context("nothing is lost, although writes were held back")?;
            ensure!(first >= safe_until, "writes are lost from {:?} before the bill's time on", safe_until - first);
            pair.lab.boot(old)?;
        }
    }
    pair.rejoin(old)?;
    pair.until_followed(old).await?;
    let took = pair.judge(round, writer, &lost).await?;
    Ok(format!("{} ms without a write; {} writes are lost", took.as_millis(), lost.len()))
}

#[test]
fn what_no_standby_had_is_lost_with_its_host_alone_and_nothing_else() {
    tell(async |pair: &mut Pair| {
        let all =
            [Accident::Killed, Accident::HostLost { was_sampled: true }, Accident::HostLost { was_sampled: false }];
        let rounds = pair.plan(all, times("BATON_FAILOVERS").div_ceil(4).max(all.len()));
        for (turn, accident) in rounds.into_iter().enumerate() {
            let told = go(pair, accident).await.with_context(|| format!("failover {}: {accident:?}", turn + 1))?;
            println!("failover {}: {accident:?}: {told}", turn + 1);
        }
        anyhow::Ok(())
    });
}

/// Both hosts lose power while commits wait for the standby. The primary comes back alone, is promoted, and takes writes
/// that wait for nobody. Then its host is lost again.
async fn lose_both_hosts(pair: &mut Pair) -> Result<()> {
    pair.synchronous(true)?;
    let (round, writer) = pair.begin().await?;
    let Round { old, new, .. } = round;
    pair.lab.crash(old)?;
    pair.lab.crash(new)?;
    // After a boot it only answers, until a run makes it primary.
    fs::write(pair.servers()[old].data().join("standby.signal"), "")?;
    pair.servers()[old].boot()?;
    pair.lab.boot(old)?;
    let alone = Instant::now();
    pair.carry_out(&["run", NAME, "start"])?;
    writer.served_by(old, alone, GRACE * 10).await?;
    tokio::time::sleep(UNSENT).await;
    pair.lab.crash(old)?;
    pair.servers()[new].boot()?;
    pair.lab.boot(new)?;
    // The override gets the run admitted. The runbook still demands a proof.
    let failover = ["failover", NAME, "--yes", "--override", "standby=test", "--reason", "the host is lost again"];
    let mut said = String::new();
    until(GRACE * 30, "failover that is rolled back without a proof", || {
        let group = command::group(&pair.lab.cluster, NAME)?;
        ensure!(group["primary"] == MEMBERS[old], "{} is primary; {said}", group["primary"]);
        // The command may be refused at first, as any other.
        if group["open_run"].is_null() {
            said = pair.say(&failover)?.1;
        }
        let run = command::newest_run(&pair.lab.cluster, NAME)?.context("there is no run")?;
        let view = pair.lab.cluster.json(&["show", &run])?;
        ensure!(view["over"] == true && view.to_string().contains("BTN-0833"), "{}; {said}", view["why"]);
        Ok(())
    })?;
    ensure!(!pair.servers()[new].writes().await?, "{} takes writes, and lacks some", HOSTS[new]);
    pair.lab.boot(old)?;
    pair.carry_out(&["run", NAME, "start"])?;
    pair.until_followed(new).await?;
    let back = ["switchover", NAME, "--to", MEMBERS[new], "--yes", "--reason", "the long test"];
    pair.until_moved(new, Some(&back))?;
    pair.until_followed(old).await?;
    let took = pair.judge(round, writer, &BTreeSet::new()).await?;
    println!("both hosts lost power: {} ms without a write", took.as_millis());
    Ok(())
}

#[test]
fn commits_that_waited_before_a_promotion_let_nobody_take_over_after_it() {
    tell(async |pair: &mut Pair| lose_both_hosts(pair).await.context("both hosts lost power"));
}
