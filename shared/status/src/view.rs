//! API response types. `-o json` prints them as they are, and the CLI renders its tables from them.
//!
//! They are separate from the Raft-replicated state, so that each can change independently. Fields may be added, but
//! never renamed.

use std::collections::BTreeMap;

use baton_model::{
    audit,
    author::ChangeAuthor,
    data_loss::{DataLossAcceptance, DataLossEstimate},
    digest::Digest,
    ids::{ComponentName, Epoch, GroupName, HostName, MemberName, RunId, RunbookName, SiteMoveId, StepId},
    outage::Outage,
    outcome::{DryRunObservation, Fault, TaskAttachment, TaskOutput},
    plan::{ExecutionPlan, PlannedCommandStdin, RunbookKind},
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::alert::{self, Alert};

mod files;
mod group;
mod notifications;
mod quarter;
mod display;
mod self_healing;
mod site;
mod site_estimate;
mod stale;
mod states;
mod endpoint;
mod evidence;
mod failover;
mod rehearsal;
mod run_summary;
mod line;
mod condition;
mod plan_text;
mod run_waits;

pub use display::{UNKNOWN_OUTCOME_ADVICE, describe_options, format_unquoted};
pub use endpoint::{ClientEndpointKind, ClientEndpointView};
pub use evidence::{GroupEvidence, SiteEvidence};
pub use failover::AutomaticFailoverView;
pub use files::{GroupFilesView, StoredFileView};
pub use group::{
    AgentInterventionView, AutoFailoverView, ComponentView, ConfigDriftView, DuplicateAgentView, ExpansionStamp,
    ExpectedDowntimeReason, FailoverDecisionView, FailoverDisarmedView, GroupView, HostView, LastPrimaryChangeView,
    LeaseView, MemberView, OwedStepsView, RefusedRunView, RollbackRecord, RunbookReadinessView, RunbookView,
    ScheduledRunView, SkippedHostView, UnexpectedPrimaryView,
};
pub use line::{StatusGlyph, TextColor, TextLine};
pub use notifications::{
    AppliedNotificationConfig, ExternalMonitorHeartbeatView, FailingNotificationChannelView,
    LastNotificationDeliveryView, NotificationChannelView, NotificationTestResultView, NotificationsView,
};
pub use plan_text::{DryRunFailure, PlanStepText, PlanText, describe_stdin};
pub use quarter::{GroupQuarterlyStats, LongestOutage, QuarterlyReportView};
pub use rehearsal::{FailoverTestsView, LastDrillView, RehearsalView};
pub use run_summary::{RoleTransferView, RunTriggerKind};
pub use run_waits::RunWaitText;
pub use self_healing::{GroupReplicationView, RepairAttemptsView, RepairView};
pub use site::{
    GateKind, GateView, SiteMoveGroupView, SiteMovePhase, SiteMoveView, SitePlanGroupView, SitePlanView,
    site_blocked_error, site_move_kind,
};
pub use site_estimate::{GroupPhases, SiteMoveEstimate};
pub use stale::StaleStateView;
pub use states::{AutoFailoverMode, MemberStanding, RunPhaseView};

/// A plan together with the dry-run results from its hosts.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlanView {
    pub plan: ExecutionPlan,
    pub digest: Digest,
    /// One sentence on how the run affects the primary role.
    pub consequence: String,
    /// Risks of data loss that come from the group's current state, such as a failover target that is not ready. If the
    /// list is not empty, the run needs `--accept-data-loss`, even if none of its actions is declared to lose data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_at_risk: Vec<String>,
    /// The data-loss estimate, if the run can lose data.
    pub bill: Option<DataLossEstimate>,
    pub observations: Vec<TaskDryRunResult>,
    /// Warnings to show before the start, such as unreachable hosts or prechecks that would fail now.
    pub warnings: Vec<String>,
    /// Steps that are expected to fail, given the current state. Only steps after the primary role transfer are listed,
    /// because the run cannot be rolled back from there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fails_after_move: Vec<String>,
    /// Why the run could not start now. `warnings` repeats these as text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<Fault>,
    /// Set if the access file does not allow the caller to start this plan. Holds the reason.
    pub refused: Option<String>,
}

impl PlanView {
    /// Whether an operator must accept data loss to start the run.
    pub fn needs_acceptance(&self) -> bool {
        self.plan.loses_data || !self.data_at_risk.is_empty()
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskDryRunResult {
    pub step: StepId,
    pub host: HostName,
    pub observation: Option<DryRunObservation>,
    pub fault: Option<Fault>,
}

/// One row in the output of `baton runs`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    pub id: RunId,
    pub group: GroupName,
    pub runbook: RunbookName,
    pub kind: RunbookKind,
    pub phase: RunPhaseView,
    /// Why the run is halted, what it waits for, or how it ended.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    pub started: ChangeAuthor,
    pub ended: Option<Moment>,
    /// The run has finished, successfully or not.
    pub over: bool,
    /// The run is waiting for an operator: it is halted, or a step needs confirmation.
    pub waiting: bool,
    /// When the run started waiting for an operator.
    pub since: Option<Moment>,
    /// Whether the run has changed anything so far: it has transferred the primary role, or may have modified a host.
    /// Always false once the run has finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// The run is waiting for a maintenance window and resumes automatically when it opens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_window: bool,
    /// The site move that started the run.
    pub site_move: Option<SiteMoveId>,
    /// Set while the run is paused, or waits for other groups of its site move.
    pub gate: Option<GateView>,
    /// The step before which the run is paused or will pause.
    pub pause_before: Option<StepId>,
    /// What started the run. Older coordinators omit it.
    pub trigger: Option<RunTriggerKind>,
    /// The member for which a repair was started.
    pub repaired_member: Option<MemberName>,
    /// Set if the plan transfers the primary role.
    pub transfer: Option<RoleTransferView>,
}

impl RunSummary {
    /// Says who has accepted the run's data loss, and how.
    pub fn describe_acceptance(&self, acceptance: &DataLossAcceptance) -> String {
        match self.trigger {
            Some(RunTriggerKind::AutomaticFailover) => "automatic.max_data_loss accepted data loss".to_owned(),
            _ => format!("{} accepted data loss by typing \"{}\"", self.started.who, acceptance.typed),
        }
    }
}

/// The output of `baton show` and `baton watch`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunView {
    #[serde(flatten)]
    pub summary: RunSummary,
    pub old: MemberName,
    pub new: Option<MemberName>,
    pub reason: String,
    /// The run's inputs, including defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, Value>,
    /// The safety checks that an operator overrode, each with the operator's reason. Includes overrides made after the
    /// run started.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, String>,
    /// The group's epoch when the run started. The epoch increases each time the primary changes.
    pub epoch: Epoch,
    pub digest: Digest,
    /// Whether this run has transferred the primary role.
    pub transferred: bool,
    pub stage: usize,
    pub stages: usize,
    /// The downtime that the primary role transfer caused. Measured only if the group has a recovery objective (RTO or
    /// RPO).
    pub outage: Option<Outage>,
    /// Whether the run is a failover whose promotion needs a proof that no data is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verifies_no_loss: bool,
    /// The data loss that the operator accepted when starting the run.
    pub accepted_loss: Option<DataLossAcceptance>,
    /// Set if this finished run's result depends on steps that it has handed over to `catch-up`.
    pub catch_up: Option<CatchUpProgress>,
    pub steps: Vec<StepView>,
    /// The operator commands, such as `resume` or `abort`, that the run currently accepts. Older coordinators omit this
    /// field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub words: Vec<AvailableRunCommandView>,
    pub history: Vec<ChangeHistoryEntry>,
    /// The coordinator's time when this view was generated.
    pub now: Moment,
}

/// The progress of the steps that a finished run has handed over to `catch-up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatchUpProgress {
    /// The steps wait for an operator, or for a repair's next attempt.
    Waiting,
    Running,
    /// Each step was performed or waived.
    Complete,
}

/// An operator command that a run accepts, and its effect.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvailableRunCommandView {
    /// One of: resume, retry, skip, abort, confirm, approve, override.
    pub verb: String,
    pub step: Option<StepId>,
    pub host: Option<HostName>,
    /// A description of what the operator command does.
    pub says: String,
    /// The command line to type; `…` is a placeholder for the reason.
    pub command: String,
    /// The minimum role required: operator or approver.
    pub role: String,
    /// Set if the access rules do not allow the caller to use this command. Holds the reason.
    pub refused: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeHistoryEntry {
    pub author: ChangeAuthor,
    pub what: String,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepView {
    pub id: StepId,
    pub name: String,
    pub stage: usize,
    pub precheck: bool,
    pub undo: bool,
    pub state: StepDisplayState,
    /// Details such as the skip reason, the confirming operator or the role change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The maintenance window that the step is waiting for, and when it opens.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
    /// Everything that the step is waiting for: an operator, a maintenance window or hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<StepWaitConditionView>,
    /// Hosts of the old primary that block the transfer of the primary role, because they may still be serving clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<HostAwaitingFencingView>,
    /// The time at which the step stops waiting for the old primary's hosts and halts the run.
    pub gives_up: Option<Moment>,
    /// The safety checks that an operator can now bypass with `baton override`, so that this step stops waiting. `None`
    /// if this cluster accepts overrides only at the start of a run.
    pub guards: Option<Vec<String>>,
    /// The prompt of a `confirm` or `approval` step.
    pub question: Option<String>,
    /// The standard input passed to the step's commands.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stdin: Vec<PlannedCommandStdin>,
    pub began: Option<Moment>,
    pub ended: Option<Moment>,
    pub tasks: Vec<TaskView>,
}

/// A condition that a step is waiting for.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepWaitConditionView {
    /// A description of what the step is waiting for and what is blocking it.
    pub what: String,
    pub host: Option<HostName>,
    /// The component that must stop before the step can continue, if the step is waiting for a host.
    pub component: Option<ComponentName>,
    pub since: Option<Moment>,
    /// The deadline of the wait.
    pub until: Option<Moment>,
    /// A suggested command; `…` is a placeholder for the reason.
    pub command: Option<String>,
}

/// A host of the old primary that may still be serving clients.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAwaitingFencingView {
    pub host: HostName,
    /// Why the host may still be serving clients: a component is not confirmed stopped, or the host is unreachable.
    pub why: String,
    /// The time by which the host's primary lease is certain to have expired. `None` if it has already expired. Also
    /// `None` if the transfer cannot rely on lease expiry, and needs the agent to confirm that its components have
    /// stopped.
    pub until: Option<Moment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepDisplayState {
    Pending,
    Running,
    /// Waiting for an operator.
    Waiting,
    Done,
    Skipped,
    Failed,
    Unknown,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskView {
    pub host: HostName,
    pub action: String,
    /// The attempt number; 0 if the task was never dispatched.
    pub attempt: u32,
    pub state: TaskDisplayState,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub summary: String,
    pub fault: Option<Fault>,
    pub progress: Option<TaskProgressView>,
    #[serde(default, skip_serializing_if = "TaskOutput::is_empty")]
    pub output: TaskOutput,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub data: Value,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<TaskAttachment>,
    pub took: Option<TimeSpan>,
    /// When the latest attempt started. For a finished attempt, this is by the host's clock.
    pub began: Option<Moment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskDisplayState {
    Pending,
    /// Sent to the agent but not yet acknowledged.
    Dispatched,
    Running,
    /// The task was cancelled, but its agent has not yet confirmed that the task has stopped or will never start.
    Fencing,
    Unchanged,
    Changed,
    Failed,
    Refused,
    Unknown,
    Skipped,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskProgressView {
    pub note: String,
    /// Progress from 0 to 100, if known.
    pub percent: Option<u32>,
    pub at: Moment,
}

/// The output of `baton status`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SystemStatusView {
    /// Set if this is the last known state of a coordinator without a quorum.
    pub stale: Option<StaleStateView>,
    pub cluster: ClusterView,
    pub groups: Vec<GroupView>,
    /// Alerts for all groups and coordinators, sorted by severity and then oldest first.
    #[serde(default)]
    pub matters: Vec<Alert>,
}

impl SystemStatusView {
    /// Builds the status view and computes its alerts.
    pub fn new(cluster: ClusterView, groups: Vec<GroupView>) -> Self {
        Self { stale: None, cluster, groups, matters: Vec::new() }.with_alerts()
    }

    /// Replaces the alerts with those that follow from the other fields.
    pub fn with_alerts(self) -> Self {
        Self { matters: alert::all_alerts(&self), ..self }
    }
}

/// The output of `baton cluster members`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    pub leader: Option<String>,
    pub term: u64,
    pub generation: u64,
    pub applied: u64,
    /// The cluster's feature level: the version of the Raft log format and behavior that all coordinators support.
    /// Absent if the leader runs an older Baton version.
    pub level: Option<u32>,
    pub members: Vec<CoordinatorView>,
    /// New coordinators that have no Raft log yet and are waiting to be added to the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<JoiningCoordinatorView>,
    /// The audit trail's line count and latest digest. Leaders that run an older Baton version omit this field.
    pub audit: Option<audit::AuditChainHead>,
    /// Notification channels whose deliveries are failing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mute: Vec<FailingNotificationChannelView>,
    /// The coordinator's time when this view was generated.
    #[serde(default)]
    pub now: Moment,
    /// Revocation times by identity, such as `agent/db1`. Certificates issued before that time are rejected.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked: BTreeMap<String, Moment>,
    /// Connected hosts whose agents have seen a newer cluster state than the leader has. Each value describes the
    /// difference.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts_ahead: BTreeMap<HostName, String>,
    /// Why this cluster, which was restored from a backup, has not yet taken over from the original cluster. `None` if
    /// no takeover is pending.
    pub restore_pending: Option<String>,
    /// Set if the state is outdated, but a plain `baton cluster recover` would be wrong or refused.
    pub recovery_obstacle: Option<RecoveryObstacle>,
    /// The ID of the latest certificate revocation for each identity. If an identity is listed here, its certificate is
    /// accepted only if it contains this ID. The identity's time in `revoked` is then ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocation_ids: BTreeMap<String, String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorView {
    pub name: String,
    pub address: String,
    pub leader: bool,
    /// The coordinator is a non-voting member (Raft learner).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spare: bool,
    /// The highest Raft log index known to be replicated to this coordinator.
    pub matched: Option<u64>,
    /// Why this coordinator may prevent the cluster from upgrading to a newer feature level (Raft log format version).
    pub behind: Option<FeatureLevelUpgradeBlocker>,
    /// Whether the coordinator failed to respond to the status request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// Set if the coordinator is running but its peers exclude it from the Raft cluster (quarantine).
    pub apart: Option<QuarantineReason>,
    /// Whether the coordinator's disk was reverted to an earlier state. If so, its peers quarantine it, and the `apart`
    /// field is set to `disk`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolled_back: bool,
    /// Whether the coordinator's replicated state differs from the leader's at the same Raft log index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub diverged: bool,
    /// How long a write to the coordinator's Raft log has been blocked. Absent unless its disk has stalled.
    pub disk_stalled_ms: Option<u64>,
    /// When the coordinator's certificate expires, if reported.
    pub certificate_ends: Option<Moment>,
    /// Why the coordinator cannot load its identity files. It still uses those that it loaded earlier.
    pub identity_error: Option<String>,
    /// How far the coordinator's clock is ahead of the majority of coordinators; negative if it is behind. Absent if
    /// the difference is small.
    pub clock_skew_ms: Option<i64>,
    /// The round-trip time to this coordinator, if it has stayed above half of `raft.heartbeat_ms`.
    pub slow_round_trip_ms: Option<u64>,
    /// The coordinators that do not trust the CA of this coordinator's certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untrusted_by: Vec<String>,
}

/// What stands in the way of `baton cluster recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryObstacle {
    /// These coordinators missed a disaster recovery. Its leader has the newer state, and is not responding.
    RecoveredOn(String),
    /// Another cluster may be running. Holds the remedy.
    OtherCluster(String),
    /// These hosts cannot report which coordinators they reach.
    UnreportingHosts(Vec<String>),
}

/// A coordinator that belongs to no cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningCoordinatorView {
    pub name: String,
    pub address: String,
}

/// The output of `baton cluster add`, `replace` and `remove`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChangeView {
    /// For a dry run: descriptions of the steps that would be taken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plan: Vec<String>,
    /// The membership change is complete.
    pub done: bool,
    /// Why the next step of the membership change is blocked.
    pub waits: Option<String>,
    pub cluster: ClusterView,
}

/// Why a running coordinator is quarantined, that is, excluded from the Raft cluster by its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuarantineReason {
    Disk,
    Removed,
    Lineage,
}

impl QuarantineReason {
    pub fn as_str(self) -> &'static str {
        match self {
            QuarantineReason::Disk => "lost its disk",
            QuarantineReason::Removed => "was removed",
            QuarantineReason::Lineage => "has another cluster's log",
        }
    }
}

/// One page of `baton audit export`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditExportPage {
    pub head: audit::AuditChainHead,
    /// The audit trail lines exactly as stored, because changing any byte would invalidate their digest.
    pub lines: Vec<String>,
    /// The line number at which the next page starts.
    pub next: u64,
}

/// Why a coordinator may block the cluster's upgrade to a newer feature level (log format and behavior).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeatureLevelUpgradeBlocker {
    Older,
    Silent,
}

impl FeatureLevelUpgradeBlocker {
    pub fn as_str(self) -> &'static str {
        match self {
            FeatureLevelUpgradeBlocker::Older => "runs an older version",
            FeatureLevelUpgradeBlocker::Silent => "is unreachable",
        }
    }
}

/// The result of `baton apply`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyResultView {
    pub changes: Vec<AppliedGroupChange>,
    /// The result for the access file: created, changed or unchanged. `None` if none was applied.
    pub access: Option<String>,
    /// The result for the notifications file, if one was applied.
    pub notices: Option<AppliedNotificationConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedGroupChange {
    pub group: GroupName,
    /// One of: created, changed, unchanged.
    pub change: String,
    pub revision: u64,
    pub runbooks: Vec<RunbookName>,
    /// Problems that did not prevent the group file from being applied. One kind is a validation error that the
    /// previous version of the file also had. The other is a name that is very similar to a name in another group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
