//! The author of a state change: who made it, when and why.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ids::HostName, time::Moment};

/// Who requested a change: an identity from a verified certificate, or Baton itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "kind", content = "name")]
pub enum ChangeActor {
    Operator(String),
    Agent(HostName),
    /// The Raft leader itself, for changes that it makes because of a timeout or a host's reachability.
    Coordinator(String),
}

impl fmt::Display for ChangeActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeActor::Operator(name) => f.pad(name),
            ChangeActor::Agent(host) => f.pad(&format!("agent {host}")),
            ChangeActor::Coordinator(name) => f.pad(&format!("coordinator {name}")),
        }
    }
}

/// The author of one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeAuthor {
    pub who: ChangeActor,
    pub when: Moment,
    /// The reason. Empty if none is needed, as for an agent's report.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}
