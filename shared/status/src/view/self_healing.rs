//! The status of a group's synchronous standby set and of its repairs.

use std::collections::BTreeMap;

use baton_model::{
    group::{FencingMode, RepairRateLimit},
    ids::{HostName, MemberName, RunId, RunbookName},
    time::Moment,
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// After this many failures in a row, a repair is not expected to succeed without an operator.
const PERSISTENT_FAILURES: usize = 3;

/// The recorded replication state of a group with a `replication` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReplicationView {
    /// How many of `standbys` confirm each commit. With 0, replication is asynchronous.
    pub required_acks: u8,
    /// The synchronous standby set.
    pub standbys: Vec<HostName>,
    /// The members of the set that have restarted since they joined it. They cannot help to prove a failover.
    #[serde(default)]
    pub restarted: Vec<HostName>,
    /// The value of `required_acks` when every member that is not lost is healthy.
    pub configured_acks: u8,
    /// Whether a change of the set is unconfirmed. The set then holds for both the old and the new setting.
    pub changing: bool,
    /// Whether an operator has turned synchronous replication off.
    pub disabled: bool,
    /// Whether the primary was restarted on an old copy of its data.
    #[serde(default)]
    pub primary_outdated: bool,
    /// The synchronous standbys that are not at the site that `replication.synchronous.site` asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub at_wrong_site: Vec<HostName>,
    pub fencing: FencingMode,
    pub failsafe_mode: bool,
    /// Members that may have commits that the primary lacks.
    pub possibly_diverged: Vec<MemberName>,
    /// Members whose data was kept, because nothing proves that the primary has all of their acknowledged commits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged: Vec<MemberName>,
    /// The logical slots whose consumers may have changes that a failover has lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumers_ahead: Vec<String>,
}

impl GroupReplicationView {
    /// Whether the primary requires more confirmations than there are synchronous standbys.
    pub fn blocks_commits(&self) -> bool {
        usize::from(self.required_acks) > self.standbys.len()
    }

    /// Describes the synchronous standby set, for example `any 1 of pg2, pg3`.
    pub fn describe_set(&self) -> String {
        let standbys = self.standbys.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ");
        let set = match self.required_acks {
            0 if self.disabled => "off (turned off by an operator)".to_owned(),
            0 => "off".to_owned(),
            required if standbys.is_empty() => format!("{required} required, but no standby is available"),
            required if self.blocks_commits() => format!("{required} required, but only {standbys} available"),
            required => format!("any {required} of {standbys}"),
        };
        if self.changing { format!("{set} (changing)") } else { set }
    }
}

/// A repair that is enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairView {
    pub name: RunbookName,
    pub runbook: RunbookName,
    pub rate_limit: RepairRateLimit,
    /// Whether the runbook rejoins a detached member.
    pub rejoins: bool,
    /// Whether the runbook re-arms automatic failover.
    pub rearms: bool,
    /// The members for which the repair has failed recently, or has exhausted its rate limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attempts: BTreeMap<MemberName, RepairAttemptsView>,
}

/// The recent attempts of one repair for one member.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairAttemptsView {
    /// The number of recent failures in a row.
    pub failures: usize,
    /// When the rate limit allows another start, if it does not now.
    pub exhausted_until: Option<Moment>,
    /// The run of the last of these failures, unless it has been pruned.
    pub failed_run: Option<RunId>,
    /// Why that run failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl RepairAttemptsView {
    pub fn needs_operator(&self) -> bool {
        self.exhausted_until.is_some() || self.failures >= PERSISTENT_FAILURES
    }
}
