//! The data-loss estimate for PostgreSQL, from the results of the `pg.state` action. All databases share one WAL, so
//! there is one estimate per server.
//!
//! A primary does not report the time of its last commit. The loss is therefore measured from the last commit that the
//! standby replayed to the time when the primary was last polled. Both times come from the primary's clock. This
//! overestimates after an idle period, but never underestimates.

use std::collections::BTreeSet;

use super::state::{PgServerRole, PgServerState};
use crate::{
    data_loss::{
        DatabaseLossEstimate, EstimatedLoss, FailoverTargetEligibility, Lsn, ObservedOrUnknown, ReplicaPosition,
        TimestampedHostSample,
    },
    database::FailoverSamples,
    ids::{HostName, SampleName},
    time::{Moment, TimeSpan},
};

/// Shown in place of a database name.
const NAME: &str = "all databases";

/// The replication status that one PostgreSQL host reported.
struct PgReplicationSample<'a> {
    host: &'a HostName,
    sampled_at: Moment,
    state: PgServerState,
}

impl<'a> PgReplicationSample<'a> {
    /// Returns `None` if the sample is not a `pg.state` result.
    fn parse(host: &'a HostName, sampled: &TimestampedHostSample) -> Option<Self> {
        Some(Self { host, sampled_at: sampled.seen, state: PgServerState::parse(&sampled.data)? })
    }

    /// Returns the server's end-of-WAL position, but only if the server had the expected `role` when it was sampled.
    /// Otherwise the position is useless for the estimate.
    fn wal_end_as(&self, role: PgServerRole) -> Option<u64> {
        // A standby paused at a recovery target discards its remaining WAL on promotion.
        let end = if self.state.paused { self.state.replayed } else { self.state.wal };
        end.filter(|_| self.state.role == role)
    }

    fn side(&self, role: PgServerRole) -> ReplicaPosition {
        let commit = self.state.last_commit_ms.filter(|_| role == PgServerRole::Standby);
        let commit = commit.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        ReplicaPosition {
            replica: None,
            host: Some(self.host.clone()),
            seen: Some(self.sampled_at),
            log: ObservedOrUnknown::of(self.wal_end_as(role).map(|bytes| Lsn(bytes.into())), self.sampled_at),
            last_commit: ObservedOrUnknown::of(commit.map(|time| time.to_string()), self.sampled_at),
        }
    }

    fn eligibility(&self) -> FailoverTargetEligibility {
        match self.state.role {
            PgServerRole::Standby => FailoverTargetEligibility::Fit,
            PgServerRole::Primary => FailoverTargetEligibility::Unknown,
            _ => FailoverTargetEligibility::Unfit("down".to_owned()),
        }
    }
}

/// Returns the estimate for the worst target, or `None` if no host returned PostgreSQL data.
pub(super) fn estimate(of: &FailoverSamples<'_>) -> Option<DatabaseLossEstimate> {
    let reports = |side: &BTreeSet<HostName>| -> Vec<PgReplicationSample> {
        let hosts = of.hosts.iter().filter(|host| side.contains(*host));
        hosts.filter_map(|host| PgReplicationSample::parse(host, &of.samples.get(host)?.latest)).collect()
    };
    let old = reports(&of.failover_hosts.old).into_iter().max_by_key(|report| report.sampled_at);
    let line = |target: Option<&PgReplicationSample>| estimate_loss(of.name, old.as_ref(), target, of.now);
    let targets = reports(&of.failover_hosts.target);
    let worst = targets.iter().map(Some).map(line).min_by_key(DatabaseLossEstimate::severity_key);
    worst.or_else(|| old.is_some().then(|| line(None)))
}

/// What would be lost if `target` took over from `old`.
fn estimate_loss(
    sample: &SampleName,
    old: Option<&PgReplicationSample>,
    target: Option<&PgReplicationSample>,
    now: Moment,
) -> DatabaseLossEstimate {
    let (loss, unsent_kb) = match check_comparable(old, target) {
        Ok((old, target)) => {
            let ends = old.wal_end_as(PgServerRole::Primary).zip(target.wal_end_as(PgServerRole::Standby));
            let unsent = ends.map(|(end, has)| end.saturating_sub(has));
            (
                loss(old, target, unsent, now),
                ObservedOrUnknown::of(unsent.map(|bytes| bytes.div_ceil(1024)), old.sampled_at),
            )
        }
        Err(reason) => (EstimatedLoss::Unknown { why: reason }, ObservedOrUnknown::Unknown),
    };
    DatabaseLossEstimate {
        sample: sample.clone(),
        name: NAME.to_owned(),
        old: old.map_or(ReplicaPosition::NEVER_SEEN, |old| old.side(PgServerRole::Primary)),
        target: target.map_or(ReplicaPosition::NEVER_SEEN, |target| target.side(PgServerRole::Standby)),
        failover_ready: ObservedOrUnknown::Unknown,
        fitness: target.map_or(FailoverTargetEligibility::Unknown, PgReplicationSample::eligibility),
        unsent_kb,
        loss,
        cautions: Vec::new(),
    }
}

/// Returns both samples if they have the same system identifier and timeline, otherwise why they cannot be compared.
fn check_comparable<'a>(
    old: Option<&'a PgReplicationSample<'a>>,
    target: Option<&'a PgReplicationSample<'a>>,
) -> Result<(&'a PgReplicationSample<'a>, &'a PgReplicationSample<'a>), String> {
    let old = old.ok_or("the primary was never sampled")?;
    let target = target.ok_or("the target was never sampled")?;
    let (old_state, target_state) = (&old.state, &target.state);
    if target_state.system != old_state.system {
        Err(format!("{} is not a replica of {} (different system identifier)", target.host, old.host))
    } else if target_state.role == PgServerRole::Primary {
        Err(format!("{} reports that it is already primary", target.host))
    } else if old_state.role != PgServerRole::Primary {
        Err(format!("{} was not primary when last sampled and did not report its WAL position", old.host))
    } else if target_state.timeline != old_state.timeline {
        Err(format!(
            "{} is on timeline {}, but {} was on {}",
            target.host, target_state.timeline, old.host, old_state.timeline
        ))
    } else {
        Ok((old, target))
    }
}

/// Estimates the loss if `target` took over from `old`. `unsent` is the number of WAL bytes that the target lacks, if
/// known.
fn loss(old: &PgReplicationSample, target: &PgReplicationSample, unsent: Option<u64>, now: Moment) -> EstimatedLoss {
    let since = now.since(old.sampled_at);
    let unknown = |reason: String| EstimatedLoss::Unknown { why: reason };
    match (unsent, old.state.taken_ms, target.state.last_commit_ms) {
        (Some(0), ..) => EstimatedLoss::AtMost { commits: TimeSpan(0), since },
        (_, Some(taken), Some(commit)) => {
            EstimatedLoss::AtMost { commits: TimeSpan(u64::try_from(taken.saturating_sub(commit)).unwrap_or(0)), since }
        }
        (_, None, _) => unknown(format!("the agent on {} is too old to report the time of its sample", old.host)),
        (_, _, None) => unknown("the target's last commit is unknown".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::{Value, json};

    use super::*;
    use crate::data_loss::{DataLossEstimate, FailoverHosts, HostSamples};

    const NOW: Moment = Moment(1_000_000);

    /// The estimate for a primary sampled 14 s ago and a target sampled 1 s ago, with these fields overridden.
    fn test_estimate(old: Value, target: Value) -> DataLossEstimate {
        let host = |name: &str| HostName::new(name).expect("a name");
        let sample = SampleName::new("replication").expect("a name");
        let make_sample = |mut data: Value, changed: Value, seconds_ago: u64| {
            let Value::Object(changed) = changed else { return None };
            changed.into_iter().for_each(|(key, value)| data[key] = value);
            Some(HostSamples::new(TimestampedHostSample::new(Moment(NOW.0 - seconds_ago * 1000), data)))
        };
        let primary = json!({ "role": "primary", "system": "7", "timeline": 2, "wal": 9000, "taken_ms": 50_000 });
        let standby = json!({ "role": "standby", "system": "7", "timeline": 2, "wal": 4000, "last_commit_ms": 47_500 });
        let results = [("pg1", make_sample(primary, old, 14)), ("pg2", make_sample(standby, target, 1))];
        let stored = results.into_iter().filter_map(|(name, stored)| Some((host(name), stored?))).collect();
        let failover_hosts = FailoverHosts {
            sampled_hosts: BTreeMap::from([(sample.clone(), vec![host("pg1"), host("pg2")])]),
            databases: BTreeMap::new(),
            old: BTreeSet::from([host("pg1")]),
            target: BTreeSet::from([host("pg2")]),
        };
        DataLossEstimate::from_samples(&BTreeMap::from([(sample, stored)]), &failover_hosts, NOW)
    }

    #[test]
    fn loss_for_lagging_standby_is_time_since_last_replayed_commit() {
        let estimate = test_estimate(json!({}), json!({}));
        assert_eq!(estimate.max_loss(), Some(TimeSpan(16_500)));
        let line = &estimate.databases[0];
        assert_eq!((line.old.log.value(), line.target.log.value()), (Some(&Lsn(9000)), Some(&Lsn(4000))));
        assert_eq!(line.unsent_kb.value(), Some(&5));
        assert_eq!(line.target.last_commit.value().map(String::as_str), Some("1970-01-01T00:00:47.5Z"));
    }

    #[test]
    fn wal_positions_are_compared_only_within_same_timeline_and_system() {
        let cases = [
            (json!({}), json!({ "wal": 9000, "last_commit_ms": null }), "no sampled commit"),
            (json!({ "taken_ms": null }), json!({ "wal": 9001 }), "no sampled commit"),
            (json!({ "role": "dead", "wal": null }), json!({ "wal": 9000 }), "unknown: pg1 was not primary"),
            // The old primary is still replaying its own WAL as a standby, so its position is not the end of its WAL.
            (json!({ "role": "standby", "wal": 100 }), json!({}), "unknown: pg1 was not primary"),
            (json!({}), json!({ "wal": 9000, "replayed": 4000, "paused": true }), "at most 3 s of commits"),
            (json!({}), json!({ "wal": 9000, "timeline": 1 }), "unknown: pg2 is on timeline 1, but pg1 was on 2"),
            (json!({}), json!({ "wal": 9000, "timeline": 3 }), "unknown: pg2 is on timeline 3"),
            (json!({}), json!({ "wal": 9000, "system": "8" }), "unknown: pg2 is not a replica of pg1"),
            (json!({}), json!({ "wal": 9000, "role": "primary" }), "unknown: pg2 reports that it is already primary"),
            (
                json!({}),
                json!({ "role": "ended", "wal": null, "last_commit_ms": null }),
                "target not usable: it is down",
            ),
            (json!({}), json!({ "last_commit_ms": null }), "unknown: the target's last commit is unknown"),
            (json!({ "taken_ms": null }), json!({}), "unknown: the agent on pg1 is too old"),
            (Value::Null, json!({}), "unknown: the primary was never sampled"),
            (json!({}), Value::Null, "unknown: the target was never sampled"),
        ];
        for (old, target, expected) in cases {
            let verdict = test_estimate(old.clone(), target.clone()).verdict();
            assert!(verdict.starts_with(NAME) && verdict.contains(expected), "{old} {target}: {verdict}");
        }
    }
}
