//! The `mssql.ag.resume` and `mssql.ag.suspend` actions, which control data movement for the availability group
//! databases on one instance.
//!
//! Resuming after a forced failover discards transaction log that only this replica has, so the action reports that log
//! first. Both SQL statements return before they take effect, so the actions poll the database replicas for the result.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::{AgResumeParams, AgSuspendParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    decide::{LogDiscardedOnResume, SuspendedDatabase, select_databases, suspended_databases, target_replica},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, classify_result, format_last_error, send, set_hadr_sql,
        unconfirmed_state_failure, wait_for_next_poll,
    },
    state::{AvailabilityGroupState, AvailabilityReplicaRole},
};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for AgResumeParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        let suspended_list = suspended_databases(&state, &self.databases)?;
        if suspended_list.is_empty() {
            let count = select_databases(&state, &self.databases)?.len();
            return Ok(DryRunObservation::InPlace {
                note: format!("{}: {count} databases, none suspended", target_replica(&state)?.name),
            });
        }
        Ok(DryRunObservation::Differs {
            change: format!("{}: resume {}", target_replica(&state)?.name, describe_suspended(&suspended_list)),
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let state = sessions.read_state().await?;
        let before = suspended_databases(&state, &self.databases)?;
        let name = target_replica(&state)?.name.clone();
        if before.is_empty() {
            let summary = format!("{name}: no database is suspended");
            return Ok(ActionSuccess::unchanged(summary, json!({ "replica": name, "resumed": {} })));
        }
        if target_replica(&state)?.role != AvailabilityReplicaRole::Primary && state.primary().is_none() {
            let message = format!(
                "replica {name}: cannot determine which log resuming {1} would discard: no reachable instance \
                 reports the PRIMARY role ({0})",
                state.summary(),
                self.group
            );
            return Err(Fault::new(
                btn::AG_NO_PRIMARY,
                message,
                "Bring the primary back online, or list its instance in `replicas`, then retry.",
            )
            .into());
        }
        context.progress(format!("{name}: resuming {}", describe_suspended(&before)), None);
        context.output().line(format!("{name}: resuming {}", describe_suspended(&before)));
        let databases: Vec<String> = before.iter().map(|database| database.database.clone()).collect();
        set_data_movement(&mut sessions, &databases, "RESUME", false, context).await?;
        let data: serde_json::Map<String, Value> =
            before.iter().map(|database| (database.database.clone(), suspended_json(database))).collect();
        let summary = format!("{name}: resumed {}", describe_suspended(&before));
        Ok(ActionSuccess::changed(summary, json!({ "replica": name, "resumed": data })))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let state = read_group_state(self, context).await?;
        Ok(json!({ "replica": target_replica(&state)?.name, "resumed": {} }))
    }
}

#[async_trait]
impl HostAction<SqlServer> for AgSuspendParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        let active = unsuspended_databases(&state, &self.databases)?;
        let name = &target_replica(&state)?.name;
        Ok(match active.is_empty() {
            true => DryRunObservation::InPlace { note: format!("{name}: all databases are suspended") },
            false => DryRunObservation::Differs { change: format!("{name}: suspend {}", active.join(", ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let state = sessions.read_state().await?;
        let active = unsuspended_databases(&state, &self.databases)?;
        let name = target_replica(&state)?.name.clone();
        if active.is_empty() {
            let summary = format!("{name}: all databases were already suspended");
            return Ok(ActionSuccess::unchanged(summary, json!({ "replica": name, "suspended": [] })));
        }
        set_data_movement(&mut sessions, &active, "SUSPEND", true, context).await?;
        let summary = format!("{name}: suspended {}", active.join(", "));
        Ok(ActionSuccess::changed(summary, json!({ "replica": name, "suspended": active })))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let state = read_group_state(self, context).await?;
        Ok(json!({ "replica": target_replica(&state)?.name, "suspended": [] }))
    }
}

fn unsuspended_databases(state: &AvailabilityGroupState, databases: &[String]) -> Result<Vec<String>, Fault> {
    let all = select_databases(state, databases)?.into_iter();
    Ok(all.filter(|copy| !copy.is_suspended()).map(|copy| copy.database.clone()).collect())
}

/// Sends RESUME or SUSPEND for each database. Repeats this until every database reports the requested state or the task
/// is cancelled.
async fn set_data_movement(
    sessions: &mut AvailabilityGroupSessions,
    databases: &[String],
    keyword: &str,
    suspended: bool,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let target = sessions.action_target().clone();
    let mut last: Option<Fault> = None;
    let mut sent = StatementResendThrottle::default();
    loop {
        let state = sessions.read_state().await?;
        let pending: Vec<String> = match select_databases(&state, databases) {
            Ok(copies) => copies
                .into_iter()
                .filter(|copy| copy.is_suspended() != suspended)
                .map(|copy| copy.database.clone())
                .collect(),
            // The instance may be restarting, so keep polling.
            Err(fault) => {
                last = Some(fault);
                databases.to_vec()
            }
        };
        if pending.is_empty() {
            return Ok(());
        }
        for database in pending.iter().filter(|database| sent.try_send(database)).collect::<Vec<_>>() {
            match classify_result(&send(&target, &set_hadr_sql(database, keyword), context).await) {
                SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {}
                SqlServerStatementOutcome::Uncertain(fault) => {
                    context.progress(&fault.message, None);
                    last = Some(fault);
                }
                SqlServerStatementOutcome::Refused(fault) => return Err(fault.into()),
            }
        }
        if !wait_for_next_poll(context).await {
            let last_error = format_last_error(last);
            let message = format!(
                "SQL Server instance {target}: could not confirm that {keyword} took effect on {} before \
                 the step timed out or was cancelled.{last_error}",
                pending.join(", ")
            );
            return Err(unconfirmed_state_failure(message));
        }
    }
}

fn describe_suspended(suspended_list: &[SuspendedDatabase]) -> String {
    let parts = suspended_list.iter().map(|database| {
        let reason = database.reason.as_deref().unwrap_or("no reason given");
        format!("{} ({reason}): {}", database.database, database.discarded.describe())
    });
    parts.collect::<Vec<_>>().join("; ")
}

fn suspended_json(suspended_list: &SuspendedDatabase) -> Value {
    let discarded = match &suspended_list.discarded {
        LogDiscardedOnResume::Nothing => json!({ "known": true, "above_lsn": null, "until_lsn": null }),
        LogDiscardedOnResume::Log { above, until } => {
            json!({ "known": true, "above_lsn": above.to_string(), "until_lsn": until.to_string() })
        }
        LogDiscardedOnResume::Unknown(why) => json!({ "known": false, "why": why }),
    };
    json!({ "reason": suspended_list.reason, "thrown_away": discarded, "words": suspended_list.discarded.describe() })
}
