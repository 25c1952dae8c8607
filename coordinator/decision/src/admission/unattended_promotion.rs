//! Predicts whether an automatic failover of a group with a `replication` section could promote its target.
//!
//! The engine refuses a transfer without a proof anyway. Refusing the start leaves the standbys replicating, and leaves
//! the group free for the repair that restarts the primary.

use std::collections::BTreeMap;

use baton_engine::state::{Group, MemberUnavailability};
use baton_model::{
    data_loss::{GroupSamples, HostSamples},
    ids::{HostName, MemberName},
    replication::{ReplicaState, ReplicationRole, ReplicationState::Paused},
};

use super::GroupObservation;

/// Returns the state in the latest `replica.status` sample of each host.
pub fn latest_replicas(samples: &GroupSamples) -> BTreeMap<HostName, ReplicaState> {
    let hosts = samples.values().flatten();
    hosts.filter_map(|(host, kept)| Some((host.clone(), ReplicaState::from_result(&kept.latest.data)?))).collect()
}

/// Whether the host replicates directly from the primary, as far as the log and the primary's last sample show.
pub fn is_direct_standby(group: &Group, host: &HostName, samples: &GroupSamples) -> bool {
    let primary = group.definition.replication.as_ref().and_then(|rule| rule.hosts.get(&group.primary));
    let mut as_primary = primary.into_iter().flat_map(|primary| last_states_as_primary(primary, samples));
    group.replication.set.standbys.contains_key(host)
        || as_primary.any(|primary| primary.downstreams.contains(host.as_str()))
}

fn last_states_as_primary(host: &HostName, samples: &GroupSamples) -> impl Iterator<Item = ReplicaState> {
    let as_primary = samples.values().filter_map(move |hosts| hosts.get(host).and_then(HostSamples::primary));
    as_primary.filter_map(|sample| ReplicaState::from_result(&sample.data))
}

/// Returns the reason why `target` must not be promoted automatically.
pub(super) fn obstacle(group: &Group, target: &MemberName, samples: &GroupSamples) -> Option<String> {
    let rule = group.definition.replication.as_ref()?;
    let new = rule.hosts.get(target)?;
    if !rule.synchronous.is_candidate(target) {
        return Some("it is not listed in replication.synchronous.candidates".to_owned());
    }
    if latest_replicas(samples).get(new).is_some_and(|own| group.replication.is_on_restored_timeline(own)) {
        return Some("it has followed the primary to an old copy of its data".to_owned());
    }
    (!is_direct_standby(group, new, samples)).then(|| "it did not replicate directly from the primary".to_owned())
}

/// Returns the reason why a failover could obtain no proof, whichever standby is its target.
pub(super) fn missing_proof(group: &Group, observed: &GroupObservation) -> Option<String> {
    let subscription =
        group.definition.replication.as_ref()?.asynchronous_subscription(&group.primary, &observed.samples);
    explain_missing_proof(group, observed, subscription)
}

/// Whether a failover could not stop a quorum of the standbys. They fence a primary whatever its subscriptions do.
pub(super) fn lacks_fence(group: &Group, observed: &GroupObservation) -> bool {
    explain_missing_proof(group, observed, None).is_some()
}

fn explain_missing_proof(group: &Group, observed: &GroupObservation, subscription: Option<String>) -> Option<String> {
    let rule = group.definition.replication.as_ref()?;
    let (old, set) = (rule.hosts.get(&group.primary)?, &group.replication.set);
    let replicas = latest_replicas(&observed.samples);

    let counted = Vec::from_iter(rule.hosts.iter().filter_map(|(member, host)| {
        let state = replicas.get(host).filter(|state| group.replication.trusts(host, state) && !state.is_paused)?;
        let is_lost = matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. }));
        (observed.is_connected(host) && !is_lost).then_some((member, state))
    }));
    // A sample has the replayed position. A standby that streams, or whose replay a query blocks, may have more.
    let may_have_baseline = |(member, state): &(&MemberName, &ReplicaState)| {
        let is_blocked = observed.replication.get(*member).is_some_and(|own| own.status.state == Paused);
        state.is_streaming || is_blocked || state.position.as_ref().is_none_or(|own| set.has_baseline(own))
    };
    let has_quorum = set.is_intersected_by(counted.len());
    let is_down = observed.replication.get(&group.primary).is_some_and(|own| own.status.role == ReplicationRole::Down);
    let would_not_start = last_states_as_primary(old, &observed.samples).any(|state| state.would_not_start);

    let reason = match set.required_acks {
        _ if has_quorum && subscription.is_none() && counted.iter().any(may_have_baseline) => return None,
        _ if group.replication.is_primary_outdated => {
            return Some(format!("it may lack acknowledged commits, and {old} runs on an old copy of its data"));
        }
        // The proof needs a restart. A server that hangs or recovers may come back without one, but one that is down
        // may have been corrected since its last sample.
        _ if observed.is_connected(old) && !is_down && would_not_start => {
            return Some(format!("it may lack acknowledged commits, and the server on {old} would not start again"));
        }
        _ if observed.is_connected(old) => return None,
        1.. if let Some(subscription) = &subscription => {
            return Some(format!(
                "it may lack rows of subscription {subscription}, which may have synchronous_commit = off. While \
                 {old} is up, \"baton run GROUP synchronous\" corrects that setting"
            ));
        }
        _ if has_quorum => "no synchronous standby has replayed its last recorded position",
        0 if rule.keeps_count && group.replication.count(rule) == 0 => {
            "replication was asynchronous (to change that, add \"replication: { synchronous: { count: 1 } }\" to the \
             group file)"
        }
        0 => "replication was asynchronous",
        _ => "a synchronous standby is unavailable, paused or has restarted",
    };
    Some(format!("it may lack acknowledged commits, because {old} is unreachable and {reason}"))
}
