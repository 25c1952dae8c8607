//! Actions for SQL Server availability groups, backups and log shipping.
//!
//! # Availability groups
//!
//! The `mssql.ag` actions need connections whose `database` is `master`, and the host's policy must list every one of
//! them under `databases`. The login needs VIEW SERVER STATE and VIEW ANY DEFINITION. Actions that change something
//! also need ALTER ANY AVAILABILITY GROUP, and `resume`, `suspend`, `join` and `leave` need ALTER on the databases.
//!
//! - A secondary knows only its own state, and a former primary may still report its old role. Each action therefore
//!   first queries every instance, in parallel and with a short timeout. It reports which instances it could not query,
//!   and why.
//! - An action succeeds when all instances show the result, regardless of what the statement returned. A failover that
//!   returns an error (41131, 41149) may have happened, and one that returns no error may not have.
//! - After an error or a lost session, the action reads the state again. It repeats a statement only if the statement
//!   certainly had no effect and the error is transient.
//! - If two replicas report the PRIMARY role, every action except `sample`, `fence` and `demote` fails with BTN-0630
//!   without sending a statement.
//!
//! # Backups and restores
//!
//! `mssql.backup`, `mssql.restore` and `mssql.kill_connections` each work on one database. They connect to `master`,
//! whichever database the connection names. The host's policy must list both the connection's database and the target
//! database.
//!
//! - Paths are paths on the database server. Access to them depends on the permissions of SQL Server's service account,
//!   and not on the agent's policy.
//! - The outcome is determined from backup headers, `sys.databases` and msdb, regardless of what a statement returned.
//! - Long statements have no client timeout. A second connection reports their `percent_complete`.
//! - Errors name the instance, the login and the error number.
//! - A restore makes the connection's login the owner of the database. The action that later brings it online, or fails
//!   over to it, gives it back to its former owner. If that login is missing or the right to do so is, the result says
//!   so and the step still succeeds.
//!
//! # Log shipping
//!
//! The `mssql.log_shipping` actions need the sysadmin role, and the same policy entries as backups. They work on the
//! secondary, except for `primary` and `fence`, and for `state`, which works on both sides.
//!
//! - Before anything is restored, the log chain is verified by LSN: each backup must satisfy FirstLSN ≤ last applied
//!   LSN < LastLSN, and belong to the same database family and recovery fork. File names and dates are ignored.
//! - Files that are not part of the chain are skipped and listed. These are backups of another database or family,
//!   damaged duplicates, files that are still being copied, half-written backups (`*** INCOMPLETE ***`), and
//!   `*.diverged` files.
//! - `copy` and `apply` reject a database that is open for writing (BTN-0689), unless a run of this group opened it
//!   with `recover`.
//! - The last applied LSN comes from the restore history in msdb, and not from the records of the log shipping jobs.
//! - Backup headers cannot show that a file is missing at the end of the chain. Set `until_lsn` if you know the last
//!   LSN.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ExpectVariables, requirements::RunTimeRequirement, spec::spec, sql::Connection};
use crate::{
    database::{AvailabilityGroup, Reported},
    time::{Moment, TimeSpan},
};

/// The parameters that all availability group actions have.
pub trait AvailabilityGroupParams {
    fn group_and_instances(&self) -> (&str, &Connection, &[Connection]);
}

/// Declares the parameters of an availability group action: the group, the target instance, and the instances queried
/// to verify the result.
macro_rules! of_group {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The availability group.
            pub group: String,
            /// The connection to the target instance.
            pub connection: Connection,
            /// The connections to the instances of all replicas, including the target.
            #[serde(default)]
            pub replicas: Vec<Connection>,
            $($fields)*
        }

        impl AvailabilityGroupParams for $name {
            fn group_and_instances(&self) -> (&str, &Connection, &[Connection]) {
                (&self.group, &self.connection, &self.replicas)
            }
        }

        spec! { [shared: |p, needs| needs.group(&p.connection, &p.replicas)] $name = $($spec)* }
    };
}

/// Parameters of an action on one database of an instance.
macro_rules! of_database {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The connection to the instance.
            pub connection: Connection,
            /// The name of the database, as in `sys.databases`.
            pub database: String,
            $($fields)*
        }

        spec! { [shared: |p, needs| needs.database(&p.connection, &p.database)] $name = $($spec)* }
    };
}

of_group! {
    /// Makes the instance the primary, without data loss.
    ///
    /// - Registers: `primary`, `from`, and `paused` (the databases that are suspended afterwards).
    ///
    /// The primary and the instance must use synchronous commit, and every database must be synchronized. If the
    /// instance is merely behind, as a recent primary is, the action waits up to 30 seconds for it (BTN-0633). The
    /// action is complete when the instance is PRIMARY and ONLINE with every database open, the old primary is a
    /// secondary or unreachable, and no other replica reports the PRIMARY role.
    ///
    /// The behaviour depends on the cluster type:
    ///
    /// - WSFC: the action sends FAILOVER, and the cluster moves the role. It never forces a failover.
    /// - NONE: the action follows Microsoft's sequence for a manual failover without data loss, described below. The
    ///   primary must be reachable (BTN-0634).
    /// - EXTERNAL (Pacemaker): the step fails with BTN-0641 without sending a statement, because Pacemaker takes a
    ///   primary offline that it did not promote.
    ///
    /// With cluster type NONE, the action raises REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT, so that no commit can
    /// bypass the instance. It takes the other replicas offline, and forces the failover. It then restores the setting,
    /// makes the other replicas secondaries, and resumes the databases that were not suspended before, which needs
    /// ALTER on them. If the instance cannot be promoted, the old primary gets its role back (BTN-0653). After an
    /// interruption, a retry on the same host finishes the failover, and an undo that targets the old primary reverts
    /// it. The action does not move a listener: re-create it, or redirect its address, in your own step.
    ///
    /// In a Windows cluster, the failover may suspend data movement to the old primary. If
    /// REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT then blocks commits, the action resumes it, and waits up to 30
    /// seconds for it to synchronize.
    ///
    /// With Pacemaker, install an agent on each cluster node, and use these steps instead. With pcs 0.11 or later,
    /// write `--promoted` instead of `--master`.
    ///
    /// ```yaml
    /// - name: Move the role with Pacemaker
    ///   on: new.database
    ///   exec.run: { argv: [/usr/sbin/pcs, resource, move, ag_cluster-clone, "${host.name}", --master] }
    ///   undo: { exec.run: { argv: [/usr/sbin/pcs, resource, clear, ag_cluster-clone] } }
    /// - name: Wait for the new primary
    ///   on: new.database
    ///   mssql.ag.role: { group: pom, connection: sql2, replicas: [sql1, sql2], is: primary, wait: true }
    /// - name: Remove the location constraint
    ///   on: new.database
    ///   exec.run: { argv: [/usr/sbin/pcs, resource, clear, ag_cluster-clone] }
    /// ```
    AgFailoverParams {}
    "mssql.ag.failover", Mutating, level: 1, timeout: 600, [ConnectsToDatabase, DemotesOldPrimary];
}

of_group! {
    /// Makes the instance the primary even if data may be lost. It is allowed only in a runbook of `kind: forced`.
    ///
    /// - Registers: `primary`, `had` (the instance's position in each database), `suspended` (each
    ///   `{ replica, database, reason }`), `not_joined` and `required_synchronized_secondaries`.
    ///
    /// After a forced failover, SQL Server suspends the databases on the other replicas until you resume them with
    /// `mssql.ag.resume`.
    ///
    /// - A database that the instance has not joined stays unavailable. The action lists it, and does not wait for it.
    /// - If REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT exceeds the number of remaining synchronized secondaries, no
    ///   transaction could commit. The action then sets it to 0, and registers the previous value. Restore that value
    ///   once the other replicas are synchronized.
    /// - With cluster type NONE, if the instance is synchronized and the primary responds, the primary is taken offline
    ///   first, so no data is lost. It becomes a secondary once the instance has the role.
    /// - The failover opens databases that are in RECOVERY_PENDING, as they are after a restart without a primary. If a
    ///   file is missing, they stay closed and the step does not succeed.
    ///
    /// The action refuses to fail over in these cases:
    ///
    /// - `accept_data_loss` is not true.
    /// - A planned failover is possible, because the primary is connected and the instance is synchronized.
    /// - Pacemaker manages the availability group (BTN-0641).
    /// - The instance has not joined any database (BTN-0649).
    /// - Any replica shows that the old primary is still serving clients.
    /// - The instance's databases could never be opened, because they are INITIALIZING, REVERTING or SUSPECT.
    AgForceFailoverParams {
        /// Whether an operator has accepted data loss for this run. Write `${accepted_data_loss}`.
        pub accept_data_loss: bool,
    }
    "mssql.ag.force_failover", Mutating, level: 1, timeout: 600,
        [ConnectsToDatabase, LosesData],
        planned_alternative: Some("mssql.ag.failover");
}

of_group! {
    /// Takes a replaced primary offline, in an availability group with cluster type NONE.
    ///
    /// This closes its sessions, and keeps its data. The action changes nothing under a cluster manager, on a replica
    /// that is not primary, or if `primary` has given up the role, as after a failback by hand.
    AgFenceParams {
        /// The instance name of the replica that has replaced it.
        pub primary: String,
    }
    "mssql.ag.fence", Mutating, level: 10, timeout: 60, [ConnectsToDatabase, StopsComponent];
}

of_group! {
    /// Makes a former primary a secondary, in an availability group with cluster type NONE.
    ///
    /// Without a cluster manager, a primary that was replaced by a forced failover is still primary when it returns.
    /// The action takes it offline, which closes its sessions, and sets its role. Its databases stay suspended, with
    /// their unreplicated writes, until `mssql.ag.resume` discards those.
    AgDemoteParams {
        /// The instance name of the replica that stays primary. It must report that role.
        pub primary: String,
    }
    "mssql.ag.demote", Mutating, level: 9, timeout: 300, [ConnectsToDatabase];
}

of_group! {
    /// Restores REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT on the primary, after a forced failover has set it to 0.
    ///
    /// - Registers: `required_synchronized_secondaries`, which is `count` while the setting remains to be restored, and
    ///   otherwise null.
    ///
    /// The action never blocks commits. It waits for synchronous secondaries that are catching up, and changes nothing
    /// if too few are left. A setting that is no longer 0 is kept.
    AgRequireSecondariesParams {
        /// The former value, as `mssql.ag.force_failover` registers it.
        pub count: u8,
    }
    "mssql.ag.require_secondaries", Mutating, level: 9, timeout: 3600, [ConnectsToDatabase];
}

of_group! {
    /// Resumes data movement for the instance's suspended databases.
    ///
    /// - Registers: `resumed`, by database.
    ///
    /// The action fails if no primary can be queried. It does not wait until the databases are synchronized; use
    /// `mssql.ag.synchronized` for that.
    ///
    /// After a forced failover, a resumed database discards the log that it hardened but that the new primary never
    /// received. The action therefore first compares the primary's `recovery_lsn` with the database's
    /// `last_hardened_lsn`. The dry run, the output and the registered result show what will be discarded, or that this
    /// is unknown.
    AgResumeParams {
        /// The databases to resume. Default: all.
        #[serde(default)]
        pub databases: Vec<String>,
    }
    "mssql.ag.resume", Mutating, level: 1, timeout: 300, [ConnectsToDatabase, DiscardsDivergedWrites];
}

of_group! {
    /// Suspends data movement for the instance's databases. On the primary, this affects every secondary.
    ///
    /// - Registers: `suspended`.
    AgSuspendParams {
        /// The databases to suspend. Default: all.
        #[serde(default)]
        pub databases: Vec<String>,
    }
    "mssql.ag.suspend", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_group! {
    /// Sets the availability mode and the failover mode of a replica.
    ///
    /// - Observed by: the primary's catalog views.
    /// - Registers: `replica`, `primary` and `set`.
    ///
    /// The statements run on the current primary, with one statement for each property. The action sets MANUAL failover
    /// before it makes a replica asynchronous, and AUTOMATIC failover after it makes a replica synchronous.
    AgSetModeParams {
        /// The instance name of the replica to change. Default: the target instance.
        #[serde(default)]
        pub replica: Option<String>,
        /// The availability mode.
        pub availability: AgAvailabilityMode,
        /// The failover mode. An asynchronous replica is always set to `manual`. Default: unchanged.
        #[serde(default)]
        pub failover: Option<AgFailoverMode>,
    }
    "mssql.ag.set_mode", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_group! {
    /// Checks that every database of the instance's replica has all commits that the primary acknowledged.
    ///
    /// Both the primary and the replica must report this. While the action waits, it shows the database that is
    /// furthest behind, the amount left to send, and an estimate of the remaining time. It fails immediately if waiting
    /// cannot help, because a database is damaged, data movement is suspended or the replica is asynchronous. It also
    /// fails for an availability group without databases (BTN-0617).
    ///
    /// The wait ends after 10 minutes without progress, after 2 minutes without a response, or after 30 seconds in
    /// RECOVERY_PENDING. Seeding, recovery and the revert after a forced failover report no progress, so only the step's
    /// timeout limits them.
    ///
    /// If the check passes but 1 GB or more of log is not yet redone, the action reports this, because a failover has
    /// to wait for the redo.
    AgSynchronizedParams {
        /// Wait until the step's timeout, reporting progress.
        #[serde(default)]
        pub wait: bool,
        /// The required state. Use `synchronizing` for an asynchronous replica.
        #[serde(default)]
        pub state: AgSynchronizationState,
    }
    "mssql.ag.synchronized", ReadOnly, level: 1, timeout: 900, [ConnectsToDatabase];
}

of_group! {
    /// Reports the role, health and databases of every replica, and checks them.
    ///
    /// - Registers: `primary`, `cluster_type`, `replicas` and `paused`.
    ///
    /// `replicas` maps each replica's name to its `role`, `operational_state`, `connected`, `health`,
    /// `availability_mode`, `failover_mode`, `required_synchronized_secondaries`, `databases` and `lost`, or to an
    /// `error`. Each database has its states, its suspension, and its LSNs as text. For a large group, healthy databases
    /// are omitted and only counted. `lost` names the databases that are damaged or not joined. Replica names have the
    /// letter case of their connections' `server_name`. The primary also has `commits_blocked`, which is true while
    /// fewer secondaries are synchronized than required.
    ///
    /// `paused` lists the suspended databases, each as `{ replica, database, reason, diverged }`. `diverged` is true if
    /// resuming would discard transaction log that the primary lacks.
    AgRoleParams {
        /// The role that the instance must have.
        #[serde(default)]
        pub is: Option<AgReplicaRole>,
        /// A CEL expression over `primary`, `cluster_type`, `replicas` and `paused` that must be true.
        #[serde(default)]
        pub expect: Option<String>,
        /// Retry until the check passes or the step times out.
        #[serde(default)]
        pub wait: bool,
    }
    "mssql.ag.role", ReadOnly, level: 1, timeout: 120, [ConnectsToDatabase],
        expect: Some(ExpectVariables { names: &AG_ROLE_VARIABLES, examples: "primary == 'SQL1', size(paused) == 0" }),
        parser_checks_expect: false;
}

/// The fields of the result that `expect` can read.
pub const AG_ROLE_VARIABLES: [&str; 4] = ["primary", "cluster_type", "replicas", "paused"];

of_group! {
    /// Reads the replication progress of one instance, for
    /// [standby health and the data-loss estimate](../../concepts/standby-health.md).
    ///
    /// - Registers: `taken_ms`, `replica`, `role`, `availability_mode`, `connected` and `databases`. Unknown values are
    ///   null.
    ///
    /// The action queries only the target instance and ignores `replicas`, so it also works when two replicas report
    /// the PRIMARY role. A database that the replica has not joined is listed with `is_joined: false`.
    ///
    /// On a primary whose transaction log cannot be truncated because secondaries are suspended or disconnected, the
    /// action also registers `log_truncation_blocked`, with their `replicas` and `databases`. This raises the alert
    /// `log-truncation`. The login needs VIEW ANY DATABASE for it, which every login has by default.
    AgSampleParams {}
    "mssql.ag.sample", ReadOnly, level: 1, timeout: 30, [ConnectsToDatabase],
        database: Some(&AvailabilityGroup);
}

of_group! {
    /// Adds a database to the availability group. The statement runs on the current primary.
    AgAddParams {
        /// The name of the database, as in `sys.databases`.
        pub database: String,
    }
    "mssql.ag.add", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_group! {
    /// Restores the log backups that any replica has taken since the instance's database was restored.
    ///
    /// - Policy: the database, as for a restore.
    /// - Registers: `applied`.
    ///
    /// Scheduled log backups truncate the log that a database needs in order to join. The action finds them in the
    /// backup history of each replica, and restores them from the paths that are recorded there. It fails if the
    /// instance cannot read one that it needs.
    AgApplyLogsParams {
        /// The name of the database, as in `sys.databases`.
        pub database: String,
    }
    "mssql.ag.apply_logs", Mutating, level: 9, timeout: 4 * 3600, [ConnectsToDatabase];
    policy: |p, needs| needs.database(&p.connection, &p.database);
}

of_group! {
    /// Joins a database that was restored WITH NORECOVERY on the instance to the availability group.
    ///
    /// The action retries while the connection to the primary is not active (error 35250). SQL Server rejects a
    /// database that needs log which the primary no longer has (errors 1408, 1412 and 1478), so a database cannot join
    /// with a gap. The action then closes the gap as `mssql.ag.apply_logs` does, and tries again.
    AgJoinParams {
        /// The name of the database, as in `sys.databases`.
        pub database: String,
    }
    "mssql.ag.join", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_group! {
    /// Removes the instance's secondary database from the availability group, and leaves it in the restoring state. It
    /// fails on the primary.
    AgLeaveParams {
        /// The name of the database, as in `sys.databases`.
        pub database: String,
    }
    "mssql.ag.leave", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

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

of_database! {
    /// Backs up a database WITH CHECKSUM, and verifies that the server can read the file.
    ///
    /// - Observed by: the header of the backup file.
    /// - Registers: `path`, `first_lsn`, `last_lsn`, `finished` and `set`.
    ///
    /// The backup's name contains the run and the step, so only the step's own backup counts as already done. It is
    /// verified again only if no earlier verification was recorded. Any other existing file fails the step, and is
    /// never overwritten or appended to. A file that this run began but did not finish is written again.
    ///
    /// A tail-log backup leaves the database in the restoring state. The action kills the database's sessions
    /// immediately before that backup, and again whenever clients reconnect.
    MssqlBackupParams {
        /// The path of the backup file on the server.
        pub path: String,
        /// A full backup, a log backup or a tail-log backup.
        #[serde(default)]
        pub kind: MssqlBackupKind,
        /// Take a COPY_ONLY backup, which does not affect the backup chain.
        #[serde(default)]
        pub copy_only: bool,
        /// Run RESTORE VERIFYONLY afterwards.
        #[serde(default = "crate::default_true")]
        pub verify: bool,
    }
    "mssql.backup", Mutating, level: 1, timeout: 4 * 3600, [ConnectsToDatabase];
}

of_database! {
    /// Restores a database from the newest full backup among the files, and from every log backup that continues it by
    /// LSN.
    ///
    /// - Observed by: the state of the database, and its restore history in msdb.
    /// - Registers: `full`, `logs`, `left_out`, `lsn` and `finished`.
    ///
    /// The backups must be of a database with the same name. If a file is missing, damaged or unreadable, the step
    /// fails before anything is restored. After a crash, the action continues with the next log backup.
    ///
    /// An existing database is overwritten only with `replace`, and only if it has no connections, is not in an
    /// availability group, and was not already restored from the same backup.
    ///
    /// The database's files get the paths that they had on the server that made the backup. If such a directory does
    /// not exist, they go to the database's current location or to the instance's default directory. Afterwards,
    /// Service Broker is disabled.
    ///
    /// A log backup that neither begins nor ends in the recovery fork of the previous backup cannot be proven to
    /// continue the chain, and normally fails the step. `leave_out_unproven` skips and lists such a backup, but never a
    /// missing or damaged one. Use it only for a database that then joins an availability group, where SQL Server
    /// checks that no log is missing. If you brought that database online by hand, it would lack the skipped log.
    MssqlRestoreParams {
        /// Paths of the backup files on the server, in any order.
        pub paths: Vec<String>,
        /// `norecovery` leaves the database in the restoring state, for further log backups or for an availability
        /// group. `recovery` brings it online.
        #[serde(default)]
        pub then: RestoreRecoveryMode,
        /// Allow an existing database to be overwritten.
        #[serde(default)]
        pub replace: bool,
        /// Skip a log backup that cannot be proven to continue the chain. Requires `then: norecovery`.
        #[serde(default)]
        pub leave_out_unproven: bool,
    }
    "mssql.restore", Mutating, level: 1, timeout: 4 * 3600, [ConnectsToDatabase],
        overwrites_data: |params| params["replace"] == true;
}

of_database! {
    /// Kills all sessions of a database, and repeats this until none is left.
    ///
    /// - Observed by: `sys.dm_exec_sessions`, for which the login needs VIEW SERVER STATE.
    /// - Registers: `ended`, with the login, host and program of each session.
    ///
    /// The action never kills a system session or its own. It does not use SINGLE_USER, because another client could
    /// take the only connection. If a client reconnects faster than it is killed, stop that client first.
    KillConnectionsParams {}
    "mssql.kill_connections", Transient, level: 1, timeout: 120, [ConnectsToDatabase];
}

of_database! {
    /// Reports the log shipping status of a primary or secondary database. Use it as a replication sample on both.
    ///
    /// - Registers: `replication`, `copy` (the state of the database), `standing` (the last applied LSN, the family and
    ///   the recovery fork), `shipping` (the primary, the directories and the last files), `removed` (the
    ///   configuration that was saved when log shipping was removed), and `primary_settings` and `secondary_settings`
    ///   (those that the instance has or last had in that role, or null).
    ///
    /// `cannot_commit` names an option that shuts out applications: READ_ONLY, SINGLE_USER or RESTRICTED_USER.
    ///
    /// In `replication`, the role is:
    ///
    /// - `primary` if the database is open, or is the connected mirror of an open database;
    /// - `standalone` if it is open although it is configured as a secondary, and has no enabled backup job;
    /// - `down` if it is missing, suspect or offline.
    ///
    /// The state of a secondary is:
    ///
    /// - `paused` if the copy or restore job is disabled or has no schedule, or if SQL Server Agent is stopped;
    /// - `broken` if the last restore job failed, or if log shipping is not configured;
    /// - `disconnected` if the last copy job failed.
    ///
    /// The lag is the age of the newest restored log backup, in whole minutes after the first minute. Its limit is
    /// `restore_threshold`.
    LogShippingStateParams {}
    "mssql.log_shipping.state", ReadOnly, level: 1, timeout: 60, [ConnectsToDatabase],
        database: Some(&Reported { identifies_primary: true });
}

of_database! {
    /// Removes the log shipping configuration of a secondary with `sp_delete_log_shipping_secondary_database`.
    ///
    /// - Registers: `primary_server`, `primary_database`, `source`, `destination`, `last_copied_file`,
    ///   `last_restored_file`, `last_backup_file` and further settings.
    ///
    /// The procedure erases the record of the directories and the last files, so the action first saves them in the
    /// group's directory on the agent's host. If log shipping has already been removed, the task is `unchanged` and
    /// registers the saved values.
    LogShippingRemoveParams {}
    "mssql.log_shipping.remove", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_database! {
    /// Copies the log backups that the secondary lacks from the share to its directory.
    ///
    /// - Policy: both directories and their files under `paths`, such as `/srv/ls` and `/srv/ls/*`.
    /// - Registers: `copied`, `already`, `applied`, `left_out`, `source_down` and `missing`.
    ///
    /// Each file is copied to `NAME.baton-copy`, synced, and compared with its source by SHA-256. It gets its final
    /// name only after the server has read its header. If a different backup already has that name, the name is
    /// prefixed with the LSN. If the server cannot access the share, it reads the headers from the copies.
    LogShippingCopyParams {
        /// The source directory, as a path on this host.
        pub source: String,
        /// The destination directory, as a path on this host.
        pub destination: String,
        /// The destination directory, as a path on the server. Default: `destination`.
        #[serde(default)]
        pub destination_at_server: Option<String>,
        /// If the share is unreadable, list the files that are missing according to the log shipping records, instead
        /// of failing.
        #[serde(default)]
        pub source_may_be_down: bool,
    }
    "mssql.log_shipping.copy", Mutating, level: 1, timeout: 3600, [ConnectsToDatabase];
    policy: |p, needs| {
        needs.path(&p.source);
        needs.path(&p.destination);
        needs.at_run_time.extend([&p.source, &p.destination].map(|path| RunTimeRequirement::Directory(path.clone())));
    };
}

of_database! {
    /// Restores all log backups in a directory that follow the last applied LSN, in LSN order and WITH NORECOVERY.
    ///
    /// - Policy: the directory, under `paths`.
    /// - Registers: `applied`, `from_lsn`, `lsn` and `left_out`.
    ///
    /// If the chain has a gap, the step fails before the first restore, and reports the LSNs and the files on both
    /// sides of the gap. If all backups are already applied, the task is `unchanged`. Readers of a STANDBY database are
    /// disconnected.
    ///
    /// After a crash, the action continues from the last applied LSN in msdb, and repeats an interrupted restore WITH
    /// RESTART. A data file that was added on the primary goes into the instance's default directory if its own
    /// directory does not exist on the secondary.
    LogShippingApplyParams {
        /// The directory of the log backups, as a path on this host.
        pub directory: String,
        /// The same directory, as a path on the server. Default: `directory`.
        #[serde(default)]
        pub directory_at_server: Option<String>,
        /// The last LSN that the chain must reach, if it is known.
        #[serde(default)]
        pub until_lsn: Option<String>,
    }
    "mssql.log_shipping.apply", Mutating, level: 1, timeout: 4 * 3600, [ConnectsToDatabase];
    policy: |p, needs| needs.path(&p.directory);
}

of_database! {
    /// Brings a secondary database online WITH RECOVERY. No further log backups can be applied afterwards.
    ///
    /// - Registers: `lsn`.
    ///
    /// Readers of a STANDBY database are disconnected. If the database is already online, the task is `unchanged`. If a
    /// log backup that Baton started is still running on the instance, the action waits for it first, because that
    /// backup may leave the database in the restoring state.
    LogShippingRecoverParams {
        /// Also make a READ_ONLY database writable, which reverses `mssql.log_shipping.fence`. Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub read_write: bool,
    }
    "mssql.log_shipping.recover", Mutating, level: 1, timeout: 3600, [ConnectsToDatabase],
        parameter_levels: &[(10, &["read_write"])];
}

of_database! {
    /// Sets the database of a replaced primary to READ_ONLY, and closes its sessions.
    ///
    /// The database can still be read and backed up. If it is the principal of a mirror, the action first ends the
    /// mirroring, without which SQL Server refuses the change. It leaves a database alone that is missing or not
    /// writable.
    LogShippingFenceParams {
        /// When the primary was replaced, in Unix milliseconds. A database that was restored later, as in a failback
        /// by hand, is left alone.
        #[schemars(with = "u64")]
        pub replaced_at: Moment,
    }
    "mssql.log_shipping.fence", Mutating, level: 10, timeout: 60, [ConnectsToDatabase, StopsComponent];
}

of_database! {
    /// Configures an online database as a log shipping primary.
    ///
    /// - Observed by: the log shipping tables in msdb.
    ///
    /// The action runs `sp_add_log_shipping_primary_database`. It then schedules and enables the backup job, which the
    /// procedure leaves disabled and without a schedule. It also creates the log shipping alert job, and enables the
    /// backup alert (14420) again if `mssql.log_shipping.secondary` has disabled it.
    LogShippingPrimaryParams {
        /// The directory for log backups, as a path on the server, such as `D:\logship`.
        pub backup_directory: String,
        /// The same directory as the secondary sees it, such as `\\sql1\logship`.
        pub backup_share: String,
        /// The interval between log backups. A job that already has a schedule keeps it.
        #[serde(default = "default_interval")]
        pub every: TimeSpan,
        /// How long log backups are kept.
        #[serde(default = "retention")]
        pub retention: TimeSpan,
        /// The secondary instance, which the primary records for monitoring.
        #[serde(default)]
        pub secondary_server: Option<String>,
        /// The secondary database. Default: the same name as on the primary.
        #[serde(default)]
        pub secondary_database: Option<String>,
        /// The `primary_settings` of `mssql.log_shipping.state`, for a new configuration.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub settings: Option<LogShippingPrimarySettings>,
    }
    "mssql.log_shipping.primary", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
}

of_database! {
    /// Configures a database that was restored WITH NORECOVERY as a log shipping secondary.
    ///
    /// - Observed by: the log shipping tables in msdb.
    ///
    /// The action runs `sp_add_log_shipping_secondary_primary` and `sp_add_log_shipping_secondary_database`, and then
    /// schedules and enables their jobs. It also creates the log shipping alert job. It fails if the database is already
    /// a secondary of another primary. On a former primary, it disables the backup alert (14420).
    ///
    /// Log backups that a former primary wrote in an abandoned recovery fork would make the restore job fail. The
    /// action renames such files in `source` and `destination` to `NAME.diverged`, and registers them as `diverged`.
    /// For this, the policy must allow both directories and their files. Otherwise the result contains a warning.
    LogShippingSecondaryParams {
        /// The instance name of the primary, as in its `@@SERVERNAME`.
        pub primary_server: String,
        /// The name of the database on the primary, as in its `sys.databases`.
        pub primary_database: String,
        /// The share with the primary's log backups, such as `\\sql1\logship`.
        pub source: String,
        /// The directory to copy them to, as a path on the server, such as `D:\logship`.
        pub destination: String,
        /// How often files are copied and restored. A job that already has a schedule keeps it.
        #[serde(default = "default_interval")]
        pub every: TimeSpan,
        /// How long copied files are kept.
        #[serde(default = "retention")]
        pub retention: TimeSpan,
        /// The `secondary_settings` of `mssql.log_shipping.state`, for a new configuration. Default: the modes and
        /// thresholds that `mssql.log_shipping.remove` has saved on this host, or else NORECOVERY with an alert after 45
        /// minutes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub settings: Option<LogShippingSecondarySettings>,
    }
    "mssql.log_shipping.secondary", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
    policy: |p, needs| {
        // The action renames log backups that were left over from an abandoned recovery fork.
        needs.at_run_time.extend([&p.source, &p.destination].map(|path| RunTimeRequirement::ServerDirectory(path.clone())));
    };
}

/// The settings of a log shipping primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LogShippingPrimarySettings {
    /// The minutes without a backup after which SQL Server raises an alert.
    pub backup_threshold_minutes: i64,
    /// Whether that alert is enabled.
    pub alert_enabled: bool,
    /// How long the job's history is kept.
    pub history_retention_minutes: i64,
    /// How long log backups are kept. Overrides `retention`.
    pub retention_minutes: Option<i64>,
}

/// The settings of a log shipping secondary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LogShippingSecondarySettings {
    /// Restore WITH STANDBY, so that the database is readable.
    pub standby: bool,
    /// Disconnect readers for each restore.
    pub disconnect_users: bool,
    /// How old a backup must be before it is restored.
    pub restore_delay_minutes: i64,
    /// The minutes without a restore after which SQL Server raises an alert.
    pub restore_threshold_minutes: i64,
    /// Whether that alert is enabled.
    pub alert_enabled: bool,
    /// How long the jobs' history is kept.
    pub history_retention_minutes: i64,
    /// How long copied files are kept. Overrides `retention`.
    pub retention_minutes: Option<i64>,
}

const HISTORY_RETENTION_MINUTES: i64 = 5760;

impl Default for LogShippingPrimarySettings {
    fn default() -> Self {
        Self {
            backup_threshold_minutes: 60,
            alert_enabled: true,
            history_retention_minutes: HISTORY_RETENTION_MINUTES,
            retention_minutes: None,
        }
    }
}

impl Default for LogShippingSecondarySettings {
    fn default() -> Self {
        Self {
            standby: false,
            disconnect_users: false,
            restore_delay_minutes: 0,
            restore_threshold_minutes: 45,
            alert_enabled: true,
            history_retention_minutes: HISTORY_RETENTION_MINUTES,
            retention_minutes: None,
        }
    }
}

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

fn default_interval() -> TimeSpan {
    TimeSpan::from_secs(15 * 60)
}

fn retention() -> TimeSpan {
    TimeSpan::from_secs(3 * 24 * 3600)
}
