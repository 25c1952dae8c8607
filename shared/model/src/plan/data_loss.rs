//! Determines whether a plan can lose acknowledged writes in a role transfer, or overwrite a copy of the data.

use std::{collections::BTreeSet, fmt};

use super::{
    ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition, StepFailurePolicy, StepOperation,
    UnreachableHostPolicy,
};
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
            _ if self.is_stateless() => false,
            RunbookKind::Forced => !self.verifies_no_loss(),
            // A planned run loses no writes, with one exception. The built-in `adopt` runbook records a change of
            // primary that was made outside Baton, and writes may have been lost if the old primary was unreachable. In
            // that case the plan marks the old primary as detached (no longer a valid standby).
            RunbookKind::Planned => self.runbook.as_str() == ADOPT && self.steps().any(detaches_old),
            RunbookKind::Maintenance => false,
        }
    }

    /// Whether the plan guarantees that no data is lost: its promotion needs a proof, and no other action can lose data
    /// or moves another database.
    pub fn verifies_no_loss(&self) -> bool {
        let mut unconditional = self.steps().filter(|step| step.condition == StepCondition::Always);
        let needs_proof =
            unconditional.any(|step| step.tasks().iter().any(|task| task.spec().has(Capability::PromotesWithProof)));
        !self.loses_data && needs_proof && !self.specs().any(ActionSpec::moves_other_database)
    }

    /// Whether the group file declares that the group holds no data, and no action contradicts that.
    pub fn is_stateless(&self) -> bool {
        !self.loses_data && self.scope.get("group").is_some_and(|group| group["stateless"] == true)
    }

    /// Whether the role can move while the old primary is unreachable. `adopt` only records a move that has happened.
    pub fn can_pass_old_primary(&self) -> bool {
        let needs_old_primary = |step: &PlanStep| {
            let is_on_old = |task: &PlannedTask| {
                step.unreachable == UnreachableHostPolicy::Fail
                    && self.member_of(&task.host).as_ref() == Some(&self.old)
            };
            let is_required = step.condition == StepCondition::Always && step.on_failure != StepFailurePolicy::Continue;
            is_required && step.tasks().iter().any(is_on_old)
        };
        match self.kind {
            _ if self.transfer_stage().is_none() => false,
            RunbookKind::Forced => true,
            RunbookKind::Planned | RunbookKind::Maintenance => {
                self.runbook.as_str() != ADOPT
                    && !self.runs(Capability::DemotesOldPrimary)
                    && !self.steps_before_transfer().any(needs_old_primary)
            }
        }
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
        let mut owners = BTreeSet::new();
        for task in step.tasks() {
            let overwrites = (task.spec().overwrites_data)(&task.params);
            if step.overwrite.is_none() && !overwrites && !task.spec().has(Capability::DiscardsDivergedWrites) {
                continue;
            }

            let is_before_transfer = self.is_before_transfer(step);
            let primary = self.new.as_ref().filter(|_| !is_before_transfer).unwrap_or(&self.old);
            let rejoining = self.rejoining_members(is_before_transfer);
            let own = self.member_of(&task.host);
            let is_rejoining = own.as_ref().is_some_and(|own| rejoining.contains(&own));

            if step.overwrite.is_none() {
                // On a shared host, a built-in action changes a remote server and not the host itself.
                let is_affected = overwrites || (is_rejoining && is_before_transfer);
                owners.extend(own.filter(|_| is_affected).map(OverwrittenDataOwner::Member));
            } else if rejoining.is_empty() || is_rejoining {
                let shared = || OverwrittenDataOwner::SharedHost(task.host.clone());
                owners.insert(own.map_or_else(shared, OverwrittenDataOwner::Member));
            } else {
                // The step pushes data to the rejoining members. Another standby may be its source, or a target too.
                let members = rejoining.into_iter().cloned().chain(own.filter(|own| own != primary));
                owners.extend(members.map(OverwrittenDataOwner::Member));
            }
        }
        owners
    }

    /// The members that the plan may rejoin before its role transfer, or else those after it.
    fn rejoining_members(&self, before_transfer: bool) -> Vec<&MemberName> {
        let steps = self.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        let rejoins = steps.filter_map(|step| match &step.work {
            StepOperation::Rejoin { member } if self.is_before_transfer(step) == before_transfer => Some(member),
            _ => None,
        });
        rejoins.collect()
    }

    /// Returns the group member that `host` belongs to, or `None` for a shared host that belongs to no member.
    pub fn member_of(&self, host: &HostName) -> Option<MemberName> {
        let member = self.scope.get("hosts")?.get(host.as_str())?.get("member")?;
        MemberName::new(member.as_str()?).ok()
    }
}
