//! The data-loss estimate for an availability group: finds the primary's report and compares it with the target's.
//!
//! The rules follow Microsoft's documentation on monitoring availability groups and on forced failover. The loss is the
//! time between the target's last commit and the primary's last commit. Both times come from the primary's clock. To
//! tell an idle primary from a lagging target, the target's hardened LSN is compared with the primary's end of log. The
//! `is_failover_ready` flag rules out data loss only if the target was up when the primary failed.

use std::collections::BTreeSet;

use super::state::{AvailabilityReplicaState, DatabaseReplicaRow, parse_timestamp_ms};
use crate::{
    data_loss::{
        DataLossEstimate, DatabaseLossEstimate, EstimatedLoss, FailoverTargetEligibility, HostSamples, Lsn,
        ObservedOrUnknown, ReplicaPosition, TimestampedHostSample, format_duration,
    },
    database::FailoverSamples,
    ids::HostName,
    time::{Moment, TimeSpan},
};

/// Timestamps of two hosts' samples that differ by less than this are treated as simultaneous. When hosts are polled
/// together, either one may get the earlier timestamp.
const SAMPLE_ROUND_TOLERANCE: TimeSpan = TimeSpan::from_secs(5);

/// The state that one host reported.
struct SqlServerReplicaSample {
    host: HostName,
    sampled_at: Moment,
    state: AvailabilityReplicaState,
}

impl SqlServerReplicaSample {
    fn parse(host: &HostName, sampled: &TimestampedHostSample) -> Result<Self, &'static str> {
        let state = AvailabilityReplicaState::parse(&sampled.data)?;
        Ok(Self { host: host.clone(), sampled_at: sampled.seen, state })
    }

    /// The replica and host for display, e.g. `SQL1 (db1)`.
    fn display_name(&self) -> String {
        self.state
            .replica
            .as_ref()
            .map_or_else(|| self.host.to_string(), |replica| format!("{replica} ({})", self.host))
    }
}

impl FailoverSamples<'_> {
    pub(super) fn estimate_each_database(&self, estimate: &mut DataLossEstimate) {
        let (targets, others): (Vec<&HostName>, Vec<&HostName>) =
            self.hosts.iter().partition(|host| self.failover_hosts.target.contains(*host));
        let primary = self.primary(&others, estimate);
        let copies: Vec<SqlServerReplicaSample> =
            targets.iter().filter_map(|host| self.latest(host, estimate)).collect();
        for copy in copies.iter().filter(|copy| copy.state.role.as_deref() == Some("PRIMARY")) {
            let seen = format_duration(self.now.since(copy.sampled_at));
            estimate.cautions.push(format!("{} reported the PRIMARY role {seen} ago", copy.display_name()));
        }
        let readings = || primary.iter().chain(&copies);
        let expected = self.failover_hosts.databases.get(self.name).into_iter().flatten();
        let absent: BTreeSet<&str> =
            expected.map(String::as_str).filter(|name| readings().any(|reading| !reading.state.lists(name))).collect();
        let joined = readings().flat_map(|reading| reading.state.joined()).map(|row| row.name.as_str());
        let names: BTreeSet<&str> = joined.chain(absent.iter().copied()).collect();
        for name in names {
            let of = |copy: Option<&SqlServerReplicaSample>| {
                let mut database = self.database(name, primary.as_ref(), copy);
                if absent.contains(name) {
                    let why = "the database is not in the availability group, so none of it fails over".to_owned();
                    database.loss = EstimatedLoss::Unknown { why };
                }
                database
            };
            // With several target hosts, use the worst estimate.
            let worst = copies.iter().map(|copy| of(Some(copy))).min_by_key(DatabaseLossEstimate::severity_key);
            estimate.databases.push(worst.unwrap_or_else(|| of(None)));
        }
    }

    /// Returns the newest replication status that a host reported while it was primary. If there is none, returns the
    /// newest status from any host of the old primary member.
    fn primary(&self, others: &[&HostName], estimate: &mut DataLossEstimate) -> Option<SqlServerReplicaSample> {
        let read = |host: &HostName, sampled: Option<&TimestampedHostSample>| {
            SqlServerReplicaSample::parse(host, sampled?).ok()
        };
        let stored = |host: &HostName| self.samples.get(host);
        let now_primary =
            |host: &HostName| stored(host).map(|stored| &stored.latest).filter(|latest| latest.is_primary());
        let is_old_member = |host: &&&HostName| self.failover_hosts.old.contains(**host);
        let newest =
            |readings: Vec<SqlServerReplicaSample>| readings.into_iter().max_by_key(|reading| reading.sampled_at);
        // Find the hosts that report the PRIMARY role in their latest status. If there are none, the code below falls
        // back to older reports from the old primary's hosts.
        let claims: Vec<SqlServerReplicaSample> =
            others.iter().filter_map(|host| read(host, now_primary(host))).collect();
        if claims.len() > 1 {
            let names = claims.iter().map(|candidate| {
                format!("{} {} ago", candidate.display_name(), format_duration(self.now.since(candidate.sampled_at)))
            });
            let names: Vec<String> = names.collect();
            estimate.cautions.push(format!("several replicas reported the PRIMARY role: {}", names.join(", ")));
        }
        let (mut ours, foreign): (Vec<SqlServerReplicaSample>, Vec<SqlServerReplicaSample>) =
            claims.into_iter().partition(|claim| self.failover_hosts.old.contains(&claim.host));
        if ours.is_empty() {
            let before = others.iter().filter(is_old_member);
            ours = before.filter_map(|host| read(host, stored(host).and_then(HostSamples::primary))).collect();
        }
        if let Some(primary) = newest(ours) {
            let now = self.samples.get(&primary.host).filter(|stored| !stored.latest.is_primary());
            if let Some(later) =
                now.and_then(|stored| SqlServerReplicaSample::parse(&primary.host, &stored.latest).ok())
            {
                let role = later.state.role.as_deref().unwrap_or("without a role");
                estimate.cautions.push(format!(
                    "{} was {role} when last sampled {} ago; its last sample as PRIMARY is older",
                    later.display_name(),
                    format_duration(self.now.since(later.sampled_at)),
                ));
            }
            return Some(primary);
        }
        if let Some(primary) = newest(foreign) {
            estimate.cautions.push(format!(
                "{} reported the PRIMARY role, but is not part of the group's primary member",
                primary.display_name()
            ));
            return Some(primary);
        }
        let last = newest(others.iter().filter(is_old_member).filter_map(|host| self.latest(host, estimate)).collect());
        match &last {
            Some(last) => estimate.cautions.push(format!(
                "no replica ever reported the PRIMARY role; {} was {}",
                last.display_name(),
                last.state.role.as_deref().unwrap_or("without a role")
            )),
            None => estimate.cautions.push(format!("sample {}: the primary was never sampled", self.name)),
        }
        last
    }

    fn latest(&self, host: &HostName, estimate: &mut DataLossEstimate) -> Option<SqlServerReplicaSample> {
        match SqlServerReplicaSample::parse(host, &self.samples.get(host)?.latest) {
            Ok(reading) => Some(reading),
            Err(reason) => {
                estimate.cautions.push(format!("sample {}: cannot parse the result from {host}: {reason}", self.name));
                None
            }
        }
    }

    fn database(
        &self,
        name: &str,
        primary: Option<&SqlServerReplicaSample>,
        copy: Option<&SqlServerReplicaSample>,
    ) -> DatabaseLossEstimate {
        let mut cautions = Vec::new();
        let primary_row = primary.and_then(|primary| primary.state.local(name));
        let target_row = copy.and_then(|copy| copy.state.local(name));
        // Find the failover target's log position as the primary last reported it. The primary's report is older than
        // the target's own report, so the target has reached at least this position.
        let of_target =
            primary.zip(copy.and_then(|copy| copy.state.replica.as_deref())).and_then(|(primary, replica)| {
                primary.state.joined().find(|row| row.name == name && row.replica.as_deref() == Some(replica))
            });
        let old = replica_position(primary, |primary| {
            (
                ObservedOrUnknown::of(primary_row.and_then(|row| row.end_of_log), primary.sampled_at),
                last_commit(primary_row, primary.sampled_at),
            )
        });
        let mut target = replica_position(copy, |copy| {
            (
                ObservedOrUnknown::of(target_row.and_then(|row| row.hardened), copy.sampled_at),
                last_commit(target_row, copy.sampled_at),
            )
        });
        if let Some((primary, row)) = primary.zip(of_target) {
            let before = (target.log.clone(), target.last_commit.clone());
            target.log = target.log.or(|| ObservedOrUnknown::of(row.hardened, primary.sampled_at));
            target.last_commit = target.last_commit.or(|| last_commit(Some(row), primary.sampled_at));
            if before != (target.log.clone(), target.last_commit.clone()) {
                cautions.push(format!(
                    "the target did not report its position: showing the last position known to {}",
                    primary.display_name()
                ));
            }
        }
        let ready = match (copy, target_row) {
            (Some(copy), Some(row)) => ObservedOrUnknown::of(row.failover_ready, copy.sampled_at),
            _ => ObservedOrUnknown::Unknown,
        };
        if target_row.is_some_and(|row| row.suspended == Some(true))
            || of_target.is_some_and(|row| row.suspended == Some(true))
        {
            cautions.push("data movement is suspended on the target".to_owned());
        }
        if primary_row.is_some_and(|row| row.suspended == Some(true)) {
            cautions.push("data movement was suspended on the primary".to_owned());
        }
        let fitness = target_row.map_or(FailoverTargetEligibility::Unknown, DatabaseReplicaRow::eligibility);
        let missing = copy.is_some() && target_row.is_none();
        let loss = if missing {
            EstimatedLoss::Unknown {
                why: "the database has not joined the availability group on the target, so none of it fails over"
                    .to_owned(),
            }
        } else {
            self.loss(&old, &target, &ready, target_row, &mut cautions)
        };
        let unsent = primary.zip(of_target).map_or(ObservedOrUnknown::Unknown, |(primary, row)| {
            ObservedOrUnknown::of(row.send_queue_kb, primary.sampled_at)
        });
        DatabaseLossEstimate {
            sample: self.name.clone(),
            name: name.to_owned(),
            old,
            target,
            failover_ready: ready,
            fitness,
            unsent_kb: unsent,
            loss,
            cautions,
        }
    }

    fn loss(
        &self,
        old: &ReplicaPosition,
        target: &ReplicaPosition,
        ready: &ObservedOrUnknown<bool>,
        target_row: Option<&DatabaseReplicaRow>,
        cautions: &mut Vec<String>,
    ) -> EstimatedLoss {
        let suspended = target_row.is_none_or(|row| row.suspended != Some(false));
        if let ObservedOrUnknown::Known { value: true, seen } = ready {
            // Trust the target's `is_failover_ready` flag only under two conditions: data movement is not suspended,
            // and the flag was read no earlier than the primary's last sample.
            if !suspended && old.seen.is_none_or(|primary| seen.plus(SAMPLE_ROUND_TOLERANCE) >= primary) {
                return EstimatedLoss::NothingIfReady { seen: *seen };
            }
            cautions.push("the target was ready for failover, but that may no longer be true".to_owned());
        }
        let since = |figure: Moment| self.now.since(figure);
        if let (ObservedOrUnknown::Known { value: end, seen }, Some(hardened)) = (&old.log, target.log.value())
            && hardened >= end
        {
            // A suspended database whose log is ahead of the primary's may be on another recovery fork, so the LSNs
            // prove nothing.
            if target_row.is_some_and(|row| row.suspended == Some(true)) && hardened > end {
                let reason =
                    "data movement is suspended on the target, and its log is ahead of the primary's last known LSN";
                return EstimatedLoss::Unknown { why: reason.to_owned() };
            }
            return EstimatedLoss::AtMost { commits: TimeSpan(0), since: since(*seen) };
        }
        let at = |side: &ReplicaPosition| side.last_commit.value().and_then(|text| parse_timestamp_ms(text));
        match (at(old), at(target), old.last_commit.observed_at()) {
            (Some(theirs), Some(ours), Some(seen)) => {
                let commits = TimeSpan(u64::try_from(theirs.saturating_sub(ours)).unwrap_or(0));
                // Transaction log that the target replica has received does not count as data loss, even if it is not
                // on disk yet.
                let received = target_row.and_then(|row| row.end_of_log);
                if commits == TimeSpan(0) && old.log.value().is_none_or(|end| received.is_none_or(|got| got < *end)) {
                    cautions.push(match (old.log.value(), target.log.value()) {
                        (Some(_), Some(_)) => {
                            "no commit is missing, but the primary's log is ahead of the target's".to_owned()
                        }
                        _ => "the last commit times match, but the end-of-log LSNs could not be compared".to_owned(),
                    });
                }
                EstimatedLoss::AtMost { commits, since: since(seen) }
            }
            (None, _, _) | (_, _, None) => {
                let reason = if old.seen.is_none() {
                    "the primary was never sampled"
                } else {
                    "the primary's last commit is unknown"
                };
                EstimatedLoss::Unknown { why: reason.to_owned() }
            }
            (_, None, _) => {
                let reason = if target.seen.is_none() {
                    "the target was never sampled"
                } else {
                    "the target's last commit is unknown"
                };
                EstimatedLoss::Unknown { why: reason.to_owned() }
            }
        }
    }
}

fn last_commit(row: Option<&DatabaseReplicaRow>, seen: Moment) -> ObservedOrUnknown<String> {
    ObservedOrUnknown::of(row.and_then(|row| row.last_commit.clone()), seen)
}

fn replica_position(
    reading: Option<&SqlServerReplicaSample>,
    figures: impl FnOnce(&SqlServerReplicaSample) -> (ObservedOrUnknown<Lsn>, ObservedOrUnknown<String>),
) -> ReplicaPosition {
    let Some(reading) = reading else { return ReplicaPosition::NEVER_SEEN };
    let (log, last_commit) = figures(reading);
    ReplicaPosition {
        replica: reading.state.replica.clone(),
        host: Some(reading.host.clone()),
        seen: Some(reading.sampled_at),
        log,
        last_commit,
    }
}
