//! The `mssql.ag.sample` action, which reads the replication status of one SQL Server instance. Baton uses the result
//! to assess standbys and to estimate data loss.
//!
//! The action runs regularly, so that recent figures exist when the primary fails. It queries only its own instance, so
//! it also works during a split brain.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, check_history::CheckHistory};
use baton_model::{
    action::mssql::AgSampleParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    decide::{blocking_requirement, target_replica},
    replica_sessions::AvailabilityGroupSessions,
    state::{
        AvailabilityReplicaRole, AvailabilityReplicaState, DatabaseReplicaClusterState, DatabaseReplicaState,
        DatabaseSynchronizationState, ReplicaAvailabilityMode, same_name,
    },
};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for AgSampleParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (note, _) = take_sample(self, context).await?;
        Ok(DryRunObservation::InPlace { note })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (summary, data) = take_sample(self, context).await?;
        Ok(ActionSuccess::unchanged(summary, data))
    }
}

async fn take_sample(params: &AgSampleParams, context: &ActionContext) -> Result<(String, Value), Fault> {
    let mut sessions = AvailabilityGroupSessions::new(&params.group, &params.connection, &[], context).await?;
    // Take the timestamp before the query, so that the replication status never appears more recent than it is.
    let taken_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64);
    let state = sessions.read_state_unchecked().await;
    let replica = target_replica(&state)?;
    let (summary, mut data) = (summarize(replica), sample_json(replica, taken_ms));
    if let Some(required) = blocking_requirement(replica).filter(|_| replica.role == AvailabilityReplicaRole::Primary) {
        data["unmet_required_secondaries"] = json!(required);
    }

    // Keep the replication status, because the data-loss estimate depends on it.
    let mut checked = CheckHistory::default();
    checked.run(context.time_left() / 2, read_log_holders(replica, &mut sessions)).await;
    if let Some(warning) = checked.warning(&replica.name, "log truncation") {
        data["warning"] = json!(warning);
    }
    if let Some(holders) = checked.result.filter(|holders| !holders.is_empty()) {
        let replicas: BTreeSet<&str> = holders.iter().map(|copy| copy.replica.as_str()).collect();
        let databases: BTreeSet<&str> = holders.iter().map(|copy| copy.database.as_str()).collect();
        data["log_truncation_blocked"] = json!({ "replicas": replicas, "databases": databases });
    }
    Ok((summary, data))
}

/// On a primary, returns the secondary databases that receive no log and thereby keep the primary from truncating its
/// own. `log_reuse_wait_desc` alone is not enough, because a healthy secondary also causes that wait while it applies
/// log (MicrosoftDocs/sql-docs, sys.databases and sys.dm_hadr_database_replica_cluster_states).
async fn read_log_holders<'a>(
    replica: &'a AvailabilityReplicaState,
    sessions: &mut AvailabilityGroupSessions,
) -> Result<Vec<&'a DatabaseReplicaClusterState>, Fault> {
    const SQL: &str = "SELECT name FROM sys.databases WHERE log_reuse_wait_desc = 'AVAILABILITY_REPLICA'";
    let is_stalled = |member: &&DatabaseReplicaClusterState| {
        let receives_log = replica.database_on(&member.replica, &member.database).is_some_and(|copy| {
            !copy.is_suspended() && copy.synchronization != Some(DatabaseSynchronizationState::NotSynchronizing)
        });
        member.joined == Some(true) && !same_name(&member.replica, &replica.name) && !receives_log
    };
    let mut stalled: Vec<_> = replica.memberships.iter().filter(is_stalled).collect();
    if replica.role != AvailabilityReplicaRole::Primary || stalled.is_empty() {
        return Ok(Vec::new());
    }
    let waiting: Vec<String> = sessions.query_target(SQL).await?.iter().filter_map(|row| row.text("name")).collect();
    stalled.retain(|member| waiting.iter().any(|name| same_name(name, &member.database)));
    Ok(stalled)
}

fn summarize(replica: &AvailabilityReplicaState) -> String {
    let copies = replica.local_databases().map(|copy| {
        let lsn = copy.end_of_log.or(copy.hardened).map_or("unknown".to_owned(), |lsn| lsn.to_string());
        format!("{}, log to {lsn}", copy.describe())
    });
    let copies = copies.chain(replica.unjoined().map(|database| format!("{database} not joined")));
    format!("{} {}: {}", replica.name, replica.describe_role(), copies.collect::<Vec<_>>().join("; "))
}

fn sample_json(replica: &AvailabilityReplicaState, taken_ms: u64) -> Value {
    let lsn = |lsn: Option<u128>| lsn.map(|lsn| lsn.to_string());
    let row = |copy: &DatabaseReplicaState| {
        let membership = replica.membership(&copy.replica, &copy.database);
        let mut row = json!({
            "name": copy.database,
            "replica": copy.replica,
            "is_local": copy.local,
            "is_joined": membership.and_then(|one| one.joined) != Some(false),
            "synchronization_state": copy.synchronization.map(DatabaseSynchronizationState::description),
            "is_failover_ready": membership.and_then(|one| one.ready),
            "is_suspended": copy.suspended,
            "end_of_log_lsn": lsn(copy.end_of_log),
            "last_hardened_lsn": lsn(copy.hardened),
            "last_commit_time": copy.last_commit,
            "recovery_lsn": lsn(copy.recovery),
            "log_send_queue_kb": copy.send_queue_kb,
            "database_state": copy.state,
        });
        // Add the remaining fields only for this instance's own databases. They are not needed for other replicas, and
        // the action's result has a size limit.
        if copy.local {
            row["last_commit_lsn"] = json!(lsn(copy.last_commit_lsn));
            if let Some(reason) = &copy.reason {
                row["suspend_reason"] = json!(reason);
            }
        }
        row
    };
    let unjoined = |name: &str| json!({ "name": name, "replica": replica.name, "is_local": true, "is_joined": false });
    json!({
        "taken_ms": taken_ms,
        "replica": replica.name,
        "role": replica.role.description(),
        "availability_mode": replica.mode(&replica.name).and_then(|mode| mode.availability).map(ReplicaAvailabilityMode::description),
        "connected": replica.connected.filter(|_| replica.role != AvailabilityReplicaRole::Primary),
        "databases": replica.copies.iter().map(row).chain(replica.unjoined().map(unjoined)).collect::<Vec<_>>(),
    })
}
