//! Adds the rows that Slony's log does not cover to the lists of lost rows.
//!
//! Nothing records whether the new origin has these rows too, so all of them are listed.

use std::{collections::BTreeMap, io};

use baton_model::outcome::Fault;

use super::{
    change::{Change, csv_line},
    lists::Lists,
    unkept,
};
use crate::{
    action::{
        slony::{node::Node, state::Relation},
        sql::fault,
    },
    host::postgres::Session,
};

/// Per database. An attachment has a size limit, and a large table must not block a promotion or a rejoin.
const LISTED_BYTES_MAX: usize = 64 << 20;

const HEADING: &str = "-- Rows that Slony did not log, as they are now. The new origin may have some of them already.
-- Rows of tables without a primary key are comments, because nothing would reject a duplicate.
SET standard_conforming_strings = on;
BEGIN;
";

/// The rows that were found outside the log.
#[derive(Debug, Default)]
pub(super) struct Unlogged {
    /// The number of rows by table.
    pub tables: BTreeMap<String, u64>,
    /// How many of them did not fit into the lists.
    pub omitted: u64,
    listed_bytes: usize,
}

impl Unlogged {
    pub fn total(&self) -> u64 {
        self.tables.values().sum()
    }

    /// Lists the rows of the tables among `relations`: all rows, or those written from transaction `since` on.
    pub async fn list(
        node: &Node,
        session: &Session,
        relations: &[Relation],
        since: Option<i64>,
        lists: &mut Lists,
    ) -> Result<Self, Fault> {
        let broken = |error: io::Error| unkept(node, &error);
        // An xid is the lower half of a txid.
        let filter = since.map_or(String::new(), |txid| {
            format!("WHERE age(xmin) BETWEEN 0 AND age('{}'::xid)", txid & i64::from(u32::MAX))
        });
        let mut unlogged = Self::default();
        for table in relations.iter().filter(|relation| relation.is_table) {
            let source = format!("ONLY {} {filter}", table.name);
            let row =
                session.row(&format!("SELECT count(*) FROM {source}"), &[]).await.map_err(|error| fault(&error))?;
            let count = row.get::<_, i64>(0).unsigned_abs();
            if count == 0 {
                continue;
            }
            if unlogged.tables.is_empty() {
                lists.add(HEADING, "").await.map_err(broken)?;
            }
            unlogged.tables.insert(table.name.clone(), count);
            unlogged.list_table(node, session, table, (&source, count), lists).await?;
        }
        if !unlogged.tables.is_empty() {
            lists.add("COMMIT;\n", "").await.map_err(broken)?;
        }
        Ok(unlogged)
    }

    async fn list_table(
        &mut self,
        node: &Node,
        session: &Session,
        table: &Relation,
        (source, count): (&str, u64),
        lists: &mut Lists,
    ) -> Result<(), Fault> {
        let broken = |error: io::Error| unkept(node, &error);
        let sql = "SELECT n.nspname::text, c.relname::text,
                          ARRAY(SELECT quote_literal(attname::text) || ', ' || quote_ident(attname) || '::text' FROM pg_attribute
                                 WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
                     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = $1::text::regclass";
        let row = session.row(sql, &[&table.name]).await.map_err(|error| fault(&error))?;
        let (schema, name, pairs): (String, String, Vec<String>) = (row.get(0), row.get(1), row.get(2));
        let mut change = Change::insert(schema, name);
        let mut listed = 0;
        if self.listed_bytes < LISTED_BYTES_MAX {
            let sql = format!("SELECT ARRAY[{}]::text[] FROM {source}", pairs.join(", "));
            let mut rows = session.stream(&sql, &[]).await.map_err(|error| fault(&error))?;
            while self.listed_bytes < LISTED_BYTES_MAX
                && let Some(row) = session.next(&mut rows).await.map_err(|error| fault(&error))?
            {
                change.arguments = row.get(0);
                let statement = change.sql().map_err(|why| broken(io::Error::other(why)))?;
                let statement = if table.has_key { statement } else { comment(&statement) };
                lists.add(&statement, &change.unlogged_csv()).await.map_err(broken)?;
                self.listed_bytes += statement.len();
                listed += 1;
            }
        }
        if listed < count {
            self.omitted += count - listed;
            let note = format!("{} more rows of {} are not listed: the list is too large", count - listed, table.name);
            let csv = csv_line(["", "", &change.schema, &change.table, "incomplete", "", &note]);
            lists.add(&comment(&format!("INCOMPLETE: {note}")), &csv).await.map_err(broken)?;
        }
        Ok(())
    }
}

/// PostgreSQL ends a comment at a carriage return too.
fn comment(text: &str) -> String {
    format!("-- {}\n", text.trim_end().replace('\n', "\n-- ").replace('\r', "\r-- "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_in_values_stay_inside_the_comment() {
        assert_eq!(comment("VALUES ('a\nb\rc');\n"), "-- VALUES ('a\n-- b\r-- c');\n");
    }
}
