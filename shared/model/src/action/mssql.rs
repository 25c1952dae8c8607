//! SQL Server actions: availability groups, backup and restore, and log shipping. See docs/actions for details.
//!
//! A statement that returns successfully may not have taken effect, so every action then verifies the state on all
//! known instances.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::sql::Connection;
use crate::time::TimeSpan;

/// Declares the parameters of an availability group action: the group, the target instance, and the instances queried
/// to verify the result.
macro_rules! of_group {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The availability group.
            pub group: String,
            /// The target instance.
            pub connection: Connection,
            /// The instances of all replicas, including this one, as connection names from the group file.
            #[serde(default)]
            pub replicas: Vec<Connection>,
            $($fields)*
        }
    };
}

/// Parameters of an action on one database of an instance.
macro_rules! of_database {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            pub connection: Connection,
            pub database: String,
            $($fields)*
        }
    };
}

of_group!(
    /// Fails over to the instance without data loss.
    AgFailoverParams {});
of_group!(
/// Fails over to the instance even if data is lost.
AgForceFailoverParams {
    /// True only if an operator has accepted the loss for this run: `${accepted_data_loss}`.
    pub accept_data_loss: bool,
});
of_group!(
/// Resumes data movement for the instance's databases. Changes that never reached the new primary are discarded.
AgResumeParams {
    /// Default: all databases of the availability group.
    #[serde(default)]
    pub databases: Vec<String>,
});
of_group!(AgSuspendParams {
    #[serde(default)]
    pub databases: Vec<String>,
});
of_group!(AgSetModeParams {
    /// The instance name of the replica to change. Default: the connected instance.
    #[serde(default)]
    pub replica: Option<String>,
    pub availability: AgAvailabilityMode,
    #[serde(default)]
    pub failover: Option<AgFailoverMode>,
});
of_group!(
/// Checks that every database of the replica has all commits that the primary acknowledged.
AgSynchronizedParams {
    /// Wait until the step's timeout, reporting progress.
    #[serde(default)]
    pub wait: bool,
    /// The required state: `synchronized`, or `synchronizing` for an asynchronous replica.
    #[serde(default)]
    pub state: AgSynchronizationState,
});
of_group!(
/// Reports the role, health and databases of every replica. Fails if two replicas report the PRIMARY role.
AgRoleParams {
    /// The role that the instance must have.
    #[serde(default)]
    pub is: Option<AgReplicaRole>,
    /// A CEL expression over `primary`, `replicas` and `paused` that must be true.
    #[serde(default)]
    pub expect: Option<String>,
    /// Retry until the check passes or the step times out.
    #[serde(default)]
    pub wait: bool,
});
of_group!(
    /// Reads the replica's replication progress, which is used later to estimate data loss.
    AgSampleParams {});
of_group!(
    /// Adds the database to the availability group. The connection must be to the primary.
    AgAddParams { pub database: String, });
of_group!(
    /// Joins a database restored WITH NORECOVERY to the availability group.
    AgJoinParams { pub database: String, });
of_group!(
    /// Removes the secondary database from the availability group, leaving it in the restoring state.
    AgLeaveParams { pub database: String, });

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Availability")]
pub enum AgAvailabilityMode {
    Synchronous,
    Asynchronous,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FailoverMode")]
pub enum AgFailoverMode {
    Automatic,
    Manual,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Synchronization")]
pub enum AgSynchronizationState {
    #[default]
    Synchronized,
    /// The replica is either SYNCHRONIZING or already SYNCHRONIZED.
    Synchronizing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Role")]
pub enum AgReplicaRole {
    Primary,
    Secondary,
}

of_database!(
/// Backs up a database to a file. The server must also be able to read that file.
MssqlBackupParams {
    /// The path of the backup file on the server. If the file already exists, it must be a valid backup of the same
    /// database, taken since this run started.
    pub path: String,
    #[serde(default)]
    pub kind: MssqlBackupKind,
    /// Take a COPY_ONLY backup, which does not affect the backup chain.
    #[serde(default)]
    pub copy_only: bool,
    /// Run RESTORE VERIFYONLY afterwards.
    #[serde(default = "default_true")]
    pub verify: bool,
});
of_database!(
/// Restores a database from a full backup and log backups. The log chain is verified before the first restore.
MssqlRestoreParams {
    /// Paths of the backup files on the server, in any order.
    pub paths: Vec<String>,
    #[serde(default)]
    pub then: RestoreRecoveryMode,
    /// Overwrite a database that comes from a different backup set.
    #[serde(default)]
    pub replace: bool,
    /// Skip a log backup that cannot be proven to continue the log chain, instead of stopping the restore. Continuity
    /// cannot be proven if the backup neither begins nor ends in the recovery fork of the previous backup. Use this
    /// option only if the database stays in the restoring state and then joins an availability group, because the
    /// server then checks that no log is missing.
    #[serde(default)]
    pub leave_out_unproven: bool,
});
of_database!(
    /// Kills all sessions connected to the database.
    KillConnectionsParams {});
of_database!(
    /// Reads the secondary's log shipping state: directories, last files and last applied LSN.
    LogShippingStateParams {});
of_database!(
    /// Removes the secondary's log shipping configuration, after saving the log shipping state on the host. The step
    /// also returns that state, so that later steps can read it if the step sets `register`.
    LogShippingRemoveParams {});
of_database!(
/// Copies missing backup files from the share to the secondary's directory. Files are compared by header and LSN.
LogShippingCopyParams {
    /// The source directory, as a path on this host.
    pub source: String,
    /// The destination directory, as a path on this host.
    pub destination: String,
    /// The destination as a path on the server, if different.
    #[serde(default)]
    pub destination_at_server: Option<String>,
    /// If the share is unreadable, list the missing files instead of failing.
    #[serde(default)]
    pub source_may_be_down: bool,
});
of_database!(
/// Applies log backups in LSN order. Nothing is restored unless the chain is complete.
LogShippingApplyParams {
    /// The directory of the log backups, as a path on this host.
    pub directory: String,
    #[serde(default)]
    pub directory_at_server: Option<String>,
    /// The last LSN that the chain must reach, if it is known.
    #[serde(default)]
    pub until_lsn: Option<String>,
});
of_database!(
    /// Brings the database online WITH RECOVERY. No further log backups can be applied.
    LogShippingRecoverParams {});
of_database!(
/// Configures the database as a log shipping primary.
LogShippingPrimaryParams {
    pub backup_directory: String,
    pub backup_share: String,
    /// Interval between transaction log backups.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
    #[serde(default = "retention")]
    pub retention: TimeSpan,
    /// The secondary instance, which the primary records for monitoring.
    #[serde(default)]
    pub secondary_server: Option<String>,
    /// The secondary database. Default: the same name as on the primary.
    #[serde(default)]
    pub secondary_database: Option<String>,
});
of_database!(
/// Configures a database restored WITH NORECOVERY as a log shipping secondary.
LogShippingSecondaryParams {
    pub primary_server: String,
    pub primary_database: String,
    pub source: String,
    pub destination: String,
    /// How often files are copied and restored.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
    #[serde(default = "retention")]
    pub retention: TimeSpan,
});

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BackupKind")]
pub enum MssqlBackupKind {
    #[default]
    Full,
    Log,
    /// A tail-log backup, which leaves the database in the restoring state.
    Tail,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AfterRestore")]
pub enum RestoreRecoveryMode {
    /// Leave the database restoring, so that it can apply more log backups or join an availability group.
    #[default]
    Norecovery,
    Recovery,
}

fn default_true() -> bool {
    true
}

fn default_interval() -> TimeSpan {
    TimeSpan::from_secs(15 * 60)
}

fn retention() -> TimeSpan {
    TimeSpan::from_secs(3 * 24 * 3600)
}
