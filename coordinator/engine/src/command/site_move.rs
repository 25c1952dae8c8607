//! The parameters of the log commands for site moves.

use std::collections::BTreeMap;

use baton_model::{
    data_loss::DataLossAcceptance,
    digest::Digest,
    ids::{GroupName, MemberName, SiteName},
    plan::ExecutionPlan,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::state::DrillRun;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteMoveStart {
    pub from: SiteName,
    pub to: SiteName,
    pub forced: bool,
    /// Each run follows those of its dependencies.
    pub runs: Vec<SiteMoveRun>,
    /// The groups that cannot move, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_behind: BTreeMap<GroupName, String>,
    /// The number of the scheduled runs that this move starts. Since feature level 8.
    pub scheduled: Option<u64>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteMoveRun {
    pub plan: ExecutionPlan,
    pub digest: Digest,
    pub acceptance: Option<DataLossAcceptance>,
    /// The primary that the plan assumes for each of the group's dependencies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dependencies: BTreeMap<GroupName, MemberName>,
    /// Since feature level 8.
    pub drill: Option<DrillRun>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteMoveAction {
    Pause,
    Resume,
    Abort,
}

impl SiteMoveAction {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Abort => "abort",
        }
    }
}
