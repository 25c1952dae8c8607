//! SQL Server availability groups, from the answers of `mssql.ag.sample`. Older agents omit the optional fields.

use serde::Deserialize;
use serde_json::Value;

use super::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus};
use crate::{
    bill::{Lsn, server_time_ms},
    time::Span,
};

/// Synchronization and database states in which a copy is being built, rolled back, or is damaged.
const UNUSABLE: [&str; 6] = ["INITIALIZING", "REVERTING", "SUSPECT", "RECOVERY PENDING", "EMERGENCY", "OFFLINE"];
/// The reasons for which SQL Server suspends a copy after a failover.
const SUSPENDED_BY_FAILOVER: [&str; 3] =
    ["SUSPEND_FROM_PARTNER", "SUSPEND_FROM_REVALIDATION", "SUSPEND_FROM_XRF_UPDATE"];
/// The last five digits of an LSN number the records of one log block. Without them, it fits into 64 bits.
const RECORDS_PER_BLOCK: u128 = 100_000;
/// With a shorter send queue, commit times say nothing about lag: the first commit after an idle hour is an hour newer
/// than the secondary's last one.
const BACKLOG_MIN_KB: u64 = 1024;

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
    suspend_reason: Option<String>,
    synchronization_state: Option<String>,
    database_state: Option<String>,
    last_commit_lsn: Option<Lsn>,
    last_commit_time: Option<String>,
    last_hardened_lsn: Option<Lsn>,
    recovery_lsn: Option<Lsn>,
    log_send_queue_kb: Option<u64>,
}

impl ReplicaState {
    fn local_copies(&self) -> impl Iterator<Item = &DatabaseCopy> {
        self.databases.iter().filter(|copy| copy.is_local == Some(true) && copy.is_joined != Some(false))
    }

    fn local_copy(&self, name: &str) -> Option<&DatabaseCopy> {
        self.local_copies().find(|copy| copy.name == name)
    }

    fn unjoined(&self) -> impl Iterator<Item = &DatabaseCopy> {
        self.databases.iter().filter(|copy| copy.is_local == Some(true) && copy.is_joined == Some(false))
    }

    fn suspended(&self) -> impl Iterator<Item = &DatabaseCopy> {
        self.local_copies().filter(|copy| copy.is_suspended == Some(true))
    }

    fn is_asynchronous(&self) -> Option<bool> {
        self.availability_mode.as_deref().map(|mode| mode != "SYNCHRONOUS_COMMIT")
    }

    /// Whether a failover suspended a copy that has log beyond the point from which the new primary continued.
    fn has_diverged_from(&self, primary: &Self) -> bool {
        self.suspended().any(|copy| {
            let fork_point = primary.local_copy(&copy.name).and_then(|original| original.recovery_lsn);
            copy.suspend_reason.as_deref().is_some_and(|reason| SUSPENDED_BY_FAILOVER.contains(&reason))
                && copy.last_hardened_lsn.zip(fork_point).is_some_and(|(hardened, fork_point)| hardened > fork_point)
        })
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

    /// The log block of the last commit that a primary has written, or a secondary has redone.
    fn position(&self) -> Option<u64> {
        u64::try_from(self.last_commit_lsn?.0 / RECORDS_PER_BLOCK).ok()
    }
}

pub(super) fn read(answer: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
    let replica = ReplicaState::deserialize(answer).ok()?;
    let common = ReplicationStatus {
        objects: replica.local_copies().map(|copy| format!("database {}", copy.name)).collect(),
        positions: replica.local_copies().filter_map(|copy| Some((copy.name.clone(), copy.position()?))).collect(),
        ..ReplicationStatus::default()
    };
    if replica.role.as_deref() == Some("PRIMARY") {
        let warning =
            names(replica.unjoined()).map(|names| format!("not joined on the primary, and so unavailable: {names}"));
        return Some(ReplicationStatus {
            role: ReplicationRole::Primary,
            warnings: warning.into_iter().collect(),
            ..common
        });
    }
    let primary = primary.and_then(|primary| ReplicaState::deserialize(primary).ok());
    let (state, reason) = secondary_state(&replica, primary.as_ref());
    // Commits are synchronous only if both replicas are configured so.
    let mode = replica.is_asynchronous().map(|is_asynchronous| {
        if is_asynchronous || primary.as_ref().and_then(ReplicaState::is_asynchronous) == Some(true) {
            ReplicationMode::Asynchronous
        } else {
            ReplicationMode::Synchronous
        }
    });
    // The primary's rows about this replica are from the same moment as its own.
    let remote_copies =
        || primary.iter().flat_map(|primary| &primary.databases).filter(|copy| copy.replica == replica.replica);
    let lag_of = |copy: &DatabaseCopy| {
        let behind_ms = primary.as_ref()?.local_copy(&copy.name)?.last_commit_ms()? - copy.last_commit_ms()?;
        Some(Span(if copy.log_send_queue_kb? < BACKLOG_MIN_KB { 0 } else { u64::try_from(behind_ms).unwrap_or(0) }))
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
        not_replicated: replica.unjoined().map(|copy| format!("database {}", copy.name)).collect(),
        ..common
    })
}

/// Whether resuming data movement on this secondary would discard writes.
pub(super) fn has_diverged(answer: &Value, primary: &Value) -> bool {
    let states = ReplicaState::deserialize(answer).ok().zip(ReplicaState::deserialize(primary).ok());
    states.is_some_and(|(replica, primary)| replica.has_diverged_from(&primary))
}

fn secondary_state(replica: &ReplicaState, primary: Option<&ReplicaState>) -> (ReplicationState, String) {
    if let Some((copy, state)) = replica.local_copies().find_map(|copy| Some((copy, copy.unusable_state()?))) {
        return (ReplicationState::Broken, format!("database {} is {state}", copy.name));
    }
    if let Some(names) = names(replica.unjoined()) {
        return (ReplicationState::Broken, format!("databases not joined to the availability group: {names}"));
    }
    if let Some(names) = names(replica.suspended()) {
        let consequence = if primary.is_some_and(|primary| replica.has_diverged_from(primary)) {
            "resuming it discards writes that the primary lacks"
        } else {
            "the primary cannot truncate its log"
        };
        return (ReplicationState::Paused, format!("data movement is suspended for {names}, and {consequence}"));
    }
    if let Some(names) = primary.and_then(|primary| names(primary.suspended())) {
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

/// The databases' names as a list, or `None` if there are none.
fn names<'a>(copies: impl Iterator<Item = &'a DatabaseCopy>) -> Option<String> {
    let names: Vec<&str> = copies.map(|copy| copy.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
