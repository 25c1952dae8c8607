//! The `mssql.ag.failover` action, which makes a SQL Server instance the primary without data loss. It never sends the
//! forced failover statement.
//!
//! SQL Server itself refuses FAILOVER with error 41142 if data would be lost. The action checks for this first, so that
//! it can report the reason.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::mssql::AgFailoverParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    decide::{AvailabilityGroupFailoverStatus, decide_planned_failover},
    replica_sessions::AvailabilityGroupSessions,
    role_change::ReplicaRoleChange,
    send::wait_for_next_poll,
    state::AvailabilityGroupState,
};
use crate::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};

const FAILOVER_CLAUSE: &str = "FAILOVER";
/// How long to wait for the target replica to catch up. Applications are already stopped, so a healthy replica needs
/// only seconds; one that takes longer was not ready for a failover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

#[async_trait]
impl HostAction for AgFailoverParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut sessions =
            AvailabilityGroupSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let state = sessions.read_state().await?;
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
        let mut sessions =
            AvailabilityGroupSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let mut deadline = None;
        loop {
            let state = sessions.read_state().await?;
            let start = match decide_planned_failover(&state)? {
                AvailabilityGroupFailoverStatus::Complete(note) => {
                    return Ok(ActionSuccess { changed: Some(false), ..failover_effect(&state, note, None) });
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
                    if let Some((state, note)) = self.role_change(&state).watch(&mut sessions, context).await? {
                        return Ok(failover_effect(&state, note, None));
                    }
                    continue;
                }
                AvailabilityGroupFailoverStatus::Ready(start) => start,
            };
            let from = start.from.clone();
            let role_change = ReplicaRoleChange {
                group: &self.group,
                start,
                keyword: FAILOVER_CLAUSE,
                decide: decide_planned_failover,
            };
            let (state, note) = role_change.run(&mut sessions, context).await?;
            return Ok(failover_effect(&state, note, from));
        }
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let mut sessions =
            AvailabilityGroupSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let state = sessions.read_state().await?;
        Ok(failover_effect(&state, String::new(), None).data)
    }

    fn repeatable(&self) -> bool {
        true
    }

    /// Rerunning is always safe, because the action first reads all replicas and does not resend a failover that is
    /// complete or in progress.
    fn repeatable_without_check(&self) -> bool {
        true
    }
}

trait RoleChangeBuilder {
    fn role_change(&self, state: &AvailabilityGroupState) -> ReplicaRoleChange<'_>;
}

impl RoleChangeBuilder for AgFailoverParams {
    fn role_change(&self, state: &AvailabilityGroupState) -> ReplicaRoleChange<'_> {
        super::monitor_role_change(&self.group, state, FAILOVER_CLAUSE, decide_planned_failover)
    }
}

fn failover_effect(state: &AvailabilityGroupState, note: String, from: Option<String>) -> ActionSuccess {
    let data =
        json!({ "primary": state.primary().map(|one| &one.name), "from": from, "paused": state.suspended_json() });
    ActionSuccess { summary: format!("{note} ({})", state.summary()), data, changed: None }
}
