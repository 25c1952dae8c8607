//! Runs one attempt at a task. It prepares the action, checks the host's state, and records the start in the journal.
//! It then performs the action, checks the state again, and reports the outcome.
//!
//! The start is on disk before the action begins. If the result of the action cannot be determined, the outcome is
//! *unknown*, not *failed*.

use std::{
    future::Future,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_model::{
    action::{Action, ActionSpec, Capability},
    ids::TaskId,
    order::TaskOrder,
    outcome::{DryRunObservation, Fault, TaskOutcome, TaskReport},
    time::Moment,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{ExecutorOptions, cancelled, directories::RunDirectories, failpoints::Failpoint, report::build_report};
use crate::{
    action::{
        ActionContext, ActionContextOptions, ActionFailure, ActionSuccess, HostAction, PollBackoff, ProgressNote,
    },
    decide::{self, CrashRecoveryDecision, TaskStartDecision},
    runner::{CANCEL_TIMEOUT, observation_or_timeout, run_until_abandoned},
    system::{program::orphans, resources},
};

/// Timeout for checking the host's state after an action. The check gets this much time even if the task's deadline has
/// passed.
///
/// The exception is a check that runs a command or queries a server: it is skipped after the deadline. Otherwise it
/// could report an action as failed although the action was merely slow.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a successful action's effect to become visible; a service that has just started can be busy.
/// After this timeout, the agent assumes that something else is reverting the effect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum delay between two checks of whether an action has taken effect.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A request from a task attempt to the executor.
pub(super) enum AttemptToExecutorMessage {
    /// Asks for permission to start the action. The executor replies once it has written the start to the journal. It
    /// refuses if it has seen a newer fencing token in the meantime.
    Begin {
        task: TaskId,
        reply: oneshot::Sender<Result<(), Fault>>,
    },
    Progress {
        task: TaskId,
        note: ProgressNote,
    },
}

pub(super) struct TaskAttempt {
    pub order: TaskOrder,
    pub received: Moment,
    /// An earlier agent process had already started this task.
    pub interrupted: bool,
    /// Whether the task's fencing token is stale. If so, the attempt only checks the host's state and changes nothing.
    pub superseded: bool,
    pub cancel: CancellationToken,
    pub options: ExecutorOptions,
    pub directories: RunDirectories,
    pub requests: mpsc::Sender<AttemptToExecutorMessage>,
}

/// The result of an attempt, from which the task report is built.
pub(super) struct TaskAttemptResult {
    pub outcome: TaskOutcome,
    pub summary: String,
    pub fault: Option<Fault>,
    pub data: serde_json::Value,
}

impl TaskAttemptResult {
    fn success(outcome: TaskOutcome, summary: impl Into<String>) -> Self {
        Self { outcome, summary: summary.into(), fault: None, data: serde_json::Value::Null }
    }
    fn failure(outcome: TaskOutcome, fault: Fault) -> Self {
        Self { outcome, summary: fault.message.clone(), fault: Some(fault), data: serde_json::Value::Null }
    }
    /// Adjusts the outcome of a task that began before the agent restarted: "unchanged" becomes "changed", and
    /// "refused" becomes "failed".
    ///
    /// The task may have changed the host before the restart. An aborted run does not roll back tasks that were
    /// reported as "unchanged" or "refused".
    fn adjust_for_interruption(self) -> Self {
        let outcome = match self.outcome {
            TaskOutcome::Unchanged => TaskOutcome::Changed,
            TaskOutcome::Refused => TaskOutcome::Failed,
            known @ (TaskOutcome::Changed | TaskOutcome::Failed | TaskOutcome::Unknown) => known,
        };
        Self { outcome, ..self }
    }
}

/// The error for a task directory that cannot be created. The task needs it to store its output.
fn task_directory_error(directory: &Path, error: &io::Error) -> Fault {
    let message = format!("cannot create or write task directory {}: {error}", directory.display());
    let remedy = format!(
        "Check that the agent's state directory is writable and has free disk space. If too many files are \
         open, {}. Then retry the step.",
        resources::OPEN_FILES_REMEDY
    );
    Fault::new(btn::TASK_DIRECTORY_FAILED, message, remedy)
}

impl TaskAttempt {
    pub async fn perform(self) -> TaskReport {
        let started = self.now();
        let task = self.order.task.clone();
        let directory = match self.directories.create(&task) {
            Ok(directory) => Some(directory),
            Err(error) if self.may_run_without_directory(&error) => None,
            Err(error) => {
                let result = self.cannot_perform(task_directory_error(&self.directories.task_directory(&task), &error));
                return build_report(result, None, started, self.now());
            }
        };
        if self.interrupted
            && let Some(directory) = &directory
            && let Err(error) = orphans::kill_orphans(directory, &task, CANCEL_TIMEOUT).await
        {
            let fault = Fault::new(
                btn::TASK_PROCESSES_REMAIN,
                format!(
                    "task {task} started processes before the agent restarted, and they are still running: {error}"
                ),
                "Kill them manually.",
            );
            return build_report(TaskAttemptResult::failure(TaskOutcome::Unknown, fault), None, started, self.now());
        }
        let (progress, notes) = mpsc::channel(16);
        let context = match self.context(directory, progress.clone()) {
            Err(error) if self.may_run_without_directory(&error) => self.context(None, progress),
            context => context,
        };
        let context = match context {
            Ok(context) => context,
            Err(error) => {
                let result = self.cannot_perform(task_directory_error(&self.directories.task_directory(&task), &error));
                return build_report(result, None, started, self.now());
            }
        };
        let mut result = tokio::select! {
            result = self.execute(&context) => result,
            never = forward_progress(notes, &self.requests, &task) => match never {},
        };
        if let Some(database) = ActionSpec::of(&self.order.action).database.filter(|own| own.rules().counts_omissions) {
            database.shrink_if_too_large(&mut result.data);
        }
        build_report(result, Some(&context), started, self.now())
    }

    fn may_run_without_directory(&self, error: &io::Error) -> bool {
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            && Action::parse(&self.order.action, &self.order.params)
                .is_ok_and(|action| action.spec().has(Capability::NeedsNoDirectory))
    }

    async fn execute(&self, context: &ActionContext) -> TaskAttemptResult {
        let action = match Action::parse(&self.order.action, &self.order.params) {
            Ok(action) => action,
            Err(error) => {
                let fault = Fault::new(
                    btn::ORDER_NOT_UNDERSTOOD,
                    error.to_string(),
                    "Install the same version on agents and coordinators.",
                );
                return self.cannot_perform(fault);
            }
        };
        let host_action = match self.options.runner.prepare(&action, context.lookup_timeout()).await {
            Ok(host_action) => host_action,
            Err(fault) => return self.cannot_perform(fault),
        };
        if action.is_check() {
            return self.run_check(host_action.as_ref(), context).await;
        }
        let result = self.apply_change(host_action.as_ref(), context).await;
        if self.interrupted { result.adjust_for_interruption() } else { result }
    }

    /// Performs a mutating action, unless the host is already in the desired state.
    async fn apply_change(&self, host_action: &dyn HostAction, context: &ActionContext) -> TaskAttemptResult {
        let acts_anyway = || host_action.acts_when_in_place() && !self.superseded && !context.is_cancelled();
        if acts_anyway() && host_action.verifies_effect() && !self.interrupted {
            return self.begin_and_act(host_action, context, false).await;
        }
        let observed = observation_or_timeout(self.observe_timeout(context), host_action.observe(context)).await;
        let observation = match observed {
            Ok(observation) => observation,
            // The agent restarted during this task and cannot check the host now, so it is unknown whether the action
            // ran.
            Err(fault) if self.interrupted => return TaskAttemptResult::failure(TaskOutcome::Unknown, fault),
            Err(fault) => return TaskAttemptResult::failure(refused_or_failed(&fault), fault),
        };
        let (repeatable, repeatable_without_check) = (host_action.repeatable(), host_action.repeatable_without_check());
        if self.interrupted {
            match decide::recover(
                &observation,
                repeatable,
                repeatable_without_check,
                !self.superseded && !context.is_cancelled(),
            ) {
                CrashRecoveryDecision::Act => {
                    context.output().line("The agent restarted during this task. Running the task again.")
                }
                CrashRecoveryDecision::InPlace if acts_anyway() => {}
                CrashRecoveryDecision::InPlace => {
                    let note = observation_text(&observation);
                    let text = format!("interrupted by an agent restart; already in the desired state: {note}");
                    let result = TaskAttemptResult::success(TaskOutcome::Changed, text);
                    return with_result_data(host_action, context, result).await;
                }
                CrashRecoveryDecision::NotDone => {
                    return TaskAttemptResult::failure(TaskOutcome::Failed, self.interrupted_fault(&observation));
                }
                CrashRecoveryDecision::Unknown => {
                    return TaskAttemptResult::failure(TaskOutcome::Unknown, self.interrupted_fault(&observation));
                }
            }
        } else {
            match decide::begin(&observation, repeatable, repeatable_without_check, self.cancel.is_cancelled()) {
                TaskStartDecision::Act => {}
                TaskStartDecision::InPlace if acts_anyway() => {}
                TaskStartDecision::InPlace => {
                    let result = TaskAttemptResult::success(TaskOutcome::Unchanged, observation_text(&observation));
                    return with_result_data(host_action, context, result).await;
                }
                TaskStartDecision::Fenced => {
                    return TaskAttemptResult::failure(TaskOutcome::Refused, self.stopped_fault(context));
                }
                TaskStartDecision::ObservationFailed => {
                    let (task, reason) = (&self.order.task, observation_text(&observation));
                    let message = format!("cannot determine whether task {task} was already done: {reason}");
                    let remedy = "Nothing was changed. Find out why the state cannot be checked, then retry the step.";
                    return TaskAttemptResult::failure(
                        TaskOutcome::Failed,
                        Fault::new(btn::STATE_UNOBSERVABLE, message, remedy),
                    );
                }
            }
        }
        // The outcome is unknown if an earlier agent process started the task and its effect cannot be checked.
        let prior_outcome_unknown = self.interrupted && matches!(observation, DryRunObservation::CannotTell { .. });
        self.begin_and_act(host_action, context, prior_outcome_unknown).await
    }

    async fn begin_and_act(
        &self,
        host_action: &dyn HostAction,
        context: &ActionContext,
        prior_outcome_unknown: bool,
    ) -> TaskAttemptResult {
        match self.begin(context).await {
            Ok(()) => self.act(host_action, context, prior_outcome_unknown).await,
            Err(fault) if prior_outcome_unknown => {
                TaskAttemptResult::failure(TaskOutcome::Unknown, self.unknown_prior_outcome_fault(fault))
            }
            Err(fault) => TaskAttemptResult::failure(TaskOutcome::Refused, fault),
        }
    }

    /// The result for a task that cannot be performed. The outcome is unknown if an earlier agent process had started
    /// it.
    fn cannot_perform(&self, fault: Fault) -> TaskAttemptResult {
        let outcome = if self.interrupted { TaskOutcome::Unknown } else { refused_or_failed(&fault) };
        TaskAttemptResult::failure(outcome, fault)
    }

    async fn run_check(&self, host_action: &dyn HostAction, context: &ActionContext) -> TaskAttemptResult {
        tracing::info!(task = %self.order.task, "task started");
        match run_until_abandoned(context, host_action.act(context)).await {
            Some(Ok(effect)) => TaskAttemptResult {
                data: effect.data,
                ..TaskAttemptResult::success(TaskOutcome::Unchanged, effect.summary)
            },
            // A read-only check has no side effects, so an unknown outcome is reported as a failed check.
            Some(Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault))) => {
                TaskAttemptResult::failure(refused_or_failed(&fault), fault)
            }
            None => TaskAttemptResult::failure(TaskOutcome::Failed, self.stopped_fault(context)),
        }
    }

    /// Performs the action. If an earlier agent process may already have performed it, a failure of this attempt leaves
    /// the task's outcome unknown.
    async fn act(
        &self,
        host_action: &dyn HostAction,
        context: &ActionContext,
        prior_outcome_unknown: bool,
    ) -> TaskAttemptResult {
        let action_result = run_until_abandoned(context, host_action.act(context)).await;
        self.options.crash.at(Failpoint::Acted);
        // Read the cancellation flag before checking the host, because that check may run past the task's deadline.
        let stopped = context.is_cancelled();
        let mut leftover_fault = None;
        if action_result.is_none()
            && let Some(directory) = context.directory()
            && let Err(error) = orphans::kill_orphans(directory, &self.order.task, CANCEL_TIMEOUT).await
        {
            tracing::warn!(task = %self.order.task, %error, "processes started by the task are still running");
            let message = format!("processes started by the task are still running: {error}");
            leftover_fault = Some(Fault::new(
                btn::KILL_INCOMPLETE,
                message,
                "Find out on the host why they hang, then kill them manually.",
            ));
        }
        let fault = match action_result {
            Some(Ok(effect)) => return self.verify_effect(host_action, context, effect).await,
            Some(Err(ActionFailure::Failed(fault))) if !stopped && !prior_outcome_unknown => {
                return TaskAttemptResult::failure(refused_or_failed(&fault), fault);
            }
            Some(Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault))) if !stopped => fault,
            Some(Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault))) => {
                cancelled::cancellation_fault(
                    self.stopped_fault(context),
                    &fault,
                    host_action.repeatable_without_check(),
                )
            }
            None => match leftover_fault {
                Some(leftover_fault) => {
                    cancelled::cancellation_fault(self.stopped_fault(context), &leftover_fault, false)
                }
                None => self.stopped_fault(context),
            },
        };
        // If the command could not be killed, it may still take effect after the host has been checked.
        let still_runs = fault.code == btn::KILL_INCOMPLETE;
        match observe_with_timeout(context, host_action.observe(context)).await {
            Some(Ok(DryRunObservation::InPlace { note })) => TaskAttemptResult::success(
                TaskOutcome::Changed,
                format!("desired state reached ({note}) despite an error: {}", fault.message),
            ),
            Some(Ok(DryRunObservation::Differs { .. })) if !still_runs => {
                TaskAttemptResult::failure(TaskOutcome::Failed, fault)
            }
            Some(Ok(DryRunObservation::CannotTell { .. } | DryRunObservation::Differs { .. }) | Err(_)) | None
                if prior_outcome_unknown =>
            {
                TaskAttemptResult::failure(TaskOutcome::Unknown, self.unknown_prior_outcome_fault(fault))
            }
            Some(Ok(DryRunObservation::CannotTell { .. } | DryRunObservation::Differs { .. }) | Err(_)) | None => {
                TaskAttemptResult::failure(TaskOutcome::Unknown, fault)
            }
        }
    }

    /// Checks the host's state after the action. The action counts as successful if the check shows its effect, or if
    /// the check is inconclusive.
    async fn verify_effect(
        &self,
        host_action: &dyn HostAction,
        context: &ActionContext,
        effect: ActionSuccess,
    ) -> TaskAttemptResult {
        let outcome = if effect.changed == Some(false) { TaskOutcome::Unchanged } else { TaskOutcome::Changed };
        if host_action.verifies_effect() {
            return TaskAttemptResult { data: effect.data, ..TaskAttemptResult::success(outcome, effect.summary) };
        }
        match wait_for_effect(host_action, context).await {
            Some(Ok(DryRunObservation::InPlace { .. } | DryRunObservation::CannotTell { .. })) => {
                TaskAttemptResult { data: effect.data, ..TaskAttemptResult::success(outcome, effect.summary) }
            }
            Some(Ok(DryRunObservation::Differs { change })) => {
                let message = format!(
                    "the action succeeded ({}), but the host is not in the expected state: {change}",
                    effect.summary
                );
                TaskAttemptResult::failure(
                    TaskOutcome::Failed,
                    Fault::new(
                        btn::CHANGE_DID_NOT_LAST,
                        message,
                        "Another process on the host may be reverting the change. Find that process, then \
                         retry the step.",
                    ),
                )
            }
            Some(Err(fault)) => TaskAttemptResult::failure(TaskOutcome::Unknown, fault),
            None => {
                let mut fault = self.stopped_fault(context);
                fault.message = format!("{}; the result could not be verified: {}", fault.message, effect.summary);
                TaskAttemptResult::failure(TaskOutcome::Unknown, fault)
            }
        }
    }

    fn check_no_emergency(&self) -> Result<(), Fault> {
        self.options.host_state.read(|state, _| state.check_no_emergency(&self.order.task.run.group))
    }

    async fn begin(&self, context: &ActionContext) -> Result<(), Fault> {
        loop {
            self.journal_start(context).await?;
            // The leader may have changed or been lost during the journal write. The executor then defers the next
            // request.
            self.check_no_emergency()?;
            if self.options.host_state.may_begin(&self.order.task.run.group, Some(u64::MAX)).is_ok() {
                return Ok(());
            }
        }
    }

    async fn journal_start(&self, context: &ActionContext) -> Result<(), Fault> {
        if context.is_cancelled() {
            return Err(self.stopped_fault(context));
        }
        self.options.host_state.may_take_over(Some(&self.order.task.run.group))?;
        self.check_no_emergency()?;
        let (reply_tx, reply) = oneshot::channel();
        let shutting_down_fault = || Fault::new(btn::AGENT_STOPPING, "the agent is shutting down", "");
        self.requests
            .send(AttemptToExecutorMessage::Begin { task: self.order.task.clone(), reply: reply_tx })
            .await
            .map_err(|_| shutting_down_fault())?;
        tokio::select! {
            biased;
            reply = reply => reply.map_err(|_| shutting_down_fault())?,
            // The task may have timed out while waiting for contact with a confirmed leader. If so, report that cause
            // instead of a plain timeout.
            () = context.cancelled() => {
                self.options.host_state.may_begin(&self.order.task.run.group, Some(u64::MAX))?;
                Err(self.stopped_fault(context))
            }
        }
    }

    fn context(&self, directory: Option<PathBuf>, progress: mpsc::Sender<ProgressNote>) -> io::Result<ActionContext> {
        let runner = &self.options.runner;
        ActionContext::new(ActionContextOptions {
            task: Some(self.order.task.clone()),
            directory,
            run_directory: Some(self.directories.run_directory(&self.order.task.run)),
            policy: runner.policy.load_full(),
            secrets: runner.secrets.clone(),
            host: runner.host.clone(),
            timeout: self.time_left(),
            cancel: self.cancel.clone(),
            progress: Some(progress),
        })
        .map(|context| context.with_order(&self.order))
    }

    /// Returns the time until the task's deadline.
    ///
    /// This uses the wall clock, because an earlier agent process may have received the task. The result never exceeds
    /// the task's timeout, even if the clock is set back.
    fn time_left(&self) -> Duration {
        let deadline = self.received.plus(self.order.timeout);
        deadline.since(self.now()).to_std().min(self.order.timeout.to_std())
    }

    /// Returns the timeout for checking the host's state. A task interrupted by an agent restart gets extra time, even
    /// past its deadline.
    fn observe_timeout(&self, context: &ActionContext) -> Duration {
        if self.interrupted { context.time_left().max(OBSERVE_TIMEOUT) } else { context.time_left() }
    }

    fn stopped_fault(&self, context: &ActionContext) -> Fault {
        let task = &self.order.task;
        if context.is_overdue() && !self.cancel.is_cancelled() {
            let message = format!("task {task} timed out after {}", self.order.timeout);
            Fault::new(
                btn::TASK_TIMED_OUT,
                message,
                "Find out what blocked it, and increase the step's timeout if necessary.",
            )
        } else {
            Fault::new(
                btn::TASK_CANCELLED,
                format!("task {task} was cancelled by a retry, skip, abort or change of leader"),
                "If its outcome is unknown, check the host.",
            )
        }
    }

    fn unknown_prior_outcome_fault(&self, mut fault: Fault) -> Fault {
        let task = &self.order.task;
        fault.message = format!(
            "{task} was interrupted by an agent restart, its effect is unknown, and the retry failed: {}",
            fault.message
        );
        if fault.remedy.is_empty() {
            fault.remedy = "Check the host, then retry or skip the step.".to_owned();
        }
        fault
    }

    fn interrupted_fault(&self, observation: &DryRunObservation) -> Fault {
        let found = match observation {
            DryRunObservation::Differs { change } => format!("the host is not in the desired state: {change}"),
            DryRunObservation::CannotTell { why: reason } => {
                format!("cannot determine whether it took effect: {reason}")
            }
            DryRunObservation::InPlace { note } => note.clone(),
        };
        let message = format!("{} was interrupted by an agent restart; {found}", self.order.task);
        Fault::new(btn::TASK_INTERRUPTED, message, "Check the host, then retry or skip the step.")
    }

    fn now(&self) -> Moment {
        Moment(self.options.clock.now_unix_ms())
    }
}

/// Reads the action's output data and adds it to `result`. Later steps may need that data even if the action had
/// nothing to change.
async fn with_result_data(
    host_action: &dyn HostAction,
    context: &ActionContext,
    result: TaskAttemptResult,
) -> TaskAttemptResult {
    match tokio::time::timeout(OBSERVE_TIMEOUT.max(context.time_left()), host_action.unchanged_data(context)).await {
        Ok(Ok(data)) => TaskAttemptResult { data, ..result },
        Ok(Err(fault)) => TaskAttemptResult::failure(refused_or_failed(&fault), fault),
        Err(_) => {
            let message = format!(
                "{}; however, the agent timed out reading the action's result data, which later steps need",
                result.summary
            );
            TaskAttemptResult::failure(
                TaskOutcome::Failed,
                Fault::new(btn::RESULT_TIMED_OUT, message, "Retry the step."),
            )
        }
    }
}

fn observation_text(observation: &DryRunObservation) -> &str {
    match observation {
        DryRunObservation::InPlace { note: text }
        | DryRunObservation::Differs { change: text }
        | DryRunObservation::CannotTell { why: text } => text,
    }
}

/// A policy violation maps to *refused*; any other error maps to *failed*.
fn refused_or_failed(fault: &Fault) -> TaskOutcome {
    if fault.is_refusal() { TaskOutcome::Refused } else { TaskOutcome::Failed }
}

/// Waits for an observation until the task's deadline plus a grace period. Returns `None` on timeout.
async fn observe_with_timeout<T>(context: &ActionContext, observing: impl Future<Output = T>) -> Option<T> {
    let observing = std::pin::pin!(observing);
    let timeout = async {
        context.cancelled().await;
        tokio::time::sleep(OBSERVE_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        observed = observing => Some(observed),
        () = timeout => None,
    }
}

/// Polls until the effect is visible or `SETTLE_TIMEOUT` has elapsed. An inconclusive observation does not stop the
/// polling.
async fn wait_for_effect(
    host_action: &dyn HostAction,
    context: &ActionContext,
) -> Option<Result<DryRunObservation, Fault>> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut observed = observe_with_timeout(context, host_action.observe(context)).await;
    let mut pauses = PollBackoff::up_to(MAX_POLL_INTERVAL);
    while matches!(observed, Some(Ok(DryRunObservation::Differs { .. })))
        && Instant::now() < deadline
        && pauses.pause(context).await
    {
        let again = observe_with_timeout(context, host_action.observe(context)).await;
        if matches!(again, Some(Ok(DryRunObservation::InPlace { .. } | DryRunObservation::Differs { .. }))) {
            observed = again;
        }
    }
    observed
}

async fn forward_progress(
    mut notes: mpsc::Receiver<ProgressNote>,
    requests: &mpsc::Sender<AttemptToExecutorMessage>,
    task: &TaskId,
) -> std::convert::Infallible {
    while let Some(note) = notes.recv().await {
        // Drop the progress update if the channel is full, because the next update replaces it.
        let _ = requests.try_send(AttemptToExecutorMessage::Progress { task: task.clone(), note });
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests;
