//! Samples: what a group's hosts are asked regularly, so that the answers are known when they can no longer be asked.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ids::HostRole, replication::ReplicationSource, time::Span};

/// The most hosts that a group's samples may ask, so that the replicated state stays small. A host counts once for each sample.
pub const SAMPLED_MAX: usize = 64;
/// The longest answer of one host, as JSON.
pub const SAMPLE_BYTES_MAX: usize = 16 * 1024;

/// A question to the hosts of one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Sample {
    /// The host role whose agents are asked.
    pub on: HostRole,
    /// How often: 1s to 1h.
    #[serde(default = "every")]
    pub every: Span,
    /// One action that changes nothing, with its parameters.
    pub action: BTreeMap<String, Value>,
    /// An expression over the answer: true where the host holds the primary role. Built-in replication samples need none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// An expression over a standby's answer: true while it applies the changes that it receives. It makes this a
    /// replication sample, and must stay true when only the primary is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<String>,
    /// An expression over a standby's answer: true while it receives changes from the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected: Option<String>,
    /// An expression over a standby's answer: the text that is shown while it is not healthy or not connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// An expression over a standby's answer: its replication lag in seconds, or null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<String>,
    /// An expression over the answer: the position that a primary has written or a standby has applied, as an integer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// An expression over the answer: a list of names. A standby must have all of the primary's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<String>,
    /// The replication lag above which a standby is not ready. Default: the server's own threshold, or 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_lag: Option<Span>,
}

fn every() -> Span {
    Span::from_secs(10)
}

/// The action whose answers describe an availability group.
const GROUP: &str = "mssql.ag.sample";
/// True for a secondary whose copies all follow. It knows only its own copies.
const FOLLOWS: &str = "role == 'SECONDARY' && size(databases) > 0 && databases.all(copy, copy.is_suspended == false \
                       && copy.synchronization_state in ['SYNCHRONIZED', 'SYNCHRONIZING'])";

impl Sample {
    /// A sample that only collects the action's result.
    pub fn new(on: HostRole, every: Span, action: BTreeMap<String, Value>) -> Self {
        let (primary, healthy, connected, reason, lag, position, objects, max_lag) = Default::default();
        Self { on, every, action, primary, healthy, connected, reason, lag, position, objects, max_lag }
    }

    /// The action and its parameters as written, strings templated over `group`, `host` and `vars`.
    pub fn question(&self) -> Option<(&str, &Value)> {
        self.action.iter().next().map(|(name, params)| (name.as_str(), params))
    }

    /// The expression over an answer that is true if the host holds the primary role; none if answers do not show it.
    pub fn role(&self) -> Option<&str> {
        self.primary.as_deref().or_else(|| self.tells_group().then_some("role == 'PRIMARY'"))
    }

    /// Whether the answers show which host is primary.
    pub fn identifies_primary(&self) -> bool {
        self.role().is_some() || ReplicationSource::of(self).is_some_and(|source| source.identifies_primary())
    }

    /// The expression that is true if the host follows the primary with every copy; none if answers do not show it.
    pub fn follows(&self) -> Option<&'static str> {
        self.tells_group().then_some(FOLLOWS)
    }

    fn tells_group(&self) -> bool {
        self.question().is_some_and(|(action, _)| action == GROUP)
    }

    /// An answer older than this means that something is wrong.
    pub fn stale_after(&self) -> Span {
        Span(self.every.0.saturating_mul(3))
    }
}
