//! SQL Server availability groups, from the answers of `mssql.ag.sample`. Older agents omit the optional fields.

use serde::Deserialize;
use serde_json::Value;

use super::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus};
use crate::{bill::server_time_ms, time::Span};

/// Synchronization and database states in which a copy is being built, rolled back, or is damaged.
const UNUSABLE: [&str; 6] = ["INITIALIZING", "REVERTING", "SUSPECT", "RECOVERY PENDING", "EMERGENCY", "OFFLINE"];

#[derive(Deserialize)]
struct ReplicaState {
    replica: Option<String>,
    role: Option<String>,
    availability_mode: Option<String>,
    connected: Option<bool>,
    databases: Vec<DatabaseCopy>,
}

#[derive(Deserialize)]
struct DatabaseCopy {
    name: String,
    replica: Option<String>,
    is_local: Option<bool>,
    is_joined: Option<bool>,
    is_suspended: Option<bool>,
    synchronization_state: Option<String>,
    database_state: Option<String>,
    last_commit_time: Option<String>,
    log_send_queue_kb: Option<u64>,
}

impl ReplicaState {
    fn local_copies(&self) -> impl Iterator<Item = &DatabaseCopy> {
        self.databases.iter().filter(|copy| copy.is_local == Some(true) && copy.is_joined != Some(false))
    }
}

impl DatabaseCopy {
    fn unusable_state(&self) -> Option<String> {
        let states = [&self.synchronization_state, &self.database_state].into_iter().flatten();
        states
            .map(|state| state.to_ascii_uppercase().replace('_', " "))
            .find(|state| UNUSABLE.contains(&state.as_str()))
    }

    fn is_moving(&self) -> bool {
        matches!(self.synchronization_state.as_deref(), Some("SYNCHRONIZED" | "SYNCHRONIZING"))
    }

    fn last_commit_ms(&self) -> Option<i64> {
        server_time_ms(self.last_commit_time.as_deref()?)
    }
}

pub(super) fn read(answer: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
    let replica = ReplicaState::deserialize(answer).ok()?;
    let objects = replica.local_copies().map(|copy| format!("database {}", copy.name)).collect();
    if replica.role.as_deref() == Some("PRIMARY") {
        return Some(ReplicationStatus { role: ReplicationRole::Primary, objects, ..ReplicationStatus::default() });
    }
    let primary = primary.and_then(|primary| ReplicaState::deserialize(primary).ok());
    let (state, reason) = secondary_state(&replica, primary.as_ref());
    let mode = replica.availability_mode.as_deref().map(|mode| match mode {
        "SYNCHRONOUS_COMMIT" => ReplicationMode::Synchronous,
        _ => ReplicationMode::Asynchronous,
    });
    let unjoined = replica.databases.iter().filter(|copy| copy.is_local == Some(true) && copy.is_joined == Some(false));
    // The primary's rows about this replica are from the same moment as its own, so their difference is the true lag.
    let remote_copies =
        || primary.iter().flat_map(|primary| &primary.databases).filter(|copy| copy.replica == replica.replica);
    let lag_of = |copy: &DatabaseCopy| {
        let original = primary.as_ref()?.local_copies().find(|original| original.name == copy.name)?;
        let behind_ms = original.last_commit_ms()? - copy.last_commit_ms()?;
        Some(Span(if copy.log_send_queue_kb == Some(0) { 0 } else { u64::try_from(behind_ms).unwrap_or(0) }))
    };
    Some(ReplicationStatus {
        // A secondary whose primary has failed is RESOLVING.
        role: ReplicationRole::Standby,
        upstream: primary.as_ref().and_then(|primary| primary.replica.clone()),
        state,
        reason,
        mode,
        lag: remote_copies().filter_map(lag_of).max(),
        lag_bytes: remote_copies().filter_map(|copy| copy.log_send_queue_kb).map(|kb| kb.saturating_mul(1024)).max(),
        objects,
        not_replicated: unjoined.map(|copy| format!("database {}", copy.name)).collect(),
        ..ReplicationStatus::default()
    })
}

fn secondary_state(replica: &ReplicaState, primary: Option<&ReplicaState>) -> (ReplicationState, String) {
    if let Some((copy, state)) = replica.local_copies().find_map(|copy| Some((copy, copy.unusable_state()?))) {
        return (ReplicationState::Broken, format!("database {} is {state}", copy.name));
    }
    let suspended = |replica: &ReplicaState| {
        let names =
            replica.local_copies().filter(|copy| copy.is_suspended == Some(true)).map(|copy| copy.name.as_str());
        Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };
    if let Some(names) = suspended(replica) {
        return (ReplicationState::Paused, format!("data movement is suspended for {names}"));
    }
    if let Some(names) = primary.and_then(suspended) {
        return (ReplicationState::Paused, format!("data movement is suspended on the primary for {names}"));
    }
    if replica.connected == Some(false) || replica.role.as_deref() != Some("SECONDARY") {
        return (ReplicationState::Disconnected, "the replica is not connected to the primary".to_owned());
    }
    match replica.local_copies().find(|copy| !copy.is_moving()) {
        Some(copy) => (ReplicationState::Disconnected, format!("database {} is not synchronizing", copy.name)),
        None => (ReplicationState::Replicating, String::new()),
    }
}
