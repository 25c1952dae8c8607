//! Computes the proof that a promotion loses no acknowledged commit, from the synchronous standby set and the final
//! positions that a run's servers have reported.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    data_loss::HostSamples,
    database::CommitEvidence,
    ids::HostName,
    replication::{ReplicaState, ReplicationPosition},
    runbook::ADOPT,
};

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Group, PromotionProof, ReplicatedState, Run},
};

/// Returns a server that has every acknowledged commit, or the reason why none is known to.
pub(super) fn find(level: FeatureLevel, group: &Group, run: &Run) -> Result<PromotionProof, String> {
    let rule = group.definition.replication.as_ref().ok_or("the group has no \"replication\" section")?;
    let (set, replicas) = (&group.replication.set, &run.replication.replicas);
    let stopped = replicas.iter().filter(|(_, state)| state.is_final);
    let stopped: BTreeMap<&HostName, &ReplicationPosition> =
        stopped.filter_map(|(host, state)| Some((host, state.position.as_ref()?))).collect();
    let target = run.plan.new.as_ref().and_then(|new| rule.hosts.get(new));
    let confirmed = last_confirmed(group).filter(|_| level.has(GatedClusterFeature::StandbyIdentityChecks));
    // Prefer the target among equals, because it then needs no catch-up.
    let most_advanced = |hosts: &BTreeSet<&HostName>, fenced_by: BTreeSet<HostName>| {
        let covers_all = |host: &&HostName| hosts.iter().all(|other| stopped[host].covers(stopped[other]));
        let host = hosts.iter().copied().filter(covers_all).max_by_key(|host| Some(*host) == target)?;
        let (member, _) = rule.hosts.iter().find(|(_, own)| *own == host)?;
        let position = stopped[host].clone();
        set.has_baseline(&position).then(|| PromotionProof {
            member: member.clone(),
            host: host.clone(),
            position,
            is_replaying: replicas[host].is_replaying,
            fenced_by,
        })
    };

    let counted: BTreeSet<&HostName> =
        stopped.keys().copied().filter(|host| group.replication.trusts(host, &replicas[*host])).collect();
    let subscription = rule.asynchronous_subscription(&run.plan.old, &group.samples);
    // A run that accepts the loss of its rows must still fetch the standbys' WAL, and is still fenced by them.
    let is_bypassed = subscription.is_some() && !run.plan.loses_data && level.has(GatedClusterFeature::DiscardPermits);
    if set.is_intersected_by(counted.len())
        && !is_bypassed
        && let Some(proof) = most_advanced(&counted, counted.iter().copied().cloned().collect())
        && confirmed.is_none_or(|confirmed| proof.position.covers(&confirmed))
    {
        return Ok(proof);
    }
    if let Some((host, old)) = rule.hosts.get(&run.plan.old).and_then(|old| stopped.get_key_value(old)) {
        super::outdated_primary::require_current_data(group, host)?;
        // An old primary that is behind a standby runs on an old copy of its data, so its log proves nothing.
        let present = stopped.keys().filter(|host| set.standbys.contains_key(**host)).count();
        if !stopped.values().all(|other| old.covers(other)) && !set.is_intersected_by(present) {
            return Err(
                "the old primary is behind a standby, and too few synchronous standbys have reported".to_owned()
            );
        }
        let reason = "no stopped server has both the last recorded position and the data of all the others";
        return most_advanced(&stopped.keys().copied().collect(), BTreeSet::new()).ok_or_else(|| reason.to_owned());
    }
    let missing: Vec<&str> = set.standbys.keys().filter(|host| !counted.contains(host)).map(HostName::as_str).collect();
    let reason = match (set.required_acks, set.is_intersected_by(counted.len())) {
        (0, _) => "replication was asynchronous".to_owned(),
        _ if is_bypassed => "a subscription did not wait for the synchronous standbys".to_owned(),
        (_, true) => "the synchronous standbys lack the last recorded position, or have diverged".to_owned(),
        (_, false) if missing.is_empty() => "the group has no synchronous standby".to_owned(),
        (_, false) => format!("{} has restarted or has not stopped replication", missing.join(" or ")),
    };
    Err(format!("the old primary has not reported its final position, and {reason}"))
}

/// Returns the position that the primary has seen its synchronous standbys confirm. If the real standbys end before it,
/// another server has confirmed commits under one of their names.
fn last_confirmed(group: &Group) -> Option<ReplicationPosition> {
    let host = group.definition.replication.as_ref()?.hosts.get(&group.primary)?;
    let samples = group.samples.values().filter_map(|hosts| hosts.get(host).and_then(HostSamples::primary));
    let mut current = samples.filter(|sample| sample.seen > group.replication.since);
    let (confirmed, baseline) = (
        current.find_map(|sample| CommitEvidence::of(&sample.data).confirmed)?,
        group.replication.set.baseline.as_ref()?,
    );
    // An offset before the baseline may belong to an earlier timeline.
    (confirmed.timeline() == baseline.timeline() && confirmed.covers(baseline)).then_some(confirmed)
}

/// Checks that the role may move to the run's target. Returns `Ok(None)` if it moves without a proof: the group has no
/// `replication` section, an operator has accepted data loss, or the run only records a move.
pub(super) fn for_transfer(state: &ReplicatedState, run: &Run) -> Result<Option<PromotionProof>, String> {
    let Some(group) = state.groups.get(&run.id.group) else { return Ok(None) };
    let Some((rule, new)) = group.definition.replication.as_ref().zip(run.plan.new.as_ref()) else { return Ok(None) };
    let reached = rule.hosts.get(new).and_then(|host| run.replication.replicas.get(host)?.position.as_ref());
    let proof = find(state.level, group, run).and_then(|proof| {
        match reached.is_some_and(|reached| reached.covers(&proof.position)) {
            true => Ok(proof),
            false => Err(format!("it has not reached the final position of {}", proof.member)),
        }
    });
    match proof {
        Ok(proof) => Ok(Some(proof)),
        Err(_) if run.plan.loses_data || run.plan.runbook.as_str() == ADOPT => Ok(None),
        Err(reason) => Err(format!("cannot prove that {new} has every acknowledged commit: {reason}")),
    }
}

/// Returns the standbys that keep the old primary from committing, if the group accepts that instead of its lease.
pub(super) fn quorum_fence(state: &ReplicatedState, run: &Run) -> Option<BTreeSet<HostName>> {
    let group = state.groups.get(&run.id.group)?;
    let standbys = for_transfer(state, run).ok()??.fenced_by;
    (group.has_quorum_fencing() && !standbys.is_empty()).then_some(standbys)
}

/// Whether the server is a primary that was shut down cleanly. No other server has a position while it is down.
pub(super) fn is_shut_down(level: FeatureLevel, state: &ReplicaState) -> bool {
    level.has(GatedClusterFeature::PlannedStops) && state.incarnation.is_none() && state.position.is_some()
}

/// Returns the position from which the current primary may accept writes again.
pub(super) fn for_restart(
    level: FeatureLevel,
    group: &Group,
    run: &Run,
    host: &HostName,
) -> Result<ReplicationPosition, String> {
    let replicas = &run.replication.replicas;
    let own = replicas.get(host).filter(|state| state.is_final || is_shut_down(level, state));
    let own = own.and_then(|state| state.position.clone());
    let own = own.ok_or_else(|| format!("no earlier replica.stop_replication step reported the position of {host}"))?;
    if !group.replication.set.has_baseline(&own) {
        return Err(format!("{host} is behind its last recorded position, so its data may come from an old copy"));
    }
    let is_ahead = |position: &ReplicationPosition| !own.covers(position);
    match replicas.iter().find(|(_, other)| other.is_primary || other.position.as_ref().is_some_and(is_ahead)) {
        Some((other, _)) => Err(format!("{other} has data that {host} lacks, or accepts writes")),
        None => Ok(own),
    }
}
