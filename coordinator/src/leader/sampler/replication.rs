//! Applies the replication model to the sampler's answers: notes on each new sample, and the assessment of a group.

use std::collections::BTreeMap;

use baton_model::{
    bill::{Sampled, Samples},
    ids::{MemberName, SampleName},
    outcome::Fault,
    replication::{HostSample, MemberReplication, ReplicationProgress, SampleEvidence, assess},
    time::{Moment, Span},
};
use baton_planner::sample::Question;

/// The times of a group that limit which samples count.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct GroupTimes {
    pub primary_since: Moment,
    /// When the last run ended. Earlier samples may be outdated.
    pub last_run_end: Moment,
    /// When a run last succeeded. It may have repaired an earlier interruption.
    pub last_success: Moment,
}

/// The notes on an answer that arrived at `now`. `samples` are those from before it.
pub(super) fn progress(
    question: &Question,
    answer: &Sampled,
    questions: &[Question],
    samples: &Samples,
    times: GroupTimes,
    now: Moment,
) -> Option<ReplicationProgress> {
    let source = &question.replication.as_ref()?.source;
    if question.reports_primary_role(&answer.data)? {
        return Some(ReplicationProgress::of_primary());
    }
    let kept = |question: &Question| samples.get(&question.sample)?.get(&question.host);
    let of_primary = |other: &&Question| {
        other.sample == question.sample && other.replication.as_ref().is_some_and(|one| one.of_primary)
    };
    let primary = questions.iter().filter(of_primary).filter_map(|other| Some((&other.host, kept(other)?.primary()?)));
    let primary = primary.filter(|(_, last)| last.seen >= times.primary_since).max_by_key(|(_, last)| last.seen);
    let primary_status = primary.and_then(|(host, last)| Some((source.read(host, &last.data, None)?, last.seen)));
    let status = source.read(&question.host, &answer.data, primary.map(|(_, last)| &last.data))?;
    let before = kept(question).map(|kept| &kept.latest).filter(|latest| latest.seen >= times.last_success);
    let before_seen = before.map_or(times.last_success.max(times.primary_since), |latest| latest.seen);
    let before = before.map(|latest| latest.progress.clone()).unwrap_or_default();
    Some(before.advance(before_seen, &status, primary_status.as_ref().map(|(status, seen)| (status, *seen)), now))
}

/// The replication of each member. `failure` gives the fault of a host's latest request.
pub(super) fn assess_group<'a>(
    questions: &'a [Question],
    samples: &'a Samples,
    failure: impl Fn(&Question) -> Option<&'a Fault>,
    primary: &MemberName,
    times: GroupTimes,
    now: Moment,
) -> BTreeMap<MemberName, MemberReplication> {
    let mut evidence: BTreeMap<&SampleName, SampleEvidence<'a>> = BTreeMap::new();
    for question in questions {
        let Some(replication) = &question.replication else { continue };
        // A slow host has answered or failed by then.
        let stale_after = Span(question.every.0.saturating_mul(3)).max(Span::from_secs(15));
        let sample = evidence.entry(&question.sample).or_insert_with(|| SampleEvidence {
            name: &question.sample,
            source: &replication.source,
            max_lag: replication.max_lag,
            stale_after: stale_after.min(now.since(times.last_run_end)),
            hosts: Vec::new(),
        });
        sample.hosts.push(HostSample {
            member: &replication.member,
            host: &question.host,
            answers: samples.get(&question.sample).and_then(|hosts| hosts.get(&question.host)),
            failure: failure(question),
        });
    }
    assess(&evidence.into_values().collect::<Vec<_>>(), primary, times.primary_since, now)
}
