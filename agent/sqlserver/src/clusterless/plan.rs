//! Decides the next step of a planned failover with CLUSTER_TYPE = NONE. These functions do no I/O.
//!
//! The sequence is Microsoft's "Manual failover without data loss" (MicrosoftDocs/sql-docs,
//! `ss-force-failover-read-scale-out.md`):
//!
//! 1. Raise REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT, then check that the target is synchronized. From then on, the
//!    target has every acknowledged commit. Microsoft sets 1. Baton requires every synchronous secondary, because with
//!    1 another secondary could acknowledge a commit that the target lacks.
//! 2. Take the primary and the other secondaries offline.
//! 3. Force a failover to the target.
//! 4. Restore the setting, make the offline replicas secondaries, and resume their data movement.
//!
//! Microsoft's last step, re-creating the listener, is left to the runbook: only the site knows the new address.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::super::{
    commits::required_secondaries_clause,
    decide::{AvailabilityGroupFailoverStatus, decide_forced_failover, decide_planned_failover},
    force_failover::FORCED_FAILOVER_CLAUSE,
    send::{alter_group_sql, set_hadr_sql},
    state::{
        AvailabilityGroupState, AvailabilityReplicaRole, AvailabilityReplicaState, DatabaseSynchronizationState,
        ReplicaAvailabilityMode, ReplicaOperationalState, same_name,
    },
};

const BECOME_SECONDARY_CLAUSE: &str = "SET (ROLE = SECONDARY)";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverStage {
    /// The setting may have been raised.
    Preparing,
    /// The target was synchronized after the setting was raised. The source may have been taken offline.
    Verified,
    /// The source accepted OFFLINE. Its RESOLVING role alone does not prove that: a restarting primary reports it too.
    Offline,
    /// The forced failover may have been sent.
    Promoting,
    /// The target has been primary and may have accepted writes, so the failover cannot be reverted.
    Promoted,
}

/// An unfinished failover, with everything that is needed to finish or revert it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterlessFailover {
    pub source: String,
    /// Equal to `source` while a failover is being reverted.
    pub target: String,
    pub stage: FailoverStage,
    /// REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT before the failover.
    pub original_required: i64,
    /// The value of that setting during the failover.
    pub required: i64,
    /// The replica and database names of the copies that were not suspended before. Only these are resumed, because
    /// another copy may have writes that resuming would discard.
    pub replicating: Vec<(String, String)>,
    /// While a failover is being reverted: its original target.
    pub abandoned_target: Option<String>,
    /// False if the progress was loaded from a file. An operator may have promoted the target in the meantime, so the
    /// stage no longer proves that it was never primary.
    #[serde(skip)]
    pub is_uninterrupted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailoverStatement {
    RequireSecondaries(i64),
    Offline,
    Promote,
    BecomeSecondary,
    Resume { database: String },
}

/// A statement and the replica that must run it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedStatement {
    pub replica: String,
    pub statement: FailoverStatement,
}

impl PlannedStatement {
    fn new(replica: &AvailabilityReplicaState, statement: FailoverStatement) -> Self {
        Self { replica: replica.name.clone(), statement }
    }

    pub fn sql(&self, group: &str) -> String {
        match &self.statement {
            FailoverStatement::RequireSecondaries(count) => {
                alter_group_sql(group, &required_secondaries_clause(*count))
            }
            FailoverStatement::Offline => alter_group_sql(group, "OFFLINE"),
            FailoverStatement::Promote => alter_group_sql(group, FORCED_FAILOVER_CLAUSE),
            FailoverStatement::BecomeSecondary => alter_group_sql(group, BECOME_SECONDARY_CLAUSE),
            FailoverStatement::Resume { database } => set_hadr_sql(database, "RESUME"),
        }
    }

    /// Whether the new primary works without this statement.
    pub fn is_optional(&self) -> bool {
        matches!(self.statement, FailoverStatement::BecomeSecondary | FailoverStatement::Resume { .. })
    }

    pub fn is_promotion(&self) -> bool {
        self.statement == FailoverStatement::Promote
    }
}

/// What to do when a wait takes too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutPolicy {
    Fail,
    /// The new primary works, so the failover succeeds with a warning.
    Warn,
    /// Database recovery may take minutes, so only the step's timeout applies.
    KeepWaiting,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStep {
    /// Save this progress, then plan again.
    Save(ClusterlessFailover),
    /// Send the statements, if any, and plan again. `reason` starts with "waiting".
    Wait {
        statements: Vec<PlannedStatement>,
        reason: String,
        on_timeout: TimeoutPolicy,
    },
    Impossible(String),
    Done {
        warning: Option<String>,
    },
}

fn wait(statements: impl IntoIterator<Item = PlannedStatement>, reason: String, on_timeout: TimeoutPolicy) -> NextStep {
    NextStep::Wait { statements: statements.into_iter().collect(), reason, on_timeout }
}

fn is_being_promoted(replica: &AvailabilityReplicaState) -> bool {
    replica.operation == Some(ReplicaOperationalState::PendingFailover)
}

fn is_settled_secondary(replica: &AvailabilityReplicaState) -> bool {
    replica.role == AvailabilityReplicaRole::Secondary && !is_being_promoted(replica)
}

impl fmt::Display for ClusterlessFailover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_reverting() {
            true => write!(f, "return of the primary role to {}", self.source),
            false => write!(f, "failover from {} to {}", self.source, self.target),
        }
    }
}

impl ClusterlessFailover {
    pub fn new(state: &AvailabilityGroupState, primary: &AvailabilityReplicaState, target: &str) -> Self {
        let synchronous_secondaries = primary.modes.iter().filter(|(name, modes)| {
            !same_name(name, &primary.name) && modes.availability == Some(ReplicaAvailabilityMode::Synchronous)
        });
        let original_required = primary.required_secondaries.unwrap_or(0);
        let copies =
            state.reporting_replicas().filter(|replica| replica.connected == Some(true) || *replica == primary);
        let copies = copies.flat_map(AvailabilityReplicaState::local_databases).filter(|copy| !copy.is_suspended());
        Self {
            source: primary.name.clone(),
            target: target.to_owned(),
            stage: FailoverStage::Preparing,
            original_required,
            required: (synchronous_secondaries.count() as i64).max(original_required).max(1),
            replicating: copies.map(|copy| (copy.replica.clone(), copy.database.clone())).collect(),
            abandoned_target: None,
            is_uninterrupted: true,
        }
    }

    fn is_reverting(&self) -> bool {
        same_name(&self.source, &self.target)
    }

    fn at(&self, stage: FailoverStage) -> Self {
        Self { stage, ..self.clone() }
    }

    /// Returns the plan that gives the source its role back, or `None` if the target is, was or may become primary.
    pub fn reverted(&self, state: &AvailabilityGroupState) -> Option<Self> {
        let source = state.replica(&self.source).filter(|_| !self.is_reverting())?;
        let is_safe = match self.stage {
            FailoverStage::Promoted => false,
            FailoverStage::Promoting => state.replica(&self.target).is_some_and(is_settled_secondary),
            _ => self.rules_out_promotion(state.replica(&self.target)),
        };
        let is_undisturbed = self.stage == FailoverStage::Preparing && source.role == AvailabilityReplicaRole::Primary;
        is_safe.then(|| Self {
            target: self.source.clone(),
            abandoned_target: Some(self.target.clone()),
            replicating: if is_undisturbed { Vec::new() } else { self.replicating.clone() },
            ..self.at(FailoverStage::Promoting)
        })
    }

    /// Whether a replica that Baton has not promoted is certainly not primary. `None` is an unreachable replica.
    fn rules_out_promotion(&self, replica: Option<&AvailabilityReplicaState>) -> bool {
        match replica {
            Some(replica) if replica.role == AvailabilityReplicaRole::Primary || is_being_promoted(replica) => false,
            Some(replica) if replica.role == AvailabilityReplicaRole::Secondary => true,
            // A restarting primary is RESOLVING.
            Some(_) | None => self.is_uninterrupted,
        }
    }

    /// Returns the progress to save after SQL Server accepted a statement, if the replicas' state cannot show it.
    pub fn after_accepted(&self, sent: &PlannedStatement) -> Option<Self> {
        let is_source_offline = sent.statement == FailoverStatement::Offline && same_name(&sent.replica, &self.source);
        (is_source_offline && self.stage == FailoverStage::Verified).then(|| self.at(FailoverStage::Offline))
    }

    pub fn next_step(&self, state: &AvailabilityGroupState) -> NextStep {
        let unreachable = |name: &str| wait(None, format!("waiting for {name} to respond"), TimeoutPolicy::Fail);
        let Some(target) = state.replica(&self.target) else { return unreachable(&self.target) };
        let abandoned = self.abandoned_target.as_ref().filter(|_| self.stage < FailoverStage::Promoted);
        if let Some(name) = abandoned.filter(|name| !self.rules_out_promotion(state.replica(name))) {
            return wait(None, format!("waiting for {name} to confirm that it is a secondary"), TimeoutPolicy::Fail);
        }
        match (target.role == AvailabilityReplicaRole::Primary, self.stage) {
            (true, FailoverStage::Promoted) => self.finish(state, target),
            (true, FailoverStage::Promoting) => NextStep::Save(self.at(FailoverStage::Promoted)),
            // The target was promoted outside Baton, so the source may have writes that resuming would discard.
            (true, _) => NextStep::Save(Self { replicating: Vec::new(), ..self.at(FailoverStage::Promoted) }),
            (false, FailoverStage::Promoted) => {
                wait(None, format!("waiting for {} to be primary again", target.name), TimeoutPolicy::Fail)
            }
            (false, _) if is_being_promoted(target) => {
                wait(None, format!("waiting for {} to become primary", target.name), TimeoutPolicy::KeepWaiting)
            }
            (false, _) if self.is_reverting() => self.promote(state, target),
            // Without the source, nothing shows that it is still offline and has accepted no further writes.
            (false, _) => match state.replica(&self.source) {
                Some(source) => self.demote(state, source).unwrap_or_else(|| self.promote(state, target)),
                None => unreachable(&self.source),
            },
        }
    }

    /// Plans steps 1 and 2. Returns `None` once they are complete.
    fn demote(&self, state: &AvailabilityGroupState, source: &AvailabilityReplicaState) -> Option<NextStep> {
        let is_raised = source.required_secondaries >= Some(self.required);
        if self.stage == FailoverStage::Preparing {
            return Some(self.verify(state, source, is_raised));
        }
        if !is_raised {
            // The setting was lowered outside Baton, so the target may lack commits again.
            return Some(NextStep::Save(self.at(FailoverStage::Preparing)));
        }
        let may_be_primary = match source.role {
            AvailabilityReplicaRole::Primary => true,
            AvailabilityReplicaRole::Resolving => self.stage == FailoverStage::Verified,
            AvailabilityReplicaRole::Secondary => false,
        };
        let is_other_secondary = |replica: &&AvailabilityReplicaState| {
            replica.role == AvailabilityReplicaRole::Secondary
                && [&self.source, &self.target].iter().all(|name| !same_name(name, &replica.name))
                && self.replicating.iter().any(|(name, _)| same_name(name, &replica.name))
        };
        let online = if may_be_primary { source } else { state.reporting_replicas().find(is_other_secondary)? };
        let reason = format!("waiting for {} to go offline", online.name);
        Some(wait([PlannedStatement::new(online, FailoverStatement::Offline)], reason, TimeoutPolicy::Fail))
    }

    /// Plans step 1. An instance's report shows the setting as it was before the databases' states were read.
    fn verify(&self, state: &AvailabilityGroupState, source: &AvailabilityReplicaState, is_raised: bool) -> NextStep {
        if source.role != AvailabilityReplicaRole::Primary {
            return wait(None, format!("waiting for {} to be primary again", source.name), TimeoutPolicy::Fail);
        }
        match decide_planned_failover(&state.with_target(&self.target)) {
            Ok(AvailabilityGroupFailoverStatus::Ready(_)) if is_raised => {
                NextStep::Save(self.at(FailoverStage::Verified))
            }
            Ok(AvailabilityGroupFailoverStatus::Ready(_)) => wait(
                [PlannedStatement::new(source, FailoverStatement::RequireSecondaries(self.required))],
                format!("waiting for {} to require synchronized secondaries", source.name),
                TimeoutPolicy::Fail,
            ),
            Ok(AvailabilityGroupFailoverStatus::NotReady(fault)) | Err(fault) => NextStep::Impossible(fault.message),
            Ok(
                AvailabilityGroupFailoverStatus::Behind(_)
                | AvailabilityGroupFailoverStatus::InProgress(_)
                | AvailabilityGroupFailoverStatus::Complete(_),
            ) => wait(None, format!("waiting for {} to be synchronized", self.target), TimeoutPolicy::Fail),
        }
    }

    /// Plans step 3.
    fn promote(&self, state: &AvailabilityGroupState, target: &AvailabilityReplicaState) -> NextStep {
        let reason = format!("waiting for {} to become primary", target.name);
        match decide_forced_failover(&state.with_target(&target.name)) {
            Ok(AvailabilityGroupFailoverStatus::Ready(_)) if self.stage < FailoverStage::Promoting => {
                NextStep::Save(self.at(FailoverStage::Promoting))
            }
            Ok(AvailabilityGroupFailoverStatus::Ready(_)) => {
                wait([PlannedStatement::new(target, FailoverStatement::Promote)], reason, TimeoutPolicy::Fail)
            }
            Ok(AvailabilityGroupFailoverStatus::NotReady(fault) | AvailabilityGroupFailoverStatus::Behind(fault)) => {
                wait(None, format!("{reason}: {}", fault.message), TimeoutPolicy::Fail)
            }
            Ok(AvailabilityGroupFailoverStatus::InProgress(_) | AvailabilityGroupFailoverStatus::Complete(_)) => {
                wait(None, reason, TimeoutPolicy::KeepWaiting)
            }
            Err(fault) => NextStep::Impossible(fault.message),
        }
    }

    /// Plans step 4. The setting comes first, because it blocks commits until a secondary is synchronized.
    fn finish(&self, state: &AvailabilityGroupState, primary: &AvailabilityReplicaState) -> NextStep {
        if primary.required_secondaries.unwrap_or(0) != self.original_required {
            return wait(
                [PlannedStatement::new(primary, FailoverStatement::RequireSecondaries(self.original_required))],
                format!("waiting for {} to restore the number of required secondaries", primary.name),
                TimeoutPolicy::KeepWaiting,
            );
        }
        let (mut statements, mut pending) = (Vec::new(), Vec::new());
        for (name, database) in &self.replicating {
            let Some(replica) = state.replica(name) else { continue };
            match replica.local_database(database) {
                _ if replica.role == AvailabilityReplicaRole::Resolving => {
                    statements.push(PlannedStatement::new(replica, FailoverStatement::BecomeSecondary));
                }
                Some(copy) if copy.is_suspended() => {
                    let resume = FailoverStatement::Resume { database: database.clone() };
                    statements.push(PlannedStatement::new(replica, resume));
                }
                Some(copy) if copy.synchronization != Some(DatabaseSynchronizationState::NotSynchronizing) => continue,
                Some(_) | None => {}
            }
            // SQL Server suspends a copy only when it connects to the new primary, so one that is neither suspended
            // nor replicating is still pending.
            pending.push(format!("{database} on {name}"));
        }
        if let Ok(AvailabilityGroupFailoverStatus::InProgress(progress)) =
            decide_planned_failover(&state.with_target(&primary.name))
        {
            return wait(
                statements,
                format!("waiting for the databases to open: {progress}"),
                TimeoutPolicy::KeepWaiting,
            );
        }
        if pending.is_empty() {
            return NextStep::Done { warning: self.unreachable_replicas_warning(state) };
        }
        wait(statements, format!("waiting for data movement of {}", pending.join(", ")), TimeoutPolicy::Warn)
    }

    /// The new primary works without these replicas, so the failover does not wait for them.
    fn unreachable_replicas_warning(&self, state: &AvailabilityGroupState) -> Option<String> {
        let names = self.replicating.iter().map(|(name, _)| name.as_str());
        let names: BTreeSet<&str> = names.filter(|name| state.replica(name).is_none()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "cannot reach {} to resume replication. Keep clients away until you have run \"{}\" there, and then \
                 SET HADR RESUME for each database",
                Vec::from_iter(names).join(", "),
                alter_group_sql(&state.group, BECOME_SECONDARY_CLAUSE)
            )
        })
    }
}
