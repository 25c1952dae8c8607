//! The simulation model: the complete state of all SQL Server instances, and the rules that change it.
//!
//! The model is deterministic, so tests can run it step by step and every instance process computes the same result. It
//! uses no clock, no files, and no randomness except its seed. The caller supplies the time and the process states. The
//! state is modified only by `advance` and by the functions that implement SQL statements.

pub mod lsn;
pub mod log;
pub mod database;
pub mod group;
pub mod cluster;
pub mod server;
pub mod fault;
pub mod options;
pub mod error;
pub mod msdb;
pub mod connectivity;
pub mod replication;
mod config_propagation;
pub mod advance;
pub mod election;
pub mod failover;
pub mod pacemaker;
pub mod configure;
pub mod lifecycle;
pub mod movement;
pub mod access;

pub use error::SqlError;
pub use options::{SimulationTimings, SqlServerBehaviorAssumptions};

use cluster::WsfcCluster;
use database::SimulatedDatabase;
use fault::{ClientConnectionMode, InjectedStatementFault};
use group::{AvailabilityGroup, AvailabilityReplica};
use log::{Guid, TransactionLog};
use serde::{Deserialize, Serialize};
use server::SqlServerInstance;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SimulationState {
    /// The time that the simulation has reached, in Unix milliseconds. The state file stores the clock separately,
    /// because it is often the only field that has changed.
    #[serde(skip)]
    pub clock: i64,
    /// The state of the random number generator, which is the simulation's only source of randomness.
    pub seed: u64,
    /// The next row id, shared by all tables.
    pub next_row: u64,
    pub options: SimulationTimings,
    pub doubts: SqlServerBehaviorAssumptions,
    /// The instances, keyed by `@@SERVERNAME`.
    pub servers: BTreeMap<String, SqlServerInstance>,
    /// The availability groups, keyed by name.
    pub groups: BTreeMap<String, AvailabilityGroup>,
    /// The transaction logs, keyed by database family GUID.
    pub logs: BTreeMap<Guid, TransactionLog>,
    pub cluster: Option<WsfcCluster>,
    pub faults: Vec<InjectedStatementFault>,
    /// Pairs of instances that cannot reach each other. Each pair is sorted by name.
    pub cut: BTreeSet<(String, String)>,
    pub clients: BTreeMap<String, ClientConnectionMode>,
    /// The log send rate limit from the primary to each instance, in KB per second. Unlimited if there is no entry.
    pub send_limit: BTreeMap<String, u32>,
    /// The redo rate limit of each instance, in KB per second.
    pub redo_limit: BTreeMap<String, u32>,
}

/// The state of an instance's process, as other instances see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstanceProcessState {
    Running,
    /// The process is alive but does not respond.
    Hung,
    Dead,
}

/// The process state of every instance, supplied by the caller.
pub type ProcessStates = BTreeMap<String, InstanceProcessState>;

/// The network connectivity from one instance to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkLinkState {
    Open,
    /// Messages are dropped without a response.
    Unresponsive,
    /// The connection is refused immediately.
    Closed,
}

impl SimulationState {
    pub fn new(seed: u64, at: i64) -> SimulationState {
        SimulationState {
            clock: at,
            seed,
            next_row: 1,
            options: SimulationTimings::default(),
            doubts: SqlServerBehaviorAssumptions::default(),
            servers: BTreeMap::new(),
            groups: BTreeMap::new(),
            logs: BTreeMap::new(),
            cluster: None,
            faults: Vec::new(),
            cut: BTreeSet::new(),
            clients: BTreeMap::new(),
            send_limit: BTreeMap::new(),
            redo_limit: BTreeMap::new(),
        }
    }

    /// The next value of the simulation's random number generator (SplitMix64).
    pub fn next_random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.seed;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn guid(&mut self) -> Guid {
        let mut guid = [0; 16];
        guid[..8].copy_from_slice(&self.next_random().to_be_bytes());
        guid[8..].copy_from_slice(&self.next_random().to_be_bytes());
        guid[6] = guid[6] & 0x0f | 0x40;
        guid[8] = guid[8] & 0x3f | 0x80;
        guid
    }

    /// A random duration between 50 % and 100 % of `ms`.
    pub fn jittered(&mut self, ms: i64) -> i64 {
        let half = ms / 2;
        let random = self.next_random();
        half + i64::try_from(random % u64::try_from(ms - half + 1).unwrap_or(1)).unwrap_or(0)
    }

    /// Looks up a server by name, ignoring case.
    pub fn server(&self, name: &str) -> Option<&SqlServerInstance> {
        self.servers.get(name).or_else(|| self.servers.values().find(|server| server.name.eq_ignore_ascii_case(name)))
    }

    /// Looks up an availability group by name, ignoring case. Returns `None` unless `instance` hosts a replica of the
    /// group.
    pub fn group_on(&self, instance: &str, group: &str) -> Option<&AvailabilityGroup> {
        self.groups
            .values()
            .find(|entry| entry.name.eq_ignore_ascii_case(group) && entry.replicas.contains_key(instance))
    }

    pub fn replica(&self, instance: &str, group: &str) -> Option<&AvailabilityReplica> {
        self.groups.get(group)?.replicas.get(instance)
    }

    pub fn replica_mut(&mut self, instance: &str, group: &str) -> Option<&mut AvailabilityReplica> {
        self.groups.get_mut(group)?.replicas.get_mut(instance)
    }

    pub fn database(&self, instance: &str, name: &str) -> Option<&SimulatedDatabase> {
        self.servers.get(instance)?.databases.get(&name.to_lowercase())
    }

    pub fn database_mut(&mut self, instance: &str, name: &str) -> Option<&mut SimulatedDatabase> {
        self.servers.get_mut(instance)?.databases.get_mut(&name.to_lowercase())
    }

    /// Returns the copy of database `name` on `instance`, if that copy has joined the availability group `group`.
    pub fn copy(&self, instance: &str, group: &str, name: &str) -> Option<&SimulatedDatabase> {
        self.database(instance, name).filter(|entry| entry.hadr.as_ref().is_some_and(|hadr| hadr.group == group))
    }

    pub fn copy_mut(&mut self, instance: &str, group: &str, name: &str) -> Option<&mut SimulatedDatabase> {
        self.database_mut(instance, name).filter(|entry| entry.hadr.as_ref().is_some_and(|hadr| hadr.group == group))
    }

    /// Reuses the decoded log records of `cached`, an earlier snapshot of the same simulation, to avoid decoding them
    /// again.
    pub fn share_logs(&mut self, cached: &SimulationState) {
        for (family, log) in &mut self.logs {
            if let Some(cached) = cached.logs.get(family) {
                log.share(cached);
            }
        }
    }

    pub fn log_of(&self, database: &SimulatedDatabase) -> &TransactionLog {
        self.logs.get(&database.family).expect("every database has the log of its family")
    }
}
