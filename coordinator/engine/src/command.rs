//! What can be asked of the replicated state. Imperative names; one file each under `apply/`.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    access::Access,
    assignment::Intervention,
    author::Author,
    bill::{Acceptance, Sampled},
    digest::Digest,
    group::Lease,
    ids::{ChannelName, Epoch, GroupName, HostName, MemberName, RunId, RunbookName, SampleName, StepId, TaskId},
    notices::Severity,
    outage::Outage,
    outcome::{Fault, Report},
    plan::Plan,
    readiness::Readiness,
    time::{Moment, Span},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{connection_check::ConnectionCheck, level::Level, state::Back};

/// One entry of the log, as its proposer wrote it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Proposal {
    pub author: Author,
    /// Identifies a request that its sender may repeat after a timeout. A repeated request gets the
    /// first answer, and is not applied again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    pub command: Command,
}

/// A file as the operator wrote it. The state keeps sources, not parsed forms: a parser that changes between versions must
/// not make two coordinators of one cluster differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    pub path: String,
    pub text: String,
}

impl Source {
    pub fn digest(&self) -> Digest {
        Digest::of_bytes(self.text.as_bytes())
    }
}

/// What the engine needs to know about a group. The planner reads the rest from the sources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Definition {
    pub members: BTreeSet<MemberName>,
    /// Holds the role when the group is defined for the first time; ignored afterwards.
    pub first_primary: MemberName,
    pub hosts: BTreeSet<HostName>,
    pub source: Source,
    pub runbooks: BTreeMap<RunbookName, Source>,
    /// Present where the group may fail over automatically. The engine checks each automatic start against it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic: Option<AutomaticRule>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseRule>,
}

/// What the engine needs to know about an automatic policy whose mode is `on`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AutomaticRule {
    pub runbook: RunbookName,
    pub cooldown: Span,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseRule {
    pub lease: Lease,
    /// For each member, the hosts with components that must not run without the lease.
    pub holders: BTreeMap<MemberName, BTreeSet<HostName>>,
}

/// Hosts of which a new definition demands no more than the previous one: the same components must
/// be stopped there, in the same way, and no time limit is longer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AsBefore {
    /// Index of the entry with the previous definition. If there was another one in between, this
    /// value is ignored.
    pub defined: u64,
    pub hosts: BTreeSet<HostName>,
}

/// An operator's command about automatic failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AutomaticWord {
    Pause,
    Resume,
    /// Lifts the limit that an automatic failover has set.
    Rearm,
}

impl AutomaticWord {
    pub fn as_str(self) -> &'static str {
        match self {
            AutomaticWord::Pause => "pause",
            AutomaticWord::Resume => "resume",
            AutomaticWord::Rearm => "rearm",
        }
    }
}

/// Which of a run's tasks an operator means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// Without it: every task that holds the run up.
    pub step: Option<StepId>,
    pub host: Option<HostName>,
}

impl Target {
    pub fn covers(&self, step: &StepId, host: &HostName) -> bool {
        self.step.as_ref().is_none_or(|wanted| wanted == step) && self.host.as_ref().is_none_or(|wanted| wanted == host)
    }
}

/// A matter that has lasted long enough to be reported. A matter is a problem that needs a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Note {
    pub key: String,
    pub grade: Severity,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    pub since: Moment,
    pub says: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// A notice that a channel has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Taken {
    pub key: String,
    /// Number of the matter. The same key may later stand for another matter, with another number.
    pub number: u64,
    /// Counts the notices about this matter to this channel, from 1.
    pub turn: u32,
    pub grade: Severity,
    /// The notice says that the matter has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "command")]
pub enum Command {
    /// The first definition makes the group, at epoch 1; later ones change it. Refused while a run is open.
    DefineGroup {
        group: GroupName,
        definition: Definition,
        /// Set by the proposer, which has parsed both files. The engine keeps them as text.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        as_before: Option<AsBefore>,
    },
    RemoveGroup {
        group: GroupName,
    },
    /// Applies an access file, which says who may do what. Without one, certificates alone decide.
    DefineAccess {
        access: Access,
    },
    /// Starts a plan. The digest shows that it is the plan that was shown.
    StartRun {
        plan: Box<Plan>,
        digest: Digest,
        /// Given where the plan can lose data, and valid for this run only.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        acceptance: Option<Box<Acceptance>>,
        /// Why the run starts automatically. Only a coordinator may say so, and only for the
        /// runbook that the group's policy names.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<String>,
    },
    /// Books the plan that was shown, to start at this time.
    BookRun {
        at: Moment,
        /// The inputs as the operator typed them.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        inputs: BTreeMap<String, String>,
        plan: Box<Plan>,
    },
    /// Books a drill, which shows that the role can move. A second run moves the role back when the
    /// first has succeeded.
    BookDrill {
        group: GroupName,
        at: Moment,
        there: RunbookName,
        back: Back,
    },
    /// Prevents automatic drills for a week.
    PutOffDrill {
        group: GroupName,
    },
    /// Removes the group's booking.
    Unbook {
        group: GroupName,
    },
    /// Starts a booked run at its time. The plan is new, and does the same as the one that was shown.
    StartBooked {
        /// Index of the entry that made the booking.
        booking: u64,
        plan: Box<Plan>,
        digest: Digest,
    },
    /// A booked run did not start in time, or its new plan would do something else than was shown.
    MissBooking {
        group: GroupName,
        booking: u64,
        why: String,
    },
    /// The cause of an automatic run was checked again and still exists, so the run may act.
    ConfirmCause {
        run: RunId,
        evidence: String,
    },
    /// The cause of an automatic run is gone. The run ends before it has done anything.
    CallOffRun {
        run: RunId,
        why: String,
    },
    /// A host of the old primary has released its lease, or the lease has certainly expired.
    EndLease {
        run: RunId,
        step: StepId,
        /// Index of the entry since which the transfer waits.
        index: u64,
        host: HostName,
        how: String,
    },
    /// A host whose lease had ended reports a component that must not run there. The transfer waits
    /// for this host again.
    ReopenLease {
        run: RunId,
        step: StepId,
        index: u64,
        host: HostName,
        why: String,
    },
    /// A holder's agent has confirmed the lease of this epoch. If the host falls silent from now
    /// on, it proves that the host no longer serves once the lease has expired.
    RecordHolding {
        group: GroupName,
        host: HostName,
        epoch: Epoch,
        /// Index of the assignment that the agent has confirmed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        index: Option<u64>,
    },
    /// A holder runs a component that must not run there, or cannot stop it. From now on its
    /// silence proves nothing.
    DoubtHolding {
        group: GroupName,
        host: HostName,
        epoch: Epoch,
        why: String,
    },
    /// The group's file no longer has a lease, and every lease that was granted before has expired.
    ForgetLease {
        group: GroupName,
        /// Index of the entry with that file.
        defined: u64,
    },
    /// The end of a lease could not be proven in time. The transfer fails.
    GiveUpLease {
        run: RunId,
        step: StepId,
        index: u64,
        why: String,
    },
    SetAutomatic {
        group: GroupName,
        word: AutomaticWord,
    },
    /// What a policy that only observes would have done.
    RecordJudgement {
        group: GroupName,
        what: String,
    },
    /// Whether runbooks could run, where that has changed. It does not put plans out of date.
    RecordReadiness {
        group: GroupName,
        found: BTreeMap<RunbookName, Readiness>,
    },
    /// When clients lost the service while this run moved the role. A second entry adds when they had it again.
    RecordServing {
        run: RunId,
        outage: Outage,
    },
    /// What an agent did on its host without an order.
    RecordDeeds {
        host: HostName,
        deeds: Vec<Intervention>,
    },
    /// A sample: a host's answer to a question that is asked regularly. It does not put plans out of date.
    RecordSample {
        group: GroupName,
        sample: SampleName,
        host: HostName,
        sampled: Sampled,
    },
    /// An agent reports how a task ended.
    ReportTask {
        task: TaskId,
        report: Box<Report>,
    },
    /// An agent refused the order. Nothing was done.
    DeclineTask {
        task: TaskId,
        fault: Fault,
    },
    /// No report came within the task's time and a grace period, so its outcome is unknown.
    ExpireTask {
        task: TaskId,
    },
    /// These tasks are about to be ordered, and may be at work from now on. Written before each
    /// order of a step with `unreachable: skip`, so that the log shows which came first: the order,
    /// or the decision to leave the host out.
    RecordDispatch {
        tasks: Vec<TaskId>,
    },
    /// A majority of coordinators does not reach the host.
    SkipUnreachable {
        task: TaskId,
        evidence: String,
        /// The task is certainly not at work, even if it was ordered: the host's lease ended longer
        /// ago than the task may take.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        at_rest: bool,
    },
    /// The host has the raised fence on disk, and nothing older runs there.
    AcknowledgeFence {
        run: RunId,
        host: HostName,
        index: u64,
    },
    /// A person's yes to a `confirm` or `approval` step.
    ConfirmStep {
        run: RunId,
        step: StepId,
    },
    /// The steps of the run's stage `stage` may begin: their windows are open by the entry's stamp and by most coordinators' clocks.
    OpenWindow {
        run: RunId,
        stage: usize,
        /// The time on the clock of each coordinator that answered.
        clocks: BTreeMap<String, Moment>,
        /// Number of coordinators with a vote.
        coordinators: u32,
    },
    /// Results of the connection checks that the entry at `index` asked the coordinators for.
    ReportSightings {
        run: RunId,
        step: StepId,
        index: u64,
        sightings: Vec<ConnectionCheck>,
        /// Number of coordinators with a vote.
        coordinators: u32,
    },
    /// An operator overrides one of the run's guards, for this run only.
    OverrideGuard {
        run: RunId,
        guard: String,
    },
    RetryTasks {
        run: RunId,
        target: Target,
    },
    SkipTasks {
        run: RunId,
        target: Target,
    },
    /// Go on after a halt whose cause is gone.
    ResumeRun {
        run: RunId,
    },
    AbortRun {
        run: RunId,
    },
    /// An operator declares that a member will not come back as it was. The role may move without it.
    DeclareLost {
        group: GroupName,
        member: MemberName,
    },
    /// Applies the file of notices, which says whom to notify of problems that need a person.
    DefineNotices {
        source: Source,
        /// At least one channel wants events too. Set by the proposer, which has parsed the file.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        events: bool,
    },
    /// Matters that the leader has seen begin and end, and those of which no channel needs another notice.
    NoteMatters {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        begun: Vec<Note>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ended: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        forgotten: Vec<String>,
    },
    /// A channel has accepted these notices. Written after the delivery: the next leader sends
    /// again what is not recorded.
    RecordTold {
        channel: ChannelName,
        taken: Vec<Taken>,
    },
    /// Raises the generation above every earlier one, so that agents refuse all orders from an old majority.
    RaiseGeneration {
        generation: u64,
    },
    /// The cluster begins anew from this state. Numbers that hosts remember leap above everything
    /// that they may have seen since, and a person must confirm each group's primary.
    BeginAnew {
        /// Higher than every earlier generation.
        generation: u64,
        /// How many runs may have been started that this state does not know.
        leap: u64,
        /// What the cluster begins with, and why.
        what: String,
        /// The state comes from a backup, and the former cluster may still be running. Hosts are not contacted until
        /// a second `BeginAnew` takes over from it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        provisional: bool,
    },
    /// A host of the group has seen newer state than this. The group stops until its primary is confirmed.
    DisputeGroup {
        group: GroupName,
        evidence: String,
    },
    /// An operator confirms who is primary of a group after the cluster has begun anew.
    ConfirmPrimary {
        group: GroupName,
        member: MemberName,
    },
    /// Every coordinator understands this level, so entries may use what it brought. Only the
    /// leader writes this, and the level never falls.
    RaiseLevel {
        level: Level,
    },
    /// An operator adds, replaces or removes coordinators. This state does not list them; the entry
    /// records who did it, and why.
    ChangeMembers {
        what: String,
    },
    /// Revokes the certificates of an identity (`agent/db1`) that do not carry `id`. Without an ID: those that were
    /// made before the entry's stamp.
    Revoke {
        identity: String,
        /// From level 7 on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
    },
}

/// The answer to a proposal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "answer")]
pub enum Answer {
    Done,
    /// The state says so already; nothing changed.
    Already,
    Defined {
        revision: u64,
    },
    Started {
        run: RunId,
    },
    Refused {
        fault: Fault,
    },
}
