//! The state of a run: one execution of a plan, with the status of each task.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use baton_model::{
    action::ActionSpec,
    author::ChangeAuthor,
    data_loss::DataLossAcceptance,
    digest::Digest,
    ids::{HostName, MemberName, RunId, SiteMoveId, StepId, TaskId},
    outage::Outage,
    outcome::{TaskOutcome, TaskReport},
    plan::{ExecutionPlan, PlanStep, StepMaintenanceWindow},
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use super::{AutomaticFailoverLockout, DrillRun, MemberUnavailability};

/// Maximum number of history events kept per run.
pub const HISTORY_MAX: usize = 400;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Run {
    pub id: RunId,
    /// The plan being executed. It is in an `Arc` because it never changes, can cover a thousand hosts and is read for
    /// every task report.
    pub plan: Arc<ExecutionPlan>,
    pub digest: Digest,
    pub phase: RunPhase,
    pub started: ChangeAuthor,
    #[serialize_always]
    pub ended: Option<Moment>,
    /// Index of the current stage. Unless `postponed` is set, earlier stages have finished and later ones have not
    /// started.
    pub stage: usize,
    /// Whether the steps of the current stage have been started.
    pub stage_begun: bool,
    pub steps: BTreeMap<StepId, StepState>,
    /// Safety checks that an operator overrode after the start, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, String>,
    /// Results of steps that use the `register` option, by name. Later steps of this run can read them.
    pub registered: BTreeMap<String, Value>,
    /// Whether this run has moved the primary role. An abort does not move it back; only another switchover can.
    pub transferred: bool,
    /// The earlier values of the parts of the group's state that this run changed. They are restored if the run is
    /// aborted before the primary role moves. Since feature level 4.
    #[serde(default, skip_serializing_if = "GroupStateBeforeRun::is_empty")]
    pub before: GroupStateBeforeRun,
    /// Whether the changes left by this aborted run are resolved: an operator acknowledged them, or an equivalent later
    /// run succeeded. Since feature level 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub settled: bool,
    /// The client outage during the role transfer, as far as it was measured. Since feature level 5.
    pub outage: Option<Outage>,
    /// Set if the run is part of a drill. Since feature level 5.
    pub drill: Option<DrillRun>,
    /// Describes the failure that triggered an automatic failover. Unset for other runs.
    pub cause: Option<String>,
    /// The data loss accepted at the start, for this run only. `started` records who accepted it and when.
    pub accepted_loss: Option<DataLossAcceptance>,
    /// The failure that triggered an automatic rollback. Since feature level 7.
    pub rollback_cause: Option<String>,
    /// Set if a coordinator started the run as a repair. Since feature level 7.
    pub repair: Option<super::RepairTarget>,
    /// The results of the run's `replica.*` steps. Since feature level 7.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub replication: super::RunReplicationState,
    /// The site move that started the run. Since feature level 7.
    pub site_move: Option<SiteMoveId>,
    /// The gates that have not opened yet. Since feature level 7.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gates: Vec<super::Gate>,
    /// Set once a step of an independent sequence has failed. Since feature level 8.
    pub postponed: Option<PostponedSequences>,
    /// Set if this finished run's result depends on its owed steps: it has left them to a repair, or an operator has
    /// retried them. Since feature level 9.
    pub handover: Option<StepHandover>,
    /// The finished run whose retry has started this one. Since feature level 9.
    pub retry_of: Option<RunId>,
    /// The steps at which an operator has aborted the run. Since feature level 9.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted_at: Vec<StepId>,
    /// The undo steps that remain; the last in the list runs next. Set during an abort, once all hosts have confirmed
    /// that their tasks have stopped.
    #[serialize_always]
    pub undo: Option<Vec<StepId>>,
    /// The run's fencing token: the Raft log index of the last entry that issued or cancelled any of its tasks.
    pub mark: u64,
    pub history: VecDeque<HistoryEvent>,
}

/// The state of the steps that a run has handed over to `catch-up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepHandover {
    /// The steps are owed, unless the role has moved again.
    Incomplete,
    /// Each step was performed or waived.
    Complete,
}

/// The independent sequences in which a step has failed. The run first performs all other stages, and then returns to
/// the stages of these sequences.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PostponedSequences {
    pub names: BTreeSet<String>,
    pub has_returned: bool,
}

/// The original values of the parts of a group's state that a run changed, saved so that an abort can restore them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct GroupStateBeforeRun {
    /// The previous status of each member that a step detached or rejoined. `None` means a healthy standby.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standings: BTreeMap<MemberName, Option<MemberUnavailability>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limited: Option<AutomaticFailoverLockout>,
}

impl GroupStateBeforeRun {
    pub fn is_empty(&self) -> bool {
        self.standings.is_empty() && self.limited.is_none()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "phase")]
pub enum RunPhase {
    /// An automatic run is rechecking the failure that triggered it. No task has been sent.
    Checking,
    Running,
    /// No new tasks are dispatched until an operator decides.
    Halted {
        why: String,
    },
    /// The run is being aborted: running tasks are cancelled first, and then the undo steps run.
    Aborting,
    /// An undo step failed and an operator must decide.
    AbortHalted {
        why: String,
    },
    Succeeded,
    /// Aborted without a full rollback: nothing needed undoing, some changes remain, or the role had already moved.
    Aborted {
        note: String,
    },
    RolledBack,
}

impl RunPhase {
    pub fn is_finished(&self) -> bool {
        matches!(self, RunPhase::Succeeded | RunPhase::Aborted { .. } | RunPhase::RolledBack)
    }
    pub fn is_halted(&self) -> bool {
        matches!(self, RunPhase::Halted { .. } | RunPhase::AbortHalted { .. })
    }
    /// Whether the run is being aborted.
    pub fn is_abort(&self) -> bool {
        matches!(self, RunPhase::Aborting | RunPhase::AbortHalted { .. })
    }
    pub fn as_str(&self) -> &'static str {
        match self {
            RunPhase::Checking => "checking",
            RunPhase::Running => "running",
            RunPhase::Halted { .. } => "halted",
            RunPhase::Aborting => "aborting",
            RunPhase::AbortHalted { .. } => "abort halted",
            RunPhase::Succeeded => "succeeded",
            RunPhase::Aborted { .. } => "aborted",
            RunPhase::RolledBack => "rolled back",
        }
    }
}

/// The progress of one step in a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepState {
    /// The step's name with results of earlier steps filled in. Unset if the name does not depend on such results.
    /// Since feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The prompt of a `confirm` or `approval` step, with results of earlier steps filled in. Since feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<String>,
    pub tasks: Vec<TaskState>,
    /// The status of the step as a whole. `Open` means that the status must be derived from the step's tasks.
    pub verdict: StepStatus,
    /// When the step's maintenance window was confirmed open. The step may start from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_opened: Option<Moment>,
    pub began: Option<Moment>,
    pub ended: Option<Moment>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "verdict")]
pub enum StepStatus {
    /// The step's tasks determine its status.
    Open,
    /// Waiting for an operator's confirmation or approval.
    Waiting,
    /// Waiting for the maintenance window. No other step of the stage starts until then.
    AwaitsWindow,
    /// Waiting for the connection checks requested by the log entry at `index`.
    Probing {
        index: u64,
    },
    /// Waiting for the leases of the old primary's hosts to end before the role moves. The log entry at `index` started
    /// the wait.
    AwaitsLease {
        index: u64,
        since: Moment,
        /// Hosts whose lease has ended, and how.
        ended: BTreeMap<HostName, String>,
    },
    Done {
        note: String,
        by: Option<ChangeAuthor>,
    },
    Skipped {
        why: String,
    },
    /// The step failed in the coordinator, for example because a condition or parameter could not be evaluated.
    Failed {
        why: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskState {
    pub host: HostName,
    pub action: String,
    /// The action's parameters. All expressions in them are evaluated by the time the task is ready to send.
    pub params: Value,
    pub timeout: TimeSpan,
    /// The attempt number, starting at 1. Zero if the task has never been scheduled.
    pub attempt: u32,
    /// Number of attempts made before an operator last retried the task. These attempts do not count toward the step's
    /// `retry` limit. Since feature level 4.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub spent: u32,
    pub status: TaskStatus,
    /// Whether this attempt may have been sent. Only tracked for steps with `unreachable: skip`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dispatched: bool,
    /// The most recent report of any attempt.
    pub report: Option<TaskReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum TaskStatus {
    /// The task is not ready to send: it has not started yet, or is waiting for another attempt.
    Pending,
    /// The task became ready to send at Raft log index `index`.
    Due {
        index: u64,
        since: Moment,
        not_before: Moment,
    },
    /// The task is being cancelled: its host must acknowledge `index` as the new fencing token. After that, the retry,
    /// skip or abort in `intent` takes effect.
    Fencing {
        index: u64,
        since: Moment,
        intent: ActionAfterTaskCancellation,
    },
    Ended {
        outcome: TaskOutcome,
    },
    Skipped {
        why: String,
    },
}

/// The retry, skip or abort that takes effect once the host confirms that it has stopped the task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "intent")]
pub enum ActionAfterTaskCancellation {
    Retry,
    Skip { why: String },
    Abort,
}

impl TaskStatus {
    /// Whether no further report is expected for this task.
    pub fn is_finished(&self) -> bool {
        matches!(self, TaskStatus::Ended { .. } | TaskStatus::Skipped { .. })
    }
    /// Whether the run is waiting for the task's host.
    pub fn is_open(&self) -> bool {
        matches!(self, TaskStatus::Due { .. } | TaskStatus::Fencing { .. })
    }
    /// Whether the host may be performing the task.
    pub fn may_be_running(&self) -> bool {
        self.is_open() || *self == TaskStatus::Ended { outcome: TaskOutcome::Unknown }
    }
    pub fn is_successful(&self) -> bool {
        match self {
            TaskStatus::Ended { outcome } => outcome.is_success(),
            TaskStatus::Skipped { .. } => true,
            _ => false,
        }
    }
    pub fn is_unsuccessful(&self) -> bool {
        matches!(self, TaskStatus::Ended { outcome } if !outcome.is_success())
    }

    /// Returns whether a task may change from this status to `next`. [`TaskState::set`] enforces these rules.
    pub fn can_transition_to(&self, next: &TaskStatus) -> bool {
        use TaskStatus::*;
        match (self, next) {
            (Pending, Due { .. } | Skipped { .. }) => true,
            (Due { .. }, Ended { .. } | Skipped { .. } | Fencing { .. }) => true,
            // A task that definitely did not succeed may be tried again. An automatic retry goes straight to `Due`, and
            // an operator's retry goes to `Pending` first.
            (Ended { outcome }, Due { .. } | Pending) => !outcome.is_success() && *outcome != TaskOutcome::Unknown,
            // An attempt with an unknown outcome may still be running, so the host must cancel it before the next
            // attempt.
            (Ended { outcome }, Fencing { .. }) => *outcome == TaskOutcome::Unknown,
            // A late report can resolve an unknown outcome, and an operator can skip a failed task.
            (Ended { outcome: TaskOutcome::Unknown }, Ended { .. }) => true,
            (Ended { outcome }, Skipped { .. }) => !outcome.is_success(),
            (Fencing { .. }, Pending | Skipped { .. } | Ended { .. } | Fencing { .. }) => true,
            _ => false,
        }
    }
}

impl TaskState {
    pub fn spec(&self) -> &'static ActionSpec {
        ActionSpec::of(&self.action)
    }

    /// Whether the host may still be performing the task, even if the run no longer waits for it.
    pub fn may_be_running(&self) -> bool {
        let is_unreported = self.report.as_ref().is_none_or(|report| report.outcome == TaskOutcome::Unknown);
        self.status.may_be_running()
            || (self.attempt > 0 && matches!(self.status, TaskStatus::Skipped { .. }) && is_unreported)
    }

    /// Changes the status. Panics if the transition is illegal.
    pub fn set(&mut self, next: TaskStatus) {
        assert!(
            self.status.can_transition_to(&next),
            "illegal transition of a task on {}: {:?} to {next:?}",
            self.host,
            self.status
        );
        self.status = next;
    }
}

/// One event in the history of a run or group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEvent {
    pub author: ChangeAuthor,
    /// A description of the event.
    pub what: String,
}

impl Run {
    pub fn record_event(&mut self, author: &ChangeAuthor, message: impl Into<String>) {
        if self.history.len() == HISTORY_MAX {
            // Keep the first event, which records who started the run and why, and drop the next oldest.
            self.history.remove(1);
        }
        self.history.push_back(HistoryEvent { author: author.clone(), what: message.into() });
    }

    /// If this run is a failover drill, cancels its automatic failback. Called when the run halts, so that the operator
    /// decides when to fail back. Returns text to append to the run's history message.
    pub(crate) fn cancel_failback(&mut self) -> String {
        let had_failback = self.drill.as_mut().is_some_and(|drill| drill.back.take().is_some());
        if had_failback { "; the automatic failback is cancelled".to_owned() } else { String::new() }
    }

    pub fn task(&self, id: &TaskId) -> Option<&TaskState> {
        let tasks = &self.steps.get(&id.step)?.tasks;
        tasks.get(position_of(tasks, &id.host)?)
    }

    /// Returns the tasks of the plan's steps, in plan order.
    pub fn planned_tasks(&self) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
        self.plan.steps().flat_map(|step| {
            self.steps.get(&step.id).into_iter().flat_map(|state| &state.tasks).map(move |task| (step, task))
        })
    }

    /// Whether the run's role transfer is waiting for leases to end.
    pub fn awaits_lease(&self) -> bool {
        let awaits =
            |step| self.steps.get(step).is_some_and(|step| matches!(step.verdict, StepStatus::AwaitsLease { .. }));
        matches!(self.phase, RunPhase::Running | RunPhase::Halted { .. }) && self.current_steps().iter().any(awaits)
    }

    pub fn task_mut(&mut self, id: &TaskId) -> Option<&mut TaskState> {
        self.task_at_mut(id).map(|(_, task)| task)
    }

    /// Returns a task and its index within the step.
    pub fn task_at_mut(&mut self, id: &TaskId) -> Option<(usize, &mut TaskState)> {
        let tasks = &mut self.steps.get_mut(&id.step)?.tasks;
        let position = position_of(tasks, &id.host)?;
        tasks.get_mut(position).map(|task| (position, task))
    }

    /// Returns the active steps: those of the current stage, or the current undo step.
    pub fn current_steps(&self) -> Vec<StepId> {
        match &self.undo {
            Some(undo) => undo.last().cloned().into_iter().collect(),
            None => self.plan.stage_steps(self.stage).iter().map(|step| step.id.clone()).collect(),
        }
    }

    /// Returns the reason if a safety check was overridden for this run, at the start or later.
    pub fn overridden(&self, guard: &str) -> Option<&str> {
        self.plan.overrides.get(guard).or_else(|| self.overrides.get(guard)).map(String::as_str)
    }

    /// Returns the current stage's steps that are waiting for their maintenance windows. `plan` must be this run's
    /// plan.
    pub fn awaited_windows<'p>(&self, plan: &'p ExecutionPlan) -> Vec<(&'p StepId, &'p StepMaintenanceWindow)> {
        if self.undo.is_some() {
            return Vec::new();
        }
        let steps = plan.stage_steps(self.stage).iter();
        let waits =
            |step: &&PlanStep| self.steps.get(&step.id).is_some_and(|state| state.verdict == StepStatus::AwaitsWindow);
        steps.filter(waits).filter_map(|step| Some((&step.id, step.window.as_ref()?))).collect()
    }

    /// Returns whether all of the plan's tasks have either finished or not started, so that undo steps can safely
    /// begin.
    pub fn fences_settled(&self) -> bool {
        self.plan.steps().all(|step| {
            self.steps.get(&step.id).is_none_or(|state| {
                state.tasks.iter().all(|task| task.status.is_finished() || task.status == TaskStatus::Pending)
            })
        })
    }

    /// Returns the plan step that `id` refers to. For an undo step, returns the step being undone, whose settings also
    /// apply to the undo.
    pub fn source_step(&self, id: &StepId) -> Option<&PlanStep> {
        let Some(undone) = id.0.strip_suffix("/undo") else { return self.planned_step(id) };
        let named = |name: &str| self.plan.steps().find(|step| step.id.0 == name);
        named(undone).or_else(|| named(undone.rsplit_once('.')?.0))
    }

    pub fn planned_step(&self, id: &StepId) -> Option<&PlanStep> {
        self.plan.steps().find(|step| &step.id == id)
    }

    /// Returns a step's display name.
    pub fn name_of<'r>(&'r self, step: &'r PlanStep) -> &'r str {
        self.steps.get(&step.id).and_then(|state| state.name.as_deref()).unwrap_or(&step.name)
    }

    pub fn task_id(&self, step: &StepId, task: &TaskState) -> TaskId {
        TaskId { run: self.id.clone(), step: step.clone(), host: task.host.clone(), attempt: task.attempt }
    }
}

impl StepState {
    pub fn new(tasks: Vec<TaskState>) -> Self {
        let (name, question) = (None, None);
        Self { name, question, tasks, verdict: StepStatus::Open, window_opened: None, began: None, ended: None }
    }

    pub fn task_mut(&mut self, host: &HostName) -> Option<&mut TaskState> {
        let position = position_of(&self.tasks, host)?;
        self.tasks.get_mut(position)
    }

    pub fn is_finished(&self) -> bool {
        match self.verdict {
            StepStatus::Open => !self.tasks.is_empty() && self.tasks.iter().all(|task| task.status.is_finished()),
            StepStatus::Waiting
            | StepStatus::AwaitsWindow
            | StepStatus::Probing { .. }
            | StepStatus::AwaitsLease { .. } => false,
            StepStatus::Done { .. } | StepStatus::Skipped { .. } | StepStatus::Failed { .. } => true,
        }
    }

    pub fn is_successful(&self) -> bool {
        match self.verdict {
            StepStatus::Open => self.tasks.iter().all(|task| task.status.is_successful()),
            StepStatus::Waiting
            | StepStatus::AwaitsWindow
            | StepStatus::Probing { .. }
            | StepStatus::AwaitsLease { .. }
            | StepStatus::Failed { .. } => false,
            StepStatus::Done { .. } | StepStatus::Skipped { .. } => true,
        }
    }
}

/// Finds a host's task. Most plans list hosts in sorted order, so try a binary search before a linear one.
fn position_of(tasks: &[TaskState], host: &HostName) -> Option<usize> {
    let guess = tasks.binary_search_by(|task| task.host.cmp(host)).ok();
    guess.or_else(|| tasks.iter().position(|task| task.host == *host))
}

/// Builds the id of an undo step: `4/undo`, or `4.1/undo` for a second undo action.
pub fn undo_id(step: &StepId, round: usize) -> StepId {
    StepId(if round == 0 { format!("{step}/undo") } else { format!("{step}.{round}/undo") })
}

pub fn is_undo(id: &StepId) -> bool {
    id.0.ends_with("/undo")
}
