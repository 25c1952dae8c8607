//! The Teradata Data Mover demo scenario:
//!
//! 1. Replication stops and a main component dies, so an operator must accept data loss to fail over.
//!
//! 2. A service is started manually on the old primary, and Baton stops it.
//!
//! 3. A component on the new primary dies, which must not cause a second failover.
//!
//! 4. The original primary becomes primary again (switchback).
//!
//! 5. The repository database, which stores the jobs, dies. Baton fails over automatically.
//!
//! The checks use the client's job history, the rows in both repository databases, and the services' own logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;

use super::{RunOutputVerbosity, ScenarioReporter, command};
use crate::{
    data_mover::{
        DataMoverComponentToKill, DataMoverInstallation, DataMoverJobClient, DataMoverSite, checker,
        client::DataMoverJobHistory,
        installation::{ACCEPT_DATA_LOSS, NAME},
        side::{AGENT, BROKER, COPIES, DAEMON, DSA, PROPERTIES, REST, SYNC},
    },
    horizon::properties,
};

/// Timeout for any expected event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn run_scenario(
    lab: &mut DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    configure_primary(lab, reporter, show).await?;
    let client = lab.start_client()?;
    check_replication(lab, reporter, &client, DataMoverSite::Primary).await?;

    reporter.chapter("Synchronization fails, then the daemon on dm1 dies");
    write_unreplicated_jobs(lab, reporter, &client).await?;
    fail_over_accepting_data_loss(lab, reporter, show, DataMoverComponentToKill::Daemon)?;
    let lost = check_failed_over(lab, reporter, &client, 2).await?;
    check_limited(lab, reporter)?;

    reporter.chapter("The daemon on dm1 is started manually while dm2 is active");
    check_manual_start_is_fenced(lab, reporter, DAEMON).await?;

    reporter.chapter("The daemon on dm2 dies too");
    no_second_failover(lab, reporter, &client).await?;

    switch_back(lab, reporter, show, &client, &lost, 3).await?;
    check_replication(lab, reporter, &client, DataMoverSite::Primary).await?;

    reporter.chapter("Automatic failover is enabled again, and the repository on dm1 dies");
    trigger_automatic_failover(lab, reporter, show, DataMoverComponentToKill::Repository)?;
    check_failed_over(lab, reporter, &client, 4).await?;
    let limited = command::group(&lab.cluster, NAME)?["automatic"]["limited"].clone();
    let observed = format!("by {}: {}", limited["by"], limited["why"]);
    reporter.check("automatic failover is off until the next switchback", limited["by"].is_string(), observed);
    check_no_split_brain(reporter, &client.stop().await?, 4);
    Ok(())
}

/// Kills a Data Mover component on the active primary servers, and waits for the automatic failover.
pub fn trigger_automatic_failover(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    fault: DataMoverComponentToKill,
) -> Result<()> {
    lab.wait_for_standby("ready", "")?;
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.data_mover.inject_fault(DataMoverSite::Primary, fault)?;
    reporter.log(&format!("SIGKILL: {}", fault.description()));
    let run = command::wait_for_automatic_run(&lab.cluster, reporter, show, NAME, before.as_deref(), EVENT_TIMEOUT)?;
    let view = lab.cluster.json(&["show", &run])?;
    reporter.check("a failover started automatically", view["runbook"] == "failover", run);
    Ok(())
}

/// Kills a Data Mover component on the primary while replication is interrupted. Baton must not fail over until an
/// operator accepts the data loss.
fn fail_over_accepting_data_loss(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    fault: DataMoverComponentToKill,
) -> Result<()> {
    let reason = lab.wait_for_standby("not_ready", "while the primary was up")?;
    reporter.log(&format!("baton status: the secondary repository is not ready: {reason}"));
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.data_mover.inject_fault(DataMoverSite::Primary, fault)?;
    reporter.log(&format!("SIGKILL: {}", fault.description()));
    let alert = lab.wait_for_missed_failover("not ready")?;
    reporter.check("no automatic failover, and an alert", command::newest_run(&lab.cluster, NAME)? == before, alert);
    let arguments = ["failover", NAME, ACCEPT_DATA_LOSS, "--reason", "the last jobs can be submitted again"];
    command::run(&lab.cluster, reporter, show, &arguments).map(drop)
}

/// Checks that `baton status` shows the "limited" alert, which means that the group will not fail over again
/// automatically.
fn check_limited(lab: &DataMoverInstallation, reporter: &mut ScenarioReporter) -> Result<()> {
    let output = command::run_and_print(&lab.cluster, reporter, RunOutputVerbosity::Quiet, &["status", NAME])?;
    let lines: Vec<&str> = output.lines().filter(|line| line.starts_with('!')).collect();
    lines.iter().for_each(|line| reporter.log(&format!("  {line}")));
    let is_limited = lines.iter().any(|line| line.contains("limited"));
    reporter.check("the group is limited", is_limited, format!("{} alerts in status", lines.len()));
    Ok(())
}

/// Manually starts a service on the old primary, and checks that the local Baton agent stops it.
async fn check_manual_start_is_fenced(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    service: &str,
) -> Result<()> {
    let effects_before = lab.data_mover.effects()?.len();
    reporter.log(&format!("# service {service} start, on dm1"));
    lab.data_mover.start_service("dm1", service).await?;
    let started = Instant::now();
    wait_for_service_stop(lab, "dm1", service)?;
    let took = started.elapsed();
    let effects = lab.data_mover.effects()?.split_off(effects_before);
    let verbs: Vec<&str> = effects
        .iter()
        .filter(|(machine, name, _)| machine == "dm1" && name == service)
        .map(|entry| entry.2.as_str())
        .collect();
    reporter.check(
        "the local agent stops the service",
        verbs.first() == Some(&"start"),
        format!("{}, {:.1} s after its start", verbs.join(", "), took.as_secs_f32()),
    );
    let alert = poll_until(EVENT_TIMEOUT, "alert", || {
        let group = command::group(&lab.cluster, NAME)?;
        let mut alerts = group["alerts"].as_array().into_iter().flatten();
        alerts.rfind(|alert| alert["host"] == "dm1").cloned().context("no alert for dm1")
    })?;
    reporter.check("the agent raises an alert", true, alert["what"].as_str().unwrap_or_default());
    check_side_stopped(lab, reporter, DataMoverSite::Primary);
    Ok(())
}

/// Checks that after one automatic failover, no second one happens until the group has switched back, however long an
/// outage lasts. Then restarts the failed service, as an operator would.
async fn no_second_failover(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    client: &DataMoverJobClient,
) -> Result<()> {
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.data_mover.inject_fault(DataMoverSite::Secondary, DataMoverComponentToKill::Daemon)?;
    // Give Baton time to start a second failover, which it must not do. Refusing 400 jobs takes several times longer
    // than Baton needed to start the first one.
    client.wait_for_refusals(400, EVENT_TIMEOUT).await?;
    let after = command::newest_run(&lab.cluster, NAME)?;
    reporter.check(
        "no second failover",
        before == after,
        format!("the newest run is still {}", after.unwrap_or_default()),
    );
    check_side_stopped(lab, reporter, DataMoverSite::Primary);
    check_limited(lab, reporter)?;
    reporter.log(&format!("# service {DAEMON} start, on dm2"));
    lab.data_mover.fleet.service("dm2", DAEMON, "start").await?;
    let served = client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await?;
    reporter.check("clients are served by dm2 again", served.epoch == 2, "5 jobs acknowledged");
    Ok(())
}

/// Starts the services on both Data Mover sites, then runs the `configure` runbook and checks that only the primary
/// site stays active.
pub async fn configure_primary(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    reporter.chapter("Initial configuration: the primary servers are active and the secondary servers are stopped");
    for side in DataMoverSite::BOTH {
        lab.data_mover.start(side).await?;
    }
    reporter.log(&format!("before: {}", lab.data_mover.running().join(", ")));
    let effects_before = lab.data_mover.effects()?.len();
    command::run(&lab.cluster, reporter, show, &["run", NAME, "configure", "--reason", "the lab's first day"])?;
    let effects = lab.data_mover.effects()?.split_off(effects_before);
    check_active_side(lab, reporter, DataMoverSite::Primary, 1).await?;
    let restarted = |service: &str| {
        let verbs: Vec<&str> = effects
            .iter()
            .filter(|(machine, name, _)| machine == "dm1" && name == service)
            .map(|(.., verb)| verb.as_str())
            .collect();
        verbs == ["stop", "start"]
    };
    let all = [BROKER, DSA, DAEMON, REST].into_iter().all(restarted);
    reporter.check("the services on dm1 were restarted", all, "according to the service journals");
    // Expect only the REST service to start after the others. The synchronization service is not in the list, because
    // it was already running on the primary.
    check_start_order(reporter, &effects, &[REST]);
    check_sync_service(lab, reporter, Some(DataMoverSite::Primary));
    lab.arm()
}

/// Checks the start order on the primary Data Mover servers: ActiveMQ first, then the services that connect to it in
/// any order, then the services in `last`.
fn check_start_order(reporter: &mut ScenarioReporter, effects: &[(String, String, String)], last: &[&str]) {
    let order = start_order(effects, DataMoverSite::Primary);
    let observed: Vec<&str> = order.iter().map(String::as_str).collect();
    let between = observed.strip_prefix([BROKER].as_slice()).and_then(|rest| rest.strip_suffix(last));
    let between: BTreeSet<&str> = between.into_iter().flatten().copied().collect();
    reporter.check("started in order", between == BTreeSet::from([DSA, AGENT, DAEMON]), observed.join(", "));
}

/// Returns the services that were started on the primary or secondary servers, in order. A service on several machines
/// is listed once.
fn start_order(effects: &[(String, String, String)], side: DataMoverSite) -> Vec<String> {
    let mut order: Vec<String> = Vec::new();
    for (machine, service, verb) in effects {
        if verb == "start" && side.machines().contains(&machine.as_str()) && !order.contains(service) {
            order.push(service.clone());
        }
    }
    order
}

/// Checks that only the given Data Mover site is active, using its settings, processes and health endpoints.
async fn check_active_side(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    side: DataMoverSite,
    epoch: u64,
) -> Result<()> {
    let of = |side| -> Result<(Option<String>, Option<String>)> {
        let text = lab.data_mover.properties(side)?;
        Ok((properties::value(&text, "cluster.mode"), properties::value(&text, "cluster.epoch")))
    };
    let (mode, written) = of(side)?;
    let ok = mode.as_deref() == Some("active") && written == Some(epoch.to_string());
    reporter.check(
        &format!("{} is configured as active", side.server()),
        ok,
        format!(
            "{PROPERTIES}: mode {}, epoch {}",
            mode.as_deref().unwrap_or("none"),
            written.as_deref().unwrap_or("none")
        ),
    );
    let running = lab.data_mover.running_on(side);
    let needed = [BROKER, DSA, DAEMON, REST].map(|service| format!("{}/{service}", side.server()));
    let agents = side.agents().map(|machine| format!("{machine}/{AGENT}"));
    let missing: Vec<&String> = needed.iter().chain(&agents).filter(|name| !running.contains(name)).collect();
    reporter.check(&format!("all services run on the {} servers", side.name()), missing.is_empty(), running.join(", "));
    check_side_stopped(lab, reporter, side.other());
    let group = command::group(&lab.cluster, NAME)?;
    reporter.check(
        "primary and epoch",
        group["primary"] == side.name() && group["epoch"] == epoch,
        format!("{} in epoch {}", group["primary"], group["epoch"]),
    );
    Ok(())
}

/// Checks that no Data Mover service runs on the given site.
pub fn check_side_stopped(lab: &DataMoverInstallation, reporter: &mut ScenarioReporter, side: DataMoverSite) {
    let running = lab.data_mover.running_on(side);
    let observed = if running.is_empty() { "no process".to_owned() } else { running.join(", ") };
    reporter.check(&format!("no services run on the {} servers", side.name()), running.is_empty(), observed);
}

fn check_sync_service(lab: &DataMoverInstallation, reporter: &mut ScenarioReporter, from: Option<DataMoverSite>) {
    let on: Vec<&str> = DataMoverSite::BOTH
        .iter()
        .map(|side| side.server())
        .filter(|server| lab.data_mover.fleet.is_running(server, SYNC))
        .collect();
    let expected: Vec<&str> = from.iter().map(|side| side.server()).collect();
    let observed =
        if on.is_empty() { "dmsync is not running".to_owned() } else { format!("dmsync runs on {}", on.join(", ")) };
    reporter.check(
        if from.is_some() { "synchronization is on" } else { "synchronization is off" },
        on == expected,
        observed,
    );
}

/// Checks that a job that was just accepted arrives in the other repository.
pub async fn check_replication(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    client: &DataMoverJobClient,
    from: DataMoverSite,
) -> Result<()> {
    let fresh = client.wait_for_accepted_jobs(from.server(), 10, EVENT_TIMEOUT).await?;
    let mut arrived = false;
    for _ in 0..200 {
        arrived = lab.data_mover.repository(from.other()).jobs().await?.contains_key(&fresh.number);
        if arrived {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    reporter.check(
        "a new job is replicated to the other repository",
        arrived,
        format!("job {}, from {} to {}", fresh.number, from.server(), from.other().server()),
    );
    Ok(())
}

/// Interrupts replication and lets the primary server `dm1` accept jobs that the secondary does not receive. A failover
/// loses these jobs.
pub async fn write_unreplicated_jobs(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    client: &DataMoverJobClient,
) -> Result<()> {
    lab.data_mover.cut_replication().await?;
    client.wait_for_accepted_jobs(DataMoverSite::Primary.server(), 10, EVENT_TIMEOUT).await?;
    let waiting = lab.data_mover.count_unreplicated_jobs().await?;
    reporter.check("jobs are pending synchronization", waiting >= 10, format!("{waiting} on dm1"));
    Ok(())
}

/// Checks that only the secondary Data Mover servers are active and that they serve clients. Returns the jobs that the
/// old primary accepted and the secondary does not have.
pub async fn check_failed_over(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    client: &DataMoverJobClient,
    epoch: u64,
) -> Result<BTreeSet<i64>> {
    let side = DataMoverSite::Secondary;
    check_active_side(lab, reporter, side, epoch).await?;
    check_sync_service(lab, reporter, None);
    let first = client.wait_for_accepted_jobs(side.server(), 10, EVENT_TIMEOUT).await?;
    let record = client.record();
    reporter.check("clients are served by dm2", first.epoch == epoch as i64, "10 jobs acknowledged");
    let outage =
        checker::outage(&record.acknowledged, epoch as i64).context("no acknowledged jobs on one of the two sides")?;
    reporter.outage("failover to dm2", outage);
    check_no_split_brain(reporter, &record, epoch);
    let key = lab.data_mover.repository(side).add_event("failed over").await;
    let observed = key.as_ref().map_or_else(|error| format!("{error:#}"), |key| format!("key {key}"));
    reporter.check("the first insert with a serial key succeeds on dm2", key.is_ok(), observed);
    no_synchronization_alert(lab, reporter)?;
    let retention = checker::check_durability(&record.acknowledged, &lab.data_mover.repository(side).jobs().await?);
    let earlier = record.acknowledged.iter().filter(|entry| entry.epoch == epoch as i64 - 1);
    let lost: BTreeSet<i64> =
        earlier.map(|entry| entry.number).filter(|number| retention.missing.contains(number)).collect();
    // Check that the jobs that reached the secondary are unchanged. Missing jobs are only reported as lost, and do not
    // fail the check, because they had not been replicated before the failover.
    reporter.check(
        "the jobs on dm2 match their acknowledged contents",
        retention.altered.is_empty() && retention.present > 0,
        format!(
            "{} jobs present; {} lost, acknowledged by dm1 but not yet synchronized",
            retention.present,
            lost.len()
        ),
    );
    Ok(lost)
}

/// Checks that Baton raises no alert about stopped repository synchronization. The vendor's procedure deliberately
/// leaves synchronization off after a failover.
fn no_synchronization_alert(lab: &DataMoverInstallation, reporter: &mut ScenarioReporter) -> Result<()> {
    poll_until(EVENT_TIMEOUT, "failed probe of sync on dm2", || {
        let group = command::group(&lab.cluster, NAME)?;
        let mut components = group["components"].as_array().into_iter().flatten();
        let has_failed = components
            .any(|entry| entry["component"] == "sync" && entry["host"] == "dm2" && entry["health"] == "failed");
        ensure!(has_failed, "{}", group["components"]);
        Ok(())
    })?;
    let is_false = |key: &String| ["/sync", "/replication", "/standby", "/drift"].iter().any(|part| key.contains(part));
    let alerts: Vec<String> = lab.alerts()?.into_keys().collect();
    reporter.check("no alert about synchronization", !alerts.iter().any(is_false), alerts.join(", "));
    Ok(())
}

/// Checks from the client's job history that the primary and the secondary were never active at the same time.
pub fn check_no_split_brain(reporter: &mut ScenarioReporter, record: &DataMoverJobHistory, epochs: u64) {
    let verdict = checker::check_single_active_side(&record.acknowledged);
    let last = verdict.active_periods.iter().map(|period| period.epoch).max();
    reporter.check(
        "only one side was active at a time, according to the client",
        verdict.violations.is_empty() && last == Some(epochs as i64),
        verdict.summary(),
    );
}

/// Switches back to the primary, and checks that everything is in its original state. `lost` lists the jobs that the
/// failover lost.
pub async fn switch_back(
    lab: &DataMoverInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    client: &DataMoverJobClient,
    lost: &BTreeSet<i64>,
    epoch: u64,
) -> Result<()> {
    reporter.chapter("Switchback: the repository is copied and compared, then the primary role moves");
    lab.data_mover.restore_replication().await?;
    let effects_before = lab.data_mover.effects()?.len();
    command::run(&lab.cluster, reporter, show, &["run", NAME, "switchback", "--reason", "dm1 is repaired"])?;
    check_active_side(lab, reporter, DataMoverSite::Primary, epoch).await?;
    check_sync_service(lab, reporter, Some(DataMoverSite::Primary));
    let effects = lab.data_mover.effects()?.split_off(effects_before);
    check_start_order(reporter, &effects, &[REST, SYNC]);
    client.wait_for_accepted_jobs(DataMoverSite::Primary.server(), 10, EVENT_TIMEOUT).await?;
    let record = client.record();
    let outage =
        checker::outage(&record.acknowledged, epoch as i64).context("no acknowledged jobs on one of the two sides")?;
    reporter.outage("switchback to dm1", outage);
    let (primary_jobs, secondary_jobs) = (
        lab.data_mover.repository(DataMoverSite::Primary).jobs().await?,
        lab.data_mover.repository(DataMoverSite::Secondary).jobs().await?,
    );
    // The jobs that were accepted before the switchback must be identical in the primary and secondary repositories.
    let earlier = |jobs: &BTreeMap<i64, _>| -> BTreeMap<i64, _> {
        jobs.iter()
            .filter(|(_, job): &(_, &crate::data_mover::repository::RepositoryJobRow)| job.epoch < epoch as i64)
            .map(|(number, job)| (*number, job.clone()))
            .collect()
    };
    let (ours, theirs) = (earlier(&primary_jobs), earlier(&secondary_jobs));
    reporter.check(
        "both repositories contain the same jobs",
        ours == theirs && !ours.is_empty(),
        format!("{} jobs of earlier epochs on dm1, {} on dm2", ours.len(), theirs.len()),
    );
    let retention = checker::check_durability(&record.acknowledged, &primary_jobs);
    let more: BTreeSet<i64> = retention.missing.difference(lost).copied().collect();
    reporter.check(
        "the switchback lost no jobs",
        more.is_empty() && retention.altered.is_empty(),
        format!(
            "{} jobs present; {} missing, lost in the earlier failover",
            retention.present,
            retention.missing.len()
        ),
    );
    let epoch_before = epoch - 1;
    let copy = lab.data_mover.fleet.machine("dm1").path(COPIES).join(format!("{epoch_before}-kept.dump"));
    let printed = Command::new(lab.programs().postgres_binary("pg_restore"))
        .args(["--data-only", "--table=job", "--file=-"])
        .arg(&copy)
        .output()
        .context("run pg_restore")?;
    let text = String::from_utf8_lossy(&printed.stdout).into_owned();
    let in_dump: BTreeSet<i64> = text.lines().filter_map(|line| line.split('\t').next()?.parse().ok()).collect();
    let of_dm1 =
        |number: &&i64| record.acknowledged.iter().any(|entry| entry.number == **number && entry.host == "dm1");
    let gone: Vec<&i64> = lost.iter().filter(of_dm1).filter(|number| !in_dump.contains(number)).collect();
    reporter.check(
        "the jobs lost in the failover are saved in a dump file",
        printed.status.success() && gone.is_empty() && !in_dump.is_empty(),
        format!("{}: {} jobs, {} lost jobs not in the dump", copy.display(), in_dump.len(), gone.len()),
    );
    Ok(())
}

/// Waits until a service has stopped.
pub fn wait_for_service_stop(lab: &DataMoverInstallation, machine: &str, service: &str) -> Result<()> {
    poll_until(EVENT_TIMEOUT, "stop of the service", || {
        ensure!(!lab.data_mover.fleet.is_running(machine, service), "{machine}/{service} is still running");
        Ok(())
    })
}
