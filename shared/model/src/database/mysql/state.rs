//! The result of `mysql.state`: what a MariaDB or MySQL server reports about itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::GtidSet;

/// A longer wait for an acknowledgement is an outage to a client.
const TOLERABLE_WAIT_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MySqlFlavor {
    MariaDb,
    #[default]
    MySql,
}

impl MySqlFlavor {
    pub fn name(self) -> &'static str {
        self.pick("MariaDB", "MySQL")
    }

    /// The file name of the server's program.
    pub fn server_program(self) -> &'static str {
        self.pick("mariadbd", "mysqld")
    }

    pub fn pick<T>(self, mariadb: T, mysql: T) -> T {
        match self {
            Self::MariaDb => mariadb,
            Self::MySql => mysql,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MySqlState {
    pub flavor: MySqlFlavor,
    pub version: String,
    /// The address at which the agent has logged in.
    pub address: String,
    pub port: u16,
    /// The addresses at which the server's port is open. Empty if they are unknown.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub listens_at: BTreeSet<IpAddr>,
    pub server_id: u32,
    /// The origin in the GTIDs of this server's own transactions.
    pub origin: String,
    pub is_writable: bool,

    /// Everything that the server is known to have executed.
    pub executed: GtidSet,
    /// MariaDB's last GTID. A server that was restored from a dump knows no earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_gtid: Option<GtidSet>,
    /// The default channel.
    pub replica: Option<ReplicationChannel>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_channels: Vec<ReplicationChannel>,
    pub semi_sync: SemiSyncState,

    /// The kind of replication that Baton does not handle, if the server uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsupported: Option<String>,
    /// The server options without which it cannot be the source of a replica.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_options: Vec<String>,
    /// Further options that the manual asks for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recommended_options: Vec<String>,
    pub has_binlog_filter: bool,
    pub has_unfinished_clone: bool,
    pub has_global_lock: bool,
    pub applier_waits_for_lock: bool,
    /// Why clients cannot commit even if the server is writable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// A passing reason why clients cannot commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub congestion: Option<String>,
    pub events: ScheduledEventsState,
    /// Only in a primary's sample. Absent if it has no events, or too many for a sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sampled_events: Option<SampledEvents>,

    /// Each database with its number of tables, or a checksum of them all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<String>,
    /// Whether a sample could not read them, and never has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub databases_unknown: bool,
    /// Absent if the login cannot read it, or if it is too large for a sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catalog: Option<MySqlCatalog>,
    /// Names the views that a rejoin has replaced by placeholders, because they were invalid on the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placeholder_views: Option<String>,
    /// Whether the server has tables, and is not in the middle of a restore.
    pub has_own_data: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether the host's policy keeps the agent from killing the server.
    pub is_kill_denied: bool,
}

/// The objects that clients need beside the tables, and that a dump omits by default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MySqlCatalog {
    /// User names, without their hosts. A primary lists only those of applications.
    pub accounts: BTreeSet<String>,
    /// The number of stored programs by kind and database, such as `routines in shop`.
    pub programs: BTreeMap<String, u64>,
    /// On a primary, the number of transactions after which it had all of these.
    pub since: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationChannel {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub source_host: String,
    /// 0 until the receiver has connected.
    pub source_server_id: u32,
    pub receiver: ReceiverState,
    pub is_applying: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver_error: Option<String>,
    /// Whether that error is a wrong user or password.
    pub is_login_refused: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applier_error: Option<String>,
    /// The complete transactions in the relay log.
    pub received: GtidSet,
    /// The position in the source's binary log, which also advances within a transaction.
    pub received_bytes: u64,
    pub lag_seconds: Option<u64>,
    pub delay_seconds: u64,
    pub has_filter: bool,
    pub uses_gtids: bool,
    /// Without GTIDs, the only sign that the applier has finished.
    pub is_idle: bool,
    /// The server or its replication has restarted, and has not reached the source since.
    pub may_have_dropped_relay_log: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiverState {
    #[default]
    Stopped,
    Connecting,
    Connected,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SemiSyncState {
    /// Set if the source side is enabled.
    pub source: Option<SemiSyncSettings>,
    /// False once the source has timed out, until a replica has caught up.
    pub is_waiting: bool,
    /// The number of connected replicas that acknowledge.
    pub replicas: u32,
    /// Whether the replica side is enabled.
    pub acknowledges: bool,
}

/// The `rpl_semi_sync_source_*` variables of a primary, which MariaDB calls `rpl_semi_sync_master_*`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SemiSyncSettings {
    /// How long a commit waits for an acknowledgement.
    pub timeout_ms: u64,
    /// Whether a commit waits after the storage engine has committed it. Default: false, which is `AFTER_SYNC`.
    pub after_commit: bool,
    /// The number of acknowledgements that a commit waits for.
    pub replica_count: u32,
    /// Whether a commit also waits while too few replicas are connected. Default: false.
    pub waits_without_replica: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduledEventsState {
    pub is_scheduler_on: bool,
}

/// The states of a primary's scheduled events, which its replicas do not record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SampledEvents {
    /// Whether the event scheduler is on.
    pub is_scheduler_on: bool,
    /// Whether each event is enabled, by its quoted and qualified name.
    pub enabled: BTreeMap<String, bool>,
}

impl MySqlCatalog {
    /// Names the objects that `other` lacks.
    pub(super) fn find_missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = String> + 'a {
        let accounts = self.accounts.difference(&other.accounts).map(|name| format!("account {name}"));
        let programs = self.programs.iter().filter(|(kind, count)| other.programs.get(*kind) < Some(*count));
        accounts.chain(programs.map(|(kind, _)| kind.clone()))
    }
}

impl MySqlState {
    /// What another server must have executed to be as far as this one.
    pub fn position(&self) -> &GtidSet {
        self.last_gtid.as_ref().unwrap_or(&self.executed)
    }

    /// The transactions that are only in the relay log.
    pub fn unapplied(&self) -> GtidSet {
        self.replica.as_ref().map(|channel| channel.received.minus(&self.executed)).unwrap_or_default()
    }

    pub fn is_replicating(&self) -> bool {
        self.replica.as_ref().is_some_and(|own| own.is_applying && own.receiver == ReceiverState::Connected)
    }

    /// The origins of the transactions that the server can get by other ways than the default channel.
    pub fn local_origins(&self) -> Vec<&str> {
        let channels = self.other_channels.iter().flat_map(|channel| channel.received.origins());
        channels.chain([self.origin.as_str()]).collect()
    }

    /// The transactions that the primary lacks. Its state may be older, so what it may have written since is left out.
    pub fn errant_transactions(&self, primary: &Self) -> GtidSet {
        let mut origins = primary.local_origins();
        origins.extend(primary.replica.iter().flat_map(|channel| channel.received.origins()));
        self.position().minus(&primary.executed).without_origins(&origins)
    }

    /// The server's own commits that `other` has and it lacks, as after a power failure without `sync_binlog`.
    pub fn lost_commits(&self, other: &Self) -> GtidSet {
        let ahead = other.executed.union(&other.unapplied()).minus(&self.executed);
        ahead.minus(&ahead.without_origins(&[&self.origin]))
    }

    /// Whether the server is a replica of `source`, connected or not.
    pub fn follows(&self, source: &Self) -> bool {
        let is_source =
            |own: &ReplicationChannel| own.source_host == source.address || own.source_server_id == source.server_id;
        self.replica.as_ref().is_some_and(is_source)
    }

    /// Why commits wait for an acknowledgement that cannot arrive. On a replica, that blocks the applier.
    pub fn missing_acknowledgement(&self) -> Option<String> {
        self.missing_acknowledgement_with(self.semi_sync.replicas)
    }

    /// Whether commits would be blocked once `replica` stops receiving.
    pub fn blocks_without(&self, replica: &Self) -> bool {
        let is_connected = replica.replica.as_ref().is_some_and(|own| own.receiver == ReceiverState::Connected);
        let is_counted = is_connected && replica.semi_sync.acknowledges && replica.follows(self);
        self.missing_acknowledgement_with(self.semi_sync.replicas.saturating_sub(is_counted.into())).is_some()
    }

    fn missing_acknowledgement_with(&self, replicas: u32) -> Option<String> {
        let SemiSyncState { source, is_waiting, .. } = &self.semi_sync;
        let settings = source.as_ref().filter(|own| own.waits_without_replica && own.timeout_ms > TOLERABLE_WAIT_MS)?;
        (*is_waiting && replicas < settings.replica_count).then(|| match replicas {
            0 => "no semi-synchronous replica is connected".to_owned(),
            _ => format!("only {replicas} of {} semi-synchronous replicas are connected", settings.replica_count),
        })
    }

    /// Whether commits may be holding the binary log's lock while they wait.
    pub fn may_have_blocked_commits(&self) -> bool {
        self.missing_acknowledgement().is_some() || self.congestion.is_some()
    }

    /// Any other reason why a writable server cannot commit.
    pub fn commit_obstacle(&self) -> Option<String> {
        let lock = || self.has_global_lock.then(|| "a session holds a global read lock".to_owned());
        self.refusal.clone().or_else(lock).or_else(|| self.congestion.clone())
    }
}
