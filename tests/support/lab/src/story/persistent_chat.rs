//! The Lync Persistent Chat demo scenario. The primary data centre dies before its last log backups have been copied,
//! the backup data centre takes over, and the chat pool then fails back. The checks use the SQL Server simulator's
//! state, the fake PowerShell's call log and the client's acknowledged writes.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{RunOutputVerbosity, RunSummary, ScenarioReporter, command};
use crate::{
    persistent_chat::{
        ACCEPT_DATA_LOSS, CHAT_PORT, COMPLIANCE, DATABASE, GROUP, PersistentChatLab, PersistentChatSite,
        log_backups::is_unbroken_chain,
    },
    sqlserver::{SqlServerWriter, control::LogShippingJobType},
    story::command::PRIMARY_IS_OFF,
};

const EVENT_TIMEOUT: Duration = Duration::from_secs(90);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The test client's writes at the time when the primary data centre failed.
struct WritesBeforeCrash {
    /// The numbers of the rows that were acknowledged before the last log backup began, and that the backups must
    /// therefore contain.
    covered: BTreeSet<i64>,
    acknowledged: BTreeSet<i64>,
    last: i64,
}

pub async fn run_scenario(
    chat: &mut PersistentChatLab,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    let (dead, new) = (PersistentChatSite::Atlanta, PersistentChatSite::Dallas);
    reporter.chapter("Users chat, and log shipping replicates their messages to Dallas");
    let writer = SqlServerWriter::start(vec![chat.endpoint(dead)], WRITE_INTERVAL);
    writer.wait_for_writes(20, EVENT_TIMEOUT).await?;
    check_log_shipping(chat, reporter, dead, new, &writer).await?;
    check_initial_state(chat, reporter, 1)?;

    reporter.chapter(
        "Five uncopied log backups with shuffled names and dates are on the share; then Atlanta's database server dies",
    );
    let mut reader = chat.endpoint(new).connect().await?;
    let applied_before = chat.restore_history(new, DATABASE)?.len();
    let (five, covered) = chat.take_five_uncopied_backups(&writer).await?;
    writer.wait_for_writes(3, EVENT_TIMEOUT).await?;
    let died = chat.crash(&[dead.database()])?;
    let record = writer.stop().await;
    let served = record.ack_times.last().copied().context("no write was acknowledged")?;
    let last = record.acknowledged.iter().chain(&record.unknown).max().copied().unwrap_or_default();
    let before = WritesBeforeCrash { covered, acknowledged: record.acknowledged, last };
    reporter.log(&format!(
        "{}: {died} processes died; {} rows were acknowledged",
        dead.database(),
        before.acknowledged.len()
    ));

    reporter.chapter(
        "Two failover attempts: with an active server from the wrong site, and while Atlanta's chat \
         services still respond",
    );
    let wrong = format!("active_servers={},{}", new.chat()[0], dead.chat()[0]);
    let reason = [ACCEPT_DATA_LOSS, PRIMARY_IS_OFF, "--reason", "Atlanta is lost"];
    let arguments = [["failover", GROUP, "--yes", "-i", &wrong].as_slice(), &reason].concat();
    check_refused(chat, reporter, &arguments, "BTN-0139", &["in dallas, where", &new.chat()[0], &new.chat()[1]])?;
    let changes = chat.topology().changes().len();
    let run = start_run(chat, reporter, &[["failover", GROUP].as_slice(), &reason].concat())?;
    let view = follow(chat, reporter, show, &run)?;
    let answers = view["phase"] == "halted"
        && first_failure(&view).contains(&chat.fleet.machine(&dead.chat()[0]).at(CHAT_PORT).to_string());
    reporter.check("the failover halts while a chat service still responds", answers, first_failure(&view));
    let untouched = chat.restore_history(new, DATABASE)?.len() == applied_before
        && chat.shipped_to(new)?.is_some()
        && chat.topology().changes().len() == changes;
    reporter.check("the halted failover changed nothing", untouched, "log shipping, mgc and the pool are unchanged");
    chat.cluster.json(&["abort", &run, "--reason", "Atlanta's services answer"])?;
    record_run(chat, reporter, &run)?;

    reporter.chapter("Atlanta is completely down, and one of the five log backups is missing");
    let [entry, two] = dead.chat();
    let died = chat.crash(&[entry, two])?;
    reporter.log(&format!("{died} more processes died"));
    let lost = five[2].clone();
    // Simulate a missing backup by moving its file off the share. Renaming is not enough, because Baton identifies
    // backups by their headers.
    let moved_path = chat.fleet.directory().join("mislaid");
    fs::rename(&lost, &moved_path)?;
    let run = start_run(chat, reporter, &[["failover", GROUP].as_slice(), &reason].concat())?;
    let mut ended = BTreeSet::new();
    let view = continue_following(chat, reporter, show, &run, &mut ended)?;
    let message = first_failure(&view);
    let named = message.contains("BTN-0668")
        && message.contains("LSN")
        && five[1].file_name().is_some_and(|name| message.contains(&*name.to_string_lossy()));
    reporter.check(
        "a missing log backup halts the run, and the error names the LSNs and files",
        view["phase"] == "halted" && named,
        message,
    );
    let restored = chat.restore_history(new, DATABASE)?.len() - applied_before;
    reporter.check("the run halts before any restore", restored == 0, format!("{restored} restores in Dallas' msdb"));

    reporter.chapter("The missing log backup is found, and the run is retried");
    fs::rename(
        &moved_path,
        chat.copy_destination(new).join(lost.file_name().context("the log backup path has no file name")?),
    )?;
    reporter.log(&format!("$ baton retry {run}"));
    chat.cluster.json(&["retry", &run, "--reason", "the file was found"])?;
    follow_to_success(chat, reporter, show, &run, &mut ended)?;
    chat.health(&new.chat()[0]).await?;
    reporter.outage("failover to dallas, including two halts and their checks", served.elapsed());
    let logs = chat.restore_history(new, DATABASE)?.split_off(applied_before);
    reporter.check(
        "the five log backups were restored once each, in LSN order",
        logs.len() == 5 && logs.iter().all(|log| log.kind == 'L') && is_unbroken_chain(&logs),
        format!("{} restores in Dallas' msdb, LSN {} to {}", logs.len(), logs[0].first, logs[logs.len() - 1].last),
    );
    let sent = chat.instances.requests_containing(&new.instance(), "RESTORE LOG").len();
    reporter.check("no additional RESTORE LOG was sent", sent == 5, format!("{sent} statements"));
    let ended = reader.rows("SELECT 1 AS one").await.is_err();
    reporter.check("connections to mgc were closed", ended, "the reader's session is gone");
    let missing: BTreeSet<i64> = before.acknowledged.difference(&chat.rows(new)?).copied().collect();
    let retained = before.covered.difference(&chat.rows(new)?).count() == 0;
    reporter.check(
        "all rows covered by a log backup are present",
        retained,
        format!("{} rows; {} acknowledged after the last log backup are lost", before.covered.len(), missing.len()),
    );
    check_compliance_untouched(chat, reporter, new)?;
    check_pool(chat, reporter, "FailedOver", new)?;
    check_primary(chat, reporter, new, 2)?;
    check_chat_servers(chat, reporter, new).await?;

    reporter.chapter("Users chat in Dallas");
    // Write at a fifth of the usual rate. The client keeps writing during the failback, and the failback's final log
    // backup has to complete in the pause between two writes.
    let writer = SqlServerWriter::start_after(vec![chat.endpoint(new)], WRITE_INTERVAL * 5, before.last);
    writer.wait_for_writes(20, EVENT_TIMEOUT).await?;
    reporter.check("new writes go to Dallas", true, "20 more were acknowledged");

    reporter.chapter("Atlanta restarts, and mgc fails back");
    chat.boot(dead).await?;
    reporter.log("Atlanta has booted with all its previous services; its backup job writes one more log backup");
    chat.run_job(dead, LogShippingJobType::Backup)?;
    let alert = wait_for_alert(chat, "drift")?;
    reporter.check("status reports the split brain", alert.contains("TWO ACTIVE"), alert);
    let run = start_run(chat, reporter, &["run", GROUP, "failback", "--reason", "Atlanta is repaired"])?;
    follow_to_success(chat, reporter, show, &run, &mut BTreeSet::new())?;
    chat.health(&dead.chat()[0]).await?;
    let back = Instant::now();
    let record = writer.stop().await;
    let served = record.ack_times.last().copied().context("no write was acknowledged")?;
    reporter.outage("failback to atlanta", back.saturating_duration_since(served));
    let primary_rows = chat.rows(dead)?;
    let lost = record.acknowledged.difference(&primary_rows).count();
    reporter.check(
        "the failback lost no rows",
        lost == 0,
        format!("{} rows written in Dallas, {lost} missing", record.acknowledged.len()),
    );
    let saved = chat.saved_rows(dead, "failback-2-1").await?;
    reporter.check(
        "the rows that never reached Dallas were saved first",
        missing.is_subset(&saved),
        format!("{} rows, in failback-2-1-replaced.bak on the share", missing.len()),
    );
    check_compliance_untouched(chat, reporter, dead)?;
    check_chat_servers(chat, reporter, dead).await?;

    reporter.chapter("The initial state is restored");
    let last = record.acknowledged.iter().chain(&record.unknown).max().copied().unwrap_or(before.last);
    let writer = SqlServerWriter::start_after(vec![chat.endpoint(dead)], WRITE_INTERVAL, last);
    check_log_shipping(chat, reporter, dead, new, &writer).await?;
    check_initial_state(chat, reporter, 3)?;
    drop(writer.stop().await);
    Ok(())
}

/// Waits for the group's alert with this key, and returns its text.
pub fn wait_for_alert(chat: &PersistentChatLab, key: &str) -> Result<String> {
    poll_until(EVENT_TIMEOUT, &format!("alert {key}"), || {
        let alerts = alerts(chat)?;
        let alert = alerts.iter().find(|alert| alert["key"] == format!("{GROUP}/{key}"));
        Ok(alert.with_context(|| format!("{alerts:?}"))?["says"].as_str().unwrap_or_default().to_owned())
    })
}

/// Returns the active alerts from `baton status`. The exit code is ignored, because it is nonzero whenever there are
/// alerts.
pub fn alerts(chat: &PersistentChatLab) -> Result<Vec<Value>> {
    let status: Value = serde_json::from_slice(&chat.cluster.baton(&["status", "-o", "json"])?.stdout)?;
    Ok(status["matters"].as_array().cloned().unwrap_or_default())
}

/// Starts a run with `--detach`, and returns its ID without waiting for it to finish.
pub fn start_run(chat: &PersistentChatLab, reporter: &ScenarioReporter, arguments: &[&str]) -> Result<String> {
    let all = [arguments, &["--yes", "--detach"]].concat();
    reporter.log(&command::format_command(&all));
    let output = chat.cluster.baton(&all)?;
    if !output.status.success() {
        bail!("{}: {}", command::format_command(&all), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs `baton`. Checks that it refuses the command with the error code `code`, and that the message contains every
/// string in `expected`.
fn check_refused(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    arguments: &[&str],
    code: &str,
    expected: &[&str],
) -> Result<()> {
    reporter.log(&command::format_command(arguments));
    let output = chat.cluster.baton(arguments)?;
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let ok =
        output.status.code() == Some(5) && message.contains(code) && expected.iter().all(|word| message.contains(word));
    // Show only the first part of the error message in the results, without the "(input …)" suffix.
    let sentence = message.split(" (input").next().unwrap_or_default();
    reporter.check("active servers of the wrong site are refused, with the candidates", ok, sentence);
    Ok(())
}

/// Follows a run to completion and fails unless it succeeds.
fn follow_to_success(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    run: &str,
    ended: &mut BTreeSet<String>,
) -> Result<()> {
    let view = continue_following(chat, reporter, show, run, ended)?;
    record_run(chat, reporter, run)?;
    if view["phase"] != "succeeded" {
        bail!("run {run} did not succeed (phase {}): {} {}", view["phase"], view["why"], first_failure(&view));
    }
    Ok(())
}

/// Follows a run until it finishes or halts, confirming each `confirm` step.
pub fn follow(
    chat: &PersistentChatLab,
    reporter: &ScenarioReporter,
    show: RunOutputVerbosity,
    run: &str,
) -> Result<Value> {
    continue_following(chat, reporter, show, run, &mut BTreeSet::new())
}

/// Like `follow`, but skips the finished steps that were already printed. `ended` holds their IDs.
fn continue_following(
    chat: &PersistentChatLab,
    reporter: &ScenarioReporter,
    show: RunOutputVerbosity,
    run: &str,
    ended: &mut BTreeSet<String>,
) -> Result<Value> {
    let started = Instant::now();
    loop {
        let view = chat.cluster.json(&["show", run])?;
        for step in view["steps"].as_array().into_iter().flatten().filter(|step| step["state"] == "done") {
            let (task, note) = (&step["tasks"][0]["summary"], &step["note"]);
            let result = task.as_str().or(note.as_str()).unwrap_or_default();
            let line = format!("  {}: {result}", step["name"].as_str().unwrap_or_default());
            if ended.insert(step["id"].to_string()) && show != RunOutputVerbosity::Quiet {
                reporter.log(&line);
            }
        }
        if view["over"] == true || view["phase"] == "halted" {
            return Ok(view);
        }
        let steps = view["steps"].as_array().into_iter().flatten();
        if let Some(question) =
            steps.clone().find(|step| step["state"] == "waiting").and_then(|step| step["question"].as_str())
        {
            reporter.log(&format!("confirmation requested: {question}"));
            chat.cluster.json(&["confirm", run, "--reason", "seen"])?;
        }
        if started.elapsed() > EVENT_TIMEOUT {
            bail!("{run} is {} after {EVENT_TIMEOUT:?}: {}; {}", view["phase"], view["why"], active_steps(&view));
        }
        std::thread::sleep(Duration::from_millis(150));
    }
}

/// The run's running or waiting steps, as reported by the coordinator.
fn active_steps(view: &Value) -> String {
    let steps = view["steps"].as_array().into_iter().flatten();
    let started = steps.filter(|step| step["state"] == "running" || step["state"] == "waiting");
    started.map(Value::to_string).collect::<Vec<_>>().join("; ")
}

/// The reason why a run halted, from its first failed step.
pub fn first_failure(view: &Value) -> String {
    let steps = view["steps"].as_array().into_iter().flatten();
    let failed = |step: &&Value| step["state"] == "failed" || step["state"] == "unknown" || step["state"] == "refused";
    let step = steps.clone().find(failed).unwrap_or(&Value::Null);
    let tasks = step["tasks"].as_array().into_iter().flatten();
    let faults: Vec<String> = tasks
        .filter(|task| !task["fault"].is_null())
        .map(|task| {
            format!(
                "{} {}",
                task["fault"]["code"].as_str().unwrap_or_default(),
                task["fault"]["message"].as_str().unwrap_or_default()
            )
        })
        .collect();
    if faults.is_empty() { format!("{} {}", view["why"], step["note"]) } else { faults.join("; ") }
}

/// Adds the run to the summary table.
fn record_run(chat: &PersistentChatLab, reporter: &mut ScenarioReporter, run: &str) -> Result<()> {
    let view = chat.cluster.json(&["show", run])?;
    let at = |value: &Value| value.as_u64().unwrap_or_default();
    reporter.record.runs.push(RunSummary {
        run: run.to_owned(),
        runbook: view["runbook"].as_str().unwrap_or("?").to_owned(),
        phase: view["phase"].as_str().unwrap_or("?").to_owned(),
        steps: view["steps"].as_array().map_or(0, Vec::len),
        took_ms: at(&view["ended"]).saturating_sub(at(&view["started"]["when"])),
    });
    Ok(())
}

/// Checks that the log shipping jobs deliver a newly acknowledged row to the other site.
async fn check_log_shipping(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    from: PersistentChatSite,
    to: PersistentChatSite,
    writer: &SqlServerWriter,
) -> Result<()> {
    writer.wait_for_writes(5, EVENT_TIMEOUT).await?;
    let fresh = writer.record().acknowledged.last().copied().context("no row was acknowledged")?;
    chat.ship(from, to)?;
    let arrived = chat.rows(to)?.contains(&fresh);
    reporter.check(
        "a fresh row arrives by log shipping",
        arrived,
        format!("row {fresh}, from {} to {}", from.name(), to.name()),
    );
    Ok(())
}

fn check_initial_state(chat: &PersistentChatLab, reporter: &mut ScenarioReporter, epoch: u64) -> Result<()> {
    check_primary(chat, reporter, PersistentChatSite::Atlanta, epoch)?;
    check_pool(chat, reporter, "Normal", PersistentChatSite::Atlanta)?;
    let shipped = chat.shipped_to(PersistentChatSite::Dallas)?;
    let ok = shipped.as_ref().is_some_and(|(primary, source, destination)| {
        *primary == PersistentChatSite::Atlanta.instance()
            && *source == chat.share()
            && *destination == chat.copy_destination(PersistentChatSite::Dallas)
    });
    let ok = ok && chat.shipped_to(PersistentChatSite::Atlanta)?.is_none();
    reporter.check("mgc is shipped from Atlanta to Dallas", ok, format!("{shipped:?}"));
    Ok(())
}

fn check_primary(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    site: PersistentChatSite,
    epoch: u64,
) -> Result<()> {
    let view = command::group(&chat.cluster, GROUP)?;
    let ok = view["primary"] == site.name() && view["epoch"] == epoch;
    reporter.check("primary and epoch", ok, format!("{} in epoch {}", view["primary"], view["epoch"]));
    Ok(())
}

fn check_pool(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    state: &str,
    site: PersistentChatSite,
) -> Result<()> {
    let topology = chat.topology();
    let (actual, active, principals) = (topology.pool_state()?, topology.active()?, topology.principals()?);
    let ok = actual == state && active == site.chat() && principals.contains(&site.database());
    reporter.check(
        "pool state",
        ok,
        format!("{actual}, active: {}; mirrored: {}", active.join(", "), principals.join(", ")),
    );
    Ok(())
}

/// Checks that the compliance database was neither restored nor backed up on either side.
fn check_compliance_untouched(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    site: PersistentChatSite,
) -> Result<()> {
    let world = chat.control().world()?;
    let mut touched = 0;
    for site in PersistentChatSite::BOTH {
        let server = &world.servers[&site.instance()];
        touched += server.msdb.restores.iter().filter(|entry| entry.database == COMPLIANCE).count();
        touched += server.msdb.backups.iter().filter(|entry| entry.database == COMPLIANCE).count();
    }
    let online = world.database(&site.instance(), COMPLIANCE).is_some_and(|database| database.is_online());
    reporter.check(
        "mgccomp was not failed over",
        touched == 0 && online,
        format!("{touched} backups and restores; online in {}", site.name()),
    );
    Ok(())
}

/// Checks that every chat server of a site can write to the chat database (`mgc`).
async fn check_chat_servers(
    chat: &PersistentChatLab,
    reporter: &mut ScenarioReporter,
    site: PersistentChatSite,
) -> Result<()> {
    for server in site.chat() {
        let body = chat.health(&server).await?;
        let ok = body.contains(&chat.endpoint(site).address.to_string());
        reporter.check(&server, ok, body);
    }
    Ok(())
}
