//! A Slony node (one database on one server), and how the agent and slon connect to it.
//!
//! Names are validated when a `SlonyNode` is created, because they end up in SQL statements and slonik scripts. Names
//! from a task's parameters must not get there in any other way. A connection string never contains a password, because
//! Slony stores it in clear text in `sl_path`.

use std::time::Duration;

use baton_agent_host::action::ActionContext;
use baton_model::{action::slony::SlonyServer, outcome::Fault};

use crate::postgres::{PgConnectParams, PgSession, PgTlsMode};

/// Timeout for connecting to a database, in case the server is frozen. Slonik tries twice, so it can wait twice this
/// long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A validated Slony cluster name. Its schema is the name prefixed with `_`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SlonyClusterName(String);

impl SlonyClusterName {
    pub fn parse(name: &str) -> Result<Self, Fault> {
        let is_valid = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
            && name.len() <= 60;
        if is_valid {
            return Ok(Self(name.to_owned()));
        }
        let message =
            format!("{name:?} is not a valid Slony cluster name: use lower-case letters, digits and underscores");
        Err(Fault::new(btn::SLONY_INVALID_PARAMS, message, "Correct the step's \"cluster\" parameter."))
    }
    pub fn name(&self) -> &str {
        &self.0
    }
    /// Returns the name of the cluster's schema, for example `_slony`. The name never needs quoting.
    pub fn schema(&self) -> String {
        format!("_{}", self.0)
    }
}

/// A Slony node: one PostgreSQL database on one server, and the parameters for connecting to it.
#[derive(Debug, Clone)]
pub(super) struct SlonyNode {
    /// The name of the server that hosts the database.
    pub name: String,
    pub database: String,
    pub cluster: SlonyClusterName,
    pub target: PgConnectParams,
}

impl SlonyNode {
    /// Validates the names and resolves the password.
    pub async fn of(
        server: &SlonyServer,
        database: &str,
        cluster: &str,
        context: &ActionContext,
    ) -> Result<Self, Fault> {
        let validate = |field: &str, value: &str| {
            let is_valid = !value.is_empty()
                && !value.contains(|c: char| c.is_whitespace() || c.is_control() || "'\"\\;=".contains(c));
            let message = format!("{field} {value:?} is not valid in a connection string");
            if is_valid {
                Ok(())
            } else {
                Err(Fault::new(btn::SLONY_INVALID_PARAMS, message, "Correct the group file."))
            }
        };
        validate("address", &server.address)?;
        validate("user", &server.user)?;
        validate("database", database)?;
        validate("appliance name", &server.name)?;
        let target = PgConnectParams {
            host: server.address.clone(),
            port: server.port,
            database: database.to_owned(),
            user: server.user.clone(),
            password: context.password(server.password.as_ref()).await?,
            // Use the same TLS mode as slonik and the slon daemons.
            encryption: PgTlsMode::Prefer,
            connect_timeout: CONNECT_TIMEOUT,
        };
        Ok(Self {
            name: server.name.clone(),
            database: database.to_owned(),
            cluster: SlonyClusterName::parse(cluster)?,
            target,
        })
    }

    /// Creates one `SlonyNode` for each of the databases on a server. Fails if `databases` is empty.
    pub async fn all(
        server: &SlonyServer,
        databases: &[String],
        cluster: &str,
        context: &ActionContext,
    ) -> Result<Vec<Self>, Fault> {
        let mut nodes = Vec::with_capacity(databases.len());
        for database in databases {
            nodes.push(Self::of(server, database, cluster, context).await?);
        }
        if nodes.is_empty() {
            return Err(Fault::new(
                btn::SLONY_INVALID_PARAMS,
                "the list of databases is empty, but a Slony action needs at least one database",
                "Correct the step's \"databases\" parameter.",
            ));
        }
        Ok(nodes)
    }

    /// Opens a session that is closed when the task ends.
    pub async fn open(&self, context: &ActionContext) -> Result<PgSession, Fault> {
        Ok(PgSession::open(&self.target, context.limits()).await?)
    }

    pub fn schema(&self) -> String {
        self.cluster.schema()
    }

    /// The connection string for slonik and slon.
    pub fn conninfo(&self) -> String {
        let PgConnectParams { host, port, database, user, connect_timeout, .. } = &self.target;
        format!("host={host} port={port} dbname={database} user={user} connect_timeout={}", connect_timeout.as_secs())
    }

    /// Formats the database and server names for messages, for example `fdb on A`.
    pub fn label(&self) -> String {
        format!("{} on {}", self.database, self.name)
    }
}

impl std::fmt::Display for SlonyNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.label())
    }
}
