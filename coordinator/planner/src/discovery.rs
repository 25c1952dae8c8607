//! The queries with which `baton init` inspects a database server, and the read-only action that runs each.
//!
//! A request names a query and never contains its text, so discovery cannot run a statement of the caller's choice.
//! The agent runs the action like a replication sample: under its policy, and with its own secrets.

use baton_model::{
    action::{
        ActionParams as _,
        mysql::{MySqlServer, MySqlStateParams},
        sql::{Connection, SqlQueryParams},
    },
    database::mysql::MySqlFlavor,
    outcome::Fault,
    text::{TextSegment, TextWithSecrets},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The path of the client program.
pub fn mysql_client(flavor: MySqlFlavor, bin_dir: Option<&str>) -> String {
    format!("{}/{}", bin_dir.unwrap_or("/usr/bin"), flavor.pick("mariadb", "mysql"))
}

/// The data of the query's action, or the reason why the host could not run it.
pub type DiscoveryQueryResult = Result<Value, Fault>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiscoveryQuery {
    Sql {
        connection: Box<Connection>,
        query: CatalogQuery,
    },
    /// Reads the settings and the replication status. Without `port`, the client's option files decide.
    MySqlState {
        flavor: MySqlFlavor,
        bin_dir: Option<String>,
        host: String,
        port: Option<u16>,
        user: String,
        secret: String,
    },
}

/// A query of SQL Server's or PostgreSQL's system catalog.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogQuery {
    SqlServerInstance,
    AvailabilityReplicas,
    AvailabilityDatabases,
    AvailabilityListeners,
    LogShippingPrimaries,
    LogShippingSecondaries,
    PostgresDatabases,
    SlonyClusters,
    SlonySets { cluster: String },
}

impl DiscoveryQuery {
    /// Returns the name and the parameters of the action.
    pub fn to_action(&self) -> (&'static str, Value) {
        match self {
            Self::Sql { connection, query } => (
                SqlQueryParams::SPEC.name,
                json!({ "connection": connection, "sql": query.text(), "rows_max": u32::MAX }),
            ),
            Self::MySqlState { flavor, bin_dir, host, port, user, secret } => {
                let server = MySqlServer {
                    flavor: *flavor,
                    client: mysql_client(*flavor, bin_dir.as_deref()),
                    host: host.clone(),
                    port: *port,
                    user: user.clone(),
                    password: secret_reference(secret),
                    environment: Default::default(),
                };
                (
                    MySqlStateParams::SPEC.name,
                    json!(MySqlStateParams { server, tables: true, servers: Vec::new(), expect: None }),
                )
            }
        }
    }
}

/// A reference to a secret, which only the agent can resolve.
pub fn secret_reference(name: &str) -> TextWithSecrets {
    TextWithSecrets::Pieces { pieces: vec![TextSegment::Secret(name.to_owned())] }
}

impl CatalogQuery {
    fn text(&self) -> String {
        match self {
            // The property is NULL before SQL Server 2019.
            Self::SqlServerInstance => "SELECT @@SERVERNAME AS name, \
                 CAST(SERVERPROPERTY('InstanceDefaultBackupPath') AS nvarchar(260)) AS backup_directory"
                .to_owned(),
            Self::AvailabilityReplicas => {
                "SELECT g.name AS ag, r.replica_server_name AS instance, s.role_desc AS role \
                 FROM sys.availability_groups g JOIN sys.availability_replicas r ON r.group_id = g.group_id \
                 LEFT JOIN sys.dm_hadr_availability_replica_states s ON s.replica_id = r.replica_id"
                    .to_owned()
            }
            Self::AvailabilityDatabases => {
                "SELECT g.name AS ag, d.database_name AS name FROM sys.availability_groups g \
                 JOIN sys.availability_databases_cluster d ON d.group_id = g.group_id ORDER BY d.database_name"
                    .to_owned()
            }
            Self::AvailabilityListeners => "SELECT g.name AS ag, l.dns_name, l.port FROM sys.availability_groups g \
                 JOIN sys.availability_group_listeners l ON l.group_id = g.group_id"
                .to_owned(),
            // A role change leaves both configurations on both servers, so the database's state decides.
            Self::LogShippingPrimaries => "SELECT primary_database, backup_directory, backup_share, \
                 backup_retention_period FROM msdb.dbo.log_shipping_primary_databases p WHERE EXISTS \
                 (SELECT 1 FROM sys.databases WHERE name = p.primary_database \
                 AND state_desc = 'ONLINE' AND is_in_standby = 0)"
                .to_owned(),
            Self::LogShippingSecondaries => "SELECT d.secondary_database, s.primary_server, \
                 s.backup_destination_directory FROM msdb.dbo.log_shipping_secondary_databases d \
                 JOIN msdb.dbo.log_shipping_secondary s ON s.secondary_id = d.secondary_id WHERE NOT EXISTS \
                 (SELECT 1 FROM sys.databases WHERE name = d.secondary_database \
                 AND state_desc = 'ONLINE' AND is_in_standby = 0)"
                .to_owned(),
            Self::PostgresDatabases => "SELECT datname::text AS name FROM pg_database".to_owned(),
            Self::SlonyClusters => "SELECT substr(nspname::text, 2) AS name \
                 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE relname = 'sl_local_node_id'"
                .to_owned(),
            // Never read sl_path: its connection strings may contain passwords.
            Self::SlonySets { cluster } => {
                let schema = format!("\"_{}\"", cluster.replace('"', "\"\""));
                format!(
                    "SELECT set_id AS id, set_origin AS origin, n.last_value::int4 AS local_node, \
                     EXISTS (SELECT 1 FROM {schema}.sl_subscribe \
                     WHERE sub_set = set_id AND sub_receiver = n.last_value AND sub_active) AS is_subscribed \
                     FROM {schema}.sl_set, {schema}.sl_local_node_id n ORDER BY set_id"
                )
            }
        }
    }
}
