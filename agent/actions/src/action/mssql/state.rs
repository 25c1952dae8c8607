//! The state that every replica of an availability group reports, at one moment. These are values only, without
//! connections or clocks.
//!
//! A secondary knows only itself, and a former primary may still believe in its role, so no single instance's answer
//! decides anything. A value that was not reported stays absent. States have the names and numbers of Microsoft's pages
//! on the `sys.dm_hadr_*` views.

use std::collections::BTreeMap;

use baton_model::outcome::Fault;
use serde_json::{Value, json};

use crate::host::sqlserver::Row;

/// `role` of `sys.dm_hadr_availability_replica_states`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Resolving,
    Primary,
    Secondary,
}

/// `operational_state` of the same view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    PendingFailover,
    Pending,
    Online,
    Offline,
    Failed,
    FailedNoQuorum,
}

/// Which cluster moves the group's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cluster {
    /// Windows Server Failover Clustering. Instances before 2017 know nothing else.
    Wsfc,
    /// Pacemaker.
    External,
    /// No cluster: a read-scale group.
    None,
}

impl Cluster {
    /// Parses `cluster_type_desc`, which servers report in lower case. The numeric column is not used, because
    /// Microsoft's documentation has given its values both ways round.
    fn parse(description: &str) -> Option<Self> {
        [Self::Wsfc, Self::External, Self::None].into_iter().find(|cluster| same(cluster.word(), description))
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Wsfc => "WSFC",
            Self::External => "EXTERNAL",
            Self::None => "NONE",
        }
    }
}

/// `availability_mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    Asynchronous,
    Synchronous,
    ConfigurationOnly,
}

/// `failover_mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failover {
    Automatic,
    Manual,
    External,
}

/// `synchronization_state` of a database's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Movement {
    NotSynchronizing,
    Synchronizing,
    Synchronized,
    Reverting,
    Initializing,
}

macro_rules! words {
    ($kind:ident { $($number:literal => $variant:ident $word:literal),* $(,)? }) => {
        impl $kind {
            pub fn of(number: i64) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)* _ => None }
            }
            /// As the views' `_desc` columns say it.
            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }
    };
}

words!(Role { 0 => Resolving "RESOLVING", 1 => Primary "PRIMARY", 2 => Secondary "SECONDARY" });
words!(Operation {
    0 => PendingFailover "PENDING_FAILOVER", 1 => Pending "PENDING", 2 => Online "ONLINE", 3 => Offline "OFFLINE",
    4 => Failed "FAILED", 5 => FailedNoQuorum "FAILED_NO_QUORUM",
});
words!(Availability {
    0 => Asynchronous "ASYNCHRONOUS_COMMIT", 1 => Synchronous "SYNCHRONOUS_COMMIT", 4 => ConfigurationOnly "CONFIGURATION_ONLY",
});
words!(Failover { 0 => Automatic "AUTOMATIC", 1 => Manual "MANUAL", 2 => External "EXTERNAL" });
words!(Movement {
    0 => NotSynchronizing "NOT SYNCHRONIZING", 1 => Synchronizing "SYNCHRONIZING", 2 => Synchronized "SYNCHRONIZED",
    3 => Reverting "REVERTING", 4 => Initializing "INITIALIZING",
});

/// `synchronization_health`.
fn health(number: i64) -> &'static str {
    match number {
        0 => "NOT_HEALTHY",
        1 => "PARTIALLY_HEALTHY",
        2 => "HEALTHY",
        _ => "UNKNOWN",
    }
}

/// `database_state`.
pub fn database_state(number: i64) -> &'static str {
    match number {
        0 => "ONLINE",
        1 => "RESTORING",
        2 => "RECOVERING",
        3 => "RECOVERY_PENDING",
        4 => "SUSPECT",
        5 => "EMERGENCY",
        6 => "OFFLINE",
        _ => "UNKNOWN",
    }
}

/// A copy of a database as one instance reports it: its own copy, or, on the primary, the last report about another
/// replica's.
#[derive(Debug, Clone, PartialEq)]
pub struct Copy {
    pub database: String,
    pub replica: String,
    pub local: bool,
    pub movement: Option<Movement>,
    pub suspended: Option<bool>,
    pub reason: Option<String>,
    pub state: Option<&'static str>,
    pub hardened: Option<u128>,
    pub end_of_log: Option<u128>,
    pub recovery: Option<u128>,
    pub last_commit: Option<String>,
    pub last_commit_lsn: Option<u128>,
    pub send_queue_kb: Option<i64>,
    pub send_rate_kb: Option<i64>,
    pub redo_queue_kb: Option<i64>,
}

impl Copy {
    pub fn is_suspended(&self) -> bool {
        self.suspended == Some(true)
    }

    /// Whether it needs repair, because it does not come back by itself.
    pub fn is_broken(&self) -> bool {
        matches!(self.state, Some("SUSPECT" | "EMERGENCY" | "OFFLINE"))
    }

    /// Whether its recovery has not begun. An instance that starts leaves a group's databases in this state until the
    /// replica has a role (35262). If a file is missing, the copy stays in it.
    pub fn is_pending(&self) -> bool {
        self.state == Some("RECOVERY_PENDING")
    }

    /// For a person: `db1 NOT SYNCHRONIZING, suspended (SUSPEND_FROM_USER)`.
    pub fn describe(&self) -> String {
        let movement = self.movement.map_or("in an unknown state", Movement::word);
        let mut text = format!("{} {movement}", self.database);
        if let Some(state) = self.state.filter(|state| *state != "ONLINE") {
            text.push_str(&format!(", {state}"));
        }
        if self.is_suspended() {
            text.push_str(&format!(", suspended ({})", self.reason.as_deref().unwrap_or("no reason given")));
        }
        text
    }
}

/// A row of `sys.dm_hadr_database_replica_cluster_states`: the cluster's own record, which every instance can read.
#[derive(Debug, Clone, PartialEq)]
pub struct Membership {
    pub database: String,
    pub replica: String,
    pub ready: Option<bool>,
    pub joined: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mode {
    pub availability: Option<Availability>,
    pub failover: Option<Failover>,
}

/// The state that one instance reports.
#[derive(Debug, Clone, PartialEq)]
pub struct Replica {
    pub name: String,
    pub cluster: Cluster,
    pub role: Role,
    pub operation: Option<Operation>,
    pub connected: Option<bool>,
    pub health: Option<&'static str>,
    /// The replica that it takes for the primary. A former primary may name itself.
    pub primary: Option<String>,
    /// The modes of all replicas, from this instance's catalogue.
    pub modes: BTreeMap<String, Mode>,
    /// The group's databases, from the same catalogue.
    pub databases: Vec<String>,
    /// The number of copies whose database name the login may not see.
    pub nameless: usize,
    /// The number of secondaries that must have a commit before it is acknowledged; `None` before 2017.
    pub required: Option<i64>,
    pub copies: Vec<Copy>,
    pub memberships: Vec<Membership>,
}

impl Replica {
    pub fn own_copies(&self) -> impl Iterator<Item = &Copy> {
        self.copies.iter().filter(|copy| copy.local)
    }

    pub fn own_copy(&self, database: &str) -> Option<&Copy> {
        self.own_copies().find(|copy| same(&copy.database, database))
    }

    /// The group's databases that this replica has not joined. Empty if the login cannot see every database's name.
    pub fn unjoined(&self) -> impl Iterator<Item = &str> {
        self.databases.iter().map(String::as_str).filter(|name| self.nameless == 0 && self.own_copy(name).is_none())
    }

    /// The copy on another replica, as this one reports it.
    pub fn copy_on(&self, replica: &str, database: &str) -> Option<&Copy> {
        self.copies.iter().find(|copy| same(&copy.replica, replica) && same(&copy.database, database))
    }

    pub fn membership(&self, replica: &str, database: &str) -> Option<&Membership> {
        self.memberships.iter().find(|one| same(&one.replica, replica) && same(&one.database, database))
    }

    pub fn mode(&self, replica: &str) -> Option<Mode> {
        self.modes.iter().find(|(name, _)| same(name, replica)).map(|(_, mode)| *mode)
    }

    /// For a person: `SECONDARY, ONLINE`.
    pub fn standing(&self) -> String {
        match self.operation {
            Some(operation) => format!("{}, {}", self.role.word(), operation.word()),
            None => self.role.word().to_owned(),
        }
    }
}

/// The answer of one instance.
#[derive(Debug, Clone, PartialEq)]
pub enum Told {
    Said(Box<Replica>),
    /// The instance answers, but has no such group, or the login may not see it.
    Absent,
    Silent(Fault),
}

/// The state of every instance. The first one is the instance that the action is about.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupState {
    pub group: String,
    /// The names are those of the connections.
    pub told: Vec<(String, Told)>,
}

impl GroupState {
    pub fn said(&self) -> impl Iterator<Item = &Replica> {
        self.told.iter().filter_map(|(_, told)| match told {
            Told::Said(replica) => Some(replica.as_ref()),
            Told::Absent | Told::Silent(_) => None,
        })
    }

    pub fn primaries(&self) -> Vec<&Replica> {
        self.said().filter(|replica| replica.role == Role::Primary).collect()
    }

    /// The replica that reports PRIMARY, if there is exactly one.
    pub fn primary(&self) -> Option<&Replica> {
        match self.primaries().as_slice() {
            [one] => Some(one),
            _ => None,
        }
    }

    pub fn of(&self, name: &str) -> Option<&Replica> {
        self.said().find(|replica| same(&replica.name, name))
    }

    /// For a person: `SQL1 PRIMARY, ONLINE; SQL2 silent`.
    pub fn sentence(&self) -> String {
        let parts = self.told.iter().map(|(name, told)| match told {
            Told::Said(replica) => format!("{} {}", replica.name, replica.standing()),
            Told::Absent => format!("{name} without the group"),
            Told::Silent(_) => format!("{name} cannot be asked"),
        });
        parts.collect::<Vec<_>>().join("; ")
    }

    /// The suspended copies, as each instance reports its own. For instances that cannot be asked, the primary's report
    /// counts.
    pub fn paused(&self) -> Vec<(String, String, Option<String>)> {
        let mut paused: Vec<(String, String, Option<String>)> = Vec::new();
        let views = self.said().flat_map(Replica::own_copies).chain(
            self.primary()
                .into_iter()
                .flat_map(|primary| &primary.copies)
                .filter(|copy| self.of(&copy.replica).is_none()),
        );
        for copy in views.filter(|copy| copy.is_suspended()) {
            let entry = (copy.replica.clone(), copy.database.clone(), copy.reason.clone());
            if !paused.contains(&entry) {
                paused.push(entry);
            }
        }
        paused.sort();
        paused
    }

    pub fn paused_json(&self) -> Value {
        let entries = self.paused();
        entries
            .iter()
            .map(|(replica, database, reason)| json!({ "replica": replica, "database": database, "reason": reason }))
            .collect()
    }

    /// The data for `register`: the primary, the cluster type and the state of every replica.
    pub fn json(&self) -> Value {
        let mut replicas = serde_json::Map::new();
        for (name, told) in &self.told {
            let (name, value) = match told {
                Told::Said(replica) => (replica.name.clone(), replica_json(replica)),
                Told::Absent => {
                    (name.clone(), json!({ "error": "the instance knows no such group, or the login may not see it" }))
                }
                Told::Silent(fault) => (name.clone(), json!({ "error": format!("{} {}", fault.code, fault.message) })),
            };
            replicas.insert(name, value);
        }
        json!({
            "primary": self.primary().map(|replica| replica.name.clone()),
            "cluster_type": self.said().next().map(|replica| replica.cluster.word()),
            "replicas": replicas,
            "paused": self.paused_json(),
        })
    }
}

fn replica_json(replica: &Replica) -> Value {
    let mode = replica.mode(&replica.name);
    let databases: serde_json::Map<String, Value> =
        replica.own_copies().map(|copy| (copy.database.clone(), copy_json(copy))).collect();
    json!({
        "role": replica.role.word(),
        "operational_state": replica.operation.map(Operation::word),
        "connected": replica.connected,
        "health": replica.health,
        "availability_mode": mode.and_then(|mode| mode.availability).map(Availability::word),
        "failover_mode": mode.and_then(|mode| mode.failover).map(Failover::word),
        "required_synchronized_secondaries": replica.required,
        "databases": databases,
    })
}

fn copy_json(copy: &Copy) -> Value {
    json!({
        "state": copy.state,
        "synchronization_state": copy.movement.map(Movement::word),
        "suspended": copy.suspended,
        "suspend_reason": copy.reason,
        "hardened_lsn": copy.hardened.map(|lsn| lsn.to_string()),
        "end_of_log_lsn": copy.end_of_log.map(|lsn| lsn.to_string()),
        "recovery_lsn": copy.recovery.map(|lsn| lsn.to_string()),
        "last_commit_time": copy.last_commit,
        "redo_queue_kb": copy.redo_queue_kb,
    })
}

/// Compares names of instances and databases without regard to case, as SQL Server does.
pub fn same(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
}

/// The rows of an instance's views.
pub struct Views {
    pub own: Vec<Row>,
    pub modes: Vec<Row>,
    pub databases: Vec<Row>,
    pub copies: Vec<Row>,
    pub memberships: Vec<Row>,
}

impl Views {
    /// `None` if the instance has no replica of the group. An unknown role number counts as RESOLVING, on which nothing
    /// is decided.
    pub fn read(&self) -> Option<Replica> {
        let own = self.own.first()?;
        let modes = self.modes.iter().filter_map(|row| {
            let mode = Mode {
                availability: row.int("availability_mode").and_then(Availability::of),
                failover: row.int("failover_mode").and_then(Failover::of),
            };
            Some((row.text("replica_server_name")?, mode))
        });
        let copies: Vec<Copy> = self.copies.iter().filter_map(copy).collect();
        let memberships: Vec<Membership> = self.memberships.iter().filter_map(membership).collect();
        let mut databases: Vec<String> = self.databases.iter().filter_map(|row| row.text("database_name")).collect();
        // The catalogue shows only databases that the login may see; the views of the copies show all.
        let others = memberships.iter().map(|one| &one.database).chain(copies.iter().map(|copy| &copy.database));
        for database in others {
            if !databases.iter().any(|one| same(one, database)) {
                databases.push(database.clone());
            }
        }
        Some(Replica {
            name: own.text("replica_server_name")?,
            cluster: own.text("cluster_type_desc").as_deref().and_then(Cluster::parse).unwrap_or(Cluster::Wsfc),
            role: own.int("role").and_then(Role::of).unwrap_or(Role::Resolving),
            operation: own.int("operational_state").and_then(Operation::of),
            connected: own.int("connected_state").map(|state| state == 1),
            health: own.int("synchronization_health").map(health),
            primary: own.text("primary_replica").filter(|name| !name.is_empty()),
            modes: modes.collect(),
            databases,
            nameless: self.copies.iter().filter(|row| database_of(row).is_none()).count(),
            required: own.int("required_synchronized_secondaries_to_commit"),
            copies,
            memberships,
        })
    }
}

/// The database's name, from whichever view has it.
fn database_of(copy: &Row) -> Option<String> {
    copy.text("database_name").or_else(|| copy.text("listed_name"))
}

fn copy(row: &Row) -> Option<Copy> {
    Some(Copy {
        database: database_of(row)?,
        replica: row.text("replica_server_name")?,
        local: row.flag("is_local") == Some(true),
        movement: row.int("synchronization_state").and_then(Movement::of),
        suspended: row.flag("is_suspended"),
        reason: row.text("suspend_reason_desc"),
        state: row.int("database_state").map(database_state),
        hardened: row.lsn("last_hardened_lsn"),
        end_of_log: row.lsn("end_of_log_lsn"),
        recovery: row.lsn("recovery_lsn"),
        last_commit: row.text("last_commit_time"),
        last_commit_lsn: row.lsn("last_commit_lsn"),
        send_queue_kb: row.int("log_send_queue_size"),
        send_rate_kb: row.int("log_send_rate"),
        redo_queue_kb: row.int("redo_queue_size"),
    })
}

fn membership(row: &Row) -> Option<Membership> {
    Some(Membership {
        database: row.text("database_name")?,
        replica: row.text("replica_server_name")?,
        ready: row.flag("is_failover_ready"),
        joined: row.flag("is_database_joined"),
    })
}
