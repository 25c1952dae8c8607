//! `mssql.ag.fence` and `mssql.ag.demote`: take a replaced primary offline, and make it a secondary, when there is no
//! cluster manager to do so.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::{AgDemoteParams, AgFenceParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    decide::target_replica,
    replica_sessions::AvailabilityGroupSessions,
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, alter_group_sql, classify_result, send,
        unconfirmed_role_failure, wait_for_next_poll,
    },
    state::{
        AvailabilityGroupClusterType, AvailabilityGroupState, AvailabilityReplicaRole, AvailabilityReplicaState,
        ReplicaOperationalState, same_name,
    },
};
use crate::SqlServer;

fn is_offline(replica: &AvailabilityReplicaState) -> bool {
    replica.operation == Some(ReplicaOperationalState::Offline)
}

/// Returns the target's name if it accepts writes beside `primary`.
async fn find_second_primary(params: &AgFenceParams, context: &ActionContext) -> Result<Option<String>, Fault> {
    let mut local = AvailabilityGroupSessions::new(&params.group, &params.connection, &[], context).await?;
    let state = local.read_state_unchecked().await;
    let own = target_replica(&state)?;
    let is_open = own.role == AvailabilityReplicaRole::Primary && !is_offline(own);
    if !is_open || own.cluster != AvailabilityGroupClusterType::None || same_name(&own.name, &params.primary) {
        return Ok(None);
    }

    // A primary that does not respond may still serve its clients.
    let all = AvailabilityGroupSessions::open(params, context).await?.read_state_unchecked().await;
    let has_yielded = all
        .replica(&params.primary)
        .is_some_and(|other| other.role == AvailabilityReplicaRole::Secondary || is_offline(other));
    Ok((!has_yielded).then(|| own.name.clone()))
}

fn describe_fenced(params: &AgFenceParams) -> String {
    format!("{} accepts no writes beside {}", params.connection.instance(), params.primary)
}

#[async_trait]
impl HostAction<SqlServer> for AgFenceParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match find_second_primary(self, context).await? {
            None => DryRunObservation::InPlace { note: describe_fenced(self) },
            Some(name) => DryRunObservation::Differs { change: format!("take {} offline on {name}", self.group) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let Some(name) = find_second_primary(self, context).await? else {
            return Ok(ActionSuccess::unchanged(describe_fenced(self), Value::Null));
        };

        let sessions = AvailabilityGroupSessions::open(self, context).await?;
        let result = send(sessions.action_target(), &alter_group_sql(&self.group, "OFFLINE"), context).await;
        match classify_result(&result) {
            SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {
                Ok(ActionSuccess::changed(format!("took {} offline on {name}", self.group), Value::Null))
            }
            SqlServerStatementOutcome::Uncertain(fault) => Err(ActionFailure::UnknownOutcome(fault)),
            SqlServerStatementOutcome::Refused(fault) => Err(fault.into()),
        }
    }
}

#[async_trait]
impl HostAction<SqlServer> for AgDemoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = AvailabilityGroupSessions::open(self, context).await?.read_state_unchecked().await;
        Ok(match next_clause(&state, &self.primary)? {
            None => DryRunObservation::InPlace { note: state.summary() },
            Some(_) => DryRunObservation::Differs {
                change: format!("make {} a secondary of {}", target_replica(&state)?.name, self.primary),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let mut throttle = StatementResendThrottle::default();
        let mut has_sent = false;
        loop {
            let state = sessions.read_state_unchecked().await;
            let Some(clause) = next_clause(&state, &self.primary)? else {
                return Ok(ActionSuccess::changed_if(has_sent, state.summary(), json!({ "primary": self.primary })));
            };

            if throttle.try_send(clause) {
                has_sent = true;
                let result = send(sessions.action_target(), &alter_group_sql(&self.group, clause), context).await;
                if let SqlServerStatementOutcome::Refused(fault) = classify_result(&result) {
                    return Err(fault.into());
                }
            }

            if !wait_for_next_poll(context).await {
                return Err(unconfirmed_role_failure(format!("could not confirm the demotion ({})", state.summary())));
            }
        }
    }
}

/// Returns `None` once the target is a secondary. SQL Server 2019 refuses to set the role of a primary that is online.
fn next_clause(state: &AvailabilityGroupState, primary: &str) -> Result<Option<&'static str>, Fault> {
    let own = target_replica(state)?;
    let clause = match own.role {
        AvailabilityReplicaRole::Secondary => return Ok(None),
        AvailabilityReplicaRole::Primary => "OFFLINE",
        AvailabilityReplicaRole::Resolving => "SET (ROLE = SECONDARY)",
    };

    let refuse = |reason: String, remedy: &str| {
        let message = format!("cannot demote {}: {reason} ({})", own.name, state.summary());
        Err(Fault::new(btn::AG_UNEXPECTED_ROLES, message, remedy))
    };
    if own.cluster != AvailabilityGroupClusterType::None {
        let reason = format!("the cluster type is {}", own.cluster.description());
        return refuse(reason, "The cluster manager sets the role. Check that this node has rejoined the cluster.");
    }
    let is_replaced = state.replica(primary).is_some_and(|other| other.role == AvailabilityReplicaRole::Primary);
    if !is_replaced || same_name(&own.name, primary) {
        return refuse(
            format!("{primary} has not replaced it"),
            "Start the new primary, or fail over to this replica.",
        );
    }
    Ok(Some(clause))
}
