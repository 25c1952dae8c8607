//! A side's repository: a real PostgreSQL server with the jobs. It runs on both sides all the time, and the secondary
//! one subscribes to the primary one.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::horizon::Endpoint;

pub const DATABASE: &str = "datamover";
pub const USER: &str = "datamover";
/// The role with which the secondary repository logs in at the primary one.
pub const REPLICATOR: &str = "replicator";
pub const PUBLICATION: &str = "datamover_pub";
/// The subscription, and its slot.
pub const SUBSCRIPTION: &str = "datamover_sub";

/// A repository's address and password, as data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub address: SocketAddr,
    pub password: String,
}

impl std::fmt::Debug for Repository {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{USER}@{}/{DATABASE}", self.address)
    }
}

/// A job as a repository stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub payload: String,
    pub host: String,
    pub epoch: i64,
    pub at_ns: i64,
}

impl Repository {
    /// The connection that Data Mover uses.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint {
            address: self.address,
            database: DATABASE.to_owned(),
            user: USER.to_owned(),
            password: self.password.clone(),
        }
    }

    /// The connection of the server's superuser.
    pub fn administrator(&self, password: &str) -> Endpoint {
        Endpoint { user: "postgres".to_owned(), password: password.to_owned(), ..self.endpoint() }
    }

    /// Creates roles, database and tables on an empty server.
    pub async fn create(&self, superuser: &str) -> Result<()> {
        let server = Endpoint { database: "postgres".to_owned(), ..self.administrator(superuser) };
        for role in [format!("{USER} login"), format!("{REPLICATOR} login replication")] {
            server.run("make a role", &format!("create role {role} password '{}'", self.password)).await?;
        }
        server.run("make the database", &format!("create database {DATABASE} owner {USER}")).await?;
        let tables = "create table job(number bigint primary key, payload text not null, host text not null, epoch bigint not null, at_ns bigint not null);
                      create table setting(name text primary key, value text not null);
                      create table event(id serial primary key, note text not null);
                      insert into setting values ('version', '20.01'), ('owner', 'the lab')";
        Ok(self.endpoint().run("make the tables", tables).await?)
    }

    /// Replicates everything that `from` takes from now on. Both must be empty.
    pub async fn subscribe_to(&self, from: &Self, superuser: &str) -> Result<()> {
        let publish = format!("create publication {PUBLICATION} for table job, setting, event");
        from.administrator(superuser).run("publish", &publish).await?;
        let (host, port) = (from.address.ip(), from.address.port());
        let source = format!("host={host} port={port} dbname={DATABASE} user={REPLICATOR} password={}", from.password);
        let subscribe = format!(
            "create subscription {SUBSCRIPTION} connection '{source}' publication {PUBLICATION} with (copy_data = false)"
        );
        Ok(self.administrator(superuser).run("subscribe", &subscribe).await?)
    }

    /// Inserts a row whose key comes from a sequence, and returns the key. Logical replication does not carry sequences.
    pub async fn add_event(&self, note: &str) -> Result<i32> {
        let client = self.endpoint().connect().await?;
        let row = client.query_one("insert into event(note) values ($1) returning id", &[&note]).await;
        Ok(row.with_context(|| format!("insert an event into {self:?}"))?.get(0))
    }

    /// Every job, by number.
    pub async fn jobs(&self) -> Result<BTreeMap<i64, Job>> {
        let client = self.endpoint().connect().await?;
        let rows = client.query("select number, payload, host, epoch, at_ns from job", &[]).await;
        let rows = rows.with_context(|| format!("read the jobs of {self:?}"))?;
        let job = |row: &tokio_postgres::Row| {
            let job = Job { payload: row.get(1), host: row.get(2), epoch: row.get(3), at_ns: row.get(4) };
            (row.get(0), job)
        };
        Ok(rows.iter().map(job).collect())
    }
}
