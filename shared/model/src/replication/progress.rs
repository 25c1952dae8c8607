//! Tracks how long a standby has been disconnected or lagging, across successive replication status queries.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ReplicationRole, ReplicationState, ReplicationStatus};
use crate::time::{Moment, TimeSpan};

/// How long a standby has been disconnected or lagging. The Raft leader derives this from successive replication
/// samples. It is stored in the Raft log with the sample, because the leader often fails together with the primary, and
/// the next leader needs it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicationProgress {
    /// Whether the host was the primary when it was sampled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub primary: bool,
    /// The standby has not been seen replicating since this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupted_since: Option<Moment>,
    /// The time at which the primary reported `awaited_positions`. The standby has been behind since then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_since: Option<Moment>,
    /// Positions of the primary that the standby has not reached yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited_positions: BTreeMap<String, u64>,
    /// How long the standby took to reach the previous `awaited_positions`. Whenever the standby reaches those
    /// positions, they are replaced with the primary's newer ones, and the lag timer restarts. This value keeps the
    /// reported lag from dropping to zero at that point, although the standby is still behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_lag: Option<TimeSpan>,
    /// Since this time, the standby's objects have differed from the primary's, although schema changes replicate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differs_since: Option<Moment>,
}

impl ReplicationProgress {
    pub fn of_primary() -> Self {
        Self { primary: true, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the progress updated with a new status of the standby. `standby` is that status, which arrived at `now`.
    /// `seen` is the time of the standby's previous sample. `primary` is the primary's last known status and its time.
    pub fn advance(
        &self,
        seen: Moment,
        standby: &ReplicationStatus,
        primary: Option<(&ReplicationStatus, Moment)>,
        now: Moment,
    ) -> Self {
        let is_replicating = standby.role == ReplicationRole::Standby && standby.state == ReplicationState::Replicating;
        let interrupted_since = (!is_replicating).then(|| self.interrupted_since.unwrap_or(now));
        match primary {
            _ if standby.is_behind(&self.awaited_positions) => Self { interrupted_since, ..self.clone() },
            Some((primary, primary_seen)) if standby.is_behind(&primary.positions) => {
                // If the standby is not replicating, it may have been down and unable to report. Assume that it lacks
                // everything that the primary wrote since the standby's previous report.
                let unobserved = (!is_replicating).then(|| primary_seen.since(seen));
                Self {
                    interrupted_since,
                    behind_since: Some(primary_seen),
                    awaited_positions: primary.positions.clone(),
                    previous_lag: self.behind_since.map(|since| seen.since(since)).max(unobserved),
                    ..Self::default()
                }
            }
            _ => Self { interrupted_since, ..Self::default() },
        }
    }
}

impl ReplicationStatus {
    /// Whether this standby's replication position is lower than the given position for any replication stream.
    pub fn is_behind(&self, positions: &BTreeMap<String, u64>) -> bool {
        positions.iter().any(|(stream, position)| self.positions.get(stream).is_some_and(|own| own < position))
    }
}
