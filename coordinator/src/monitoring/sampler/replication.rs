//! Evaluates the replication status that hosts report. Computes the replication progress of each new sample, and
//! assesses whether each member of a group is ready for promotion.

use std::collections::BTreeMap;

use baton_model::{
    data_loss::{GroupSamples, TimestampedHostSample},
    database::RecentCrashes,
    ids::{MemberName, SampleName},
    outcome::Fault,
    replication::{MemberReplicationStatus, ReplicationProgress},
    time::{Moment, TimeSpan},
};
use baton_planner::sample::HostStatusQuery;

use crate::monitoring::assessment::{GroupReplicationSamples, HostReplicationSample, assess};

/// When a group's primary last changed, and when its last runs ended. These times determine which replication status
/// samples are still valid.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReplicationSampleCutoffTimes {
    pub primary_since: Moment,
    /// When the last run ended. Earlier samples may be outdated.
    pub last_run_end: Moment,
    /// When a run last succeeded. That run may have repaired an earlier interruption of replication.
    pub last_success: Moment,
}

/// Computes the replication progress for a response that arrived at `now`. `samples` are the earlier samples.
pub(super) fn progress(
    query: &HostStatusQuery,
    response: &TimestampedHostSample,
    queries: &[HostStatusQuery],
    samples: &GroupSamples,
    times: ReplicationSampleCutoffTimes,
    now: Moment,
) -> Option<ReplicationProgress> {
    let database = &query.replication.as_ref()?.database;
    if query.reports_primary_role(&response.data)? {
        return Some(ReplicationProgress::of_primary());
    }
    let stored = |query: &HostStatusQuery| samples.get(&query.sample)?.get(&query.host);
    let of_primary = |other: &&HostStatusQuery| {
        other.sample == query.sample && other.replication.as_ref().is_some_and(|replication| replication.of_primary)
    };
    let primary = queries.iter().filter(of_primary).filter_map(|other| Some((&other.host, stored(other)?.primary()?)));
    let primary = primary.filter(|(_, last)| last.seen >= times.primary_since).max_by_key(|(_, last)| last.seen);
    let primary_status = primary.and_then(|(host, last)| Some((database.status(host, &last.data, None)?, last.seen)));
    let status = database.status(&query.host, &response.data, primary.map(|(_, last)| &last.data))?;
    let before = stored(query).map(|stored| &stored.latest).filter(|latest| latest.seen >= times.last_success);
    let before_seen = before.map_or(times.last_success.max(times.primary_since), |latest| latest.seen);
    let before = before.map(|latest| latest.progress.clone()).unwrap_or_default();
    let primary_status = primary_status.as_ref().map(|(status, seen)| (status, *seen));

    let differs = primary_status.is_some_and(|(primary, _)| !primary.objects.is_subset(&status.objects));
    let differs_since = (differs && database.rules().replicates_schema).then(|| before.differs_since.unwrap_or(now));
    Some(ReplicationProgress { differs_since, ..before.advance(before_seen, &status, primary_status, now) })
}

/// Assesses the replication of each member. `failure` returns the error of a host's latest request.
pub(super) fn assess_group<'a>(
    queries: &'a [HostStatusQuery],
    samples: &'a GroupSamples,
    failure: impl Fn(&HostStatusQuery) -> Option<&'a Fault>,
    primary: &MemberName,
    times: ReplicationSampleCutoffTimes,
    now: Moment,
) -> BTreeMap<MemberName, MemberReplicationStatus> {
    let mut evidence: BTreeMap<&SampleName, GroupReplicationSamples<'a>> = BTreeMap::new();
    for query in queries {
        let Some(replication) = &query.replication else { continue };
        // A replication status sample becomes stale after three polling intervals, but no sooner than 15 seconds, so
        // that a slow host has time to answer.
        let stale_after = TimeSpan(query.every.0.saturating_mul(3)).max(TimeSpan::from_secs(15));
        let sample = evidence.entry(&query.sample).or_insert_with(|| GroupReplicationSamples {
            name: &query.sample,
            database: &*replication.database,
            max_lag: replication.max_lag,
            databases: &replication.databases,
            stale_after: stale_after.min(now.since(times.last_run_end)),
            hosts: Vec::new(),
        });
        sample.hosts.push(HostReplicationSample {
            member: &replication.member,
            host: &query.host,
            results: samples.get(&query.sample).and_then(|hosts| hosts.get(&query.host)),
            failure: failure(query),
            virtual_ip: replication.virtual_ip,
        });
    }
    let mut members = assess(&evidence.into_values().collect::<Vec<_>>(), primary, times.primary_since, now);

    if let Some(own) = members.get_mut(primary) {
        own.status.recent_crashes = RecentCrashes::find(samples, &own.host, times.primary_since, now);
    }
    members
}
