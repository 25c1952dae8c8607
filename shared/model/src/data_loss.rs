//! The data-loss estimate: what a failover would lose if the old primary is unavailable.
//!
//! It uses only the replication status that the hosts reported earlier (samples). A value that was never observed is
//! *unknown*, and ranks as worse than any number.
//!
//! The rules of each database are in [`crate::database`]. The database with the largest loss determines the result,
//! because a forced failover moves all databases.

use std::collections::{BTreeMap, BTreeSet};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    database::{FailoverSamples, SELF_DESCRIBING},
    ids::{HostName, SampleName},
    replication::{MemberReplicationStatus, ReplicationProgress, StandbyProblem},
    time::{Moment, TimeSpan},
};

mod display;

pub use display::format_duration;

/// A status sample from a host, such as its replication position. The coordinator takes the timestamp before it sends
/// the request, so that the sample's age is never understated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimestampedHostSample {
    pub seen: Moment,
    pub data: Value,
    /// The replication progress, computed by comparing this sample with earlier ones. Empty if this sample is not about
    /// replication, or if the cluster's Raft log format is too old to store the progress.
    #[serde(default, skip_serializing_if = "ReplicationProgress::is_empty")]
    pub progress: ReplicationProgress,
}

impl TimestampedHostSample {
    pub fn new(seen: Moment, data: Value) -> Self {
        Self { seen, data, progress: ReplicationProgress::default() }
    }

    /// Whether the host was primary when this sample was taken.
    pub fn is_primary(&self) -> bool {
        self.progress.primary || self.data.get("role").and_then(Value::as_str) == Some("PRIMARY")
    }

    /// Whether both samples are equal, ignoring their timestamps.
    pub fn has_same_content(&self, other: &TimestampedHostSample) -> bool {
        let without_time = |data: &Value| {
            let mut data = data.clone();
            if let Some(fields) = data.as_object_mut() {
                fields.remove("taken_ms");
            }
            data
        };
        self.progress == other.progress && without_time(&self.data) == without_time(&other.data)
    }
}

/// An operator's acceptance of data loss for one run, with the estimate at that time. The run's author records who
/// accepted it and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataLossAcceptance {
    /// The group name that the operator typed to confirm the data loss.
    pub typed: String,
    pub bill: DataLossEstimate,
}

/// The replication status samples that are stored for one host.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostSamples {
    pub latest: TimestampedHostSample,
    /// The last sample in which this host was primary. Set only if the host is no longer primary. It is kept because a
    /// primary that has lost quorum still responds, but its newer samples lack the log position.
    pub as_primary: Option<TimestampedHostSample>,
}

impl HostSamples {
    pub fn new(first: TimestampedHostSample) -> Self {
        Self { latest: first, as_primary: None }
    }

    /// Replaces the latest sample with a newer one.
    pub fn update(&mut self, newer: TimestampedHostSample) {
        let before = std::mem::replace(&mut self.latest, newer);
        if self.latest.is_primary() {
            self.as_primary = None;
        } else if before.is_primary() {
            self.as_primary = Some(before);
        }
    }

    /// The last sample taken while the host was primary.
    pub fn primary(&self) -> Option<&TimestampedHostSample> {
        if self.latest.is_primary() { Some(&self.latest) } else { self.as_primary.as_ref() }
    }
}

/// All stored replication status samples of a group, by sample name and host.
pub type GroupSamples = BTreeMap<SampleName, BTreeMap<HostName, HostSamples>>;

/// The old and new primary hosts of a failover.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailoverHosts {
    /// For each status sample that the group defines, the hosts that it is collected from.
    pub sampled_hosts: BTreeMap<SampleName, Vec<HostName>>,
    /// For each status sample, the databases that the group file expects to be replicated.
    pub databases: BTreeMap<SampleName, Vec<String>>,
    /// The hosts of the current primary member.
    pub old: BTreeSet<HostName>,
    /// The hosts that would take over.
    pub target: BTreeSet<HostName>,
}

/// An observed value with its timestamp, or unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObservedOrUnknown<T> {
    Known { value: T, seen: Moment },
    Unknown,
}

impl<T> ObservedOrUnknown<T> {
    pub(crate) fn of(value: Option<T>, seen: Moment) -> Self {
        value.map_or(ObservedOrUnknown::Unknown, |value| ObservedOrUnknown::Known { value, seen })
    }
    pub(crate) fn or(self, other: impl FnOnce() -> Self) -> Self {
        match self {
            ObservedOrUnknown::Known { .. } => self,
            ObservedOrUnknown::Unknown => other(),
        }
    }
    pub fn value(&self) -> Option<&T> {
        match self {
            ObservedOrUnknown::Known { value, .. } => Some(value),
            ObservedOrUnknown::Unknown => None,
        }
    }
    pub fn observed_at(&self) -> Option<Moment> {
        match self {
            ObservedOrUnknown::Known { seen, .. } => Some(*seen),
            ObservedOrUnknown::Unknown => None,
        }
    }
}

/// A log sequence number. Serialized as a decimal string because it is too large for the number types of other
/// programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Lsn(pub u128);

impl TryFrom<String> for Lsn {
    type Error = std::num::ParseIntError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.trim().parse().map(Self)
    }
}

impl From<Lsn> for String {
    fn from(lsn: Lsn) -> String {
        lsn.0.to_string()
    }
}

impl JsonSchema for Lsn {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Lsn".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "pattern": "^[0-9]+$" })
    }
}

/// The last observed position of a database on the old primary or on the target.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaPosition {
    /// The instance name, if it was ever reported.
    pub replica: Option<String>,
    /// The host that this position was sampled from. `None` if no host ever responded.
    pub host: Option<HostName>,
    /// When this replica was last sampled.
    pub seen: Option<Moment>,
    /// The old primary's end-of-log LSN, or the target's hardened LSN.
    pub log: ObservedOrUnknown<Lsn>,
    /// The time of this replica's last commit. Commit times always come from the old primary's clock, even on the
    /// target.
    pub last_commit: ObservedOrUnknown<String>,
}

impl ReplicaPosition {
    pub(crate) const NEVER_SEEN: ReplicaPosition = ReplicaPosition {
        replica: None,
        host: None,
        seen: None,
        log: ObservedOrUnknown::Unknown,
        last_commit: ObservedOrUnknown::Unknown,
    };
}

/// Whether the target's copy of a database is usable for a failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailoverTargetEligibility {
    Fit,
    /// The target's copy is not usable for a failover. The value is the database's state.
    Unfit(String),
    Unknown,
}

/// The estimated data loss of one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EstimatedLoss {
    /// The target replica reports that it is ready for a failover. Nothing is lost if the target was up when the
    /// primary failed.
    NothingIfReady {
        seen: Moment,
    },
    /// An upper bound on the loss. `commits` is the target's replication lag, in time, when the primary was last
    /// sampled. `since` is the age of that sample. Everything that the primary committed after it may be lost too.
    AtMost {
        commits: TimeSpan,
        since: TimeSpan,
    },
    Unknown {
        why: String,
    },
}

/// The data-loss estimate for one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseLossEstimate {
    /// The name of the replication status sample that reported this database.
    pub sample: SampleName,
    pub name: String,
    pub old: ReplicaPosition,
    pub target: ReplicaPosition,
    pub failover_ready: ObservedOrUnknown<bool>,
    pub fitness: FailoverTargetEligibility,
    /// Kilobytes of transaction log that the primary had not yet sent to the target replica when it was last sampled.
    pub unsent_kb: ObservedOrUnknown<u64>,
    pub loss: EstimatedLoss,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cautions: Vec<String>,
}

/// What a failover without the old primary would lose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataLossEstimate {
    /// When the estimate was computed. All ages are relative to this time.
    pub made: Moment,
    /// Per-database estimates, worst first.
    pub databases: Vec<DatabaseLossEstimate>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cautions: Vec<String>,
}

/// How much the estimated data loss may grow after the operator has accepted it. If it has grown more when the run
/// starts, the operator must accept it again.
const LOSS_GROWTH_TOLERANCE: TimeSpan = TimeSpan::from_secs(60);

impl DataLossEstimate {
    /// Computes the estimate from the group's stored samples.
    pub fn from_samples(samples: &GroupSamples, failover_hosts: &FailoverHosts, now: Moment) -> Self {
        let mut estimate = DataLossEstimate { made: now, databases: Vec::new(), cautions: Vec::new() };
        if failover_hosts.sampled_hosts.is_empty() {
            let reason = "the group has no sample for estimating data loss; the plan's prechecks may show the \
                 target's replication position";
            estimate.cautions.push(reason.to_owned());
        }
        let empty = BTreeMap::new();
        for (name, hosts) in &failover_hosts.sampled_hosts {
            let stored = samples.get(name).unwrap_or(&empty);
            for host in hosts.iter().filter(|host| !stored.contains_key(*host)) {
                estimate.cautions.push(format!("sample {name}: no data from {host}"));
            }
            if !hosts.iter().any(|host| failover_hosts.target.contains(host)) {
                estimate.cautions.push(format!("sample {name} does not cover any host of the failover target"));
            }
            let samples = FailoverSamples { name, hosts, samples: stored, failover_hosts, now };
            SELF_DESCRIBING.iter().find(|database| database.estimate_loss(&samples, &mut estimate));
        }
        estimate
            .databases
            .sort_by(|a, b| (a.severity_key(), &a.sample, &a.name).cmp(&(b.severity_key(), &b.sample, &b.name)));
        estimate
    }

    /// Estimates the data loss for a replication technology that reports one lag value for the whole standby, not one
    /// per database.
    pub fn from_lag(primary: Option<&MemberReplicationStatus>, target: &MemberReplicationStatus, now: Moment) -> Self {
        let side = |member: &MemberReplicationStatus| ReplicaPosition {
            host: Some(member.host.clone()),
            seen: member.seen,
            ..ReplicaPosition::NEVER_SEEN
        };
        let loss = match (target.problem, target.status.lag, primary.and_then(|primary| primary.seen)) {
            (None | Some(StandbyProblem::Lagging), Some(lag), Some(seen)) => {
                EstimatedLoss::AtMost { commits: lag, since: now.since(seen) }
            }
            (Some(_), ..) => EstimatedLoss::Unknown { why: target.status.reason.clone() },
            (None, None, _) => EstimatedLoss::Unknown { why: "the sample reports no replication lag".to_owned() },
            (None, _, None) => EstimatedLoss::Unknown { why: "the primary was never sampled".to_owned() },
        };
        let line = DatabaseLossEstimate {
            sample: target.sample.clone(),
            name: "all data".to_owned(),
            old: primary.map_or(ReplicaPosition::NEVER_SEEN, side),
            target: side(target),
            failover_ready: ObservedOrUnknown::Unknown,
            fitness: if target.problem.is_none() {
                FailoverTargetEligibility::Fit
            } else {
                FailoverTargetEligibility::Unknown
            },
            unsent_kb: ObservedOrUnknown::of(
                target.status.lag_bytes.map(|bytes| bytes.div_ceil(1024)),
                target.seen.unwrap_or(now),
            ),
            loss,
            cautions: Vec::new(),
        };
        DataLossEstimate { made: now, databases: vec![line], cautions: Vec::new() }
    }

    /// The maximum time span of lost commits across all databases; `None` if it is unknown for any of them.
    pub fn max_loss(&self) -> Option<TimeSpan> {
        let of = |database: &DatabaseLossEstimate| match &database.loss {
            EstimatedLoss::NothingIfReady { .. } => Some(TimeSpan(0)),
            EstimatedLoss::AtMost { commits, since } => Some(TimeSpan(commits.0.saturating_add(since.0))),
            EstimatedLoss::Unknown { .. } => None,
        };
        let losses: Option<Vec<TimeSpan>> = self.databases.iter().map(of).collect();
        losses?.into_iter().max()
    }

    /// Lists the ways in which this estimate is worse than the one shown earlier. Elapsed time alone does not count.
    pub fn worse_than(&self, shown: &DataLossEstimate) -> Vec<String> {
        let mut worse = Vec::new();
        for now in &self.databases {
            let Some(before) =
                shown.databases.iter().find(|database| database.sample == now.sample && database.name == now.name)
            else {
                worse.push(format!("{} was not in the earlier estimate", now.name));
                continue;
            };
            match (before.target.log.value(), now.target.log.value()) {
                (Some(before), Some(log)) if log < before => {
                    worse.push(format!("{}: the target's LSN went back from {} to {}", now.name, before.0, log.0));
                }
                (Some(_), None) => worse.push(format!("{}: the target's hardened LSN is now unknown", now.name)),
                _ => {}
            }
            if let (
                FailoverTargetEligibility::Fit | FailoverTargetEligibility::Unknown,
                FailoverTargetEligibility::Unfit(state),
            ) = (&before.fitness, &now.fitness)
            {
                worse.push(format!("{}: the target is now {state}", now.name));
            }
            match (&before.loss, &now.loss) {
                (EstimatedLoss::NothingIfReady { .. }, EstimatedLoss::AtMost { .. }) => {
                    worse.push(format!("{}: the target is no longer ready for a failover", now.name));
                }
                // A running primary keeps committing while the operator reads the estimate. Tolerate some growth, so
                // that the operator does not have to accept the data loss again for that reason alone.
                (EstimatedLoss::AtMost { commits: before, .. }, EstimatedLoss::AtMost { commits, .. })
                    if commits.0 > before.0.saturating_add(LOSS_GROWTH_TOLERANCE.0) =>
                {
                    worse.push(format!(
                        "{}: the loss is now {} of commits, up from {}",
                        now.name,
                        format_duration(*commits),
                        format_duration(*before)
                    ));
                }
                (
                    EstimatedLoss::NothingIfReady { .. } | EstimatedLoss::AtMost { .. },
                    EstimatedLoss::Unknown { why: reason },
                ) => {
                    worse.push(format!("{}: the data loss is now unknown because {reason}", now.name));
                }
                _ => {}
            }
        }
        for previous in &shown.databases {
            if !self
                .databases
                .iter()
                .any(|database| database.sample == previous.sample && database.name == previous.name)
            {
                worse.push(format!("{}: no longer reported by any sample", previous.name));
            }
        }
        worse
    }
}

#[cfg(test)]
mod tests;
