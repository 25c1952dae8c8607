//! `pg.logical.state`: the replication status of one database that takes part in logical replication.
//!
//! A database that has the subscription is a standby, and any other is a primary. Both accept writes, so this role says
//! nothing about which side an application uses. Only catalogs and statistics views are read.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_model::{
    action::pg::LogicalState,
    digest::Digest,
    outcome::{Fault, Observation},
    replication::{ReplicationRole, ReplicationStatus, STATUS_KEY},
};
use serde_json::json;

use crate::{
    action::{
        Context, Effect, Failure, Perform,
        sql::{fault, limits, target},
    },
    host::postgres::{Error, Session},
};

mod publisher;
mod subscriber;

/// The key in `positions`. Publisher and subscriber must agree on it, and their database names may differ.
const STREAM: &str = "wal";
/// Limits that keep the result below the 16 KiB of a sample.
const OBJECTS_BYTES_MAX: usize = 8 * 1024;
const LISTED_MAX: usize = 12;

#[async_trait]
impl Perform for LogicalState {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let status = read_status(self, context).await?;
        Ok(Observation::InPlace { note: summarize(&status) })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let status = read_status(self, context).await?;
        Ok(Effect { summary: summarize(&status), data: json!({ STATUS_KEY: status }), changed: Some(false) })
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

async fn read_status(params: &LogicalState, context: &Context) -> Result<ReplicationStatus, Fault> {
    let target = target(&params.connection, context).await?;
    let session = match Session::open(&target, &limits(context)).await {
        Ok(session) => session,
        Err(Error::Connect { refused: true, .. }) => {
            let reason = format!("PostgreSQL is not listening on {}:{}. Start it first", target.host, target.port);
            return Ok(ReplicationStatus { role: ReplicationRole::Down, reason, ..ReplicationStatus::default() });
        }
        Err(error) => return Err(fault(&error)),
    };
    if !session.is_since(100_000) {
        let message = format!("cannot read logical replication of {target}: the server is older than PostgreSQL 10");
        return Err(Fault::new("BTN-0853", message, "Check the host and port of the connection."));
    }
    let status = match subscriber::read_status(&session, params, context).await {
        Ok(Some(status)) => Ok(status),
        Ok(None) => publisher::read_status(&session, params).await,
        Err(error) => Err(error),
    };
    status.map(limit_size).map_err(|error| fault(&error))
}

fn limit_size(status: ReplicationStatus) -> ReplicationStatus {
    ReplicationStatus {
        objects: list_or_digest(status.objects),
        not_replicated: truncate_list(status.not_replicated),
        warnings: truncate_list(status.warnings),
        ..status
    }
}

/// A truncated list would hide a missing table, so a long one is replaced by a digest of all its names.
fn list_or_digest(objects: BTreeSet<String>) -> BTreeSet<String> {
    if json!(objects).to_string().len() <= OBJECTS_BYTES_MAX {
        return objects;
    }
    BTreeSet::from([format!("the set of {} tables with digest {}", objects.len(), Digest::of(&objects).short())])
}

fn truncate_list(mut list: Vec<String>) -> Vec<String> {
    if list.len() > LISTED_MAX {
        let omitted = list.split_off(LISTED_MAX).len();
        list.push(format!("{omitted} more"));
    }
    list
}

fn summarize(status: &ReplicationStatus) -> String {
    let mut parts = vec![match status.role {
        ReplicationRole::Standby => format!("standby, {}", status.state.as_str()),
        role => role.as_str().to_owned(),
    }];
    if !status.reason.is_empty() {
        parts.push(status.reason.clone());
    }
    if !status.not_replicated.is_empty() {
        parts.push(format!("not replicated: {}", status.not_replicated.join(", ")));
    }
    parts.join("; ")
}
