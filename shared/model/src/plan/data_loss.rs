//! Determines whether a plan can lose acknowledged writes in a role transfer, or overwrite a copy of the data.

use std::{collections::BTreeSet, fmt};

use super::{ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition, StepOperation};
use crate::{
    action::{ActionSpec, Capability},
    ids::{HostName, MemberName},
    runbook::ADOPT,
};

/// Data that a step destroys.
#[derive(Debug, Clone, PartialEq)]
pub struct OverwrittenData<'a> {
    pub owner: OverwrittenDataOwner,
    pub step: &'a PlanStep,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OverwrittenDataOwner {
    Member(MemberName),
    /// A host that belongs to no member.
    SharedHost(HostName),
}

impl fmt::Display for OverwrittenDataOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(member) => write!(formatter, "{member}"),
            Self::SharedHost(host) => write!(formatter, "host {host}"),
        }
    }
}

impl ExecutionPlan {
    /// Whether the role transfer may lose acknowledged writes.
    pub fn may_lose_writes(&self) -> bool {
        let detaches_old = |step: &PlanStep| matches!(step.work, StepOperation::Transfer { detach_old: true, .. });
        match self.kind {
            RunbookKind::Forced => !self.verifies_no_loss(),
            // A planned run loses no writes, with one exception. The built-in `adopt` runbook records a change of
            // primary that was made outside Baton, and writes may have been lost if the old primary was unreachable. In
            // that case the plan marks the old primary as detached (no longer a valid standby).
            RunbookKind::Planned => self.runbook.as_str() == ADOPT && self.steps().any(detaches_old),
            RunbookKind::Maintenance => false,
        }
    }

    /// Whether the plan guarantees that no data is lost: its promotion needs a proof, and no other action can lose data
    /// or changes another database.
    pub fn verifies_no_loss(&self) -> bool {
        let changes_other_database =
            |spec: &ActionSpec| spec.has(Capability::ConnectsToDatabase) && !spec.is_read_only();
        !self.loses_data && self.runs(Capability::PromotesWithProof) && !self.specs().any(changes_other_database)
    }

    /// Whether a step runs an action with this capability. Undo actions do not count.
    pub fn runs(&self, capability: Capability) -> bool {
        self.specs().any(|spec| spec.has(capability))
    }

    fn specs(&self) -> impl Iterator<Item = &'static ActionSpec> {
        self.steps().flat_map(PlanStep::tasks).map(PlannedTask::spec)
    }

    /// Says what follows for a member that this plan detaches. The `replica.*` actions imply a `replication` section,
    /// with which a detached member does not keep the role from moving to another member.
    pub fn describe_detachment(&self) -> &'static str {
        match self.specs().any(|spec| spec.replica.is_some()) {
            true => "it must rejoin before it can take over",
            false => "it must rejoin before the role can move again",
        }
    }

    /// The data that the plan overwrites, as declared by a step or implied by a built-in action.
    pub fn overwritten_data(&self) -> Vec<OverwrittenData<'_>> {
        let steps = self.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        let data =
            |step| self.owners_overwritten_by(step).into_iter().map(move |owner| OverwrittenData { owner, step });
        steps.flat_map(data).collect()
    }

    fn owners_overwritten_by(&self, step: &PlanStep) -> BTreeSet<OverwrittenDataOwner> {
        let rejoins =
            |task: &PlannedTask| self.member_of(&task.host).is_some_and(|member| self.rejoins_before_transfer(&member));
        let discards = |task: &PlannedTask| {
            task.spec().has(Capability::DiscardsDivergedWrites) && self.transfer_stage().is_some() && rejoins(task)
        };
        let tasks = step
            .tasks()
            .iter()
            .filter(|task| step.overwrite.is_some() || (task.spec().overwrites_data)(&task.params) || discards(task));
        // A shared host belongs to no member. Count its data as overwritten only if the step explicitly declares
        // `overwrites_data`. Do not infer it from a built-in action, because on a shared host such an action changes a
        // remote server and not the host itself.
        let shared =
            |task: &PlannedTask| step.overwrite.is_some().then(|| OverwrittenDataOwner::SharedHost(task.host.clone()));
        tasks
            .filter_map(|task| self.member_of(&task.host).map(OverwrittenDataOwner::Member).or_else(|| shared(task)))
            .collect()
    }

    /// Returns the group member that `host` belongs to, or `None` for a shared host that belongs to no member.
    pub fn member_of(&self, host: &HostName) -> Option<MemberName> {
        let member = self.scope.get("hosts")?.get(host.as_str())?.get("member")?;
        MemberName::new(member.as_str()?).ok()
    }
}
