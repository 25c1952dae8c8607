//! Selects how the result of a monitoring query is converted to a replication status, depending on the replication
//! technology.

use serde::Deserialize;
use serde_json::Value;

use super::{ReplicationStatus, ReplicationStatusExpressions, STATUS_KEY, availability_group, postgresql};
use crate::{group::HostSampleDefinition, ids::HostName};

/// The replication technology that a status query reports on. It determines how the query's result is interpreted.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplicationStatusSource {
    PostgreSql,
    AvailabilityGroup,
    /// The action reports the status itself, under [`STATUS_KEY`].
    Reported {
        /// Whether the reported role shows which server is primary. False for logical replication, where publisher and
        /// subscriber both accept writes.
        identifies_primary: bool,
    },
    Expressions(Box<ReplicationStatusExpressions>),
}

impl ReplicationStatusSource {
    /// Returns how to interpret the result of this `samples` entry, or `None` if the entry does not report replication
    /// status.
    pub fn of(sample: &HostSampleDefinition) -> Option<Self> {
        // `primary: false` declares that the queried database does not fail over with the group, so Baton does not
        // assess its replication.
        if sample.primary.as_deref().is_some_and(|primary| primary.trim() == "false") {
            return None;
        }
        if let Some(expressions) = ReplicationStatusExpressions::of(sample) {
            return Some(Self::Expressions(Box::new(expressions)));
        }
        Self::of_action(sample.action_and_params()?.0)
    }

    /// Returns the replication source for a built-in action whose result Baton can interpret without user-defined
    /// expressions.
    pub fn of_action(action: &str) -> Option<Self> {
        match action {
            "pg.state" | "replica.status" => Some(Self::PostgreSql),
            "mssql.ag.sample" => Some(Self::AvailabilityGroup),
            "slony.state" | "mssql.log_shipping.state" => Some(Self::Reported { identifies_primary: true }),
            "pg.logical.state" => Some(Self::Reported { identifies_primary: false }),
            _ => None,
        }
    }

    /// Whether this replication technology allows only one primary, so that two members reporting that role indicate a
    /// split brain.
    pub fn identifies_primary(&self) -> bool {
        !matches!(self, Self::Reported { identifies_primary: false })
    }

    /// Whether the reported lag keeps growing while the primary is down.
    pub(super) fn lag_is_age(&self) -> bool {
        matches!(self, Self::Reported { .. } | Self::Expressions(_))
    }

    /// Parses the replication status from `data`, the result of a status query on `host`. For a standby, `primary` is
    /// the primary's last result in which it still had the primary role. Returns `None` if the result contains no
    /// status, as happens with an older agent.
    pub fn read(&self, host: &HostName, data: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
        match self {
            Self::PostgreSql => postgresql::parse_status(host, data, primary),
            Self::AvailabilityGroup => availability_group::parse_status(data, primary),
            Self::Reported { .. } => ReplicationStatus::deserialize(data.get(STATUS_KEY)?).ok(),
            Self::Expressions(expressions) => Some(expressions.read(data)),
        }
    }

    /// If commits on this primary are blocked by a missing synchronous standby, returns the explanation.
    pub(super) fn blocked_commits(&self, data: &Value) -> Option<String> {
        matches!(self, Self::PostgreSql).then(|| postgresql::blocked_commits(data)).flatten()
    }

    /// If a standby keeps this primary from truncating its transaction log, returns the explanation.
    pub(super) fn blocked_log_truncation(&self, data: &Value) -> Option<String> {
        matches!(self, Self::AvailabilityGroup).then(|| availability_group::blocked_log_truncation(data)).flatten()
    }

    /// Whether the server, running or not, has diverged from the primary.
    pub(super) fn has_diverged(&self, data: &Value, primary: &Value) -> bool {
        match self {
            Self::PostgreSql => postgresql::has_diverged(data, primary),
            Self::AvailabilityGroup => availability_group::has_diverged(data, primary),
            Self::Reported { .. } | Self::Expressions(_) => false,
        }
    }

    /// Why this primary could not serve as a standby after a switchover.
    pub(super) fn cannot_follow(&self, data: &Value) -> Option<String> {
        matches!(self, Self::PostgreSql).then(|| postgresql::cannot_follow(data)).flatten()
    }
}
