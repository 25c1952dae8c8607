//! Execution plans. A plan is a runbook resolved against a group's current state. Only values that depend on the
//! results of earlier steps remain unresolved.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    action::ActionSpec,
    digest::Digest,
    ids::{Epoch, GroupName, HostName, MemberName, RunId, RunbookName, StepId},
    runbook::ADOPT,
    time::TimeSpan,
};

mod data_loss;
mod skipped;
mod stdin;
mod window;

pub use data_loss::{OverwrittenData, OverwrittenDataOwner};
pub use skipped::{OwedSteps, SkippedHostTasks, SkippedTask};
pub use stdin::PlannedCommandStdin;
pub use window::{MaintenanceWindowOccurrence, OPENINGS_MAX, StepMaintenanceWindow};

/// The kind of a runbook. Each kind is started with its own `baton` commands, so a planned switchover can never become
/// a forced failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunbookKind {
    /// Switchover: both sides are up and no data may be lost.
    Planned,
    /// Failover: the old primary is unavailable and data may be lost.
    Forced,
    /// The primary does not change.
    Maintenance,
}

/// The execution plan shown to the operator before a run. When the run starts, the plan's digest is checked, to ensure
/// that the run executes exactly the plan that was shown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExecutionPlan {
    pub group: GroupName,
    pub runbook: RunbookName,
    pub kind: RunbookKind,
    pub description: String,
    /// The operator's reason, from `--reason`.
    pub reason: String,
    /// The primary at planning time.
    pub old: MemberName,
    /// The new primary, if the runbook transfers the role.
    pub new: Option<MemberName>,
    pub epoch: Epoch,
    /// The revision of the group definition used for planning.
    pub group_revision: u64,
    pub runbook_digest: Digest,
    pub inputs: BTreeMap<String, Value>,
    /// Safety checks that the operator overrode for this run, each with a reason.
    pub overrides: BTreeMap<String, String>,
    /// True if a step may lose writes that the old primary acknowledged. An operator must accept this to start the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loses_data: bool,
    /// The group's unfinished run, which the start of this plan ends. Since feature level 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supersedes: Option<RunId>,
    /// The variables for expressions that are evaluated during the run: `group`, `old`, `new`, `vars`, `input`, `facts`
    /// and `hosts`.
    pub scope: BTreeMap<String, Value>,
    /// Stages run in order. The steps within a stage run in parallel.
    pub stages: Vec<PlanStage>,
}

impl ExecutionPlan {
    /// A digest over all of the plan's inputs and steps.
    pub fn digest(&self) -> Digest {
        Digest::of(self)
    }
    pub fn steps(&self) -> impl Iterator<Item = &PlanStep> {
        self.stages.iter().flat_map(|stage| &stage.steps)
    }
    /// The steps of one stage; none after the last stage.
    pub fn stage_steps(&self, stage: usize) -> &[PlanStep] {
        self.stages.get(stage).map_or(&[][..], |stage| &stage.steps)
    }
    /// All host tasks in the plan, including undo tasks.
    pub fn tasks(&self) -> impl Iterator<Item = &PlannedTask> {
        self.steps().flat_map(|step| step.tasks().iter().chain(&step.undo))
    }
    /// The hosts that would be promoted despite possible data loss.
    pub fn losing_hosts(&self) -> BTreeSet<HostName> {
        self.tasks().filter(|task| task.spec().needs_forced_run()).map(|task| task.host.clone()).collect()
    }
    /// Whether the plan has an unconditional step that marks `member` as a valid standby again, before the primary role
    /// is transferred. Steps with a `when` condition do not count, and neither does the end of a maintenance.
    pub fn rejoins_before_transfer(&self, member: &MemberName) -> bool {
        self.steps_before_transfer()
            .filter(|step| step.condition == StepCondition::Always)
            .any(|step| matches!(&step.work, StepOperation::Rejoin { member: back } if back == member))
            && self.members_taken_out().all(|own| own != member)
    }
    /// The members that the plan may take out of service for maintenance.
    pub fn members_taken_out(&self) -> impl Iterator<Item = &MemberName> {
        let steps = self.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        steps.filter_map(|step| match &step.work {
            StepOperation::Detach { member, maintenance: true, .. } => Some(member),
            _ => None,
        })
    }
    /// Returns the steps that could halt the run after the primary role transfer. These are the later steps that have
    /// no condition and no `on_failure: continue`. Empty if the plan has no transfer.
    pub fn halting_after_transfer(&self) -> impl Iterator<Item = &PlanStep> {
        let first_after = self.transfer_stage().map_or(self.stages.len(), |transfer| transfer + 1);
        let steps = self.stages.iter().skip(first_after).flat_map(|stage| &stage.steps);
        steps.filter(|step| step.on_failure != StepFailurePolicy::Continue && step.condition == StepCondition::Always)
    }
    /// Whether the step comes before the primary role transfer and can therefore be undone. Always true if the plan has
    /// no transfer.
    pub fn is_before_transfer(&self, step: &PlanStep) -> bool {
        self.steps_before_transfer().any(|other| other.id == step.id)
    }
    /// All steps if the plan has no transfer.
    pub fn steps_before_transfer(&self) -> impl Iterator<Item = &PlanStep> {
        self.steps().take_while(|step| !matches!(step.work, StepOperation::Transfer { .. }))
    }
    /// Whether the plan replaces a primary without its cooperation.
    pub fn is_failover(&self) -> bool {
        self.kind == RunbookKind::Forced && self.transfer_stage().is_some() && self.runbook.as_str() != ADOPT
    }
    /// Whether the plan tests a failover on a copy of `new`. Such a plan has one step after its prechecks.
    pub fn is_rehearsal(&self) -> bool {
        let last = self.stages.last().and_then(|stage| stage.steps.first()?.tasks().first());
        self.kind == RunbookKind::Maintenance
            && last.is_some_and(|task| task.spec().has(crate::action::Capability::Rehearses))
    }
    /// The index of the stage that transfers the role, if there is one.
    pub fn transfer_stage(&self) -> Option<usize> {
        self.stages
            .iter()
            .position(|stage| stage.steps.iter().any(|step| matches!(step.work, StepOperation::Transfer { .. })))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlanStage {
    /// Whether this stage consists of prechecks, which are read-only and run before all other stages.
    pub precheck: bool,
    pub steps: Vec<PlanStep>,
}

impl PlanStage {
    /// The independent sequence that all steps of the stage belong to. Prechecks and the role transfer belong to none,
    /// because every later step relies on them.
    pub fn sequence(&self) -> Option<&str> {
        let name = self.steps.first()?.independent.as_deref()?;
        let belongs = |step: &PlanStep| {
            step.independent.as_deref() == Some(name) && !matches!(step.work, StepOperation::Transfer { .. })
        };
        (!self.precheck && self.steps.iter().all(belongs)).then_some(name)
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlanStep {
    pub id: StepId,
    pub name: String,
    pub work: StepOperation,
    pub condition: StepCondition,
    /// The timeout of each task.
    pub timeout: TimeSpan,
    pub retry: RetryPolicy,
    pub on_failure: StepFailurePolicy,
    pub unreachable: UnreachableHostPolicy,
    /// Maximum number of hosts that run the step concurrently. Unlimited if absent.
    pub parallel: Option<u32>,
    /// The variable through which later steps read this step's result. If the step runs on one host, the variable holds
    /// the result. Otherwise it maps each host to its result.
    pub register: Option<String>,
    /// The name under which the step's result is stored in the group's state, so that it outlives the run. Runbooks
    /// read it as `facts.NAME`.
    pub keep: Option<String>,
    /// If the runbook step has a `for` loop, the list element that this copy of the step handles. Expressions read it
    /// as `item`.
    pub item: Option<Value>,
    /// The maintenance window that must be open before this step can start. The steps that run in parallel with it wait
    /// too.
    pub window: Option<StepMaintenanceWindow>,
    /// Set if this step is a precheck that must pass before the run is created.
    pub refusal: Option<BlockingPrecheck>,
    /// The tasks that `abort` runs to undo this step, if the role has not been transferred yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<PlannedTask>,
    /// Set if the runbook declares that this step destroys the data of the member it runs on. Not used until the
    /// cluster reaches feature level 7, because older coordinators do not support this field.
    pub overwrite: Option<DataOverwriteDeclaration>,
    /// Whether the step relies on changes made by earlier steps. A dry run does not make those changes, so this step is
    /// allowed to fail in a dry run. Not used until the cluster reaches feature level 7, because older coordinators do
    /// not support this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub depends_on_earlier_steps: bool,
    /// The name of the step's independent sequence. Since feature level 8.
    pub independent: Option<String>,
}

impl PlanStep {
    /// Returns an unconditional step that performs one task once, and halts the run if that fails.
    pub fn of_task(id: StepId, name: &str, task: PlannedTask, timeout: TimeSpan) -> Self {
        Self {
            id,
            // A step's name is rendered as a template.
            name: name.replace("${", "$${"),
            work: StepOperation::Act { tasks: vec![task] },
            condition: StepCondition::Always,
            timeout,
            retry: RetryPolicy { attempts: 1, delay: TimeSpan(0) },
            on_failure: StepFailurePolicy::Halt,
            unreachable: UnreachableHostPolicy::Fail,
            parallel: None,
            register: None,
            keep: None,
            item: None,
            window: None,
            refusal: None,
            undo: Vec::new(),
            overwrite: None,
            depends_on_earlier_steps: false,
            independent: None,
        }
    }

    /// The step's tasks, excluding undo tasks.
    pub fn tasks(&self) -> &[PlannedTask] {
        match &self.work {
            StepOperation::Act { tasks } => tasks,
            _ => &[],
        }
    }
}

/// A step's declaration that it destroys data.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataOverwriteDeclaration {
    /// The location where earlier steps saved a copy of the data that this step destroys.
    pub saved_to: Option<String>,
}

/// Blocks the run from starting unless the precheck passes on every host.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockingPrecheck {
    /// How to make the precheck pass.
    pub remedy: String,
    /// The name that an operator passes to `--override` to bypass this check for one run. Without a name, the check
    /// cannot be overridden.
    pub guard: Option<String>,
}

/// The operation that a step performs.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "work")]
pub enum StepOperation {
    /// Runs an action on hosts, with one task for each host.
    Act { tasks: Vec<PlannedTask> },
    /// The point of no return: transfers the primary role to the plan's `new` member.
    Transfer {
        /// Marks the old primary as detached (no longer a valid standby). It must rejoin before the primary role can
        /// move again.
        detach_old: bool,
        /// The reason for detaching the old primary.
        because: Option<PlanDisplayText>,
    },
    /// Marks the member as a valid standby again.
    Rejoin { member: MemberName },
    /// Marks the member as detached (no longer a valid standby). It must rejoin before the primary role can move again.
    Detach {
        member: MemberName,
        because: PlanDisplayText,
        /// Whether the member is taken out of service on purpose.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        maintenance: bool,
    },
    /// Re-enables automatic failover for the group.
    Rearm,
    /// Verifies that the endpoints are unreachable. `from` is the minimum number of coordinators that must try to
    /// connect. Every attempt must fail.
    ProveUnreachable {
        /// The endpoints that must be unreachable, each as `HOST:PORT`.
        endpoints: Vec<String>,
        from: u32,
        /// The name that an operator passes to `--override` to bypass this check for one run. Without a name, the check
        /// cannot be overridden.
        guard: Option<String>,
    },
    /// Waits for an operator's confirmation. The text is a template, and may refer to the results of earlier steps.
    /// They are substituted when the step starts.
    Confirm { text: String },
    /// Waits for approval by a second operator.
    Approval { text: String },
}

/// User-facing text in a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanDisplayText {
    /// The text, with its templates resolved. If the `deferred` field is true, it still contains `${…}` references to
    /// the results of earlier steps.
    pub text: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

impl PlanDisplayText {
    /// Converts the text to a template that is rendered when its step starts. Text that is already resolved is escaped.
    pub fn into_template(self) -> String {
        if self.deferred { self.text } else { self.text.replace("${", "$${") }
    }
}

/// A planned action on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedTask {
    pub host: HostName,
    pub action: String,
    /// The parameters, with everything resolved except secrets. If the `deferred` field is true, they still contain
    /// `${…}` references to the results of earlier steps.
    pub params: Value,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

impl PlannedTask {
    pub fn spec(&self) -> &'static ActionSpec {
        ActionSpec::of(&self.action)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "condition", content = "expression")]
pub enum StepCondition {
    Always,
    /// The condition was false at planning time, so the step will be skipped.
    Never(String),
    /// The condition depends on the results of earlier steps, so it is evaluated during the run.
    Deferred(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetryPolicy {
    /// Total number of attempts. 1 means no retries.
    pub attempts: u32,
    pub delay: TimeSpan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepFailurePolicy {
    Halt,
    Continue,
    // Rolls the run back if the step failed before the role transfer. Halts the run instead if the transfer has
    // happened, or if the step's outcome is unknown.
    Rollback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnreachableHostPolicy {
    Fail,
    Skip,
}
