//! The settings that let an agent keep a healthy primary running.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ids::ComponentName, replication::CommitQuorum, time::TimeSpan};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SupervisionSettings {
    /// Set if the role can move as soon as the standbys fence the primary.
    pub standby_fence: Option<StandbyFence>,
    pub suspension: LeaseSuspension,
    /// The components whose probes only check the database server. A commit contradicts their failure.
    pub server_probes: BTreeSet<ComponentName>,
    /// The components that this host has only because its member is detached or lost.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced_only: BTreeSet<ComponentName>,
    /// No run has moved the role away from this host, so a component that already runs here is not an old primary.
    pub was_never_primary: bool,
    /// The coordinators know that this host is under emergency control.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub is_emergency_recorded: bool,
    /// The primary's host is lost, or its server is down in a paused group. This standby may be the last server.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub is_primary_lost: bool,
    /// The primary is lost, and this member was its standby, neither detached nor lost.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub followed_lost_primary: bool,
    /// This member is out of service for maintenance.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub is_drained: bool,
    /// This host's part of the `start` runbook, for emergency control. Empty if the agent can reverse every stop action.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub start_steps: Vec<LocalStep>,
}

/// A step that a host can perform without a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalStep {
    pub name: String,
    pub action: String,
    pub params: serde_json::Value,
    pub timeout: TimeSpan,
    /// Set for a precheck that refuses the run.
    pub remedy: Option<String>,
}

/// How a primary confirms its role while no coordinator does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyFence {
    /// How long a confirmation is valid.
    pub unreachable_after: TimeSpan,
    /// The synchronous standbys that a failover would rely on. Set only on the primary.
    pub quorum: CommitQuorum,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseSuspension {
    /// The group has no lease, or the coordinators are too old.
    #[default]
    Unavailable,
    Available,
    /// The coordinators no longer count an expired lease as fencing, so the agent does not enforce it.
    Granted,
}
