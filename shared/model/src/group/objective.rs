//! A group's recovery objectives: maximum downtime (RTO), maximum data loss (RPO) and drill frequency.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::{
    ids::ComponentName,
    time::{DayCount, TimeSpan},
};

/// Recovery objectives. Reports compare each role change with them.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Objective")]
pub struct RecoveryObjective {
    /// The component whose health means that the service is up. Its probes measure downtime.
    pub served_by: ComponentName,
    /// Maximum downtime during a role change (RTO).
    pub back_within: Option<TimeSpan>,
    /// Maximum time span of commits lost in a forced failover (RPO).
    pub lose_at_most: Option<TimeSpan>,
    /// Maximum time between role changes, counting drills and real failovers, e.g. 90d.
    pub drill_every: Option<DayCount>,
}
