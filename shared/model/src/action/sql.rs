//! SQL with bound parameters. A connection is defined once, in the group file, and named in the runbook.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{text::TextWithSecrets, time::TimeSpan};

mod impact;

pub use impact::{SqlQuerySideEffect, dry_run_skip_reason};

/// A database connection. Runbooks refer to it by name, and the planner substitutes the definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Connection {
    #[serde(default)]
    pub kind: DatabaseKind,
    pub host: String,
    /// 5432 for PostgreSQL, 1433 for SQL Server.
    #[serde(default)]
    pub port: Option<u16>,
    /// The database name. Use `master` for SQL Server instance-level operations (availability groups, restores).
    pub database: String,
    pub user: String,
    #[serde(default)]
    pub password: Option<TextWithSecrets>,
    /// The TLS mode. If unset, the behaviour depends on `ca_file`. With `ca_file`, TLS is optional, and is used if the
    /// server's certificate is valid. Without it, nothing is encrypted except the SQL Server login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<SqlTlsMode>,
    /// Path on the host of the CA certificate for `verify` and `strict`.
    #[serde(default)]
    pub ca_file: Option<String>,
    /// SQL Server only: the name in the server's certificate, if different from `host`.
    #[serde(default)]
    pub certificate_name: Option<String>,
    /// SQL Server only: the instance name (`@@SERVERNAME`) used in availability groups. The connection is refused if
    /// another instance responds.
    #[serde(default)]
    pub server_name: Option<String>,
    #[serde(default = "connect_timeout")]
    pub connect_timeout: TimeSpan,
}

impl Connection {
    /// The configured port, or the database's default port.
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(match self.kind {
            DatabaseKind::Postgres => 5432,
            DatabaseKind::Sqlserver => 1433,
        })
    }

    /// The instance name used in availability groups. Defaults to the host.
    pub fn instance(&self) -> &str {
        self.server_name.as_deref().unwrap_or(&self.host)
    }
}

fn connect_timeout() -> TimeSpan {
    TimeSpan::from_secs(5)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Kind")]
pub enum DatabaseKind {
    #[default]
    Postgres,
    /// Microsoft SQL Server.
    Sqlserver,
}

impl DatabaseKind {
    /// Parses the name used in files. An empty or unknown name means PostgreSQL.
    pub fn from_name(name: &str) -> Self {
        if name == "sqlserver" { DatabaseKind::Sqlserver } else { DatabaseKind::Postgres }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Tls")]
pub enum SqlTlsMode {
    Off,
    /// TLS with a server certificate that is valid for the host name.
    Verify,
    /// SQL Server only: strict encryption (TDS 8) with certificate validation.
    Strict,
    /// SQL Server only: TLS without certificate validation. Protects against eavesdropping, but not man-in-the-middle
    /// attacks.
    Trust,
}

/// A statement and its parameters: `$1` and so on in PostgreSQL, `@P1` and so on in SQL Server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Statement")]
pub struct SqlStatement {
    pub sql: String,
    #[serde(default)]
    pub params: Vec<Value>,
    /// The number of rows that the statement must affect. Otherwise the transaction is rolled back and the step fails.
    #[serde(default)]
    pub rows: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SqlExecParams {
    pub connection: Connection,
    pub statements: Vec<SqlStatement>,
    /// A query that returns true if the desired state is already in place. Without it, Baton cannot check whether the
    /// task took effect.
    #[serde(default)]
    pub unless: Option<SqlStatement>,
    /// Set to true if the statements are safe to execute twice.
    #[serde(default)]
    pub repeatable: bool,
    #[serde(default = "lock_timeout")]
    pub lock_timeout: TimeSpan,
}

fn lock_timeout() -> TimeSpan {
    TimeSpan::from_secs(10)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Query")]
pub struct SqlQueryParams {
    pub connection: Connection,
    pub sql: String,
    #[serde(default)]
    pub params: Vec<Value>,
    /// A CEL expression over `rows` (a list of maps) that must be true.
    #[serde(default)]
    pub expect: Option<String>,
    /// Retry until `expect` is true or the step times out.
    #[serde(default)]
    pub wait: bool,
    /// Maximum number of rows to keep in the step's result. Further rows are dropped. Later steps can read the result
    /// if the step sets `register`.
    #[serde(default = "rows_max")]
    pub rows_max: u32,
}

fn rows_max() -> u32 {
    100
}
