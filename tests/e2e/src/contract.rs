//! The contract of all products: after a planned move, a failover or an abort, the commands that status recommends
//! bring the group back to protected, and a further move succeeds. Once the role is back, so are all settings.
//!
//! The lab's group has two or more members, the first of which is primary, and no automatic failover.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    story::{RunOutputVerbosity, ScenarioReporter, command},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

mod drill;
mod stopped_services;

pub use stopped_services::LabService;

pub use crate::product_forecast::Loss;
use crate::product_forecast::{RecordedForecast, Recovery, Standby, TIMEOUT, entries, fill_command};

/// The commands that change nothing.
const READ_ONLY: [&str; 7] = ["status", "show", "watch", "hosts", "plan", "runs", "lost-rows"];
/// An operator reads status before typing. Advice that is gone sooner came from a sample of the previous state.
const READING_TIME: Duration = Duration::from_secs(3);
const COMMANDS_MAX: usize = 6;
const STOP: &str = "Abort here";

/// A product's servers and clients. Members are numbered in the order of `baton status`.
#[expect(async_fn_in_trait, reason = "the futures stay on the test's task")]
pub trait ProductLab {
    fn cluster(&self) -> &TestBatonCluster;

    fn group(&self) -> &'static str;

    /// Only the cases of [`application_tests`](crate::application_tests) need this and [`Self::services`].
    fn apply_overrides(&self, _overrides: &str) -> Result<()> {
        bail!("this lab cannot change its group")
    }

    /// The services that run while the first member is primary.
    fn services(&self) -> Vec<LabService> {
        Vec::new()
    }

    /// Reads the settings of the servers and the application that a move could change, if the lab compares them.
    async fn settings(&self) -> Result<String> {
        Ok(String::new())
    }

    /// The runbook that moves the role to this member without data loss.
    fn planned_runbook(&self, _to: usize) -> &'static str {
        "switchover"
    }

    /// Whether the product can replicate from this member. If not, status must recommend the planned move to the other,
    /// and [`Self::check_replicates_from`] checks only this member's commits.
    fn can_replicate_from(&self, _member: usize) -> bool {
        true
    }

    /// Whether a failover after this loss can lose acknowledged commits.
    fn may_lose_data(&self, _loss: Loss) -> bool {
        true
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()>;

    /// Starts what [`Self::lose`] has ended, as a reboot would, and repairs nothing.
    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()>;

    /// Checks on the servers that a client can commit on this member and not on the other, that the commit reaches the
    /// other, and that both have the commits of all earlier calls.
    async fn check_replicates_from(&mut self, primary: usize) -> Result<()>;
}

#[derive(Debug, Clone, Copy)]
pub enum Case {
    ThereAndBack,
    Failover(Loss),
    /// The standby fails, the primary is lost, and the standby returns.
    ReturnedStandby,
    /// The new primary of a failover is lost before the old one has rejoined.
    ReturnedPrimary,
    /// Aborts one planned move before each of its stages that follow the role transfer.
    AbortsAfterTransfer,
    StoppedServices,
    Drill,
}

/// Declares the contract's cases as long tests. The argument is an async function that checks a [`Case`].
///
/// Each replication technology runs all cases once. Its other variants and versions take `move_and_failover`.
/// `except lost_database` is for a lab that has this case among its short tests. `release lost_host` puts that case,
/// which ends with a planned move, into the release suite.
#[macro_export]
macro_rules! contract_tests {
    ($check:ident) => {
        $crate::contract_tests!($check; lost_database: $crate::contract::Case::Failover($crate::contract::Loss::Server),);
    };
    ($check:ident, except lost_database) => {
        $crate::contract_tests!($check;);
    };
    ($check:ident, release lost_host) => {
        $crate::contract_tests!(@cases $check; lost_database: $crate::contract::Case::Failover($crate::contract::Loss::Server),);
        $crate::contract_tests!(@release $check);
    };
    ($check:ident, move_and_failover) => {
        $crate::table_tests! {
            mod cases => $check;
            there_and_back: $crate::contract::Case::ThereAndBack,
            lost_host: $crate::contract::Case::Failover($crate::contract::Loss::Host),
        }
    };
    ($check:ident; $($rows:tt)*) => {
        $crate::contract_tests!(@cases $check; $($rows)* lost_host: $crate::contract::Case::Failover($crate::contract::Loss::Host),);
    };
    (@cases $check:ident; $($rows:tt)*) => {
        $crate::table_tests! {
            mod cases => $check;
            there_and_back: $crate::contract::Case::ThereAndBack,
            $($rows)*
            returned_standby: $crate::contract::Case::ReturnedStandby,
            returned_primary: $crate::contract::Case::ReturnedPrimary,
            aborts_after_transfer: $crate::contract::Case::AbortsAfterTransfer,
        }
    };
    (@release $check:ident) => {
        mod long {
            mod release {
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn lost_host() {
                    super::super::$check($crate::contract::Case::Failover($crate::contract::Loss::Host)).await;
                }
            }
        }
    };
}

/// Declares the further cases for a lab that lists its services.
#[macro_export]
macro_rules! application_tests {
    ($check:ident) => {
        $crate::table_tests! {
            mod application => $check;
            stopped_services: $crate::contract::Case::StoppedServices,
            drill: $crate::contract::Case::Drill,
        }
    };
}

pub async fn check(lab: &mut impl ProductLab, case: Case) -> Result<()> {
    restore_protection(lab, 0).await?;
    let settings = lab.settings().await?;

    let mut primary = 1;
    match case {
        Case::ThereAndBack => move_to(lab, primary).await?,
        Case::Failover(loss) => {
            let row = (Standby::Healthy, loss, Recovery::Manual);
            let forecast =
                RecordedForecast::wait_for_data_loss(lab.cluster(), lab.group(), row, lab.may_lose_data(loss))?;
            lab.lose(0, loss).await?;
            forecast.check_event(lab.cluster())?;
            primary = find_primary(lab)?;
            lab.restart(0, loss).await?;
            restore_protection(lab, primary).await?;
        }
        Case::ReturnedStandby => {
            lab.lose(1, Loss::Host).await?;
            primary = lose_primary_while_down(lab, 0, 1).await?;
        }
        Case::ReturnedPrimary => {
            lab.lose(0, Loss::Host).await?;
            let successor = fail_over_as_forecast(lab, 0)?;
            primary = lose_primary_while_down(lab, successor, 0).await?;
        }
        Case::AbortsAfterTransfer => primary = abort_at_each_stage(lab).await?,
        Case::StoppedServices => return stopped_services::check(lab).await,
        Case::Drill => {
            drill::check(lab).await?;
            return check_settings(lab, &settings).await;
        }
    }

    move_to(lab, next_after(primary)).await?;
    if primary != 0 { check_settings(lab, &settings).await } else { Ok(()) }
}

/// The member that a planned move goes to: the first one, or from there the second.
fn next_after(primary: usize) -> usize {
    usize::from(primary == 0)
}

fn find_primary(lab: &impl ProductLab) -> Result<usize> {
    let status = command::group(lab.cluster(), lab.group())?;
    entries(&status["members"]).position(|member| member["primary"] == true).context("no member is primary")
}

async fn check_settings(lab: &impl ProductLab, before: &str) -> Result<()> {
    let after = lab.settings().await?;
    ensure!(after == before, "the settings have changed from\n{before}\nto\n{after}");
    Ok(())
}

/// Loses the primary while another member is down. The primary returns only after the failover, whose target is returned.
async fn lose_primary_while_down(lab: &mut impl ProductLab, primary: usize, down: usize) -> Result<usize> {
    lab.lose(primary, Loss::Host).await?;
    lab.restart(down, Loss::Host).await?;
    let successor = fail_over_as_forecast(lab, primary)?;

    lab.restart(primary, Loss::Host).await?;
    restore_protection(lab, successor).await?;
    Ok(successor)
}

/// Returns the new primary.
pub fn fail_over_as_forecast(lab: &impl ProductLab, lost: usize) -> Result<usize> {
    let mut shown: Option<(String, Instant)> = None;
    let line = poll_until(TIMEOUT, "a failover in the forecast", || {
        let earlier = shown.take();
        let status = command::group(lab.cluster(), lab.group())?;
        ensure!(status["members"][lost]["replication"]["role"] != "primary", "the loss is not noticed");

        let forecast = entries(&status["forecast"]).find(|own| own["loss"] == "host").context("no forecast")?;
        let line = forecast["command"].as_str().with_context(|| forecast.to_string())?.to_owned();
        let since = earlier.filter(|(earlier, _)| *earlier == line).map_or_else(Instant::now, |(_, since)| since);
        shown = Some((line.clone(), since));
        ensure!(since.elapsed() >= READING_TIME, "the forecast keeps changing: {forecast}");
        Ok(line)
    })?;

    let words = fill_command(&line, lab.group())?;
    run(lab, &Vec::from_iter(words.iter().map(String::as_str)))
        .with_context(|| format!("status recommended {line}"))?;
    let primary = find_primary(lab)?;
    ensure!(primary != lost, "{line} has not moved the role");
    Ok(primary)
}

async fn move_to(lab: &mut impl ProductLab, to: usize) -> Result<()> {
    run(lab, &["run", lab.group(), lab.planned_runbook(to), "--to", &member_name(lab, to)?, "--reason", "test"])?;
    ensure!(restore_protection(lab, to).await? == to, "status recommended a failover after a complete move");
    Ok(())
}

/// Types the commands that status recommends, until it has no alert. Returns the primary, which one of them may move.
async fn restore_protection(lab: &mut impl ProductLab, mut primary: usize) -> Result<usize> {
    let mut typed = Vec::new();
    let to = member_name(lab, next_after(primary))?;
    let way_back = format!("baton plan {} {} --to {to}", lab.group(), lab.planned_runbook(next_after(primary)));
    let way_back = (!lab.can_replicate_from(primary)).then_some(way_back.as_str());
    while let Some(line) = wait_for_advice(lab, way_back).with_context(|| format!("after {typed:?}"))? {
        ensure!(typed.len() < COMMANDS_MAX, "status still recommends {line} after {typed:?}");
        let words = fill_command(&line, lab.group())?;
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let result = match words[0] {
            "run" | "adopt" | "switchover" | "failover" => run(lab, &words),
            _ => lab.cluster().json(&words).map(drop),
        };
        result.with_context(|| format!("status recommended {line} after {typed:?}"))?;
        if words.contains(&"failover") && words.windows(2).any(|pair| pair == ["--to", &to]) {
            primary = next_after(primary);
        }
        typed.push(line);
    }
    lab.check_replicates_from(primary).await.with_context(|| format!("status is clean after {typed:?}"))?;
    Ok(primary)
}

/// Returns the first recommended command that changes something, or `None` once the group is protected. A group
/// that cannot be protected where it is must recommend `way_back` instead.
fn wait_for_advice(lab: &impl ProductLab, way_back: Option<&str>) -> Result<Option<String>> {
    let mut shown: Option<(Option<String>, Instant)> = None;
    poll_until(TIMEOUT, "advice or a protected group", || {
        let earlier = shown.take();
        let status = lab.cluster().json(&["status", lab.group()])?;
        let mut commands = entries(&status["matters"]).filter_map(|alert| alert["command"].as_str());
        let advice = commands.find(|line| line.split(' ').nth(1).is_some_and(|verb| !READ_ONLY.contains(&verb)));
        // An operator who has read the plan that a critical alert recommends starts that run.
        let mut critical = entries(&status["matters"]).filter(|alert| alert["grade"] == "critical");
        let planned = critical.find_map(|alert| alert["command"].as_str()?.strip_prefix("baton plan "));
        let advice = advice.map(str::to_owned).or(planned.map(|arguments| format!("baton run {arguments}")));
        let is_ready = |member: &Value| member["primary"] == true || member["replication"]["assessment"] == "ready";
        let alerts = Vec::from_iter(entries(&status["matters"]).map(|alert| alert["command"].as_str()));
        let is_protected = match way_back {
            Some(_) => alerts == [way_back],
            None => alerts.is_empty() && entries(&status["members"]).all(is_ready),
        };
        ensure!(advice.is_some() || is_protected, "{} {}", status["matters"], status["members"]);
        let since = earlier.filter(|(earlier, _)| *earlier == advice).map_or_else(Instant::now, |(_, since)| since);
        shown = Some((advice.clone(), since));
        ensure!(since.elapsed() >= READING_TIME, "the advice keeps changing: {}", status["matters"]);
        Ok(advice)
    })
}

/// Returns the member that is primary afterwards.
async fn abort_at_each_stage(lab: &mut impl ProductLab) -> Result<usize> {
    let (directory, group) = (tempfile::tempdir()?, lab.group());
    let folder = directory.path().to_str().context("a UTF-8 path")?;
    lab.cluster().json(&["files", group, "--to", folder])?;
    let folders = [directory.path().to_owned(), directory.path().join(format!("{group}.runbooks"))];
    let files = Vec::from_iter(folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path()));
    let find_file = |line: String| {
        let has_line = |path: &&PathBuf| fs::read_to_string(path).is_ok_and(|text| text.lines().any(|own| own == line));
        files.iter().find(has_line).with_context(|| format!("none of {files:?} has the line {line}"))
    };
    let is_group_file =
        |path: &&PathBuf| path.parent() == Some(directory.path()) && path.extension() == Some("yaml".as_ref());
    let group_file = files.iter().find(is_group_file).context("no group file")?.display().to_string();
    // Each direction may have its own runbook, so each counts its own stages.
    let (mut primary, mut next_stage) = (0, BTreeMap::new());
    let mut finished_directions = 0;
    while finished_directions < 2 {
        let (to, runbook) = (1 - primary, lab.planned_runbook(1 - primary));
        let path = find_file(format!("runbook: {runbook}"))?;
        let original = fs::read_to_string(path)?;
        let stage: &mut usize = next_stage.entry(runbook).or_default();
        if let Some(changed) = insert_stop(&original, *stage) {
            *stage += 1;
            finished_directions = 0;
            let apply = ["apply", &group_file, "--reason", "test"];
            fs::write(path, changed)?;
            lab.cluster().json(&apply)?;
            abort_at_stop(lab, runbook, to)?;
            fs::write(path, original)?;
            lab.cluster().json(&apply)?;
            primary = restore_protection(lab, to).await.with_context(|| format!("abort {stage} of {runbook}"))?;
        } else if lab.planned_runbook(primary) == runbook {
            break;
        } else {
            finished_directions += 1;
            move_to(lab, to).await?;
            primary = to;
        }
    }
    ensure!(next_stage.values().all(|&stages| stages > 0), "a runbook has no stage after its role transfer");
    Ok(primary)
}

/// Inserts a prompt before one of the stages that follow the role transfer. Returns `None` if there are fewer.
fn insert_stop(runbook: &str, stage: usize) -> Option<String> {
    let transfer = runbook.find("role.transfer")?;
    let (at, _) = runbook[transfer..].match_indices("\n  - ").nth(stage)?;
    let (before, after) = runbook.split_at(transfer + at);
    Some(format!("{before}\n  - {{ name: {STOP}, confirm: {STOP} }}{after}"))
}

fn abort_at_stop(lab: &impl ProductLab, runbook: &str, to: usize) -> Result<()> {
    let (cluster, to) = (lab.cluster(), member_name(lab, to)?);
    let output = cluster.baton(&["run", lab.group(), runbook, "--to", &to, "--yes", "--detach", "--reason", "test"])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let id = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    poll_until(TIMEOUT, "the inserted prompt", || {
        let view = cluster.json(&["show", &id])?;
        match command::pending_confirmation(&view) {
            Some(STOP) => return Ok(()),
            Some(_) => drop(cluster.json(&["confirm", &id, "--reason", "seen"])?),
            None => {}
        }
        bail!("{id} is {}: {}", view["phase"], view["why"])
    })?;
    cluster.json(&["abort", &id, "--reason", "test"])?;
    poll_until(TIMEOUT, "the end of the run", || {
        ensure!(cluster.json(&["show", &id])?["over"] == true);
        Ok(())
    })
}

fn run(lab: &impl ProductLab, arguments: &[&str]) -> Result<()> {
    let reporter = &mut ScenarioReporter::new(lab.group());
    command::run(lab.cluster(), reporter, RunOutputVerbosity::Quiet, arguments).map(drop)
}

fn member_name(lab: &impl ProductLab, member: usize) -> Result<String> {
    let status = command::group(lab.cluster(), lab.group())?;
    Ok(status["members"][member]["name"].as_str().context("no such member")?.to_owned())
}
