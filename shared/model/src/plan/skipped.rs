//! Steps that a finished run did not complete. They are stored until the built-in `catch-up` runbook executes them.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ExecutionPlan, PlanStage, PlanStep};
use crate::{
    ids::{MemberName, RunId, StepId},
    runbook::CATCH_UP,
    time::{Moment, TimeSpan},
};

/// The steps that failed, or were not reached, after the primary role had moved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OwedSteps {
    pub run: RunId,
    pub since: Moment,
    /// Why the latest attempt ended.
    pub cause: String,
    /// The variables of the run's plan, and the results of its steps.
    pub scope: BTreeMap<String, Value>,
    pub stages: Vec<PlanStage>,
    /// The steps that only an operator may start again. Since feature level 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held: BTreeSet<StepId>,
}

impl OwedSteps {
    pub fn steps(&self) -> impl Iterator<Item = &PlanStep> {
        self.stages.iter().flat_map(|stage| &stage.steps)
    }

    /// Whether `plan` is a catch-up of these steps. One for a single host has none of them.
    pub fn is_performed_by(&self, plan: &ExecutionPlan) -> bool {
        plan.runbook.as_str() == CATCH_UP && self.steps().any(|step| plan.steps().any(|own| own.id == step.id))
    }
}

/// The tasks that a run skipped on one unreachable host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedHostTasks {
    pub run: RunId,
    pub since: Moment,
    /// Whether the run that skipped these tasks transferred the primary role.
    pub transferred: bool,
    /// The member that the host belongs to, or `None` for a shared host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberName>,
    /// The tasks to run when the host is reachable again, in execution order. The list has the skipped tasks, and also
    /// repeats the later tasks that the host has already run. For example, if a service stop was skipped, the later
    /// start must run again after it, or the service would stay down.
    pub tasks: Vec<SkippedTask>,
    /// Whether only an operator may start these tasks again. Since feature level 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedTask {
    /// The name of the step that the task belongs to.
    pub name: String,
    pub action: String,
    /// The action's parameters, with all templates resolved except secret references.
    pub params: Value,
    pub timeout: TimeSpan,
    /// Whether the task's step had `on_failure: continue`.
    pub may_fail: bool,
    /// Whether the task's step declared `overwrites_data`. The step's `saved_to` location is not stored, because the
    /// saved copy may be outdated by the time the host is back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrites_data: bool,
}
