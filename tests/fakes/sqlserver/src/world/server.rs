//! One SQL Server instance: its address, version, logins and databases.
//!
//! All of this persists while the instance's process is dead.

use super::database::SimulatedDatabase;
use super::msdb::MsdbDatabaseState;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlServerInstance {
    /// The instance name, in the form `HOST` or `HOST\INSTANCE`.
    pub name: String,
    /// The address on which the instance listens, as `host:port`.
    pub address: String,
    /// The cluster node that hosts the instance. Defaults to the host part of its name.
    pub node: String,
    /// The major version: 15 is SQL Server 2019, 16 is 2022.
    pub version: u16,
    pub edition: String,
    pub hadr_enabled: bool,
    /// Whether SQL Server Agent is running.
    pub agent_running: bool,
    pub logins: BTreeMap<String, SqlLoginAccount>,
    /// The instance's databases, including the system databases, keyed by lower-case name.
    pub databases: BTreeMap<String, SimulatedDatabase>,
    pub msdb: MsdbDatabaseState,
    pub started_at: i64,
    /// Whether a simulator process has ever been started for this instance. Until then, the instance is treated as
    /// running and in its initial state.
    pub begun: bool,
    /// Connections must be encrypted.
    pub force_encryption: bool,
    /// The only directory in which the instance can store database files.
    pub data_directory: String,
    /// The thumbprints of the certificates in master, each with its private key.
    #[serde(default)]
    pub certificates: BTreeSet<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlLoginAccount {
    pub name: String,
    pub password: String,
    pub disabled: bool,
    pub default_database: String,
    pub rights: BTreeSet<ServerPermission>,
    /// The lower-case names of the databases that this login cannot access.
    pub denied_databases: BTreeSet<String>,
    /// Whether this login's default VIEW ANY DATABASE permission was revoked. If so, catalog views show it no
    /// databases.
    #[serde(default)]
    pub sees_no_databases: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ServerPermission {
    Sysadmin,
    ViewServerState,
    ViewAnyDefinition,
    AlterAnyAvailabilityGroup,
    AlterAnyConnection,
    /// The `dbcreator` role: restore or alter any database. It does not imply BACKUP DATABASE.
    AlterAnyDatabase,
    /// The `db_backupoperator` role in every database.
    BackupOperator,
}

impl ServerPermission {
    /// The permission name used by `HAS_PERMS_BY_NAME` and in messages.
    pub fn sql_name(self) -> &'static str {
        match self {
            ServerPermission::Sysadmin => "CONTROL SERVER",
            ServerPermission::ViewServerState => "VIEW SERVER STATE",
            ServerPermission::ViewAnyDefinition => "VIEW ANY DEFINITION",
            ServerPermission::AlterAnyAvailabilityGroup => "ALTER ANY AVAILABILITY GROUP",
            ServerPermission::AlterAnyConnection => "ALTER ANY CONNECTION",
            ServerPermission::AlterAnyDatabase => "ALTER ANY DATABASE",
            ServerPermission::BackupOperator => "BACKUP DATABASE",
        }
    }

    pub const ALL: [ServerPermission; 6] = [
        ServerPermission::Sysadmin,
        ServerPermission::ViewServerState,
        ServerPermission::ViewAnyDefinition,
        ServerPermission::AlterAnyAvailabilityGroup,
        ServerPermission::AlterAnyConnection,
        ServerPermission::AlterAnyDatabase,
    ];
}

impl SqlLoginAccount {
    pub fn administrator(name: &str, password: &str) -> SqlLoginAccount {
        SqlLoginAccount::with_permissions(name, password, &[ServerPermission::Sysadmin])
    }

    pub fn with_permissions(name: &str, password: &str, rights: &[ServerPermission]) -> SqlLoginAccount {
        SqlLoginAccount {
            name: name.to_owned(),
            password: password.to_owned(),
            disabled: false,
            default_database: "master".to_owned(),
            rights: rights.iter().copied().collect(),
            denied_databases: BTreeSet::new(),
            sees_no_databases: false,
        }
    }

    pub fn has_permission(&self, right: ServerPermission) -> bool {
        self.rights.contains(&ServerPermission::Sysadmin) || self.rights.contains(&right)
    }
}

impl SqlServerInstance {
    pub fn new(name: &str, address: &str, at: i64) -> SqlServerInstance {
        SqlServerInstance {
            name: name.to_owned(),
            address: address.to_owned(),
            node: name.split('\\').next().unwrap_or(name).to_owned(),
            version: 16,
            edition: "Enterprise Edition (64-bit)".to_owned(),
            hadr_enabled: true,
            agent_running: true,
            logins: BTreeMap::new(),
            databases: BTreeMap::new(),
            msdb: MsdbDatabaseState::default(),
            started_at: at,
            begun: false,
            force_encryption: false,
            data_directory: "/var/opt/mssql/data".to_owned(),
            certificates: BTreeSet::new(),
        }
    }

    pub fn product_version(&self) -> &'static str {
        match self.version {
            13 => "13.0.7016.1",
            14 => "14.0.3456.2",
            15 => "15.0.4298.1",
            17 => "17.0.1000.7",
            _ => "16.0.4085.2",
        }
    }

    pub fn next_database_id(&self) -> i32 {
        (5..).find(|id| self.databases.values().all(|one| one.id != *id)).expect("a free database id exists")
    }
}
