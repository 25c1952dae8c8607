//! Determines from the group's replication samples whether each standby is ready for promotion.
//!
//! Every standby disconnects and falls behind once its primary has failed. So a disconnection or lag only counts
//! against a standby if it was observed while the primary was still responding.

mod missing_objects;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_encoding::join_truncated;
use baton_model::{
    data_loss::{HostSamples, TimestampedHostSample, format_duration},
    database::{Database, ServerReport, ServerSample},
    ids::{HostName, MemberName, SampleName},
    outcome::Fault,
    replication::{
        MemberReplicationStatus, ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, StandbyProblem,
        StandbyPromotionReadiness,
    },
    time::{Moment, TimeSpan},
};

use self::missing_objects::add_missing_objects;

/// The default replication lag above which a standby counts as lagging. The group's `max_lag` setting or the database
/// server can override it.
const DEFAULT_MAX_LAG: TimeSpan = TimeSpan::from_secs(30);
/// The maximum number of unreplicated database objects that a message lists by name. The rest are only counted.
const NAMED_OBJECTS_MAX: usize = 5;

/// The results of one replication status query on all hosts of a group.
pub struct GroupReplicationSamples<'a> {
    pub name: &'a SampleName,
    pub database: &'a (dyn Database + 'static),
    pub max_lag: Option<TimeSpan>,
    /// The databases that the group file expects to be replicated.
    pub databases: &'a [String],
    /// Results older than this are ignored.
    pub stale_after: TimeSpan,
    pub hosts: Vec<HostReplicationSample<'a>>,
}

pub struct HostReplicationSample<'a> {
    pub member: &'a MemberName,
    pub host: &'a HostName,
    pub results: Option<&'a HostSamples>,
    /// The error of the latest replication status query on this host, if it failed.
    pub failure: Option<&'a Fault>,
    /// The address at which clients connect to this server while it is the primary.
    pub virtual_ip: Option<IpAddr>,
}

/// The last replication sample in which the primary still reported itself as primary. Standbys are compared against it.
struct LastKnownPrimaryStatus<'a> {
    sampled: &'a TimestampedHostSample,
    status: ReplicationStatus,
    /// Whether the host is still up and reports the primary role in its latest status sample.
    is_up: bool,
}

/// Assesses the replication health of every member that has replication samples. Samples taken before `primary_since`,
/// when the current primary took over, are ignored.
pub fn assess(
    samples: &[GroupReplicationSamples<'_>],
    primary: &MemberName,
    primary_since: Moment,
    now: Moment,
) -> BTreeMap<MemberName, MemberReplicationStatus> {
    let mut members: BTreeMap<MemberName, MemberReplicationStatus> = BTreeMap::new();
    for sample in samples {
        let assessor = ReplicationAssessor { sample, primary_since, now };
        let (of_primary, standbys): (Vec<_>, Vec<_>) = sample.hosts.iter().partition(|host| host.member == primary);
        let last_as_primary =
            |host: &&HostReplicationSample<'_>| host.results.and_then(HostSamples::primary).map(|sampled| sampled.seen);
        let primary_host = of_primary.into_iter().rev().max_by_key(last_as_primary);
        let baseline = primary_host.and_then(|host| assessor.baseline(host));
        if let Some(host) = primary_host {
            members.entry(primary.clone()).or_insert_with(|| assessor.primary(host));
        }
        let unreadable = primary_host.filter(|_| baseline.is_none()).and_then(|host| assessor.evaluation_error(host));
        // The primary may have started a timeline after its last sample, and the standbys may have followed it.
        let after_crash = primary_host
            .filter(|host| assessor.is_past_failed_primary(host, baseline.as_ref()))
            .and_then(|host| assessor.stopped_primary(host));
        for host in standbys {
            let baseline = after_crash
                .as_ref()
                .filter(|_| assessor.is_past_failed_primary(host, baseline.as_ref()))
                .or(baseline.as_ref());
            let mut standby = assessor.standby(host, baseline);
            if let Some(reason) = unreadable.as_ref().filter(|_| standby.problem.is_none()) {
                standby.status.reason = format!("it cannot be compared with {primary}: {reason}");
                standby.problem = Some(StandbyProblem::NoAnswer);
                standby.assessment = Some(StandbyProblem::NoAnswer.assessment());
            }
            if members.get(host.member).is_none_or(|known| known.problem < standby.problem) {
                members.insert(host.member.clone(), standby);
            }
        }
    }
    members
}

struct ReplicationAssessor<'a> {
    sample: &'a GroupReplicationSamples<'a>,
    primary_since: Moment,
    now: Moment,
}

impl<'a> ReplicationAssessor<'a> {
    /// Returns the host's current sample, or the reason why there is none.
    fn current_sample(
        &self,
        host: &HostReplicationSample<'a>,
    ) -> Result<&'a TimestampedHostSample, (StandbyProblem, String)> {
        let latest = host.results.map(|kept| &kept.latest).filter(|latest| latest.seen >= self.primary_since);
        let age = latest.map(|latest| self.now.since(latest.seen));
        match (host.failure, latest) {
            (Some(fault), _) => {
                // If the result of a built-in status query was discarded for being too large, treat the host as not
                // sampled instead of unhealthy. This can happen on a healthy server with many databases.
                let is_too_large = fault.code == btn::SAMPLE_DISCARDED && !self.sample.database.rules().is_user_defined;
                let problem = if fault.is_refusal() || fault.is_unsupported() || is_too_large {
                    StandbyProblem::NotSampled
                } else {
                    StandbyProblem::NoAnswer
                };
                let age = age.map(|age| format!(" (last response {} ago)", format_duration(age))).unwrap_or_default();
                Err((
                    problem,
                    format!("sample {} failed{age}: {}", self.sample.name, fault.message.trim_end_matches('.')),
                ))
            }
            (None, Some(latest)) if age <= Some(self.sample.stale_after) => Ok(latest),
            // There is neither a recent result nor an error, so the current Raft leader has not sampled this host yet.
            (None, _) => Err((StandbyProblem::NotSampled, "waiting for the next sample".to_owned())),
        }
    }

    fn baseline(&self, host: &HostReplicationSample<'a>) -> Option<LastKnownPrimaryStatus<'a>> {
        let sampled = host.results?.primary().filter(|sampled| sampled.seen >= self.primary_since)?;
        let status = self.read(host, sampled, None)?.status;
        let is_up = self.current_sample(host).is_ok_and(|latest| latest.seen == sampled.seen);
        Some(LastKnownPrimaryStatus { sampled, status, is_up })
    }

    fn stopped_primary(&self, host: &HostReplicationSample<'a>) -> Option<LastKnownPrimaryStatus<'a>> {
        let sampled = &host.results?.latest;
        let status = self.read(host, sampled, None)?.status;
        (status.role == ReplicationRole::Down).then_some(LastKnownPrimaryStatus { sampled, status, is_up: false })
    }

    fn is_past_failed_primary(
        &self,
        host: &HostReplicationSample<'a>,
        from: Option<&LastKnownPrimaryStatus<'_>>,
    ) -> bool {
        let failed_primary = from.filter(|primary| !primary.is_up);
        let report =
            host.results.zip(failed_primary).and_then(|(kept, from)| self.read(host, &kept.latest, Some(from)));
        report.is_some_and(|report| report.has_diverged)
    }

    /// Returns the error message if evaluating the user-defined replication expressions on the host's latest sample
    /// fails.
    fn evaluation_error(&self, host: &HostReplicationSample<'a>) -> Option<String> {
        let status = self.read(host, self.current_sample(host).ok()?, None)?.status;
        (self.sample.database.rules().is_user_defined && status.role == ReplicationRole::Unknown)
            .then_some(status.reason)
    }

    fn read(
        &self,
        host: &HostReplicationSample<'_>,
        sampled: &TimestampedHostSample,
        primary: Option<&LastKnownPrimaryStatus<'_>>,
    ) -> Option<ServerReport> {
        let peers: Vec<&HostName> = self.sample.hosts.iter().map(|peer| peer.host).collect();
        let primary = primary.map(|primary| &primary.sampled.data);
        let GroupReplicationSamples { database, databases, .. } = self.sample;
        database.read(&ServerSample { host: host.host, data: &sampled.data, primary, peers: &peers, databases })
    }

    /// Whether the server listened on the virtual IP when it last ran.
    fn accepts_virtual_ip(&self, host: &HostReplicationSample<'_>) -> Option<bool> {
        let (ip, results) = host.virtual_ip.zip(host.results)?;
        let accepts = |sampled: &TimestampedHostSample| self.sample.database.listeners(&sampled.data)?.accepts(ip);
        accepts(&results.latest).or_else(|| results.primary().and_then(accepts))
    }

    /// Reports a server that does not listen on the virtual IP. Returns the reason if another server does. If none
    /// does, a proxy may listen there, and a move makes nothing worse.
    fn check_virtual_ip(&self, host: &HostReplicationSample<'a>, status: &mut ReplicationStatus) -> Option<String> {
        let ip = host.virtual_ip?;
        let listeners = self.sample.database.listeners(&self.current_sample(host).ok()?.data)?;
        if listeners.accepts(ip)? {
            return None;
        }

        let setting = listeners.wildcard_setting;
        let reason = format!("the server does not listen on the virtual IP {ip}. Set {setting} and restart it");
        if self.sample.hosts.iter().any(|other| self.accepts_virtual_ip(other) == Some(true)) {
            return Some(reason);
        }
        status.database_problems.push(format!("{reason}. If a proxy listens there, add a tcp probe of that address"));
        None
    }

    fn member(&self, host: &HostReplicationSample<'_>, status: ReplicationStatus) -> MemberReplicationStatus {
        MemberReplicationStatus {
            sample: self.sample.name.clone(),
            host: host.host.clone(),
            seen: host.results.map(|kept| kept.latest.seen),
            status,
            assessment: None,
            problem: None,
            has_own_writes: false,
            needs_manual_repair: false,
            blocked_commits: None,
            cannot_commit: None,
            unprotected_commits: None,
            asynchronous_fallback: None,
            cannot_follow: None,
            blocked_log_truncation: None,
            archive_failure: None,
            shared_standby_names: BTreeSet::new(),
        }
    }

    fn primary(&self, host: &HostReplicationSample<'a>) -> MemberReplicationStatus {
        let sampled = self.current_sample(host);
        let is_refused = |fault: &Fault| btn::ErrorCodeClass::DatabaseUnreachable.contains(&fault.code);
        let problem = match &sampled {
            Err(_) if host.failure.is_some_and(is_refused) => Some(StandbyProblem::Down),
            Err((StandbyProblem::NoAnswer, _)) => Some(StandbyProblem::NoAnswer),
            Err(_) | Ok(_) => None,
        };
        let mut report = match sampled {
            Ok(sampled) => self.read(host, sampled, None).unwrap_or_default(),
            Err((_, reason)) => ServerReport {
                status: ReplicationStatus {
                    reason,
                    unusable_data: host.failure.and_then(|failure| self.sample.database.partial_outage_in(failure)),
                    ..ReplicationStatus::default()
                },
                cannot_commit: host.failure.and_then(|failure| self.sample.database.commit_obstacle_in(failure)),
                ..ServerReport::default()
            },
        };
        let unreachable = self.check_virtual_ip(host, &mut report.status);
        report.status.unusable_data = report.status.unusable_data.take().or(unreachable);
        report.status.objects.clear();
        report.status.columns.clear();
        report.status.newest_objects.clear();
        MemberReplicationStatus {
            problem,
            blocked_commits: report.blocked_commits,
            cannot_commit: report.cannot_commit,
            unprotected_commits: report.unprotected_commits,
            asynchronous_fallback: report.asynchronous_fallback,
            cannot_follow: report.cannot_follow,
            blocked_log_truncation: report.blocked_log_truncation,
            archive_failure: report.archive_failure,
            shared_standby_names: report.shared_standby_names,
            ..self.member(host, report.status)
        }
    }

    fn standby(
        &self,
        host: &HostReplicationSample<'a>,
        primary: Option<&LastKnownPrimaryStatus<'_>>,
    ) -> MemberReplicationStatus {
        let latest = host.results.and_then(|kept| self.read(host, &kept.latest, primary));
        let has_diverged = latest.as_ref().is_some_and(|report| report.has_diverged);
        let drawback = latest.as_ref().and_then(|report| report.drawback.clone());
        let remedy = latest.as_ref().and_then(|report| report.missing_objects_remedy.clone());
        let read = self.current_sample(host).and_then(|sampled| {
            let too_old = || (StandbyProblem::NotSampled, format!("the agent on {} reports no status", host.host));
            Ok((sampled, latest.ok_or_else(too_old)?))
        });
        let (mut status, problem) = match read {
            Err(problem) => (ReplicationStatus::default(), Some(problem)),
            Ok((sampled, ServerReport { mut status, cannot_take_over, .. })) => {
                status.lag = self.lag(sampled, &status, primary);
                let has_older_schema = |primary: &&LastKnownPrimaryStatus<'_>| {
                    !primary.is_up && sampled.progress.differs_since.is_some_and(|since| since > primary.sampled.seen)
                };
                add_missing_objects(&mut status, primary.filter(|primary| !has_older_schema(primary)));
                let obstacle = cannot_take_over.map(|reason| (StandbyProblem::Broken, reason));
                let problems = self.problem(sampled, &status, primary).into_iter().chain(obstacle);
                let problem = problems.reduce(|worst, next| if next.0 > worst.0 { next } else { worst });
                (status, problem)
            }
        };
        let unreachable = self.check_virtual_ip(host, &mut status);
        status.database_problems.extend(unreachable.clone());
        status.objects.clear();
        status.columns.clear();
        status.newest_objects.clear();
        status.copied_up_to = None;
        status.copied_later.clear();
        let problem = problem.map(|(problem, reason)| {
            status.reason = reason;
            problem
        });
        let remedy = remedy.filter(|_| problem == Some(StandbyProblem::MissingObjects));
        let needs_manual_repair = remedy.is_some();
        status.reason.extend(remedy.map(|remedy| format!("; {remedy}")));
        let assessment = Some(match (problem, drawback.or(unreachable)) {
            (Some(problem), _) => problem.assessment(),
            (None, Some(reason)) => {
                status.reason = reason;
                StandbyPromotionReadiness::NotReady
            }
            (None, None) => StandbyPromotionReadiness::Ready,
        });
        let has_own_writes = has_diverged || problem == Some(StandbyProblem::Writable);
        let member = self.member(host, status);
        MemberReplicationStatus { assessment, problem, has_own_writes, needs_manual_repair, ..member }
    }

    /// Computes a standby's replication lag as the greater of two values. One is the lag that the server reports. The
    /// other is how long the standby has been behind the primary's log position.
    fn lag(
        &self,
        sampled: &TimestampedHostSample,
        status: &ReplicationStatus,
        primary: Option<&LastKnownPrimaryStatus<'_>>,
    ) -> Option<TimeSpan> {
        let failed_primary = primary.filter(|primary| !primary.is_up);
        let outage = failed_primary.map_or(TimeSpan(0), |primary| sampled.seen.since(primary.sampled.seen));
        let without_outage = |lag: TimeSpan| TimeSpan(lag.0.saturating_sub(outage.0));
        let reported =
            if self.sample.database.rules().lag_is_age { status.lag.map(without_outage) } else { status.lag };
        let can_compare =
            primary.is_some_and(|primary| !primary.status.positions.is_empty()) && !status.positions.is_empty();
        let behind_for =
            sampled.progress.behind_since.map_or(TimeSpan(0), |since| without_outage(sampled.seen.since(since)));
        reported.max(can_compare.then_some(behind_for)).max(sampled.progress.previous_lag)
    }

    fn problem(
        &self,
        sampled: &TimestampedHostSample,
        status: &ReplicationStatus,
        primary: Option<&LastKnownPrimaryStatus<'_>>,
    ) -> Option<(StandbyProblem, String)> {
        let reported = |problem, default: &str| {
            Some((problem, if status.reason.is_empty() { default.to_owned() } else { status.reason.clone() }))
        };
        match (status.role, status.state) {
            (ReplicationRole::Down, _) => return reported(StandbyProblem::Down, "the server is not running"),
            (ReplicationRole::Primary | ReplicationRole::Standalone, _) => {
                return reported(StandbyProblem::Writable, "it accepts writes and does not replicate from the primary");
            }
            (ReplicationRole::Unknown, _) | (_, ReplicationState::Unknown) => {
                return reported(StandbyProblem::NoAnswer, "its replication state is unknown");
            }
            (_, ReplicationState::Broken) => return reported(StandbyProblem::Broken, "replication is broken"),
            (_, ReplicationState::Paused) => return reported(StandbyProblem::Paused, "replication is paused"),
            (ReplicationRole::Standby, ReplicationState::Replicating | ReplicationState::Disconnected) => {}
        }
        let rules = self.sample.database.rules();
        if status.mode == Some(ReplicationMode::Delayed) && rules.delay_blocks_promotion {
            return reported(StandbyProblem::Delayed, "it is a delayed standby");
        }
        if !status.not_replicated.is_empty() {
            return Some((
                StandbyProblem::MissingObjects,
                format!("not replicated: {}", join_truncated(&status.not_replicated, NAMED_OBJECTS_MAX)),
            ));
        }
        let is_disconnected = status.state == ReplicationState::Disconnected;
        let blocks_commits = status.mode == Some(ReplicationMode::Synchronous) && rules.synchronous_blocks_commits;
        let interrupted = sampled.progress.interrupted_since;
        let interrupted = interrupted.filter(|since| primary.is_some_and(|primary| *since < primary.sampled.seen));
        if let Some(since) = interrupted.filter(|_| is_disconnected && !blocks_commits) {
            let (_, reason) = reported(StandbyProblem::Stale, "it is not connected to the primary")?;
            let lasted = format_duration(self.now.since(since));
            return Some((
                StandbyProblem::Stale,
                format!("replication stopped {lasted} ago while the primary was up: {reason}"),
            ));
        }
        let max_lag = self.sample.max_lag.or(status.max_lag).unwrap_or(DEFAULT_MAX_LAG);
        if let Some(lag) = status.lag.filter(|lag| *lag > max_lag) {
            let reason =
                format!("replication lag is {}, and the limit is {}", format_duration(lag), format_duration(max_lag));
            return Some((StandbyProblem::Lagging, reason));
        }
        if is_disconnected && primary.is_some_and(|primary| primary.is_up) {
            return reported(StandbyProblem::Disconnected, "it is not connected to the primary");
        }
        None
    }
}

#[cfg(test)]
mod tests;
