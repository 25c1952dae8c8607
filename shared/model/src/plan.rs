//! A plan: a runbook bound to a group as it is now, with nothing left to decide but what earlier steps register.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    action::loses_data,
    digest::Digest,
    ids::{Epoch, GroupName, HostName, MemberName, RunbookName, StepId},
    time::Span,
};

mod data_loss;
mod skipped;
mod stdin;
mod window;

pub use data_loss::{DataOwner, OverwrittenData};
pub use skipped::{SkippedTask, SkippedWork};
pub use stdin::Stdin;
pub use window::{OPENINGS_MAX, Opening, StepWindow};

/// A runbook's kind. Each has commands of its own, so that planned work can never turn into a forced failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The role moves with both sides alive; nothing may be lost.
    Planned,
    /// The role moves although the old side is lost; data may be lost.
    Forced,
    /// The role stays.
    Maintenance,
}

/// The plan that is shown. If its digest still holds, exactly this runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    pub group: GroupName,
    pub runbook: RunbookName,
    pub kind: Kind,
    pub description: String,
    /// Why the operator asks; from `--reason`.
    pub reason: String,
    /// Primary when the plan was made.
    pub old: MemberName,
    /// The target of the role, where the runbook moves it.
    pub new: Option<MemberName>,
    pub epoch: Epoch,
    /// The group definition's revision the plan was made from.
    pub group_revision: u64,
    pub runbook_digest: Digest,
    pub inputs: BTreeMap<String, Value>,
    /// Guards that the operator overrode for this run, with the reason.
    pub overrides: BTreeMap<String, String>,
    /// Some step can lose what the old primary had acknowledged: starting it takes an operator's acceptance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loses_data: bool,
    /// What expressions that had to wait can read: `group`, `old`, `new`, `vars`, `input`, `facts`, `hosts`.
    pub scope: BTreeMap<String, Value>,
    /// In order; all steps of one stage run together.
    pub stages: Vec<Stage>,
}

impl Plan {
    /// Covers everything that the plan was made from, and everything that it will do.
    pub fn digest(&self) -> Digest {
        Digest::of(self)
    }
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.stages.iter().flat_map(|stage| &stage.steps)
    }
    /// Every task that a host may be ordered to do, those that undo a step included.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.steps().flat_map(|step| step.tasks().iter().chain(&step.undo))
    }
    /// The hosts that would take over although data may be lost.
    pub fn losing_hosts(&self) -> BTreeSet<HostName> {
        self.tasks().filter(|task| loses_data(&task.action)).map(|task| task.host.clone()).collect()
    }
    /// Whether a step always records, before the role moves, that the member has rejoined.
    pub fn rejoins_before_transfer(&self, member: &MemberName) -> bool {
        let before = self.steps().take_while(|step| !matches!(step.work, Work::Transfer { .. }));
        before
            .filter(|step| step.condition == Condition::Always)
            .any(|step| matches!(&step.work, Work::Rejoin { member: back } if back == member))
    }
    /// Steps after the move of the role that begin under no condition, and halt the run if they fail. Nothing undoes
    /// the move then. None if the role stays.
    pub fn halting_after_transfer(&self) -> impl Iterator<Item = &Step> {
        let behind = self.transfer_stage().map_or(self.stages.len(), |transfer| transfer + 1);
        let steps = self.stages.iter().skip(behind).flat_map(|stage| &stage.steps);
        steps.filter(|step| step.on_failure != OnFailure::Continue && step.condition == Condition::Always)
    }
    /// Whether the step can still be undone. True for every step of a plan that leaves the role in place.
    pub fn is_before_transfer(&self, step: &Step) -> bool {
        self.steps().take_while(|other| !matches!(other.work, Work::Transfer { .. })).any(|other| other.id == step.id)
    }
    /// The index of the stage that transfers the role, if there is one.
    pub fn transfer_stage(&self) -> Option<usize> {
        self.stages.iter().position(|stage| stage.steps.iter().any(|step| matches!(step.work, Work::Transfer { .. })))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Stage {
    /// Prechecks come first and change nothing.
    pub precheck: bool,
    pub steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    pub id: StepId,
    pub name: String,
    pub work: Work,
    pub condition: Condition,
    /// The timeout of each task.
    pub timeout: Span,
    pub retry: Retry,
    pub on_failure: OnFailure,
    pub unreachable: Unreachable,
    /// How many hosts do it at once; all without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// Later steps see the reports' data under this name: a map host → data, or the data itself where there is one host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub register: Option<String>,
    /// The group keeps the data under this name beyond the run, as `facts.NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// The item of a `for` that this step was made for. Expressions that had to wait see it as `item`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<Value>,
    /// The step, and with it all of its stage, begins only while this window is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<StepWindow>,
    /// A precheck that must hold before there is a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Refusal>,
    /// What `abort` does about this step before the role has moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<Task>,
    /// Set if the runbook declares that the step destroys the data of the member on which it runs. From level 7 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<Overwrite>,
    /// An earlier step provides what this one needs, so a failing dry run predicts nothing. From level 7 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub depends_on_earlier_steps: bool,
}

impl Step {
    /// The step's own tasks, without those that undo it.
    pub fn tasks(&self) -> &[Task] {
        match &self.work {
            Work::Act { tasks } => tasks,
            _ => &[],
        }
    }
}

/// A step's declaration that it destroys data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Overwrite {
    /// Where earlier steps have saved the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_to: Option<String>,
}

/// The start is refused unless every host reports that the precheck holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Refusal {
    /// What to do about it.
    pub remedy: String,
    /// Under this name it can be overridden for one run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<String>,
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "work")]
pub enum Work {
    /// A task for each host.
    Act { tasks: Vec<Task> },
    /// The point of no return: the role moves to the plan's `new`.
    Transfer {
        /// The old primary is out of step and must rejoin before the role can move again.
        detach_old: bool,
        /// Why the old primary is out of step.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        because: Option<Sentence>,
    },
    /// The member is a good standby again.
    Rejoin { member: MemberName },
    /// The member is out of step and must rejoin before the role can move again.
    Detach { member: MemberName, because: Sentence },
    /// The group may fail over by itself again.
    Rearm,
    /// The coordinators try to connect: none may succeed, and at least `from` of them must have tried.
    ProveUnreachable {
        /// HOST:PORT.
        endpoints: Vec<String>,
        from: u32,
        /// Under this name it can be overridden for one run.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        guard: Option<String>,
    },
    /// Stops for a person. The text is a template, as a step's name is: what earlier steps register is filled in when it begins.
    Confirm { text: String },
    /// Stops for a second person.
    Approval { text: String },
}

/// A sentence for people, as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sentence {
    /// Resolved. If `deferred`, it still has `${…}` that read what earlier steps register.
    pub text: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

impl Sentence {
    /// The sentence as a template that is filled in when its step begins. What is known already is escaped.
    pub fn into_template(self) -> String {
        if self.deferred { self.text } else { self.text.replace("${", "$${") }
    }
}

/// An action on a host, as planned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Task {
    pub host: HostName,
    pub action: String,
    /// Resolved, except for secrets. If `deferred`, they still have `${…}` that read what earlier steps register.
    pub params: Value,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "condition", content = "expression")]
pub enum Condition {
    Always,
    /// False when the plan was made: the step will be skipped.
    Never(String),
    /// Depends on what earlier steps register.
    Deferred(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Retry {
    /// Attempts in all; 1 means none beyond the first.
    pub attempts: u32,
    pub delay: Span,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    Halt,
    Continue,
    // Undoes the run if the step has certainly failed before the role transfer, and halts otherwise.
    Rollback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Unreachable {
    Fail,
    Skip,
}
