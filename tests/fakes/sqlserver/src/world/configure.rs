//! Availability group configuration changes: replica modes and options, and group options.
//!
//! They are allowed only on the primary, and increment the sequence number. Combinations that SQL Server rejects are
//! rejected here too.

use super::group::{AvailabilityMode, ClusterType, FailoverMode, ReplicaConfig};
use super::{SimulationState, SqlError};

/// One replica option in the T-SQL clause `MODIFY REPLICA ON … WITH (…)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaOption {
    Availability(AvailabilityMode),
    Failover(FailoverMode),
    SessionTimeout(i32),
    BackupPriority(i32),
    PrimaryAllow(u8),
    SecondaryAllow(u8),
    RoutingUrl(String),
    RoutingList(Vec<String>),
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
    /// Returns the group's name if this instance is its primary and may change it. WSFC stores the configuration and
    /// rejects changes without quorum, even before the primary has noticed the loss.
    pub fn require_primary(&self, instance: &str, group: &str) -> Result<String, SqlError> {
        let group = self.resolve_group_name(instance, group)?;
        let replica = self.replica(instance, &group).expect("the replica exists, as checked above");
        let has_quorum = self.groups[&group].cluster != ClusterType::Wsfc || self.has_quorum(instance);
        if replica.is_primary() && !replica.taken_offline && has_quorum {
            return Ok(group);
        }
        Err(if replica.change.is_some() {
            SqlError::new(41190, &[&group, "ALTER"])
        } else {
            SqlError::new(41140, &[&group])
        })
    }

    /// Applies `MODIFY REPLICA`. If nothing changes, returns informational message 41185 as `Ok(Some(_))`.
    pub fn modify_replica(
        &mut self,
        instance: &str,
        group: &str,
        replica: &str,
        options: &[ReplicaOption],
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
        match cluster {
            ClusterType::None if after.failover != FailoverMode::Manual => return Err(SqlError::new(47101, &[&name])),
            ClusterType::External if after.failover != FailoverMode::External => {
                return Err(SqlError::new(47102, &[&name]));
            }
            ClusterType::Wsfc if after.failover == FailoverMode::External => {
                return Err(SqlError::new(47103, &[&name]));
            }
            _ => {}
        }
        if after.availability == AvailabilityMode::Asynchronous && after.failover == FailoverMode::Automatic {
            return Err(SqlError::new(35211, &["ALTER AVAILABILITY GROUP", &name]));
        }
        let synchronous = config
            .members
            .iter()
            .filter(|(other, member)| **other != name && member.availability == AvailabilityMode::Synchronous)
            .count();
        if after.availability == AvailabilityMode::Synchronous && synchronous >= SYNCHRONOUS_MAX {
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
            let secondaries = self.groups[&group].replicas[instance].known.members.len() - 1;
            if usize::try_from(*required).map_or(true, |required| required > secondaries) {
                return Err(SqlError::new(35248, &[&required.to_string(), &group]));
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

    /// `REMOVE REPLICA ON`: the replica's databases are RESTORING afterwards.
    pub fn remove_replica(&mut self, instance: &str, group: &str, replica: &str) -> Result<(), SqlError> {
        let group = self.require_primary(instance, group)?;
        let config = &self.groups[&group].replicas[instance].known;
        let Some(name) = config.members.keys().find(|name| name.eq_ignore_ascii_case(replica)).cloned() else {
            return Err(SqlError::new(41167, &[replica, &group]));
        };
        let databases: Vec<String> = config.databases.keys().cloned().collect();
        for database in &databases {
            if let Some(copy) = self.copy_mut(&name, &group, database) {
                copy.hadr = None;
                copy.state = super::database::DatabaseState::Restoring;
                copy.ready_to_roll_forward = true;
                copy.epoch += 1;
            }
        }
        if let Some(found) = self.groups.get_mut(&group) {
            found.replicas.remove(&name);
        }
        if let Some(primary_replica) = self.replica_mut(instance, &group) {
            primary_replica.reports.retain(|(member, _), _| *member != name);
            primary_replica.sessions.remove(&name);
        }
        self.reconfigure(instance, &group, |config| {
            config.members.remove(&name);
            config.ready.retain(|(member, _)| *member != name);
            config.joined.retain(|(member, _)| *member != name);
        });
        Ok(())
    }
}

fn apply_replica_option(member: &mut ReplicaConfig, option: &ReplicaOption) {
    match option {
        ReplicaOption::Availability(value) => member.availability = *value,
        ReplicaOption::Failover(value) => member.failover = *value,
        ReplicaOption::SessionTimeout(seconds) => member.session_timeout_seconds = (*seconds).max(5),
        ReplicaOption::BackupPriority(value) => member.backup_priority = *value,
        ReplicaOption::PrimaryAllow(value) => member.primary_allow = *value,
        ReplicaOption::SecondaryAllow(value) => member.secondary_allow = *value,
        ReplicaOption::RoutingUrl(value) => member.routing_url = Some(value.clone()),
        ReplicaOption::RoutingList(value) => member.routing_list = value.clone(),
        ReplicaOption::Endpoint(value) => member.endpoint = value.clone(),
        ReplicaOption::SeedingManual(value) => member.seeding_manual = *value,
    }
}
