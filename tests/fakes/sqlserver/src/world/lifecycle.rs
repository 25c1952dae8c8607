//! Simulates CREATE AVAILABILITY GROUP, ALTER AVAILABILITY GROUP … JOIN and DROP AVAILABILITY GROUP.

use std::collections::BTreeMap;

use super::configure::{AvailabilityReplicaOption, apply_replica_option, check_replica_modes};
use super::database::DatabaseState;
use super::group::{
    AvailabilityGroup, AvailabilityGroupClusterType, AvailabilityGroupConfig, AvailabilityReplica,
    AvailabilityReplicaConfig, ReplicaAvailabilityMode, ReplicaFailoverMode, ReplicaOperationalState, ReplicaRole,
};
use super::{NetworkLinkState, ProcessStates, SimulationState, SqlError};

/// The contents of a CREATE AVAILABILITY GROUP statement.
#[derive(Debug, Clone, PartialEq)]
pub struct AvailabilityGroupDefinition {
    pub name: String,
    pub cluster: AvailabilityGroupClusterType,
    pub databases: Vec<String>,
    pub replicas: Vec<(String, Vec<AvailabilityReplicaOption>)>,
}

impl SimulationState {
    /// Creates the group with `instance` as its primary. The other replicas must join it.
    pub fn create_group(&mut self, instance: &str, definition: &AvailabilityGroupDefinition) -> Result<(), SqlError> {
        let AvailabilityGroupDefinition { name, cluster, databases, replicas } = definition;
        if self.groups.keys().any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(SqlError::new(41042, &[name]));
        }
        let is_wsfc = *cluster == AvailabilityGroupClusterType::Wsfc;
        if is_wsfc && !self.has_quorum(instance) {
            return Err(SqlError::new(35220, &[]));
        }
        let mut config = AvailabilityGroupConfig::initial();
        for (metadata_id, (replica, options)) in (65_536..).zip(replicas) {
            let member = self.define_replica(replica, metadata_id, options)?;
            check_replica_modes(*cluster, "CREATE AVAILABILITY GROUP", replica, &member)?;
            config.members.insert(self.server(replica).map_or(replica, |server| &server.name).clone(), member);
        }
        if !config.members.contains_key(instance) {
            return Err(SqlError::new(35237, &[name]));
        }
        let primary = AvailabilityReplica {
            role: ReplicaRole::Primary,
            operational: ReplicaOperationalState::Online,
            primary: Some(instance.to_owned()),
            ..AvailabilityReplica::new(config.clone())
        };
        let group = AvailabilityGroup {
            id: self.guid(),
            name: name.clone(),
            cluster: *cluster,
            replicas: BTreeMap::from([(instance.to_owned(), primary)]),
            owner: is_wsfc.then(|| instance.to_owned()),
            store: config,
            leaderless_since: None,
            listener: None,
        };
        self.groups.insert(name.clone(), group);
        let added = databases.iter().try_for_each(|database| self.add_database(instance, name, database));
        if added.is_err() {
            self.drop_group(instance, name)?;
        }
        added
    }

    fn define_replica(
        &mut self,
        name: &str,
        metadata_id: i32,
        options: &[AvailabilityReplicaOption],
    ) -> Result<AvailabilityReplicaConfig, SqlError> {
        let has = |is_option: fn(&AvailabilityReplicaOption) -> bool| options.iter().any(is_option);
        if !has(|option| matches!(option, AvailabilityReplicaOption::Endpoint(_))) {
            return Err(SqlError::new(35236, &[name]));
        }
        if !has(|option| matches!(option, AvailabilityReplicaOption::Availability(_)))
            || !has(|option| matches!(option, AvailabilityReplicaOption::Failover(_)))
        {
            return Err(SqlError::unsupported("a replica without AVAILABILITY_MODE or FAILOVER_MODE"));
        }
        let mut member = AvailabilityReplicaConfig {
            id: self.guid(),
            metadata_id,
            endpoint: String::new(),
            availability: ReplicaAvailabilityMode::Asynchronous,
            failover: ReplicaFailoverMode::Manual,
            session_timeout_seconds: 10,
            primary_allow: 2,
            secondary_allow: 0,
            created: self.clock,
            modified: self.clock,
            backup_priority: 50,
            routing_url: None,
            seeding_manual: true,
        };
        for option in options {
            apply_replica_option(&mut member, option);
        }
        if !member.seeding_manual {
            return Err(SqlError::unsupported("automatic seeding"));
        }
        Ok(member)
    }

    /// Makes `instance` a secondary of a group whose primary lists it. Its databases join separately.
    pub fn join_group(
        &mut self,
        instance: &str,
        name: &str,
        cluster: AvailabilityGroupClusterType,
        alive: &ProcessStates,
    ) -> Result<(), SqlError> {
        if self.group_on(instance, name).is_some() {
            return Err(SqlError::new(41106, &[name]));
        }
        let found =
            self.groups.values().find(|group| group.name.eq_ignore_ascii_case(name) && group.cluster == cluster);
        let config = found.and_then(|group| {
            let (_, primary) = group.replicas.iter().find(|(other, replica)| {
                replica.is_primary()
                    && replica.known.members.contains_key(instance)
                    && self.link_state(alive, instance, other) == NetworkLinkState::Open
            })?;
            Some((group.name.clone(), primary.known.clone()))
        });
        let (name, config) = config.ok_or_else(|| SqlError::new(41158, &[name, "41100"]))?;
        let group = self.groups.get_mut(&name).expect("the group was found above");
        group.replicas.insert(instance.to_owned(), AvailabilityReplica::new(config));
        Ok(())
    }

    /// Drops every replica of a group in a Windows cluster, and otherwise only the local one. Databases are left in the
    /// RESTORING state, except those of a primary that runs the statement itself.
    pub fn drop_group(&mut self, instance: &str, name: &str) -> Result<(), SqlError> {
        let name = self.resolve_group_name(instance, name)?;
        let group = self.groups.get_mut(&name).expect("the name was just resolved");
        let is_wsfc = group.cluster == AvailabilityGroupClusterType::Wsfc;
        let dropped: Vec<_> = group.replicas.extract_if(.., |other, _| is_wsfc || other == instance).collect();
        if group.replicas.is_empty() {
            self.groups.remove(&name);
        }
        for (other, replica) in dropped {
            for database in self.servers.get_mut(&other).into_iter().flat_map(|server| server.databases.values_mut()) {
                let was_joined = database.hadr.take_if(|hadr| hadr.group == name).is_some();
                if was_joined && !(other == instance && replica.is_primary()) {
                    database.state = DatabaseState::Restoring;
                    database.ready_to_roll_forward = true;
                    database.epoch += 1;
                }
            }
        }
        Ok(())
    }
}
