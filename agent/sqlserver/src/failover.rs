//! The `mssql.ag.failover` action, which makes a SQL Server instance the primary without data loss.
//!
//! In a Windows cluster, the action sends FAILOVER, which SQL Server refuses with error 41142 if data would be lost. The
//! action checks for this first, so that it can report the reason. With CLUSTER_TYPE = NONE, SQL Server always refuses
//! FAILOVER (error 47122), so the action follows the sequence in [`clusterless`] instead.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::AgFailoverParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    clusterless::{self, ClusterlessFailover, FailoverProgressFile},
    commits::resume_old_primary_if_required,
    decide::{AvailabilityGroupFailoverStatus, decide_planned_failover, target_replica},
    owner::{self, OwnedDatabases},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    role_change::ReplicaRoleChange,
    send::wait_for_next_poll,
    state::{AvailabilityGroupClusterType, AvailabilityGroupState, same_name},
};
use crate::SqlServer;

const FAILOVER_CLAUSE: &str = "FAILOVER";
/// How long to wait for the target replica to catch up. Applications are already stopped, so a healthy replica needs
/// only seconds; one that takes longer was not ready for a failover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

#[async_trait]
impl HostAction<SqlServer> for AgFailoverParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        if let Some(unfinished) = FailoverProgressFile::new(&self.group, context).load()? {
            let change = format!("{}: the {unfinished} is unfinished ({})", self.group, state.summary());
            return Ok(DryRunObservation::Differs { change });
        }
        Ok(match decide_planned_failover(&state)? {
            AvailabilityGroupFailoverStatus::Complete(note) => DryRunObservation::InPlace { note },
            AvailabilityGroupFailoverStatus::InProgress(reason) => {
                DryRunObservation::CannotTell { why: format!("a failover is in progress: {reason}") }
            }
            AvailabilityGroupFailoverStatus::Ready(start) => DryRunObservation::Differs {
                change: match &start.from {
                    Some(from) => {
                        format!("{}: fail over from {from} to {} without data loss", self.group, start.target)
                    }
                    None => format!(
                        "{}: make {} primary without data loss; there is currently no primary",
                        self.group, start.target
                    ),
                },
            },
            AvailabilityGroupFailoverStatus::Behind(fault) => DryRunObservation::Differs {
                change: format!("fail over once the target has caught up: {}", fault.message),
            },
            AvailabilityGroupFailoverStatus::NotReady(fault) => DryRunObservation::Differs {
                change: format!("fail over; this would currently be refused: {}", fault.message),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut success = fail_over(self, context).await?;
        success.summary += &owner::restore(&self.connection, OwnedDatabases::OfGroup(&self.group), context).await;
        Ok(success)
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let state = read_group_state(self, context).await?;
        Ok(failover_effect(&state, String::new(), None).data)
    }

    /// Rerunning is always safe, because the action first reads all replicas and does not resend a failover that is
    /// complete or in progress.
    fn repeatable_without_check(&self) -> bool {
        true
    }
}

async fn fail_over(params: &AgFailoverParams, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
    let mut sessions = AvailabilityGroupSessions::open(params, context).await?;
    let mut deadline = None;
    let mut clusterless_failover = match FailoverProgressFile::new(&params.group, context).load()? {
        Some(unfinished) => Some(revert_or_continue(unfinished, &sessions.read_state().await?)),
        None => None,
    };
    let (mut changed, mut from, mut warning) = (false, None, None);
    loop {
        if let Some(failover) = clusterless_failover.take() {
            from = Some(failover.source.clone()).filter(|source| !same_name(source, &failover.target));
            warning = clusterless::run(&params.group, failover, &mut sessions, context).await?;
            (changed, deadline) = (true, None);
        }
        let state = sessions.read_state().await?;
        let start = match decide_planned_failover(&state)? {
            AvailabilityGroupFailoverStatus::Complete(note) => {
                let note = warning.iter().fold(note, |note, warning| format!("{note}; {warning}"));
                return Ok(ActionSuccess { changed: Some(changed), ..failover_effect(&state, note, from) });
            }
            AvailabilityGroupFailoverStatus::NotReady(fault) => return Err(fault.into()),
            AvailabilityGroupFailoverStatus::Behind(fault) => {
                let end = *deadline.get_or_insert_with(|| Instant::now() + CATCH_UP_TIMEOUT);
                if Instant::now() >= end || !wait_for_next_poll(context).await {
                    return Err(fault.into());
                }
                context.progress(fault.message, None);
                continue;
            }
            AvailabilityGroupFailoverStatus::InProgress(_) => {
                let watching =
                    super::monitor_role_change(&params.group, &state, FAILOVER_CLAUSE, decide_planned_failover);
                if let Some((state, note)) = watching.watch(&mut sessions, context).await? {
                    return Ok(failover_effect(&state, note, None));
                }
                continue;
            }
            AvailabilityGroupFailoverStatus::Ready(start) => start,
        };
        if let Some(primary) = state.primary().filter(|one| one.cluster == AvailabilityGroupClusterType::None) {
            clusterless_failover = Some(ClusterlessFailover::new(&state, primary, &start.target));
            continue;
        }
        let from = start.from.clone();
        let role_change = ReplicaRoleChange {
            group: &params.group,
            start,
            keyword: FAILOVER_CLAUSE,
            decide: decide_planned_failover,
        };
        let (mut state, note) = role_change.run(&mut sessions, context).await?;
        if let Some(old_primary) = &from {
            state = resume_old_primary_if_required(old_primary, state, &mut sessions, context).await?;
        }
        return Ok(failover_effect(&state, note, from));
    }
}

/// Reverts an unfinished failover if the action targets its old primary, as an undo does, and if that is still safe.
/// Otherwise the failover is finished first, and a second one then moves the role back.
fn revert_or_continue(unfinished: ClusterlessFailover, state: &AvailabilityGroupState) -> ClusterlessFailover {
    let targets_source = target_replica(state).is_ok_and(|target| same_name(&target.name, &unfinished.source));
    unfinished.reverted(state).filter(|_| targets_source).unwrap_or(unfinished)
}

fn failover_effect(state: &AvailabilityGroupState, note: String, from: Option<String>) -> ActionSuccess {
    let data =
        json!({ "primary": state.primary().map(|one| &one.name), "from": from, "paused": state.suspended_json() });
    ActionSuccess { summary: format!("{note} ({})", state.summary()), data, changed: None }
}
