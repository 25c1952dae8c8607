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
pub struct ConfigDriftCheckDefinition {
    /// The host role whose hosts are compared.
    pub on: HostRole,
    /// The comparison interval, from 1m to 24h.
    #[serde(default = "every")]
    pub every: TimeSpan,
    /// The query to compare: a `sql.query` or `file.digest` action with its parameters. It must return name-value
    /// pairs.
    pub action: BTreeMap<String, Value>,
    /// Names in the query's result whose values may differ between hosts; `*` is a wildcard.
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

impl ConfigDriftCheckDefinition {
    /// Wraps this comparison's query in a [`HostSampleDefinition`], so that it can be sent to hosts like any other
    /// periodic status query.
    pub fn sample(&self) -> HostSampleDefinition {
        HostSampleDefinition::new(self.on.clone(), self.every, self.action.clone())
    }
}
