//! Chooses how the answers of a sample become a replication status.

use serde::Deserialize;
use serde_json::Value;

use super::{ReplicationStatus, STATUS_KEY, StatusExpressions, availability_group, postgresql};
use crate::{group::Sample, ids::HostName};

/// The replication technology that a sample describes.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplicationSource {
    PostgreSql,
    AvailabilityGroup,
    /// The action reports the status itself, under [`STATUS_KEY`].
    Reported {
        /// False for logical replication, where both sides always accept writes.
        identifies_primary: bool,
    },
    Expressions(Box<StatusExpressions>),
}

impl ReplicationSource {
    /// `None` if the sample says nothing about replication.
    pub fn of(sample: &Sample) -> Option<Self> {
        // The sampled database does not move with the group's role.
        if sample.primary.as_deref().is_some_and(|primary| primary.trim() == "false") {
            return None;
        }
        if let Some(expressions) = StatusExpressions::of(sample) {
            return Some(Self::Expressions(Box::new(expressions)));
        }
        Self::of_action(sample.question()?.0)
    }

    /// The source for an action whose answers need no expressions.
    pub fn of_action(action: &str) -> Option<Self> {
        match action {
            "pg.state" => Some(Self::PostgreSql),
            "mssql.ag.sample" => Some(Self::AvailabilityGroup),
            "slony.state" | "mssql.log_shipping.state" => Some(Self::Reported { identifies_primary: true }),
            "pg.logical.state" => Some(Self::Reported { identifies_primary: false }),
            _ => None,
        }
    }

    /// Whether two members with the primary role are a split brain.
    pub fn identifies_primary(&self) -> bool {
        !matches!(self, Self::Reported { identifies_primary: false })
    }

    /// Whether the reported lag keeps growing while the primary is down.
    pub(super) fn lag_is_age(&self) -> bool {
        matches!(self, Self::Reported { .. } | Self::Expressions(_))
    }

    /// The status in one answer of `host`. `primary` is the primary's last answer in that role, if `host` is another
    /// host. `None` if the answer has no status, as with an older agent.
    pub fn read(&self, host: &HostName, answer: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
        match self {
            Self::PostgreSql => postgresql::read(host, answer, primary),
            Self::AvailabilityGroup => availability_group::read(answer, primary),
            Self::Reported { .. } => ReplicationStatus::deserialize(answer.get(STATUS_KEY)?).ok(),
            Self::Expressions(expressions) => Some(expressions.read(answer)),
        }
    }

    /// Why commits on this primary wait for a standby that is not there.
    pub(super) fn blocked_commits(&self, answer: &Value) -> Option<String> {
        matches!(self, Self::PostgreSql).then(|| postgresql::blocked_commits(answer)).flatten()
    }

    /// Whether the server, running or not, has a history of its own that the primary does not share.
    pub(super) fn has_diverged(&self, answer: &Value, primary: &Value) -> bool {
        match self {
            Self::PostgreSql => postgresql::has_own_history(answer, primary),
            Self::AvailabilityGroup => availability_group::has_diverged(answer, primary),
            Self::Reported { .. } | Self::Expressions(_) => false,
        }
    }

    /// Why this primary could not serve as a standby after a switchover.
    pub(super) fn cannot_follow(&self, answer: &Value) -> Option<String> {
        matches!(self, Self::PostgreSql).then(|| postgresql::cannot_follow(answer)).flatten()
    }
}
