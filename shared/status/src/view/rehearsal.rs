//! The latest rehearsals and drills of a group.

use baton_model::{
    group::DrillSchedule,
    ids::{MemberName, RunId, RunbookName},
    outage::Outage,
    rehearsal::{RehearsalResult, RehearsalSchedule},
    time::Moment,
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverTestsView {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rehearsal_runbooks: Vec<RunbookName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal_schedule: Option<RehearsalSchedule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_rehearsal: Option<RunId>,
    /// The last rehearsal that passed or failed, of each runbook on each member. Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rehearsals: Vec<RehearsalView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill_schedule: Option<DrillSchedule>,
    /// The last run of a drill for each target. Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drills: Vec<LastDrillView>,
}

impl FailoverTestsView {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The last rehearsal of a runbook, on any member.
    pub fn last_rehearsal(&self, runbook: &RunbookName) -> Option<&RehearsalView> {
        self.rehearsals.iter().rfind(|rehearsal| rehearsal.runbook == *runbook)
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RehearsalView {
    pub run: RunId,
    pub runbook: RunbookName,
    pub member: MemberName,
    /// When the run ended.
    pub at: Moment,
    pub failure: Option<String>,
    /// When the last rehearsal of this runbook that passed on this member started.
    pub last_passed: Option<Moment>,
    pub result: RehearsalResult,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastDrillView {
    pub run: RunId,
    /// When the run ended.
    pub at: Moment,
    /// False if the run was aborted or rolled back, or a failed step was skipped.
    pub succeeded: bool,
    /// Absent if the run ended before it moved the role.
    pub moved_to: Option<MemberName>,
    pub outage: Option<Outage>,
}
