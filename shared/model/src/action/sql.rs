//! Actions that run SQL on PostgreSQL or SQL Server.
//!
//! Define a connection under `connections` in the group file, and refer to it by name in the runbook. The host's policy
//! must list the database under `databases`, and any `ca_file` under `paths`.
//!
//! Parameters are bound, and are written `$1`, `$2` on PostgreSQL and `@P1`, `@P2` on SQL Server. For a parameter of
//! type `json` or `jsonb`, write the document itself, as in `params: [{ x: 1 }]`. Text would become a JSON string.
//!
//! Dry runs, prechecks, probes, samples and `unless` queries must not change anything. PostgreSQL runs them in a
//! read-only transaction, and SQL Server in a transaction that is always rolled back. Baton rejects calls that would
//! take effect anyway, such as `pg_promote()`, `pg_terminate_backend()`, `KILL` and `xp_cmdshell`. It cannot detect
//! such calls inside your own functions and procedures. `baton plan` skips a query that may change something, and
//! reports the reason.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ExpectVariables, spec::spec, validate::check_connection};
use crate::{text::TextWithSecrets, time::TimeSpan};

mod impact;
mod login;

pub use impact::{SqlQuerySideEffect, dry_run_skip_reason};

/// A database connection. The group file defines it, and runbooks refer to it by name.
///
/// The values of `tls` are:
///
/// - `off`: the connection is not encrypted, and a PostgreSQL server that asks for the password in clear text receives
///   it. SQL Server's login is still encrypted, unless the server has no cipher in common with Baton, as on versions
///   before Windows Server 2016.
/// - `verify`: the connection is encrypted, and the server's certificate must be valid. Set `ca_file` too.
/// - `strict`: SQL Server only. Like `verify`, but with TDS 8.
/// - `trust`: SQL Server only. Any certificate is accepted, which protects against eavesdropping but not against a
///   man-in-the-middle attack. An instance without a configured certificate generates one that only this mode accepts.
///
/// `authentication: windows` needs an agent on Windows. Without `user` and `password`, the agent logs in with its own
/// account, such as a gMSA, and the policy must list `host` under `windows_auth_hosts`. The protocol is NTLM: the
/// domain must allow it, and the instance must not require Extended Protection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Connection {
    /// The type of the database server.
    #[serde(default)]
    pub kind: DatabaseKind,
    /// The server's host name or address, such as `db1.example.com`.
    pub host: String,
    /// The TCP port. Default: 5432, or 1433 for SQL Server.
    #[serde(default)]
    pub port: Option<u16>,
    /// SQL Server only, instead of `port`: a named instance, such as `RTC`. SQL Server Browser on `host` (UDP port 1434)
    /// is asked for its port at each connection. In the policy, its databases are `HOST\INSTANCE/NAME`. Requires
    /// feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_name: Option<String>,
    /// The database name. Use `master` for SQL Server instance-level operations (availability groups, restores).
    pub database: String,
    /// SQL Server only: the type of login. Default: `sql`. Requires feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication: Option<SqlAuthentication>,
    /// The login name, such as `baton`, or `DOMAIN\baton` for Windows authentication. Required, unless the agent logs in
    /// with its own Windows account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The login's password.
    #[serde(default)]
    pub password: Option<TextWithSecrets>,
    /// The TLS mode, as described below. Default: `verify` if `ca_file` is set. Otherwise `off` for SQL Server. PostgreSQL
    /// then encrypts if the server can, and accepts any certificate, like libpq's `sslmode=prefer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<SqlTlsMode>,
    /// The path on the host of the CA certificate. For SQL Server, it is trusted in addition to the host's own CAs.
    #[serde(default)]
    pub ca_file: Option<String>,
    /// SQL Server only: the name in the server's certificate. That is usually the fully qualified host name, so prefer
    /// it to an address in `host`. Default: `host`.
    #[serde(default)]
    pub certificate_name: Option<String>,
    /// SQL Server only: the instance name, as `SELECT @@SERVERNAME` returns it. The connection is rejected if another
    /// instance responds, including through a listener. Default: any instance.
    #[serde(default)]
    pub server_name: Option<String>,
    /// How long to wait for the connection.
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

    /// Whether the agent logs in with its own Windows account.
    pub fn uses_agent_account(&self) -> bool {
        self.authentication == Some(SqlAuthentication::Windows) && self.user.is_none()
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
#[schemars(rename = "Authentication")]
pub enum SqlAuthentication {
    /// A SQL Server login. The instance must use mixed mode authentication.
    Sql,
    /// A Windows account.
    Windows,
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

/// A SQL statement and its parameters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Statement")]
pub struct SqlStatement {
    /// The statement, with placeholders such as `$1` or `@P1`.
    pub sql: String,
    /// The values of the placeholders.
    #[serde(default)]
    pub params: Vec<Value>,
    /// The number of rows that the statement must affect. Otherwise the transaction is rolled back and the step fails.
    #[serde(default)]
    pub rows: Option<u64>,
}

/// Executes statements in one transaction.
///
/// - Repeatable: only with `unless` or `repeatable`.
/// - Observed by: `unless`. Without it, the outcome is unknown after a crash.
/// - Registers: `rows`, the number of rows that each statement affected.
///
/// Use this action also to call a function that changes something:
///
/// ```yaml
/// - on: new.database
///   sql.exec:
///     connection: standby
///     statements: [{ sql: select pg_promote() }]
///     unless: { sql: select not pg_is_in_recovery() }
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SqlExecParams {
    /// The name of a connection in the group file.
    pub connection: Connection,
    /// The statements, in the order of execution.
    pub statements: Vec<SqlStatement>,
    /// A query that returns one boolean, which is true if the change is already in place.
    #[serde(default)]
    pub unless: Option<SqlStatement>,
    /// Set to true if the statements are safe to execute twice.
    #[serde(default)]
    pub repeatable: bool,
    /// How long a statement may wait for a lock.
    #[serde(default = "lock_timeout")]
    pub lock_timeout: TimeSpan,
}

spec! {
    SqlExecParams = "sql.exec", Mutating, level: 1, timeout: 60, [ConnectsToDatabase, RunsOnce],
        executes: &["statements"],
        repeatable_with: Some(&["repeatable", "unless"]),
        query_parameter: Some(&["unless", "sql"]);
    policy: |p, needs| needs.connection(&p.connection);
    check: |p, _| check_connection(&p.connection);
}

fn lock_timeout() -> TimeSpan {
    TimeSpan::from_secs(10)
}

/// Runs a query, and checks its rows.
///
/// - Registers: `rows`, and `left_out` (the number of rows beyond `rows_max`).
///
/// As a step of a run, the query is executed as written. `baton check` warns if it may change something.
///
/// A `numeric` value, which includes the sum of a `bigint` column, is returned as text so that no digits are lost.
/// `expect` can still compare it with a number, as in `rows[0].lag < 1000`. In other expressions, convert it with
/// `int(found.rows[0].lag)` or `double(…)`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Query")]
pub struct SqlQueryParams {
    /// The name of a connection in the group file.
    pub connection: Connection,
    /// The query, with placeholders such as `$1` or `@P1`.
    pub sql: String,
    /// The values of the placeholders.
    #[serde(default)]
    pub params: Vec<Value>,
    /// A CEL expression over `rows` (a list of maps) that must be true.
    #[serde(default)]
    pub expect: Option<String>,
    /// Repeat the query until `expect` is true or the step times out. An expression that reads `rows[0]` of an empty
    /// result counts as not yet true.
    #[serde(default)]
    pub wait: bool,
    /// The maximum number of rows to register.
    #[serde(default = "rows_max")]
    pub rows_max: u32,
}

spec! {
    SqlQueryParams = "sql.query", ReadOnly, level: 1, timeout: 60, [ConnectsToDatabase, Comparable],
        executes: &["sql"],
        expect: Some(ExpectVariables { names: &["rows"], examples: "rows[0].column, size(rows)" }),
        result_fields: &["rows"],
        query_parameter: Some(&["sql"]);
    policy: |p, needs| needs.connection(&p.connection);
    check: |p, _| check_connection(&p.connection);
}

fn rows_max() -> u32 {
    100
}
