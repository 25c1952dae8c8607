//! How often Baton checks whether the group's runbooks could run.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Group;
use crate::time::TimeSpan;

/// The default interval between runbook readiness checks.
const DEFAULT_INTERVAL: TimeSpan = TimeSpan::from_secs(15 * 60);
/// The minimum interval between runbook readiness checks, to limit the load on hosts.
pub const READINESS_INTERVAL_MIN: TimeSpan = TimeSpan::from_secs(5 * 60);
pub const READINESS_INTERVAL_MAX: TimeSpan = TimeSpan::from_secs(24 * 3600);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Looks")]
pub struct RunbookReadinessCheckSchedule {
    /// The check interval, from 5m to 24h.
    #[serde(default = "every")]
    pub every: TimeSpan,
    /// Set to `off` to disable readiness checks.
    #[serde(default)]
    pub mode: RunbookReadinessCheckMode,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "LookMode")]
pub enum RunbookReadinessCheckMode {
    #[default]
    On,
    Off,
}

fn every() -> TimeSpan {
    DEFAULT_INTERVAL
}

impl Group {
    /// The interval between runbook readiness checks, or `None` if they are disabled.
    pub fn readiness_interval(&self) -> Option<TimeSpan> {
        match &self.ready {
            None => Some(DEFAULT_INTERVAL),
            Some(ready) => (ready.mode == RunbookReadinessCheckMode::On).then_some(ready.every),
        }
    }
}
