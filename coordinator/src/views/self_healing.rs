//! Views of a group's synchronous standby set and of its repairs.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use baton_decision::{GroupSnapshot, admission::unattended_promotion::latest_replicas, repairs::may_hold_on_return};
use baton_engine::state::{Group, MemberUnavailability, RepairRule, RepairTarget, ReplicatedState, Run};
use baton_model::{
    group::FencingMode,
    ids::{HostName, MemberName, RunbookName},
    runbook::{Runbook, StepOperationDefinition},
    time::Moment,
};
use baton_status::view::{GroupReplicationView, GroupView, RepairAttemptsView, RepairView};

pub fn replication(group: &Group) -> Option<GroupReplicationView> {
    let (rule, state) = (group.definition.replication.as_ref()?, &group.replication);
    let is_lost = |member: &MemberName| matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. }));
    let others = || rule.hosts.keys().filter(|member| **member != group.primary && !is_lost(member));
    let candidates = others().filter(|member| rule.synchronous.is_candidate(member)).count();
    let replicas = latest_replicas(&group.samples);
    let has_restarted = |host: &&HostName| {
        replicas.get(*host).is_some_and(|own| own.incarnation.is_some() && !state.set.trusts(host, own))
    };
    Some(GroupReplicationView {
        restarted: state.set.standbys.keys().filter(has_restarted).cloned().collect(),
        required_acks: state.set.required_acks,
        standbys: state.set.standbys.keys().cloned().collect(),
        configured_acks: state.required_acks(rule, candidates),
        at_wrong_site: state
            .set
            .standbys
            .keys()
            .filter(|host| !rule.is_at_wanted_site(&group.primary, host))
            .cloned()
            .collect(),
        changing: state.set.is_changing,
        disabled: state.is_disabled,
        primary_outdated: state.is_primary_outdated,
        // Released clients know only these two values.
        fencing: if group.has_quorum_fencing() { FencingMode::Quorum } else { FencingMode::Lease },
        failsafe_mode: rule.failsafe_mode,
        possibly_diverged: others().filter(|member| state.possibly_diverged.contains(*member)).cloned().collect(),
        diverged: others().filter(|member| group.has_refused_discard(member)).cloned().collect(),
        consumers_ahead: baton_model::replication::slots::consumers_ahead(&group.facts),
    })
}

pub fn repairs(group: &Group, runbooks: &[(&RunbookName, Arc<Runbook>)], now: Moment) -> Vec<RepairView> {
    let mut rules: Vec<_> = group.definition.automatic.iter().flat_map(|automatic| &automatic.repairs).collect();
    rules.sort_by_key(|(_, rule)| Reverse(rule.priority));
    let view = |(name, rule): (&RunbookName, &RepairRule)| {
        let runbook = runbooks.iter().find(|(own, _)| **own == rule.runbook);
        let steps = || runbook.into_iter().flat_map(|(_, runbook)| runbook.all_steps()).map(|step| &step.work);
        let histories = group.repairs.get(name).into_iter().flatten();
        let attempts = histories.filter_map(|(member, history)| {
            let attempts = RepairAttemptsView {
                failures: history.recent_failures(now),
                exhausted_until: history.exhausted_until(rule.rate_limit, now),
                ..RepairAttemptsView::default()
            };
            let is_shown = attempts != RepairAttemptsView::default() && group.definition.members.contains(member);
            is_shown.then(|| (member.clone(), attempts))
        });
        RepairView {
            name: name.clone(),
            runbook: rule.runbook.clone(),
            rate_limit: rule.rate_limit,
            rejoins: steps().any(|work| matches!(work, StepOperationDefinition::Rejoined { .. })),
            rearms: steps().any(|work| matches!(work, StepOperationDefinition::Rearm)),
            attempts: attempts.collect(),
        }
    };
    rules.into_iter().map(view).collect()
}

/// Adds the last automatic failover, and the run behind each failing repair. `state` must have all runs, unlike the copy
/// that the view was built from.
pub fn add_finished_runs(view: &mut GroupView, state: &ReplicatedState) {
    view.last_failover = state.runs_of(&view.name).rev().find_map(super::transfer::automatic_failover);

    for repair in &mut view.repairs {
        for (member, attempts) in repair.attempts.iter_mut().filter(|(_, own)| own.failures > 0) {
            let is_attempt = |run: &&Run| {
                let target = run.repair.as_ref().filter(|_| run.phase.is_finished());
                target.is_some_and(|own| own.name == repair.name && own.member == *member)
            };
            if let Some(run) = state.runs_of(&view.name).rfind(is_attempt) {
                attempts.failed_run = Some(run.id.clone());
                attempts.error = super::run::summary(run, view.now).why;
            }
        }
    }
}

/// Hides the failures of repairs whose cause has gone. An exhausted rate limit stays: it affects the next failure.
pub fn hide_past_failures(repairs: &mut [RepairView], needed: &BTreeSet<RepairTarget>) {
    for RepairView { name, attempts, .. } in repairs {
        attempts.retain(|member, own| {
            own.exhausted_until.is_some()
                || needed.contains(&RepairTarget { name: name.clone(), member: member.clone() })
        });
    }
}

/// Marks the missing members that the conditions of all rejoining repairs exclude.
pub fn mark_manual_rejoins(view: &mut GroupView, snapshot: &GroupSnapshot) {
    let rejoining = Vec::from_iter(view.repairs.iter().filter(|repair| repair.rejoins).map(|repair| &repair.name));
    for member in view.members.iter_mut().filter(|member| !rejoining.is_empty() && member.is_missing()) {
        let may_hold = |name: &&RunbookName| {
            may_hold_on_return(snapshot, &RepairTarget { name: (*name).clone(), member: member.name.clone() })
        };
        member.needs_manual_rejoin = !rejoining.iter().any(may_hold);
    }
}
