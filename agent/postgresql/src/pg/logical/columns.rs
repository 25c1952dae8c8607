//! Summarizes the columns of the replicated tables. Logical replication does not carry DDL, and the apply worker notices
//! a missing column only when a row of that table changes.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::digest::Digest;

use crate::{
    postgres::{PgError, PgSession},
    table_definitions::limit_digests,
};

/// With the list of objects, this keeps a sample below its 16 KiB limit.
const BYTES_MAX: usize = 4 * 1024;

const COLUMNS: &str = "
SELECT format('table %I.%I', nspname, relname),
       array_agg(format('%I %s', attname, format_type(atttypid, atttypmod)))
  FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
 WHERE relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped AND nspname !~ '^(pg_|information_schema$)'
 GROUP BY nspname, relname";

/// Returns one entry for each table in `objects`, or a single entry for all of them if there are too many.
pub(super) async fn read(session: &PgSession, objects: &BTreeSet<String>) -> Result<BTreeMap<String, String>, PgError> {
    let mut tables = BTreeMap::new();
    for row in session.rows(COLUMNS, &[]).await? {
        let table: String = row.get(0);
        if objects.contains(&table) {
            let columns = BTreeSet::from_iter(row.get::<_, Vec<String>>(1));
            tables.insert(table, Digest::of(&columns).short().to_owned());
        }
    }
    Ok(limit_digests(tables, BYTES_MAX))
}
