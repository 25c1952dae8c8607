//! Determines how far a replica lags behind its primary, and whether it can catch up.

use baton_model::outcome::Fault;

use super::{
    super::state::{
        AvailabilityGroupState, AvailabilityReplicaRole, DatabaseReplicaState, DatabaseSynchronizationState,
        ReplicaAvailabilityMode,
    },
    check_no_split_brain, database_names, format_databases, target_replica,
};

/// Redo queue size above which a failover takes minutes, because the new primary comes online only after it has
/// replayed the queue.
const LARGE_REDO_QUEUE_KB: i64 = 1 << 20;

/// Whether a secondary replica has caught up with the primary, is still catching up, or cannot catch up.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplicaSynchronizationProgress {
    Reached(String),
    /// The replica is still catching up. The send queue (KB) and send rate (KB/s) are those of the database that lags
    /// most.
    CatchingUp {
        note: String,
        behind_kb: Option<i64>,
        rate_kb: Option<i64>,
    },
    Blocked(Fault),
}

/// Checks whether the target replica is synchronized with the primary. If `strict` is true, each database must be
/// SYNCHRONIZED; otherwise SYNCHRONIZING is enough.
pub fn check_synchronization(
    state: &AvailabilityGroupState,
    strict: bool,
) -> Result<ReplicaSynchronizationProgress, Fault> {
    check_no_split_brain(state)?;
    let replica = target_replica(state)?;
    if replica.role == AvailabilityReplicaRole::Primary {
        return Ok(ReplicaSynchronizationProgress::Reached(format!("{} is the primary", replica.name)));
    }
    let blocked = |text: String, remedy: &str| {
        Ok(ReplicaSynchronizationProgress::Blocked(Fault::new(btn::AG_CANNOT_SYNCHRONIZE, text, remedy)))
    };
    let suspended: Vec<String> =
        replica.local_databases().filter(|copy| copy.is_suspended()).map(DatabaseReplicaState::describe).collect();
    if !suspended.is_empty() {
        let text = format!("replica {} will not catch up: {}", replica.name, suspended.join("; "));
        return blocked(
            text,
            "Data movement is suspended. Check which log resuming would discard, then run mssql.ag.resume.",
        );
    }
    let catalog = state.primary().unwrap_or(replica);
    let names = database_names(state, catalog)?;
    let asynchronous = [
        Some(catalog.name.as_str()).filter(|_| catalog.role == AvailabilityReplicaRole::Primary),
        Some(replica.name.as_str()),
    ]
    .into_iter()
    .flatten()
    .find(|name| catalog.mode(name).and_then(|mode| mode.availability) == Some(ReplicaAvailabilityMode::Asynchronous));
    if let Some(name) = asynchronous.filter(|_| strict) {
        let text =
            format!("replica {} cannot become SYNCHRONIZED: {name} is in ASYNCHRONOUS_COMMIT mode", replica.name);
        return blocked(
            text,
            "Set the mode to synchronous with mssql.ag.set_mode first, or wait for \"state: synchronizing\" instead.",
        );
    }
    let enough = |movement: Option<DatabaseSynchronizationState>| {
        movement == Some(DatabaseSynchronizationState::Synchronized)
            || (!strict && movement == Some(DatabaseSynchronizationState::Synchronizing))
    };
    let mut behind = Vec::new();
    let mut worst: Option<(i64, Option<i64>)> = None;
    for database in names {
        let own = replica.local_database(database);
        let reported = state.primary().and_then(|primary| primary.database_on(&replica.name, database));
        let lagging = [own, reported].into_iter().flatten().find(|copy| !enough(copy.synchronization));
        let membership = state.primary().and_then(|primary| primary.membership(&replica.name, database));
        match (own, lagging) {
            (Some(_), None) if strict && membership.and_then(|one| one.ready) == Some(false) => {
                behind.push(format!("{database} is not ready for a failover yet"));
            }
            (None, _) => behind.push(format!("{database} has not joined")),
            (_, Some(copy)) => {
                behind.push(copy.describe());
                // Take the send queue size from the primary's report, because only the primary knows how much log it
                // has yet to send.
                if let Some(kb) = reported.and_then(|copy| copy.send_queue_kb)
                    && worst.is_none_or(|(before, _)| kb >= before)
                {
                    worst = Some((kb, reported.and_then(|copy| copy.send_rate_kb)));
                }
            }
            _ => {}
        }
    }
    if behind.is_empty() {
        let state_name = if strict { "synchronized" } else { "synchronizing or better" };
        let redo_kb: i64 = replica.local_databases().filter_map(|copy| copy.redo_queue_kb).sum();
        let redo = match redo_kb < LARGE_REDO_QUEUE_KB {
            true => String::new(),
            false => format!("; a failover would wait for redo of {} GB of log", redo_kb >> 20),
        };
        return Ok(ReplicaSynchronizationProgress::Reached(format!(
            "{}: {} {state_name}{redo}",
            replica.name,
            format_databases(catalog)
        )));
    }
    let note = match state.primary() {
        Some(_) => format!("{}: {}", replica.name, behind.join("; ")),
        None => format!("{}: {}; no reachable instance reports the PRIMARY role", replica.name, behind.join("; ")),
    };
    Ok(ReplicaSynchronizationProgress::CatchingUp {
        note,
        behind_kb: worst.map(|(kb, _)| kb),
        rate_kb: worst.and_then(|(_, rate)| rate),
    })
}
