//! Comparisons between a group's hosts, which check that a standby is configured like the primary.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::HostSampleDefinition;
use crate::{ids::HostRole, time::TimeSpan};

/// A query that should return the same result on all hosts of a role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Likeness")]
pub struct HostComparison {
    /// The host role whose hosts are compared.
    pub on: HostRole,
    /// The comparison interval, from 1m to 24h.
    #[serde(default = "every")]
    pub every: TimeSpan,
    /// A `sql.query` or `file.digest` action with its parameters. It returns names and a value for each.
    pub action: BTreeMap<String, Value>,
    /// Names that may differ; `*` is a wildcard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// Set to `tell` to show differences without raising an alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<DriftReportingMode>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Only")]
pub enum DriftReportingMode {
    Tell,
}

fn every() -> TimeSpan {
    TimeSpan::from_secs(3600)
}

impl HostComparison {
    /// Converts this comparison into a sample definition (a periodic status query), so that its query is sent to hosts
    /// in the same way.
    pub fn sample(&self) -> HostSampleDefinition {
        HostSampleDefinition::new(self.on.clone(), self.every, self.action.clone())
    }
}
