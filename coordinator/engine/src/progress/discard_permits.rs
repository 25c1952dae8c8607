//! Records which WAL a member may discard in order to follow the primary.
//!
//! A permit is a position after which no commit on that timeline was acknowledged. Only a proof from synchronous standbys
//! grants one. After a proof from the old primary's own WAL, or after a restart, nothing diverges unless the primary was
//! restored from an old copy, and then the standbys must keep their WAL.

use baton_model::{
    action::Capability,
    data_loss::TimestampedHostSample,
    ids::{HostName, TaskId},
    outcome::TaskReport,
    replication::{DISCARD_PERMIT_KEY, ReplicaState, ReplicationPosition},
    runbook::ADOPT,
};
use serde::Deserialize as _;

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Group, PromotionProof, ReplicatedState, ReplicationState, Run, TaskState},
};

/// A member that has missed more failovers than this needs an operator.
const PERMITS_MAX: usize = 32;

/// Returns the permits that limit what a task may discard, or `None` if nothing limits it.
pub(crate) fn for_task(state: &ReplicatedState, run: &Run, task: &TaskState) -> Option<Vec<ReplicationPosition>> {
    let spec = task.spec();
    if !spec.has(Capability::Follows) || !state.level.has(GatedClusterFeature::DiscardPermits) {
        return None;
    }

    // Admission records an acceptance only if it has foreseen the loss.
    let has_flag = run.plan.scope.get("accepted_data_loss").is_some_and(|flag| *flag == true);
    let is_accepted = run.repair.is_none() && (has_flag || run.accepted_loss.is_some());
    // The consent to a failover's loss is none to erase the last copy of the lost commits.
    if is_accepted && (spec.overwrites_data)(&task.params) {
        return None;
    }
    Some(state.groups.get(&run.id.group).map(|group| group.replication.discard_permits.clone()).unwrap_or_default())
}

fn grant(replication: &mut ReplicationState, after: ReplicationPosition) {
    let permits = &mut replication.discard_permits;
    permits.retain(|permit| permit.system_id == after.system_id && permit.timeline() != after.timeline());
    permits.push(after);
    permits.drain(..permits.len().saturating_sub(PERMITS_MAX));
}

/// Call this when a replaced primary may have acknowledged further commits on its timeline, or may do so from now on.
pub(crate) fn revoke(replication: &mut ReplicationState) {
    replication.discard_permits.clear();
    replication.promoted_timeline = None;
}

/// Updates the permits when the role moves.
pub(super) fn record_transfer(group: &mut Group, run: &Run, proof: Option<&PromotionProof>, level: FeatureLevel) {
    if !level.has(GatedClusterFeature::DiscardPermits) {
        return;
    }
    let rule = group.definition.replication.as_ref();
    let subscription = rule.and_then(|rule| rule.asynchronous_subscription(&run.plan.old, &group.samples));
    let replication = &mut group.replication;
    let promoted_timeline = replication.promoted_timeline.take();
    replication.refused_discards.clear();

    match proof {
        // The old primary may have the only copy of rows that it has confirmed to a publisher.
        Some(proof) if !proof.fenced_by.is_empty() && subscription.is_some() => {
            replication.possibly_diverged.insert(run.plan.old.clone());
        }
        // A restored primary has written WAL of which the synchronous standby set says nothing.
        Some(proof) if !proof.fenced_by.is_empty() && !replication.is_primary_outdated => {
            grant(replication, proof.position.clone());
            // The old primary was lost before any synchronous standby had followed it to its timeline.
            if let Some(timeline) = promoted_timeline.filter(|timeline| *timeline > proof.position.timeline()) {
                let mut unconfirmed = proof.position.clone();
                unconfirmed.streams.values_mut().for_each(|stream| stream.timeline = timeline);
                grant(replication, unconfirmed);
            }
        }
        None if run.plan.loses_data || run.plan.runbook.as_str() == ADOPT => revoke(replication),
        Some(_) | None => {}
    }
}

/// Records the permit of a promotion that has checked its own proof, and a task's refusal to discard WAL.
pub(crate) fn record_report(state: &mut ReplicatedState, run: &Run, id: &TaskId, report: &TaskReport) {
    if !state.level.has(GatedClusterFeature::DiscardPermits) {
        return;
    }
    let Some(group) = state.groups.get_mut(&run.id.group) else { return };

    if let Some(permit) = report.data.get(DISCARD_PERMIT_KEY)
        && let Ok(permit) = ReplicationPosition::deserialize(permit)
        && run.transferred
        && run.task(id).is_some_and(|task| task.spec().has(Capability::PromotesWithProof))
    {
        grant(&mut group.replication, permit);
    }

    if report.fault.as_ref().is_some_and(|fault| fault.code == btn::PG_DISCARD_NOT_PERMITTED)
        && let Some(rule) = &group.definition.replication
        && let Some((member, _)) =
            rule.hosts.iter().find(|(member, host)| **host == id.host && **member != group.primary)
    {
        group.replication.possibly_diverged.insert(member.clone());
        group.replication.refused_discards.insert(id.host.clone());
    }
}

/// Forgets a host's refusal once it replays the primary's timeline, as after an operator has rebuilt it by hand.
pub(crate) fn clear_disproved_refusal(group: &mut Group, host: &HostName, sample: &TimestampedHostSample) {
    if !group.replication.refused_discards.contains(host) || group.replication.is_primary_outdated {
        return;
    }
    let own = ReplicaState::from_result(&sample.data).filter(|own| own.is_streaming).and_then(|own| own.position);
    let primary = group.primary_database_host().and_then(|host| super::outdated_primary::sampled_position(group, host));

    if own.zip(primary).is_some_and(|(own, primary)| own.timeline() == primary.timeline() && primary.covers(&own)) {
        group.replication.refused_discards.remove(host);
    }
}

/// Grants the permit of each group's last failover when the feature level is raised, so that an old primary which is
/// still away can rejoin by itself.
pub(crate) fn grant_for_stored_proofs(state: &mut ReplicatedState) {
    let proven_position = |run: &Run| {
        let mut values = run.registered.values();
        let proof = values.find(|value| value["fenced_by"].as_array().is_some_and(|hosts| !hosts.is_empty()))?;
        ReplicationPosition::deserialize(&proof["position"]).ok()
    };
    let undisputed = state.groups.iter().filter(|(_, group)| group.replication.possibly_diverged.is_empty());
    let permits = Vec::from_iter(
        undisputed.filter_map(|(name, _)| Some((name.clone(), proven_position(state.promoting_run(name)?)?))),
    );

    for (name, permit) in permits {
        if let Some(group) = state.groups.get_mut(&name) {
            grant(&mut group.replication, permit);
        }
    }
}
