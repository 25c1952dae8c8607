//! `slony.columns`: compares the columns of two nodes, because Slony does not replicate DDL.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyColumnsParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::{
    canary,
    coverage::{abbreviate, describe_stale_tables},
    node::SlonyNode,
    node_pairs,
    state::{ReplicableRelation, SET_ID, read_node_status, read_relations, read_set_members},
};
use crate::{PostgreSql, postgres::PgSession};

#[async_trait]
impl HostAction<PostgreSql> for SlonyColumnsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: check_databases(self, context).await? })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(ActionSuccess::unchanged(check_databases(self, context).await?, Value::Null))
    }
}

async fn check_databases(params: &SlonyColumnsParams, context: &ActionContext) -> Result<String, Fault> {
    let SlonyColumnsParams { origin, subscriber, databases, cluster, .. } = params;
    for (node, other) in node_pairs(origin, subscriber, databases, cluster, context).await? {
        check_can_subscribe(&node, &node.open(context).await?, &other, &other.open(context).await?).await?;
    }
    Ok(format!("{} has every column of {}", subscriber.name, origin.name))
}

/// Checks that the subscriber can copy a set of all the origin's tables and sequences, and has no others. Without this,
/// a rejoin would fail only after it has stopped the subscriber's services and replaced its data.
async fn check_can_subscribe(
    origin: &SlonyNode,
    session: &PgSession,
    other: &SlonyNode,
    other_session: &PgSession,
) -> Result<(), Fault> {
    let mut in_set = Vec::new();
    if let Some(view) = read_node_status(session, origin).await? {
        if let Some(set) = view.sets.iter().find(|set| set.id != SET_ID) {
            let message = format!("{origin} has replication set {}, but only set {SET_ID} is subscribed again", set.id);
            return Err(Fault::new(
                btn::SLONY_CHECK_FAILED,
                message,
                "Run slonik's MERGE SET or DROP SET, then retry.",
            ));
        }
        check_no_stale_tables(session, origin).await?;
        in_set = read_set_members(session, origin, true).await?;
    }

    let ours = read_relations(session, origin).await?;
    let keyed = ours.iter().filter(|table| table.key_index.is_some()).map(|table| table.name.clone());
    let tables = keyed.chain(in_set.iter().cloned()).collect();
    check_tables_match(tables, origin, session, other, other_session).await?;

    let theirs = read_relations(other_session, other).await?;
    let differences = describe_differences(&ours, &theirs, &in_set);
    if differences.is_empty() {
        return Ok(());
    }
    let message = format!("Slony subscriber {other} differs from {origin}: {}", abbreviate(&differences));
    Err(Fault::new(btn::SUBSCRIBER_LACKS_TABLE, message, "Update the subscriber's schema to match the origin."))
}

/// Compares the sequences, the tables, and the keys of the tables that are not `in_set` yet.
fn describe_differences(
    origin: &[ReplicableRelation],
    subscriber: &[ReplicableRelation],
    in_set: &[String],
) -> Vec<String> {
    let mut differences = Vec::new();
    for ours in origin.iter().filter(|ours| ours.name != canary::TABLE && !in_set.contains(&ours.name)) {
        let theirs = subscriber.iter().find(|theirs| theirs.name == ours.name);
        if !ours.is_table && theirs.is_none() {
            differences.push(format!("it lacks sequence {}", ours.name));
        }
        // Slony finds the subscriber's key by the name that it has on the origin.
        if let Some(index) = &ours.key_index
            && theirs.is_some_and(|theirs| theirs.key_index != ours.key_index)
        {
            differences.push(format!("the key of {} is not index {index}", ours.name));
        }
    }

    // `slony.verify` requires these to be in the set.
    let required = subscriber.iter().filter(|theirs| !theirs.is_table || theirs.has_primary_key);
    for theirs in required.filter(|theirs| theirs.name != canary::TABLE) {
        match origin.iter().find(|ours| ours.name == theirs.name) {
            None => differences.push(format!("only the subscriber has {}", theirs.name)),
            Some(ours) if ours.is_table && ours.key_index.is_none() && !in_set.contains(&ours.name) => {
                differences.push(format!("only the subscriber has a primary key on {}", theirs.name));
            }
            Some(_) => {}
        }
    }
    differences
}

async fn check_no_stale_tables(session: &PgSession, origin: &SlonyNode) -> Result<(), Fault> {
    match describe_stale_tables(session, origin).await? {
        Some(message) => Err(Fault::new(btn::SLONY_CHECK_FAILED, message, "Repair the replication set, then retry.")),
        None => Ok(()),
    }
}

/// Checks that the subscriber has every column of the replicated tables, with its type. If a column is missing, Slony's copy keeps
/// failing and reports that only in the slon log. The same is true if the origin's set lists a dropped table.
pub(super) async fn check_columns_match(
    origin: &SlonyNode,
    session: &PgSession,
    other: &SlonyNode,
    other_session: &PgSession,
) -> Result<(), Fault> {
    check_no_stale_tables(session, origin).await?;
    let tables = read_set_members(session, origin, true).await?;
    check_tables_match(tables, origin, session, other, other_session).await
}

async fn check_tables_match(
    mut tables: Vec<String>,
    origin: &SlonyNode,
    session: &PgSession,
    other: &SlonyNode,
    other_session: &PgSession,
) -> Result<(), Fault> {
    let columns = async |node: &SlonyNode, session: &PgSession| -> Result<Vec<String>, Fault> {
        let sql = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname) || '.' || quote_ident(a.attname)
                          || ' ' || format_type(a.atttypid, a.atttypmod)
                     FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
                    WHERE a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r' AND n.nspname !~ '^(pg_|information_schema$)'
                      AND n.nspname <> $1";
        let rows = session.rows(sql, &[&node.schema()]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    };
    // `slony.join` creates it.
    tables.retain(|table| table != canary::TABLE);

    let present: BTreeSet<String> = columns(other, other_session).await?.into_iter().collect();
    let in_set = |column: &&String| {
        tables.iter().any(|table| column.strip_prefix(table.as_str()).is_some_and(|rest| rest.starts_with('.')))
    };
    let needed = columns(origin, session).await?;
    let missing: Vec<&String> = needed.iter().filter(in_set).filter(|column| !present.contains(*column)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.iter().take(10).map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
    let message = format!("Slony subscriber {other} is missing {} columns that {origin} has: {list}", missing.len());
    Err(Fault::new(
        btn::SUBSCRIBER_LACKS_TABLE,
        message,
        "Update the subscriber's schema to match the origin. Otherwise slon cannot apply the rows.",
    ))
}
