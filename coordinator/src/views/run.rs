//! The view of a run.

use std::collections::BTreeMap;

use baton_engine::{
    level::Level,
    progress::may_have_changed,
    state::{Happening, Phase, Run, StepState, TaskState, TaskStatus, run::Verdict},
};
use baton_model::{
    ids::{HostName, StepId},
    outcome::Outcome,
    plan::{Stdin, Step, Work},
    time::{Moment, Span},
    view::{HistoryLine, RunSummary, RunView, StepView, StepWord, TaskView, TaskWord},
};

use super::{waits::Sight, words::words};
use crate::sessions::Sessions;

/// A usual transfer of the role takes less than this.
const HANDOVER: Span = Span::from_secs(3);

pub fn summary(run: &Run, now: Moment) -> RunSummary {
    let why = match &run.phase {
        Phase::Halted { why } | Phase::AbortHalted { why } => why.clone(),
        Phase::Aborted { note } => note.clone(),
        Phase::Running => waits(run, now),
        Phase::Checking => "what it started for is looked at again".to_owned(),
        Phase::Aborting | Phase::RolledBack => run.rollback_cause.clone().unwrap_or_default(),
        Phase::Succeeded => String::new(),
    };
    let wants_a_word = goes_on(run) && run.steps.values().any(|step| step.verdict == Verdict::Waiting);
    let waiting = !run.phase.is_over() && (run.phase.is_halted() || wants_a_word);
    RunSummary {
        id: run.id.clone(),
        group: run.plan.group.clone(),
        runbook: run.plan.runbook.clone(),
        kind: run.plan.kind,
        phase: run.phase.as_str().to_owned(),
        why,
        started: run.started.clone(),
        ended: run.ended,
        over: run.phase.is_over(),
        waiting,
        since: if waiting { since(run) } else { None },
        changed: !run.phase.is_over() && may_have_changed(run),
        until_window: !waiting && run.steps.values().any(|state| awaits(run, state)),
    }
}

/// When the run halted, or asked a person.
fn since(run: &Run) -> Option<Moment> {
    if run.phase.is_halted() {
        let mut lines = run.history.iter().rev();
        let halt = lines.find(|line| line.what.starts_with("halted: ") || line.what.starts_with("abort halted: "));
        return halt.map(|line| line.author.when);
    }
    let asked = run.steps.values().filter(|step| step.verdict == Verdict::Waiting);
    asked.filter_map(|step| step.began).min()
}

pub fn view(run: &Run, level: Level, sessions: &Sessions, now: Moment) -> RunView {
    let sight = Sight { run, level, sessions, now };
    let mut steps = Vec::new();
    for (number, stage) in run.plan.stages.iter().enumerate() {
        for step in &stage.steps {
            if let Some(state) = run.steps.get(&step.id) {
                let mut shown = step_view(run, &step.id, run.name_of(step), number, state, (sessions, now));
                shown.precheck = stage.precheck;
                shown.question = question(step, state);
                if let Work::Act { tasks } = &step.work {
                    shown.stdin = Stdin::of(tasks);
                }
                shown.waits = sight.waits(Some(step), state, shown.question.as_deref());
                if let Some(window) = step.window.as_ref().filter(|_| awaits(run, state)) {
                    shown.waits_for = window.wait(now);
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
            shown.stdin = undone.map(|step| Stdin::of(&step.undo)).unwrap_or_default();
            shown.undo = true;
            shown.waits = sight.waits(None, state, None);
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
        inputs: run.plan.inputs.iter().filter(|(_, value)| !value.is_null()).map(own).collect(),
        overrides: run.plan.overrides.iter().chain(&run.overrides).map(own).collect(),
        epoch: run.plan.epoch,
        digest: run.digest.clone(),
        transferred: run.transferred,
        stage: run.stage,
        stages: run.plan.stages.len(),
        outage: run.outage,
        accepted_loss: run.accepted_loss.clone(),
        steps,
        words: words(run, level),
        history: run.history.iter().map(line).collect(),
        now,
    }
}

/// A line in the record of a run or a group.
pub fn line(happening: &Happening) -> HistoryLine {
    HistoryLine { author: happening.author.clone(), what: happening.what.clone() }
}

fn own<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
    (key.clone(), value.clone())
}

/// Whether planned steps may still come: the run is neither over nor being aborted.
fn goes_on(run: &Run) -> bool {
    !run.phase.is_over() && !run.phase.is_abort()
}

/// Whether the step still waits for its window, and the run goes on.
fn awaits(run: &Run, state: &StepState) -> bool {
    state.verdict == Verdict::AwaitsWindow && goes_on(run)
}

/// What a running run waits for: people, windows, or the end of the old primary's leases.
fn waits(run: &Run, now: Moment) -> String {
    let told = run.current_steps().into_iter().filter_map(|id| {
        let (step, state) = (run.planned_step(&id)?, run.steps.get(&id)?);
        match &state.verdict {
            Verdict::Waiting => {
                let question = question(step, state).unwrap_or_else(|| step.name.clone());
                Some(format!("step {id} waits for a person: {question}"))
            }
            Verdict::AwaitsWindow => Some(format!("step {id} waits for {}", step.window.as_ref()?.wait(now))),
            Verdict::AwaitsLease { since, .. } if now.since(*since) >= HANDOVER => {
                Some(format!("step {id} waits until the old primary certainly serves no more"))
            }
            Verdict::Open
            | Verdict::Probing { .. }
            | Verdict::AwaitsLease { .. }
            | Verdict::Done { .. }
            | Verdict::Skipped { .. }
            | Verdict::Failed { .. } => None,
        }
    });
    told.collect::<Vec<_>>().join("; ")
}

/// The question of a step, with the values that earlier steps registered.
fn question(step: &Step, state: &StepState) -> Option<String> {
    match &step.work {
        Work::Confirm { text } | Work::Approval { text } => {
            Some(state.question.clone().unwrap_or_else(|| text.clone()))
        }
        Work::Act { .. }
        | Work::Transfer { .. }
        | Work::Rejoin { .. }
        | Work::Detach { .. }
        | Work::Rearm
        | Work::ProveUnreachable { .. } => None,
    }
}

/// `live`: the agents that are connected, and the time.
fn step_view(
    run: &Run,
    id: &StepId,
    name: &str,
    stage: usize,
    state: &StepState,
    live: (&Sessions, Moment),
) -> StepView {
    let note = match &state.verdict {
        verdict if given_up(run, verdict) => String::new(),
        Verdict::Done { note, by } => by.as_ref().map_or(note.clone(), |by| format!("{note} by {}", by.who)),
        Verdict::Skipped { why } | Verdict::Failed { why } => why.clone(),
        Verdict::Probing { .. } => "the coordinators try to connect".to_owned(),
        Verdict::AwaitsLease { ended, .. } => awaited_leases(ended),
        Verdict::Open | Verdict::Waiting | Verdict::AwaitsWindow => String::new(),
    };
    StepView {
        id: id.clone(),
        name: name.to_owned(),
        stage,
        precheck: false,
        undo: false,
        state: word_of_step(run, state),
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

/// The role moves when no host can hold a lease any more.
fn awaited_leases(ended: &BTreeMap<HostName, String>) -> String {
    let ended: Vec<String> = ended.iter().map(|(host, how)| format!("{host}: {how}")).collect();
    let so_far = if ended.is_empty() { String::new() } else { format!("; so far {}", ended.join("; ")) };
    format!("waits until the old primary's lease is released or has certainly run out{so_far}")
}

/// Whether the step was waiting when the run was aborted. It no longer waits then, and nobody is asked.
fn given_up(run: &Run, verdict: &Verdict) -> bool {
    let waits = match verdict {
        Verdict::Waiting | Verdict::AwaitsWindow | Verdict::Probing { .. } | Verdict::AwaitsLease { .. } => true,
        Verdict::Open | Verdict::Done { .. } | Verdict::Skipped { .. } | Verdict::Failed { .. } => false,
    };
    waits && !goes_on(run)
}

fn word_of_step(run: &Run, state: &StepState) -> StepWord {
    match &state.verdict {
        verdict if given_up(run, verdict) => return StepWord::Pending,
        Verdict::Waiting => return StepWord::Waiting,
        Verdict::AwaitsWindow => return StepWord::Pending,
        Verdict::Probing { .. } | Verdict::AwaitsLease { .. } => return StepWord::Running,
        Verdict::Done { .. } => return StepWord::Done,
        Verdict::Skipped { .. } => return StepWord::Skipped,
        Verdict::Failed { .. } => return StepWord::Failed,
        Verdict::Open => {}
    }
    let any = |test: &dyn Fn(&TaskStatus) -> bool| state.tasks.iter().any(|task| test(&task.status));
    if any(&|status| *status == TaskStatus::Ended { outcome: Outcome::Unknown }) {
        StepWord::Unknown
    } else if any(&TaskStatus::is_bad) {
        StepWord::Failed
    } else if state.began.is_none() || state.tasks.iter().all(|task| task.status == TaskStatus::Pending) {
        StepWord::Pending
    } else if !state.is_over() {
        StepWord::Running
    } else if state.tasks.iter().all(|task| matches!(task.status, TaskStatus::Skipped { .. })) {
        StepWord::Skipped
    } else {
        StepWord::Done
    }
}

/// Why a task that is due was certainly not ordered yet. If its host is away, that is reported instead.
fn not_ordered(run: &Run, task: &TaskState, (sessions, now): (&Sessions, Moment)) -> Option<&'static str> {
    let TaskStatus::Due { not_before, .. } = &task.status else { return None };
    sessions.session_of(&task.host)?;
    let (until, why) = match run.phase.is_halted() {
        true => (since(run)?, "is not ordered while the run is halted"),
        false => (now, "is tried again after a pause"),
    };
    (*not_before > until).then_some(why)
}

fn task_view(run: &Run, step: &StepId, task: &TaskState, (sessions, now): (&Sessions, Moment)) -> TaskView {
    let live = match task.status {
        TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => {
            sessions.live(&task.host, &run.task_id(step, task)).unwrap_or_default()
        }
        _ => Default::default(),
    };
    let not_ordered = if live.accepted { None } else { not_ordered(run, task, (sessions, now)) };
    let state = match &task.status {
        TaskStatus::Pending => TaskWord::Pending,
        TaskStatus::Due { .. } if live.accepted => TaskWord::Running,
        TaskStatus::Due { .. } if not_ordered.is_some() => TaskWord::Pending,
        TaskStatus::Due { .. } => TaskWord::Dispatched,
        TaskStatus::Fencing { .. } => TaskWord::Fencing,
        TaskStatus::Skipped { .. } => TaskWord::Skipped,
        TaskStatus::Ended { outcome } => match outcome {
            Outcome::Unchanged => TaskWord::Unchanged,
            Outcome::Changed => TaskWord::Changed,
            Outcome::Failed => TaskWord::Failed,
            Outcome::Refused => TaskWord::Refused,
            Outcome::Unknown => TaskWord::Unknown,
        },
    };
    let report = task.report.as_ref();
    let summary = match &task.status {
        TaskStatus::Skipped { why } => why.clone(),
        TaskStatus::Pending if task.attempt > 0 && run.phase.is_halted() => {
            "is tried again when everything else that holds the run up is decided about".to_owned()
        }
        TaskStatus::Pending => String::new(),
        _ => match not_ordered {
            Some(why) => why.to_owned(),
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
        // While another attempt is open, the report is that of the one before.
        took: report.filter(|_| task.status.is_over()).map(|report| report.ended.since(report.started)),
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::{Command, Target};
    use baton_proto::v1::Hello;

    use super::*;
    use crate::views::tests::{World, group_file};

    #[test]
    fn a_run_that_waits_for_its_window_needs_nobody() {
        let begins = "on: new.database, service.start: { name: db }";
        let steps = format!("steps:\n  - {{ {begins} }}\n  - {{ {begins}, window: noon }}\n  - role.transfer: {{}}\n");
        let mut world = World::start(&group_file(), &steps);
        let told = |world: &World| {
            let summary = summary(world.run(), Moment(1000));
            (summary.changed, summary.waiting, summary.until_window)
        };
        assert!(!told(&world).2, "it is at work");
        world.ends("1", "db2", Outcome::Changed);
        assert_eq!(told(&world), (true, false, true));
    }

    /// It was said to be ordered, and a watch did not end while its run was halted.
    #[test]
    fn an_attempt_that_is_still_to_come_is_not_called_ordered() {
        let again = "service.start: { name: db }, retry: { attempts: 2, delay: 5m }";
        let stop = "on: old.database, service.stop: { name: db }";
        let both = format!("      - {{ on: new.database, {again} }}\n      - {{ {stop} }}\n");
        let mut world = World::start(&group_file(), &format!("steps:\n  - together:\n{both}  - role.transfer: {{}}\n"));
        let (sessions, _events) = Sessions::new();
        let opened = sessions.open(&"db2".parse().expect("a name"), Hello::default());
        let task = |world: &World, now: u64| {
            let view = view(world.run(), world.state.level, &sessions, Moment(now));
            (view.steps[0].tasks[0].state, view.steps[0].tasks[0].summary.clone())
        };
        world.ends("1.1", "db2", Outcome::Failed);
        assert_eq!(task(&world, 1_000), (TaskWord::Pending, "is tried again after a pause".to_owned()));
        assert_eq!(task(&world, 301_000).0, TaskWord::Dispatched);
        world.ends("1.2", "db1", Outcome::Failed);
        assert_eq!(task(&world, 301_000), (TaskWord::Pending, "is not ordered while the run is halted".to_owned()));
        sessions.close(&"db2".parse().expect("a name"), opened.id);
        assert_eq!(task(&world, 301_000).0, TaskWord::Dispatched, "its host is away, and that is told");
    }

    /// The time of the failed attempt stood beside the new one, as if that had begun so long ago.
    #[test]
    fn an_attempt_at_work_is_not_shown_with_the_time_of_the_one_before() {
        let steps = "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n";
        let mut world = World::start(&group_file(), steps);
        let (sessions, _events) = Sessions::new();
        let task = |world: &World| {
            let view = view(world.run(), world.state.level, &sessions, Moment(1000));
            (view.steps[0].tasks[0].attempt, view.steps[0].tasks[0].took)
        };
        world.ends("1", "db2", Outcome::Failed);
        assert_eq!(task(&world), (1, Some(Span(1))));
        let run = world.run.clone();
        world.tell("ana", Command::RetryTasks { run, target: Target { step: None, host: None } });
        assert_eq!(task(&world), (2, None));
    }
}
