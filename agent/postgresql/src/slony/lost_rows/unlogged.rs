//! Adds rows that the Slony log does not cover, such as rows of unreplicated tables, to the lists of lost rows.
//!
//! There is no record of which of these rows the new origin has, so all of them are listed as possibly lost.

use std::{collections::BTreeMap, io};

use baton_model::outcome::Fault;

use super::{
    archive_fault,
    change::{SlonyLogEntry, csv_line},
    lists::LostRowsWriter,
};
use crate::{
    postgres::PgSession,
    slony::{node::SlonyNode, state::ReplicableRelation},
};

/// Maximum size of the rows listed per database. Attachments have a size limit, and a large table must not delay a
/// promotion or a rejoin.
const LISTED_BYTES_MAX: usize = 64 << 20;

const HEADING: &str = "-- Rows that Slony did not log, as they are now. The new origin may have some of them already.
-- Rows of tables without a primary key are comments, because nothing would reject a duplicate.
SET standard_conforming_strings = on;
BEGIN;
";

/// Counts of possibly lost rows that were read directly from their tables, because the Slony log does not cover them.
#[derive(Debug, Default)]
pub(super) struct RowsOutsideSlonyLog {
    /// The number of rows by table.
    pub tables: BTreeMap<String, u64>,
    /// The number of rows that were left out because the lists reached their size limit.
    pub omitted: u64,
    listed_bytes: usize,
}

impl RowsOutsideSlonyLog {
    pub fn total(&self) -> u64 {
        self.tables.values().sum()
    }

    /// Writes the rows of the tables in `relations` to the lists of lost rows. If `since` is set, only rows written by
    /// that transaction or a later one are included.
    pub async fn list(
        node: &SlonyNode,
        session: &PgSession,
        relations: &[ReplicableRelation],
        since: Option<i64>,
        writer: &mut LostRowsWriter,
    ) -> Result<Self, Fault> {
        let write_fault = |error: io::Error| archive_fault(node, &error);
        // Convert the 64-bit transaction id to the 32-bit `xid` that rows store, which is its lower half.
        let filter = since.map_or(String::new(), |txid| {
            format!("WHERE age(xmin) BETWEEN 0 AND age('{}'::xid)", txid & i64::from(u32::MAX))
        });
        let mut unlogged = Self::default();
        for table in relations.iter().filter(|relation| relation.is_table) {
            let source = format!("ONLY {} {filter}", table.name);
            let row = session.row(&format!("SELECT count(*) FROM {source}"), &[]).await?;
            let count = row.get::<_, i64>(0).unsigned_abs();
            if count == 0 {
                continue;
            }
            if unlogged.tables.is_empty() {
                writer.add(HEADING, "").await.map_err(write_fault)?;
            }
            unlogged.tables.insert(table.name.clone(), count);
            unlogged.list_table(node, session, table, (&source, count), writer).await?;
        }
        if !unlogged.tables.is_empty() {
            writer.add("COMMIT;\n", "").await.map_err(write_fault)?;
        }
        Ok(unlogged)
    }

    async fn list_table(
        &mut self,
        node: &SlonyNode,
        session: &PgSession,
        table: &ReplicableRelation,
        (source, count): (&str, u64),
        writer: &mut LostRowsWriter,
    ) -> Result<(), Fault> {
        let write_fault = |error: io::Error| archive_fault(node, &error);
        let sql = "SELECT n.nspname::text, c.relname::text,
                          ARRAY(SELECT quote_literal(attname::text) || ', ' || quote_ident(attname) || '::text' FROM pg_attribute
                                 WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
                     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = $1::text::regclass";
        let row = session.row(sql, &[&table.name]).await?;
        let (schema, name, pairs): (String, String, Vec<String>) = (row.get(0), row.get(1), row.get(2));
        let mut change = SlonyLogEntry::insert(schema, name);
        let mut listed = 0;
        if self.listed_bytes < LISTED_BYTES_MAX {
            let sql = format!("SELECT ARRAY[{}]::text[] FROM {source}", pairs.join(", "));
            let mut rows = session.stream(&sql, &[]).await?;
            while self.listed_bytes < LISTED_BYTES_MAX
                && let Some(row) = session.next(&mut rows).await?
            {
                change.arguments = row.get(0);
                let statement = change.sql().map_err(|reason| write_fault(io::Error::other(reason)))?;
                let statement = if table.key_index.is_some() { statement } else { comment(&statement) };
                writer.add(&statement, &change.unlogged_csv()).await.map_err(write_fault)?;
                self.listed_bytes += statement.len();
                listed += 1;
            }
        }
        if listed < count {
            self.omitted += count - listed;
            let note = format!("{} more rows of {} are not listed: the list is too large", count - listed, table.name);
            let csv = csv_line(["", "", &change.schema, &change.table, "incomplete", "", &note]);
            writer.add(&comment(&format!("INCOMPLETE: {note}")), &csv).await.map_err(write_fault)?;
        }
        Ok(())
    }
}

/// Formats text as an SQL comment. PostgreSQL also ends a comment at a carriage return.
fn comment(text: &str) -> String {
    format!("-- {}\n", text.trim_end().replace('\n', "\n-- ").replace('\r', "\r-- "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_comment_prefixes_every_line_of_multiline_text() {
        assert_eq!(comment("VALUES ('a\nb\rc');\n"), "-- VALUES ('a\n-- b\r-- c');\n");
    }
}
