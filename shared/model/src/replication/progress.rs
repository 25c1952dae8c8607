//! What a series of samples shows and a single one cannot: since when a standby has been interrupted or behind.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ReplicationRole, ReplicationState, ReplicationStatus};
use crate::time::{Moment, Span};

/// The leader's notes on a sample. They are stored with it, because the leader is often lost together with the primary.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicationProgress {
    /// The host had the primary role.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub primary: bool,
    /// The standby has not been seen replicating since this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupted_since: Option<Moment>,
    /// When the primary had `awaited_positions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_since: Option<Moment>,
    /// Positions of the primary that the standby has not reached yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited_positions: BTreeMap<String, u64>,
    /// How long the standby has taken to reach the positions before these. Without it, the lag of a standby that is
    /// constantly behind would start from zero each time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_lag: Option<Span>,
}

impl ReplicationProgress {
    pub fn of_primary() -> Self {
        Self { primary: true, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The notes on a standby's next sample, which arrived at `now`. These notes are from `seen`. `primary` is the
    /// primary's last status and its time.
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
                // A standby that was down has no samples. It may lack everything that the primary wrote meanwhile.
                let unobserved = (!is_replicating).then(|| primary_seen.since(seen));
                Self {
                    primary: false,
                    interrupted_since,
                    behind_since: Some(primary_seen),
                    awaited_positions: primary.positions.clone(),
                    previous_lag: self.behind_since.map(|since| seen.since(since)).max(unobserved),
                }
            }
            _ => Self { interrupted_since, ..Self::default() },
        }
    }
}

impl ReplicationStatus {
    /// Whether this standby reports a lower position in any of these streams.
    pub fn is_behind(&self, positions: &BTreeMap<String, u64>) -> bool {
        positions.iter().any(|(stream, position)| self.positions.get(stream).is_some_and(|own| own < position))
    }
}
