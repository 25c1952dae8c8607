//! Decides for each standby whether it can take over, from the group's replication samples.
//!
//! Every standby disconnects and falls behind once its primary has failed. So a disconnection or a lag counts against
//! a standby only as far as it was seen while the primary still answered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ReplicationMode, ReplicationRole, ReplicationSource, ReplicationState, ReplicationStatus};
use crate::{
    bill::{Kept, Sampled, length},
    ids::{HostName, MemberName, SampleName},
    outcome::Fault,
    time::{Moment, Span},
};

/// The lag above which a standby is lagging, unless the sample or the server sets another limit.
const DEFAULT_MAX_LAG: Span = Span::from_secs(30);
/// Objects that a reason names. The others are counted.
const NAMED_OBJECTS_MAX: usize = 5;

/// One replication sample of a group, with the answers of its hosts.
pub struct SampleEvidence<'a> {
    pub name: &'a SampleName,
    pub source: &'a ReplicationSource,
    pub max_lag: Option<Span>,
    /// An older answer says nothing about the present.
    pub stale_after: Span,
    pub hosts: Vec<HostSample<'a>>,
}

pub struct HostSample<'a> {
    pub member: &'a MemberName,
    pub host: &'a HostName,
    pub answers: Option<&'a Kept>,
    /// Why the latest request failed, if it did.
    pub failure: Option<&'a Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Assessment {
    Ready,
    Lagging,
    NotReady,
    Unknown,
}

impl Assessment {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Lagging => "lagging",
            Self::NotReady => "not ready",
            Self::Unknown => "unknown",
        }
    }
}

/// Why a standby is not ready. The most serious problem comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyProblem {
    /// There is no evidence either way: no sample yet, an older agent, or a policy that forbids the sample.
    NotSampled,
    /// Disconnected since the primary last answered. The primary may be the cause.
    Disconnected,
    Lagging,
    /// Not replicating while the primary was still up, so it lacks the writes since then.
    Stale,
    NoAnswer,
    MissingObjects,
    /// Replays with a configured delay.
    Delayed,
    Paused,
    Broken,
    /// Accepts writes of its own.
    Writable,
    Down,
}

impl StandbyProblem {
    fn assessment(self) -> Assessment {
        match self {
            Self::NotSampled | Self::NoAnswer => Assessment::Unknown,
            Self::Lagging => Assessment::Lagging,
            Self::Disconnected
            | Self::Stale
            | Self::MissingObjects
            | Self::Delayed
            | Self::Paused
            | Self::Broken
            | Self::Writable
            | Self::Down => Assessment::NotReady,
        }
    }
}

/// The replication of one member. If it has several sampled hosts, this is the one in the worst state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReplication {
    pub sample: SampleName,
    pub host: HostName,
    /// When the host last answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Moment>,
    /// For a standby that is not ready, `reason` explains the assessment.
    #[serde(flatten)]
    pub status: ReplicationStatus,
    /// `None` for the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assessment: Option<Assessment>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<StandbyProblem>,
    /// For another member: it accepts writes, or has accepted some that the primary never had.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_writes: bool,
    /// For the primary: why its commits wait for a standby that is not there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_commits: Option<String>,
    /// For the primary: why it could not serve as a standby after a switchover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_follow: Option<String>,
}

/// The primary's last answer in that role.
struct PrimaryBaseline<'a> {
    sampled: &'a Sampled,
    status: ReplicationStatus,
    /// It still answers as the primary.
    is_up: bool,
}

/// The replication of every sampled member. Answers from before `primary_since` describe other roles, and are ignored.
pub fn assess(
    samples: &[SampleEvidence<'_>],
    primary: &MemberName,
    primary_since: Moment,
    now: Moment,
) -> BTreeMap<MemberName, MemberReplication> {
    let mut members: BTreeMap<MemberName, MemberReplication> = BTreeMap::new();
    for sample in samples {
        let assessor = Assessor { sample, primary_since, now };
        let (of_primary, standbys): (Vec<_>, Vec<_>) = sample.hosts.iter().partition(|host| host.member == primary);
        let last_as_primary = |host: &&HostSample<'_>| host.answers.and_then(Kept::primary).map(|sampled| sampled.seen);
        let primary_host = of_primary.into_iter().rev().max_by_key(last_as_primary);
        let baseline = primary_host.and_then(|host| assessor.baseline(host));
        if let Some(host) = primary_host {
            members.entry(primary.clone()).or_insert_with(|| assessor.primary(host));
        }
        let unreadable = primary_host.filter(|_| baseline.is_none()).and_then(|host| assessor.unreadable(host));
        for host in standbys {
            let mut standby = assessor.standby(host, baseline.as_ref());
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

struct Assessor<'a> {
    sample: &'a SampleEvidence<'a>,
    primary_since: Moment,
    now: Moment,
}

impl<'a> Assessor<'a> {
    /// The host's current answer, or why there is none.
    fn current(&self, host: &HostSample<'a>) -> Result<&'a Sampled, (StandbyProblem, String)> {
        let latest = host.answers.map(|kept| &kept.latest).filter(|latest| latest.seen >= self.primary_since);
        let age = latest.map(|latest| self.now.since(latest.seen));
        match (host.failure, latest) {
            (Some(fault), _) => {
                // A built-in sample of very many databases exceeds Baton's size limit, which says nothing about them.
                let is_too_large =
                    fault.code == "BTN-0173" && !matches!(self.sample.source, ReplicationSource::Expressions(_));
                let problem = if fault.is_refusal() || fault.is_unsupported() || is_too_large {
                    StandbyProblem::NotSampled
                } else {
                    StandbyProblem::NoAnswer
                };
                let age = age.map(|age| format!(" (last answer {} ago)", length(age))).unwrap_or_default();
                Err((
                    problem,
                    format!("sample {} failed{age}: {}", self.sample.name, fault.message.trim_end_matches('.')),
                ))
            }
            (None, Some(latest)) if age <= Some(self.sample.stale_after) => Ok(latest),
            // A request ends with an answer or a failure, so this leader has not finished one yet.
            (None, _) => Err((StandbyProblem::NotSampled, "waiting for the next sample".to_owned())),
        }
    }

    fn baseline(&self, host: &HostSample<'a>) -> Option<PrimaryBaseline<'a>> {
        let sampled = host.answers?.primary().filter(|sampled| sampled.seen >= self.primary_since)?;
        let status = self.sample.source.read(host.host, &sampled.data, None)?;
        let is_up = self.current(host).is_ok_and(|latest| latest.seen == sampled.seen);
        Some(PrimaryBaseline { sampled, status, is_up })
    }

    /// Why the expressions of a user-defined sample fail on the host's current answer.
    fn unreadable(&self, host: &HostSample<'a>) -> Option<String> {
        let ReplicationSource::Expressions(expressions) = self.sample.source else { return None };
        let status = expressions.read(&self.current(host).ok()?.data);
        (status.role == ReplicationRole::Unknown).then_some(status.reason)
    }

    fn member(&self, host: &HostSample<'_>, status: ReplicationStatus) -> MemberReplication {
        MemberReplication {
            sample: self.sample.name.clone(),
            host: host.host.clone(),
            seen: host.answers.map(|kept| kept.latest.seen),
            status,
            assessment: None,
            problem: None,
            has_own_writes: false,
            blocked_commits: None,
            cannot_follow: None,
        }
    }

    fn primary(&self, host: &HostSample<'a>) -> MemberReplication {
        let source = self.sample.source;
        let answer = match self.current(host) {
            Ok(sampled) => &sampled.data,
            Err((_, reason)) => return self.member(host, ReplicationStatus { reason, ..ReplicationStatus::default() }),
        };
        let mut status = source.read(host.host, answer, None).unwrap_or_default();
        status.objects.clear();
        MemberReplication {
            blocked_commits: source.blocked_commits(answer),
            cannot_follow: source.cannot_follow(answer),
            ..self.member(host, status)
        }
    }

    fn standby(&self, host: &HostSample<'a>, primary: Option<&PrimaryBaseline<'_>>) -> MemberReplication {
        let read = self.current(host).and_then(|sampled| {
            let status =
                self.sample.source.read(host.host, &sampled.data, primary.map(|primary| &primary.sampled.data));
            let too_old = || (StandbyProblem::NotSampled, format!("the agent on {} reports no status", host.host));
            Ok((sampled, status.ok_or_else(too_old)?))
        });
        let (mut status, problem) = match read {
            Err(problem) => (ReplicationStatus::default(), Some(problem)),
            Ok((sampled, mut status)) => {
                status.lag = self.lag(sampled, &status, primary);
                add_missing_objects(&mut status, primary);
                let problem = self.problem(sampled, &status, primary);
                (status, problem)
            }
        };
        status.objects.clear();
        let problem = problem.map(|(problem, reason)| {
            status.reason = reason;
            problem
        });
        let assessment = Some(problem.map_or(Assessment::Ready, StandbyProblem::assessment));
        let latest = host.answers.map(|kept| &kept.latest.data).zip(primary);
        let has_diverged =
            latest.is_some_and(|(own, primary)| self.sample.source.has_diverged(own, &primary.sampled.data));
        let has_own_writes = has_diverged || problem == Some(StandbyProblem::Writable);
        MemberReplication { assessment, problem, has_own_writes, ..self.member(host, status) }
    }

    /// The greater of the reported lag and the time for which the standby has been behind a position of the primary.
    fn lag(
        &self,
        sampled: &Sampled,
        status: &ReplicationStatus,
        primary: Option<&PrimaryBaseline<'_>>,
    ) -> Option<Span> {
        let failed_primary = primary.filter(|primary| !primary.is_up);
        let outage = failed_primary.map_or(Span(0), |primary| sampled.seen.since(primary.sampled.seen));
        let without_outage = |lag: Span| Span(lag.0.saturating_sub(outage.0));
        let reported = if self.sample.source.lag_is_age() { status.lag.map(without_outage) } else { status.lag };
        let can_compare =
            primary.is_some_and(|primary| !primary.status.positions.is_empty()) && !status.positions.is_empty();
        let behind_for =
            sampled.progress.behind_since.map_or(Span(0), |since| without_outage(sampled.seen.since(since)));
        reported.max(can_compare.then_some(behind_for)).max(sampled.progress.previous_lag)
    }

    fn problem(
        &self,
        sampled: &Sampled,
        status: &ReplicationStatus,
        primary: Option<&PrimaryBaseline<'_>>,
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
        // Log shipping is delayed by design, and its server has a limit for the delay.
        if status.mode == Some(ReplicationMode::Delayed) && self.sample.source == &ReplicationSource::PostgreSql {
            return reported(StandbyProblem::Delayed, "it is a delayed standby");
        }
        if !status.not_replicated.is_empty() {
            return Some((StandbyProblem::MissingObjects, format!("not replicated: {}", list(&status.not_replicated))));
        }
        let is_disconnected = status.state == ReplicationState::Disconnected;
        // PostgreSQL acknowledges no commit without its synchronous standby. SQL Server does, after a timeout.
        let blocks_commits =
            status.mode == Some(ReplicationMode::Synchronous) && self.sample.source == &ReplicationSource::PostgreSql;
        let interrupted = sampled.progress.interrupted_since;
        let interrupted = interrupted.filter(|since| primary.is_some_and(|primary| *since < primary.sampled.seen));
        if let Some(since) = interrupted.filter(|_| is_disconnected && !blocks_commits) {
            let (_, reason) = reported(StandbyProblem::Stale, "it is not connected to the primary")?;
            let lasted = length(self.now.since(since));
            return Some((
                StandbyProblem::Stale,
                format!("replication stopped {lasted} ago, with the primary up: {reason}"),
            ));
        }
        let max_lag = self.sample.max_lag.or(status.max_lag).unwrap_or(DEFAULT_MAX_LAG);
        if let Some(lag) = status.lag.filter(|lag| *lag > max_lag) {
            let reason = format!("replication lag is {}, and the limit is {}", length(lag), length(max_lag));
            return Some((StandbyProblem::Lagging, reason));
        }
        if is_disconnected && primary.is_some_and(|primary| primary.is_up) {
            return reported(StandbyProblem::Disconnected, "it is not connected to the primary");
        }
        None
    }
}

/// Adds what the primary does not replicate, and what it replicates but the standby does not have.
fn add_missing_objects(standby: &mut ReplicationStatus, primary: Option<&PrimaryBaseline<'_>>) {
    let Some(PrimaryBaseline { status: primary, .. }) = primary.filter(|_| standby.role == ReplicationRole::Standby)
    else {
        return;
    };
    let missing = primary.objects.difference(&standby.objects).chain(&primary.not_replicated);
    standby.not_replicated.extend(missing.cloned().collect::<Vec<_>>());
    standby.not_replicated.sort();
    standby.not_replicated.dedup();
}

fn list(objects: &[String]) -> String {
    let named = objects[..objects.len().min(NAMED_OBJECTS_MAX)].join(", ");
    match objects.len().saturating_sub(NAMED_OBJECTS_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
