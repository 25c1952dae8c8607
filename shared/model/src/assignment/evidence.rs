//! The facts that decide how much a failed probe proves.

use serde::{Deserialize, Serialize};

use crate::is_default;
use crate::time::Moment;

/// The query that runs the probe of an [`AssignedComponent`](super::AssignedComponent) once. Returns a [`ProbeTrial`].
pub const PROBE_TRIAL: &str = "host.probe";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeEvidence {
    #[serde(skip_serializing_if = "is_default")]
    pub history: ProbeHistory,
    /// The last conclusive probe has failed, although the component may not count as failed yet.
    #[serde(skip_serializing_if = "is_default")]
    pub is_failing: bool,
    /// The probe checks the database server, which has committed although the probe fails.
    #[serde(skip_serializing_if = "is_default")]
    pub server_commits: bool,
}

/// The facts about a component that outlast a restart of the agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeHistory {
    /// The probe has not passed on this host since it was defined, so it may be wrong.
    #[serde(skip_serializing_if = "is_default")]
    pub never_passed: bool,
    /// The probe has passed on this standby, and no step has stopped anything here since.
    #[serde(skip_serializing_if = "is_default")]
    pub passed_as_standby: bool,
    /// Only a group file says that the component must not run here, and it has not been seen stopped since.
    #[serde(skip_serializing_if = "is_default")]
    pub predates_definition: bool,
    /// When the agent stopped the running component, although this host is still the primary.
    #[serde(skip_serializing_if = "is_default")]
    pub stopped_by_agent: Option<Moment>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeTrial {
    /// Whether the component runs. `None` if the probe is inconclusive.
    pub runs: Option<bool>,
    pub detail: String,
}
