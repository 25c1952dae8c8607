//! The `pg.logical.state` action, which reads the replication status of one database that uses logical replication.
//!
//! The subscriber is reported as a standby, and any other database as a primary. Both accept writes, so the role does
//! not show which one applications use. The action reads only catalogs and statistics views.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_encoding::truncate_list;
use baton_model::{
    action::pg::PgLogicalStateParams,
    digest::Digest,
    outcome::{DryRunObservation, Fault},
    replication::{ReplicationRole, ReplicationStatus, STATUS_KEY, TABLE_PREFIX},
};
use serde_json::json;

use crate::{
    PostgreSql, large_objects,
    postgres::{PgError, PgSession},
    sql::target,
    table_definitions,
};

mod columns;
mod publisher;
mod subscriber;

/// The key under which a replication status stores the WAL position in its `positions` map. It is a constant because
/// publisher and subscriber must use the same key, and their database names may differ.
const STREAM: &str = "wal";
/// Maximum size of the list of replicated objects. It keeps a replication status sample below its 16 KiB limit.
const OBJECTS_BYTES_MAX: usize = 8 * 1024;
const LISTED_MAX: usize = 12;
/// Maximum number of tables that are listed as recently published, or as recently copied.
const NEWEST_TABLES_MAX: usize = 20;

#[async_trait]
impl HostAction<PostgreSql> for PgLogicalStateParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let status = read_status(self, context).await?;
        Ok(DryRunObservation::InPlace { note: summarize(&status) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let status = read_status(self, context).await?;
        Ok(ActionSuccess::unchanged(summarize(&status), json!({ STATUS_KEY: status })))
    }
}

async fn read_status(params: &PgLogicalStateParams, context: &ActionContext) -> Result<ReplicationStatus, Fault> {
    let target = target(&params.connection, context).await?;
    let session = match PgSession::open(&target, context.limits()).await {
        Ok(session) => session,
        Err(PgError::Connect { refused: true, .. }) => {
            let reason = format!("PostgreSQL is not listening on {}:{}. Start it first", target.host, target.port);
            return Ok(ReplicationStatus { role: ReplicationRole::Down, reason, ..ReplicationStatus::default() });
        }
        Err(error) => return Err(error.into()),
    };
    if !session.is_version_at_least(100_000) {
        let message = format!("cannot read logical replication of {target}: the server is older than PostgreSQL 10");
        return Err(Fault::new(btn::PG_TOO_OLD_FOR_LOGICAL, message, "Check the host and port of the connection."));
    }

    let status = match subscriber::read_status(&session, params, context).await? {
        Some(status) => status,
        None => publisher::read_status(&session, params).await?,
    };
    let columns = columns::read(&session, &status.objects).await?;
    let definitions = table_definitions::read(&session, TABLE_PREFIX, &status.objects, &params.ignore_tables).await?;
    let mut status = limit_size(ReplicationStatus { columns, definitions: Some(definitions), ..status });

    if !params.ignore_tables.iter().any(|table| table == large_objects::CATALOG) {
        status.objects.extend(large_objects::describe(&session).await?);
    }
    Ok(status)
}

fn limit_size(status: ReplicationStatus) -> ReplicationStatus {
    ReplicationStatus {
        objects: list_or_digest(status.objects),
        definitions: table_definitions::combine(status.definitions.as_ref()),
        not_replicated: truncate_list(status.not_replicated, LISTED_MAX),
        warnings: truncate_list(status.warnings, LISTED_MAX),
        ..status
    }
}

/// Returns the object names, or a digest of all of them if the list is too long. Truncating the list could hide a
/// missing table.
fn list_or_digest(objects: BTreeSet<String>) -> BTreeSet<String> {
    if json!(objects).to_string().len() <= OBJECTS_BYTES_MAX {
        return objects;
    }
    BTreeSet::from([format!("the set of {} tables with digest {}", objects.len(), Digest::of(&objects).short())])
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
