//! Summarizes the parts of a PostgreSQL table's definition that replication does not need, but clients do: column
//! defaults, `NOT NULL` and partitions. Neither logical replication nor Slony carries them, or fails without them.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{digest::Digest, replication::TableDefinitions};
use serde_json::json;

use crate::postgres::{PgError, PgSession};

/// With the other lists of a replication status, this keeps a sample below its 16 KiB limit.
const BYTES_MAX: usize = 2 * 1024;

/// The text of an expression depends on these settings, which may differ between the servers.
const BEGIN: &str = "
BEGIN; SET LOCAL search_path = pg_catalog; SET LOCAL timezone = 'UTC'; SET LOCAL datestyle = 'ISO';
SET LOCAL intervalstyle = 'postgres'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = 'hex';
SET LOCAL lc_monetary = 'C'; SET LOCAL standard_conforming_strings = on";

/// Lists each table with its columns and its child tables. `{default}` is a placeholder.
const TABLES: &str = "
SELECT format('%I.%I', nspname, relname),
       ARRAY(SELECT format('%I %s %s', attname, attnotnull, {default})
               FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
              WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND (attnotnull OR atthasdef)),
       ARRAY(SELECT format('%I.%I', s.nspname, child.relname)
               FROM pg_inherits JOIN pg_class child ON child.oid = inhrelid JOIN pg_namespace s ON s.oid = child.relnamespace
              WHERE inhparent = c.oid AND child.relpersistence = 'p')
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
 WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$)'";

/// Returns a digest of each `replicated` table, and of the parent of each. The names in `replicated` and in the result
/// start with `prefix`, and those in `ignored` do not.
pub(super) async fn read(
    session: &PgSession,
    prefix: &str,
    replicated: &BTreeSet<String>,
    ignored: &[String],
) -> Result<TableDefinitions, PgError> {
    // With a table's OID, `pg_get_expr` would wait for the table's lock. Only a generated column needs the OID.
    let default = if session.is_version_at_least(120_000) {
        "CASE WHEN attgenerated = '' THEN concat(attidentity, pg_get_expr(adbin, 0)) ELSE 'generated' END"
    } else if session.is_version_at_least(100_000) {
        "concat(attidentity, pg_get_expr(adbin, 0))"
    } else {
        "pg_get_expr(adbin, 0)"
    };
    session.batch(BEGIN).await?;
    let major_version: i32 = session.row("SELECT current_setting('server_version_num')::int / 100", &[]).await?.get(0);
    let rows = session.rows(&TABLES.replace("{default}", default), &[]).await?;
    session.batch("COMMIT").await?;

    let label = |name: String| (!ignored.contains(&name)).then(|| format!("{prefix}{name}"));
    let mut digests = BTreeMap::new();
    for row in rows {
        let Some(table) = label(row.get(0)) else { continue };
        let children: BTreeSet<String> = row.get::<_, Vec<String>>(2).into_iter().filter_map(label).collect();
        if replicated.contains(&table) || !replicated.is_disjoint(&children) {
            let columns = BTreeSet::from_iter(row.get::<_, Vec<String>>(1));
            digests.insert(table, Digest::of(&(columns, children)).short().to_owned());
        }
    }
    Ok(TableDefinitions { major_version, digests })
}

/// Joins the definitions of a server's databases. Replaces the digests with a single one if there are too many.
pub(super) fn combine<'a>(databases: impl IntoIterator<Item = &'a TableDefinitions>) -> Option<TableDefinitions> {
    let mut databases = databases.into_iter();
    let mut combined = databases.next()?.clone();
    combined.digests.extend(databases.flat_map(|database| database.digests.clone()));
    combined.digests = limit_digests(combined.digests, BYTES_MAX);
    Some(combined)
}

/// Returns the digest of each table, or a single one for all of them if they would exceed `bytes_max`.
pub(super) fn limit_digests(tables: BTreeMap<String, String>, bytes_max: usize) -> BTreeMap<String, String> {
    if json!(tables).to_string().len() <= bytes_max {
        return tables;
    }
    BTreeMap::from([("a replicated table".to_owned(), Digest::of(&tables).short().to_owned())])
}
