//! What a group's hosts are compared by, so that the host that takes over is like the one that served.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Sample;
use crate::{ids::HostRole, time::Span};

/// A question that hosts of one role should answer alike.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Likeness {
    /// The host role whose hosts are compared.
    pub on: HostRole,
    /// How often: 1m to 24h.
    #[serde(default = "every")]
    pub every: Span,
    /// `sql.query` or `file.digest`, with its parameters: it finds names, and what belongs to each.
    pub action: BTreeMap<String, Value>,
    /// Names that may differ; `*` stands for any part of one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// `tell`: a difference is shown, but nobody has to act.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<Only>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Only {
    Tell,
}

fn every() -> Span {
    Span::from_secs(3600)
}

impl Likeness {
    /// The question alone.
    pub fn sample(&self) -> Sample {
        Sample::new(self.on.clone(), self.every, self.action.clone())
    }
}
