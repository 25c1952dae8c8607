//! The steps that a run skipped on an unreachable host, kept until the runbook `catch-up` performs them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    ids::{MemberName, RunId},
    time::{Moment, Span},
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedWork {
    pub run: RunId,
    pub since: Moment,
    /// The run transferred the role.
    pub transferred: bool,
    /// `None` for a host of a shared role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberName>,
    /// In order. Tasks that the host did after the first skipped one are included, so that a stop is followed by its start.
    pub tasks: Vec<SkippedTask>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedTask {
    /// The name of its step.
    pub name: String,
    pub action: String,
    /// Resolved, except for secrets.
    pub params: Value,
    pub timeout: Span,
    /// Its step had `on_failure: continue`.
    pub may_fail: bool,
    /// Its step had `overwrites_data`. `saved_to` is not kept, because that copy may be outdated when the host is back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrites_data: bool,
}
