//! `mssql.ag.require_secondaries`: makes commits wait for secondaries again after a forced failover.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::AgRequireSecondariesParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    commits::required_secondaries_clause,
    decide::target_replica,
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, alter_group_sql, classify_result, send,
        unconfirmed_role_failure, wait_for_next_poll,
    },
    state::{
        AvailabilityGroupState, AvailabilityReplicaRole,
        DatabaseSynchronizationState::{self, Synchronized, Synchronizing},
        ReplicaAvailabilityMode,
    },
};
use crate::SqlServer;

const SETTING: &str = "REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT";

enum Requirement {
    InEffect(i64),
    CanBeSet,
    SecondariesCatchUp,
    TooFewSecondaries,
}

#[async_trait]
impl HostAction<SqlServer> for AgRequireSecondariesParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match assess(&read_group_state(self, context).await?, self.count)? {
            Requirement::InEffect(count) => DryRunObservation::InPlace { note: format!("{SETTING} is {count}") },
            _ => DryRunObservation::Differs { change: format!("set {SETTING} to {}", self.count) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let statement = alter_group_sql(&self.group, &required_secondaries_clause(self.count.into()));
        let remaining = |count: Option<u8>| json!({ "required_synchronized_secondaries": count });
        let mut throttle = StatementResendThrottle::default();
        let mut has_sent = false;
        loop {
            let state = sessions.read_state().await?;
            match assess(&state, self.count)? {
                Requirement::InEffect(count) => {
                    return Ok(ActionSuccess::changed_if(has_sent, format!("{SETTING} is {count}"), remaining(None)));
                }
                Requirement::TooFewSecondaries => {
                    let summary = format!("{SETTING} stays 0 until {} synchronous secondaries replicate", self.count);
                    return Ok(ActionSuccess::unchanged(summary, remaining(Some(self.count))));
                }
                Requirement::CanBeSet if throttle.try_send(&statement) => {
                    has_sent = true;
                    let result = send(sessions.action_target(), &statement, context).await;
                    if let SqlServerStatementOutcome::Refused(fault) = classify_result(&result) {
                        return Err(fault.into());
                    }
                }
                Requirement::CanBeSet | Requirement::SecondariesCatchUp => {}
            }

            if !wait_for_next_poll(context).await {
                return Err(unconfirmed_role_failure(format!("{SETTING} is still 0 ({})", state.summary())));
            }
        }
    }
}

fn assess(state: &AvailabilityGroupState, count: u8) -> Result<Requirement, Fault> {
    let primary = target_replica(state)?;
    if primary.role != AvailabilityReplicaRole::Primary {
        let message = format!("cannot set {SETTING}: {} is not the primary ({})", primary.name, state.summary());
        return Err(Fault::new(btn::AG_UNEXPECTED_ROLES, message, "Run this step on the primary."));
    }

    let is_synchronous = |name: &str| {
        primary.mode(name).and_then(|mode| mode.availability) == Some(ReplicaAvailabilityMode::Synchronous)
    };
    let has_enough = |accepted: &[DatabaseSynchronizationState]| {
        let qualifies = |name: &&String| {
            let copy_qualifies = |database: &String| {
                let copy = primary.database_on(name, database).filter(|copy| !copy.local);
                copy.and_then(|copy| copy.synchronization).is_some_and(|own| accepted.contains(&own))
            };
            is_synchronous(name) && primary.databases.iter().all(copy_qualifies)
        };
        is_synchronous(&primary.name) && primary.modes.keys().filter(qualifies).count() >= count.into()
    };
    Ok(match primary.required_secondaries.unwrap_or(0) {
        current if current > 0 || count == 0 => Requirement::InEffect(current),
        _ if has_enough(&[Synchronized]) => Requirement::CanBeSet,
        _ if has_enough(&[Synchronized, Synchronizing]) => Requirement::SecondariesCatchUp,
        _ => Requirement::TooFewSecondaries,
    })
}
