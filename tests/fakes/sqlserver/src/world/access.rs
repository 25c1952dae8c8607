//! Decides whether a session may read or write a database, and when a commit is acknowledged. Logins, USE statements,
//! table access and commits all use these checks.
//!
//! A commit is acknowledged only after the synchronous replicas that it waits for have written it to disk.

use super::database::{DatabaseState, SimulatedDatabase};
use super::group::{ReplicaOperationalState, ReplicaRole};
use super::log::{ForkId, TableChange};
use super::lsn::Lsn;
use super::{SimulationState, SqlError};

/// The kind of access that a session requests to a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseAccessIntent {
    Read,
    /// Read access by a client that connected with `ApplicationIntent=ReadOnly`.
    ReadOnlyIntent,
    Write,
}

/// A commit that is in the primary's log and not yet acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCommit {
    pub database: String,
    pub fork: ForkId,
    pub end: Lsn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitAckStatus {
    Yes,
    NotYet,
    /// The commit will never be acknowledged, because the instance is no longer the primary. The transaction may or may
    /// not be lost.
    Never,
}

impl SimulationState {
    pub fn check_access(
        &self,
        instance: &str,
        name: &str,
        intent: DatabaseAccessIntent,
    ) -> Result<&SimulatedDatabase, SqlError> {
        let database = self.database(instance, name).ok_or_else(|| SqlError::new(911, &[name]))?;
        let name = database.name.as_str();
        match database.state {
            DatabaseState::Online => {}
            DatabaseState::Restoring => return Err(SqlError::new(927, &[name])),
            DatabaseState::Recovering { .. } if database.hadr.is_some() => return Err(SqlError::new(921, &[name])),
            DatabaseState::Recovering { .. } => return Err(SqlError::new(922, &[name])),
            DatabaseState::RecoveryPending | DatabaseState::Suspect => return Err(SqlError::new(921, &[name])),
            DatabaseState::Offline => return Err(SqlError::new(942, &[name])),
        }
        if let Some(hadr) = &database.hadr
            && let Some(replica) = self.replica(instance, &hadr.group)
        {
            let secondary_allow = replica.known.members.get(instance).map_or(0, |member| member.secondary_allow);
            match replica.role {
                ReplicaRole::Resolving if replica.operational == ReplicaOperationalState::FailedNoQuorum => {
                    return Err(SqlError::new(self.doubts.read_without_quorum, &[name]));
                }
                ReplicaRole::Resolving => return Err(SqlError::new(983, &[name])),
                ReplicaRole::Primary if replica.taken_offline => return Err(SqlError::new(983, &[name])),
                ReplicaRole::Primary => {}
                ReplicaRole::Secondary => match (secondary_allow, intent) {
                    (0, _) => return Err(SqlError::new(976, &[name])),
                    (1, DatabaseAccessIntent::Read | DatabaseAccessIntent::Write) => {
                        return Err(SqlError::new(978, &[name]));
                    }
                    (_, DatabaseAccessIntent::Write) => return Err(SqlError::new(3906, &[name])),
                    _ => {}
                },
            }
        }
        if intent == DatabaseAccessIntent::Write && (database.standby.is_some() || database.read_only) {
            return Err(SqlError::new(3906, &[name]));
        }
        Ok(database)
    }

    /// Appends a transaction to the log of a writable database.
    pub fn commit(&mut self, instance: &str, name: &str, changes: Vec<TableChange>) -> Result<PendingCommit, SqlError> {
        let database = self.check_access(instance, name, DatabaseAccessIntent::Write)?;
        let (family, fork) = (database.family, database.fork);
        let blocks = 2 + u64::try_from(changes.len()).unwrap_or(0);
        let clock = self.clock;
        let log = self.logs.get_mut(&family).expect("every database has the log of its family");
        let end = log.append(fork, clock, blocks, changes);
        let database = self.database_mut(instance, name).expect("the database exists, as checked above");
        database.end = end;
        database.redone = end;
        Ok(PendingCommit { database: database.name.clone(), fork, end })
    }

    pub fn acknowledged(&self, instance: &str, commit: &PendingCommit) -> CommitAckStatus {
        let Some(database) = self.database(instance, &commit.database) else { return CommitAckStatus::Never };
        if database.fork != commit.fork {
            return CommitAckStatus::Never;
        }
        let Some(hadr) = &database.hadr else { return CommitAckStatus::Yes };
        let Some(replica) = self.replica(instance, &hadr.group) else { return CommitAckStatus::Never };
        if !replica.is_primary() || replica.taken_offline {
            return CommitAckStatus::Never;
        }
        let waited_for = self.synchronized_with(instance, &hadr.group, &commit.database);
        let hardened = waited_for
            .iter()
            .filter(|member| {
                replica
                    .reports
                    .get(&((**member).to_owned(), commit.database.clone()))
                    .is_some_and(|report| report.end >= commit.end)
            })
            .count();
        let required = usize::try_from(replica.known.required_synchronized).unwrap_or(0);
        if hardened == waited_for.len() && hardened >= required {
            CommitAckStatus::Yes
        } else {
            CommitAckStatus::NotYet
        }
    }
}
