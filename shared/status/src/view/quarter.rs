//! The quarterly report: each group's role transfers compared with its recovery objectives.

use baton_model::{
    group::RecoveryObjective,
    ids::{GroupName, RunId},
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The output of `baton report --quarter`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuarterlyReportView {
    pub quarter: String,
    pub groups: Vec<GroupQuarterlyStats>,
    /// The coordinator's time when this view was generated.
    pub now: Moment,
}

/// Statistics for a group's runs that finished in the quarter.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupQuarterlyStats {
    pub group: GroupName,
    pub objective: Option<RecoveryObjective>,
    pub runs: usize,
    /// The number of runs that did not succeed.
    pub failed: usize,
    /// The number of primary role transfers, including failovers.
    pub moves: usize,
    pub forced: usize,
    /// The number of role transfers that were drills.
    #[serde(default)]
    pub drills: usize,
    /// The longest downtime and the run that caused it.
    pub longest_outage: Option<LongestOutage>,
    /// The number of role transfers whose downtime was not measured.
    pub unmeasured: usize,
    /// The worst-case data loss of a single role transfer, measured in time. `None` if there was no transfer, or if the
    /// loss of any transfer is unknown.
    pub worst_loss: Option<TimeSpan>,
    /// When the next drill is due, if the objective sets a drill interval.
    pub drill_due: Option<Moment>,
    /// The run history was truncated, so the first runs of the quarter may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongestOutage {
    pub run: RunId,
    /// The upper bound of the downtime.
    pub lasted: TimeSpan,
    /// Whether the downtime met the objective; `None` if there is no objective or the result is inconclusive.
    pub kept: Option<bool>,
}
