//! Records a sample: the result of a periodic query on a host, such as its replication status.
//!
//! Samples arrive constantly, so they must not invalidate plans. They are not part of a plan's digest, and normally do
//! not increment the group's revision. A sample increments the revision only if it contradicts the stored evidence that
//! replication is synchronous.

use baton_model::{
    data_loss::{HostSamples, TimestampedHostSample},
    database::void_contradicted_proof,
    group::{SAMPLE_BYTES_MAX, SAMPLED_HOSTS_MAX, STORED_SAMPLE_BYTES_MAX},
    ids::{GroupName, HostName, SampleName},
    outcome::Fault,
};

use crate::{command::ProposalResult, level::GatedClusterFeature, state::ReplicatedState};

use super::group_not_found;

pub(super) fn record(
    state: &mut ReplicatedState,
    name: &GroupName,
    sample: &SampleName,
    host: &HostName,
    sampled: &TimestampedHostSample,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let reject = |reason: String| {
        Err(Fault::new(
            btn::SAMPLE_DISCARDED,
            format!("sample from {host} discarded: {reason}."),
            "Check \"samples\" in the group file.",
        ))
    };
    if !group.definition.hosts.contains(host) {
        return reject(format!("the host is not in group {name}"));
    }
    let bytes = sampled.data.to_string().len();
    let limit = if level.has(GatedClusterFeature::LargeSamples) { STORED_SAMPLE_BYTES_MAX } else { SAMPLE_BYTES_MAX };
    if bytes > limit {
        return reject(format!("{bytes} bytes exceeds the limit of {limit}"));
    }
    // Ignore a query result that is older than the stored one; it may come from an earlier leader.
    let stored = group.samples.get(sample).and_then(|hosts| hosts.get(host));
    if stored.is_some_and(|stored| stored.latest.seen >= sampled.seen) {
        return Ok(ProposalResult::Already);
    }
    crate::progress::detect_outdated_primary(group, host, sampled, level);
    crate::progress::discard_permits::clear_disproved_refusal(group, host, sampled);
    crate::progress::resume_if_started(group, host, sampled);
    let counts_senders = level.has(GatedClusterFeature::StandbyIdentityChecks);
    crate::progress::weaken_contradicted_set(group, host, sampled, counts_senders);
    crate::progress::clear_disproved_divergence(group, host, sampled);
    if level.has(GatedClusterFeature::StandbyData) {
        crate::progress::track_standby_log(group, host, sampled);
    }
    if level.has(GatedClusterFeature::ReplicationProgress) {
        let counts_subscriptions = level.has(GatedClusterFeature::DiscardPermits);
        let mut voided = false;
        for fact in group.facts.values_mut() {
            voided |=
                void_contradicted_proof(fact, host, &sampled.data, sampled.seen, counts_senders, counts_subscriptions);
        }
        group.revision += u64::from(voided);
    }
    if let Some(stored) = group.samples.get_mut(sample).and_then(|hosts| hosts.get_mut(host)) {
        stored.update(sampled.clone());
        return Ok(ProposalResult::Done);
    }
    if group.samples.values().map(|hosts| hosts.len()).sum::<usize>() >= SAMPLED_HOSTS_MAX {
        // The group has too many stored query results. Evict the oldest one: it was collected under an earlier group
        // definition.
        let all = group
            .samples
            .iter()
            .flat_map(|(sample, hosts)| hosts.iter().map(move |(host, stored)| (sample, host, stored)));
        let oldest =
            all.min_by_key(|(_, _, stored)| stored.latest.seen).map(|(sample, host, _)| (sample.clone(), host.clone()));
        if let Some((sample, host)) = oldest
            && let Some(hosts) = group.samples.get_mut(&sample)
        {
            hosts.remove(&host);
        }
        group.samples.retain(|_, hosts| !hosts.is_empty());
    }
    group.samples.entry(sample.clone()).or_default().insert(host.clone(), HostSamples::new(sampled.clone()));
    Ok(ProposalResult::Done)
}
