//! The `mssql.ag.force_failover` action, which makes a SQL Server instance the primary even if data is lost.
//!
//! An operator must have accepted data loss for the run. The action is refused if the cluster can do a planned
//! failover, or if the old primary is known to be running. With CLUSTER_TYPE = NONE, a reachable primary is demoted
//! first if the target is synchronized.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::AgForceFailoverParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    commits::unblock_commits,
    decide::{
        AvailabilityGroupFailoverStatus, blocking_requirement, decide_forced_failover, demotable_primary,
        target_replica,
    },
    demotion::{demote, rejoin_offline_replicas},
    owner::{self, OwnedDatabases},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    role_change::ReplicaRoleChange,
    send::wait_for_next_poll,
    state::{AvailabilityGroupState, AvailabilityReplicaState},
};
use crate::SqlServer;

pub(super) const FORCED_FAILOVER_CLAUSE: &str = "FORCE_FAILOVER_ALLOW_DATA_LOSS";
/// How long to wait for a secondary to notice that its primary has died. It reports CONNECTED until its session times
/// out, by default after 10 s.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(15);

#[async_trait]
impl HostAction<SqlServer> for AgForceFailoverParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        if let Some(old) = demotable_primary(&state) {
            let change = format!(
                "{}: demote {}, then make {} primary; no data is lost",
                self.group,
                old.name,
                target_replica(&state)?.name
            );
            return Ok(DryRunObservation::Differs { change });
        }
        Ok(match decide_forced_failover(&state)? {
            AvailabilityGroupFailoverStatus::Complete(note) => match state.primary().and_then(blocking_requirement) {
                None => DryRunObservation::InPlace { note },
                Some(required) => DryRunObservation::Differs {
                    change: format!(
                        "{note}; stop requiring {required} synchronized secondaries to commit, because they are unavailable"
                    ),
                },
            },
            AvailabilityGroupFailoverStatus::InProgress(reason) => {
                DryRunObservation::CannotTell { why: format!("a failover is in progress: {reason}") }
            }
            AvailabilityGroupFailoverStatus::Ready(start) => DryRunObservation::Differs {
                change: format!(
                    "{}: force failover to {}; data that it has not received is lost, and the other \
                     database replicas are suspended{}",
                    self.group,
                    start.target,
                    describe_recovery_pending(&state)
                ),
            },
            AvailabilityGroupFailoverStatus::Behind(fault) | AvailabilityGroupFailoverStatus::NotReady(fault) => {
                DryRunObservation::Differs {
                    change: format!("force a failover; this would currently be refused: {}", fault.message),
                }
            }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut success = force_failover(self, context).await?;
        success.summary += &owner::restore(&self.connection, OwnedDatabases::OfGroup(&self.group), context).await;
        Ok(success)
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let state = read_group_state(self, context).await?;
        Ok(forced_failover_effect(&state, String::new(), Value::Null, None).data)
    }

    /// Rerunning is always safe, because the action first reads all replicas and does not send a failover that is
    /// complete, in progress or no longer allowed.
    fn repeatable_without_check(&self) -> bool {
        true
    }
}

async fn force_failover(
    params: &AgForceFailoverParams,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let mut sessions = AvailabilityGroupSessions::open(params, context).await?;
    let mut deadline = Instant::now() + DISCONNECT_TIMEOUT;
    // Track whether the demotion of the old primary raised REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT. The
    // action's result reports the previous value of that setting, but only if an administrator had set it.
    let mut required_by_demotion = false;
    loop {
        let state = sessions.read_state().await?;
        if let Some(old) = demotable_primary(&state) {
            require_acceptance(params)?;
            required_by_demotion |= !demote(&params.group, &old.name, &mut sessions, context).await?;
            deadline = Instant::now() + DISCONNECT_TIMEOUT;
            continue;
        }
        let start = match decide_forced_failover(&state)? {
            AvailabilityGroupFailoverStatus::Complete(note)
                if state.primary().and_then(blocking_requirement).is_none() =>
            {
                return Ok(ActionSuccess {
                    changed: Some(false),
                    ..forced_failover_effect(&state, note, Value::Null, None)
                });
            }
            AvailabilityGroupFailoverStatus::Complete(note) => {
                require_acceptance(params)?;
                let (state, previous_requirement) = finish_failover(&params.group, &mut sessions, context).await?;
                return Ok(forced_failover_effect(&state, note, Value::Null, previous_requirement));
            }
            AvailabilityGroupFailoverStatus::Behind(fault) | AvailabilityGroupFailoverStatus::NotReady(fault) => {
                if Instant::now() >= deadline || !wait_for_next_poll(context).await {
                    return Err(fault.into());
                }
                context.progress(fault.message, None);
                continue;
            }
            AvailabilityGroupFailoverStatus::InProgress(_) => {
                let watching =
                    super::monitor_role_change(&params.group, &state, FORCED_FAILOVER_CLAUSE, decide_forced_failover);
                let Some((_, note)) = watching.watch(&mut sessions, context).await? else { continue };
                let (state, previous_requirement) = finish_failover(&params.group, &mut sessions, context).await?;
                return Ok(forced_failover_effect(&state, note, Value::Null, previous_requirement));
            }
            AvailabilityGroupFailoverStatus::Ready(start) => start,
        };
        require_acceptance(params)?;
        context.output().line(format!("{}{}", state.summary(), describe_recovery_pending(&state)));
        let log_positions = state.replica(&start.target).map(log_positions_json).unwrap_or_default();
        let role_change = ReplicaRoleChange {
            group: &params.group,
            start,
            keyword: FORCED_FAILOVER_CLAUSE,
            decide: decide_forced_failover,
        };
        let (_, note) = role_change.run(&mut sessions, context).await?;
        let (state, previous_requirement) = finish_failover(&params.group, &mut sessions, context).await?;
        let previous_requirement = previous_requirement.filter(|_| !required_by_demotion);
        return Ok(forced_failover_effect(&state, note, log_positions, previous_requirement));
    }
}

/// Finishes the failover once the new primary is online. Unblocks commits on it, and turns an old primary that was
/// taken offline into a secondary. Returns the group's new state and, if commits were blocked, the number of
/// synchronized secondaries that they required.
async fn finish_failover(
    group: &str,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<(AvailabilityGroupState, Option<i64>), ActionFailure> {
    let previous_requirement = unblock_commits(group, sessions, context).await?;
    rejoin_offline_replicas(group, sessions, context).await;
    // The new primary learns which database replicas were suspended only after the failover.
    Ok((sessions.read_state_unchecked().await, previous_requirement))
}

fn require_acceptance(params: &AgForceFailoverParams) -> Result<(), Fault> {
    if params.accept_data_loss {
        return Ok(());
    }
    let message = format!(
        "availability group {}: forced failover refused: data loss was not accepted for this run; no \
         statement was sent",
        params.group
    );
    Err(Fault::new(
        btn::AG_LOSS_NOT_ACCEPTED,
        message,
        "Review the data-loss estimate in the plan, then start the run with --accept-data-loss and the \
         group's name.",
    ))
}

/// Lists the databases that have been in RECOVERY_PENDING since their instance started, as a message suffix. SQL Server
/// cannot tell whether the database files are intact until the replica becomes a primary or a secondary.
fn describe_recovery_pending(state: &AvailabilityGroupState) -> String {
    let copies = target_replica(state).ok().into_iter().flat_map(AvailabilityReplicaState::local_databases);
    let names: Vec<&str> =
        copies.filter(|copy| copy.is_recovery_pending()).map(|copy| copy.database.as_str()).collect();
    match names.is_empty() {
        true => String::new(),
        false => format!("; {} cannot be recovered until the replica has a role (RECOVERY_PENDING)", names.join(", ")),
    }
}

/// Returns the target replica's log positions at the time of the forced failover, as JSON. This record is kept after
/// the run ends.
fn log_positions_json(replica: &AvailabilityReplicaState) -> Value {
    let entries = replica.local_databases().map(|copy| {
        let lsn = |lsn: Option<u128>| lsn.map(|lsn| lsn.to_string());
        (
            copy.database.clone(),
            json!({
                "last_hardened_lsn": lsn(copy.hardened),
                "end_of_log_lsn": lsn(copy.end_of_log),
                "last_commit_time": copy.last_commit,
                "synchronization_state": copy.synchronization.map(super::state::DatabaseSynchronizationState::description),
                "suspended": copy.suspended,
                "suspend_reason": copy.reason,
            }),
        )
    });
    Value::Object(entries.collect())
}

/// Builds the result of a forced failover. `previous_requirement` is the number of synchronized secondaries that
/// commits required before the action reset it to 0.
fn forced_failover_effect(
    state: &AvailabilityGroupState,
    note: String,
    log_positions: Value,
    previous_requirement: Option<i64>,
) -> ActionSuccess {
    let suspended = state.suspended_json();
    let count = suspended.as_array().map_or(0, Vec::len);
    let unreachable = state.reports.len() - state.reporting_replicas().count();
    let mut summary = format!("{note} ({}); {count} database replicas are suspended until resumed", state.summary());
    if unreachable > 0 {
        summary.push_str("; the databases of an unreachable instance will be suspended when it returns");
    }
    if let Some(required) = previous_requirement {
        summary.push_str(&format!(
            "; commits no longer wait for a secondary (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT was \
             {required}: a rejoin sets it again)"
        ));
    }
    let data = json!({
        "primary": state.primary().map(|one| &one.name),
        "had": log_positions,
        "suspended": suspended,
        "not_joined": state.primary().into_iter().flat_map(AvailabilityReplicaState::unjoined).collect::<Vec<_>>(),
        "required_synchronized_secondaries": previous_requirement,
    });
    ActionSuccess { summary, data, changed: None }
}
