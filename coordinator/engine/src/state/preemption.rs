//! Decides when a failover or a repair may end the group's unfinished run.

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

impl ReplicatedState {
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

    /// Whether the group's unfinished run keeps failovers and repairs from starting.
    pub fn suspends_automation(&self, group: &GroupName) -> bool {
        self.active_run(group).is_some() && self.open_repair(group).is_none() && !self.gives_way_in_outage(group)
    }

    /// Whether the group's unfinished run keeps an automatic failover from starting, even if the primary has failed.
    ///
    /// Before its role transfer, that is so for a failover, and for a run that only waits for the old
    /// primary's lease: both replace the primary anyway.
    pub fn blocks_automatic_failover(&self, name: &GroupName) -> bool {
        let Some(run) = self.open_run(name).filter(|_| self.suspends_automation(name)) else { return false };
        let rule = self.groups.get(name).and_then(|group| group.definition.automatic.as_ref());
        let is_automatic_runbook = || rule.is_some_and(|rule| rule.runbook == run.plan.runbook);
        let only_awaits_lease = run.awaits_lease() && run.phase == RunPhase::Running;
        let can_supersede = match run.transferred {
            true => self.can_replace_new_primary(run) || has_finished_with_members(run),
            false => !(run.plan.is_failover() || is_automatic_runbook() || only_awaits_lease),
        };
        !(can_supersede && self.level.has(GatedClusterFeature::Supersession))
    }

    /// Whether a failover or a repair can take over from an operator's run. An outage must not last until that run ends.
    pub fn gives_way_in_outage(&self, name: &GroupName) -> bool {
        self.has_stalled_switchover(name) || self.awaits_drained_member(name)
    }

    /// Whether a switchover has halted so late that its new primary may have failed since.
    fn has_stalled_switchover(&self, name: &GroupName) -> bool {
        self.open_run(name).is_some_and(|run| {
            self.level.has(GatedClusterFeature::RunFollowUp)
                && run.plan.kind == RunbookKind::Planned
                && run.transferred
                && run.phase.is_halted()
                && self.can_replace_new_primary(run)
        })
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

    /// Whether the group's unfinished run is a rejoin that an operator has only just started.
    pub fn has_operator_head_start(&self, name: &GroupName, now: Moment) -> bool {
        let is_new = |run: &Run| run.repair.is_none() && now.since(run.started.when) < OPERATOR_HEAD_START;
        self.open_run(name).is_some_and(is_new) && self.open_repair(name).is_some()
    }

    /// Whether `repair` may end the group's unfinished run.
    pub fn can_repair_preempt(&self, name: &GroupName, repair: &RepairTarget, now: Moment) -> bool {
        if self.gives_way_in_outage(name) || self.groups.get(name).is_some_and(|own| own.open_rehearsal().is_some()) {
            return true;
        }
        let (Some(group), Some(run), Some(open)) = (self.groups.get(name), self.open_run(name), self.open_repair(name))
        else {
            return false;
        };
        let priority = |repair: &RepairTarget| group.repair_rule(&repair.name).map(|rule| rule.priority);
        let is_slow = run.repair.is_some() && now.since(run.started.when) >= SLOW_REPAIR;
        let is_peer = priority(repair) == priority(&open) && repair.member != open.member;
        let is_operators_catch_up = run.repair.is_none() && open.name.as_str() == CATCH_UP;
        (is_operators_catch_up && repair.name != open.name)
            || priority(repair) > priority(&open)
            || (is_peer && is_slow && group.is_first_chance_of_standby(repair))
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
