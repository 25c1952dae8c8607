//! Polls hosts for status samples and stores them in the Raft log. A sample is the result of a periodic query that the
//! group file defines, such as replication status.
//!
//! A response is committed if it has changed, or if the last committed response is a minute old. When a host stops
//! responding, its last response is also committed, because the data-loss estimate is based on it.
//!
//! Between commits, the leader keeps the time of each host's last response in memory. It thus knows the age of a sample
//! without writing a log entry per query. A new leader starts from the samples in the log.
//!
//! Sampling must not invalidate a plan or delay a task. The same query is never sent to a host twice at the same time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{
    command::LogCommand,
    state::{self, MemberUnavailability},
};
use baton_log::RaftLog;
use baton_model::{
    data_loss::{GroupSamples, HostSamples, TimestampedHostSample, format_duration},
    ids::{GroupName, HostName, MemberName, SampleName},
    outcome::Fault,
    replication::MemberReplicationStatus,
    time::{Moment, TimeSpan},
};
use baton_planner::{
    drift::{HostRoleHistory, PrimaryRoleDrift, detect_drift},
    sample::{HostStatusQuery, sample_queries},
};
use baton_platform::supervisor::spawn_child;
use futures::future::join_all;
use tokio::{sync::Semaphore, time::Instant};

use super::query_cache::HostQueryCache;
use crate::{
    agents::sessions::AgentSessionRegistry,
    leader_task::{LeaderTask, LeaderTaskActivation},
    proposer::RaftProposer,
    state::{definitions, replica::StateReplica},
};

mod lag_history;
mod prepare;
mod replay_rate;
mod replication;

use lag_history::GroupLagHistory;
use replay_rate::ReplayHistory;
use replication::ReplicationSampleCutoffTimes;

/// Interval between checks for hosts that are due to be polled.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Upper bound on the query timeout, regardless of the sampling interval.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Query timeout while a caller waits for the responses.
const REFRESH_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for polling all hosts of a group on demand. Every query is answered or fails within this time.
pub const REFRESH_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a status request waits for fresh replication status after a run has ended.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// A host's response is committed to the Raft log at this interval even if it has not changed, so that a new leader
/// knows how old the sample is.
const RECOMMIT_INTERVAL: TimeSpan = TimeSpan::from_secs(60);
/// Limit on concurrent sample queries, across all groups.
const MAX_CONCURRENT_QUERIES: usize = 64;

type HostSampleKey = (GroupName, SampleName, HostName);

/// Periodically polls hosts for status samples, such as replication status, and records the responses. Clones share
/// state.
#[derive(Clone)]
pub struct HostStatusSampler {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    query_cache: HostQueryCache,
    term_state: Arc<Mutex<HostStatusPolls>>,
    permits: Arc<Semaphore>,
}

/// The polling state of every status sample on every host. It is discarded when the leader term ends.
#[derive(Default)]
struct HostStatusPolls {
    /// Keyed by group first, because a status request reads one group at a time.
    polls: BTreeMap<GroupName, BTreeMap<(SampleName, HostName), HostStatusPollState>>,
    lag: BTreeMap<GroupName, GroupLagHistory>,
}

impl HostStatusPolls {
    fn get(&self, group: &GroupName, query: &HostStatusQuery) -> Option<&HostStatusPollState> {
        self.polls.get(group)?.get(&(query.sample.clone(), query.host.clone()))
    }

    fn entry(&mut self, (group, sample, host): &HostSampleKey) -> &mut HostStatusPollState {
        self.polls.entry(group.clone()).or_default().entry((sample.clone(), host.clone())).or_default()
    }
}

#[derive(Default)]
struct HostStatusPollState {
    next: Option<Instant>,
    busy: bool,
    latest: Option<TimestampedHostSample>,
    /// The send time of the newest request that has completed.
    last_request: Moment,
    /// The send time of the newest request, which may still be in flight.
    last_sent: Moment,
    /// The error of the last request, if it failed.
    fault: Option<Fault>,
    /// Whether the host reported being the primary, in each of its recent responses. Empty if the query does not return
    /// a role.
    role: HostRoleHistory,
    /// Why the role could not be read from the last response.
    role_error: Option<String>,
    replay: ReplayHistory,
}

impl HostStatusPollState {
    /// Updates the host's reported role and its rate of replay from a response. `committed` is the host's last sample in the Raft log, which a
    /// new leader uses as its starting point.
    fn record_response(
        &mut self,
        query: &HostStatusQuery,
        response: &TimestampedHostSample,
        committed: Option<&TimestampedHostSample>,
    ) {
        let database = query.replication.as_ref().filter(|_| response.progress.behind_since.is_some());
        let status = database.and_then(|own| own.database.status(&query.host, &response.data, None));
        self.replay.record(response.seen, status.map(|status| status.positions));

        let before = committed.filter(|_| self.role.is_empty());
        for TimestampedHostSample { seen: requested_at, data, .. } in before.into_iter().chain([response]) {
            match query.is_primary(data) {
                Some(Ok(is_primary)) => {
                    self.role.record(*requested_at, is_primary);
                    self.role_error = None;
                }
                Some(Err(error)) => {
                    self.role.record_unreachable();
                    self.role_error = Some(error.to_string());
                }
                None => {}
            }
        }
    }
}

/// Whether a response must be committed to the Raft log.
fn should_commit(response: &TimestampedHostSample, committed: Option<&TimestampedHostSample>) -> bool {
    committed.is_none_or(|committed| {
        !response.has_same_content(committed) || response.seen.since(committed.seen) >= RECOMMIT_INTERVAL
    })
}

impl LeaderTask for HostStatusSampler {
    const NAME: &'static str = "sampling";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, _: &mut ()) -> Duration {
        for (key, query) in self.take_due_queries() {
            let sampler = self.clone();
            spawn_child(async move { sampler.poll_host(key, &query, QUERY_TIMEOUT).await });
        }
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = HostStatusPolls::default();
        self.query_cache.clear();
    }
}

impl HostStatusSampler {
    pub fn new(log: RaftLog<StateReplica>, proposer: RaftProposer, sessions: AgentSessionRegistry) -> Self {
        let (query_cache, permits) =
            (HostQueryCache::new(log.clone(), sample_queries), Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES)));
        Self { log, proposer, sessions, query_cache, term_state: Arc::default(), permits }
    }

    fn lock(&self) -> MutexGuard<'_, HostStatusPolls> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// Returns the queries that are due and marks them as in flight.
    fn take_due_queries(&self) -> Vec<(HostSampleKey, HostStatusQuery)> {
        let groups = self.query_cache.get(None);
        let sampled = groups.iter().filter(|(_, queries)| !queries.is_empty());
        let touched: BTreeMap<&GroupName, Moment> =
            self.log.with(|replica| sampled.map(|(name, _)| (name, replica.state.last_change(name))).collect());
        let now = Instant::now();
        let mut term_state = self.lock();
        let existing: BTreeSet<&GroupName> = groups.iter().map(|(name, _)| name).collect();
        term_state.polls.retain(|name, _| existing.contains(name));
        term_state.lag.retain(|name, _| existing.contains(name));
        let mut due = Vec::new();
        for (group, queries) in &groups {
            for query in queries.iter() {
                let key = (group.clone(), query.sample.clone(), query.host.clone());
                let poll = term_state.entry(&key);
                // Poll the replication status again as soon as a run has ended, because the run may have changed
                // replication.
                let is_outdated = query.replication.is_some() && touched.get(group) > Some(&poll.last_sent);
                if poll.busy || (!is_outdated && poll.next.is_some_and(|next| now < next)) {
                    continue;
                }
                poll.busy = true;
                poll.next = Some(now + query.every.to_std());
                due.push((key, query.clone()));
            }
        }
        due
    }

    /// Sends one query and handles its response.
    async fn poll_host(&self, key: HostSampleKey, query: &HostStatusQuery, query_timeout: Duration) {
        // Give replication status queries a longer minimum timeout, because a timeout makes the standby count as not
        // ready.
        let min_timeout = if query.replication.is_some() { REFRESH_QUERY_TIMEOUT } else { Duration::from_secs(1) };
        let query_timeout = query_timeout.min(query.every.to_std().max(min_timeout));
        let requested_at = self.proposer.now();
        self.lock().entry(&key).last_sent = requested_at;
        let response = match (&query.action, self.permits.acquire().await) {
            (Ok(poll), Ok(_permit)) => self.sessions.sample(&key.2, &poll.action, &poll.params, query_timeout).await,
            (Err(fault), _) => Err(fault.clone()),
            (Ok(_), Err(_)) => return,
        };
        let response =
            response.and_then(|data| self.prepare(&key.0, query, TimestampedHostSample::new(requested_at, data)));
        let committed = self.committed(&key);
        let to_commit: Vec<TimestampedHostSample> = {
            let mut term_state = self.lock();
            let poll = term_state.entry(&key);
            poll.busy = false;
            if requested_at < poll.last_request {
                return;
            }
            poll.last_request = requested_at;
            // Find out whether the host's previous response is missing from the Raft log. It is committed below if the
            // host has stopped responding or is no longer primary.
            let is_uncommitted =
                |latest: &TimestampedHostSample| committed.as_ref().is_none_or(|stored| stored.seen < latest.seen);
            let uncommitted = poll.latest.clone().filter(is_uncommitted);
            match response {
                Ok(response) => {
                    poll.fault = None;
                    poll.record_response(query, &response, committed.as_ref());
                    poll.latest = Some(response.clone());
                    // If the host now reports that it is not primary, also commit its last response as primary. That
                    // response determines when the outage began.
                    let last_as_primary = uncommitted.filter(|last| last.is_primary() && !response.is_primary());
                    last_as_primary
                        .into_iter()
                        .chain(should_commit(&response, committed.as_ref()).then_some(response))
                        .collect()
                }
                Err(fault) => {
                    if poll.fault.is_none() {
                        tracing::info!(group = %key.0, sample = %key.1, host = %key.2, %fault, "sample query failed");
                    }
                    poll.fault = Some(fault);
                    poll.role.record_unreachable();
                    poll.role_error = None;
                    uncommitted.into_iter().collect()
                }
            }
        };
        for sampled in to_commit {
            self.commit(key.clone(), sampled).await;
        }
        if query.replication.is_some() {
            self.record_lag(&key.0);
        }
    }

    fn record_lag(&self, group: &GroupName) {
        let now = self.proposer.now();
        if self.lock().lag.get(group).is_none_or(|history| history.is_due(now)) {
            let standbys = self.replication(group).into_iter().filter(|(_, member)| member.assessment.is_some());
            let lags = standbys.map(|(name, standby)| (name, standby.status.lag)).collect();
            self.lock().lag.entry(group.clone()).or_default().record(lags, now);
        }
    }

    /// Returns a standby's highest lag in milliseconds for each recent minute, oldest first.
    pub fn lag_history(&self, group: &GroupName, member: &MemberName) -> Vec<Option<u64>> {
        self.lock().lag.get(group).map(|history| history.of(member)).unwrap_or_default()
    }

    pub fn group_queries(&self, group: &GroupName) -> Arc<Vec<HostStatusQuery>> {
        self.query_cache.get(Some(group)).pop().map(|(_, questions)| questions).unwrap_or_default()
    }

    fn primary_and_times(&self, name: &GroupName) -> Option<(MemberName, ReplicationSampleCutoffTimes)> {
        self.log.with(|replica| {
            let (state, group) = (&replica.state, replica.state.groups.get(name)?);
            let (last_run_end, last_success) = (state.last_change(name), state.last_success(name));
            Some((
                group.primary.clone(),
                ReplicationSampleCutoffTimes { primary_since: group.primary_since, last_run_end, last_success },
            ))
        })
    }

    /// Returns the replication status and promotion readiness of each member whose replication is monitored.
    pub fn replication(&self, group: &GroupName) -> BTreeMap<MemberName, MemberReplicationStatus> {
        let queries = self.group_queries(group);
        let is_sampled = queries.iter().any(|query| query.replication.is_some());
        let Some((primary, times)) = is_sampled.then(|| self.primary_and_times(group)).flatten() else {
            return BTreeMap::new();
        };
        let (samples, now, term_state) = (self.samples(group), self.proposer.now(), self.lock());
        let failure = |query: &HostStatusQuery| {
            term_state.get(group, query).filter(|poll| poll.last_request >= times.last_run_end)?.fault.as_ref()
        };
        let mut members = replication::assess_group(&queries, &samples, failure, &primary, times, now);

        let goal = members.get(&primary).map(|own| own.status.positions.clone()).unwrap_or_default();
        for own in members.values_mut() {
            let poll = term_state.polls.get(group).and_then(|polls| polls.get(&(own.sample.clone(), own.host.clone())));
            own.status.replay_time = poll.and_then(|poll| poll.replay.time_to_reach(&goal));
        }
        members
    }

    fn committed(&self, (group, sample, host): &HostSampleKey) -> Option<TimestampedHostSample> {
        self.log.with(|replica| {
            let stored = replica.state.groups.get(group)?.samples.get(sample)?.get(host)?;
            Some(stored.latest.clone())
        })
    }

    /// Commits a host's status sample to the Raft log. A failed commit is retried with the host's next response.
    async fn commit(&self, (group, sample, host): HostSampleKey, sampled: TimestampedHostSample) {
        let command = LogCommand::RecordSample { group, sample, host, sampled };
        if let Err(error) = self.proposer.propose_own("", command).await {
            tracing::debug!(%error, "failed to record the sample");
        }
    }

    /// Polls every host of the group now, and waits for the responses up to a timeout.
    pub async fn refresh(&self, group: &GroupName) {
        // Poll even the hosts that responded recently, because their responses may predate the failure that prompted
        // this request.
        self.refresh_where(group, |_| true, REFRESH_TIMEOUT).await;
    }

    /// Polls the chosen members for their replication status now.
    pub async fn refresh_members(&self, group: &GroupName, is_chosen: impl Fn(&MemberName) -> bool, timeout: Duration) {
        let is_chosen = |query: &HostStatusQuery| {
            query.replication.as_ref().is_some_and(|replication| is_chosen(&replication.member))
        };
        self.refresh_where(group, is_chosen, timeout).await;
    }

    /// Polls the replication status of the hosts that have not been polled since the last run ended.
    pub async fn refresh_outdated(&self, group: &GroupName) {
        let Some((_, times)) = self.primary_and_times(group) else { return };
        let is_outdated = |query: &HostStatusQuery| {
            let is_current = self.lock().get(group, query).is_some_and(|poll| poll.last_request >= times.last_run_end);
            query.replication.is_some() && !is_current
        };
        self.refresh_where(group, is_outdated, STATUS_TIMEOUT).await;
    }

    async fn refresh_where(&self, group: &GroupName, is_chosen: impl Fn(&HostStatusQuery) -> bool, timeout: Duration) {
        let ask = |query: &HostStatusQuery| {
            let (sampler, query) = (self.clone(), query.clone());
            let key = (group.clone(), query.sample.clone(), query.host.clone());
            // The request continues after the timeout, so that its result is still recorded.
            spawn_child(async move { sampler.poll_host(key, &query, REFRESH_QUERY_TIMEOUT).await })
        };
        let requests: Vec<_> = self.group_queries(group).iter().filter(|query| is_chosen(query)).map(ask).collect();
        if tokio::time::timeout(timeout, join_all(requests)).await.is_err() {
            tracing::debug!(%group, "continuing without the samples that are still outstanding");
        }
    }

    /// Returns all status samples of the group: those in the Raft log, and newer ones that this leader has received.
    pub fn samples(&self, group: &GroupName) -> GroupSamples {
        let mut samples = self
            .log
            .with(|replica| replica.state.groups.get(group).map(|group| group.samples.clone()).unwrap_or_default());
        let term_state = self.lock();
        for ((sample, host), poll) in term_state.polls.get(group).into_iter().flatten() {
            let Some(latest) = &poll.latest else { continue };
            let hosts = samples.entry(sample.clone()).or_default();
            match hosts.get_mut(host) {
                Some(stored) if stored.latest.seen <= latest.seen => stored.update(latest.clone()),
                Some(_) => {}
                None => {
                    hosts.insert(host.clone(), HostSamples::new(latest.clone()));
                }
            }
        }
        samples
    }

    /// Returns the role that each host of the group has recently reported, or `None` if no status sample reports roles.
    fn host_reports(&self, name: &GroupName) -> Option<Vec<(HostName, HostRoleHistory)>> {
        let queries = self.group_queries(name);
        let term_state = self.lock();
        let reports = queries.iter().filter_map(|query| {
            let poll = term_state.get(name, query)?;
            query.identifies_primary().then(|| (query.host.clone(), poll.role))
        });
        let reports: Vec<(HostName, HostRoleHistory)> = reports.collect();
        (!reports.is_empty()).then_some(reports)
    }

    /// Returns the group and the time of its last change, for detecting that the primary was changed outside Baton.
    ///
    /// Returns `None` while a run is active, because the run records its own role changes.
    fn idle_group(&self, name: &GroupName) -> Option<(state::Group, Moment)> {
        self.log.with(|replica| {
            let group = replica.state.groups.get(name).filter(|group| group.active_run().is_none())?;
            Some((group.clone(), replica.state.last_change(name)))
        })
    }

    /// Returns the primary that the hosts report, if it differs from the primary recorded in the Raft log.
    pub fn drift(&self, name: &GroupName) -> Option<PrimaryRoleDrift> {
        let (group, touched) = self.idle_group(name)?;
        self.drift_since(name, &group, touched)
    }

    /// Returns a split brain while a run that does not move the role is halted, which can last for hours.
    pub fn split_brain_beside_halted_run(&self, name: &GroupName) -> Option<PrimaryRoleDrift> {
        let (group, touched) = self.log.with(|replica| {
            replica
                .state
                .active_run(name)
                .filter(|run| run.phase.is_halted() && run.plan.transfer_stage().is_none())?;
            Some((replica.state.groups.get(name)?.clone(), replica.state.last_change(name)))
        })?;
        self.drift_since(name, &group, touched).filter(PrimaryRoleDrift::is_ambiguous)
    }

    fn drift_since(&self, name: &GroupName, group: &state::Group, touched: Moment) -> Option<PrimaryRoleDrift> {
        let reports = self.host_reports(name)?;
        let definition = definitions::group_of(group).ok()?;
        detect_drift(&definition, &group.primary, touched, |member| group.standings.contains_key(member), &reports)
    }

    /// Returns the members that are recorded as detached (not replicating), although their hosts report that they
    /// replicate from the primary again.
    pub fn reattached_members(&self, name: &GroupName) -> BTreeSet<MemberName> {
        let Some((group, last_change)) = self.idle_group(name).filter(|(group, _)| !group.standings.is_empty()) else {
            return BTreeSet::new();
        };
        let members = self.replication(name);
        let has_rejoined = |(member, standing): &(&MemberName, &MemberUnavailability)| {
            let (standby, primary) = (members.get(*member), members.get(&group.primary));
            matches!(standing, MemberUnavailability::Detached { .. })
                && standby.zip(primary).is_some_and(|(standby, primary)| standby.replicates_from(primary, last_change))
        };
        group.standings.iter().filter(has_rejoined).map(|(member, _)| member.clone()).collect()
    }

    /// Returns warnings about status samples that are stale or lack the expected data.
    pub fn warnings(&self, group: &GroupName, now: Moment) -> Vec<String> {
        let samples = self.samples(group);
        let queries = self.group_queries(group);
        let term_state = self.lock();
        let stale = queries.iter().filter_map(|query| {
            let HostStatusQuery { sample, host, every, .. } = query;
            let poll = term_state.get(group, query);
            let role_error = poll.and_then(|poll| poll.role_error.as_ref());
            if let Some(reason) = role_error {
                return Some(format!("cannot determine from sample {sample} whether {host} is primary: {reason}"));
            }
            let reason = poll.and_then(|poll| poll.fault.as_ref()).map(|fault| format!(": {}", fault.message));
            let reason = reason.unwrap_or_default();
            match samples.get(sample).and_then(|hosts| hosts.get(host)) {
                // There is nothing to report before the first query.
                None if reason.is_empty() => None,
                None => Some(format!("sample {sample} of {host} has never been collected{reason}")),
                Some(stored) => {
                    let age = now.since(stored.latest.seen);
                    let old = age > TimeSpan(every.0.saturating_mul(3));
                    old.then(|| {
                        format!(
                            "sample {sample} of {host} is {} old (polled every {every}){reason}",
                            format_duration(age)
                        )
                    })
                }
            }
        });
        stale.collect()
    }

    /// The samples whose last query has failed, each with its host.
    pub fn failing(&self, group: &GroupName) -> Vec<(SampleName, HostName)> {
        let term_state = self.lock();
        let polls = term_state.polls.get(group).into_iter().flatten();
        polls.filter(|(_, poll)| poll.fault.is_some()).map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
impl HostStatusSampler {
    /// Records a response as if the host had sent it.
    pub fn inject_response(&self, group: &GroupName, host: &str, response: &TimestampedHostSample) {
        let queries = self.query_cache.get(Some(group));
        let mut queries = queries.iter().flat_map(|(_, queries)| queries.iter());
        let query = queries.find(|query| query.host.as_str() == host).expect("the host has a sample query");
        let key = (group.clone(), query.sample.clone(), query.host.clone());
        self.lock().entry(&key).record_response(query, response, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn host_status_is_committed_when_changed_or_once_per_minute() {
        let sample = |requested_at: u64, lsn: u64| {
            TimestampedHostSample::new(Moment(requested_at), json!({ "taken_ms": requested_at, "lsn": lsn }))
        };
        let committed = sample(1_000_000, 7);
        assert!(should_commit(&sample(1_000_001, 7), None));
        assert!(should_commit(&sample(1_010_000, 8), Some(&committed)));
        assert!(!should_commit(&sample(1_059_999, 7), Some(&committed)), "a new timestamp alone is not a change");
        assert!(should_commit(&sample(1_060_000, 7), Some(&committed)));
    }
}
