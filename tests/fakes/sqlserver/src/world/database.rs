//! A database on one instance: its position in the family's log, its state, and its availability group membership.
//!
//! A database need not belong to a group. It never shows SYNCHRONIZED while it is suspended.

use super::log::{ForkId, Guid};
use super::lsn::Lsn;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SimulatedDatabase {
    pub name: String,
    pub id: i32,
    pub created: i64,
    /// The logical names of the database's additional files, excluding its first two files.
    pub added: Vec<String>,
    /// The database family GUID, which is the key of this database's transaction log in `SimulationState::logs`.
    pub family: Guid,
    pub fork: ForkId,
    /// The last hardened LSN. On a writable database, this is the end of the log.
    pub end: Lsn,
    pub redone: Lsn,
    pub state: DatabaseState,
    /// The undo file, if the database is in STANDBY: online, read-only, and able to restore more logs.
    pub standby: Option<String>,
    /// The database is in a restore sequence that can be continued.
    pub ready_to_roll_forward: bool,
    pub read_only: bool,
    pub access: UserAccessMode,
    pub recovery: RecoveryModel,
    /// The start of the next log backup. `None` before the first full backup.
    pub log_backed_up_to: Option<Lsn>,
    pub last_full_backup: Option<Lsn>,
    pub hadr: Option<HadrMembership>,
    /// Incremented whenever the sessions using this database must be closed.
    pub epoch: u64,
    /// The fractional remainder carried over to the next simulation step, in thousandths. On a writable database it
    /// counts write-load records still to generate. On a secondary it counts KB that may still be sent under the rate
    /// limit.
    pub owed: u64,
    /// The unused part of the redo rate limit, carried over to the next simulation step, in thousandths of a KB.
    pub redo_owed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseState {
    Online,
    Restoring,
    Recovering { until: i64 },
    RecoveryPending,
    Suspect,
    Offline,
}

impl DatabaseState {
    pub fn code(self) -> u8 {
        match self {
            DatabaseState::Online => 0,
            DatabaseState::Restoring => 1,
            DatabaseState::Recovering { .. } => 2,
            DatabaseState::RecoveryPending => 3,
            DatabaseState::Suspect => 4,
            DatabaseState::Offline => 6,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            DatabaseState::Online => "ONLINE",
            DatabaseState::Restoring => "RESTORING",
            DatabaseState::Recovering { .. } => "RECOVERING",
            DatabaseState::RecoveryPending => "RECOVERY_PENDING",
            DatabaseState::Suspect => "SUSPECT",
            DatabaseState::Offline => "OFFLINE",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserAccessMode {
    Multi,
    Single,
    Restricted,
}

impl UserAccessMode {
    pub fn code(self) -> u8 {
        match self {
            UserAccessMode::Multi => 0,
            UserAccessMode::Single => 1,
            UserAccessMode::Restricted => 2,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            UserAccessMode::Multi => "MULTI_USER",
            UserAccessMode::Single => "SINGLE_USER",
            UserAccessMode::Restricted => "RESTRICTED_USER",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryModel {
    Full,
    BulkLogged,
    Simple,
}

impl RecoveryModel {
    pub fn code(self) -> u8 {
        match self {
            RecoveryModel::Full => 1,
            RecoveryModel::BulkLogged => 2,
            RecoveryModel::Simple => 3,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            RecoveryModel::Full => "FULL",
            RecoveryModel::BulkLogged => "BULK_LOGGED",
            RecoveryModel::Simple => "SIMPLE",
        }
    }
}

/// A database's data movement state in its availability group. On a primary, only `suspended` and `recovery` are
/// meaningful.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HadrMembership {
    pub group: String,
    pub database: Guid,
    pub movement: SynchronizationState,
    pub suspended: Option<DataMovementSuspension>,
    /// The LSN that SQL Server reports in the `recovery_lsn` column.
    pub recovery: Lsn,
    pub times: ReplicationTimestamps,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationTimestamps {
    pub sent: i64,
    pub received: i64,
    pub hardened: i64,
    pub redone: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SynchronizationState {
    NotSynchronizing,
    /// Establishing a session with the primary.
    Connecting {
        until: i64,
    },
    /// Undoing log that the primary does not have.
    Reverting {
        until: i64,
        to: Lsn,
    },
    Initializing {
        until: i64,
    },
    /// The copy is catching up with the primary. It stays in this state for at least `synchronize_ms` after `since`.
    Synchronizing {
        since: i64,
    },
    Synchronized,
}

impl SynchronizationState {
    pub fn code(self) -> u8 {
        match self {
            SynchronizationState::NotSynchronizing | SynchronizationState::Connecting { .. } => 0,
            SynchronizationState::Synchronizing { .. } => 1,
            SynchronizationState::Synchronized => 2,
            SynchronizationState::Reverting { .. } => 3,
            SynchronizationState::Initializing { .. } => 4,
        }
    }

    pub fn sql_name(self) -> &'static str {
        synchronization_state_name(self.code())
    }

    /// Whether the database is receiving log.
    pub fn is_receiving_log(self) -> bool {
        matches!(self, SynchronizationState::Synchronizing { .. } | SynchronizationState::Synchronized)
    }
}

pub fn synchronization_state_name(code: u8) -> &'static str {
    match code {
        0 => "NOT SYNCHRONIZING",
        1 => "SYNCHRONIZING",
        2 => "SYNCHRONIZED",
        3 => "REVERTING",
        _ => "INITIALIZING",
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataMovementSuspension {
    pub reason: DataMovementSuspendReason,
    /// Whether a SUSPEND statement on the primary caused the suspension. If so, a RESUME on the primary ends it.
    pub by_primary: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataMovementSuspendReason {
    User,
    Partner,
    Redo,
    Restart,
}

impl DataMovementSuspendReason {
    pub fn code(self) -> u8 {
        match self {
            DataMovementSuspendReason::User => 0,
            DataMovementSuspendReason::Partner => 1,
            DataMovementSuspendReason::Redo => 2,
            DataMovementSuspendReason::Restart => 5,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            DataMovementSuspendReason::User => "SUSPEND_FROM_USER",
            DataMovementSuspendReason::Partner => "SUSPEND_FROM_PARTNER",
            DataMovementSuspendReason::Redo => "SUSPEND_FROM_REDO",
            DataMovementSuspendReason::Restart => "SUSPEND_FROM_RESTART",
        }
    }
}

impl SimulatedDatabase {
    pub fn is_online(&self) -> bool {
        self.state == DatabaseState::Online
    }

    /// Whether more backups can be restored onto this database, which requires the RESTORING or STANDBY state.
    pub fn can_roll_forward(&self) -> bool {
        self.ready_to_roll_forward && (self.state == DatabaseState::Restoring || self.standby.is_some())
    }

    pub fn has_file(&self, logical: &str) -> bool {
        let first = [self.name.clone(), format!("{}_log", self.name)];
        first.iter().chain(&self.added).any(|name| name.eq_ignore_ascii_case(logical))
    }

    pub fn suspend(&mut self, suspension: DataMovementSuspension) {
        if let Some(hadr) = &mut self.hadr {
            hadr.suspended = Some(suspension);
            hadr.movement = SynchronizationState::NotSynchronizing;
        }
    }
}
