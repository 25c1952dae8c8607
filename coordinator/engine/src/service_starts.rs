//! Tracks the services that a run was to start. Unlike other unfinished steps, the start of a service on a shared host is
//! right whichever member is primary, so it stays due when the role moves again.

use baton_model::{
    action::{ActionSpec, Capability},
    ids::HostName,
    plan::{ExecutionPlan, PlannedTask, StepCondition},
};
use serde_json::Value;

/// The start of a service on one host.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ServiceStart<'t> {
    host: &'t HostName,
    name: &'t Value,
}

impl<'t> ServiceStart<'t> {
    /// Returns `None` for any other action.
    pub(crate) fn new(host: &'t HostName, action: &str, params: &'t Value) -> Option<Self> {
        let name = params.get("name").filter(|_| ActionSpec::of(action).has(Capability::StartsService))?;
        Some(Self { host, name })
    }

    pub(crate) fn of(task: &'t PlannedTask) -> Option<Self> {
        Self::new(&task.host, &task.action, &task.params).filter(|_| !task.deferred)
    }

    /// Whether `plan` starts or stops this service itself.
    pub(crate) fn is_decided_by(self, plan: &ExecutionPlan) -> bool {
        let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        steps.flat_map(|step| step.tasks()).any(|task| {
            task.spec().has_any(&[Capability::StartsService, Capability::StopsService])
                && task.host == *self.host
                && task.params.get("name") == Some(self.name)
        })
    }

    /// Whether the start is still due after a run of `plan`.
    pub(crate) fn outlasts(self, plan: &ExecutionPlan) -> bool {
        let may_follow_role = plan.transfer_stage().is_some() && plan.member_of(self.host).is_some();
        !may_follow_role && !self.is_decided_by(plan)
    }
}
