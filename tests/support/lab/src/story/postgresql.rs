//! The PostgreSQL scenario: the same switchover by a plain script and by Baton, a group that heals itself after a
//! killed server and a lost host, a failure of Baton itself, and a rehearsal.
//! The clients measure each outage, and all acknowledged writes are verified afterwards.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{
    ScenarioReporter,
    command::{self, RunOutputVerbosity},
};
use crate::postgresql::{
    HOSTS, NAME, ObservedOutage, PostgresServersWithBaton, PostgresTestServers, PostgresWriteClients,
};

/// Timeout for a switchover or failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the clients write before a switchover starts.
const WARM_UP: Duration = Duration::from_millis(500);
/// Longer than the group's grace period after a run, in which Baton restarts a failed primary instead of replacing it.
const AFTER_GRACE: Duration = Duration::from_secs(5);
/// How long the clients write while Baton is down.
const ABSENCE: Duration = Duration::from_secs(5);
const SELF_HEALING: [&str; 2] = ["replication: { synchronous: { count: 1 } }", "automatic: { mode: on }"];

/// Switches over and back without Baton.
pub async fn run_script_baseline(world: &PostgresTestServers, reporter: &mut ScenarioReporter) -> Result<()> {
    reporter.chapter("Switchover by a plain script, for comparison");
    for (old, new) in [(0, 1), (1, 0)] {
        let writer = PostgresWriteClients::start(&world.servers, old).await?;
        tokio::time::sleep(WARM_UP).await;
        let started = Instant::now();
        world.switch_over_by_script(old, new).context("the script")?;
        writer.wait_for_ack(new, started, FAILOVER_TIMEOUT).await?;
        check_outage(reporter, &writer, "by script", (old, new), started).await?;
        world.servers[new].wait_for_standbys(1).await?;
    }
    Ok(())
}

/// Records the downtime that the clients observed, and checks that only one server accepted writes and that no
/// acknowledged write was lost.
async fn check_outage(
    reporter: &mut ScenarioReporter,
    writer: &PostgresWriteClients,
    label: &str,
    (old, new): (usize, usize),
    since: Instant,
) -> Result<ObservedOutage> {
    let outage = writer.outage(old, new, since)?;
    reporter.outage(&format!("{label}, from {} to {}", HOSTS[old], HOSTS[new]), outage.duration);
    reporter.check(
        "only one server accepted writes",
        outage.overlapping == 0,
        format!("{} overlapping writes", outage.overlapping),
    );
    let lost = writer.lost(new).await?;
    let examples = if lost.is_empty() { String::new() } else { format!(": {:?}", &lost[..lost.len().min(5)]) };
    let observed = format!("{} acknowledged writes, {} missing{examples}", writer.acknowledged(), lost.len());
    reporter.check("no writes lost", lost.is_empty(), observed);
    Ok(outage)
}

/// Prints each server's last log lines and the output of `baton status`, to help diagnose a failed scenario.
fn print_server_states(lab: &PostgresServersWithBaton, reporter: &ScenarioReporter) {
    for server in &lab.world.servers {
        reporter.log(&format!("{} (process {:?}): {}", server.name, server.postmaster(), server.log_tail()));
    }
    if let Ok(output) = lab.cluster.baton(&["status", NAME]) {
        String::from_utf8_lossy(&output.stdout).lines().for_each(|line| reporter.log(line));
    }
}

pub async fn run_scenario(
    lab: &mut PostgresServersWithBaton,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    let result = run_chapters(lab, reporter, show).await;
    if result.is_err() {
        print_server_states(lab, reporter);
    }
    result
}

async fn run_chapters(
    lab: &mut PostgresServersWithBaton,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    reporter.chapter("Baton is installed on the running servers");
    print_status(lab, reporter, show)?;
    command::plan(&lab.cluster, reporter, show, &["plan", NAME, "switchover"])?;

    reporter.chapter("Switchovers by Baton");
    for (old, new) in [(0, 1), (1, 0)] {
        let writer = PostgresWriteClients::start(&lab.world.servers, old).await?;
        tokio::time::sleep(WARM_UP).await;
        let started = Instant::now();
        command::run(&lab.cluster, reporter, show, &["switchover", NAME, "--reason", "the lab moves it"])?;
        writer.wait_for_ack(new, started, FAILOVER_TIMEOUT).await?;
        check_outage(reporter, &writer, "by Baton", (old, new), started).await?;
        lab.world.servers[new].wait_for_standbys(1).await?;
    }

    reporter.chapter("Two lines in the group file turn self-healing on");
    for line in SELF_HEALING {
        reporter.log(line);
        lab.group_file.merge(line)?;
    }
    lab.group_file.apply(&lab.cluster, "turn self-healing on")?;
    wait_until_protected(lab, reporter, 0).await?;

    reporter.chapter("PostgreSQL is killed, and the group heals without an operator");
    run_failover(lab, reporter, show, (0, 1), false).await?;

    reporter.chapter("The primary's host is lost, and the group heals without an operator");
    run_failover(lab, reporter, show, (1, 0), true).await?;
    print_status(lab, reporter, show)?;

    reporter.chapter("Baton itself is killed, and clients keep writing");
    run_without_baton(lab, reporter).await?;

    reporter.chapter("A failover is rehearsed on a copy of the standby, without an outage");
    if !rustix::process::geteuid().is_root() {
        reporter.log("skipped: a rehearsal needs namespaces, so run the lab as root to see one");
        return Ok(());
    }
    lab.apply_rehearsal(r#"checks: [{ name: The copy is a primary, sql: "SELECT NOT pg_is_in_recovery()" }]"#)?;
    let (writer, started) = (PostgresWriteClients::start(&lab.world.servers, 0).await?, Instant::now());
    command::run(&lab.cluster, reporter, show, &["run", NAME, "rehearse", "--reason", "the auditor asks"])?;
    writer.wait_for_ack(0, Instant::now(), FAILOVER_TIMEOUT).await?;
    let (lost, interruption) = (writer.lost(0).await?, writer.interruption(started));
    let observed = format!("{} acknowledged writes, {} missing", writer.acknowledged(), lost.len());
    reporter.check("no write failed", lost.is_empty() && interruption.is_none(), observed);
    command::run_and_print(&lab.cluster, reporter, show, &["report", "--evidence"]).map(drop)
}

fn print_status(lab: &PostgresServersWithBaton, reporter: &ScenarioReporter, show: RunOutputVerbosity) -> Result<()> {
    command::run_and_print(&lab.cluster, reporter, show, &["status", NAME, "--short"]).map(drop)
}

/// Kills all coordinators and agents while the first server is the primary, and starts them again.
async fn run_without_baton(lab: &mut PostgresServersWithBaton, reporter: &mut ScenarioReporter) -> Result<()> {
    let writer = PostgresWriteClients::start(&lab.world.servers, 0).await?;
    let postmaster = lab.world.servers[0].postmaster();
    let coordinators = 0..lab.cluster.coordinator_count();

    reporter.log("kill -9 of every coordinator and agent");
    coordinators.clone().for_each(|number| lab.cluster.kill_coordinator(number));
    HOSTS.iter().for_each(|host| lab.cluster.kill_agent(host));
    let before = writer.acknowledged();
    writer.wait_for_ack(0, Instant::now() + ABSENCE, FAILOVER_TIMEOUT).await?;
    let count = writer.acknowledged() - before;
    reporter.check("clients commit without Baton", count > 0, format!("{count} writes in {ABSENCE:?}"));

    reporter.log("Baton starts again");
    for number in coordinators {
        lab.cluster.start_coordinator(&lab.world.registry, number)?;
    }
    for server in 0..HOSTS.len() {
        lab.boot(server)?;
    }
    wait_until_protected(lab, reporter, 0).await?;

    writer.wait_for_ack(0, Instant::now(), FAILOVER_TIMEOUT).await?;
    let lost = writer.lost(0).await?;
    let is_untouched = lab.world.servers[0].postmaster() == postmaster && lost.is_empty();
    let observed = format!("{} acknowledged writes, {} missing", writer.acknowledged(), lost.len());
    reporter.check("the primary was not restarted", is_untouched, observed);
    Ok(())
}

/// Kills the primary PostgreSQL server, and optionally its whole host. Baton must fail over and rejoin the old
/// primary by itself: the lab runs only commands that read.
async fn run_failover(
    lab: &mut PostgresServersWithBaton,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    (old, new): (usize, usize),
    crash_host: bool,
) -> Result<()> {
    let writer = PostgresWriteClients::start(&lab.world.servers, old).await?;
    tokio::time::sleep(AFTER_GRACE).await;
    let earlier = list_runs(lab)?;

    let started = Instant::now();
    if crash_host {
        lab.crash(old)?;
    } else {
        lab.world.servers[old].kill()?;
    }
    let failover = wait_for_new_run(lab, &earlier, |run| run["runbook"] == "failover").context("no failover")?;
    command::follow_automatic_run(&lab.cluster, reporter, show, failover)?;
    writer.wait_for_ack(new, started, FAILOVER_TIMEOUT).await?;

    if crash_host {
        reporter.log(&format!("{} boots, and its server stays down", HOSTS[old]));
        lab.boot(old)?;
    }
    // Another repair may preempt a rejoin, which then starts again.
    let has_rejoined = |run: &Value| run["runbook"] == "rejoin" && run["phase"] == "succeeded";
    let rejoin = wait_for_new_run(lab, &earlier, has_rejoined).context("no rejoin")?;
    command::follow_automatic_run(&lab.cluster, reporter, show, rejoin)?;
    wait_until_protected(lab, reporter, new).await?;

    writer.wait_for_ack(new, Instant::now(), FAILOVER_TIMEOUT).await?;
    check_outage(reporter, &writer, if crash_host { "host lost" } else { "killed" }, (old, new), started).await?;
    let follows = !lab.world.servers[old].is_writable().await?;
    reporter.check("the old primary is a standby", follows, format!("{} accepts writes: {}", HOSTS[old], !follows));
    Ok(())
}

fn list_runs(lab: &PostgresServersWithBaton) -> Result<Vec<Value>> {
    serde_json::from_value(lab.cluster.json(&["runs", NAME])?).context("a list of runs")
}

/// Waits for a matching run that is not among the `earlier` ones, and returns its ID.
fn wait_for_new_run(lab: &PostgresServersWithBaton, earlier: &[Value], matches: fn(&Value) -> bool) -> Result<String> {
    let is_new = |run: &Value| earlier.iter().all(|known| known["id"] != run["id"]);
    poll_until(FAILOVER_TIMEOUT, "automatically started run", || {
        let run = list_runs(lab)?.into_iter().find(|run| is_new(run) && matches(run)).context("there is none")?;
        run["id"].as_str().map(str::to_owned).context("the run has no ID")
    })
}

/// Waits until the primary itself reports a synchronous standby, and automatic failover is armed.
async fn wait_until_protected(
    lab: &PostgresServersWithBaton,
    reporter: &mut ScenarioReporter,
    primary: usize,
) -> Result<()> {
    let sql = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'";
    let client = lab.world.servers[primary].client().await?;
    let deadline = Instant::now() + FAILOVER_TIMEOUT;
    let standby: String = loop {
        if let Some(row) = client.query_opt(sql, &[]).await? {
            break row.get(0);
        }
        ensure!(Instant::now() < deadline, "{} has no synchronous standby", HOSTS[primary]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let observed = format!("{standby} confirms the commits of {}", HOSTS[primary]);
    reporter.check("replication is synchronous", standby == HOSTS[1 - primary], observed);

    poll_until(FAILOVER_TIMEOUT, "end of the repairs", || {
        let group = command::group(&lab.cluster, NAME)?;
        ensure!(group["open_run"].is_null(), "{} is open", group["open_run"]["id"]);
        ensure!(group["automatic"]["limited"].is_null(), "automatic failover is disarmed");
        Ok(())
    })
}
