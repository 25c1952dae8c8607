//! Simulates changes to the configuration of an availability group: replica modes, replica options and group options.
//!
//! A change is allowed only on the primary, and increments the configuration's sequence number. Option combinations
//! that SQL Server rejects are rejected here too.

use super::group::{
    AvailabilityGroupClusterType, AvailabilityReplicaConfig, ReplicaAvailabilityMode, ReplicaFailoverMode,
};
use super::{SimulationState, SqlError};

/// One replica option in the T-SQL clause `MODIFY REPLICA ON … WITH (…)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AvailabilityReplicaOption {
    Availability(ReplicaAvailabilityMode),
    Failover(ReplicaFailoverMode),
    SessionTimeout(i32),
    BackupPriority(i32),
    SecondaryAllow(u8),
    Endpoint(String),
    SeedingManual(bool),
}

/// One option in the T-SQL statement `ALTER AVAILABILITY GROUP … SET (…)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AvailabilityGroupOption {
    RequiredSynchronized(i32),
    FailureConditionLevel(i32),
    HealthCheckTimeout(i32),
    DatabaseFailover(bool),
    BackupPreference(u8),
}

/// Maximum number of synchronous replicas, including the primary, since SQL Server 2019.
const SYNCHRONOUS_MAX: usize = 5;

impl SimulationState {
    /// Checks that `instance` is the primary of the availability group and may change its configuration. Returns the
    /// group's canonical name.
    ///
    /// In a Windows failover cluster, a change also requires quorum, because the cluster stores the configuration. This
    /// applies even if the primary has not yet noticed that quorum is lost.
    pub fn require_primary(&self, instance: &str, group: &str) -> Result<String, SqlError> {
        let group = self.resolve_group_name(instance, group)?;
        let replica = self.replica(instance, &group).expect("the replica exists, as checked above");
        let has_quorum = self.groups[&group].cluster != AvailabilityGroupClusterType::Wsfc || self.has_quorum(instance);
        if replica.is_primary() && !replica.taken_offline && has_quorum {
            return Ok(group);
        }
        Err(if replica.change.is_some() {
            SqlError::new(41190, &[&group, "ALTER"])
        } else {
            SqlError::new(41140, &[&group])
        })
    }

    /// Executes the T-SQL clause `MODIFY REPLICA`. If the options change nothing, returns SQL Server's informational
    /// message 41185 as `Ok(Some(_))`.
    pub fn modify_replica(
        &mut self,
        instance: &str,
        group: &str,
        replica: &str,
        options: &[AvailabilityReplicaOption],
    ) -> Result<Option<SqlError>, SqlError> {
        let group = self.require_primary(instance, group)?;
        let cluster = self.groups[&group].cluster;
        let config = &self.groups[&group].replicas[instance].known;
        let Some((name, before)) = config.members.iter().find(|(name, _)| name.eq_ignore_ascii_case(replica)) else {
            return Err(SqlError::new(35210, &[replica, &group, "41167"]));
        };
        let (name, before) = (name.clone(), before.clone());
        let mut after = before.clone();
        for option in options {
            apply_replica_option(&mut after, option);
        }
        check_replica_modes(cluster, "ALTER AVAILABILITY GROUP", &name, &after)?;
        let synchronous = config
            .members
            .iter()
            .filter(|(other, member)| **other != name && member.availability == ReplicaAvailabilityMode::Synchronous)
            .count();
        if after.availability == ReplicaAvailabilityMode::Synchronous && synchronous >= SYNCHRONOUS_MAX {
            return Err(SqlError::new(35212, &["ALTER AVAILABILITY GROUP", "5", &group]));
        }
        if after == before {
            return Ok(Some(SqlError::new(41185, &[&group])));
        }
        after.modified = self.clock;
        self.reconfigure(instance, &group, |config| {
            config.members.insert(name, after);
        });
        Ok(None)
    }

    pub fn set_group_option(
        &mut self,
        instance: &str,
        group: &str,
        option: &AvailabilityGroupOption,
    ) -> Result<(), SqlError> {
        let group = self.require_primary(instance, group)?;
        if let AvailabilityGroupOption::RequiredSynchronized(required) = option {
            // Only synchronous secondaries count, according to the text of error 35248 in MicrosoftDocs/sql-docs.
            let members = self.groups[&group].replicas[instance].known.members.iter();
            let secondaries = members
                .filter(|(name, member)| {
                    *name != instance && member.availability == ReplicaAvailabilityMode::Synchronous
                })
                .count();
            if usize::try_from(*required).map_or(true, |required| required > secondaries) {
                return Err(SqlError::new(
                    35248,
                    &["ALTER AVAILABILITY GROUP", &required.to_string(), &secondaries.to_string(), &group],
                ));
            }
        }
        self.reconfigure(instance, &group, |config| match option {
            AvailabilityGroupOption::RequiredSynchronized(value) => config.required_synchronized = *value,
            AvailabilityGroupOption::FailureConditionLevel(value) => config.failure_condition_level = *value,
            AvailabilityGroupOption::HealthCheckTimeout(value) => config.health_check_timeout_ms = *value,
            AvailabilityGroupOption::DatabaseFailover(value) => config.database_failover = *value,
            AvailabilityGroupOption::BackupPreference(value) => config.backup_preference = *value,
        });
        Ok(())
    }
}

/// Checks that a replica's failover mode fits the cluster type and the replica's availability mode.
pub(super) fn check_replica_modes(
    cluster: AvailabilityGroupClusterType,
    statement: &str,
    name: &str,
    member: &AvailabilityReplicaConfig,
) -> Result<(), SqlError> {
    match (cluster, member.failover) {
        (AvailabilityGroupClusterType::None, mode) if mode != ReplicaFailoverMode::Manual => {
            Err(SqlError::new(47101, &[name]))
        }
        (AvailabilityGroupClusterType::External, mode) if mode != ReplicaFailoverMode::External => {
            Err(SqlError::new(47102, &[name]))
        }
        (AvailabilityGroupClusterType::Wsfc, ReplicaFailoverMode::External) => Err(SqlError::new(47103, &[name])),
        (_, ReplicaFailoverMode::Automatic) if member.availability == ReplicaAvailabilityMode::Asynchronous => {
            Err(SqlError::new(35211, &[statement, name]))
        }
        _ => Ok(()),
    }
}

pub(super) fn apply_replica_option(member: &mut AvailabilityReplicaConfig, option: &AvailabilityReplicaOption) {
    match option {
        AvailabilityReplicaOption::Availability(value) => member.availability = *value,
        AvailabilityReplicaOption::Failover(value) => member.failover = *value,
        AvailabilityReplicaOption::SessionTimeout(seconds) => member.session_timeout_seconds = (*seconds).max(5),
        AvailabilityReplicaOption::BackupPriority(value) => member.backup_priority = *value,
        AvailabilityReplicaOption::SecondaryAllow(value) => member.secondary_allow = *value,
        AvailabilityReplicaOption::Endpoint(value) => member.endpoint = value.clone(),
        AvailabilityReplicaOption::SeedingManual(value) => member.seeding_manual = *value,
    }
}
