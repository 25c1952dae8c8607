//! The cluster's feature level: a version number for the features that every coordinator supports. Newer features are
//! not written to the Raft log or used when applying it.
//!
//! A coordinator stops at a log entry that it does not understand. If two of three stop, the cluster loses its quorum.
//! The replicated state therefore stores a feature level. [`LogCommand::RaiseLevel`] raises it once every coordinator
//! supports the next one, and new features are used only after that.
//!
//! Coordinators of different versions must compute the same state. Guard any new behaviour of `apply`, and any new
//! expression function, with `if state.level.has(GatedClusterFeature::Name)`. Add a [`GatedClusterFeature`] at the
//! unreleased feature level, and list new commands and fields in [`FEATURES_BY_LEVEL`]. The same applies to changing a
//! stored message: see `released_text.rs`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{command::Proposal, state::ReplicatedState};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The feature level of Baton's first release, which did not yet store a feature level.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The highest feature level that this binary supports.
    pub const SUPPORTED: FeatureLevel = FeatureLevel(10);

    /// Returns whether `feature` is enabled in a cluster at this feature level.
    pub fn has(self, feature: GatedClusterFeature) -> bool {
        self >= feature.level()
    }

    pub fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }
}

/// Behaviour that is enabled only from a certain feature level on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GatedClusterFeature {
    /// A skip that names a host skips only that host.
    SkipOneHost,
    /// Agents acknowledge the lease requirements of each new group file. Until its agent has done so, a host may not
    /// count as fenced when its lease expires.
    LeaseAcknowledgement,
    /// Overriding the `lease` safety check skips the wait only for unreachable hosts. An operator can also override the
    /// check during a run.
    LeaseOverridePerHost,
    /// Task deadlines allow for a slow clock on the host.
    ClockDriftAllowance,
    /// In a step that is allowed to fail, an unknown task outcome no longer always halts the run. The run continues if
    /// the task is read-only, or if it is idempotent and its process was killed.
    HarmlessUnknownOutcome,
    /// A group file can explicitly accept the risk of split brain (two primaries).
    AcceptTwoPrimaries,
    /// A group's history records operator commands that are not part of a run.
    GroupHistory,
    /// Run history entries and error messages include step names, confirmation prompts and overrides.
    DetailedHistory,
    /// An aborted run that left changes on hosts can be marked as resolved.
    SettledRuns,
    /// Finished runs are pruned by size. Runs that operators may investigate later, such as those with data loss, are
    /// kept longer.
    EvidenceRuns,
    /// The state remembers the hosts of a removed group, so that they can be told of the removal.
    RemovedGroupHosts,
    /// The built-in `adopt` runbook.
    Adopt,
    /// If an operator's skip request names no step, it applies only to the step that blocks the run, not to all failed
    /// tasks. Also, requesting a retry that is already queued is not an error.
    StepwiseDecisions,
    /// An operator's retry resets the step's attempt count.
    RetryResetsAttempts,
    /// Step names, confirmation prompts and reasons can include results that earlier steps stored with `register`.
    StepTextValues,
    /// If a step produces no result, the result previously stored under that name is kept.
    KeepKnownValues,
    /// Improvements to aborting a run. Undo steps respect the step's `parallel` limit and use the undo action's own
    /// timeout. The abort restores each member's status, and reports the changes that it did not undo.
    PreciseUndo,
    /// The actions `exec.check`, `file.digest`, `host.room` and `wait.pause`, and the file syntax released with them.
    HostCheckActions,
    /// The hash-chained audit trail.
    AuditTrail,
    /// Access files, which define each operator's permissions.
    AccessRules,
    /// Notification channels.
    Notifications,
    /// The state records whether each runbook is ready to run.
    RunbookReadiness,
    /// The state records the client downtime during a change of primary.
    OutageMeasurement,
    /// Scheduled runs, drills and summaries of finished runs.
    ScheduledRuns,
    /// The `pg.*` actions and the file syntax released with them.
    PostgresActions,
    /// New history message for a `rearm` step (which re-enables automatic failover) that finds automatic failover
    /// already enabled.
    AlreadyArmedNote,
    /// After a disaster recovery, members and hosts can be added to a group even while it has an unfinished run. This
    /// is allowed until an operator confirms the group's primary.
    RedefineDuringRecovery,
    /// Stored messages use the current wording instead of that in `released_text.rs`.
    StandardWording,
    /// The state records each group's automatic rollbacks, and the steps that were skipped because a host was
    /// unreachable. The built-in catch-up runbook can run those steps later.
    RunFollowUp,
    /// `on_failure: rollback` and the file syntax released with it.
    AutomaticRollback,
    /// The `pg.logical.state` action for PostgreSQL logical replication.
    LogicalReplicationActions,
    /// An operator's acceptance of data loss is recorded on any run, even if the run's plan expects no data loss.
    AcceptedLossOnAnyRun,
    /// Periodic queries on hosts also record replication progress. If a query result shows that replication is not
    /// synchronous, earlier evidence that it was synchronous is invalidated.
    ReplicationProgress,
    /// A group is blocked if one of its hosts has seen newer state than the recovered coordinators. Also, an aborted
    /// run's message warns that a disaster recovery may have lost the record of some steps.
    RecoveryChecks,
    /// An access file can grant permissions on hosts.
    HostGrants,
    /// An alert that becomes critical opens a new incident in PagerDuty and Opsgenie.
    IncidentEscalation,
    /// A webhook can have `headers`, and its `body` can use secrets and `notice.chat_text`.
    WebhookHeaders,
    /// Each certificate revocation has an ID.
    RevocationIds,
    /// A coordinator that starts over with an empty Raft log gets a new node ID, instead of reusing its old one.
    UniqueNodeIds,
    /// A second server under a synchronous standby's name invalidates the evidence that replication is synchronous, and
    /// a promotion must reach the position that the primary last saw confirmed.
    StandbyIdentityChecks,
    /// A revocation covers the replacement certificates in use, even if their CA's clock was ahead.
    RevokedReplacements,
    /// An abort does not count an action that only records its findings as a change that needs an undo.
    RecordingNeedsNoUndo,
    /// A failover supersedes the group's unfinished run, and the target of a move confirms its lease in advance.
    Supersession,
    /// An abort or a skip does not wait for an unreachable host, and an override that cannot help is refused.
    UnreachableHostDecision,
    /// The steps that a run has not completed after its role transfer are owed.
    OwedSteps,
    /// The notification file can name the team console.
    NotificationLinks,
    /// A retry of a finished run performs the steps that it owes.
    RetryOwedSteps,
    /// The author of a run cannot approve its owed steps in another run.
    OwedApprovals,
    /// A repair that was proposed while an operator started a rejoin does not preempt it at once.
    OperatorHeadStart,
    /// A lease can be suspended.
    LeaseSuspension,
    /// The built-in `auto-start` repair.
    AutoStart,
    /// A repair that changes nothing does not count against its rate limit.
    UncountedIdleRepairs,
    /// The leader may retry a failed repair sooner while clients cannot commit.
    ShortBackoffInOutage,
    /// A step that completes the WAL archive is owed if it fails, although its run succeeds.
    OwedArchiving,
    /// A standby whose agent is silent or whose replay is paused is synchronous, if commits would block without it.
    SilentStandbysKept,
    /// What a superseded run has left stays owed, some owed steps wait for an operator, and failovers and repairs preempt
    /// an operator's catch-up.
    UnfinishedWork,
    /// A standby may report its final position before it has replayed it.
    UnreplayedPositions,
    /// The hosts under emergency control are recorded, and so is a lost primary.
    EmergencyControl,
    /// A member that was declared lost can be the target of a failover, as a last resort.
    ReturnedMembers,
    /// The queries of `baton init` are in the audit trail.
    AuditedDiscovery,
    /// A renamed member stays detached, and a host stays possibly diverged under any member name.
    RenamedMembers,
    /// A primary that was shut down cleanly starts again on its timeline, and a planned run measures its own downtime.
    PlannedStops,
    /// A group file can accept data loss in advance, and a SQL statement does not void the proof of a promotion. An
    /// operator can vouch during any move that the old primary is off, and retries no overwrite without consent.
    AdvanceConsent,
    /// A proven failover records which WAL may be discarded, and a primary that was restored to a new timeline is outdated.
    DiscardPermits,
}

impl GatedClusterFeature {
    /// Returns the feature level that introduced this feature. The value never changes after that feature level is
    /// released.
    pub const fn level(self) -> FeatureLevel {
        match self {
            Self::SkipOneHost => FeatureLevel(2),
            Self::LeaseAcknowledgement
            | Self::LeaseOverridePerHost
            | Self::ClockDriftAllowance
            | Self::HarmlessUnknownOutcome
            | Self::AcceptTwoPrimaries => FeatureLevel(3),
            Self::GroupHistory
            | Self::DetailedHistory
            | Self::SettledRuns
            | Self::EvidenceRuns
            | Self::RemovedGroupHosts
            | Self::Adopt
            | Self::StepwiseDecisions
            | Self::RetryResetsAttempts
            | Self::StepTextValues
            | Self::KeepKnownValues
            | Self::PreciseUndo
            | Self::HostCheckActions => FeatureLevel(4),
            Self::AuditTrail
            | Self::AccessRules
            | Self::Notifications
            | Self::RunbookReadiness
            | Self::OutageMeasurement
            | Self::ScheduledRuns
            | Self::PostgresActions
            | Self::AlreadyArmedNote => FeatureLevel(5),
            Self::RedefineDuringRecovery => FeatureLevel(6),
            Self::StandardWording
            | Self::RunFollowUp
            | Self::AutomaticRollback
            | Self::LogicalReplicationActions
            | Self::AcceptedLossOnAnyRun
            | Self::ReplicationProgress
            | Self::RecoveryChecks
            | Self::HostGrants
            | Self::IncidentEscalation
            | Self::WebhookHeaders
            | Self::RevocationIds
            | Self::UniqueNodeIds => FeatureLevel(7),
            Self::StandbyIdentityChecks
            | Self::RevokedReplacements
            | Self::RecordingNeedsNoUndo
            | Self::Supersession
            | Self::UnreachableHostDecision
            | Self::OwedSteps
            | Self::NotificationLinks => FeatureLevel(8),
            Self::RetryOwedSteps
            | Self::OwedApprovals
            | Self::OperatorHeadStart
            | Self::LeaseSuspension
            | Self::AutoStart
            | Self::UncountedIdleRepairs
            | Self::ShortBackoffInOutage
            | Self::OwedArchiving
            | Self::SilentStandbysKept
            | Self::UnfinishedWork
            | Self::UnreplayedPositions
            | Self::EmergencyControl
            | Self::ReturnedMembers
            | Self::AuditedDiscovery
            | Self::RenamedMembers
            | Self::PlannedStops => FeatureLevel(9),
            Self::AdvanceConsent | Self::DiscardPermits => FeatureLevel(10),
        }
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        FeatureLevel::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Every field and command added since the first release, with the feature level that introduced it. A test detects
/// missing entries.
///
/// Each path addresses the JSON of a proposal or, if it starts with `state`, of the replicated state. `.*` matches each
/// item of a list or map. `[key=word]` matches an object whose `key` is `word`, and `=word` matches the value `word`
/// itself. A path covers everything below it. A missing or null field requires no feature level.
pub const FEATURES_BY_LEVEL: &[(FeatureLevel, &str)] = &[
    (FeatureLevel(2), "command[command=raise_level]"),
    (FeatureLevel(2), "state.level"),
    (FeatureLevel(3), "command[command=define_group].as_before"),
    (FeatureLevel(3), "command[command=reopen_lease]"),
    (FeatureLevel(3), "command[command=record_holding].index"),
    (FeatureLevel(3), "command[command=doubt_holding]"),
    (FeatureLevel(3), "command[command=forget_lease]"),
    (FeatureLevel(3), "state.groups.*.doubted"),
    (FeatureLevel(3), "state.groups.*.defined"),
    (FeatureLevel(4), "state.groups.*.record"),
    (FeatureLevel(4), "state.removed.*.hosts"),
    (FeatureLevel(4), "state.runs.*.before"),
    (FeatureLevel(4), "state.runs.*.settled"),
    (FeatureLevel(4), "state.runs.*.steps.*.name"),
    (FeatureLevel(4), "state.runs.*.steps.*.question"),
    (FeatureLevel(4), "state.runs.*.steps.*.tasks.*.spent"),
    (FeatureLevel(5), "command[command=change_members]"),
    (FeatureLevel(5), "command[command=revoke]"),
    (FeatureLevel(5), "state.revoked"),
    (FeatureLevel(5), "state.audit.trail"),
    (FeatureLevel(5), "command[command=define_access]"),
    (FeatureLevel(5), "state.access"),
    (FeatureLevel(5), "command[command=define_notices]"),
    (FeatureLevel(5), "command[command=note_matters]"),
    (FeatureLevel(5), "command[command=record_told]"),
    (FeatureLevel(5), "state.notices"),
    (FeatureLevel(5), "command[command=record_readiness]"),
    (FeatureLevel(5), "state.groups.*.readiness"),
    (FeatureLevel(5), "command[command=begin_anew]"),
    (FeatureLevel(5), "command[command=confirm_primary]"),
    (FeatureLevel(5), "state.begun"),
    (FeatureLevel(5), "state.anew"),
    (FeatureLevel(5), "state.groups.*.unsettled"),
    (FeatureLevel(5), "command[command=record_serving]"),
    (FeatureLevel(5), "state.runs.*.outage"),
    (FeatureLevel(5), "state.groups.*.ended"),
    (FeatureLevel(5), "state.groups.*.ends"),
    (FeatureLevel(5), "command[command=book_run]"),
    (FeatureLevel(5), "command[command=unbook]"),
    (FeatureLevel(5), "command[command=start_booked]"),
    (FeatureLevel(5), "command[command=miss_booking]"),
    (FeatureLevel(5), "state.groups.*.booking"),
    (FeatureLevel(5), "command[command=book_drill]"),
    (FeatureLevel(5), "command[command=put_off_drill]"),
    (FeatureLevel(5), "state.groups.*.drill_put_off"),
    (FeatureLevel(5), "state.runs.*.drill"),
    (FeatureLevel(7), "command[command=start_run].plan.stages.*.steps.*.on_failure=rollback"),
    (FeatureLevel(7), "command[command=start_run].plan.stages.*.steps.*.overwrite"),
    (FeatureLevel(7), "command[command=start_run].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (FeatureLevel(7), "command[command=book_run].plan.stages.*.steps.*.on_failure=rollback"),
    (FeatureLevel(7), "command[command=book_run].plan.stages.*.steps.*.overwrite"),
    (FeatureLevel(7), "command[command=book_run].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (FeatureLevel(7), "command[command=start_booked].plan.stages.*.steps.*.on_failure=rollback"),
    (FeatureLevel(7), "command[command=start_booked].plan.stages.*.steps.*.overwrite"),
    (FeatureLevel(7), "command[command=start_booked].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (FeatureLevel(7), "state.runs.*.plan.stages.*.steps.*.on_failure=rollback"),
    (FeatureLevel(7), "state.runs.*.plan.stages.*.steps.*.overwrite"),
    (FeatureLevel(7), "state.runs.*.plan.stages.*.steps.*.depends_on_earlier_steps"),
    (FeatureLevel(7), "state.groups.*.booking.shown.stages.*.steps.*.on_failure=rollback"),
    (FeatureLevel(7), "state.groups.*.booking.shown.stages.*.steps.*.overwrite"),
    (FeatureLevel(7), "state.groups.*.booking.shown.stages.*.steps.*.depends_on_earlier_steps"),
    (FeatureLevel(7), "command[command=define_access].access.access.*.hosts"),
    (FeatureLevel(7), "state.access.access.*.hosts"),
    (FeatureLevel(7), "command[command=record_told].taken.*.escalated"),
    (FeatureLevel(7), "state.notices.noted.*.told.*.escalated"),
    (FeatureLevel(7), "command[command=revoke].id"),
    (FeatureLevel(7), "state.revocation_ids"),
    (FeatureLevel(7), "state.superseded_revocations"),
    (FeatureLevel(7), "command[command=record_sample].sampled.progress"),
    (FeatureLevel(7), "state.groups.*.samples.*.*.latest.progress"),
    (FeatureLevel(7), "state.groups.*.samples.*.*.as_primary.progress"),
    (FeatureLevel(7), "command[command=begin_anew].provisional"),
    (FeatureLevel(7), "state.anew.provisional"),
    (FeatureLevel(7), "command[command=dispute_group]"),
    (FeatureLevel(7), "state.groups.*.disputed"),
    (FeatureLevel(7), "state.groups.*.rollback"),
    (FeatureLevel(7), "state.groups.*.skipped"),
    (FeatureLevel(7), "state.runs.*.rollback_cause"),
    (FeatureLevel(7), "command[command=start_repair]"),
    (FeatureLevel(7), "command[command=define_group].definition.replication"),
    (FeatureLevel(7), "command[command=define_group].definition.automatic.repairs"),
    (FeatureLevel(7), "state.groups.*.definition.replication"),
    (FeatureLevel(7), "state.groups.*.definition.automatic.repairs"),
    (FeatureLevel(7), "state.groups.*.replication"),
    (FeatureLevel(7), "state.groups.*.repairs"),
    (FeatureLevel(7), "state.runs.*.repair"),
    (FeatureLevel(7), "state.runs.*.replication"),
    (FeatureLevel(7), "command[command=pause_run]"),
    (FeatureLevel(7), "command[command=resolve_gate]"),
    (FeatureLevel(7), "command[command=start_site_move]"),
    (FeatureLevel(7), "command[command=control_site_move]"),
    (FeatureLevel(7), "command[command=define_group].definition.depends_on"),
    (FeatureLevel(7), "state.groups.*.definition.depends_on"),
    (FeatureLevel(7), "state.requests.*.1[answer=site_move_started]"),
    (FeatureLevel(7), "state.runs.*.site_move"),
    (FeatureLevel(7), "state.runs.*.gates"),
    (FeatureLevel(7), "state.site_moves"),
    (FeatureLevel(8), "command[command=revoke].replaced_until"),
    (FeatureLevel(8), "command[command=start_run].plan.supersedes"),
    (FeatureLevel(8), "command[command=start_repair].plan.supersedes"),
    (FeatureLevel(8), "command[command=book_run].plan.supersedes"),
    (FeatureLevel(8), "command[command=start_booked].plan.supersedes"),
    (FeatureLevel(8), "command[command=start_site_move].start.runs.*.plan.supersedes"),
    (FeatureLevel(8), "state.runs.*.plan.supersedes"),
    (FeatureLevel(8), "state.groups.*.booking.shown.supersedes"),
    (FeatureLevel(8), "command[command=start_run].plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "command[command=start_repair].plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "command[command=book_run].plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "command[command=start_booked].plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "command[command=start_site_move].start.runs.*.plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "state.runs.*.plan.stages.*.steps.*.independent"),
    (FeatureLevel(8), "state.groups.*.booking.shown.stages.*.steps.*.independent"),
    (FeatureLevel(8), "state.runs.*.postponed"),
    (FeatureLevel(8), "state.groups.*.owed"),
    (FeatureLevel(8), "command[command=define_group].definition.replication.keeps_count"),
    (FeatureLevel(8), "command[command=define_group].definition.replication.sites"),
    (FeatureLevel(8), "command[command=define_group].definition.replication.synchronous.site"),
    (FeatureLevel(8), "state.groups.*.definition.replication.keeps_count"),
    (FeatureLevel(8), "state.groups.*.definition.replication.sites"),
    (FeatureLevel(8), "state.groups.*.definition.replication.synchronous.site"),
    (FeatureLevel(8), "state.groups.*.replication.kept_count"),
    (FeatureLevel(8), "state.groups.*.replication.reserves"),
    (FeatureLevel(8), "state.groups.*.rehearsals"),
    (FeatureLevel(8), "state.groups.*.ended.*.skipped_failure"),
    (FeatureLevel(8), "state.site_moves.*.groups.*.result.skipped_failure"),
    (FeatureLevel(8), "command[command=book_site_move]"),
    (FeatureLevel(8), "command[command=start_site_move].start.scheduled"),
    (FeatureLevel(8), "command[command=start_site_move].start.runs.*.drill"),
    (FeatureLevel(8), "state.groups.*.booking.site_move"),
    (FeatureLevel(9), "command[command=start_run].plan.stages.*.steps.*.work[work=detach].maintenance"),
    (FeatureLevel(9), "command[command=start_repair].plan.stages.*.steps.*.work[work=detach].maintenance"),
    (FeatureLevel(9), "command[command=book_run].plan.stages.*.steps.*.work[work=detach].maintenance"),
    (FeatureLevel(9), "command[command=start_booked].plan.stages.*.steps.*.work[work=detach].maintenance"),
    (
        FeatureLevel(9),
        "command[command=start_site_move].start.runs.*.plan.stages.*.steps.*.work[work=detach].maintenance",
    ),
    (FeatureLevel(9), "state.runs.*.plan.stages.*.steps.*.work[work=detach].maintenance"),
    (FeatureLevel(9), "state.groups.*.booking.shown.stages.*.steps.*.work[work=detach].maintenance"),
    (
        FeatureLevel(9),
        "command[command=book_site_move].start.runs.*.plan.stages.*.steps.*.work[work=detach].maintenance",
    ),
    (FeatureLevel(9), "state.groups.*.owed.stages.*.steps.*.work[work=detach].maintenance"),
    (FeatureLevel(9), "state.groups.*.replication.removed_diverged_hosts"),
    (FeatureLevel(9), "state.removed.*.diverged_hosts"),
    (FeatureLevel(9), "state.runs.*.handover"),
    (FeatureLevel(9), "state.runs.*.retry_of"),
    (FeatureLevel(9), "command[command=suspend_lease]"),
    (FeatureLevel(9), "command[command=set_automatic].word=pause_keep_running"),
    (FeatureLevel(9), "state.groups.*.suspension"),
    (FeatureLevel(9), "command[command=record_emergency]"),
    (FeatureLevel(9), "command[command=record_lost_primary]"),
    (FeatureLevel(9), "command[command=record_discovery]"),
    (FeatureLevel(9), "command[command=record_channel_test]"),
    (FeatureLevel(9), "state.notices.tests"),
    (FeatureLevel(9), "state.groups.*.emergency"),
    (FeatureLevel(9), "state.groups.*.automatic.is_group_stopped"),
    (FeatureLevel(9), "state.removed.*.automatic.is_group_stopped"),
    (FeatureLevel(9), "state.groups.*.primary_lost_in"),
    (FeatureLevel(9), "state.runs.*.aborted_at"),
    (FeatureLevel(9), "state.groups.*.owed.held"),
    (FeatureLevel(9), "state.groups.*.skipped.*.is_held"),
    (FeatureLevel(9), "state.runs.*.replication.replicas.*.is_replaying"),
    (FeatureLevel(9), "state.runs.*.replication.replicas.*.would_not_start"),
    (FeatureLevel(9), "command[command=define_group].definition.replication.fencing=standbys"),
    (FeatureLevel(9), "state.groups.*.definition.replication.fencing=standbys"),
    (FeatureLevel(9), "command[command=record_sample].sampled.progress.differs_since"),
    (FeatureLevel(9), "state.groups.*.samples.*.*.latest.progress.differs_since"),
    (FeatureLevel(9), "state.groups.*.samples.*.*.as_primary.progress.differs_since"),
    (FeatureLevel(10), "state.groups.*.replication.discard_permits"),
    (FeatureLevel(10), "state.groups.*.replication.promoted_timeline"),
    (FeatureLevel(10), "state.groups.*.replication.refused_discards"),
    (FeatureLevel(10), "state.groups.*.replication.restored_timeline"),
];

/// Returns the feature level required to apply this proposal.
pub fn required_for_proposal(proposal: &Proposal) -> FeatureLevel {
    required_level(
        FEATURES_BY_LEVEL,
        &serde_json::to_value(proposal).expect("proposals have string keys and no failing serializers"),
    )
}

/// Returns the feature level required to load this state.
pub fn required_for_state(state: &ReplicatedState) -> FeatureLevel {
    required_level(FEATURES_BY_LEVEL, &json!({ "state": state }))
}

fn required_level(features: &[(FeatureLevel, &str)], document: &Value) -> FeatureLevel {
    let levels = features.iter().filter(|(_, path)| has_path(document, path)).map(|(level, _)| *level);
    levels.max().unwrap_or(FeatureLevel::FIRST)
}

/// Returns whether the JSON document has a value at `path`, written as in `FEATURES_BY_LEVEL`. The first key has no
/// leading dot.
fn has_path(value: &Value, path: &str) -> bool {
    if path.is_empty() {
        return !value.is_null();
    }
    if let Some(literal) = path.strip_prefix('=') {
        return value == literal;
    }
    if let Some((tag, rest)) = path.strip_prefix('[').and_then(|path| path.split_once(']')) {
        let tagged =
            tag.split_once('=').is_some_and(|(key, literal)| value.get(key).is_some_and(|actual| actual == literal));
        return tagged && has_path(value, rest);
    }
    let path = path.strip_prefix('.').unwrap_or(path);
    let (key, rest) = path.split_at(path.find(['.', '[', '=']).unwrap_or(path.len()));
    match value {
        Value::Object(fields) if key == "*" => fields.values().any(|value| has_path(value, rest)),
        Value::Object(fields) => fields.get(key).is_some_and(|value| has_path(value, rest)),
        Value::Array(items) if key == "*" => items.iter().any(|value| has_path(value, rest)),
        Value::Array(items) => {
            key.parse().ok().and_then(|at: usize| items.get(at)).is_some_and(|item| has_path(item, rest))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_command_requires_feature_level_of_its_newest_field() {
        let features = &[
            (FeatureLevel(2), "command[command=frobnicate]"),
            (FeatureLevel(3), "command[command=start].plan.stages.*.steps.*.gently"),
            (FeatureLevel(4), "command[command=start].plan.mode=wild"),
            (FeatureLevel(5), "command[command=start].pair.1.new"),
        ];
        let start = |plan: Value| json!({ "command": { "command": "start", "plan": plan, "pair": [1, {}] } });
        let gently = |how: Value| start(json!({ "stages": [{ "steps": [{ "id": 1 }, { "gently": how }] }] }));
        for (document, level) in [
            (json!({ "command": { "command": "frobnicate" } }), 2),
            (json!({ "command": { "command": "stop", "plan": { "mode": "wild" } } }), 1),
            (gently(json!(false)), 3),
            (gently(Value::Null), 1),
            (start(json!({ "stages": [] })), 1),
            (start(json!({ "mode": "tame" })), 1),
            (start(json!({ "mode": "wild" })), 4),
            (json!({ "command": { "command": "start", "pair": [{ "new": 1 }, { "new": 1 }] } }), 5),
        ] {
            assert_eq!(required_level(features, &document), FeatureLevel(level), "{document}");
        }
    }
}
