//! The view of a run.

use std::collections::BTreeMap;

use baton_engine::{
    level::FeatureLevel,
    progress::may_have_changed,
    state::{
        HistoryEvent, ReplicatedState, Run, RunPhase, StepHandover, StepState, TaskState, TaskStatus, run::StepStatus,
    },
};
use baton_model::{
    author::ChangeActor,
    ids::{HostName, RunId, StepId},
    outcome::TaskOutcome,
    plan::{PlanStep, PlannedCommandStdin, RunbookKind, StepOperation},
    time::{Moment, TimeSpan},
};
use baton_status::{
    history::{self, HistoryLineKind},
    view::{
        CatchUpProgress, ChangeHistoryEntry, RunPhaseView, RunSummary, RunTriggerKind, RunView, StepDisplayState,
        StepView, TaskDisplayState, TaskView,
    },
};

use super::{gate, run_commands::available_commands, transfer, waits::RunWaitContext};
use crate::agents::sessions::AgentSessionRegistry;

/// A role transfer normally takes less than this. The run view shows that it is waiting for the old primary to be
/// fenced only after this time.
const TYPICAL_TRANSFER_TIME: TimeSpan = TimeSpan::from_secs(3);

pub fn summary(run: &Run, now: Moment) -> RunSummary {
    let gate = gate::view(run);
    let reason = match &run.phase {
        _ if gate.is_some() => gate::describe(run),
        RunPhase::Halted { why: reason } | RunPhase::AbortHalted { why: reason } => reason.clone(),
        RunPhase::Aborted { note } => note.clone(),
        RunPhase::Running => describe_waits(run, now),
        RunPhase::Checking => "rechecking the failure that triggered the run".to_owned(),
        RunPhase::Aborting | RunPhase::RolledBack => run.rollback_cause.clone().unwrap_or_default(),
        RunPhase::Succeeded => String::new(),
    };
    let awaits_operator = is_continuing(run) && run.steps.values().any(|step| step.verdict == StepStatus::Waiting);
    let waiting = !run.phase.is_finished() && (run.phase.is_halted() || awaits_operator || gate::needs_operator(run));
    RunSummary {
        id: run.id.clone(),
        group: run.plan.group.clone(),
        runbook: run.plan.runbook.clone(),
        kind: run.plan.kind,
        phase: phase_view(&run.phase),
        why: reason,
        started: run.started.clone(),
        ended: run.ended,
        over: run.phase.is_finished(),
        waiting,
        since: if waiting { gate.map(|gate| gate.since).or_else(|| waiting_since(run)) } else { None },
        changed: !run.phase.is_finished() && may_have_changed(run),
        until_window: !waiting && run.steps.values().any(|state| awaits_window(run, state)),
        site_move: run.site_move.clone(),
        gate,
        pause_before: run.pause().and_then(|pause| gate::first_step(run, pause)).cloned(),
        trigger: Some(trigger(run)),
        repaired_member: run.repair.as_ref().map(|repair| repair.member.clone()),
        transfer: transfer::view(run),
    }
}

fn phase_view(phase: &RunPhase) -> RunPhaseView {
    match phase {
        RunPhase::Checking => RunPhaseView::Checking,
        RunPhase::Running => RunPhaseView::Running,
        RunPhase::Halted { .. } => RunPhaseView::Halted,
        RunPhase::Aborting => RunPhaseView::Aborting,
        RunPhase::AbortHalted { .. } => RunPhaseView::AbortHalted,
        RunPhase::Succeeded => RunPhaseView::Succeeded,
        RunPhase::Aborted { .. } => RunPhaseView::Aborted,
        RunPhase::RolledBack => RunPhaseView::RolledBack,
    }
}

/// Returns `None` if the run has handed over no steps, or if a later role transfer has dropped them.
pub fn catch_up_progress(state: &ReplicatedState, id: &RunId, now: Moment) -> Option<CatchUpProgress> {
    if state.runs.get(id)?.handover? == StepHandover::Complete {
        return Some(CatchUpProgress::Complete);
    }
    state.owing_run(&id.group).filter(|owing| owing.id == *id)?;

    let attempt = state.open_run(&id.group).filter(|open| state.origin_of(open).is_some());
    let is_running = attempt.is_some_and(|attempt| !summary(attempt, now).waiting);
    Some(if is_running { CatchUpProgress::Running } else { CatchUpProgress::Waiting })
}

fn trigger(run: &Run) -> RunTriggerKind {
    let mut first_events = run.history.iter().take_while(|event| event.author.when == run.started.when);
    let is_scheduled_rehearsal = run.plan.is_rehearsal() && matches!(run.started.who, ChangeActor::Coordinator(_));
    if run.repair.is_some() {
        RunTriggerKind::AutomaticRepair
    } else if run.cause.is_some() {
        RunTriggerKind::AutomaticFailover
    } else if run.drill.is_some() {
        RunTriggerKind::Drill
    } else if is_scheduled_rehearsal
        || first_events.any(|event| history::classify(&event.what) == HistoryLineKind::StartedAsScheduled)
    {
        RunTriggerKind::Schedule
    } else {
        RunTriggerKind::Operator
    }
}

/// When the run halted or began waiting for an operator.
fn waiting_since(run: &Run) -> Option<Moment> {
    if run.phase.is_halted() {
        let mut lines = run.history.iter().rev();
        let halt = lines.find(|line| history::classify(&line.what) == HistoryLineKind::Halted);
        return halt.map(|line| line.author.when);
    }
    let waiting_steps = run.steps.values().filter(|step| step.verdict == StepStatus::Waiting);
    waiting_steps.filter_map(|step| step.began).min()
}

pub fn view(run: &Run, level: FeatureLevel, sessions: &AgentSessionRegistry, now: Moment) -> RunView {
    let context = RunWaitContext { run, level, sessions, now };
    let mut steps = Vec::new();
    for (number, stage) in run.plan.stages.iter().enumerate() {
        for step in &stage.steps {
            if let Some(state) = run.steps.get(&step.id) {
                let mut shown = step_view(run, &step.id, run.name_of(step), number, state, (sessions, now));
                shown.precheck = stage.precheck;
                shown.question = prompt(step, state);
                if let StepOperation::Act { tasks } = &step.work {
                    shown.stdin = PlannedCommandStdin::of(tasks);
                }
                shown.waits = context.waits(Some(step), state, shown.question.as_deref());
                if let Some(window) = step.window.as_ref().filter(|_| awaits_window(run, state)) {
                    shown.waits_for = window.describe_wait(now);
                    shown.note = format!("waits for {}", shown.waits_for);
                }
                steps.push(shown);
            }
        }
    }
    let undo = run.steps.iter().filter(|(id, _)| run.planned_step(id).is_none());
    let mut undo: Vec<StepView> = undo
        .map(|(id, state)| {
            let of = id.0.trim_end_matches("/undo");
            let undone = run.plan.steps().find(|step| of == step.id.0 || of.starts_with(&format!("{}.", step.id)));
            let name = undone.map_or_else(|| "undo".to_owned(), |step| format!("undo: {}", run.name_of(step)));
            let mut shown = step_view(run, id, &name, run.stage, state, (sessions, now));
            shown.stdin = undone.map(|step| PlannedCommandStdin::of(&step.undo)).unwrap_or_default();
            shown.undo = true;
            shown.waits = context.waits(None, state, None);
            shown
        })
        .collect();
    undo.sort_by_key(|step| (step.began.is_none(), step.began));
    steps.extend(undo);
    RunView {
        summary: summary(run, now),
        old: run.plan.old.clone(),
        new: run.plan.new.clone(),
        reason: run.plan.reason.clone(),
        inputs: run.plan.inputs.iter().filter(|(_, value)| !value.is_null()).map(clone_pair).collect(),
        overrides: run.plan.overrides.iter().chain(&run.overrides).map(clone_pair).collect(),
        epoch: run.plan.epoch,
        digest: run.digest.clone(),
        transferred: run.transferred,
        stage: run.stage,
        stages: run.plan.stages.len(),
        outage: run.outage,
        verifies_no_loss: run.plan.kind == RunbookKind::Forced && run.plan.verifies_no_loss(),
        accepted_loss: run.accepted_loss.clone(),
        catch_up: None,
        steps,
        words: available_commands(run, level),
        history: run.history.iter().map(history_line).collect(),
        now,
    }
}

/// Converts an event to a line in the history of a run or group.
pub fn history_line(event: &HistoryEvent) -> ChangeHistoryEntry {
    ChangeHistoryEntry { author: event.author.clone(), what: event.what.clone() }
}

fn clone_pair<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
    (key.clone(), value.clone())
}

/// Whether planned steps may still run: the run has not finished and is not being aborted.
pub(super) fn is_continuing(run: &Run) -> bool {
    !run.phase.is_finished() && !run.phase.is_abort()
}

/// Whether the step is waiting for its maintenance window, in a run that has not finished and is not being aborted.
fn awaits_window(run: &Run, state: &StepState) -> bool {
    state.verdict == StepStatus::AwaitsWindow && is_continuing(run)
}

/// Describes what an active run is waiting for: an operator, a maintenance window, or the end of the old primary's
/// leases.
fn describe_waits(run: &Run, now: Moment) -> String {
    let descriptions = run.current_steps().into_iter().filter_map(|id| {
        let (step, state) = (run.planned_step(&id)?, run.steps.get(&id)?);
        match &state.verdict {
            StepStatus::Waiting => {
                let question = prompt(step, state).unwrap_or_else(|| step.name.clone());
                Some(format!("step {id} waits for an operator: {question}"))
            }
            StepStatus::AwaitsWindow => {
                Some(format!("step {id} waits for {}", step.window.as_ref()?.describe_wait(now)))
            }
            StepStatus::AwaitsLease { since, .. } if now.since(*since) >= TYPICAL_TRANSFER_TIME => {
                Some(format!("step {id} waits until the old primary is fenced"))
            }
            StepStatus::Open
            | StepStatus::Probing { .. }
            | StepStatus::AwaitsLease { .. }
            | StepStatus::Done { .. }
            | StepStatus::Skipped { .. }
            | StepStatus::Failed { .. } => None,
        }
    });
    descriptions.collect::<Vec<_>>().join("; ")
}

/// Returns a step's prompt for the operator, with the results of earlier steps filled in.
fn prompt(step: &PlanStep, state: &StepState) -> Option<String> {
    match &step.work {
        StepOperation::Confirm { text } | StepOperation::Approval { text } => {
            Some(state.question.clone().unwrap_or_else(|| text.clone()))
        }
        StepOperation::Act { .. }
        | StepOperation::Transfer { .. }
        | StepOperation::Rejoin { .. }
        | StepOperation::Detach { .. }
        | StepOperation::Rearm
        | StepOperation::ProveUnreachable { .. } => None,
    }
}

/// Builds the view of one step. `live` holds the agent sessions and the current time.
fn step_view(
    run: &Run,
    id: &StepId,
    name: &str,
    stage: usize,
    state: &StepState,
    live: (&AgentSessionRegistry, Moment),
) -> StepView {
    let note = match &state.verdict {
        verdict if is_abandoned(run, verdict) => String::new(),
        StepStatus::Done { note, by } => by.as_ref().map_or(note.clone(), |by| format!("{note} by {}", by.who)),
        StepStatus::Skipped { why: reason } | StepStatus::Failed { why: reason } => reason.clone(),
        StepStatus::Probing { .. } => "the coordinators are checking the connections".to_owned(),
        StepStatus::AwaitsLease { ended, .. } => awaited_leases(ended),
        StepStatus::Open | StepStatus::Waiting | StepStatus::AwaitsWindow => String::new(),
    };
    StepView {
        id: id.clone(),
        name: name.to_owned(),
        stage,
        precheck: false,
        undo: false,
        state: step_status(run, state),
        note,
        waits_for: String::new(),
        waits: Vec::new(),
        holders: Vec::new(),
        gives_up: None,
        guards: None,
        question: None,
        stdin: Vec::new(),
        began: state.began,
        ended: state.ended,
        tasks: state.tasks.iter().map(|task| task_view(run, id, task, live)).collect(),
    }
}

/// Builds the note shown for a role transfer step, which waits until no host of the old primary can hold a lease.
fn awaited_leases(ended: &BTreeMap<HostName, String>) -> String {
    let ended: Vec<String> = ended.iter().map(|(host, how)| format!("{host}: {how}")).collect();
    let so_far = if ended.is_empty() { String::new() } else { format!("; so far {}", ended.join("; ")) };
    format!("waits until the old primary's lease is released or has expired{so_far}")
}

/// Whether the step was still waiting when its run was aborted. Such a step is no longer shown as waiting, and does not
/// prompt the operator.
fn is_abandoned(run: &Run, verdict: &StepStatus) -> bool {
    let waits = match verdict {
        StepStatus::Waiting
        | StepStatus::AwaitsWindow
        | StepStatus::Probing { .. }
        | StepStatus::AwaitsLease { .. } => true,
        StepStatus::Open | StepStatus::Done { .. } | StepStatus::Skipped { .. } | StepStatus::Failed { .. } => false,
    };
    waits && !is_continuing(run)
}

fn step_status(run: &Run, state: &StepState) -> StepDisplayState {
    match &state.verdict {
        verdict if is_abandoned(run, verdict) => return StepDisplayState::Pending,
        StepStatus::Waiting => return StepDisplayState::Waiting,
        StepStatus::AwaitsWindow => return StepDisplayState::Pending,
        StepStatus::Probing { .. } | StepStatus::AwaitsLease { .. } => return StepDisplayState::Running,
        StepStatus::Done { .. } => return StepDisplayState::Done,
        StepStatus::Skipped { .. } => return StepDisplayState::Skipped,
        StepStatus::Failed { .. } => return StepDisplayState::Failed,
        StepStatus::Open => {}
    }
    let any = |test: &dyn Fn(&TaskStatus) -> bool| state.tasks.iter().any(|task| test(&task.status));
    if any(&|status| *status == TaskStatus::Ended { outcome: TaskOutcome::Unknown }) {
        StepDisplayState::Unknown
    } else if any(&TaskStatus::is_unsuccessful) {
        StepDisplayState::Failed
    } else if state.began.is_none() || state.tasks.iter().all(|task| task.status == TaskStatus::Pending) {
        StepDisplayState::Pending
    } else if !state.is_finished() {
        StepDisplayState::Running
    } else if state.tasks.iter().all(|task| matches!(task.status, TaskStatus::Skipped { .. })) {
        StepDisplayState::Skipped
    } else {
        StepDisplayState::Done
    }
}

/// Explains why a pending task has not been sent to its agent: the run is halted, or a retry delay has not passed.
/// Returns `None` if the task may have been sent. Also returns `None` if the host is disconnected, because that is
/// reported separately.
fn undispatched_reason(
    run: &Run,
    task: &TaskState,
    (sessions, now): (&AgentSessionRegistry, Moment),
) -> Option<&'static str> {
    let TaskStatus::Due { not_before, .. } = &task.status else { return None };
    sessions.session_of(&task.host)?;
    let (until, reason) = match run.phase.is_halted() {
        true => (waiting_since(run)?, "not dispatched while the run is halted"),
        false => (now, "will be retried after a delay"),
    };
    (*not_before > until).then_some(reason)
}

fn task_view(run: &Run, step: &StepId, task: &TaskState, (sessions, now): (&AgentSessionRegistry, Moment)) -> TaskView {
    let live = match task.status {
        TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => {
            sessions.task_progress(&task.host, &run.task_id(step, task)).unwrap_or_default()
        }
        _ => Default::default(),
    };
    let not_ordered = if live.accepted { None } else { undispatched_reason(run, task, (sessions, now)) };
    let state = match &task.status {
        TaskStatus::Pending => TaskDisplayState::Pending,
        TaskStatus::Due { .. } if live.accepted => TaskDisplayState::Running,
        TaskStatus::Due { .. } if not_ordered.is_some() => TaskDisplayState::Pending,
        TaskStatus::Due { .. } => TaskDisplayState::Dispatched,
        TaskStatus::Fencing { .. } => TaskDisplayState::Fencing,
        TaskStatus::Skipped { .. } => TaskDisplayState::Skipped,
        TaskStatus::Ended { outcome } => match outcome {
            TaskOutcome::Unchanged => TaskDisplayState::Unchanged,
            TaskOutcome::Changed => TaskDisplayState::Changed,
            TaskOutcome::Failed => TaskDisplayState::Failed,
            TaskOutcome::Refused => TaskDisplayState::Refused,
            TaskOutcome::Unknown => TaskDisplayState::Unknown,
        },
    };
    let report = task.report.as_ref();
    let summary = match &task.status {
        TaskStatus::Skipped { why: reason } => reason.clone(),
        TaskStatus::Pending if task.attempt > 0 && run.phase.is_halted() => {
            "will be retried once the run's other blockers are resolved".to_owned()
        }
        TaskStatus::Pending => String::new(),
        _ => match not_ordered {
            Some(reason) => reason.to_owned(),
            None => report.map_or(String::new(), |report| report.summary.clone()),
        },
    };
    TaskView {
        host: task.host.clone(),
        action: task.action.clone(),
        attempt: task.attempt,
        state,
        summary,
        fault: report.and_then(|report| report.fault.clone()),
        progress: live.progress,
        output: report.map(|report| report.output.clone()).unwrap_or_default(),
        data: report.map(|report| report.data.clone()).unwrap_or_default(),
        attachments: report.map(|report| report.attachments.clone()).unwrap_or_default(),
        // Show the duration only for a finished task. While a retry is running, the stored report belongs to the
        // previous attempt.
        took: report.filter(|_| task.status.is_finished()).map(|report| report.ended.since(report.started)),
        began: match task.status {
            TaskStatus::Due { since, not_before, .. } => Some(since.max(not_before)),
            TaskStatus::Pending | TaskStatus::Fencing { .. } => None,
            TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => report.map(|report| report.started),
        },
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::{LogCommand, TaskSelector};
    use baton_proto::v1::Hello;

    use super::*;
    use crate::fixtures::{RunFixture, group_file};

    #[test]
    fn run_waiting_for_maintenance_window_does_not_need_operator() {
        let begins = "on: new.database, service.start: { name: db }";
        let steps = format!("steps:\n  - {{ {begins} }}\n  - {{ {begins}, window: noon }}\n  - role.transfer: {{}}\n");
        let mut world = RunFixture::start(&group_file(), &steps);
        let descriptions = |world: &RunFixture| {
            let summary = summary(world.run(), Moment(1000));
            (summary.changed, summary.waiting, summary.until_window)
        };
        assert!(!descriptions(&world).2, "the first step is still running");
        world.finish_task("1", "db2", TaskOutcome::Changed);
        assert_eq!(descriptions(&world), (true, false, true));
    }

    /// Regression test: a pending retry was shown as dispatched, so `baton` kept watching a halted run.
    #[test]
    fn pending_retry_is_not_shown_as_dispatched() {
        let again = "service.start: { name: db }, retry: { attempts: 2, delay: 5m }";
        let stop = "on: old.database, service.stop: { name: db }";
        let both = format!("      - {{ on: new.database, {again} }}\n      - {{ {stop} }}\n");
        let mut world =
            RunFixture::start(&group_file(), &format!("steps:\n  - together:\n{both}  - role.transfer: {{}}\n"));
        let (sessions, _events) = AgentSessionRegistry::new();
        let opened = sessions.open(&"db2".parse().expect("a name"), Hello::default());
        let task = |world: &RunFixture, now: u64| {
            let view = view(world.run(), world.state.level, &sessions, Moment(now));
            (view.steps[0].tasks[0].state, view.steps[0].tasks[0].summary.clone())
        };
        world.finish_task("1.1", "db2", TaskOutcome::Failed);
        assert_eq!(task(&world, 1_000), (TaskDisplayState::Pending, "will be retried after a delay".to_owned()));
        assert_eq!(task(&world, 301_000).0, TaskDisplayState::Dispatched);
        world.finish_task("1.2", "db1", TaskOutcome::Failed);
        assert_eq!(
            task(&world, 301_000),
            (TaskDisplayState::Pending, "not dispatched while the run is halted".to_owned())
        );
        sessions.close(&"db2".parse().expect("a name"), opened.id);
        assert_eq!(task(&world, 301_000).0, TaskDisplayState::Dispatched, "the disconnected host is reported instead");
    }

    /// Regression test: the failed attempt's duration was shown next to the new attempt.
    #[test]
    fn running_attempt_does_not_show_previous_attempts_duration() {
        let steps = "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n";
        let mut world = RunFixture::start(&group_file(), steps);
        let (sessions, _events) = AgentSessionRegistry::new();
        let task = |world: &RunFixture| {
            let view = view(world.run(), world.state.level, &sessions, Moment(1000));
            (view.steps[0].tasks[0].attempt, view.steps[0].tasks[0].took)
        };
        world.finish_task("1", "db2", TaskOutcome::Failed);
        assert_eq!(task(&world), (1, Some(TimeSpan(1))));
        let run = world.run.clone();
        world.apply_command("ana", LogCommand::RetryTasks { run, target: TaskSelector { step: None, host: None } });
        assert_eq!(task(&world), (2, None));
    }
}
