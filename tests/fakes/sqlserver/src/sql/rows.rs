//! A result set with named, typed columns, as produced by views, tables and queries.

use crate::interface::{ResultSetColumn, SqlType, SqlValue};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SqlResultSet {
    pub columns: Vec<ResultSetColumn>,
    pub rows: Vec<Vec<SqlValue>>,
}

impl SqlResultSet {
    /// Creates an empty result set with these columns.
    pub fn of(columns: &[(&str, SqlType)]) -> SqlResultSet {
        let columns = columns
            .iter()
            .map(|(name, kind)| ResultSetColumn { name: (*name).to_owned(), kind: *kind, nullable: true })
            .collect();
        SqlResultSet { columns, rows: Vec::new() }
    }

    pub fn push(&mut self, row: Vec<SqlValue>) {
        assert_eq!(row.len(), self.columns.len(), "a row of {:?}", self.columns.first());
        self.rows.push(row);
    }
}

/// Builds a SQL text value.
pub fn text(text: impl Into<String>) -> SqlValue {
    SqlValue::Text(text.into())
}

pub fn nullable<T>(value: Option<T>, make: impl Fn(T) -> SqlValue) -> SqlValue {
    value.map_or(SqlValue::Null, make)
}

/// Builds a `datetime` value from Unix milliseconds. Returns NULL for 0, which means "never".
pub fn datetime_or_null(ms: i64) -> SqlValue {
    if ms == 0 { SqlValue::Null } else { SqlValue::DateTime(ms) }
}
