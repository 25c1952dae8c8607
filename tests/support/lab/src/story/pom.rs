//! The Avaya POM demo scenario. POM's database switches over to the other server in its data centre and back, including
//! the steps that the vendor documents as manual. The checks use the SQL Server simulator's state, the POM services'
//! start and stop logs, and a client's acknowledged writes.

use std::time::Duration;

use anyhow::Result;

use super::{
    RunOutputVerbosity, ScenarioReporter,
    command::{check_refused, group, newest_run, plan, run, run_and_print},
};
use crate::{
    machine::{AvailabilityMonitor, ServiceEventLogEntry},
    pom::{AVAILABILITY_GROUP, AvayaPomLab, DATABASE, GROUP, POM_SERVERS, PORT, SERVERS, SERVICE},
    sqlserver::{self, SqlServerWriter},
};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW_OVERRIDE: &str = "window=the night shift agreed";

pub async fn run_scenario(
    pom: &mut AvayaPomLab,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    let writer = pom.start_writer();
    let availability_monitor = AvailabilityMonitor::start(pom.fleet.machine(POM_SERVERS[0].0).at(PORT));
    reporter.chapter("POM is running, with its database on pomdb1");
    writer.wait_for_writes(20, EVENT_TIMEOUT).await?;
    check_health(pom, reporter).await?;
    check_primary(pom, reporter, 0, 1)?;

    reporter.chapter("Two refused switchovers: outside the maintenance window, and to the other data centre");
    let reason = ["--reason", "patching pomdb1", "--yes"];
    let to_db2 = [["switchover", GROUP, "--to", "db2"].as_slice(), &reason].concat();
    let closed = ["window maintenance", "opens next at"];
    check_refused(&pom.cluster, reporter, &to_db2, "BTN-0105", &closed)?;
    let to_db3 = [["switchover", GROUP, "--to", "db3"].as_slice(), &reason, &["--override", WINDOW_OVERRIDE]].concat();
    check_refused(&pom.cluster, reporter, &to_db3, "BTN-0133", &["db3 is in west", "db1 in east"])?;

    reporter.chapter("A dry run of the switchover on every host");
    let output = plan(
        &pom.cluster,
        reporter,
        show,
        &["plan", GROUP, "switchover", "--to", "db2", "--override", WINDOW_OVERRIDE],
    )?;
    let would = output.lines().filter(|line| line.contains('±')).count();
    reporter.check("the dry run lists changes", would > 0, format!("{would} pending changes listed, none applied"));
    let before = effects(pom)?;

    reporter.chapter("Switchover with the maintenance window overridden");
    let seen = before.len();
    let started = availability_monitor.wait_for_response(EVENT_TIMEOUT).await?;
    run(
        &pom.cluster,
        reporter,
        show,
        &["switchover", GROUP, "--to", "db2", "--reason", "patching pomdb1", "--override", WINDOW_OVERRIDE],
    )?;
    check_primary(pom, reporter, 1, 2)?;
    check_order(pom, reporter, seen, 1)?;
    check_health(pom, reporter).await?;
    availability_monitor.wait_for_response(EVENT_TIMEOUT).await?;
    reporter.outage("switchover to db2", availability_monitor.outage(started));
    check_no_data_loss(pom, reporter, &writer, 1).await?;

    reporter.chapter("As the vendor documents, data movement is paused on the previous primary");
    check_limited(pom, reporter, show)?;
    let back = ["switchover", GROUP, "--to", "db1", "--reason", "home again", "--override", WINDOW_OVERRIDE, "--yes"];
    check_refused(&pom.cluster, reporter, &back, "BTN-0133", &["data movement paused on pomdb1"])?;

    reporter.chapter("Data movement resumes only in the maintenance window, while POM is stopped");
    let resume = ["run", GROUP, "resume-data-movement", "-i", "member=db1", "--reason", "patched"];
    let by_day = [resume.as_slice(), &["--yes"]].concat();
    check_refused(&pom.cluster, reporter, &by_day, "BTN-0105", &closed)?;
    check_resume_refused_while_running(
        pom,
        reporter,
        &[resume.as_slice(), &["--override", WINDOW_OVERRIDE, "--yes"]].concat(),
    )?;
    run(&pom.cluster, reporter, show, &["run", GROUP, "stop", "--reason", "for data movement"])?;
    check_stopped(pom, reporter);
    run(&pom.cluster, reporter, show, &[resume.as_slice(), &["--override", WINDOW_OVERRIDE]].concat())?;
    check_synchronized(pom, reporter)?;
    check_no_limits(pom, reporter)?;
    check_health(pom, reporter).await?;

    reporter.chapter("Switchback in a single outage, with data movement resumed while POM is stopped");
    let home = [
        "switchover",
        GROUP,
        "--to",
        "db1",
        "-i",
        "resume=true",
        "--reason",
        "home again",
        "--override",
        WINDOW_OVERRIDE,
    ];
    let started = availability_monitor.wait_for_response(EVENT_TIMEOUT).await?;
    run(&pom.cluster, reporter, show, &home)?;
    availability_monitor.wait_for_response(EVENT_TIMEOUT).await?;
    reporter.outage("switchback, with data movement resumed", availability_monitor.outage(started));
    check_primary(pom, reporter, 0, 3)?;
    check_no_data_loss(pom, reporter, &writer, 0).await?;

    reporter.chapter("An operator stops and starts POM");
    run(&pom.cluster, reporter, show, &["run", GROUP, "stop", "--reason", "for maintenance"])?;
    check_stopped(pom, reporter);
    run(&pom.cluster, reporter, show, &["run", GROUP, "start", "--reason", "all is done"])?;

    reporter.chapter("The initial state is restored");
    check_health(pom, reporter).await?;
    check_primary(pom, reporter, 0, 3)?;
    check_synchronized(pom, reporter)?;
    check_no_limits(pom, reporter)?;
    check_no_data_loss(pom, reporter, &writer, 0).await?;
    check_never_forced(pom, reporter);
    writer.stop().await;
    Ok(())
}

/// Checks that both the SQL Server simulator and `baton status` report the expected primary.
fn check_primary(pom: &AvayaPomLab, reporter: &mut ScenarioReporter, server: usize, epoch: u64) -> Result<()> {
    let primaries = pom.instances.control().primaries(AVAILABILITY_GROUP)?;
    reporter.check("primary according to SQL Server", primaries == [SERVERS[server].1], primaries.join(", "));
    let view = group(&pom.cluster, GROUP)?;
    let ok = view["primary"] == format!("db{}", server + 1) && view["epoch"] == epoch;
    reporter.check("primary according to Baton", ok, format!("{} in epoch {}", view["primary"], view["epoch"]));
    Ok(())
}

/// Checks the health endpoint of every POM server.
async fn check_health(pom: &AvayaPomLab, reporter: &mut ScenarioReporter) -> Result<()> {
    for (machine, _) in POM_SERVERS {
        let seen = pom.fleet.wait_until_healthy(machine, PORT, EVENT_TIMEOUT).await;
        reporter.check(machine, seen.is_ok(), seen.unwrap_or_else(|error| format!("{error:#}")));
    }
    Ok(())
}

fn check_stopped(pom: &AvayaPomLab, reporter: &mut ScenarioReporter) {
    let running: Vec<&str> =
        POM_SERVERS.iter().map(|server| server.0).filter(|machine| pom.fleet.is_running(machine, SERVICE)).collect();
    let seen = if running.is_empty() { "on all three servers".to_owned() } else { format!("runs on {running:?}") };
    reporter.check("POM is stopped", running.is_empty(), seen);
}

/// Returns the starts and stops of the POM service on all POM servers, read from the servers' own logs and sorted by
/// time.
pub fn effects(pom: &AvayaPomLab) -> Result<Vec<(String, ServiceEventLogEntry)>> {
    let mut all = Vec::new();
    for (machine, _) in POM_SERVERS {
        all.extend(pom.fleet.effects(machine)?.into_iter().map(|effect| (machine.to_owned(), effect)));
    }
    all.sort_by(|entry, other| entry.1.at.cmp(&other.1.at));
    Ok(all)
}

/// Returns the time of a service log entry, in Unix milliseconds.
pub fn milliseconds(effect: &ServiceEventLogEntry) -> i64 {
    effect.at.parse::<jiff::Timestamp>().map_or(0, |at| at.as_millisecond())
}

/// Checks the switchover's order, using the service logs and the requests to SQL Server. All POM servers must stop,
/// then the database must fail over, then the primary POM server must start, and then the others. `seen` is the number
/// of log entries from before the switchover.
fn check_order(pom: &AvayaPomLab, reporter: &mut ScenarioReporter, seen: usize, server: usize) -> Result<()> {
    let effects: Vec<(String, ServiceEventLogEntry)> = effects(pom)?.into_iter().skip(seen).collect();
    let times = |verb: &str, primary: Option<bool>| -> Vec<i64> {
        let wanted = |machine: &str| primary.is_none_or(|primary| primary == (machine == POM_SERVERS[0].0));
        effects
            .iter()
            .filter(|(at, entry)| entry.verb == verb && wanted(at))
            .map(|(_, entry)| milliseconds(entry))
            .collect()
    };
    let moved: Vec<i64> = pom
        .instances
        .requests_containing(SERVERS[server].1, "availability group [pom] failover")
        .iter()
        .map(|entry| entry.at)
        .collect();
    let (stops, first, others) = (times("stop", None), times("start", Some(true)), times("start", Some(false)));
    let (last_stop, last_move) = (stops.iter().max().copied(), moved.iter().max().copied());
    let ok = (stops.len(), first.len(), others.len(), moved.len()) == (3, 1, 2, 1)
        && last_stop < last_move
        && last_move < first.first().copied()
        && others.iter().all(|other| first.first() < Some(other));
    let counts = format!("{} stops, {} FAILOVER, {} + {} starts", stops.len(), moved.len(), first.len(), others.len());
    reporter.check("order: stop all POM servers, fail over, start the primary, start the auxiliaries", ok, counts);
    Ok(())
}

/// Checks that every acknowledged write is on the primary.
async fn check_no_data_loss(
    pom: &AvayaPomLab,
    reporter: &mut ScenarioReporter,
    writer: &SqlServerWriter,
    server: usize,
) -> Result<()> {
    writer.wait_for_writes(10, EVENT_TIMEOUT).await?;
    let acknowledged = writer.record().acknowledged;
    let hardened = sqlserver::writer::hardened(pom.instances.control(), SERVERS[server].1, DATABASE)?;
    let lost = acknowledged.difference(&hardened).count();
    reporter.check("no writes lost", lost == 0, format!("{} acknowledged writes, {lost} missing", acknowledged.len()));
    Ok(())
}

fn check_limited(pom: &AvayaPomLab, reporter: &mut ScenarioReporter, show: RunOutputVerbosity) -> Result<()> {
    let output = run_and_print(&pom.cluster, reporter, show, &["status", GROUP])?;
    let line = output.lines().find(|line| line.contains("limited: data movement paused on pomdb1"));
    reporter.check("baton status", line.is_some(), line.unwrap_or(&output).trim());
    Ok(())
}

fn check_no_limits(pom: &AvayaPomLab, reporter: &mut ScenarioReporter) -> Result<()> {
    let limits = group(&pom.cluster, GROUP)?["limits"].clone();
    let none = limits.as_array().is_some_and(Vec::is_empty);
    reporter.check("no limits", none, if none { "the role may move again".to_owned() } else { limits.to_string() });
    Ok(())
}

/// Checks that Baton refuses to resume data movement while Avaya POM is running. Baton must check every POM server,
/// start no run and change nothing.
fn check_resume_refused_while_running(
    pom: &AvayaPomLab,
    reporter: &mut ScenarioReporter,
    arguments: &[&str],
) -> Result<()> {
    let state = || -> Result<(Option<String>, usize, usize)> {
        let resumes = pom.instances.requests_containing(SERVERS[0].1, "set hadr resume").len();
        Ok((newest_run(&pom.cluster, GROUP)?, resumes, effects(pom)?.len()))
    };
    let before = state()?;
    let expected = ["POM is stopped on every POM server", "pom1", "pom2", "pom3", "baton run pom stop"];
    check_refused(&pom.cluster, reporter, arguments, "BTN-0106", &expected)?;
    let same = state()? == before;
    reporter.check(
        "the refused request changed nothing",
        same,
        "no run started, data movement not resumed, POM unchanged",
    );
    Ok(())
}

/// Checks in the simulator's state that both replicas in the local data centre are synchronized.
fn check_synchronized(pom: &AvayaPomLab, reporter: &mut ScenarioReporter) -> Result<()> {
    let world = pom.instances.control().world()?;
    let mut paused = Vec::new();
    for (machine, instance, _) in SERVERS {
        let hadr = world.database(instance, DATABASE).and_then(|database| database.hadr.as_ref());
        if hadr.is_none_or(|hadr| hadr.suspended.is_some()) {
            paused.push(machine);
        }
    }
    let ready = |instance: &str| world.groups[AVAILABILITY_GROUP].store.is_ready(instance, DATABASE);
    let unsynchronized: Vec<&str> =
        SERVERS[..2].iter().filter(|server| !ready(server.1)).map(|server| server.0).collect();
    let ok = paused.is_empty() && unsynchronized.is_empty();
    let seen = if ok {
        "data movement is active on all replicas".to_owned()
    } else {
        format!("paused: {paused:?}, not synchronized: {unsynchronized:?}")
    };
    reporter.check("synchronized", ok, seen);
    Ok(())
}

fn check_never_forced(pom: &AvayaPomLab, reporter: &mut ScenarioReporter) {
    let forced: usize =
        SERVERS.iter().map(|server| pom.instances.requests_containing(server.1, "force_failover").len()).sum();
    reporter.check("FORCE was never sent", forced == 0, format!("{forced} times"));
}
