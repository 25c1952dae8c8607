//! Runs the `baton` CLI for the demo scenarios: follows runs, checks that unsafe commands are refused, and reads the
//! status. It uses only commands that are available to users.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_status::view::{RunPhaseView, SiteMoveView};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{RunSummary, ScenarioReporter};
use crate::cluster::TestBatonCluster;

/// Lets a failover pass an unreachable primary that nothing fences.
pub const PRIMARY_IS_OFF: &str = "--override=lease=it has no power";
const EXIT_REFUSED: i32 = 5;
/// Steps that take longer than this are reported as slow.
const SLOW_STEP_MS: u64 = 2_000;
const SITE_MOVE_TIMEOUT: Duration = Duration::from_secs(240);

/// How much of `baton`'s own output is shown on the terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunOutputVerbosity {
    /// Shows the run's plan and its live progress.
    Live,
    /// Shows the run's progress without its plan.
    Brief,
    Quiet,
}

/// Formats the command as an operator would type it, quoting arguments that contain spaces.
pub fn format_command(arguments: &[&str]) -> String {
    let quoted = |arg: &&str| if arg.contains(' ') { format!("{arg:?}") } else { (*arg).to_owned() };
    format!("$ baton {}", arguments.iter().map(quoted).collect::<Vec<_>>().join(" "))
}

/// Runs a runbook to completion with `baton`, confirming each `confirm` step. Returns the run ID.
pub fn run(
    cluster: &TestBatonCluster,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    arguments: &[&str],
) -> Result<String> {
    let mut all = arguments.to_vec();
    all.extend(["--yes"]);
    let group = arguments[1].to_owned();
    let before = newest_run(cluster, &group)?;
    reporter.log(&format_command(&all));
    if show == RunOutputVerbosity::Brief {
        all.push("--detach");
    }
    let first = if show == RunOutputVerbosity::Brief { RunOutputVerbosity::Quiet } else { show };
    let mut output = with_output_mode(cluster.command(&all), first).spawn()?.wait_with_output()?;
    // Otherwise a repair that starts meanwhile would pass for the run.
    ensure!(output.status.code() != Some(EXIT_REFUSED), "refused: {}", String::from_utf8_lossy(&output.stderr));
    let id = poll_until(Duration::from_secs(20), "new run", || match newest_run(cluster, &group)? {
        Some(id) if Some(&id) != before.as_ref() => Ok(id),
        _ => bail!("no run started: {}", String::from_utf8_lossy(&output.stderr)),
    })?;
    let mut printed = BTreeSet::new();
    let view = loop {
        let view = if show == RunOutputVerbosity::Brief {
            follow(cluster, reporter, &id, &mut printed)?
        } else {
            cluster.json(&["show", &id])?
        };
        if view["over"] == true {
            break view;
        }
        let Some(question) = pending_confirmation(&view) else {
            print_slowest_steps(reporter, &view);
            bail!("{id} is {}: {} {}", view["phase"], view["why"], String::from_utf8_lossy(&output.stderr));
        };
        if show != RunOutputVerbosity::Brief {
            reporter.log(&format!("confirmation requested: {question}"));
        }
        cluster.json(&["confirm", &id, "--reason", "seen"])?;
        if show != RunOutputVerbosity::Brief {
            output = with_output_mode(cluster.command(&["watch", &id]), show).spawn()?.wait_with_output()?;
        }
    };
    let id = record_run(reporter, id, &view);
    id.with_context(|| format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))
}

/// Returns the question of the `confirm` step at which the run waits.
pub fn pending_confirmation(view: &Value) -> Option<&str> {
    steps(view).find(|step| step["state"] == "waiting").and_then(|step| step["question"].as_str())
}

/// Runs a site move to completion, confirming each `confirm` step of its runs. Fails unless every group moves.
pub fn move_site(
    cluster: &TestBatonCluster,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    arguments: &[&str],
) -> Result<()> {
    // Detach, so that one group's confirmation need not wait until the other groups have finished.
    let arguments = [arguments, &["--yes", "--detach"]].concat();
    reporter.log(&format_command(&arguments));
    let output = cluster.baton(&arguments)?;
    let preview = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the site move did not start ({}): {preview}", output.status);
    if show != RunOutputVerbosity::Quiet {
        preview.lines().for_each(|line| reporter.log(&format!("  {line}")));
    }
    let id = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    for group in follow_site_move(cluster, reporter, show, &id)?.groups {
        let run = group.run.to_string();
        let view = cluster.json(&["show", &run])?;
        record_run(reporter, run, &view)?;
    }
    // This also fails if a group was left behind.
    run_and_print(cluster, reporter, show, &["watch", &id]).map(drop)
}

fn follow_site_move(
    cluster: &TestBatonCluster,
    reporter: &ScenarioReporter,
    show: RunOutputVerbosity,
    id: &str,
) -> Result<SiteMoveView> {
    let (started, mut printed) = (Instant::now(), BTreeSet::new());
    loop {
        let view: SiteMoveView = serde_json::from_value(cluster.json(&["show", id])?)?;
        if view.phase.is_finished() {
            return Ok(view);
        }
        for group in &view.groups {
            let Some(summary) = group.summary.as_ref().filter(|summary| !summary.over) else { continue };
            let (run, progress) = (group.run.to_string(), format!("{} {}: {}", group.run, group.state, group.detail));
            ensure!(
                summary.phase != RunPhaseView::Halted && started.elapsed() < SITE_MOVE_TIMEOUT,
                "{id} did not finish: {progress}"
            );
            if show != RunOutputVerbosity::Quiet && printed.insert(progress.clone()) {
                reporter.log(&format!("  {progress}"));
            }
            if summary.waiting && pending_confirmation(&cluster.json(&["show", &run])?).is_some() {
                run_and_print(cluster, reporter, RunOutputVerbosity::Quiet, &["confirm", &run, "--reason", "seen"])?;
            }
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Waits for Baton to start a runbook run on its own, prints the run's progress, and fails unless the run succeeds.
/// Returns the run's ID.
///
/// `before` is the ID of the group's latest run from before the fault was injected. Any newer run counts as the
/// automatic one.
pub fn wait_for_automatic_run(
    cluster: &TestBatonCluster,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    group: &str,
    before: Option<&str>,
    within: Duration,
) -> Result<String> {
    let id = poll_until(within, "automatically started run", || match newest_run(cluster, group)? {
        Some(id) if Some(id.as_str()) != before => Ok(id),
        newest => bail!("the newest run is {newest:?}"),
    })?;
    follow_automatic_run(cluster, reporter, show, id)
}

/// Prints the progress of a run that Baton has started, and fails unless the run succeeds. Returns the run's ID.
pub fn follow_automatic_run(
    cluster: &TestBatonCluster,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    id: String,
) -> Result<String> {
    reporter.log(&format!("{id} started automatically"));
    let mut printed = BTreeSet::new();
    let view = loop {
        let view = match show {
            RunOutputVerbosity::Quiet => cluster.json(&["show", &id])?,
            RunOutputVerbosity::Live | RunOutputVerbosity::Brief => follow(cluster, reporter, &id, &mut printed)?,
        };
        if view["over"] == true || view["phase"] == "halted" {
            break view;
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    record_run(reporter, id, &view)
}

/// Adds a finished run to the summary table. Fails if the run did not succeed.
fn record_run(reporter: &mut ScenarioReporter, id: String, view: &Value) -> Result<String> {
    let took =
        view["ended"].as_u64().unwrap_or_default().saturating_sub(view["started"]["when"].as_u64().unwrap_or_default());
    let phase = view["phase"].as_str().unwrap_or("?").to_owned();
    print_slowest_steps(reporter, view);
    reporter.record.runs.push(RunSummary {
        run: id.clone(),
        runbook: view["runbook"].as_str().unwrap_or("?").to_owned(),
        phase: phase.clone(),
        steps: steps(view).count(),
        took_ms: took,
    });
    if phase != "succeeded" {
        bail!("run {id} did not succeed (phase {phase}): {}", view["why"]);
    }
    Ok(id)
}

fn steps(view: &Value) -> impl Iterator<Item = &Value> {
    view["steps"].as_array().into_iter().flatten()
}

/// How long a step took. 0 if it has not ended.
fn took_ms(step: &Value) -> u64 {
    step["ended"].as_u64().unwrap_or_default().saturating_sub(step["began"].as_u64().unwrap_or_default())
}

/// Prints the run's slowest steps, if any were slow.
fn print_slowest_steps(reporter: &ScenarioReporter, view: &Value) {
    let mut long: Vec<(u64, &str)> = steps(view)
        .map(|step| (took_ms(step), step["name"].as_str().unwrap_or_default()))
        .filter(|(took, _)| *took >= SLOW_STEP_MS)
        .collect();
    long.sort_by_key(|(took, _)| Reverse(*took));
    if !long.is_empty() {
        let parts: Vec<String> =
            long.iter().take(3).map(|(took, name)| format!("{:.1} s {name}", *took as f64 / 1000.0)).collect();
        reporter.log(&format!("slowest steps: {}", parts.join("; ")));
    }
}

/// Prints each step once when it finishes, until the run ends or waits for confirmation. `printed` holds the steps
/// already printed.
fn follow(
    cluster: &TestBatonCluster,
    reporter: &ScenarioReporter,
    id: &str,
    printed: &mut BTreeSet<String>,
) -> Result<Value> {
    loop {
        let view = cluster.json(&["show", id])?;
        for step in steps(&view) {
            let key = format!("{}{}", step["undo"], step["id"]);
            if matches!(step["state"].as_str(), Some("done" | "failed" | "unknown")) && printed.insert(key) {
                reporter.log(&format_step(step));
            }
        }
        let waits = steps(&view).any(|step| step["state"] == "waiting");
        if view["over"] == true || view["phase"] == "halted" || waits {
            return Ok(view);
        }
        std::thread::sleep(Duration::from_millis(150));
    }
}

/// Formats a finished step for display: its name, hosts and duration. For a SQL Server step, also includes the summary
/// that its task reported.
fn format_step(step: &Value) -> String {
    let sign = if step["state"] == "done" { "✔" } else { "✘" };
    let tasks: Vec<&Value> = step["tasks"].as_array().into_iter().flatten().collect();
    let hosts: Vec<&str> = tasks.iter().filter_map(|task| task["host"].as_str()).collect();
    let mut text = format!("  {sign} {}", step["name"].as_str().unwrap_or_default());
    if hosts.is_empty() {
        return text + &format!(": {}", step["note"].as_str().unwrap_or_default());
    }
    text += &format!(" · {} · {:.1} s", hosts.join(", "), took_ms(step) as f64 / 1000.0);
    // For a step with a single SQL Server task, also show that task's summary.
    if let [task] = tasks.as_slice()
        && task["action"].as_str().is_some_and(|action| action.starts_with("mssql."))
    {
        text += &format!("\n              {}", task["summary"].as_str().unwrap_or_default());
    }
    text
}

fn with_output_mode(mut command: Command, show: RunOutputVerbosity) -> Command {
    match show {
        RunOutputVerbosity::Live | RunOutputVerbosity::Brief => {
            command.stdout(Stdio::inherit()).stderr(Stdio::inherit())
        }
        RunOutputVerbosity::Quiet => command.stdout(Stdio::piped()).stderr(Stdio::piped()),
    };
    command
}

/// Runs `baton` and prints its output. Checks that it refuses the command with the error code `code`, and that the
/// message contains every string in `parts`.
pub fn check_refused(
    cluster: &TestBatonCluster,
    reporter: &mut ScenarioReporter,
    arguments: &[&str],
    code: &str,
    parts: &[&str],
) -> Result<()> {
    reporter.log(&format_command(arguments));
    let output = cluster.baton(arguments)?;
    let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    text.lines().for_each(|line| reporter.log(&format!("  {line}")));
    let missing: Vec<&&str> = parts.iter().filter(|arg| !text.contains(**arg)).collect();
    let ok = output.status.code() == Some(EXIT_REFUSED) && text.contains(code) && missing.is_empty();
    let observed = match ok {
        true => format!("{code}, nothing was changed"),
        false => format!("exit code {:?}; missing from stderr: {missing:?}; stderr: {text}", output.status.code()),
    };
    reporter.check("the command is refused", ok, observed);
    Ok(())
}

/// Runs `baton plan` and prints its output, omitting the steps that would be skipped.
pub fn plan(
    cluster: &TestBatonCluster,
    reporter: &ScenarioReporter,
    show: RunOutputVerbosity,
    arguments: &[&str],
) -> Result<String> {
    let text = run_and_print(cluster, reporter, RunOutputVerbosity::Quiet, arguments)?;
    let lines: Vec<&str> = text.lines().collect();
    let is_step = |line: &str| {
        let id = line.trim_start().trim_start_matches('p');
        line.starts_with(' ') && id.starts_with(|c: char| c.is_ascii_digit()) && !line.starts_with("      ")
    };
    for (number, line) in lines.iter().enumerate().filter(|_| show != RunOutputVerbosity::Quiet) {
        let skipped = lines.get(number + 1).is_some_and(|next| next.contains('↷'));
        if is_step(line) && !skipped {
            reporter.log(&format!(" {line}"));
        }
    }
    Ok(text)
}

/// Runs `baton` and prints its output. Fails unless it exits with 0.
pub fn run_and_print(
    cluster: &TestBatonCluster,
    reporter: &ScenarioReporter,
    show: RunOutputVerbosity,
    arguments: &[&str],
) -> Result<String> {
    reporter.log(&format_command(arguments));
    // Set a UTF-8 locale, which a fresh host may lack. The scenarios look for symbols that `baton` prints only in such
    // a locale.
    let output = cluster.command(arguments).env("LC_ALL", "C.UTF-8").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{}: {}: {}", format_command(arguments), output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    if show != RunOutputVerbosity::Quiet {
        text.lines().for_each(|line| reporter.log(&format!("  {line}")));
    }
    Ok(text)
}

/// Returns the ID of the group's most recent run, if it has any.
pub fn newest_run(cluster: &TestBatonCluster, group: &str) -> Result<Option<String>> {
    let runs = cluster.json(&["runs", group])?;
    let number = |run: &Value| run["id"].as_str().and_then(|id| id.rsplit_once('-')?.1.parse::<u64>().ok());
    Ok(runs
        .as_array()
        .into_iter()
        .flatten()
        .max_by_key(|run| number(run))
        .and_then(|run| Some(run["id"].as_str()?.to_owned())))
}

/// Runs `baton status` and returns the JSON status of the given group.
pub fn group(cluster: &TestBatonCluster, group: &str) -> Result<Value> {
    let status = cluster.json(&["status", group])?;
    find_group(&status, group).cloned().context("the group is missing from the status output")
}

/// Finds a group in the JSON output of `baton status`, which may contain one group or all of them.
pub fn find_group<'a>(status: &'a Value, group: &str) -> Option<&'a Value> {
    if status["name"] == group {
        return Some(status);
    }
    status["groups"].as_array()?.iter().find(|view| view["name"] == group)
}
