//! The committed state of the task dispatch model: the real engine's state, plus the history that the invariant checks
//! need.
//!
//! The audit trail, run history and cached responses are cleared. They affect no decision, and would make equivalent
//! states differ.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    apply::{LogPosition, apply},
    command::{LogCommand, Proposal, ProposalResult, TaskSelector},
    level::FeatureLevel,
    state::{AuditTrailHead, ReplicatedState, Run, TaskState, TaskStatus},
    supersession,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{HostName, RunId, StepId, TaskId},
    outcome::{Fault, TaskOutcome, TaskReport},
    plan::{ExecutionPlan, PlannedTask, RunbookKind, StepOperation, UnreachableHostPolicy},
    time::Moment,
};
use serde_json::Value;

use crate::procedure::{self, NOW, group_name, host_name, step};

/// A timestamp later than every deadline in the model.
const LATER: Moment = Moment(2_000_000_000);

/// An entry that a leader may append to the log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DispatchModelLogEntry {
    Start,
    /// Starts a failover that supersedes the open run.
    Supersede,
    Report(TaskId, TaskOutcome),
    Decline(TaskId),
    Fenced {
        run: RunId,
        host: HostName,
        index: u64,
    },
    Expire(TaskId),
    /// Records that the leader is about to send this task to its host.
    Dispatch(TaskId),
    /// Skips this task because its host is unreachable. Allowed only if its runbook step has `unreachable: skip`.
    SkipUnreachable(TaskId),
    Abort(RunId),
    Skip(RunId, StepId),
    Retry(RunId),
    Resume(RunId),
}

/// The committed engine state in the task dispatch model.
#[derive(Debug, Clone, PartialEq)]
pub struct DispatchModelCommittedState {
    pub state: ReplicatedState,
    /// Every task that the Raft log has ever allowed to start, with the index of the entry that allowed it. A task
    /// appears once for each such entry.
    pub authorized_orders: BTreeSet<(TaskId, u64)>,
    /// The highest fencing token that each host has acknowledged, per run.
    pub fenced: BTreeMap<(RunId, HostName), u64>,
    /// What every runbook step does when its host is unreachable.
    unreachable: UnreachableHostPolicy,
    /// Whether a failover may supersede a run.
    supersedes: bool,
}

impl DispatchModelCommittedState {
    /// The initial state: the group is defined, `h1` is primary, and no run is open.
    pub fn initial(unreachable: UnreachableHostPolicy, supersedes: bool) -> Self {
        let (authorities, fenced) = (BTreeSet::new(), BTreeMap::new());
        let mut record =
            Self { state: ReplicatedState::default(), authorized_orders: authorities, fenced, unreachable, supersedes };
        let definition = procedure::definition(None);
        let answer = record.apply(LogCommand::DefineGroup { group: group_name(), definition, as_before: None }, NOW);
        assert_eq!(answer, ProposalResult::Defined { revision: 1 });
        if supersedes {
            assert_eq!(
                record.apply(LogCommand::RaiseLevel { level: FeatureLevel::SUPPORTED }, NOW),
                ProposalResult::Done
            );
        }
        record
    }

    /// Returns the state after this entry, or `None` if the entry changes nothing.
    pub fn after(&self, entry: &DispatchModelLogEntry) -> Option<Self> {
        let mut next = self.clone();
        let when = if matches!(entry, DispatchModelLogEntry::Expire(_)) { LATER } else { NOW };
        let answer = next.apply(self.command(entry), when);
        if matches!(answer, ProposalResult::Already | ProposalResult::Refused { .. }) {
            return None;
        }
        if let DispatchModelLogEntry::Fenced { run, host, index } = entry {
            next.fenced.insert((run.clone(), host.clone()), *index);
        }
        Some(next)
    }

    fn apply(&mut self, command: LogCommand, when: Moment) -> ProposalResult {
        let author = ChangeAuthor { who: ChangeActor::Operator("anna".to_owned()), when, why: "because".to_owned() };
        let position = LogPosition { index: self.state.index + 1, term: 1 };
        let answer = apply(&mut self.state, position, &Proposal { author, request: None, command });
        self.state.audit = AuditTrailHead::default();
        self.state.latest = NOW;
        for run in self.state.runs.values_mut() {
            run.history.clear();
            for (step, state) in &run.steps {
                for task in &state.tasks {
                    if let TaskStatus::Due { index, .. } = task.status {
                        self.authorized_orders.insert((run.task_id(step, task), index));
                    }
                }
            }
        }
        answer
    }

    fn command(&self, entry: &DispatchModelLogEntry) -> LogCommand {
        match entry.clone() {
            DispatchModelLogEntry::Start | DispatchModelLogEntry::Supersede => {
                let kind =
                    if *entry == DispatchModelLogEntry::Start { RunbookKind::Planned } else { RunbookKind::Forced };
                let plan = supersession::for_operator(&self.state, self.plan(kind), |_| true);
                LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None }
            }
            DispatchModelLogEntry::Report(task, outcome) => {
                LogCommand::ReportTask { task, report: Box::new(report(outcome)) }
            }
            DispatchModelLogEntry::Decline(task) => {
                LogCommand::DeclineTask { task, fault: Fault::new("BTN-0433", "it is over", "") }
            }
            DispatchModelLogEntry::Fenced { run, host, index } => LogCommand::AcknowledgeFence { run, host, index },
            DispatchModelLogEntry::Expire(task) => LogCommand::ExpireTask { task },
            DispatchModelLogEntry::Dispatch(task) => LogCommand::RecordDispatch { tasks: vec![task] },
            DispatchModelLogEntry::SkipUnreachable(task) => {
                LogCommand::SkipUnreachable { task, evidence: String::new(), at_rest: false }
            }
            DispatchModelLogEntry::Abort(run) => LogCommand::AbortRun { run },
            DispatchModelLogEntry::Skip(run, step) => {
                LogCommand::SkipTasks { run, target: TaskSelector { step: Some(step), host: None } }
            }
            DispatchModelLogEntry::Retry(run) => {
                LogCommand::RetryTasks { run, target: TaskSelector { step: None, host: None } }
            }
            DispatchModelLogEntry::Resume(run) => LogCommand::ResumeRun { run },
        }
    }

    /// A switchover plan: stop the old primary, transfer the role, start the new primary.
    ///
    /// If a failover may supersede it, it first prepares the new primary. The failover lacks that step, so only the
    /// engine can make it wait for that task.
    fn plan(&self, kind: RunbookKind) -> ExecutionPlan {
        procedure::plan(&self.state, kind, |old, new| {
            let mut stop = step("stop", act(old, "service.stop"));
            stop.undo = vec![task(old, "service.start")];
            let moves = step("move", StepOperation::Transfer { detach_old: false, because: None });
            let mut start = step("start", act(new, "service.start"));
            (stop.unreachable, start.unreachable) = (self.unreachable, self.unreachable);
            let prepare =
                (self.supersedes && kind == RunbookKind::Planned).then(|| step("prepare", act(new, "exec.run")));
            prepare.into_iter().chain([stop, moves, start]).collect()
        })
    }

    /// Looks up a task's state.
    pub fn task(&self, id: &TaskId) -> Option<&TaskState> {
        self.state.runs.get(&id.run)?.task(id)
    }

    /// Whether this task attempt is known to have finished. An attempt with an unknown outcome does not count, because
    /// it may still take effect until it is fenced.
    pub fn is_known_finished(&self, id: &TaskId) -> bool {
        let Some(task) = self.task(id) else { return false };
        let in_doubt = task.report.as_ref().is_some_and(|report| report.outcome == TaskOutcome::Unknown);
        task.attempt > id.attempt
            || match task.status {
                TaskStatus::Ended { outcome } => outcome != TaskOutcome::Unknown,
                TaskStatus::Skipped { .. } => !in_doubt,
                TaskStatus::Pending | TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => false,
            }
    }

    /// Whether a failover has superseded the task's run, and has moved the role without skipping a task.
    pub fn is_overtaken(&self, id: &TaskId) -> bool {
        let was_skipped =
            |run: &Run| run.planned_tasks().any(|(_, task)| matches!(task.status, TaskStatus::Skipped { .. }));
        let has_moved = |run: &Run| run.plan.supersedes.as_ref() == Some(&id.run) && run.transferred;
        self.state.runs.values().any(|run| has_moved(run) && !was_skipped(run))
    }

    /// Whether the task that stops the old primary was skipped without confirmation that it had stopped. In that case
    /// the operator is responsible if two hosts serve at once.
    pub fn stop_was_skipped(&self) -> bool {
        let stops = self.state.runs.values().flat_map(|run| run.steps.get(&StepId("stop".to_owned())));
        stops.flat_map(|step| &step.tasks).any(|task| matches!(task.status, TaskStatus::Skipped { .. }))
    }
}

fn task(host: usize, action: &str) -> PlannedTask {
    PlannedTask { host: host_name(host), action: action.to_owned(), params: Value::Null, deferred: false }
}

fn act(host: usize, action: &str) -> StepOperation {
    StepOperation::Act { tasks: vec![task(host, action)] }
}

pub fn report(outcome: TaskOutcome) -> TaskReport {
    TaskReport {
        outcome,
        summary: String::new(),
        fault: (!outcome.is_success()).then(|| Fault::new("BTN-0400", "it did not go well", "")),
        output: Default::default(),
        data: Value::Null,
        attachments: Vec::new(),
        started: NOW,
        ended: NOW,
    }
}
