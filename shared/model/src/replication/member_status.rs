//! A member's replication status, and whether it is ready for promotion.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{ReplicationRole, ReplicationState, ReplicationStatus};
use crate::{
    database::UnprotectedCommits,
    ids::{HostName, SampleName},
    time::Moment,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyPromotionReadiness {
    Ready,
    Lagging,
    NotReady,
    Unknown,
}

impl StandbyPromotionReadiness {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Lagging => "lagging",
            Self::NotReady => "not ready",
            Self::Unknown => "unknown",
        }
    }
}

/// Why a standby is not ready, ordered from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyProblem {
    /// The standby's replication state is unknown: it has not been sampled yet, its agent is too old, or a policy
    /// forbids the query.
    NotSampled,
    /// The standby disconnected after the primary's last response. The cause may be that the primary failed.
    Disconnected,
    Lagging,
    /// Replication stopped while the primary was still up, so the standby lacks later writes.
    Stale,
    NoAnswer,
    MissingObjects,
    /// The standby is configured to replay changes with a delay.
    Delayed,
    Paused,
    /// The standby cannot replicate, or could not serve after its promotion.
    Broken,
    /// The standby accepts writes.
    Writable,
    Down,
}

impl MemberReplicationStatus {
    /// Whether the standby replicates well, but would serve worse than the primary. It is still better than an outage.
    pub fn would_serve_worse(&self) -> bool {
        self.problem.is_none() && self.assessment == Some(StandbyPromotionReadiness::NotReady)
    }
}

impl StandbyProblem {
    pub fn assessment(self) -> StandbyPromotionReadiness {
        match self {
            Self::NotSampled | Self::NoAnswer => StandbyPromotionReadiness::Unknown,
            Self::Lagging => StandbyPromotionReadiness::Lagging,
            Self::Disconnected
            | Self::Stale
            | Self::MissingObjects
            | Self::Delayed
            | Self::Paused
            | Self::Broken
            | Self::Writable
            | Self::Down => StandbyPromotionReadiness::NotReady,
        }
    }
}

/// The replication status of one group member. If the member has several monitored hosts, this is the status of the
/// least healthy one.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReplicationStatus {
    pub sample: SampleName,
    pub host: HostName,
    /// When the host last responded.
    pub seen: Option<Moment>,
    /// The status reported by the host. If a standby is not ready for promotion, its `reason` field says why.
    #[serde(flatten)]
    pub status: ReplicationStatus,
    /// Whether the standby is ready for promotion. `None` for the primary.
    pub assessment: Option<StandbyPromotionReadiness>,
    /// Set on the primary only if its sample fails.
    pub problem: Option<StandbyProblem>,
    /// Whether this member, although not the primary, accepts writes or has writes that the primary never had.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_writes: bool,
    /// Whether a rejoin would not solve this standby's problem. Its `reason` then includes the remedy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_manual_repair: bool,
    /// Set on the primary if its commits are blocked by a missing synchronous standby. Holds the explanation.
    pub blocked_commits: Option<String>,
    /// Set on the primary if it responds but cannot commit for another reason. Holds the explanation.
    pub cannot_commit: Option<String>,
    /// Set on the primary if a setting lets it acknowledge commits that a failover can lose.
    pub unprotected_commits: Option<UnprotectedCommits>,
    /// Set on the primary if it has stopped waiting for its synchronous standbys by itself. Holds the explanation.
    pub asynchronous_fallback: Option<String>,
    /// Set on the primary if it could not become a standby after a switchover. Holds the explanation.
    pub cannot_follow: Option<String>,
    /// Set on the primary if a standby keeps it from truncating its transaction log. Holds the explanation.
    pub blocked_log_truncation: Option<String>,
    /// Set on the primary if its log does not reach the archive. Holds the explanation.
    pub archive_failure: Option<String>,
    /// On the primary, the standby names under which more than one server replicates.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_standby_names: BTreeSet<String>,
}

impl MemberReplicationStatus {
    /// Whether samples of both servers, taken after `since`, show that this standby replicates. It may lag.
    pub fn replicates_from(&self, primary: &Self, since: Moment) -> bool {
        // Without a running primary, a disconnection does not count as a problem.
        let is_primary_up = primary.problem.is_none() && primary.status.role == ReplicationRole::Primary;
        is_primary_up
            && self.seen.min(primary.seen) > Some(since)
            && self.status.state == ReplicationState::Replicating
            && matches!(self.problem, None | Some(StandbyProblem::Lagging))
    }
}
