//! The summary of a run that is kept after its details are deleted. It is sufficient for a yearly report on role
//! changes, downtime and data loss.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::{
    data_loss::DataLossAcceptance,
    ids::{MemberName, RunbookName},
    outage::Outage,
    plan::RunbookKind,
    runbook::ADOPT,
    time::{Moment, TimeSpan},
};

/// The summary of a finished run, about 250 bytes.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedRunSummary {
    /// The run's number in its group.
    pub number: u64,
    pub runbook: RunbookName,
    pub kind: RunbookKind,
    pub started: Moment,
    pub ended: Moment,
    pub end: RunResult,
    /// The run was a drill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// The drill went on after a step had failed. Since feature level 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped_failure: bool,
    /// The member that became primary; absent if the role did not move.
    pub moved_to: Option<MemberName>,
    /// The downtime; absent if it was not measured.
    pub outage: Option<Outage>,
    /// The maximum time span of commits that the run lost. `None` if it is unknown.
    pub loss: Option<TimeSpan>,
}

impl FinishedRunSummary {
    /// Whether the run successfully moved the primary role. A `baton adopt` run does not count, because it only records
    /// a move made outside Baton.
    pub fn is_successful_transfer(&self) -> bool {
        self.moved_to.is_some() && self.end == RunResult::Succeeded && self.runbook.as_str() != ADOPT
    }
}

/// How a run finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunResult {
    Succeeded,
    Aborted,
    RolledBack,
}

/// The number of runs of a runbook, by result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RunResultCounts {
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub succeeded: u64,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub aborted: u64,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub rolled_back: u64,
}

impl RunResultCounts {
    pub fn count(&mut self, end: RunResult) {
        let number = match end {
            RunResult::Succeeded => &mut self.succeeded,
            RunResult::Aborted => &mut self.aborted,
            RunResult::RolledBack => &mut self.rolled_back,
        };
        *number += 1;
    }
}

/// Returns the maximum time span of commits that a run lost by moving the primary role, or `None` if that is unknown.
pub fn loss(kind: RunbookKind, verifies_no_loss: bool, accepted: Option<&DataLossAcceptance>) -> Option<TimeSpan> {
    match (kind, accepted) {
        _ if verifies_no_loss => Some(TimeSpan(0)),
        // Planned and maintenance runs cannot contain an action that loses data.
        (RunbookKind::Planned | RunbookKind::Maintenance, _) => Some(TimeSpan(0)),
        (RunbookKind::Forced, accepted) => accepted?.bill.max_loss(),
    }
}
