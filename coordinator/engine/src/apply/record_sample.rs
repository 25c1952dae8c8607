//! Records a host's answer to a sample. This neither raises the revision nor enters a plan's digest, or every plan
//! would be out of date at once. The exception is an answer that contradicts a stored proof of synchronous replication.

use baton_model::{
    bill::{Kept, Sampled},
    group::{SAMPLE_BYTES_MAX, SAMPLED_MAX},
    ids::{GroupName, HostName, SampleName},
    outcome::Fault,
    replication::void_contradicted_proof,
};

use crate::{command::Answer, level::Level, state::State};

use super::no_group;

pub(super) fn record(
    state: &mut State,
    name: &GroupName,
    sample: &SampleName,
    host: &HostName,
    sampled: &Sampled,
) -> Result<Answer, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| no_group(name))?;
    let wrong = |what: String| {
        Err(Fault::new("BTN-0173", format!("a sample of {host} is not kept: {what}."), "Look at the group's samples."))
    };
    if !group.definition.hosts.contains(host) {
        return wrong(format!("it is no host of group {name}"));
    }
    let bytes = sampled.data.to_string().len();
    if bytes > SAMPLE_BYTES_MAX {
        return wrong(format!("it says {bytes} bytes, and {SAMPLE_BYTES_MAX} are kept"));
    }
    // This is a late sample from an older leader.
    let kept = group.samples.get(sample).and_then(|hosts| hosts.get(host));
    if kept.is_some_and(|kept| kept.latest.seen >= sampled.seen) {
        return Ok(Answer::Already);
    }
    if level >= Level(7) {
        let mut voided = false;
        for fact in group.facts.values_mut() {
            voided |= void_contradicted_proof(fact, host, &sampled.data, sampled.seen);
        }
        group.revision += u64::from(voided);
    }
    if let Some(kept) = group.samples.get_mut(sample).and_then(|hosts| hosts.get_mut(host)) {
        kept.take(sampled.clone());
        return Ok(Answer::Done);
    }
    if group.samples.values().map(|hosts| hosts.len()).sum::<usize>() >= SAMPLED_MAX {
        // The sample that was seen longest ago makes room: a former definition asked for it.
        let all =
            group.samples.iter().flat_map(|(sample, hosts)| hosts.iter().map(move |(host, kept)| (sample, host, kept)));
        let oldest =
            all.min_by_key(|(_, _, kept)| kept.latest.seen).map(|(sample, host, _)| (sample.clone(), host.clone()));
        if let Some((sample, host)) = oldest
            && let Some(hosts) = group.samples.get_mut(&sample)
        {
            hosts.remove(&host);
        }
        group.samples.retain(|_, hosts| !hosts.is_empty());
    }
    group.samples.entry(sample.clone()).or_default().insert(host.clone(), Kept::new(sampled.clone()));
    Ok(Answer::Done)
}
