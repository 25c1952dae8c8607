//! The interface to a replication technology. Only these modules know what a database's samples look like; everything
//! else asks a [`Database`].
//!
//! An action names its database in its spec. A sample with a `healthy` key uses the group file's expressions instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    net::IpAddr,
    ops::Deref,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    data_loss::{DataLossEstimate, FailoverHosts, GroupSamples, HostSamples, TimestampedHostSample},
    group::{HostSampleDefinition, SAMPLE_BYTES_MAX},
    ids::{HostName, SampleName},
    outcome::Fault,
    replication::{ReplicationPosition, ReplicationStatus},
    time::Moment,
};

mod availability_group;
mod crashes;
mod expressions;
pub mod mysql;
mod postgresql;
mod reported;

pub use availability_group::AvailabilityGroup;
pub use crashes::RecentCrashes;
pub use expressions::output_scope;
pub use postgresql::{
    PostgreSql,
    crashes::PgCrashHistory,
    state::{AsynchronousOverride, LogicalDecoding, PgServerRole, PgServerState, ReplicationSlot, WalSender},
    stored_proof::{has_stored_proof, void_contradicted_proof, void_proof, voided_proof_time},
};
pub use reported::Reported;

/// The databases that recognize their own samples. A stored sample does not name the action that produced it.
pub(crate) const SELF_DESCRIBING: [&dyn Database; 3] = [&PostgreSql, &AvailabilityGroup, &mysql::MySql];

pub trait Database: Debug + Send + Sync {
    fn rules(&self) -> DatabaseRules;

    /// Parses one result. Returns `None` if it contains no status, as happens with an older agent.
    fn read(&self, sample: &ServerSample<'_>) -> Option<ServerReport>;

    /// Returns where the server accepts connections, if the result tells.
    fn listeners(&self, _data: &Value) -> Option<ServerListeners> {
        None
    }

    /// Returns why a primary cannot commit, if this failure of the status query shows that.
    fn commit_obstacle_in(&self, _failure: &Fault) -> Option<String> {
        None
    }

    /// Returns why a primary serves only in part, if this failure of the status query shows that.
    fn partial_outage_in(&self, _failure: &Fault) -> Option<String> {
        None
    }

    /// Adds what a failover would lose to `estimate`. Returns `false` if the results are of another database.
    fn estimate_loss(&self, _samples: &FailoverSamples<'_>, _estimate: &mut DataLossEstimate) -> bool {
        false
    }

    /// Returns what a result says about synchronous replication. The engine reads it, so a change requires a
    /// feature level.
    fn commit_evidence(&self, _data: &Value) -> Option<CommitEvidence> {
        None
    }

    /// Returns the settings in a primary's result that its successor must take over.
    fn primary_settings(&self, _data: &Value) -> Option<Value> {
        None
    }

    /// Returns the last series of crashes from which a primary has recovered by itself, however long ago.
    fn crashes(&self, _sample: &TimestampedHostSample) -> Option<RecentCrashes> {
        None
    }

    /// Adds to a result what the server has forgotten since `previous`, its last result as primary.
    fn carry_over(&self, _data: &mut Value, _previous: Option<&Value>) {}

    /// Drops the least useful parts of a result that exceeds [`SAMPLE_BYTES_MAX`].
    fn shrink(&self, _data: &mut Value) {}
}

/// Returns the settings that move with the role, from the newest stored sample of a primary.
pub fn last_primary_settings(samples: &GroupSamples) -> Option<Value> {
    let of_primaries = samples.values().flat_map(BTreeMap::values).filter_map(HostSamples::primary);
    let settings = of_primaries.filter_map(|sample| {
        Some((sample.seen, SELF_DESCRIBING.iter().find_map(|database| database.primary_settings(&sample.data))?))
    });
    settings.max_by_key(|(seen, _)| *seen).map(|(_, settings)| settings)
}

impl dyn Database {
    pub fn shrink_if_too_large(&self, data: &mut Value) {
        if data.to_string().len() > SAMPLE_BYTES_MAX {
            self.shrink(data);
        }
    }

    /// Returns the status in one host's result. See [`ServerSample`] for the parameters.
    pub fn status(&self, host: &HostName, data: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
        Some(self.read(&ServerSample { host, data, primary, peers: &[], databases: &[] })?.status)
    }
}

/// How a replication technology behaves.
#[derive(Debug, Clone, Copy, Default)]
pub struct DatabaseRules {
    /// Two members that report the primary role indicate a split brain. False for logical replication, where publisher
    /// and subscriber both accept writes.
    pub identifies_primary: bool,
    /// The reported lag keeps growing while the primary is down.
    pub lag_is_age: bool,
    /// Schema changes replicate, so a standby may have a newer schema than the primary's last sample.
    pub replicates_schema: bool,
    /// A delayed standby is not ready. False for log shipping, which is always delayed and has its own limit.
    pub delay_blocks_promotion: bool,
    /// Commits block while a synchronous standby is disconnected, so it misses no writes. SQL Server resumes commits
    /// after a timeout.
    pub synchronous_blocks_commits: bool,
    /// [`Database::estimate_loss`] compares log positions. Otherwise the estimate is the standby's lag.
    pub estimates_loss: bool,
    /// [`Database::shrink`] says in the result what it has left out, so a step may register such a result.
    pub counts_omissions: bool,
    /// A result lists the replicated databases, so it can be compared with the group's `vars.databases`.
    pub lists_databases: bool,
    /// The group file defines the query and its meaning, so a result that cannot be used is a fault to report.
    pub is_user_defined: bool,
    /// A CEL expression over a result that is true on the primary.
    pub primary_expression: Option<&'static str>,
}

/// The result of a status query on one host.
pub struct ServerSample<'a> {
    pub host: &'a HostName,
    pub data: &'a Value,
    /// For a standby, the primary's last result in which it still had the primary role.
    pub primary: Option<&'a Value>,
    /// The hosts of the group that the query runs on.
    pub peers: &'a [&'a HostName],
    /// The databases that the group file expects to be replicated.
    pub databases: &'a [String],
}

/// Everything that one result says about its server. The optional facts concern a primary, and hold the explanation.
#[derive(Debug, Default)]
pub struct ServerReport {
    pub status: ReplicationStatus,
    /// Whether the server, running or not, has writes that the primary lacks.
    pub has_diverged: bool,
    /// Commits are blocked by a missing synchronous standby.
    pub blocked_commits: Option<String>,
    /// As primary, the server responds but cannot commit for another reason.
    pub cannot_commit: Option<String>,
    pub unprotected_commits: Option<UnprotectedCommits>,
    /// The server has stopped waiting for its synchronous standbys by itself.
    pub asynchronous_fallback: Option<String>,
    /// The promotion of this standby would fail or lose data, however well it replicates.
    pub cannot_take_over: Option<String>,
    /// How to replicate the objects that this standby lacks, if a rejoin would not copy them.
    pub missing_objects_remedy: Option<String>,
    /// Why this standby would serve worse than the primary does. That prevents a switchover, but no failover.
    pub drawback: Option<String>,
    /// The server could not serve as a standby after a switchover.
    pub cannot_follow: Option<String>,
    /// A standby keeps the server from truncating its transaction log.
    pub blocked_log_truncation: Option<String>,
    /// The server's log does not reach its archive.
    pub archive_failure: Option<String>,
    /// The names of synchronous standbys and of peers under which several servers replicate.
    pub shared_standby_names: BTreeSet<String>,
}

/// The addresses at which a server's port is open.
#[derive(Debug)]
pub struct ServerListeners {
    pub addresses: BTreeSet<IpAddr>,
    /// The line of the server's configuration that opens it at all addresses.
    pub wildcard_setting: &'static str,
}

impl ServerListeners {
    /// Whether a client could connect to `ip` if the host had it. `None` if the addresses are unknown.
    pub fn accepts(&self, ip: IpAddr) -> Option<bool> {
        // The IPv6 wildcard usually covers IPv4 too.
        let covers =
            |own: &IpAddr| own.to_canonical() == ip || (own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4()));
        (!self.addresses.is_empty()).then(|| self.addresses.iter().any(covers))
    }
}

/// A setting with which the primary acknowledges commits that no proof covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnprotectedCommits {
    pub reason: String,
    /// Whether they are not on the primary's own disk either.
    pub lost_in_crash: bool,
}

/// The stored results of one status query, on both sides of a failover.
pub struct FailoverSamples<'a> {
    pub name: &'a SampleName,
    pub hosts: &'a [HostName],
    pub samples: &'a BTreeMap<HostName, HostSamples>,
    pub failover_hosts: &'a FailoverHosts,
    pub now: Moment,
}

/// What a server knows about the commits that were acknowledged.
#[derive(Debug, Default)]
pub struct CommitEvidence {
    /// The position that a quorum of its synchronous standbys had replayed.
    pub confirmed: Option<ReplicationPosition>,
    /// Whether a second server replicates under the name of one of them.
    pub has_shared_name: bool,
    /// The listed standbys that confirm commits only if one with a higher priority fails.
    pub potential: BTreeSet<String>,
    /// Where its timeline left the one before. It lacks all later commits of that timeline.
    pub forked_from: Option<ReplicationPosition>,
    /// A subscription that confirms rows to its publisher before a standby has them.
    pub asynchronous_subscription: Option<String>,
    /// The standbys that the primary has just seen alive.
    pub confirming: BTreeSet<String>,
    /// Set on a standby that keeps what it has confirmed through a power cut.
    pub durable_log: Option<DurableLog>,
}

/// The log that a standby has on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DurableLog {
    /// Stays the same when the server restarts, and changes when its data is restored from a backup.
    pub identity: String,
    /// How far the log reached in each of the server's last incarnations. The list is stored with the log, and flushed
    /// before it is reported, so an older copy of the log has an older list.
    #[serde(default)]
    pub ends: Vec<DurableLogEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DurableLogEnd {
    pub incarnation: String,
    /// Replay reaches this position without receiving more.
    pub end: ReplicationPosition,
}

impl DurableLog {
    pub fn end_in(&self, incarnation: &str) -> Option<&ReplicationPosition> {
        self.ends.iter().find(|own| own.incarnation == incarnation).map(|own| &own.end)
    }
}

impl CommitEvidence {
    pub fn of(data: &Value) -> Self {
        SELF_DESCRIBING.iter().find_map(|database| database.commit_evidence(data)).unwrap_or_default()
    }
}

/// The database that reads the results of one `samples` entry.
#[derive(Debug, Clone)]
pub enum SampledDatabase {
    BuiltIn(&'static dyn Database),
    Expressions(Box<expressions::StatusExpressions>),
}

impl SampledDatabase {
    /// Returns `None` if the entry does not report a replication status.
    pub fn of(sample: &HostSampleDefinition) -> Option<Self> {
        // `primary: false` declares that the queried database does not fail over with the group, so Baton does not
        // assess its replication.
        if sample.primary.as_deref().is_some_and(|primary| primary.trim() == "false") {
            return None;
        }
        let expressions = expressions::StatusExpressions::of(sample).map(Box::new).map(Self::Expressions);
        expressions.or_else(|| sample.built_in_database().map(Self::BuiltIn))
    }
}

impl Deref for SampledDatabase {
    type Target = dyn Database;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::BuiltIn(database) => *database,
            Self::Expressions(expressions) => expressions.as_ref(),
        }
    }
}
