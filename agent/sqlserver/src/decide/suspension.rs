//! Finds suspended database replicas, and works out how much transaction log each would discard when resumed.

use baton_model::outcome::Fault;

use super::{
    super::state::{AvailabilityGroupState, AvailabilityReplicaRole, DatabaseReplicaState},
    check_no_split_brain, format_databases, target_replica,
};

/// The transaction log that a database replica discards when it is resumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogDiscardedOnResume {
    Nothing,
    /// The transaction log between these two LSNs is discarded. The replica has written it to disk, but the new primary
    /// never received it.
    Log {
        above: u128,
        until: u128,
    },
    Unknown(String),
}

impl LogDiscardedOnResume {
    pub fn describe(&self) -> String {
        match self {
            LogDiscardedOnResume::Nothing => "no log is discarded".to_owned(),
            LogDiscardedOnResume::Log { above, until } => {
                format!("its log from LSN {above} to {until} is discarded")
            }
            LogDiscardedOnResume::Unknown(reason) => format!("cannot determine which log is discarded: {reason}"),
        }
    }
}

/// A database replica on the instance whose data movement is suspended.
#[derive(Debug, Clone, PartialEq)]
pub struct SuspendedDatabase {
    pub database: String,
    pub reason: Option<String>,
    pub discarded: LogDiscardedOnResume,
}

/// Returns the target instance's replicas of the `requested` databases, or all of its database replicas if `requested`
/// is empty.
pub fn select_databases<'a>(
    state: &'a AvailabilityGroupState,
    requested: &[String],
) -> Result<Vec<&'a DatabaseReplicaState>, Fault> {
    check_no_split_brain(state)?;
    let replica = target_replica(state)?;
    if requested.is_empty() {
        return Ok(replica.local_databases().collect());
    }
    let of = |database: &String| {
        replica.local_database(database).ok_or_else(|| {
            let message = format!(
                "instance {} has no replica of database {database} in availability group {} (found: {})",
                replica.name,
                state.group,
                format_databases(replica)
            );
            Fault::new(
                btn::AG_NO_DATABASE_REPLICA,
                message,
                "Correct the names, or join the database first (mssql.ag.join).",
            )
        })
    };
    requested.iter().map(of).collect()
}

/// Returns the suspended database replicas, each with the transaction log that it would discard when resumed. The
/// discarded range runs from the new primary's `recovery_lsn` to the last LSN that the replica wrote to disk.
pub fn suspended_databases(
    state: &AvailabilityGroupState,
    requested: &[String],
) -> Result<Vec<SuspendedDatabase>, Fault> {
    let copies = select_databases(state, requested)?;
    let replica = target_replica(state)?;
    let suspended = copies.into_iter().filter(|copy| copy.is_suspended());
    let entry = |copy: &DatabaseReplicaState| SuspendedDatabase {
        database: copy.database.clone(),
        reason: copy.reason.clone(),
        discarded: match (replica.role, state.primary()) {
            (AvailabilityReplicaRole::Primary, _) => LogDiscardedOnResume::Nothing,
            (_, None) => LogDiscardedOnResume::Unknown("no reachable instance reports the PRIMARY role".to_owned()),
            (_, Some(primary)) => {
                discarded_log(copy, primary.local_database(&copy.database).and_then(|own| own.recovery))
            }
        },
    };
    Ok(suspended.map(entry).collect())
}

/// Whether a suspended database replica is known to have log that the primary lacks, which resuming would discard.
pub fn has_diverged(state: &AvailabilityGroupState, replica: &str, database: &str) -> bool {
    let Some(primary) = state.primary() else { return false };
    let secondary = state.replica(replica).filter(|replica| replica.role != AvailabilityReplicaRole::Primary);
    let recovery = primary.local_database(database).and_then(|copy| copy.recovery);
    secondary
        .and_then(|replica| replica.local_database(database))
        .is_some_and(|copy| matches!(discarded_log(copy, recovery), LogDiscardedOnResume::Log { .. }))
}

fn discarded_log(copy: &DatabaseReplicaState, recovery: Option<u128>) -> LogDiscardedOnResume {
    let (Some(recovery), Some(hardened)) = (recovery, copy.hardened) else {
        return LogDiscardedOnResume::Unknown(
            "the primary's recovery LSN or the replica's hardened LSN is unknown".to_owned(),
        );
    };
    if hardened <= recovery {
        return LogDiscardedOnResume::Nothing;
    }
    // The replica has log records beyond the new primary's recovery LSN. Whether they are lost depends on why the
    // replica was suspended. If the failover suspended it, they are lost. If an operator suspended it, they may have
    // come from the new primary after the failover, and would then be kept.
    match copy.reason.as_deref() {
        Some("SUSPEND_FROM_PARTNER" | "SUSPEND_FROM_REVALIDATION" | "SUSPEND_FROM_XRF_UPDATE") => {
            LogDiscardedOnResume::Log { above: recovery, until: hardened }
        }
        Some("SUSPEND_FROM_USER") => LogDiscardedOnResume::Unknown(format!(
            "it has log from LSN {recovery} to {hardened}, which is discarded only if a forced failover happened while it was suspended"
        )),
        _ => LogDiscardedOnResume::Unknown(format!("it has log from LSN {recovery} to {hardened}")),
    }
}
