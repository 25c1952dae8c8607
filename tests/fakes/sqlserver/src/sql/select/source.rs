//! Evaluates the FROM clause: tables, views, subqueries and joins.

use super::super::evaluate::{QualifiedColumn, RowEvaluationScope};
use super::super::reader::SqlQueryContext;
use super::super::syntax::{FromClauseSource, SqlExpression, SqlJoinKind};
use super::super::view;
use super::{bind_columns, renamed};
use crate::interface::SqlValue;
use crate::world::SqlError;

/// The rows of a FROM source, with each column qualified by its table name.
pub(super) struct FromClauseRows {
    pub columns: Vec<QualifiedColumn>,
    pub rows: Vec<Vec<SqlValue>>,
}

/// The maximum number of rows that a join may produce. Exceeding it indicates a bug in the test.
const ROWS_MAX: usize = 1_000_000;

impl SqlQueryContext<'_> {
    pub(super) fn source(
        &self,
        source: &FromClauseSource,
        outer: Option<&RowEvaluationScope<'_>>,
    ) -> Result<FromClauseRows, SqlError> {
        match source {
            FromClauseSource::Object { name, alias } => {
                let rows = view::rows(self, name)?;
                let table_name = alias.as_deref().or(name.last().map(String::as_str)).unwrap_or("");
                Ok(FromClauseRows { columns: bind_columns(table_name, &rows.columns), rows: rows.rows })
            }
            FromClauseSource::Derived { query, alias, columns } => {
                let rows = renamed(self.query(query, outer)?, columns)?;
                Ok(FromClauseRows { columns: bind_columns(alias, &rows.columns), rows: rows.rows })
            }
            FromClauseSource::Join { kind, left, right, on } => self.join(*kind, left, right, on.as_ref(), outer),
        }
    }

    fn join(
        &self,
        kind: SqlJoinKind,
        left: &FromClauseSource,
        right: &FromClauseSource,
        on: Option<&SqlExpression>,
        outer: Option<&RowEvaluationScope<'_>>,
    ) -> Result<FromClauseRows, SqlError> {
        let left = self.source(left, outer)?;
        let right = self.source(right, outer)?;
        let columns: Vec<QualifiedColumn> = left.columns.iter().chain(&right.columns).cloned().collect();
        if let Some(on) = on {
            self.check_names(on, &RowEvaluationScope { columns: &columns, row: &[], group: None, outer })?;
        }
        let mut rows = Vec::new();
        for item in &left.rows {
            let mut matched = false;
            for other in &right.rows {
                let row: Vec<SqlValue> = item.iter().chain(other).cloned().collect();
                let is_match = match on {
                    Some(on) => {
                        self.evaluate_condition(
                            on,
                            &RowEvaluationScope { columns: &columns, row: &row, group: None, outer },
                        )? == Some(true)
                    }
                    None => true,
                };
                if is_match {
                    matched = true;
                    rows.push(row);
                }
                if rows.len() > ROWS_MAX {
                    return Err(SqlError::unsupported("a join of a million rows"));
                }
            }
            if !matched && kind == SqlJoinKind::Left {
                rows.push(item.iter().cloned().chain(vec![SqlValue::Null; right.columns.len()]).collect());
            }
        }
        Ok(FromClauseRows { columns, rows })
    }
}
