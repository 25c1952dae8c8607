//! Repairs: conditions under which a coordinator starts a runbook that does not move the primary role.

use std::{collections::BTreeMap, fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ids::RunbookName, time::TimeSpan};

/// The variables that a repair's condition can read, each with its fields.
pub const REPAIR_VARIABLES: [(&str, &[&str]); 3] = [
    (
        "member",
        &[
            "name",
            "is_primary",
            "is_standby",
            "detached",
            "reachable",
            "responding",
            "failed",
            "failed_components",
            "replicating",
            "cascading",
            "host_vars",
            "possibly_diverged",
            "slots_need_sync",
        ],
    ),
    ("group", &["name", "primary", "primary_is_up", "limited", "standbys", "repairable_components"]),
    ("synchronous", &["needs_update"]),
];

/// The runbook input that receives the member for which a repair's condition holds.
pub const REPAIR_MEMBER_INPUT: &str = "member";

/// A condition, and the runbook that a coordinator starts when it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Repair")]
pub struct RepairDefinition {
    /// A CEL expression over `member`, `group` and `synchronous`. It is evaluated for each member.
    pub when: String,
    /// How long the condition must hold. Default: 5s.
    #[serde(default = "five_seconds", rename = "for")]
    pub holds_for: TimeSpan,
    /// The runbook to start. Default: the runbook with the repair's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook: Option<RunbookName>,
    /// Inputs for the runbook. An input named `member` receives the member for which the condition holds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, String>,
    /// How often the repair may start for one member, such as `10/1h`, or `none`. Default: `3/1h`.
    #[serde(default)]
    #[schemars(with = "String")]
    pub rate_limit: RepairRateLimit,
    /// A repair cancels a running repair with a lower priority. Default: 0.
    #[serde(default)]
    #[schemars(range(min = 0, max = 1000))]
    pub priority: u32,
}

fn five_seconds() -> TimeSpan {
    TimeSpan::from_secs(5)
}

/// The largest count in a rate limit. The replicated state stores one start time for each.
const RATE_LIMIT_COUNT_MAX: usize = 100;

/// How often a repair may start for one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RepairRateLimit {
    Unlimited,
    AtMost { count: usize, per: TimeSpan },
}

impl Default for RepairRateLimit {
    fn default() -> Self {
        Self::AtMost { count: 3, per: TimeSpan::from_secs(3600) }
    }
}

impl FromStr for RepairRateLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self::Unlimited);
        }
        let limit = text.split_once('/').and_then(|(count, per)| {
            let count = count.parse().ok().filter(|count| (1..=RATE_LIMIT_COUNT_MAX).contains(count))?;
            Some(Self::AtMost { count, per: per.parse().ok().filter(|per: &TimeSpan| per.0 > 0)? })
        });
        limit.ok_or_else(|| {
            format!(
                "invalid rate limit {text:?}: expected none, or 1 to {RATE_LIMIT_COUNT_MAX} per duration, as in 3/1h"
            )
        })
    }
}

impl fmt::Display for RepairRateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlimited => f.write_str("none"),
            Self::AtMost { count, per } => write!(f, "{count}/{per}"),
        }
    }
}

impl TryFrom<String> for RepairRateLimit {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<RepairRateLimit> for String {
    fn from(limit: RepairRateLimit) -> String {
        limit.to_string()
    }
}
