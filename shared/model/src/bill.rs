//! The data-loss bill: what a failover without the old primary would lose, as far as hosts have reported.
//!
//! It is calculated from earlier reports alone. A figure that nobody saw is *unknown*, never a number, and
//! counts as worse than any number.
//!
//! The rules are SQL Server's (Microsoft's pages on monitoring availability groups, and on forced failover): loss in time is the
//! primary's last commit less the target's, both by the primary's clock; the target's hardened log against the end of the
//! primary's tells an idle primary from a lagging target; `is_failover_ready` means no loss only if the target was up when the
//! primary failed; and the worst database governs, because a forced failover moves them all.
//! `bill/server.rs` has PostgreSQL's.

use std::collections::{BTreeMap, BTreeSet};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    group::SAMPLE_BYTES_MAX,
    ids::{HostName, SampleName},
    replication::{MemberReplication, ReplicationProgress, StandbyProblem},
    time::{Moment, Span},
};

mod account;
mod reading;
mod server;
mod words;

use account::Account;
pub(crate) use reading::milliseconds as server_time_ms;
pub use words::length;

/// What a host reported, and when. The time is the coordinator's, from before the host was asked, so
/// that the age is never understated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sampled {
    pub seen: Moment,
    pub data: Value,
    /// For a replication sample. From level 7 on.
    #[serde(default, skip_serializing_if = "ReplicationProgress::is_empty")]
    pub progress: ReplicationProgress,
}

impl Sampled {
    pub fn new(seen: Moment, data: Value) -> Self {
        Self { seen, data, progress: ReplicationProgress::default() }
    }

    /// The host held the primary role when it said this.
    pub fn is_primary(&self) -> bool {
        self.progress.primary || self.data.get("role").and_then(Value::as_str) == Some("PRIMARY")
    }

    /// Whether both reports are equal but for their time.
    pub fn says_the_same(&self, other: &Sampled) -> bool {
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

/// Limits a report to [`SAMPLE_BYTES_MAX`]: what it says about other replicas is left out first. If that is not
/// enough, the error is its size.
pub fn bounded(mut data: Value) -> Result<Value, usize> {
    if data.to_string().len() > SAMPLE_BYTES_MAX
        && let Some(rows) = data.get_mut("databases").and_then(Value::as_array_mut)
    {
        rows.retain(|row| row.get("is_local").and_then(Value::as_bool) == Some(true));
    }
    match data.to_string().len() {
        bytes if bytes > SAMPLE_BYTES_MAX => Err(bytes),
        _ => Ok(data),
    }
}

/// An operator's acceptance that one run may lose data, and the bill as it was then. Who accepted it, and when, is in
/// the author of the run's start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acceptance {
    /// The group's name, as the operator typed it.
    pub typed: String,
    pub bill: Bill,
}

/// The reports that are kept of one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Kept {
    pub latest: Sampled,
    /// The last report as primary, if the latest is none. A primary that has lost its quorum still answers,
    /// but no longer knows what it had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_primary: Option<Sampled>,
}

impl Kept {
    pub fn new(first: Sampled) -> Self {
        Self { latest: first, as_primary: None }
    }

    /// Replaces the latest report by a newer one.
    pub fn take(&mut self, newer: Sampled) {
        let before = std::mem::replace(&mut self.latest, newer);
        if self.latest.is_primary() {
            self.as_primary = None;
        } else if before.is_primary() {
            self.as_primary = Some(before);
        }
    }

    /// The last report as primary.
    pub fn primary(&self) -> Option<&Sampled> {
        if self.latest.is_primary() { Some(&self.latest) } else { self.as_primary.as_ref() }
    }
}

/// Everything that is kept of a group: by sample, by host.
pub type Samples = BTreeMap<SampleName, BTreeMap<HostName, Kept>>;

/// The hosts on both sides of a failover.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parties {
    /// The group's samples, and the hosts that each asks.
    pub asked: BTreeMap<SampleName, Vec<HostName>>,
    /// The hosts of the member that is primary.
    pub old: BTreeSet<HostName>,
    /// The hosts that would take over.
    pub target: BTreeSet<HostName>,
}

/// A figure that somebody saw, or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Figure<T> {
    Known { value: T, seen: Moment },
    Unknown,
}

impl<T> Figure<T> {
    fn of(value: Option<T>, seen: Moment) -> Self {
        value.map_or(Figure::Unknown, |value| Figure::Known { value, seen })
    }
    fn or(self, other: impl FnOnce() -> Self) -> Self {
        match self {
            Figure::Known { .. } => self,
            Figure::Unknown => other(),
        }
    }
    pub fn value(&self) -> Option<&T> {
        match self {
            Figure::Known { value, .. } => Some(value),
            Figure::Unknown => None,
        }
    }
    pub fn seen(&self) -> Option<Moment> {
        match self {
            Figure::Known { seen, .. } => Some(*seen),
            Figure::Unknown => None,
        }
    }
}

/// A position in a database's log. It is written as decimal text, because it has more digits than a
/// number of other programs can hold.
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

/// What one side of a database was seen to have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Side {
    /// The instance's own name, if it ever reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<String>,
    /// The host that was asked; none if no host of this side ever answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// When this side was last seen at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Moment>,
    /// The end of the old primary's log, or what the target has hardened.
    pub log: Figure<Lsn>,
    /// By the old primary's clock on both sides.
    pub last_commit: Figure<String>,
}

impl Side {
    const NEVER_SEEN: Side =
        Side { replica: None, host: None, seen: None, log: Figure::Unknown, last_commit: Figure::Unknown };
}

/// Whether the target's copy can be taken at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Fitness {
    Fit,
    /// With the state that it is in.
    Unfit(String),
    Unknown,
}

/// What would be lost of one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// The target reports that it is ready for a failover. Nothing is lost if it was up when the primary failed.
    NothingIfReady {
        seen: Moment,
    },
    /// The commits of this time by the primary's clock, and whatever happened since the primary was seen.
    AtMost {
        commits: Span,
        since: Span,
    },
    Unknown {
        why: String,
    },
}

/// One database's line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseBill {
    /// The sample that reported it.
    pub sample: SampleName,
    pub name: String,
    pub old: Side,
    pub target: Side,
    pub failover_ready: Figure<bool>,
    pub fitness: Fitness,
    /// Log that the primary had not sent to the target when it was seen.
    pub unsent_kb: Figure<u64>,
    pub loss: Loss,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cautions: Vec<String>,
}

/// What a failover without the old primary would lose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bill {
    /// When the bill was made. All ages count to this moment.
    pub made: Moment,
    /// The worst first.
    pub databases: Vec<DatabaseBill>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cautions: Vec<String>,
}

/// A loss that grew by more than this between bill and start is another loss.
const GROWN: Span = Span::from_secs(60);

impl Bill {
    /// From what was kept of the group's samples.
    pub fn of(samples: &Samples, parties: &Parties, now: Moment) -> Self {
        let mut bill = Bill { made: now, databases: Vec::new(), cautions: Vec::new() };
        if parties.asked.is_empty() {
            let why =
                "no sample of the group tells what would be lost; the plan's prechecks may show how far the target is";
            bill.cautions.push(why.to_owned());
        }
        let nothing = BTreeMap::new();
        for (name, hosts) in &parties.asked {
            let kept = samples.get(name).unwrap_or(&nothing);
            Account { name, hosts, kept, parties, now }.enter(&mut bill);
        }
        bill.databases.sort_by(|a, b| (a.badness(), &a.sample, &a.name).cmp(&(b.badness(), &b.sample, &b.name)));
        bill
    }

    /// The estimate for a technology that reports only the lag of the standby as a whole.
    pub fn from_lag(primary: Option<&MemberReplication>, target: &MemberReplication, now: Moment) -> Self {
        let side = |member: &MemberReplication| Side {
            host: Some(member.host.clone()),
            seen: member.seen,
            ..Side::NEVER_SEEN
        };
        let loss = match (target.problem, target.status.lag, primary.and_then(|primary| primary.seen)) {
            (None | Some(StandbyProblem::Lagging), Some(lag), Some(seen)) => {
                Loss::AtMost { commits: lag, since: now.since(seen) }
            }
            (Some(_), ..) => Loss::Unknown { why: target.status.reason.clone() },
            (None, None, _) => Loss::Unknown { why: "the sample reports no replication lag".to_owned() },
            (None, _, None) => Loss::Unknown { why: "the primary was never sampled".to_owned() },
        };
        let line = DatabaseBill {
            sample: target.sample.clone(),
            name: "all data".to_owned(),
            old: primary.map_or(Side::NEVER_SEEN, side),
            target: side(target),
            failover_ready: Figure::Unknown,
            fitness: if target.problem.is_none() { Fitness::Fit } else { Fitness::Unknown },
            unsent_kb: Figure::of(
                target.status.lag_bytes.map(|bytes| bytes.div_ceil(1024)),
                target.seen.unwrap_or(now),
            ),
            loss,
            cautions: Vec::new(),
        };
        Bill { made: now, databases: vec![line], cautions: Vec::new() }
    }

    /// The longest time whose commits may be lost, over all databases; none if it is unknown for one of them.
    pub fn at_most(&self) -> Option<Span> {
        let of = |database: &DatabaseBill| match &database.loss {
            Loss::NothingIfReady { .. } => Some(Span(0)),
            Loss::AtMost { commits, since } => Some(Span(commits.0.saturating_add(since.0))),
            Loss::Unknown { .. } => None,
        };
        let losses: Option<Vec<Span>> = self.databases.iter().map(of).collect();
        losses?.into_iter().max()
    }

    /// What makes this bill worse than the one that was shown; empty if nothing does. Time that has passed since does not count.
    pub fn worse_than(&self, shown: &Bill) -> Vec<String> {
        let mut worse = Vec::new();
        for now in &self.databases {
            let Some(before) = shown.databases.iter().find(|one| one.sample == now.sample && one.name == now.name)
            else {
                worse.push(format!("{} was not in it", now.name));
                continue;
            };
            match (before.target.log.value(), now.target.log.value()) {
                (Some(before), Some(log)) if log < before => {
                    worse.push(format!("{}: the target's log went back from {} to {}", now.name, before.0, log.0));
                }
                (Some(_), None) => worse.push(format!("{}: what the target has hardened is unknown now", now.name)),
                _ => {}
            }
            if let (Fitness::Fit | Fitness::Unknown, Fitness::Unfit(state)) = (&before.fitness, &now.fitness) {
                worse.push(format!("{}: the target is {state} now", now.name));
            }
            match (&before.loss, &now.loss) {
                (Loss::NothingIfReady { .. }, Loss::AtMost { .. }) => {
                    worse.push(format!("{}: the target is no longer ready for a failover", now.name));
                }
                // A live primary goes on while an operator reads for some seconds. That alone does not ask them again.
                (Loss::AtMost { commits: before, .. }, Loss::AtMost { commits, .. })
                    if commits.0 > before.0.saturating_add(GROWN.0) =>
                {
                    worse.push(format!("{}: {} of commits now, not {}", now.name, length(*commits), length(*before)));
                }
                (Loss::NothingIfReady { .. } | Loss::AtMost { .. }, Loss::Unknown { why }) => {
                    worse.push(format!("{}: its loss is unknown now, since {why}", now.name));
                }
                _ => {}
            }
        }
        for gone in &shown.databases {
            if !self.databases.iter().any(|one| one.sample == gone.sample && one.name == gone.name) {
                worse.push(format!("{}: nothing is known of it any more", gone.name));
            }
        }
        worse
    }
}

#[cfg(test)]
mod tests;
