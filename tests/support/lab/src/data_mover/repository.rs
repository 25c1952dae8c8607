//! The Data Mover repository: a real PostgreSQL server that stores the jobs. The primary and the secondary server each
//! have a repository that always runs. The secondary repository subscribes to the primary one through logical
//! replication.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::horizon::PostgresEndpoint;

pub const DATABASE: &str = "datamover";
pub const USER: &str = "datamover";
/// The role that the secondary repository uses to connect to the primary.
pub const REPLICATOR: &str = "replicator";
pub const PUBLICATION: &str = "datamover_pub";
/// The name of the subscription and of its replication slot.
pub const SUBSCRIPTION: &str = "datamover_sub";

/// The address and password of a repository.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataMoverRepository {
    pub address: SocketAddr,
    pub password: String,
}

impl std::fmt::Debug for DataMoverRepository {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{USER}@{}/{DATABASE}", self.address)
    }
}

/// A row of the repository's `job` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryJobRow {
    pub payload: String,
    pub host: String,
    pub epoch: i64,
    pub at_ns: i64,
}

impl DataMoverRepository {
    /// Returns the connection settings that Data Mover uses.
    pub fn endpoint(&self) -> PostgresEndpoint {
        PostgresEndpoint {
            address: self.address,
            database: DATABASE.to_owned(),
            user: USER.to_owned(),
            password: self.password.clone(),
        }
    }

    /// Returns the connection settings of the superuser.
    pub fn superuser_endpoint(&self, password: &str) -> PostgresEndpoint {
        PostgresEndpoint { user: "postgres".to_owned(), password: password.to_owned(), ..self.endpoint() }
    }

    /// Creates roles, database and tables on an empty server.
    pub async fn create(&self, superuser: &str) -> Result<()> {
        let server = PostgresEndpoint { database: "postgres".to_owned(), ..self.superuser_endpoint(superuser) };
        for role in [format!("{USER} login"), format!("{REPLICATOR} login replication")] {
            server.run("create a role", &format!("create role {role} password '{}'", self.password)).await?;
        }
        server.run("create the database", &format!("create database {DATABASE} owner {USER}")).await?;
        let tables = "create table job(number bigint primary key, payload text not null, host text not null, epoch bigint not null, at_ns bigint not null);
                      create table setting(name text primary key, value text not null);
                      create table event(id serial primary key, note text not null);
                      insert into setting values ('version', '20.01'), ('owner', 'the lab')";
        Ok(self.endpoint().run("create the tables", tables).await?)
    }

    /// Subscribes to all future changes in `from`. Both repositories must be empty.
    pub async fn subscribe_to(&self, from: &Self, superuser: &str) -> Result<()> {
        let publish = format!("create publication {PUBLICATION} for table job, setting, event");
        from.superuser_endpoint(superuser).run("publish", &publish).await?;
        let (host, port) = (from.address.ip(), from.address.port());
        let source = format!("host={host} port={port} dbname={DATABASE} user={REPLICATOR} password={}", from.password);
        let subscribe = format!(
            "create subscription {SUBSCRIPTION} connection '{source}' publication {PUBLICATION} with (copy_data = false)"
        );
        Ok(self.superuser_endpoint(superuser).run("subscribe", &subscribe).await?)
    }

    /// Inserts a row whose key comes from a sequence, and returns the key. Logical replication does not carry sequences.
    pub async fn add_event(&self, note: &str) -> Result<i32> {
        let client = self.endpoint().connect().await?;
        let row = client.query_one("insert into event(note) values ($1) returning id", &[&note]).await;
        Ok(row.with_context(|| format!("cannot insert an event into {self:?}"))?.get(0))
    }

    /// Returns all jobs by job number.
    pub async fn jobs(&self) -> Result<BTreeMap<i64, RepositoryJobRow>> {
        let client = self.endpoint().connect().await?;
        let rows = client.query("select number, payload, host, epoch, at_ns from job", &[]).await;
        let rows = rows.with_context(|| format!("cannot read the jobs of {self:?}"))?;
        let job = |row: &tokio_postgres::Row| {
            let job = RepositoryJobRow { payload: row.get(1), host: row.get(2), epoch: row.get(3), at_ns: row.get(4) };
            (row.get(0), job)
        };
        Ok(rows.iter().map(job).collect())
    }
}
