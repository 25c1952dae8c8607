//! Defines the Raft log commands that change the replicated state. The handler of each command is in a file under
//! `apply/`.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    access::AccessRules,
    assignment::{AgentIntervention, EmergencyHost},
    author::ChangeAuthor,
    data_loss::{DataLossAcceptance, TimestampedHostSample},
    digest::Digest,
    group::Lease,
    ids::{
        ChannelName, Epoch, GroupName, HostName, MemberName, RunId, RunbookName, SampleName, SiteMoveId, StepId, TaskId,
    },
    notifications::NotificationSeverity,
    outage::Outage,
    outcome::{Fault, TaskReport},
    plan::ExecutionPlan,
    readiness::RunbookReadiness,
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::{connection_check::CoordinatorConnectivityReport, level::FeatureLevel, state::DrillFailback};

use crate::state::{RepairRule, RepairTarget, ReplicatedState, ReplicationRule};

mod site_move;

pub use site_move::{SiteMoveAction, SiteMoveRun, SiteMoveStart};

/// One Raft log entry, as written by its proposer.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Proposal {
    pub author: ChangeAuthor,
    /// Identifies a request that the sender may retry after a timeout. A retry gets the original result and is not
    /// applied again.
    pub request: Option<String>,
    pub command: LogCommand,
}

/// A configuration file's path and original text. The state stores text instead of parsed values, so that parser
/// changes between versions cannot make coordinators diverge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DefinitionSource {
    pub path: String,
    pub text: String,
}

impl DefinitionSource {
    pub fn digest(&self) -> Digest {
        Digest::of_bytes(self.text.as_bytes())
    }
}

/// The parts of a group's configuration that the engine needs. The planner reads the rest from the source files.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupDefinition {
    pub members: BTreeSet<MemberName>,
    /// The initial primary. Ignored after the group has been created.
    pub first_primary: MemberName,
    pub hosts: BTreeSet<HostName>,
    pub source: DefinitionSource,
    pub runbooks: BTreeMap<RunbookName, DefinitionSource>,
    /// Set if automatic failover is enabled. The engine rejects an automatic failover that violates these settings.
    pub automatic: Option<AutomaticFailoverRule>,
    pub lease: Option<GroupLeaseSettings>,
    /// Set if the group has a `replication` section. Since feature level 7.
    pub replication: Option<Box<ReplicationRule>>,
    /// The groups that this group needs. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub depends_on: BTreeSet<GroupName>,
}

/// The automatic failover settings that the engine needs. They exist only for a group whose automatic failover mode is
/// `on`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AutomaticFailoverRule {
    pub runbook: RunbookName,
    pub cooldown: TimeSpan,
    /// The repairs, by name. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repairs: BTreeMap<RunbookName, RepairRule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupLeaseSettings {
    pub lease: Lease,
    /// For each member, the hosts with components that must not run without the lease.
    pub holders: BTreeMap<MemberName, BTreeSet<HostName>>,
}

/// The hosts whose lease requirements are no stricter in a new group definition than in the current one. On lease
/// expiry, such a host stops the same components in the same way, and none of its time limits is longer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostsWithUnchangedLeaseRequirements {
    /// Raft log index of the group definition that the new definition was compared with. If the group has been
    /// redefined since then, `hosts` is out of date and is ignored.
    pub defined: u64,
    pub hosts: BTreeSet<HostName>,
}

/// An operator's command to pause, resume or rearm automatic failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AutomaticFailoverAction {
    Pause,
    Resume,
    /// Allows automatic failover again. It is blocked after each automatic failover.
    Rearm,
    /// Pauses, and has the lease suspended until the group is resumed.
    PauseKeepRunning,
}

impl AutomaticFailoverAction {
    pub fn as_str(self) -> &'static str {
        match self {
            AutomaticFailoverAction::Pause => "pause",
            AutomaticFailoverAction::PauseKeepRunning => "pause --keep-running",
            AutomaticFailoverAction::Resume => "resume",
            AutomaticFailoverAction::Rearm => "rearm",
        }
    }
}

/// Selects the tasks of a run that a retry or skip applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskSelector {
    /// If unset, selects every task that blocks the run.
    pub step: Option<StepId>,
    pub host: Option<HostName>,
}

impl TaskSelector {
    pub fn covers(&self, step: &StepId, host: &HostName) -> bool {
        self.step.as_ref().is_none_or(|selected| selected == step)
            && self.host.as_ref().is_none_or(|selected| selected == host)
    }
}

/// An alert that has persisted long enough to be reported. An alert is a problem that needs an operator's attention.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RaisedAlert {
    pub key: String,
    pub grade: NotificationSeverity,
    pub group: Option<GroupName>,
    pub since: Moment,
    pub says: String,
    pub command: Option<String>,
}

/// A notification that a channel has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveredNotification {
    pub key: String,
    /// The number that identifies this occurrence of the alert. A later alert may have the same key but a different
    /// number.
    pub number: u64,
    /// Sequence number of this notification for the alert and channel, starting at 1.
    pub turn: u32,
    pub grade: NotificationSeverity,
    /// Whether the alert became more severe after the channel was first notified, and so has a second incident.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub escalated: bool,
    /// Whether the notification reports the alert as resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "command")]
pub enum LogCommand {
    /// Creates a group at epoch 1, or updates an existing group. Rejected while the group has an unfinished run.
    DefineGroup {
        group: GroupName,
        definition: GroupDefinition,
        /// The hosts whose lease requirements are unchanged. The proposer computes this, because the engine stores
        /// group files only as text.
        as_before: Option<HostsWithUnchangedLeaseRequirements>,
    },
    RemoveGroup {
        group: GroupName,
    },
    /// Applies an access file, which defines permissions. Without one, certificates alone determine access.
    DefineAccess {
        access: AccessRules,
    },
    /// Starts a run. The digest proves that the plan is the one the operator reviewed.
    StartRun {
        plan: Box<ExecutionPlan>,
        digest: Digest,
        /// The operator's acceptance of possible data loss. Valid for this run only.
        acceptance: Option<Box<DataLossAcceptance>>,
        /// Describes the failure that triggered an automatic failover. Only a coordinator may set this field, and only
        /// for the runbook named in the group's automatic failover policy.
        cause: Option<String>,
    },
    /// Starts a repair. Only a coordinator may do so, and only within the repair's rate limit.
    StartRepair {
        plan: Box<ExecutionPlan>,
        digest: Digest,
        repair: RepairTarget,
    },
    /// Schedules the reviewed plan to start at the given time.
    BookRun {
        at: Moment,
        /// The inputs as the operator typed them.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        inputs: BTreeMap<String, String>,
        plan: Box<ExecutionPlan>,
    },
    /// Schedules a failover drill. After the first run succeeds, a second run moves the role back.
    BookDrill {
        group: GroupName,
        at: Moment,
        there: RunbookName,
        back: DrillFailback,
    },
    /// Schedules the runs of a site move, which start together.
    BookSiteMove {
        at: Moment,
        start: SiteMoveStart,
        /// The inputs of each group, as the operator typed them.
        inputs: BTreeMap<GroupName, BTreeMap<String, String>>,
    },
    /// Postpones automatic drills for a week.
    PutOffDrill {
        group: GroupName,
    },
    /// Cancels the group's scheduled run.
    Unbook {
        group: GroupName,
    },
    /// Starts a scheduled run. The plan is freshly built and equivalent to the reviewed one.
    StartBooked {
        /// Log index of the entry that scheduled the run.
        booking: u64,
        plan: Box<ExecutionPlan>,
        digest: Digest,
    },
    /// Records that a scheduled run did not start in time, or that its fresh plan differs from the reviewed one.
    MissBooking {
        group: GroupName,
        booking: u64,
        why: String,
    },
    /// Records that the failure that triggered an automatic failover still exists, so the run may proceed.
    ConfirmCause {
        run: RunId,
        evidence: String,
    },
    /// Cancels an automatic failover before its first step, because the failure that triggered it has cleared. Also
    /// ends a repair, or a failover of a group that repairs itself, when a host that it waits for is lost.
    CallOffRun {
        run: RunId,
        why: String,
    },
    /// Records that a host of the old primary has released its lease, or that the lease has certainly expired.
    EndLease {
        run: RunId,
        step: StepId,
        /// Raft log index of the entry that started the wait for the old primary's leases to end.
        index: u64,
        host: HostName,
        how: String,
    },
    /// Records that a host still runs a primary-only service, although its lease was recorded as ended. The change of
    /// primary must then wait for that host again.
    ReopenLease {
        run: RunId,
        step: StepId,
        index: u64,
        host: HostName,
        why: String,
    },
    /// Records that a host's agent has confirmed this epoch's lease. If the host becomes unreachable, it counts as
    /// fenced once the lease has expired.
    RecordHolding {
        group: GroupName,
        host: HostName,
        epoch: Epoch,
        /// Raft log index of the role assignment that the agent has confirmed.
        index: Option<u64>,
    },
    /// Records that a host cannot be trusted to fence itself: it runs a primary-only service when it should not, or it
    /// cannot stop such a service. The host no longer counts as fenced when its lease expires.
    DoubtHolding {
        group: GroupName,
        host: HostName,
        epoch: Epoch,
        why: String,
    },
    /// Begins or ends the suspension of a host's lease. While it lasts, lease expiry does not fence the host.
    SuspendLease {
        group: GroupName,
        host: HostName,
        epoch: Epoch,
        suspended: bool,
    },
    /// Records that a host is under emergency control, or with `None` that it was handed back.
    RecordEmergency {
        group: GroupName,
        host: HostName,
        #[serialize_always]
        record: Option<EmergencyHost>,
    },
    /// Records the epoch whose primary is lost, or with `None` that it has returned.
    RecordLostPrimary {
        group: GroupName,
        #[serialize_always]
        epoch: Option<Epoch>,
    },
    /// Records that the group file no longer defines a lease and all earlier leases have expired.
    ForgetLease {
        group: GroupName,
        /// Raft log index of the group definition that removed the lease.
        defined: u64,
    },
    /// Fails the role transfer because the end of a lease could not be confirmed in time.
    GiveUpLease {
        run: RunId,
        step: StepId,
        index: u64,
        why: String,
    },
    SetAutomatic {
        group: GroupName,
        word: AutomaticFailoverAction,
    },
    /// Records what automatic failover would have done, for a group in which it only observes and does not act.
    RecordJudgement {
        group: GroupName,
        what: String,
    },
    /// Records changes in whether runbooks are ready to run. Does not invalidate plans.
    RecordReadiness {
        group: GroupName,
        found: BTreeMap<RunbookName, RunbookReadiness>,
    },
    /// Records when clients lost service during a change of primary. A second log entry records when service returned.
    RecordServing {
        run: RunId,
        outage: Outage,
    },
    /// Records interventions: actions that an agent took on its host on its own initiative.
    RecordDeeds {
        host: HostName,
        deeds: Vec<AgentIntervention>,
    },
    /// Records a sample, the result of a periodic query on a host. Does not invalidate plans.
    RecordSample {
        group: GroupName,
        sample: SampleName,
        host: HostName,
        sampled: TimestampedHostSample,
    },
    /// Records a task's outcome as reported by its agent.
    ReportTask {
        task: TaskId,
        report: Box<TaskReport>,
    },
    /// Records that an agent refused to run a task and changed nothing.
    DeclineTask {
        task: TaskId,
        fault: Fault,
    },
    /// Marks a task's outcome as unknown because no report arrived within its timeout plus a grace period.
    ExpireTask {
        task: TaskId,
    },
    /// Records that these tasks are about to be sent to their hosts and may be running from now on.
    ///
    /// The leader writes this entry before it sends a task of a step with `unreachable: skip`. If the host later
    /// becomes unreachable, the log then shows whether the task may be running.
    RecordDispatch {
        tasks: Vec<TaskId>,
    },
    /// Skips a task whose host a majority of coordinators cannot reach.
    SkipUnreachable {
        task: TaskId,
        evidence: String,
        /// True if the task can no longer be running, even if it was sent. That is certain once the host's lease has
        /// expired and the task's full timeout has elapsed since the expiry.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        at_rest: bool,
    },
    /// Records that a host has stored the run's new fencing token and is no longer running any task sent with an older
    /// token.
    AcknowledgeFence {
        run: RunId,
        host: HostName,
        index: u64,
    },
    /// An operator confirms a `confirm` or `approval` step.
    ConfirmStep {
        run: RunId,
        step: StepId,
    },
    /// Starts the steps of a stage (steps that start together) now that their maintenance windows are open. Both the
    /// log entry's timestamp and a majority of the coordinators' clocks must fall within those windows.
    OpenWindow {
        run: RunId,
        stage: usize,
        /// The clock reading of each coordinator that responded.
        clocks: BTreeMap<String, Moment>,
        /// Number of voting coordinators.
        coordinators: u32,
    },
    /// Records whether each coordinator could connect to the step's endpoints. `index` is the Raft log index of the
    /// entry that requested these checks.
    ReportSightings {
        run: RunId,
        step: StepId,
        index: u64,
        sightings: Vec<CoordinatorConnectivityReport>,
        /// Number of voting coordinators.
        coordinators: u32,
    },
    /// An operator overrides a safety check, for this run only.
    OverrideGuard {
        run: RunId,
        guard: String,
    },
    RetryTasks {
        run: RunId,
        target: TaskSelector,
    },
    SkipTasks {
        run: RunId,
        target: TaskSelector,
    },
    /// Resumes a paused run, or a halted run whose cause has been resolved.
    ResumeRun {
        run: RunId,
    },
    AbortRun {
        run: RunId,
    },
    /// Holds the run before the named step, or else before its next stage.
    PauseRun {
        run: RunId,
        before: Option<StepId>,
    },
    /// Opens the gate that holds the run if its condition is true, or handles a gate that cannot open.
    ResolveGate {
        run: RunId,
    },
    /// Starts all runs of a site move, or none.
    StartSiteMove {
        start: SiteMoveStart,
    },
    ControlSiteMove {
        id: SiteMoveId,
        action: SiteMoveAction,
    },
    /// An operator declares a member permanently lost, so that the role can move without it.
    DeclareLost {
        group: GroupName,
        member: MemberName,
    },
    /// Applies the notification file, which defines the channels that receive alerts.
    DefineNotices {
        source: DefinitionSource,
        /// Whether any channel subscribes to events. Set by the proposer, which has parsed the file.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        events: bool,
    },
    /// Records alerts that were raised or resolved, and drops those that need no further notification.
    NoteMatters {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        begun: Vec<RaisedAlert>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ended: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        forgotten: Vec<String>,
    },
    /// Records notifications that a channel has accepted. Written after delivery, so a new leader resends anything not
    /// recorded.
    RecordTold {
        channel: ChannelName,
        taken: Vec<DeliveredNotification>,
    },
    /// Records whether every coordinator delivered its test notification to a channel.
    RecordChannelTest {
        channel: ChannelName,
        passed: bool,
    },
    /// Records for the audit trail that an operator has made an agent log in to a server for `baton init`.
    RecordDiscovery {
        host: HostName,
        /// The query and the server that it runs on.
        query: String,
    },
    /// Raises the cluster generation, which counts disaster recoveries. Agents then reject all tasks from the former
    /// coordinators.
    RaiseGeneration {
        generation: u64,
    },
    /// Disaster recovery: restarts the cluster from this state. Counters jump past any value that hosts may have seen,
    /// and an operator must confirm each group's primary.
    BeginAnew {
        /// The new cluster generation. It must be higher than that of every earlier disaster recovery.
        generation: u64,
        /// The maximum number of runs that may have started after the recovered state was saved.
        leap: u64,
        /// Describes the source of the recovered state and the reason for the recovery.
        what: String,
        /// True if the state was restored from a backup while the former cluster may still be running. The restored
        /// cluster does not contact hosts until a second recovery command makes it take over.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        provisional: bool,
    },
    /// Records that a host has seen newer state than the coordinators. The group is blocked until its primary is
    /// confirmed.
    DisputeGroup {
        group: GroupName,
        evidence: String,
    },
    /// An operator confirms a group's primary after disaster recovery.
    ConfirmPrimary {
        group: GroupName,
        member: MemberName,
    },
    /// Raises the cluster's feature level (its compatibility version) once every coordinator supports the new level.
    /// Only the leader proposes this, and the level never decreases.
    RaiseLevel {
        level: FeatureLevel,
    },
    /// Records who added, replaced or removed coordinators, and why. The membership itself is not part of this state.
    ChangeMembers {
        what: String,
    },
    /// Revokes the certificates of an identity, such as `agent/db1`.
    ///
    /// If `id` is set, a certificate is valid from now on only if it contains this revocation ID, or a
    /// replacement time after this log entry's timestamp. Otherwise, it is valid only if it was issued after that
    /// timestamp.
    Revoke {
        identity: String,
        /// The revocation's ID. Available since feature level 7.
        id: Option<String>,
        /// Takes the place of the entry's timestamp if it is later. Since feature level 8.
        replaced_until: Option<Moment>,
    },
}

/// The result of applying a proposal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "answer")]
pub enum ProposalResult {
    Done,
    /// The proposal changed nothing, because the state already reflects it.
    Already,
    Defined {
        revision: u64,
    },
    Started {
        run: RunId,
    },
    SiteMoveStarted {
        id: SiteMoveId,
    },
    Refused {
        fault: Fault,
    },
}

impl LogCommand {
    /// Like [`Self::group`], but also returns the groups of a site move.
    pub fn groups(&self, state: &ReplicatedState) -> Vec<GroupName> {
        match self {
            LogCommand::Unbook { group } => state.scheduled_with(group),
            LogCommand::StartSiteMove { start } | LogCommand::BookSiteMove { start, .. } => {
                start.runs.iter().map(|run| run.plan.group.clone()).collect()
            }
            LogCommand::ControlSiteMove { id, .. } => {
                let groups = state.site_move(id).into_iter().flat_map(|site_move| &site_move.groups);
                groups.filter(|(_, group)| group.result.is_none()).map(|(name, _)| name.clone()).collect()
            }
            command => command.group().cloned().into_iter().collect(),
        }
    }

    /// Returns the group that the command applies to. `None` if it applies to the whole cluster, or may apply to
    /// several groups.
    pub fn group(&self) -> Option<&GroupName> {
        match self {
            LogCommand::DefineGroup { group, .. }
            | LogCommand::RemoveGroup { group, .. }
            | LogCommand::BookDrill { group, .. }
            | LogCommand::PutOffDrill { group, .. }
            | LogCommand::Unbook { group, .. }
            | LogCommand::MissBooking { group, .. }
            | LogCommand::RecordHolding { group, .. }
            | LogCommand::DoubtHolding { group, .. }
            | LogCommand::SuspendLease { group, .. }
            | LogCommand::RecordEmergency { group, .. }
            | LogCommand::RecordLostPrimary { group, .. }
            | LogCommand::ForgetLease { group, .. }
            | LogCommand::SetAutomatic { group, .. }
            | LogCommand::RecordJudgement { group, .. }
            | LogCommand::RecordReadiness { group, .. }
            | LogCommand::RecordSample { group, .. }
            | LogCommand::DeclareLost { group, .. }
            | LogCommand::DisputeGroup { group, .. }
            | LogCommand::ConfirmPrimary { group, .. } => Some(group),
            LogCommand::StartRun { plan, .. }
            | LogCommand::StartRepair { plan, .. }
            | LogCommand::BookRun { plan, .. }
            | LogCommand::StartBooked { plan, .. } => Some(&plan.group),
            LogCommand::ReportTask { task, .. }
            | LogCommand::DeclineTask { task, .. }
            | LogCommand::ExpireTask { task, .. }
            | LogCommand::SkipUnreachable { task, .. } => Some(&task.run.group),
            LogCommand::ConfirmCause { run, .. }
            | LogCommand::CallOffRun { run, .. }
            | LogCommand::EndLease { run, .. }
            | LogCommand::ReopenLease { run, .. }
            | LogCommand::GiveUpLease { run, .. }
            | LogCommand::RecordServing { run, .. }
            | LogCommand::AcknowledgeFence { run, .. }
            | LogCommand::ConfirmStep { run, .. }
            | LogCommand::OpenWindow { run, .. }
            | LogCommand::ReportSightings { run, .. }
            | LogCommand::OverrideGuard { run, .. }
            | LogCommand::RetryTasks { run, .. }
            | LogCommand::SkipTasks { run, .. }
            | LogCommand::ResumeRun { run, .. }
            | LogCommand::PauseRun { run, .. }
            | LogCommand::ResolveGate { run }
            | LogCommand::AbortRun { run, .. } => Some(&run.group),
            LogCommand::DefineAccess { .. }
            | LogCommand::RecordDeeds { .. }
            | LogCommand::RecordDispatch { .. }
            | LogCommand::DefineNotices { .. }
            | LogCommand::NoteMatters { .. }
            | LogCommand::RecordTold { .. }
            | LogCommand::RecordChannelTest { .. }
            | LogCommand::RecordDiscovery { .. }
            | LogCommand::RaiseGeneration { .. }
            | LogCommand::BeginAnew { .. }
            | LogCommand::RaiseLevel { .. }
            | LogCommand::ChangeMembers { .. }
            | LogCommand::BookSiteMove { .. }
            | LogCommand::StartSiteMove { .. }
            | LogCommand::ControlSiteMove { .. }
            | LogCommand::Revoke { .. } => None,
        }
    }
}
