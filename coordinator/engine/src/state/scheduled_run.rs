//! A run scheduled for a given time: a plan that an operator reviewed, or a drill.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{MemberName, RunbookName, SiteName},
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledRun {
    /// Log index of the entry that scheduled the run, which identifies it uniquely.
    pub number: u64,
    pub at: Moment,
    pub by: ChangeAuthor,
    pub runbook: RunbookName,
    pub to: Option<MemberName>,
    /// The runbook inputs as the operator typed them. The plan is rebuilt from them when the run is due to start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, String>,
    /// The plan that the operator reviewed. Unset for a drill.
    pub shown: Option<Arc<ExecutionPlan>>,
    pub drill: Option<DrillRun>,
    /// Why the run did not start. The entry remains until an operator cancels or replaces it.
    pub missed: Option<String>,
    /// Set if the run starts in one site move with the other scheduled runs that have its `number`. Since feature
    /// level 8.
    pub site_move: Option<ScheduledSiteMove>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledSiteMove {
    pub from: SiteName,
    pub to: SiteName,
}

impl ScheduledRun {
    /// Returns whether this is the first run of a failover drill, which moves the primary role to another member.
    pub fn is_drill_start(&self) -> bool {
        self.failback().is_some()
    }

    /// Returns the drill's failback. `None` unless this is the first run of a drill.
    pub fn failback(&self) -> Option<&DrillFailback> {
        self.drill.as_ref()?.back.as_ref()
    }

    /// Whether the run was scheduled by the group's drill policy and not by an operator.
    pub fn is_automatic(&self) -> bool {
        self.is_drill_start() && matches!(self.by.who, ChangeActor::Coordinator(_))
    }
}

/// Marks a run as part of a failover drill.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillRun {
    /// The failback run. Unset if this run is the failback.
    pub back: Option<DrillFailback>,
}

/// The run that moves the role back after a drill. It is scheduled when the first run has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillFailback {
    pub runbook: RunbookName,
    /// How long the primary role stays on the drill's target member before the failback.
    pub stay: TimeSpan,
}
