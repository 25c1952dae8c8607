//! What people and scripts are shown: the documents that `-o json` prints, and that the tables are made from.
//!
//! They are separate from the replicated state, so that either may change without the other. Fields are
//! added here, and never renamed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    audit,
    author::Author,
    bill::{Acceptance, Bill},
    digest::Digest,
    ids::{ComponentName, Epoch, GroupName, HostName, MemberName, RunId, RunbookName, StepId},
    matter::{self, Matter},
    outage::Outage,
    outcome::{Attachment, Fault, Observation, Output},
    plan::{Kind, Plan, Stdin},
    time::{Moment, Span},
};

mod group;
mod notices;
mod quarter;
mod words;

pub use group::{
    AlertView, AutomaticView, BookingView, ComponentView, DriftView, ExpectedDown, GroupView, HostRoom, HostView,
    JudgedView, LeaseView, LikenessView, LimitedView, MemberView, PractisedView, ReadinessView, Rollback, RunbookView,
    SkippedHostView,
};
pub use notices::{AliveView, AppliedNotices, ChannelView, HeardView, MuteView, NoticesView, TriedView};
pub use quarter::{GroupQuarter, LongestOutage, QuarterView};

/// A plan, with what the real hosts say about it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlanView {
    pub plan: Plan,
    pub digest: Digest,
    /// One sentence: what starting this does to the role.
    pub consequence: String,
    /// Why the start needs `--accept-data-loss` although no action of the plan does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_at_risk: Vec<String>,
    /// What would be lost, where the run can lose data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bill: Option<Bill>,
    pub observations: Vec<ObservedTask>,
    /// What an operator should know before starting: hosts out of reach, prechecks that would fail now.
    pub warnings: Vec<String>,
    /// Steps that come after the move of the role and would fail as things are now. Nothing undoes the move then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fails_after_move: Vec<String>,
}

impl PlanView {
    /// Whether an operator must accept a loss of data to start the run.
    pub fn needs_acceptance(&self) -> bool {
        self.plan.loses_data || !self.data_at_risk.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ObservedTask {
    pub step: StepId,
    pub host: HostName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observation: Option<Observation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
}

/// A line of `baton runs`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    pub id: RunId,
    pub group: GroupName,
    pub runbook: RunbookName,
    pub kind: Kind,
    /// running, halted, aborting, abort halted, succeeded, aborted, rolled back.
    pub phase: String,
    /// Why it is halted, what it waits for, or how it ended.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    pub started: Author,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Moment>,
    /// Ended, whichever way.
    pub over: bool,
    /// It waits for an operator: it is halted, or a step asks for a confirmation.
    pub waiting: bool,
    /// Since when it waits for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Moment>,
    /// It is open, and has moved the role or may have changed something on a host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// It waits for a window, and goes on by itself when that opens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_window: bool,
}

/// `baton show` and `baton watch`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunView {
    #[serde(flatten)]
    pub summary: RunSummary,
    pub old: MemberName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<MemberName>,
    pub reason: String,
    /// As they were given at the start, or by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, Value>,
    /// Guards that do not hold in this run, each with the reason that was given: at the start, or since.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, String>,
    /// The group's epoch when the run started.
    pub epoch: Epoch,
    pub digest: Digest,
    /// The role has moved in this run.
    pub transferred: bool,
    pub stage: usize,
    pub stages: usize,
    /// How long nobody was served while the role moved, where the group has an objective and it was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The loss that was accepted when the run started, by whoever started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_loss: Option<Acceptance>,
    pub steps: Vec<StepView>,
    /// The commands that the run takes now. Coordinators of older versions do not send them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub words: Vec<WordView>,
    pub history: Vec<HistoryLine>,
    /// The coordinator's clock when this was made.
    pub now: Moment,
}

/// A command that an operator may give to a run, with its effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WordView {
    /// resume, retry, skip, abort, confirm, approve, override.
    pub verb: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// The effect of the command.
    pub says: String,
    /// As it is typed; `…` stands for a reason.
    pub command: String,
    /// The least role that may give it: operator, approver.
    pub role: String,
    /// Why the access file does not allow it to the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLine {
    pub author: Author,
    pub what: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepView {
    pub id: StepId,
    pub name: String,
    pub stage: usize,
    pub precheck: bool,
    pub undo: bool,
    pub state: StepWord,
    /// Why it was skipped, who confirmed it, what the role did.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// What the step waits for that is no person: a maintenance window, and when it opens.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
    /// Everything that the step waits for now: a person, a window, hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<WaitView>,
    /// The old primary's hosts that a transfer of the role waits for, since each may serve still.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<HolderView>,
    /// When such a transfer gives up, and the run halts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives_up: Option<Moment>,
    /// The guards that `baton override` takes now, if the step waits for something that an operator may know better.
    /// None if the cluster has the level of an older version, in which guards are overridden only when a run starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guards: Option<Vec<String>>,
    /// What a `confirm` or `approval` step asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<String>,
    /// What its programs are given on their standard input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stdin: Vec<Stdin>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began: Option<Moment>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Moment>,
    pub tasks: Vec<TaskView>,
}

/// Something that a step waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitView {
    /// What is awaited, and what is in its way.
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// What has to stop on that host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub component: Option<ComponentName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Moment>,
    /// When the wait ends at the latest, one way or the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Moment>,
    /// What to type about it; `…` stands for a reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// A host that may still serve as the old primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderView {
    pub host: HostName,
    /// What was not seen stopped there, or that the host is unreachable.
    pub why: String,
    /// When its lease will certainly have expired; none if it has, or if only its agent can tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Moment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepWord {
    Pending,
    Running,
    /// Waits for a person.
    Waiting,
    Done,
    Skipped,
    Failed,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskView {
    pub host: HostName,
    pub action: String,
    /// 0 if it was never ordered.
    pub attempt: u32,
    pub state: TaskWord,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub summary: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ProgressView>,
    #[serde(default, skip_serializing_if = "Output::is_empty")]
    pub output: Output,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub data: Value,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took: Option<Span>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskWord {
    Pending,
    /// Ordered; the agent has not confirmed it yet.
    Dispatched,
    Running,
    /// Withdrawn: waits until the host acknowledges the fence.
    Fencing,
    Unchanged,
    Changed,
    Failed,
    Refused,
    Unknown,
    Skipped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressView {
    pub note: String,
    /// 0 to 100 where it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u32>,
    pub at: Moment,
}

/// `baton status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StatusView {
    pub cluster: ClusterView,
    pub groups: Vec<GroupView>,
    /// What needs a person, of all groups and of the coordinators: the worst first, and of equals the oldest.
    #[serde(default)]
    pub matters: Vec<Matter>,
}

impl StatusView {
    /// Adds the list of everything that needs a person.
    pub fn new(cluster: ClusterView, groups: Vec<GroupView>) -> Self {
        let mut view = Self { cluster, groups, matters: Vec::new() };
        view.matters = matter::of_all(&view);
        view
    }
}

/// `baton cluster members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    pub term: u64,
    pub generation: u64,
    pub applied: u64,
    /// The level that every coordinator understands. Older leaders do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    pub members: Vec<CoordinatorView>,
    /// Coordinators that run without a log, and wait to be added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingView>,
    /// The audit trail's head. Older leaders do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<audit::Head>,
    /// Channels that take no notices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mute: Vec<MuteView>,
    /// The coordinator's clock when this was made.
    #[serde(default)]
    pub now: Moment,
    /// Owners of revoked certificates, as in `agent/db1`: those that were made before that moment are refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked: BTreeMap<String, Moment>,
    /// Connected hosts that have seen newer state than the leader, each with the evidence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts_ahead: BTreeMap<HostName, String>,
    /// Why a restored backup has not taken over from the former cluster yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_pending: Option<String>,
    /// The ID of an owner's latest revocation. If there is one, it decides instead of the moment: only certificates
    /// with that ID are accepted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocation_ids: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorView {
    pub name: String,
    pub address: String,
    pub leader: bool,
    /// It has the log, and no vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spare: bool,
    /// The last index of the leader's log that this one is known to hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched: Option<u64>,
    /// Why this coordinator may keep the cluster from using what newer versions bring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<Behind>,
    /// It was asked just now, and did not answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// It runs, but takes no part in the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart: Option<Apart>,
    /// Its disk was rolled back to an earlier state. `apart` is `disk` then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolled_back: bool,
    /// Its state differs from the leader's at the same log index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub diverged: bool,
    /// When its certificate ends, where it says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_ends: Option<Moment>,
    /// How far its clock is ahead of the majority's time; negative if behind. Absent if the difference is small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_skew_ms: Option<i64>,
    /// The coordinators that do not trust the authority of its certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untrusted_by: Vec<String>,
}

/// A coordinator that belongs to no cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingView {
    pub name: String,
    pub address: String,
}

/// `baton cluster add`, `replace` and `remove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersChangeView {
    /// What would be done, in sentences, if only that was asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plan: Vec<String>,
    /// Nothing is left to do.
    pub done: bool,
    /// Why the next step is not done yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<String>,
    pub cluster: ClusterView,
}

/// Why the others exchange nothing with a coordinator that runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Apart {
    Disk,
    Removed,
    Lineage,
}

impl Apart {
    pub fn as_str(self) -> &'static str {
        match self {
            Apart::Disk => "lost its disk",
            Apart::Removed => "was removed",
            Apart::Lineage => "has another cluster's log",
        }
    }
}

/// `baton audit export`, as much as goes into one answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditView {
    pub head: audit::Head,
    /// Each as it stands in its file: its digest covers every byte.
    pub lines: Vec<String>,
    /// The number of the line after them.
    pub next: u64,
}

/// Why a coordinator may not know what a newer one writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Behind {
    Older,
    Silent,
}

impl Behind {
    pub fn as_str(self) -> &'static str {
        match self {
            Behind::Older => "is of an older version",
            Behind::Silent => "does not answer",
        }
    }
}

/// What `baton apply` did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedView {
    pub changes: Vec<AppliedChange>,
    /// How an access file changed the one before: created, changed, unchanged. None where none was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// What became of a file of notices, if one was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notices: Option<AppliedNotices>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedChange {
    pub group: GroupName,
    /// created, changed, unchanged.
    pub change: String,
    pub revision: u64,
    pub runbooks: Vec<RunbookName>,
    /// Faults that a new group would be refused for, and that this one was stored with before; a name that is
    /// nearly that of another group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
