//! Lets tests create a SQL Server simulation, inject faults into it, and read its internal state.
//!
//! Only this module exposes the internal state, and the simulated server processes do not use it. SQL clients therefore
//! see only what a real SQL Server would show them.

use crate::directory::{SimulationStateDirectory, SimulationStateError};
use crate::interface::SqlValue;
use crate::world::cluster::WsfcCluster;
use crate::world::database::{AvailabilityDatabaseState, DatabaseSynchronizationState, ReplicationTimestamps};
use crate::world::fault::{ClientConnectionMode, InjectedStatementFault};
use crate::world::group::{
    AvailabilityGroup, AvailabilityGroupClusterType, AvailabilityGroupConfig, AvailabilityGroupListener,
    AvailabilityReplica, AvailabilityReplicaConfig, ReplicaAvailabilityMode, ReplicaFailoverMode,
    ReplicaOperationalState, ReplicaRole,
};
use crate::world::server::{SqlLoginAccount, SqlServerInstance};
use crate::world::{
    InstanceProcessState, ProcessStates, SimulationState, SimulationTimings, SqlServerBehaviorAssumptions,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

mod shipping;
pub mod in_process;

pub use crate::world::fault::{InjectedStatementFault as StatementFault, StatementFaultKind};
pub use crate::world::server::ServerPermission;
pub use shipping::{LogShippingJobType, LogShippingSpec, run_job};

/// Describes the initial state of a SQL Server simulation. This is also the format of the file that `--create` reads.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct SqlServerSimulationBuilder {
    pub seed: u64,
    pub options: SimulationTimings,
    pub doubts: SqlServerBehaviorAssumptions,
    pub instances: Vec<SqlServerInstanceSpec>,
    pub groups: Vec<AvailabilityGroupSpec>,
    pub shipping: Vec<LogShippingSpec>,
}

impl Default for SqlServerSimulationBuilder {
    fn default() -> SqlServerSimulationBuilder {
        SqlServerSimulationBuilder {
            seed: 1,
            options: SimulationTimings::default(),
            doubts: SqlServerBehaviorAssumptions::default(),
            instances: Vec::new(),
            groups: Vec::new(),
            shipping: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct SqlServerInstanceSpec {
    pub name: String,
    /// The instance's listen address, as `host:port`.
    pub address: String,
    pub version: u16,
    pub force_encryption: bool,
    pub agent_running: bool,
    /// Databases that are not in an availability group.
    pub databases: Vec<String>,
    pub logins: Vec<SqlLoginAccount>,
}

impl Default for SqlServerInstanceSpec {
    fn default() -> SqlServerInstanceSpec {
        SqlServerInstanceSpec {
            name: String::new(),
            address: String::new(),
            version: 16,
            force_encryption: false,
            agent_running: true,
            databases: Vec::new(),
            logins: Vec::new(),
        }
    }
}

/// An availability group. Its first replica starts as the primary.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AvailabilityGroupSpec {
    pub name: String,
    pub cluster: AvailabilityGroupClusterType,
    pub databases: Vec<String>,
    pub replicas: Vec<AvailabilityReplicaSpec>,
    #[serde(default)]
    pub listener: Option<AvailabilityGroupListener>,
    #[serde(default)]
    pub required_synchronized: i32,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AvailabilityReplicaSpec {
    pub instance: String,
    pub availability: ReplicaAvailabilityMode,
    pub failover: ReplicaFailoverMode,
    /// Which client connections the replica accepts while it is a secondary: 0 for none, 1 for read-intent only, 2 for
    /// all.
    pub secondary_allow: u8,
    pub session_timeout_seconds: i32,
}

impl AvailabilityReplicaSpec {
    pub fn new(
        instance: &str,
        availability: ReplicaAvailabilityMode,
        failover: ReplicaFailoverMode,
    ) -> AvailabilityReplicaSpec {
        AvailabilityReplicaSpec {
            instance: instance.to_owned(),
            availability,
            failover,
            secondary_allow: 2,
            session_timeout_seconds: 10,
        }
    }

    pub fn synchronous(instance: &str) -> AvailabilityReplicaSpec {
        AvailabilityReplicaSpec::new(instance, ReplicaAvailabilityMode::Synchronous, ReplicaFailoverMode::Manual)
    }

    pub fn automatic(instance: &str) -> AvailabilityReplicaSpec {
        AvailabilityReplicaSpec::new(instance, ReplicaAvailabilityMode::Synchronous, ReplicaFailoverMode::Automatic)
    }

    pub fn asynchronous(instance: &str) -> AvailabilityReplicaSpec {
        AvailabilityReplicaSpec::new(instance, ReplicaAvailabilityMode::Asynchronous, ReplicaFailoverMode::Manual)
    }
}

impl SqlServerSimulationBuilder {
    pub fn new() -> SqlServerSimulationBuilder {
        SqlServerSimulationBuilder::default()
    }

    #[must_use]
    pub fn seed(mut self, seed: u64) -> SqlServerSimulationBuilder {
        self.seed = seed;
        self
    }

    #[must_use]
    pub fn options(mut self, options: SimulationTimings) -> SqlServerSimulationBuilder {
        self.options = options;
        self
    }

    #[must_use]
    pub fn doubts(mut self, doubts: SqlServerBehaviorAssumptions) -> SqlServerSimulationBuilder {
        self.doubts = doubts;
        self
    }

    /// Adds a SQL Server instance whose administrator login `sa` has the given password.
    #[must_use]
    pub fn instance(self, name: &str, address: &str, password: &str) -> SqlServerSimulationBuilder {
        self.instance_with(SqlServerInstanceSpec {
            name: name.to_owned(),
            address: address.to_owned(),
            logins: vec![SqlLoginAccount::administrator("sa", password)],
            ..SqlServerInstanceSpec::default()
        })
    }

    #[must_use]
    pub fn instance_with(mut self, instance: SqlServerInstanceSpec) -> SqlServerSimulationBuilder {
        self.instances.push(instance);
        self
    }

    /// Adds a login to every instance defined so far.
    #[must_use]
    pub fn login(mut self, account: &SqlLoginAccount) -> SqlServerSimulationBuilder {
        for instance in &mut self.instances {
            instance.logins.push(account.clone());
        }
        self
    }

    #[must_use]
    pub fn group(mut self, group: AvailabilityGroupSpec) -> SqlServerSimulationBuilder {
        self.groups.push(group);
        self
    }

    #[must_use]
    pub fn shipping(mut self, shipping: LogShippingSpec) -> SqlServerSimulationBuilder {
        self.shipping.push(shipping);
        self
    }

    /// Builds the simulation at time `now`, with all instances running and synchronized where possible.
    pub fn build(&self, now: i64) -> SimulationState {
        let begin = now - 60_000;
        let mut world = SimulationState::new(self.seed, begin);
        world.options = self.options.clone();
        world.doubts = self.doubts.clone();
        for plan in &self.instances {
            let mut server = SqlServerInstance::new(&plan.name, &plan.address, begin);
            server.version = plan.version;
            server.force_encryption = plan.force_encryption;
            server.agent_running = plan.agent_running;
            server.logins = plan.logins.iter().map(|account| (account.name.to_lowercase(), account.clone())).collect();
            world.servers.insert(plan.name.clone(), server);
            for database in
                ["master", "tempdb", "model", "msdb"].into_iter().chain(plan.databases.iter().map(String::as_str))
            {
                world.create_database(&plan.name, database);
            }
        }
        if self.groups.iter().any(|group| group.cluster == AvailabilityGroupClusterType::Wsfc) {
            let mut nodes: Vec<&str> = world.servers.values().map(|server| server.node.as_str()).collect();
            nodes.dedup();
            world.cluster = Some(WsfcCluster::of_nodes("cluster", nodes.into_iter()));
        }
        for group in &self.groups {
            add_group(&mut world, group);
        }
        let alive: ProcessStates =
            world.servers.keys().map(|name| (name.clone(), InstanceProcessState::Running)).collect();
        let mut at = begin;
        while at < now {
            at = (at + 1000).min(now);
            world.advance(at, &alive);
        }
        for shipping in &self.shipping {
            shipping::establish(&mut world, shipping);
        }
        world
    }

    /// Writes the simulation state to a directory, from which the instance processes can then start.
    pub fn create(&self, directory: &Path, now: i64) -> Result<SqlServerSimulationController, SimulationStateError> {
        let control = SqlServerSimulationController { directory: SimulationStateDirectory::new(directory) };
        control.directory.create(&self.build(now))?;
        Ok(control)
    }
}

fn add_group(world: &mut SimulationState, plan: &AvailabilityGroupSpec) {
    let at = world.clock;
    let id = world.guid();
    let mut config = AvailabilityGroupConfig {
        required_synchronized: plan.required_synchronized,
        ..AvailabilityGroupConfig::initial()
    };
    for (number, replica) in (1..).zip(&plan.replicas) {
        let server = &world.servers[&replica.instance];
        let host = server.address.split(':').next().unwrap_or("127.0.0.1").to_owned();
        let routing_url = Some(format!("TCP://{}", server.address));
        let member = AvailabilityReplicaConfig {
            id: world.guid(),
            metadata_id: 65_535 + number,
            endpoint: format!("TCP://{host}:5022"),
            availability: replica.availability,
            failover: replica.failover,
            session_timeout_seconds: replica.session_timeout_seconds,
            primary_allow: 2,
            secondary_allow: replica.secondary_allow,
            created: at,
            modified: at,
            backup_priority: 50,
            routing_url,
            seeding_manual: true,
        };
        config.members.insert(replica.instance.clone(), member);
    }
    let primary = plan.replicas[0].instance.clone();
    for name in &plan.databases {
        let database_id = world.guid();
        config.databases.insert(name.clone(), database_id);
        if world.database(&primary, name).is_none() {
            world.create_database(&primary, name);
        }
        let database = world.database_mut(&primary, name).expect("the database was just created");
        database.last_full_backup = Some(database.end);
        database.log_backed_up_to = Some(database.end);
        database.hadr = Some(AvailabilityDatabaseState {
            group: plan.name.clone(),
            database: database_id,
            movement: DatabaseSynchronizationState::NotSynchronizing,
            suspended: None,
            recovery: database.end,
            times: ReplicationTimestamps::default(),
        });
        let source = database.clone();
        for replica in &plan.replicas[1..] {
            let server = world.servers.get_mut(&replica.instance).expect("every replica is on a defined instance");
            let mut copy = source.clone();
            copy.id = server.next_database_id();
            server.databases.insert(name.to_lowercase(), copy);
        }
    }
    let mut replicas = BTreeMap::new();
    for replica in &plan.replicas {
        let mut created = AvailabilityReplica::new(config.clone());
        created.primary = Some(primary.clone());
        if replica.instance == primary {
            created.role = ReplicaRole::Primary;
            created.operational = ReplicaOperationalState::Online;
        }
        replicas.insert(replica.instance.clone(), created);
    }
    let group = AvailabilityGroup {
        id,
        name: plan.name.clone(),
        cluster: plan.cluster,
        replicas,
        owner: (plan.cluster == AvailabilityGroupClusterType::Wsfc).then_some(primary),
        store: config,
        leaderless_since: None,
        listener: plan.listener.clone(),
    };
    world.groups.insert(plan.name.clone(), group);
}

/// A handle that tests use to inspect and modify a SQL Server simulation through its state directory.
#[derive(Debug, Clone)]
pub struct SqlServerSimulationController {
    directory: SimulationStateDirectory,
}

/// A SQL request that a simulated instance received, as recorded in its statement log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedSqlRequest {
    pub at: i64,
    pub spid: u16,
    pub login: String,
    pub application: String,
    pub text: String,
    /// The request's parameter values. The first one is the string that declares the parameters, such as `@P1 int`.
    pub values: Vec<String>,
}

impl SqlServerSimulationController {
    pub fn open(directory: &Path) -> SqlServerSimulationController {
        SqlServerSimulationController { directory: SimulationStateDirectory::new(directory) }
    }

    /// The last saved simulation state.
    pub fn world(&self) -> Result<SimulationState, SimulationStateError> {
        let _lock = self.directory.lock()?;
        Ok(self.directory.load()?.1)
    }

    /// Modifies the simulation state without advancing time.
    pub fn change<T>(&self, change: impl FnOnce(&mut SimulationState) -> T) -> Result<T, SimulationStateError> {
        let _lock = self.directory.lock()?;
        let (_, mut world) = self.directory.load()?;
        let result = change(&mut world);
        self.directory.save(&world)?;
        Ok(result)
    }

    pub fn add_fault(&self, fault: InjectedStatementFault) -> Result<(), SimulationStateError> {
        self.change(|world| world.faults.push(fault))
    }

    /// Clears all injected faults: statement faults, cut links, client faults, quorum loss and rate limits.
    pub fn heal(&self) -> Result<(), SimulationStateError> {
        self.change(|world| {
            world.faults.clear();
            world.cut.clear();
            world.clients.clear();
            world.send_limit.clear();
            world.redo_limit.clear();
            if let Some(cluster) = &mut world.cluster {
                cluster.lost = false;
                for member in &mut cluster.members {
                    member.up = true;
                }
            }
        })
    }

    pub fn cut_link(&self, one: &str, other: &str) -> Result<(), SimulationStateError> {
        self.change(|world| world.cut_link(one, other))
    }

    pub fn restore_link(&self, one: &str, other: &str) -> Result<(), SimulationStateError> {
        self.change(|world| world.restore_link(one, other))
    }

    pub fn set_clients(&self, instance: &str, clients: ClientConnectionMode) -> Result<(), SimulationStateError> {
        self.change(|world| {
            world.clients.insert(instance.to_owned(), clients);
        })
    }

    pub fn set_quorum_lost(&self, lost: bool) -> Result<(), SimulationStateError> {
        self.change(|world| {
            if let Some(cluster) = &mut world.cluster {
                cluster.lost = lost;
            }
        })
    }

    /// Limits the rate at which the primary sends transaction log to this instance, in KB per second. `None` means
    /// unlimited.
    pub fn set_send_limit(&self, instance: &str, limit: Option<u32>) -> Result<(), SimulationStateError> {
        self.change(|world| match limit {
            Some(limit) => world.send_limit.insert(instance.to_owned(), limit),
            None => world.send_limit.remove(instance),
        })
        .map(|_| ())
    }

    pub fn set_redo_limit(&self, instance: &str, limit: Option<u32>) -> Result<(), SimulationStateError> {
        self.change(|world| match limit {
            Some(limit) => world.redo_limit.insert(instance.to_owned(), limit),
            None => world.redo_limit.remove(instance),
        })
        .map(|_| ())
    }

    /// Sets a simulated write load on a database, in log records per second. It applies on every instance where the
    /// database is writable.
    pub fn set_load(&self, database: &str, records_per_second: u32) -> Result<(), SimulationStateError> {
        self.change(|world| {
            world.options.load.insert(database.to_owned(), records_per_second);
        })
    }

    /// Returns the names of all running instances that consider themselves the primary of availability group `group`.
    pub fn primaries(&self, group: &str) -> Result<Vec<String>, SimulationStateError> {
        let world = self.world()?;
        let alive = self.directory.alive(&world, None);
        let found = world.groups.get(group).map(|group| &group.replicas);
        Ok(found
            .into_iter()
            .flatten()
            .filter(|(name, replica)| replica.is_primary() && world.is_running(&alive, name))
            .map(|(name, _)| name.clone())
            .collect())
    }

    /// Returns the rows of a table on one instance. A row is included once its log record is on disk, even if the
    /// instance has not replayed that record yet.
    pub fn rows(
        &self,
        instance: &str,
        database: &str,
        table: &str,
    ) -> Result<Vec<Vec<SqlValue>>, SimulationStateError> {
        let world = self.world()?;
        let Some(copy) = world.database(instance, database) else { return Ok(Vec::new()) };
        let tables = world.log_of(copy).tables(copy.fork, copy.end);
        Ok(tables.get(&table.to_lowercase()).map(|table| table.rows.values().cloned().collect()).unwrap_or_default())
    }

    /// The requests that an instance received, in order.
    pub fn received(&self, instance: &str) -> Vec<ReceivedSqlRequest> {
        let text = std::fs::read_to_string(self.directory.statement_log(instance)).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// The whole simulation state as human-readable text.
    pub fn dump(&self) -> Result<String, SimulationStateError> {
        Ok(format!("{:#?}", self.world()?))
    }
}
