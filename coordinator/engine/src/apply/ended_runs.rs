//! Decides how long a group's finished runs are kept.
//!
//! Every coordinator and snapshot stores these runs, so their number and size are bounded. Routine runs are pruned
//! first. A run is kept longer if it accepted data loss, overrode a safety check, or left a member that still had to
//! rejoin. Operators investigate such runs much later.

use std::collections::BTreeSet;

use baton_model::{
    action::Capability,
    ended_run::{FinishedRunSummary, RunResult, loss},
    ids::{GroupName, RunId},
    outcome::{OUTPUT_FILE, TaskReport},
    plan::{ExecutionPlan, PlanStep, PlannedTask, RunbookKind},
};
use serde_json::Value;

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{
        ENDED_BYTES_MAX, ENDED_RUNS_MAX, ENDED_TASKS_MAX, EVIDENCE_RUNS_MAX, MemberUnavailability, RUN_SUMMARIES_MAX,
        ReplicatedState, Run, RunPhase, TRIMMED_OUTPUT_BYTES, TaskStatus,
    },
};

/// Stores a summary of a finished run and updates the permanent counters.
pub(super) fn record_summary(state: &mut ReplicatedState, id: &RunId) {
    let (latest, level) = (state.latest, state.level);
    let (Some(run), Some(group)) = (state.runs.get(id), state.groups.get_mut(&id.group)) else { return };
    let end = match run.phase {
        RunPhase::Succeeded => RunResult::Succeeded,
        RunPhase::Aborted { .. } => RunResult::Aborted,
        RunPhase::RolledBack => RunResult::RolledBack,
        RunPhase::Checking
        | RunPhase::Running
        | RunPhase::Halted { .. }
        | RunPhase::Aborting
        | RunPhase::AbortHalted { .. } => return,
    };
    group.ends.entry(run.plan.runbook.clone()).or_default().count(end);
    // Frequent repairs and rehearsals would displace the summaries of role transfers and drills.
    if run.repair.is_some() || run.plan.is_rehearsal() {
        return;
    }
    if group.ended.len() == RUN_SUMMARIES_MAX {
        group.ended.pop_front();
    }
    let verifies_no_loss = match level.has(GatedClusterFeature::AdvanceConsent) {
        true => run.plan.verifies_no_loss() || run.plan.is_stateless(),
        false => level >= FeatureLevel(9) && verifies_no_loss_at_level_9(&run.plan),
    };
    group.ended.push_back(FinishedRunSummary {
        number: id.number,
        runbook: run.plan.runbook.clone(),
        kind: run.plan.kind,
        started: run.started.when,
        ended: run.ended.unwrap_or(latest),
        end,
        drill: run.drill.is_some(),
        skipped_failure: run.drill.is_some() && level >= FeatureLevel(8) && has_skipped_failure(run),
        moved_to: run.plan.new.clone().filter(|_| run.transferred),
        outage: run.outage,
        loss: if run.transferred { loss(run.plan.kind, verifies_no_loss, run.accepted_loss.as_ref()) } else { None },
    });
}

fn verifies_no_loss_at_level_9(plan: &ExecutionPlan) -> bool {
    let mut specs = plan.steps().flat_map(PlanStep::tasks).map(PlannedTask::spec);
    let changes_other_database = specs.any(|spec| spec.has(Capability::ConnectsToDatabase) && !spec.is_read_only());
    !plan.loses_data && plan.runs(Capability::PromotesWithProof) && !changes_other_database
}

fn has_skipped_failure(run: &Run) -> bool {
    run.planned_tasks().any(|(_, task)| matches!(task.status, TaskStatus::Skipped { .. }) && task.report.is_some())
}

/// Prunes finished runs that exceed the retention limits.
pub(super) fn prune(state: &mut ReplicatedState, group: &GroupName) {
    if !state.level.has(GatedClusterFeature::EvidenceRuns) {
        return prune_oldest(state, group);
    }
    let referenced: BTreeSet<RunId> = referenced_runs(state, group).into_iter().rev().take(EVIDENCE_RUNS_MAX).collect();
    let mut slots = EVIDENCE_RUNS_MAX - referenced.len();
    // At most `EVIDENCE_RUNS_MAX` runs are kept long-term. Runs that are kept only because they overrode a safety check
    // may take up half of that number. Without this limit, nightly runs with overrides could displace the record of a
    // failover.
    let mut override_slots = EVIDENCE_RUNS_MAX / 2;
    let (mut newer, mut tasks, mut bytes) = (0, 0, 0);
    let (mut expired, mut oversized) = (Vec::new(), Vec::new());
    let mut repairs = 0;
    for run in state.runs_of(group).rev().filter(|run| run.phase.is_finished()) {
        if run.repair.is_some() {
            repairs += 1;
            if repairs > crate::state::ENDED_REPAIRS_MAX && !referenced.contains(&run.id) {
                expired.push(run.id.clone());
            }
            continue;
        }
        tasks += run.steps.values().map(|step| step.tasks.len()).sum::<usize>();
        let is_recent = newer == 0 || (newer < ENDED_RUNS_MAX && tasks <= ENDED_TASKS_MAX);
        if !is_recent && !referenced.contains(&run.id) {
            let is_minor = !is_significant(run);
            if slots == 0 || (is_minor && (override_slots == 0 || !has_overrides(run))) {
                expired.push(run.id.clone());
                continue;
            }
            slots -= 1;
            override_slots -= usize::from(is_minor);
        }
        let weight: usize = reports(run).map(report_size).sum();
        if newer > 0 && bytes + weight > ENDED_BYTES_MAX {
            oversized.push(run.id.clone());
        } else {
            bytes += weight;
        }
        newer += 1;
    }
    for id in expired {
        state.runs.remove(&id);
    }
    for id in oversized {
        let tasks = state.runs.get_mut(&id).into_iter().flat_map(|run| run.steps.values_mut());
        tasks.flat_map(|step| &mut step.tasks).filter_map(|task| task.report.as_mut()).for_each(trim_report);
    }
}

fn prune_oldest(state: &mut ReplicatedState, group: &GroupName) {
    let ended: Vec<RunId> =
        state.runs_of(group).filter(|run| run.phase.is_finished()).map(|run| run.id.clone()).collect();
    for old in ended.iter().take(ended.len().saturating_sub(ENDED_RUNS_MAX)) {
        state.runs.remove(old);
    }
}

/// Returns the finished runs that `baton status` still mentions. Such a run has left a member that must rejoin, has
/// blocked automatic failover, or was aborted and left changes on hosts.
fn referenced_runs(state: &ReplicatedState, group: &GroupName) -> BTreeSet<RunId> {
    let aborted_run = state.unresolved_aborted_run(group).map(|run| run.id.clone());
    let Some(group) = state.groups.get(group) else { return BTreeSet::new() };
    let by = |status: &MemberUnavailability| match status {
        MemberUnavailability::Detached { by, .. } => Some(by.clone()),
        MemberUnavailability::Lost { .. } => None,
    };
    let limited = group.automatic.limited.iter().map(|limited| limited.by.clone());
    group
        .standings
        .values()
        .filter_map(by)
        .chain(limited)
        .chain(aborted_run)
        .chain(group.owed.iter().map(|owed| owed.run.clone()))
        .collect()
}

/// Returns whether a finished run is worth keeping longer: it may have lost data, or it left files on hosts.
fn is_significant(run: &Run) -> bool {
    // Every task with large output has a file for it, so that one does not count.
    let files = |report: &TaskReport| report.attachments.iter().any(|file| file.name != OUTPUT_FILE);
    run.plan.kind == RunbookKind::Forced || run.accepted_loss.is_some() || reports(run).any(files)
}

fn has_overrides(run: &Run) -> bool {
    !run.plan.overrides.is_empty() || !run.overrides.is_empty()
}

fn reports(run: &Run) -> impl Iterator<Item = &TaskReport> {
    run.steps.values().flat_map(|step| &step.tasks).filter_map(|task| task.report.as_ref())
}

/// Estimates the size of a report's output and data in bytes.
fn report_size(report: &TaskReport) -> usize {
    report.output.head.len() + report.output.tail.len() + size(&report.data)
}

fn size(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Bool(_) | Value::Number(_) => 8,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(fields) => fields.iter().map(|(key, field)| key.len() + size(field)).sum(),
    }
}

/// Shrinks a task report by dropping its data and all but the tail of its output. The full output stays on the host.
fn trim_report(report: &mut TaskReport) {
    report.output.keep_last(TRIMMED_OUTPUT_BYTES);
    report.data = Value::Null;
}
