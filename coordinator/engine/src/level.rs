//! The cluster's feature level: a version number for the features that every coordinator supports. Newer features are
//! not written to the Raft log or used when applying it.
//!
//! A coordinator stops at a log entry that it does not understand. If two of three stop, the cluster loses its quorum.
//! The replicated state therefore stores a feature level. [`LogCommand::RaiseLevel`] raises it once every coordinator
//! supports the next one, and new features are used only after that.
//!
//! A coordinator replays the entries of every level, but runs only from [`FeatureLevel::OLDEST_LIVE`] on.
//!
//! Coordinators of different versions must compute the same state. Guard any new behaviour of `apply`, any new
//! expression function and any change to a stored message with a `GatedClusterFeature` of the unreleased level. List new
//! commands and fields in [`FEATURES_BY_LEVEL`].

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
    /// The previous release's feature level. Below it, a coordinator replays the log and votes, but serves no operator
    /// and runs no leader task.
    pub const OLDEST_LIVE: FeatureLevel = FeatureLevel(9);
    /// The highest feature level that this binary supports.
    pub const SUPPORTED: FeatureLevel = FeatureLevel(10);

    /// Returns whether `feature` is enabled in a cluster at this feature level.
    pub(crate) fn has(self, feature: GatedClusterFeature) -> bool {
        self >= feature.level()
    }

    pub fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }
}

/// Behaviour of `apply` that is enabled only from a certain feature level on. A replay needs each gate for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatedClusterFeature {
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
    /// The hash-chained audit trail.
    AuditTrail,
    /// The state records whether each runbook is ready to run.
    RunbookReadiness,
    /// The state records the client downtime during a change of primary.
    OutageMeasurement,
    /// Scheduled runs, drills and summaries of finished runs.
    ScheduledRuns,
    /// After a disaster recovery, members and hosts can be added to a group even while it has an unfinished run. This
    /// is allowed until an operator confirms the group's primary.
    RedefineDuringRecovery,
    /// Four audit lines have their current wording.
    StandardAuditWording,
    /// The state records each group's automatic rollbacks, and the steps that were skipped because a host was
    /// unreachable. The built-in catch-up runbook can run those steps later.
    RunFollowUp,
    /// `on_failure: rollback` and the file syntax released with it.
    AutomaticRollback,
    /// An operator's acceptance of data loss is recorded on any run, even if the run's plan expects no data loss.
    AcceptedLossOnAnyRun,
    /// Periodic queries on hosts also record replication progress. If a query result shows that replication is not
    /// synchronous, earlier evidence that it was synchronous is invalidated.
    ReplicationProgress,
    /// A group is blocked if one of its hosts has seen newer state than the recovered coordinators. Also, an aborted
    /// run's message warns that a disaster recovery may have lost the record of some steps.
    RecoveryChecks,
    /// An alert that becomes critical opens a new incident in PagerDuty and Opsgenie.
    IncidentEscalation,
    /// A second server under a synchronous standby's name invalidates the evidence that replication is synchronous, and
    /// a promotion must reach the position that the primary last saw confirmed.
    StandbyIdentityChecks,
    /// An abort does not count an action that only records its findings as a change that needs an undo.
    RecordingNeedsNoUndo,
    /// A failover supersedes the group's unfinished run, and the target of a move confirms its lease in advance.
    Supersession,
    /// An abort or a skip does not wait for an unreachable host, and an override that cannot help is refused.
    UnreachableHostDecision,
    /// The steps that a run has not completed after its role transfer are owed.
    OwedSteps,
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
    /// A renamed member stays detached, and a host stays possibly diverged under any member name.
    RenamedMembers,
    /// A primary that was shut down cleanly starts again on its timeline, and a planned run measures its own downtime.
    PlannedStops,
    /// A group file can accept data loss in advance, and a SQL statement does not void the proof of a promotion. An
    /// operator can vouch during any move that the old primary is off, and retries no overwrite without consent.
    AdvanceConsent,
    /// A proven failover records which WAL may be discarded, and a primary that was restored to a new timeline is outdated.
    DiscardPermits,
    /// A refusal names `baton schedule list` instead of its former alias.
    ScheduleListRemedy,
    /// A restarted standby is trusted if its data is whole, and one whose agent is silent stays synchronous while it is
    /// needed.
    StandbyData,
    /// The leader decides whether the cooldown applies, because only it knows whether the primary's host is lost.
    CooldownByLeader,
    /// A sample may have up to `STORED_SAMPLE_BYTES_MAX`.
    LargeSamples,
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
            | Self::HarmlessUnknownOutcome => FeatureLevel(3),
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
            | Self::PreciseUndo => FeatureLevel(4),
            Self::AuditTrail | Self::RunbookReadiness | Self::OutageMeasurement | Self::ScheduledRuns => {
                FeatureLevel(5)
            }
            Self::RedefineDuringRecovery => FeatureLevel(6),
            Self::StandardAuditWording
            | Self::RunFollowUp
            | Self::AutomaticRollback
            | Self::AcceptedLossOnAnyRun
            | Self::ReplicationProgress
            | Self::RecoveryChecks
            | Self::IncidentEscalation => FeatureLevel(7),
            Self::StandbyIdentityChecks
            | Self::RecordingNeedsNoUndo
            | Self::Supersession
            | Self::UnreachableHostDecision
            | Self::OwedSteps => FeatureLevel(8),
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
            | Self::RenamedMembers
            | Self::PlannedStops => FeatureLevel(9),
            Self::AdvanceConsent
            | Self::DiscardPermits
            | Self::ScheduleListRemedy
            | Self::StandbyData
            | Self::CooldownByLeader
            | Self::LargeSamples => FeatureLevel(10),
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

/// Every field and command added since [`FeatureLevel::OLDEST_LIVE`], with the feature level that introduced it. A test detects
/// missing entries.
///
/// Each path addresses the JSON of a proposal or, if it starts with `state`, of the replicated state. `.*` matches each
/// item of a list or map. `[key=word]` matches an object whose `key` is `word`, and `=word` matches the value `word`
/// itself. A path covers everything below it. A missing or null field requires no feature level.
pub const FEATURES_BY_LEVEL: &[(FeatureLevel, &str)] = &[
    (FeatureLevel(10), "state.groups.*.replication.discard_permits"),
    (FeatureLevel(10), "state.groups.*.replication.promoted_timeline"),
    (FeatureLevel(10), "state.groups.*.replication.refused_discards"),
    (FeatureLevel(10), "state.groups.*.replication.restored_timeline"),
    (FeatureLevel(10), "state.groups.*.replication.trusted_logs"),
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
