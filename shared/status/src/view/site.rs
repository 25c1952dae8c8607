//! The documents of a site move: its preview and its progress.

use std::collections::{BTreeMap, BTreeSet};

use baton_encoding::{count, join_truncated};
use baton_model::{
    author::ChangeAuthor,
    ids::{GroupName, MemberName, RunId, RunbookName, SiteMoveId, SiteName},
    outage::Outage,
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{GroupPhases, PlanView, RunPhaseView, RunSummary};

const LISTED_NAMES_MAX: usize = 4;

/// The kind of a site move, which is also the name of its command and its default runbook.
pub fn site_move_kind(forced: bool) -> &'static str {
    if forced { "failover" } else { "switchover" }
}

/// The output of `baton plan --from SITE --to SITE`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SitePlanView {
    pub from: SiteName,
    pub to: SiteName,
    pub forced: bool,
    /// The groups that would move, sorted by `order`.
    pub groups: Vec<SitePlanGroupView>,
    /// The groups that cannot move. They prevent a switchover, and a failover leaves them behind.
    pub blocked: BTreeMap<GroupName, Fault>,
    /// The groups at the site that are not part of this move, each with the reason.
    pub excluded: BTreeMap<GroupName, String>,
    /// Earlier moves from this site that have not finished.
    pub unfinished: Vec<SiteMoveId>,
    pub warnings: Vec<String>,
    /// When the move would start, if it is to be scheduled.
    pub at: Option<Moment>,
    /// Set for a drill: the time until the groups move back.
    pub drill_stay: Option<TimeSpan>,
}

impl SitePlanView {
    /// The groups for which an operator must accept data loss.
    pub fn groups_at_risk(&self) -> Vec<&GroupName> {
        self.groups.iter().filter(|group| group.preview.needs_acceptance()).map(|group| &group.group).collect()
    }

    /// Returns why this plan cannot start.
    pub fn start_blocker(&self) -> Option<Fault> {
        site_blocked_error(&self.from, &self.blocked).filter(|_| !self.forced || self.groups.is_empty())
    }

    /// Names the groups that may lose data. Empty if there are none.
    pub fn describe_groups_losing_data(&self) -> String {
        let groups = self.groups.iter().filter(|group| group.may_lose_data());
        join_truncated(groups.map(|group| &group.group), LISTED_NAMES_MAX)
    }

    /// The sentences that an operator confirms.
    pub fn summarize(&self) -> String {
        let Self { from, to, groups, .. } = self;
        let blocked = join_truncated(self.blocked.keys(), LISTED_NAMES_MAX);
        if self.start_blocker().is_some() {
            return format!("The {} cannot start, because {blocked} cannot move.", site_move_kind(self.forced));
        }
        if groups.is_empty() {
            return format!("No group is left to move from {from}.");
        }
        let mut summary = format!("{} will move from {from} to {to}.", count(groups.len(), "group"));
        if let Some(stay) = self.drill_stay {
            summary += &format!(" This is a drill: if every run succeeds, the move back starts {stay} later.");
        }
        let at_risk = self.describe_groups_losing_data();
        if !at_risk.is_empty() {
            summary += &format!(" Data may be lost in {at_risk}.");
        }
        if !blocked.is_empty() {
            summary += &format!(" Left behind: {blocked}.");
        }
        summary + " A group does not fail over automatically until its run has ended."
    }
}

/// Builds the error for a site move with groups that cannot move. Returns `None` if there are none.
pub fn site_blocked_error(from: &SiteName, blocked: &BTreeMap<GroupName, Fault>) -> Option<Fault> {
    let mut causes = Vec::from_iter(blocked);
    causes.sort_by_key(|(_, cause)| cause.code == btn::DEPENDENCY_CANNOT_MOVE);
    let causes = causes.into_iter().map(|(group, cause)| format!("{group} ({})", cause.message.trim_end_matches('.')));
    let message = format!("these groups cannot leave site {from}: {}.", join_truncated(causes, LISTED_NAMES_MAX));
    let remedy = "Nothing was started. Fix the causes, or exclude the groups with --except GROUP.";
    (!blocked.is_empty()).then(|| Fault::new(btn::SITE_MOVE_BLOCKED, message, remedy))
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SitePlanGroupView {
    pub group: GroupName,
    /// 1 for a group that waits for no other, and otherwise one more than the highest of its dependencies.
    pub order: usize,
    /// The group's dependencies that move too. It is down until they have moved.
    pub depends_on: BTreeSet<GroupName>,
    /// The downtime of the group's last run of this runbook, if it was measured.
    pub last_downtime: Option<TimeSpan>,
    /// The phases of that run, while it is stored.
    pub last_phases: Option<GroupPhases>,
    pub rto: Option<TimeSpan>,
    pub preview: PlanView,
}

impl SitePlanGroupView {
    pub fn may_lose_data(&self) -> bool {
        self.preview.needs_acceptance() || self.preview.plan.may_lose_writes()
    }
}

/// The output of `baton show` and `baton watch` for a site move.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SiteMoveView {
    pub id: SiteMoveId,
    pub from: SiteName,
    pub to: SiteName,
    pub forced: bool,
    pub phase: SiteMovePhase,
    pub started: ChangeAuthor,
    pub aborted: Option<ChangeAuthor>,
    pub ended: Option<Moment>,
    /// Sorted by `order`. Groups that the caller may not see are omitted.
    pub groups: Vec<SiteMoveGroupView>,
    /// The groups that a failover could not move, each with the reason.
    pub left_behind: BTreeMap<GroupName, String>,
    pub now: Moment,
    /// Set if the access file does not allow the caller to pause, resume or abort the move. Holds the reason.
    pub refused: Option<String>,
}

impl SiteMoveView {
    pub fn moved_groups(&self) -> usize {
        self.groups.iter().filter(|group| group.transferred).count()
    }

    pub fn open_runs(&self) -> impl Iterator<Item = &RunSummary> {
        self.groups.iter().filter_map(|group| group.summary.as_ref()).filter(|run| !run.over)
    }

    pub fn is_paused(&self) -> bool {
        self.open_runs().any(|run| run.pause_before.is_some())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteMovePhase {
    Running,
    /// No run can continue without an operator.
    Waiting,
    Succeeded,
    /// Every run has ended, but a group was left behind or its run did not succeed.
    Incomplete,
    Aborted,
}

impl SiteMovePhase {
    pub fn is_finished(self) -> bool {
        !matches!(self, Self::Running | Self::Waiting)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting for an operator",
            Self::Succeeded => "succeeded",
            Self::Incomplete => "incomplete",
            Self::Aborted => "aborted",
        }
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SiteMoveGroupView {
    pub group: GroupName,
    pub order: usize,
    pub depends_on: BTreeSet<GroupName>,
    pub run: RunId,
    pub runbook: RunbookName,
    pub old: MemberName,
    pub new: MemberName,
    /// The run's phase, or `paused` or `waiting` at a gate.
    pub state: String,
    /// The current step, or why the run waits or has failed.
    pub detail: String,
    pub transferred: bool,
    pub outage: Option<Outage>,
    /// Absent once the run has been pruned.
    pub summary: Option<RunSummary>,
}

/// The gate at which a run waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateView {
    pub kind: GateKind,
    pub since: Moment,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateKind {
    Pause,
    /// The run continues when other groups have made progress.
    OtherGroups,
    /// The run waits for a group that is not moving.
    Blocked,
}

impl RunSummary {
    /// Whether the run is in its running phase, and no gate holds it.
    pub fn is_running(&self) -> bool {
        self.gate.is_none() && self.phase == RunPhaseView::Running
    }

    pub fn is_paused(&self) -> bool {
        self.gate.is_some_and(|gate| gate.kind == GateKind::Pause)
    }

    /// The run's phase, or `paused` or `waiting` while a gate holds it.
    pub fn state(&self) -> &str {
        match self.gate.map(|gate| gate.kind) {
            None => self.phase.as_str(),
            Some(GateKind::Pause) => "paused",
            Some(GateKind::OtherGroups | GateKind::Blocked) => "waiting",
        }
    }
}
