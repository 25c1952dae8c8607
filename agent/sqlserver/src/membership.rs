//! The `mssql.ag.add`, `mssql.ag.join` and `mssql.ag.leave` actions, which manage the databases of an availability
//! group.
//!
//! A database is added on the primary. A secondary database joins or leaves on its own instance. Each action confirms
//! its effect by reading the system views.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::{AgAddParams, AgJoinParams, AgLeaveParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    decide::{primary, target_replica},
    later_logs,
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, classify_result, format_last_error, send, set_hadr_sql,
        unconfirmed_state_failure, wait_for_next_poll,
    },
    state::{AvailabilityGroupState, AvailabilityReplicaRole, same_name},
};
use crate::{
    SqlServer,
    client::{SqlServerConnectionTarget, text::name},
};

/// The result of checking a database's membership in an availability group. `Ok` holds a note if the desired state is
/// reached, and `Err` describes the change that is still needed.
type DatabaseMembershipCheck = Result<String, String>;

#[async_trait]
impl HostAction<SqlServer> for AgAddParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        to_observation(check_added(&read_group_state(self, context).await?, &self.database)?)
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let sql = format!("ALTER AVAILABILITY GROUP {} ADD DATABASE {};", name(&self.group), name(&self.database));
        let check = |state: &AvailabilityGroupState| check_added(state, &self.database);
        send_until_applied(&mut sessions, check, AvailabilityGroupSessions::primary_target, &sql, context).await
    }
}

#[async_trait]
impl HostAction<SqlServer> for AgJoinParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        to_observation(check_joined(&read_group_state(self, context).await?, &self.database)?)
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let sql = set_hadr_sql(&self.database, &format!("AVAILABILITY GROUP = {}", name(&self.group)));
        let check = |state: &AvailabilityGroupState| check_joined(state, &self.database);
        loop {
            let result =
                send_until_applied(&mut sessions, check, |own, _| Some(own.action_target().clone()), &sql, context)
                    .await;
            let is_refused = matches!(&result, Err(ActionFailure::Failed(fault)) if fault.code == btn::MSSQL_REJECTED);
            if !is_refused || later_logs::apply(&self.connection, &self.replicas, &self.database, context).await? == 0 {
                return result;
            }
        }
    }
}

#[async_trait]
impl HostAction<SqlServer> for AgLeaveParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        to_observation(check_left(&read_group_state(self, context).await?, &self.database)?)
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let sql = set_hadr_sql(&self.database, "OFF");
        let check = |state: &AvailabilityGroupState| check_left(state, &self.database);
        send_until_applied(&mut sessions, check, |sessions, _| Some(sessions.action_target().clone()), &sql, context)
            .await
    }
}

fn to_observation(check: DatabaseMembershipCheck) -> Result<DryRunObservation, Fault> {
    Ok(match check {
        Ok(note) => DryRunObservation::InPlace { note },
        Err(change) => DryRunObservation::Differs { change },
    })
}

fn check_added(state: &AvailabilityGroupState, database: &str) -> Result<DatabaseMembershipCheck, Fault> {
    let primary = primary(state)?;
    Ok(match primary.databases.iter().any(|one| same_name(one, database)) {
        true => Ok(format!("{database} is in availability group {} on {}", state.group, primary.name)),
        false => Err(format!("add {database} to {} on {}", state.group, primary.name)),
    })
}

fn check_joined(state: &AvailabilityGroupState, database: &str) -> Result<DatabaseMembershipCheck, Fault> {
    let replica = target_replica(state)?;
    if let Some(primary) = state.primary()
        && !primary.databases.iter().any(|one| same_name(one, database))
    {
        let message = format!("database {database} is not in availability group {} on {}", state.group, primary.name);
        return Err(Fault::new(btn::AG_MEMBERSHIP_FAILED, message, "Add it on the primary first (mssql.ag.add)."));
    }
    let unjoined = replica.membership(&replica.name, database).and_then(|one| one.joined) == Some(false);
    Ok(match replica.local_database(database) {
        Some(copy) if copy.state != Some("RESTORING") && !unjoined => {
            Ok(format!("{}: {}", replica.name, copy.describe()))
        }
        _ => Err(format!("{}: join {database} to availability group {}", replica.name, state.group)),
    })
}

fn check_left(state: &AvailabilityGroupState, database: &str) -> Result<DatabaseMembershipCheck, Fault> {
    let replica = target_replica(state)?;
    if replica.role == AvailabilityReplicaRole::Primary && replica.local_database(database).is_some() {
        let message = format!(
            "cannot remove the database from availability group {1} on {0}: that instance is the primary \
             replica (error 35240)",
            replica.name, state.group
        );
        return Err(Fault::new(btn::AG_MEMBERSHIP_FAILED, message, "Run the step on a secondary."));
    }
    let unjoined = replica.membership(&replica.name, database).and_then(|one| one.joined) == Some(false);
    Ok(match replica.local_database(database) {
        Some(_) if !unjoined => Err(format!(
            "{}: remove {database} from availability group {}, leaving it RESTORING",
            replica.name, state.group
        )),
        _ => Ok(format!("{}: {database} is not joined to availability group {}", replica.name, state.group)),
    })
}

/// Sends the statement until the desired state is reached, the server refuses permanently, or the task is cancelled.
async fn send_until_applied(
    sessions: &mut AvailabilityGroupSessions,
    check: impl Fn(&AvailabilityGroupState) -> Result<DatabaseMembershipCheck, Fault>,
    select_target: impl Fn(&AvailabilityGroupSessions, &AvailabilityGroupState) -> Option<SqlServerConnectionTarget>,
    sql: &str,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let mut sent = false;
    let mut sent_statements = StatementResendThrottle::default();
    let mut last: Option<Fault> = None;
    loop {
        let state = sessions.read_state().await?;
        let change = match check(&state) {
            Ok(Ok(note)) => {
                return Ok(ActionSuccess::changed_if(sent, note, json!({ "sent": sent })));
            }
            Ok(Err(change)) => change,
            // A failed check is fatal only if no statement has been sent yet. Afterwards, it may just mean that the
            // instance is restarting.
            Err(fault) if !sent => return Err(fault.into()),
            Err(fault) => {
                last = Some(fault);
                "the statement was sent, but its effect cannot be read".to_owned()
            }
        };
        if let Some(target) = select_target(sessions, &state).filter(|_| sent_statements.try_send(sql)) {
            match classify_result(&send(&target, sql, context).await) {
                SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => sent = true,
                SqlServerStatementOutcome::Uncertain(fault) => {
                    sent = true;
                    context.progress(&fault.message, None);
                    last = Some(fault);
                }
                SqlServerStatementOutcome::Refused(fault) => {
                    // The server may refuse because the desired state is already reached, so check the catalog.
                    if let Ok(Ok(note)) = check(&sessions.read_state().await?) {
                        return Ok(ActionSuccess::changed_if(sent, note, json!({ "sent": sent })));
                    }
                    return Err(fault.into());
                }
            }
        }
        context.progress(&change, None);
        if !wait_for_next_poll(context).await {
            let last_error = format_last_error(last);
            let message = format!(
                "could not confirm the change before the step timed out or was cancelled: {change}.{last_error}"
            );
            return Err(unconfirmed_state_failure(message));
        }
    }
}
