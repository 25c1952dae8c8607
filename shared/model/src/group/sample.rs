//! Samples: queries run regularly on a group's hosts, so that the last results are available after a host fails.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    action::ActionSpec,
    database::{Database, SampledDatabase},
    ids::HostRole,
    time::TimeSpan,
};

/// Maximum number of hosts that a group's periodic status queries (`samples`) may poll, to keep the replicated state
/// small. A host counts once for each query that runs on it.
pub const SAMPLED_HOSTS_MAX: usize = 64;
/// A host's sample that is larger than this, as JSON, loses its details. Below feature level 10, it is not stored.
pub const SAMPLE_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a stored sample. The vital state of some databases grows with their number.
pub const STORED_SAMPLE_BYTES_MAX: usize = 256 * 1024;

/// A query run regularly on the hosts of one role.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Sample")]
pub struct HostSampleDefinition {
    /// The host role, such as `database`. The query runs on the hosts that have this role.
    pub on: HostRole,
    /// The sampling interval, from 1s to 1h.
    #[serde(default = "every")]
    pub every: TimeSpan,
    /// A single read-only action with its parameters.
    pub action: BTreeMap<String, Value>,
    /// An expression over the action's result that is true if the host is primary. It is not needed for the built-in
    /// replication status actions.
    pub primary: Option<String>,
    /// An expression over the action's result on a standby. It must be true while the standby applies the changes that
    /// it receives, and must stay true if only the primary is down. Setting it makes Baton use this sample to monitor
    /// replication.
    pub healthy: Option<String>,
    /// An expression over a standby's result: true while it receives changes from the primary.
    pub connected: Option<String>,
    /// An expression over a standby's result: the message shown while it is unhealthy or disconnected.
    pub reason: Option<String>,
    /// An expression over a standby's result: its replication lag in seconds, or null.
    pub lag: Option<String>,
    /// An expression over the action's result that returns the replication position as an integer. This is how far a
    /// primary has written, or how far a standby has applied.
    pub position: Option<String>,
    /// An expression over the result that lists the names of replicated objects, such as tables. A standby must have
    /// every object that the primary lists.
    pub objects: Option<String>,
    /// The replication lag above which a standby is not ready. Default: the server's own threshold, or 30s.
    pub max_lag: Option<TimeSpan>,
}

fn every() -> TimeSpan {
    TimeSpan::from_secs(10)
}

impl HostSampleDefinition {
    /// Defines a sample that only collects the action's result, without any expressions that interpret it.
    pub fn new(on: HostRole, every: TimeSpan, action: BTreeMap<String, Value>) -> Self {
        let (primary, healthy, connected, reason, lag, position, objects, max_lag) = Default::default();
        Self { on, every, action, primary, healthy, connected, reason, lag, position, objects, max_lag }
    }

    /// The action's name and unresolved parameters. Strings may use templates over `group`, `host` and `vars`.
    pub fn action_and_params(&self) -> Option<(&str, &Value)> {
        self.action.iter().next().map(|(name, params)| (name.as_str(), params))
    }

    /// Returns the CEL expression that tells from the query's result whether the host is primary. `None` if this sample
    /// has no such expression.
    pub fn primary_expression(&self) -> Option<&str> {
        self.primary.as_deref().or_else(|| self.built_in_database()?.rules().primary_expression)
    }

    /// Whether the results show which host is primary.
    pub fn identifies_primary(&self) -> bool {
        self.primary_expression().is_some()
            || SampledDatabase::of(self).is_some_and(|database| database.rules().identifies_primary)
    }

    /// The database that reads the action's result without expressions.
    pub fn built_in_database(&self) -> Option<&'static dyn Database> {
        ActionSpec::of(self.action_and_params()?.0).database
    }
}
