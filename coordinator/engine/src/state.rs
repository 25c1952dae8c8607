//! The replicated state: each group's primary and all runs. All maps are sorted, so that every node serializes the
//! state to identical bytes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use baton_model::{
    access::AccessRules,
    assignment::EmergencyHost,
    audit::AuditChainHead,
    data_loss::GroupSamples,
    digest::Digest,
    ended_run::{FinishedRunSummary, RunResultCounts},
    group::RepairRateLimit,
    ids::{Epoch, GroupName, HostName, MemberName, RunId, RunbookName},
    plan::{OwedSteps, PlanStep, SkippedHostTasks, StepOperation},
    readiness::LatestRunbookReadiness,
    runbook::{ADOPT, AUTO_START, CATCH_UP, START},
    time::Moment,
};
use baton_status::view::RollbackRecord;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    command::{GroupDefinition, GroupLeaseSettings, ProposalResult},
    level::FeatureLevel,
    progress,
};

mod arbitration;
pub mod automatic;
pub mod scheduled_run;
pub mod notifications;
pub mod failsafe;
mod fencing;
mod maintenance;
mod rehearsal;
pub mod repair;
pub mod replication;
pub mod run;
pub mod gate;
pub mod site_move;

pub use arbitration::{Arbitration, OpenRunClass};
pub use automatic::{
    AgentInterventionAlert, AgentInterventionAlerts, AutomaticFailoverLockout, AutomaticFailoverState,
};
pub use failsafe::{FailsafeFence, FailsafeStandbys};
pub use fencing::LeaseSuspensionState;
pub use gate::{Gate, GateCondition};
pub use notifications::NotificationState;
pub use rehearsal::{RehearsalHistory, RehearsalRecord};
pub use repair::{RepairHistory, RepairRule, RepairTarget};
pub use replication::{
    PromotionProof, ReplicationRule, ReplicationState, RunReplicationState, SynchronousSet, TrustedLog,
};
pub use run::{HistoryEvent, PostponedSequences, Run, RunPhase, StepHandover, StepState, TaskState, TaskStatus};
pub use scheduled_run::{DrillFailback, DrillRun, ScheduledRun, ScheduledSiteMove};
pub use site_move::{SiteMove, SiteMoveGroup};

/// Maximum number of results stored for deduplicating retried requests.
pub const REQUESTS_MAX: usize = 512;
/// Maximum number of finished runs kept per group. Older runs are pruned.
pub const ENDED_RUNS_MAX: usize = 30;
/// Maximum number of older runs kept per group for later investigation, in addition to `ENDED_RUNS_MAX`. These are runs
/// that accepted data loss, overrode a safety check, or left files on hosts. Applies since feature level 4.
pub const EVIDENCE_RUNS_MAX: usize = 30;
/// Maximum number of finished repairs kept per group, in addition to `ENDED_RUNS_MAX`.
pub const ENDED_REPAIRS_MAX: usize = 10;
/// Maximum total number of tasks in a group's finished runs. Above this limit, only the newest run and the runs
/// retained for investigation are kept.
pub const ENDED_TASKS_MAX: usize = 100_000;
/// Maximum size of output and data in a group's finished runs. The newest run is never trimmed.
pub const ENDED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of a task's output that are kept when a run is trimmed.
pub const TRIMMED_OUTPUT_BYTES: usize = 200;
/// Maximum number of run summaries kept per group.
pub const RUN_SUMMARIES_MAX: usize = 120;
/// Maximum number of entries in a group's history.
pub const GROUP_HISTORY_MAX: usize = 50;
/// Maximum JSON size of one step's results across all hosts. The limit is needed because the step options `register`
/// and `keep` copy the results into the replicated state.
pub const STEP_RESULT_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of facts (step results kept for later runs) stored per group.
pub const FACTS_MAX: usize = 32;
/// Maximum length of the stored reason for marking a member as unusable as a standby (detached).
pub const DETACH_REASON_BYTES_MAX: usize = 1024;
/// Maximum number of identities with revoked certificates.
pub const REVOKED_MAX: usize = 4096;
/// Maximum number of removed groups that are tracked.
pub const REMOVED_MAX: usize = 4096;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicatedState {
    /// Index of the last entry applied.
    pub index: u64,
    pub generation: u64,
    /// Raft log index of the last disaster recovery, or zero if there was none. A host is unaware of the recovery if
    /// its latest role assignment has a lower index. Since feature level 5.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub begun: u64,
    /// The last disaster recovery (restore or force-quorum). Since feature level 5.
    #[serde(rename = "anew", default, skip_serializing_if = "Option::is_none")]
    pub last_recovery: Option<RecoveryRecord>,
    /// The cluster's feature level: a version number for the features that every coordinator supports. Level 1 is not
    /// serialized, so that the bytes match those written by coordinators that predate this field.
    #[serde(default, skip_serializing_if = "FeatureLevel::is_first")]
    pub level: FeatureLevel,
    /// The latest timestamp of any entry. Proposers never use an earlier one, so time does not go backward after a
    /// leader change.
    #[serde(default)]
    pub latest: Moment,
    pub groups: BTreeMap<GroupName, Group>,
    /// The last epoch and run number of each removed group. A recreated group continues from them, because agents
    /// reject numbers that they have already seen.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<GroupName, RemovedGroup>,
    pub runs: BTreeMap<RunId, Run>,
    /// The unfinished and the latest finished site moves, oldest first. Since feature level 7.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub site_moves: Vec<SiteMove>,
    /// The access rules. If unset, certificates alone determine access. Since feature level 5.
    pub access: Option<Arc<AccessRules>>,
    /// The notification configuration and open alerts. Unset until a notification file has been applied. Since feature
    /// level 5.
    pub notices: Option<NotificationState>,
    pub requests: VecDeque<(String, ProposalResult)>,
    pub audit: AuditTrailHead,
    /// For each identity (`agent/db1`), the time before which its certificates are revoked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked: BTreeMap<String, Moment>,
    /// The ID of each identity's latest revocation, which takes precedence over the timestamp. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocation_ids: BTreeMap<String, String>,
    /// The IDs of each identity's earlier revocations, oldest first. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub superseded_revocations: BTreeMap<String, VecDeque<String>>,
}

/// Describes a disaster recovery. The recovered state may be older than the state that hosts have already seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryRecord {
    pub at: Moment,
    /// Upper bound on how far a group's run number, epoch and revision may have advanced in the log entries that were
    /// lost.
    pub leap: u64,
    /// True if this state was restored from a backup while the former cluster may still be running. The restored
    /// cluster contacts no host until it takes over. Since feature level 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provisional: bool,
}

/// The head of the hash chain over all Raft log entries. Each entry's hash covers the previous hash, so tampering is
/// detectable.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditTrailHead {
    pub entries: u64,
    pub digest: Digest,
    /// The head of a second hash chain, which covers the lines of the audit trail. Unlike Raft log entries, those lines
    /// survive log compaction. Since feature level 5.
    pub trail: Option<AuditChainHead>,
}

impl Default for AuditTrailHead {
    fn default() -> Self {
        Self { entries: 0, digest: Digest::of_bytes(b""), trail: None }
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// The group's configuration. It is in an `Arc` because it contains whole files, which readers should not have to
    /// copy.
    pub definition: Arc<GroupDefinition>,
    /// Increases whenever the group's definition, primary, member statuses or stored step results change. A plan made
    /// for an older revision cannot be started.
    pub revision: u64,
    pub epoch: Epoch,
    pub primary: MemberName,
    pub primary_since: Moment,
    /// Members that are not usable as standbys, because they must rejoin or were declared lost. Healthy standbys are
    /// not listed.
    pub standings: BTreeMap<MemberName, MemberUnavailability>,
    /// Results of steps that use the `keep` option, by name. Later runs can read them.
    pub facts: BTreeMap<String, Value>,
    /// The latest results of periodic queries, by query name and host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samples: GroupSamples,
    #[serialize_always]
    pub open_run: Option<RunId>,
    pub last_run: u64,
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub automatic: AutomaticFailoverState,
    #[serde(default, skip_serializing_if = "AgentInterventionAlerts::is_empty")]
    pub alerts: AgentInterventionAlerts,
    /// Operator actions on the group outside its runs, oldest first. Since feature level 4.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub record: VecDeque<HistoryEvent>,
    /// Whether each runbook is ready to run, and since when. Since feature level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub readiness: BTreeMap<RunbookName, LatestRunbookReadiness>,
    /// Summaries of finished runs, oldest first. They outlive the pruned runs. Since feature level 5.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub ended: VecDeque<FinishedRunSummary>,
    /// Outcome counters for all runs of each runbook. Since feature level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends: BTreeMap<RunbookName, RunResultCounts>,
    /// The group's scheduled run. Since feature level 5.
    pub booking: Option<ScheduledRun>,
    /// No automatic drill starts before this time. Since feature level 5.
    pub drill_put_off: Option<Moment>,
    /// The hosts that are trusted to fence themselves: their agents have acknowledged the lease for the current group
    /// file and epoch. An unreachable host counts as fenced after its lease expires only if it is listed here.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub holding: BTreeSet<HostName>,
    /// Hosts that are not trusted to fence themselves when their lease expires. Each maps to the reason, if it is
    /// known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub doubted: BTreeMap<HostName, String>,
    /// Since feature level 9.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub suspension: LeaseSuspensionState,
    /// The hosts under emergency control. Since feature level 9.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub emergency: BTreeMap<HostName, EmergencyHost>,
    /// The epoch whose primary is lost. During it, agents spare a standby that is promoted by hand. Since feature level 9.
    pub primary_lost_in: Option<Epoch>,
    /// Raft log index of the entry that applied the current group definition, or zero if it was not recorded.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub defined: u64,
    /// Lease settings from earlier group files in this epoch. Hosts may still hold leases that were granted under these
    /// settings.
    pub lease_before: Option<GroupLeaseSettings>,
    /// Time of the disaster recovery, if the group's primary has not been confirmed since. Since feature level 5.
    pub unsettled: Option<Moment>,
    /// Set if the primary is unconfirmed because a host has seen newer state than the coordinators. Describes what that
    /// host has seen. Since feature level 7.
    pub disputed: Option<String>,
    /// The last automatic rollback. Cleared when a run succeeds or an operator acknowledges the rollback. Since feature
    /// level 7.
    pub rollback: Option<RollbackRecord>,
    /// Steps that were skipped on unreachable hosts, by host. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped: BTreeMap<HostName, SkippedHostTasks>,
    /// The steps that are owed since the primary role last moved. Since feature level 8.
    pub owed: Option<Arc<OwedSteps>>,
    /// The synchronous standby set, if the group has a `replication` section. Since feature level 7.
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub replication: ReplicationState,
    /// The recent attempts of each repair, by member. Since feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repairs: BTreeMap<RunbookName, BTreeMap<MemberName, RepairHistory>>,
    /// Set once a rehearsal has started. Since feature level 8.
    pub rehearsals: Option<RehearsalHistory>,
}

impl Group {
    /// Returns the settings of a repair. A group has none unless its automatic mode is `on`. A group with any repair
    /// also has the built-in `catch-up`. `auto-start` needs only a `start` runbook.
    pub fn repair_rule(&self, name: &RunbookName) -> Option<RepairRule> {
        let repairs = self.definition.automatic.as_ref().map(|rule| &rule.repairs);
        if name.as_str() == AUTO_START && repairs.is_none_or(|own| !own.contains_key(name)) {
            let (runbook, _) = self.definition.runbooks.get_key_value(START)?;
            return Some(RepairRule {
                runbook: runbook.clone(),
                priority: u32::MAX,
                rate_limit: RepairRateLimit::Unlimited,
            });
        }

        let repairs = repairs?;
        let built_in = || RepairRule { runbook: name.clone(), priority: 0, rate_limit: RepairRateLimit::Unlimited };
        repairs.get(name).cloned().or_else(|| (name.as_str() == CATCH_UP && !repairs.is_empty()).then(built_in))
    }

    pub fn is_primary_lost(&self) -> bool {
        self.primary_lost_in == Some(self.epoch)
    }

    /// Whether the coordinators start repairs in this group now.
    pub fn has_active_repairs(&self) -> bool {
        self.automatic.paused.is_none()
            && self.emergency.is_empty()
            && self.definition.automatic.as_ref().is_some_and(|rule| !rule.repairs.is_empty())
    }

    /// Returns the owed steps that a repair may perform. A step that needs an operator holds back the rest of its
    /// independent sequence, or all later steps if it belongs to none.
    pub fn retriable_steps(&self) -> Option<OwedSteps> {
        let owed = self.owed.as_deref()?;
        let needs_operator = |step: &PlanStep| {
            matches!(step.work, StepOperation::Confirm { .. } | StepOperation::Approval { .. })
                || owed.held.contains(&step.id)
                || step.overwrite.is_some()
                || step.tasks().iter().any(|task| task.spec().needs_forced_run())
        };

        let (mut stages, mut held) = (Vec::new(), BTreeSet::new());
        for stage in &owed.stages {
            if stage.steps.iter().any(needs_operator) {
                held.insert(stage.sequence());
            }
            if !held.contains(&None) && !held.contains(&stage.sequence()) {
                stages.push(stage.clone());
            }
        }
        (!stages.is_empty()).then(|| OwedSteps { stages, ..owed.clone() })
    }

    /// Forgets the other repairs' attempts to rejoin `member` with the runbook of `run`, which has just rejoined it. A
    /// repair keeps its own history, so that its rate limit applies to a member that fails again and again.
    pub(crate) fn forget_rejoin_attempts(&mut self, member: &MemberName, run: &Run) {
        let rules = self.definition.automatic.iter().flat_map(|automatic| &automatic.repairs);
        for (name, _) in rules.filter(|(_, rule)| rule.runbook == run.plan.runbook) {
            let is_own = run.repair.as_ref().is_some_and(|repair| repair.name == *name);
            if let Some(histories) = self.repairs.get_mut(name).filter(|_| !is_own) {
                histories.remove(member);
            }
        }
    }

    pub fn repair_history(&self, repair: &RepairTarget) -> Option<&RepairHistory> {
        self.repairs.get(&repair.name)?.get(&repair.member)
    }

    /// Returns when a run last moved the primary role successfully. If no record of such a run remains, returns when
    /// the current primary took the role.
    pub fn last_successful_transfer(&self) -> Moment {
        self.ended.iter().rev().find(|run| run.is_successful_transfer()).map_or(self.primary_since, |run| run.ended)
    }

    /// Returns whether this group prevents the coordinators from sending role assignments to its hosts. This includes
    /// assignments for other groups on the same hosts.
    ///
    /// A group does so after a disaster recovery, until an operator confirms its primary. A group that was created
    /// after the recovery does not.
    pub fn blocks_assignments(&self, recovery: Option<RecoveryRecord>) -> bool {
        self.disputed.is_some()
            || self.unsettled.is_some_and(|since| recovery.is_none_or(|recovery| since <= recovery.at))
    }
}

/// The state retained for a removed group.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedGroup {
    pub epoch: Epoch,
    pub revision: u64,
    pub last_run: u64,
    /// The last primary. Unset if the group was removed before this field existed.
    pub primary: Option<MemberName>,
    #[serde(default, skip_serializing_if = "baton_model::is_default")]
    pub automatic: AutomaticFailoverState,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standings: BTreeMap<MemberName, MemberUnavailability>,
    /// The hosts whose members were possibly diverged. Since feature level 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub diverged_hosts: BTreeSet<HostName>,
    /// The hosts that must be told that the group was removed. Otherwise their agents would keep fencing the group, and
    /// stop services that are still in use. Since feature level 4.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<HostName>,
}

/// Why a member is not a usable standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "standing")]
pub enum MemberUnavailability {
    /// A former primary that was replaced without its participation, as in a failover. It must rejoin as a standby
    /// before the primary role can move again.
    Detached {
        by: RunId,
        since: Moment,
        /// The reason given by the run's step, or empty.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        because: String,
    },
    /// An operator declared the member permanently lost.
    Lost { since: Moment, why: String },
}

impl ReplicatedState {
    /// Returns whether the state was restored from a backup and has not yet taken over from the former cluster. See
    /// [`RecoveryRecord::provisional`].
    pub fn is_provisional(&self) -> bool {
        self.last_recovery.is_some_and(|recovery| recovery.provisional)
    }

    /// Returns the group's unfinished run, if any.
    pub fn open_run(&self, group: &GroupName) -> Option<&Run> {
        self.groups.get(group)?.open_run.as_ref().and_then(|run| self.runs.get(run))
    }

    /// Returns the group's unfinished run, unless it is a repair or a rehearsal. Other runs preempt those.
    pub fn blocking_run(&self, group: &GroupName) -> Option<&Run> {
        self.active_run(group).filter(|run| run.repair.is_none())
    }

    /// Returns the finished run that owes steps.
    pub fn owing_run(&self, group: &GroupName) -> Option<&Run> {
        self.runs.get(&self.groups.get(group)?.owed.as_ref()?.run)
    }

    /// Returns the run whose owed steps the unfinished `run` performs, however many others have attempted them.
    pub fn origin_of(&self, run: &Run) -> Option<&Run> {
        let owed = self.groups.get(&run.id.group)?.owed.as_ref()?;
        self.runs.get(&owed.run).filter(|_| !run.phase.is_finished() && owed.is_performed_by(&run.plan))
    }

    /// Returns the group's runs, ordered by number.
    pub fn runs_of(&self, group: &GroupName) -> impl DoubleEndedIterator<Item = &Run> {
        let of = |number| RunId { group: group.clone(), number };
        self.runs.range(of(0)..=of(u64::MAX)).map(|(_, run)| run)
    }

    /// Returns when Baton last changed the group: its primary was recorded, or a run finished.
    pub fn last_change(&self, group: &GroupName) -> Moment {
        let recorded = self.groups.get(group).map(|group| group.primary_since).unwrap_or_default();
        self.runs_of(group)
            .filter(|run| !run.plan.is_rehearsal())
            .filter_map(|run| run.ended)
            .fold(recorded, Moment::max)
    }

    /// Returns when the primary last changed or a run last succeeded, whichever is later. Either event may have
    /// repaired replication.
    pub fn last_success(&self, group: &GroupName) -> Moment {
        let recorded = self.groups.get(group).map(|group| group.primary_since).unwrap_or_default();
        let succeeded =
            self.runs_of(group).rev().find(|run| run.phase == RunPhase::Succeeded && !run.plan.is_rehearsal());
        succeeded.and_then(|run| run.ended).map_or(recorded, |ended| ended.max(recorded))
    }

    /// Returns the most recent finished run that affects the group's status: a run that moved the primary role, or one
    /// that was aborted and left changes on hosts.
    pub fn last_significant_run(&self, group: &GroupName) -> Option<&Run> {
        let mut ended = self.runs_of(group).rev().filter(|run| run.phase.is_finished());
        ended.find(|run| run.transferred || progress::left_changes(run, self.level))
    }

    /// Returns the aborted run whose leftover changes on hosts have not been resolved yet.
    pub fn unresolved_aborted_run(&self, group: &GroupName) -> Option<&Run> {
        let (epoch, since) = self.groups.get(group).map(|group| (group.epoch, group.primary_since))?;
        let is_open = |run: &&Run| matches!(run.phase, RunPhase::Aborted { .. }) && !run.settled;
        // The group may have been removed and recreated, and runs from before that must be ignored. Normally such runs
        // are recognized by their older epoch. But a disaster recovery also raises the epoch, so after a recovery
        // compare timestamps instead.
        let epoch_jumped = |run: &&Run| self.begun > 0 && run.ended.is_some_and(|ended| ended >= since);
        let is_current_epoch =
            |run: &&Run| run.plan.epoch.0 + u64::from(run.transferred) == epoch.0 || epoch_jumped(run);
        self.last_significant_run(group).filter(is_open).filter(is_current_epoch)
    }

    /// Returns the run that promoted the current primary. `None` if it was pruned, or if the role moved outside Baton
    /// and was only recorded.
    pub fn promoting_run(&self, group: &GroupName) -> Option<&Run> {
        let epoch = self.groups.get(group)?.epoch;
        let has_moved = |run: &&Run| run.transferred && run.plan.epoch.0 + 1 == epoch.0;
        self.runs_of(group).rev().find(has_moved).filter(|run| run.plan.runbook.as_str() != ADOPT)
    }

    /// Returns the runs during which clients lost service, and for which the return of service is not recorded yet.
    /// Newest first.
    pub fn runs_with_open_outage(&self, group: &GroupName) -> impl Iterator<Item = &Run> {
        self.runs_of(group).rev().filter(|run| run.outage.is_some_and(|outage| outage.to.is_none()))
    }

    /// Returns the lowest run number that may still be active; all earlier runs have finished. Agents use it to reject
    /// tasks from finished runs, even after they have pruned those runs from their journals.
    pub fn run_number_floor(&self, group: &GroupName) -> u64 {
        self.groups.get(group).map_or(0, |group| group.open_run.as_ref().map_or(group.last_run + 1, |open| open.number))
    }

    pub fn cached_result(&self, request: &str) -> Option<&ProposalResult> {
        self.requests.iter().find(|(id, _)| id == request).map(|(_, result)| result)
    }
}
