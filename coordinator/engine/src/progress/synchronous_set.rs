//! Keeps a group's synchronous standby set true while runs change the primary's setting.
//!
//! The set is weakened before an order is sent, and replaced only when the primary reports the new setting. The engine
//! computes the parameters of those orders, so no runbook can get the sequence wrong.

use std::collections::BTreeMap;

use baton_model::{
    action::ReplicaOperation::{CatchUp, ForcePromote, Promote, SetSynchronous, Stop, StopReplication},
    data_loss::TimestampedHostSample,
    database::CommitEvidence,
    ids::{HostName, MemberName, TaskId},
    plan::PlanStep,
    replication::{ReplicaState, ReplicationPosition},
    time::Moment,
};
use serde_json::{Value, json};

use super::{outdated_primary, proof};
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Group, PromotionProof, ReplicatedState, ReplicationRule, Run, SynchronousSet, TaskState},
};

/// Sets the parameters that the engine decides in the tasks of a step that is about to start.
pub(super) fn prepare_step(state: &mut ReplicatedState, run: &mut Run, step: &PlanStep) -> Result<(), String> {
    for (index, task) in step.tasks().iter().enumerate() {
        let Some(operation @ (CatchUp | Promote | ForcePromote | SetSynchronous)) = task.spec().replica else {
            continue;
        };
        let group = state.groups.get_mut(&run.id.group).ok_or("the group was removed")?;
        let rule = group.definition.replication.clone();
        let rule =
            rule.ok_or_else(|| format!("{} requires a \"replication\" section in the group file", task.action))?;
        let Some(mut params) = run.steps.get(&step.id).map(|step| step.tasks[index].params.clone()) else { continue };
        if !params.is_object() {
            return Err(format!("the parameters of {} must be a map, not {params}", task.action));
        }
        match operation {
            CatchUp => params["until"] = json!(proof::find(state.level, group, run)?.position),
            _ if rule.hosts.get(&group.primary) != Some(&task.host) => {
                return Err(format!("{} must run on the primary {}, not on {}", task.action, group.primary, task.host));
            }
            SetSynchronous => {
                outdated_primary::require_current_data(group, &task.host)?;
                if let Some(enabled) = params["enabled"].as_bool() {
                    group.replication.is_disabled = !enabled;
                    if enabled && rule.keeps_count {
                        group.replication.kept_count.get_or_insert(1);
                    }
                }
                let is_usable = |member: &MemberName| !group.standings.contains_key(member);
                let next = group.replication.desired_set(
                    &rule,
                    &group.primary,
                    is_usable,
                    &run.replication.replicas,
                    state.level,
                );
                let next = next.ok_or("no earlier replica.status step found the primary running")?;
                params["quorum"] = begin_change(group, run, next);
            }
            Promote if !run.transferred => {
                outdated_primary::require_current_data(group, &task.host)?;
                params["until"] = json!(proof::for_restart(state.level, group, run, &task.host)?);
                let next = set_after_restart(state.level, group, &rule, run);
                params["quorum"] = begin_change(group, run, next);
            }
            ForcePromote if !run.transferred => {
                return Err(format!("{} requires an earlier role.transfer step", task.action));
            }
            // The role has moved without a proof, so only the promotion's report can supply a baseline.
            _ if group.replication.set.baseline.is_none() => {
                let next = group.replication.set_of(&rule, BTreeMap::new());
                params["quorum"] = begin_change(group, run, next);
            }
            _ => {
                params["quorum"] = json!(group.replication.set.quorum());
                if operation == Promote {
                    params["until"] = json!(group.replication.set.baseline);
                }
            }
        }
        if matches!(operation, Promote | ForcePromote) {
            params["last_timeline"] = json!(allocate_timeline(state.level, group, run, &task.host));
        }
        if let Some(step) = run.steps.get_mut(&step.id) {
            step.tasks[index].params = params;
        }
    }
    Ok(())
}

/// Records the timeline that the promotion of `host` will start. Returns the highest one that is already taken.
fn allocate_timeline(level: FeatureLevel, group: &mut Group, run: &Run, host: &HostName) -> u64 {
    let state = run.replication.replicas.get(host);
    let own = state.and_then(|state| state.position.as_ref()).map(ReplicationPosition::timeline);
    let last = own.max(group.replication.last_timeline).unwrap_or(1);

    let keeps_timeline =
        !run.transferred && own == Some(last) && state.is_some_and(|state| proof::is_shut_down(level, state));
    group.replication.last_timeline = Some(last + u64::from(!keeps_timeline));
    if !keeps_timeline && level.has(GatedClusterFeature::DiscardPermits) {
        group.replication.promoted_timeline = Some(last + 1);
    }
    last
}

/// Weakens the set so that it holds whether or not the order takes effect. Returns the setting to order.
fn begin_change(group: &mut Group, run: &mut Run, next: SynchronousSet) -> Value {
    group.replication.set.weaken(&next);
    let quorum = json!(next.quorum());
    run.replication.next_set = Some(next);
    quorum
}

/// Returns the set for a primary that is promoted again. If its data came from an old copy, a standby that did not
/// report, or whose replay is paused, may have commits that it lacks.
fn set_after_restart(level: FeatureLevel, group: &mut Group, rule: &ReplicationRule, run: &Run) -> SynchronousSet {
    let is_unchecked = |host: &HostName| {
        let has_reported = run.replication.replicas.get(host).is_some_and(|state| state.position.is_some());
        is_paused(level, run, host) || (!has_reported && group.replication.set.standbys.contains_key(host))
    };
    let unchecked = rule.hosts.iter().filter(|(_, host)| is_unchecked(host));
    let unchecked = Vec::from_iter(unchecked.map(|(member, _)| member.clone()));
    let mut present = group.replication.set.standbys.clone();
    present.retain(|host, _| !is_unchecked(host));

    group.replication.possibly_diverged.extend(unchecked);
    group.replication.set_of(rule, present)
}

/// A paused standby reports the position that it has replayed, which says nothing about the WAL that it has received.
fn is_paused(level: FeatureLevel, run: &Run, host: &HostName) -> bool {
    level.has(GatedClusterFeature::UnreplayedPositions)
        && run.replication.replicas.get(host).is_some_and(|state| state.is_paused)
}

/// Records the result of a successful task, if it is a `replica.*` action.
pub(crate) fn record_replica_report(
    state: &mut ReplicatedState,
    run: &mut Run,
    id: &TaskId,
    data: &Value,
    now: Moment,
) {
    let Some(group) = state.groups.get_mut(&run.id.group) else { return };
    let Some(rule) = group.definition.replication.as_ref() else { return };
    let Some(operation) = run.task(id).and_then(|task| task.spec().replica) else { return };
    let Some(mut reported) = ReplicaState::from_result(data) else { return };
    reported.is_replaying &= state.level.has(GatedClusterFeature::UnreplayedPositions);
    // A catch-up does not look at the server's own standbys, and the role transfer needs them.
    if let Some(earlier) = run.replication.replicas.get(&id.host).filter(|own| own.incarnation == reported.incarnation)
        && operation == CatchUp
        && state.level.has(GatedClusterFeature::Supersession)
    {
        reported.downstreams.clone_from(&earlier.downstreams);
    }
    group.replication.keep_setting(rule, &id.host, data);
    let applies_setting = matches!(operation, SetSynchronous | Promote | ForcePromote);
    let is_in_effect = |next: &mut SynchronousSet| {
        applies_setting && reported.position.is_some() && reported.quorum == Some(next.quorum())
    };
    if let Some(next) = run.replication.next_set.take_if(is_in_effect) {
        let is_checked = |host: &HostName| next.standbys.contains_key(host) && !is_paused(state.level, run, host);
        group.replication.possibly_diverged.retain(|member| !rule.hosts.get(member).is_some_and(is_checked));
        group.replication.set = SynchronousSet { baseline: reported.position.clone(), ..next };
        group.replication.since = now;
    }
    // No commit is acknowledged between the role transfer and the promotion. A standby that reports meanwhile cannot
    // have lost one, so its incarnation is trusted from now on.
    let promotes = |task: &TaskState| matches!(task.spec().replica, Some(Promote | ForcePromote));
    let awaits_promotion = run.transferred
        && run.planned_tasks().filter(|(_, task)| promotes(task)).map(|(_, task)| task.attempt).max() == Some(0);
    if state.level.has(GatedClusterFeature::Supersession)
        && awaits_promotion
        && !reported.is_primary
        && let Some(incarnation @ None) = group.replication.set.standbys.get_mut(&id.host)
    {
        incarnation.clone_from(&reported.incarnation);
    }
    let timeline = reported.position.as_ref().filter(|_| reported.is_primary).map(ReplicationPosition::timeline);
    group.replication.last_timeline = group.replication.last_timeline.max(timeline);
    run.replication.replicas.insert(id.host.clone(), reported);
}

/// Returns the value that a step registers instead of its hosts' results, if it stops a server or its replication.
pub(super) fn registered_proof(state: &ReplicatedState, run: &Run, step: &PlanStep) -> Option<Value> {
    step.tasks().iter().find(|task| matches!(task.spec().replica, Some(Stop | StopReplication)))?;
    Some(json!(proof::find(state.level, state.groups.get(&run.id.group)?, run).ok()))
}

/// Replaces the set after the role has moved to `group.primary`. The promotion then applies it.
pub(super) fn record_transfer(
    group: &mut Group,
    run: &Run,
    proof: Option<PromotionProof>,
    now: Moment,
    level: FeatureLevel,
) {
    let Some(rule) = group.definition.replication.as_ref() else { return };
    let Some(proof) = proof else { return record_unproven_transfer(group, now) };
    let (replication, mut standbys) = (&mut group.replication, BTreeMap::new());
    match &proof {
        _ if replication.set.required_acks == 0 => {}
        // The old primary has shut down and stays a standby, so no server can be ahead of the new primary.
        proof if proof.fenced_by.is_empty() && !group.standings.contains_key(&run.plan.old) => {
            standbys = replication.set.standbys.clone();
            // A stopped server in the set would keep a failover from proving anything, so list it only if it is needed.
            let target = rule.hosts.get(&group.primary).and_then(|host| run.replication.replicas.get(host));
            let follows = |host: &&HostName| target.is_some_and(|target| target.downstreams.contains(host.as_str()));
            let has_quorum = standbys.keys().filter(follows).count() >= usize::from(replication.set.required_acks);
            if !has_quorum || !level.has(GatedClusterFeature::Supersession) {
                standbys.extend(rule.hosts.get(&run.plan.old).map(|old| (old.clone(), None)));
            }
        }
        // A standby that may have diverged could confirm commits that it does not have, so list only the others.
        proof => {
            let stopped = run.replication.replicas.iter().filter(|(host, state)| {
                let is_behind = state.position.as_ref().is_some_and(|position| proof.position.covers(position));
                // A standby reconnects only after it has replayed its backlog, and commits would wait for that.
                state.is_final && !state.is_replaying && is_behind && replication.set.standbys.contains_key(*host)
            });
            standbys = stopped.map(|(host, state)| (host.clone(), state.incarnation.clone())).collect();
        }
    }
    standbys.retain(|host, _| {
        let mut members = rule.hosts.iter().filter(|(_, own)| *own == host).map(|(member, _)| member);
        members.any(|member| {
            *member != group.primary && !group.standings.contains_key(member) && rule.synchronous.is_candidate(member)
        })
    });
    if std::mem::take(&mut replication.is_primary_outdated) {
        replication.possibly_diverged.insert(run.plan.old.clone());
    }
    replication.possibly_diverged.remove(&group.primary);
    replication.set = SynchronousSet { baseline: Some(proof.position), ..replication.set_of(rule, standbys) };
    replication.since = now;
}

/// Records that the role has moved to `group.primary` without a proof. The set then guarantees nothing: neither the new
/// primary's setting nor its position is known, and any other member may have commits that it lacks.
pub(crate) fn record_unproven_transfer(group: &mut Group, now: Moment) {
    let Some(rule) = group.definition.replication.as_ref() else { return };
    let replication = &mut group.replication;
    replication.is_primary_outdated = false;
    replication.possibly_diverged.extend(rule.hosts.keys().cloned());
    replication.possibly_diverged.remove(&group.primary);
    replication.set = SynchronousSet { is_changing: true, ..SynchronousSet::default() };
    replication.since = now;
}

/// Clears a member's `possibly_diverged` flag once a sample shows that it has replayed WAL of the current primary. A
/// delayed or cascading standby never joins the set, which would clear the flag too.
pub(crate) fn clear_disproved_divergence(group: &mut Group, host: &HostName, sample: &TimestampedHostSample) {
    let (Some(rule), replication) = (group.definition.replication.as_ref(), &mut group.replication) else { return };
    // During a change, the baseline may precede the promotion that set the flag.
    let Some(baseline) = replication.set.baseline.as_ref().filter(|_| !replication.set.is_changing) else { return };
    let position =
        ReplicaState::from_result(&sample.data).filter(|state| state.is_streaming).and_then(|own| own.position);
    if position.is_some_and(|own| own.timeline() == baseline.timeline() && own.covers(baseline)) {
        replication.possibly_diverged.retain(|member| rule.hosts.get(member) != Some(host));
    }
}

/// Weakens the set if a sample shows that the primary's setting was changed outside Baton. With `counts_senders`, also
/// if a second server replicates under the name of one of its standbys.
pub(crate) fn weaken_contradicted_set(
    group: &mut Group,
    host: &HostName,
    sample: &TimestampedHostSample,
    counts_senders: bool,
) {
    let Some(rule) = group.definition.replication.as_ref() else { return };
    if rule.hosts.get(&group.primary) != Some(host) || sample.seen <= group.replication.since {
        return;
    }
    let Some(seen) = ReplicaState::from_result(&sample.data).and_then(|state| state.quorum) else { return };
    group.replication.keep_setting(rule, host, &sample.data);
    let set = &mut group.replication.set;
    let is_impersonated = counts_senders && CommitEvidence::of(&sample.data).has_shared_name;
    if is_impersonated || seen.required_acks < set.required_acks || !seen.standbys.is_subset(&set.quorum().standbys) {
        // Commits since the change may be on the primary alone, or on servers that Baton does not know.
        set.weaken(&SynchronousSet::default());
    }
}
