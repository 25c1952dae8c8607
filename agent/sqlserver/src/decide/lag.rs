//! Determines how far a replica lags behind its primary, and whether it can catch up.

use std::time::Duration;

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

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Long enough for a restart of the instance.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A database leaves RECOVERY_PENDING as soon as its replica is connected, unless a file is missing.
const RECOVERY_PENDING_TIMEOUT: Duration = Duration::from_secs(30);
pub const RESTORE_REMEDY: &str = "Read the error log of that instance. A damaged database must be restored.";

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
    if let Some(broken) = replica.local_databases().find(|copy| copy.is_broken() && !copy.is_suspended()) {
        return blocked(format!("replica {} will not catch up: {}", replica.name, broken.describe()), RESTORE_REMEDY);
    }
    let suspended: Vec<String> =
        replica.local_databases().filter(|copy| copy.is_suspended()).map(DatabaseReplicaState::describe).collect();
    if !suspended.is_empty() {
        let text = format!("replica {} will not catch up: {}", replica.name, suspended.join("; "));
        return blocked(
            text,
            "Data movement is suspended. Check which log resuming would discard, then run mssql.ag.resume.",
        );
    }
    if let Some(primary) = state.primary()
        && let Some(database) = primary.unjoined().find(|database| {
            primary.membership(&primary.name, database).is_some_and(|membership| membership.joined == Some(false))
        })
    {
        return blocked(
            format!(
                "replica {} will not catch up: the primary {} has not joined {database}",
                replica.name, primary.name
            ),
            "Remove the database from the availability group on the primary, and recover its copy on the former primary.",
        );
    }
    let catalog = state.primary().unwrap_or(replica);
    let names = database_names(state, catalog)?;
    let asynchronous = [
        (catalog.role == AvailabilityReplicaRole::Primary).then_some(catalog.name.as_str()),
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
    let mut behind = Vec::new();
    let mut worst: Option<(i64, Option<i64>)> = None;
    for database in names {
        let own = replica.local_database(database);
        let reported = state.primary().and_then(|primary| primary.database_on(&replica.name, database));
        let lagging = [own, reported].into_iter().flatten().find(|copy| !has_caught_up(copy, strict));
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

fn has_caught_up(copy: &DatabaseReplicaState, strict: bool) -> bool {
    let is_current = copy.synchronization == Some(DatabaseSynchronizationState::Synchronized)
        || (!strict && copy.synchronization == Some(DatabaseSynchronizationState::Synchronizing));
    is_current && !copy.is_recovery_pending()
}

/// The log positions of the databases that are behind, and how long they may stay the same.
#[derive(Debug, PartialEq, Eq)]
pub struct CatchUpPositions {
    positions: Vec<(Option<u128>, Option<i64>)>,
    pub stall_timeout: Duration,
}

/// Returns `None` during seeding, recovery or a revert, which can take hours without changing a position.
pub fn catch_up_positions(state: &AvailabilityGroupState, strict: bool) -> Option<CatchUpPositions> {
    use DatabaseSynchronizationState::{Initializing, Reverting};
    let Ok(replica) = target_replica(state) else {
        return Some(CatchUpPositions { positions: Vec::new(), stall_timeout: UNREACHABLE_TIMEOUT });
    };

    let behind = Vec::from_iter(replica.local_databases().filter(|copy| !has_caught_up(copy, strict)));
    if replica.connected == Some(true) && behind.iter().any(|copy| copy.is_recovery_pending()) {
        return Some(CatchUpPositions { positions: Vec::new(), stall_timeout: RECOVERY_PENDING_TIMEOUT });
    }

    let is_busy = |copy: &&DatabaseReplicaState| {
        copy.state == Some("RECOVERING") || matches!(copy.synchronization, Some(Initializing | Reverting))
    };
    let positions = behind.iter().map(|copy| (copy.hardened, copy.redo_queue_kb)).collect();
    let shows_progress = replica.unjoined().next().is_none() && !behind.iter().any(is_busy);
    shows_progress.then_some(CatchUpPositions { positions, stall_timeout: STALL_TIMEOUT })
}
