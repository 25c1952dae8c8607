//! Decides when an automatic failover or a repair may end the group's unfinished run. Both are classified once, and
//! [`arbitrate`] is the whole rule.

use baton_model::{
    action::Capability,
    group::RepairRateLimit,
    ids::GroupName,
    plan::{RunbookKind, StepOperation},
    runbook::CATCH_UP,
    time::{Moment, TimeSpan},
};

use super::{Group, MemberUnavailability, RepairTarget, ReplicatedState, Run, RunPhase, TaskState, TaskStatus};
use crate::level::GatedClusterFeature;

/// A repair that takes longer than this is probably copying data, which can take hours.
const SLOW_REPAIR: TimeSpan = TimeSpan::from_secs(30);
/// No repair preempts an operator's rejoin this soon. Its first steps do the repairs that its member's failure needs.
const OPERATOR_HEAD_START: TimeSpan = TimeSpan::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenRunClass {
    Rehearsal,
    /// An operator's run that an outage must not wait for: a switchover that has halted after its promotion, or a run
    /// that works only on a drained member.
    YieldsInOutage,
    /// See [`ReplicatedState::open_repair`].
    Repair,
    /// A run that a failover can take over.
    Replaceable,
    /// A run that replaces the primary anyway, or whose target could not be replaced safely.
    Exclusive,
}

/// A run that a coordinator wants to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CandidateClass {
    Failover,
    /// A repair that outranks the one in progress.
    UrgentRepair,
    Repair,
    /// Any repair, while an operator's rejoin has its head start.
    PrematureRepair,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arbitration {
    Wait,
    /// The unfinished run ends, and what it has changed stays as it is.
    Preempt,
    /// The plan must name the unfinished run, and takes over what that has left stopped.
    Supersede,
}

fn arbitrate(open: OpenRunClass, candidate: CandidateClass) -> Arbitration {
    use Arbitration::{Preempt, Supersede, Wait};
    use CandidateClass::{Failover, PrematureRepair, Repair, UrgentRepair};

    match (open, candidate) {
        (OpenRunClass::Exclusive, _) | (_, PrematureRepair) => Wait,
        (OpenRunClass::Replaceable, Failover) => Supersede,
        (OpenRunClass::Replaceable, UrgentRepair | Repair) => Wait,
        (OpenRunClass::Repair, Failover | UrgentRepair) => Preempt,
        (OpenRunClass::Repair, Repair) => Wait,
        (OpenRunClass::Rehearsal | OpenRunClass::YieldsInOutage, Failover | UrgentRepair | Repair) => Preempt,
    }
}

impl OpenRunClass {
    /// Whether the run may stop servers on purpose, so that no repair should judge them.
    pub fn has_control(self) -> bool {
        matches!(self, Self::Replaceable | Self::Exclusive)
    }
}

impl ReplicatedState {
    pub fn open_run_class(&self, name: &GroupName) -> Option<OpenRunClass> {
        let (group, run) = (self.groups.get(name)?, self.open_run(name)?);
        Some(if group.open_rehearsal().is_some() {
            OpenRunClass::Rehearsal
        } else if self.is_stalled_switchover(run) || self.awaits_drained_member(name) {
            OpenRunClass::YieldsInOutage
        } else if self.open_repair(name).is_some() {
            OpenRunClass::Repair
        } else if self.is_replaceable(group, run) {
            OpenRunClass::Replaceable
        } else {
            OpenRunClass::Exclusive
        })
    }

    /// Returns `None` if the group has no unfinished run.
    pub fn arbitrate_failover(&self, name: &GroupName) -> Option<Arbitration> {
        Some(arbitrate(self.open_run_class(name)?, CandidateClass::Failover))
    }

    /// Returns `None` if the group has no unfinished run.
    pub fn arbitrate_repair(&self, name: &GroupName, repair: &RepairTarget, now: Moment) -> Option<Arbitration> {
        let class = self.classify_repair(name, repair, now).unwrap_or(CandidateClass::Repair);
        Some(arbitrate(self.open_run_class(name)?, class))
    }

    /// Returns the repair that the group's unfinished run performs. A failover or a repair with a higher priority
    /// preempts such a run.
    ///
    /// In a group with a `replication` section, an operator's run counts too if it rejoins a member with the runbook of
    /// a repair, and so does an operator's catch-up in any group. Either may take hours or halt, and the group must
    /// survive other failures meanwhile.
    pub fn open_repair(&self, name: &GroupName) -> Option<RepairTarget> {
        let (run, definition) = (self.open_run(name)?, &self.groups.get(name)?.definition);
        let is_catch_up = run.plan.runbook.as_str() == CATCH_UP && !definition.runbooks.contains_key(&run.plan.runbook);
        if is_catch_up && run.repair.is_none() && self.level.has(GatedClusterFeature::UnfinishedWork) {
            return Some(RepairTarget { name: run.plan.runbook.clone(), member: run.plan.old.clone() });
        }
        if run.repair.is_some() || definition.replication.is_none() || run.plan.transfer_stage().is_some() {
            return run.repair.clone();
        }
        let member = run.plan.steps().find_map(|step| match &step.work {
            StepOperation::Rejoin { member } => Some(member.clone()),
            _ => None,
        })?;
        let rules = definition.automatic.as_ref()?.repairs.iter().filter(|(_, rule)| rule.runbook == run.plan.runbook);
        rules.max_by_key(|(_, rule)| rule.priority).map(|(name, _)| RepairTarget { name: name.clone(), member })
    }

    /// Before its role transfer, a failover is not replaceable, nor is a run that only waits for the old primary's lease.
    fn is_replaceable(&self, group: &Group, run: &Run) -> bool {
        let is_automatic_runbook =
            group.definition.automatic.as_ref().is_some_and(|rule| rule.runbook == run.plan.runbook);
        let only_awaits_lease = run.awaits_lease() && run.phase == RunPhase::Running;
        let can_supersede = match run.transferred {
            true => self.can_replace_new_primary(run) || has_finished_with_members(run),
            false => !(run.plan.is_failover() || is_automatic_runbook || only_awaits_lease),
        };
        can_supersede && self.level.has(GatedClusterFeature::Supersession)
    }

    /// Whether a switchover has halted so late that its new primary may have failed since.
    fn is_stalled_switchover(&self, run: &Run) -> bool {
        self.level.has(GatedClusterFeature::RunFollowUp)
            && run.plan.kind == RunbookKind::Planned
            && run.transferred
            && run.phase.is_halted()
            && self.can_replace_new_primary(run)
    }

    /// Replacing the target of an unfinished run without an operator is safe only if every promotion needs a proof that
    /// no commit is lost: in a group with a `replication` section, or after a promotion that checks its own proof.
    fn can_replace_new_primary(&self, run: &Run) -> bool {
        let is_promotion = |task: &TaskState| {
            [Capability::PromotesWithProof, Capability::UsesLocalServer].iter().all(|own| task.spec().has(*own))
                && matches!(task.status, TaskStatus::Ended { outcome } if outcome.is_success())
        };
        self.groups.get(&run.id.group).is_some_and(|group| group.definition.replication.is_some())
            || run.steps.values().flat_map(|step| &step.tasks).any(is_promotion)
    }

    /// Compares `repair` with the one that the unfinished run performs, if it performs one.
    fn classify_repair(&self, name: &GroupName, repair: &RepairTarget, now: Moment) -> Option<CandidateClass> {
        let (group, run, open) = (self.groups.get(name)?, self.open_run(name)?, self.open_repair(name)?);
        let (is_operators, age) = (run.repair.is_none(), now.since(run.started.when));
        if is_operators && age < OPERATOR_HEAD_START && self.level.has(GatedClusterFeature::OperatorHeadStart) {
            return Some(CandidateClass::PrematureRepair);
        }

        let priority = |repair: &RepairTarget| group.repair_rule(&repair.name).map(|rule| rule.priority);
        let is_slow = !is_operators && age >= SLOW_REPAIR;
        let is_peer = priority(repair) == priority(&open) && repair.member != open.member;
        let is_urgent = (is_operators && open.name.as_str() == CATCH_UP && repair.name != open.name)
            || priority(repair) > priority(&open)
            || (is_peer && is_slow && group.is_first_chance_of_standby(repair));
        Some(if is_urgent { CandidateClass::UrgentRepair } else { CandidateClass::Repair })
    }
}

/// Whether the run has left all members and databases as it would at its end.
fn has_finished_with_members(run: &Run) -> bool {
    let mut unfinished = run.planned_tasks().filter(|(_, task)| !task.status.is_successful());
    !unfinished
        .any(|(_, task)| run.plan.member_of(&task.host).is_some() || task.spec().has(Capability::ConnectsToDatabase))
}

impl Group {
    /// Whether the group has no standby, and `repair` has not been tried since its member was detached. That member may
    /// need only seconds. Each member gets one such chance, so that two slow repairs do not end each other for ever.
    fn is_first_chance_of_standby(&self, repair: &RepairTarget) -> bool {
        let Some(MemberUnavailability::Detached { since, .. }) = self.standings.get(&repair.member) else {
            return false;
        };
        let mut others = self.definition.members.iter().filter(|member| **member != self.primary);
        // Only a repair with a rate limit has start times.
        self.repair_rule(&repair.name).is_some_and(|rule| rule.rate_limit != RepairRateLimit::Unlimited)
            && self.repair_history(repair).and_then(|history| history.starts.back()).is_none_or(|start| start < since)
            && others.all(|member| self.standings.contains_key(member))
    }
}

#[cfg(test)]
mod tests {
    use super::{Arbitration::*, CandidateClass as Candidate, OpenRunClass::*, arbitrate};

    #[test]
    fn whole_table_is_pinned_because_logs_replay_through_it() {
        let candidates = [Candidate::Failover, Candidate::UrgentRepair, Candidate::Repair, Candidate::PrematureRepair];
        for (open, expected) in [
            (Rehearsal, [Preempt, Preempt, Preempt, Wait]),
            (YieldsInOutage, [Preempt, Preempt, Preempt, Wait]),
            (Repair, [Preempt, Preempt, Wait, Wait]),
            (Replaceable, [Supersede, Wait, Wait, Wait]),
            (Exclusive, [Wait, Wait, Wait, Wait]),
        ] {
            assert_eq!(candidates.map(|candidate| arbitrate(open, candidate)), expected, "{open:?}");
        }
    }
}
