//! Compares a database with its Slony replication set. Finds tables and sequences that are missing from the set, and
//! set members that are missing from the database.
//!
//! Slony does not replicate DDL. A table created by an application upgrade is therefore in no replication set, and
//! Slony does not report that.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::outcome::Fault;

use super::{
    node::SlonyNode,
    state::{ReplicableRelation, SET_ID, SlonyNodeStatus, read_relations, read_set_members},
};
use crate::postgres::PgSession;

/// With more tables than this, a suggested statement repairs all tables instead of listing their ids.
const REPAIRED_IDS_MAX: usize = 20;

/// The differences between the catalog and the replication set on one node. All names are schema-qualified and quoted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReplicationSetCoverage {
    /// Tables and sequences whose changes are not replicated. Either they are not in the replication set, or their
    /// Slony log trigger is missing or disabled on the origin.
    pub not_replicated: Vec<ReplicableRelation>,
    /// Tables whose log trigger identifies rows by a former key, so that a change may reach other rows on a subscriber.
    /// Each name is followed by the remedy.
    changed_keys: Vec<String>,
    /// Empty tables without a primary key. They are not replicated, but a switchover loses nothing because they have
    /// no rows.
    pub empty_keyless: Vec<String>,
    /// Members of the replication set that are missing from the database.
    pub missing: Vec<String>,
    /// Tables of the set that accept writes although the node is a subscriber.
    pub writable: Vec<String>,
}

impl ReplicationSetCoverage {
    /// Compares a node's catalog with its replication set. The result is meaningful only on an origin or an active
    /// subscriber, because other nodes do not know the members of the set.
    pub async fn read(session: &PgSession, node: &SlonyNode, view: &SlonyNodeStatus) -> Result<Self, Fault> {
        let mut unseen: BTreeSet<String> = read_set_members(session, node, true).await?.into_iter().collect();
        unseen.extend(read_set_members(session, node, false).await?);
        let trigger = if view.is_origin() { "logtrigger" } else { "denyaccess" };
        let with_trigger = tables_with_trigger(session, node, trigger).await?;
        let mut coverage = Self { changed_keys: describe_changed_keys(session, node).await?, ..Self::default() };
        for relation in read_relations(session, node).await? {
            let in_set = unseen.remove(&relation.name);
            if in_set && (!relation.is_table || with_trigger.contains(&relation.name)) {
                continue;
            }
            if in_set && !view.is_origin() {
                coverage.writable.push(relation.name);
            } else if relation.is_table && !relation.has_primary_key && is_empty(session, &relation.name).await? {
                coverage.empty_keyless.push(relation.name);
            } else {
                coverage.not_replicated.push(relation);
            }
        }
        coverage.missing = unseen.into_iter().collect();
        Ok(coverage)
    }

    /// Describes each table or sequence that is not replicated, for example as `table fdb.public.audit`.
    pub fn describe_not_replicated(&self, database: &str) -> impl Iterator<Item = String> {
        let outside = self.not_replicated.iter().map(move |relation| {
            let name = &relation.name;
            match (relation.is_table, &relation.key_index) {
                (false, _) => format!("sequence {database}.{name}"),
                (true, Some(_)) => format!("table {database}.{name}"),
                (true, None) => format!("table {database}.{name} (give it a primary key first)"),
            }
        });
        outside.chain(self.changed_keys.iter().map(move |table| format!("table {database}.{table}")))
    }
}

/// The trigger's third argument has a letter for each column, `k` for those of the key. DDL does not update it.
async fn describe_changed_keys(session: &PgSession, node: &SlonyNode) -> Result<Vec<String>, Fault> {
    let schema = node.schema();
    let sql = format!(
        "SELECT quote_ident(tab_nspname) || '.' || quote_ident(tab_relname) FROM {schema}.sl_table
           JOIN pg_trigger ON tgrelid = tab_reloid AND tgname::text = $1::text || '_logtrigger'
           JOIN pg_index ON indexrelid = (SELECT x.oid FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid
                                           WHERE i.indrelid = tab_reloid AND (x.relname = tab_idxname OR i.indisprimary)
                                           ORDER BY x.relname = tab_idxname DESC LIMIT 1)
          WHERE tab_set = {SET_ID} AND rtrim(split_part(encode(tgargs, 'escape'), chr(92) || '000', 3), 'v') <> rtrim(
                array_to_string(ARRAY(SELECT CASE WHEN attnum = ANY (indkey) THEN 'k' ELSE 'v' END FROM pg_attribute
                                       WHERE attrelid = tab_reloid AND attnum > 0 AND NOT attisdropped ORDER BY attnum), ''), 'v')
          ORDER BY 1"
    );
    let remedy =
        format!("its key has changed: run SELECT {schema}.repair_log_triggers(false) on both nodes, then rejoin");
    let rows = session.rows(&sql, &[&schema]).await?;
    Ok(rows.iter().map(|row| format!("{} ({remedy})", row.get::<_, String>(0))).collect())
}

/// Describes the unlogged tables. They stay out of the set, because a crash would empty them on one node only.
pub(super) async fn describe_unlogged_tables(session: &PgSession, node: &SlonyNode) -> Result<Option<String>, Fault> {
    let sql = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname)
                 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE c.relkind = 'r' AND c.relpersistence = 'u' ORDER BY 1";
    let names: Vec<String> = session.rows(sql, &[]).await?.iter().map(|row| row.get(0)).collect();
    Ok((!names.is_empty()).then(|| {
        format!(
            "{} has unlogged tables, whose rows a failover loses: {}. To keep them, run ALTER TABLE … SET \
             LOGGED on both nodes, then rejoin",
            node.database,
            abbreviate(&names)
        )
    }))
}

/// Describes the tables that `sl_table` lists under a name or OID that they no longer have, and the remedy. A running
/// slon ignores them, but `slon_node_health_check` stops it at its next start. SET DROP TABLE fails for such a table.
pub(super) async fn describe_stale_tables(session: &PgSession, node: &SlonyNode) -> Result<Option<String>, Fault> {
    let schema = node.schema();
    let sql = format!(
        "SELECT tab_id::text, quote_ident(tab_nspname) || '.' || quote_ident(tab_relname) FROM {schema}.sl_table
          WHERE NOT EXISTS (SELECT 1 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                             WHERE c.oid = tab_reloid AND c.relname = tab_relname AND n.nspname = tab_nspname)
          ORDER BY tab_id LIMIT 50"
    );
    let rows = session.rows(&sql, &[]).await?;
    if rows.is_empty() {
        return Ok(None);
    }

    let ids: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    let names: Vec<String> = rows.iter().map(|row| row.get(1)).collect();
    Ok(Some(format!(
        "slon cannot restart for {node}: sl_table does not match {}. After a rename or a restore, run slonik's REPAIR \
         CONFIG. After DROP TABLE, run this on both nodes: DELETE FROM {schema}.sl_table WHERE tab_id IN ({})",
        abbreviate(&names),
        ids.join(", ")
    )))
}

/// Describes the tables of an origin that reject writes as if it were a subscriber, and the remedy. ENABLE TRIGGER ALL
/// causes this, with which bulk loads and `pg_restore --disable-triggers` end.
pub(super) async fn describe_read_only_tables(session: &PgSession, node: &SlonyNode) -> Result<Option<String>, Fault> {
    let schema = node.schema();
    let sql = format!(
        "SELECT tab_id::text, quote_ident(tab_nspname) || '.' || quote_ident(tab_relname) FROM {schema}.sl_table
          WHERE tab_set = {SET_ID} AND EXISTS (SELECT 1 FROM pg_trigger WHERE tgrelid = tab_reloid AND tgenabled IN ('O', 'A')
                                                  AND tgname::text IN ($1::text || '_denyaccess', $1::text || '_truncatedeny'))
          ORDER BY tab_id"
    );
    let rows = session.rows(&sql, &[&schema]).await?;
    if rows.is_empty() {
        return Ok(None);
    }

    let ids: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    let names: Vec<String> = rows.iter().map(|row| row.get(1)).collect();
    let only =
        if ids.len() <= REPAIRED_IDS_MAX { format!(" WHERE tab_id IN ({})", ids.join(", ")) } else { String::new() };
    Ok(Some(format!(
        "Slony's subscriber triggers reject writes to {} in {}. Run this there as a superuser: SELECT \
         {schema}.alterTableConfigureTriggers(tab_id) FROM {schema}.sl_table{only}",
        abbreviate(&names),
        node.database
    )))
}

async fn tables_with_trigger(session: &PgSession, node: &SlonyNode, kind: &str) -> Result<BTreeSet<String>, Fault> {
    let sql = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname)
                 FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE t.tgname = $1::text::name AND t.tgenabled IN ('O', 'A')";
    let rows = session.rows(sql, &[&format!("{}_{kind}", node.schema())]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

async fn is_empty(session: &PgSession, table: &str) -> Result<bool, Fault> {
    let sql = format!("SELECT NOT EXISTS (SELECT 1 FROM ONLY {table})");
    Ok(session.row(&sql, &[]).await?.get(0))
}

/// Formats the first few names, followed by the number of names omitted.
pub(super) fn abbreviate(names: &[String]) -> String {
    join_truncated(names, 5)
}
