//! Evaluates SELECT queries: joins, filtering, grouping, projection and ordering.
//!
//! Queries run as plain nested loops. Test tables are small, so simple and correct code matters more than speed.

mod source;

use super::evaluate::{QualifiedColumn, RowEvaluationScope, children, has_aggregate, is_aggregate};
use super::reader::SqlQueryContext;
use super::rows::SqlResultSet;
use super::syntax::{SelectClause, SelectListItem, SelectQuery, SelectQueryBody, SqlExpression};
use super::value::{self, cast, integer, wider};
use crate::interface::{ResultSetColumn, SqlValue};
use crate::world::SqlError;
use source::FromClauseRows;

impl SqlQueryContext<'_> {
    pub fn query(&self, query: &SelectQuery, outer: Option<&RowEvaluationScope<'_>>) -> Result<SqlResultSet, SqlError> {
        if let SelectQueryBody::Select(select) = &query.body {
            return self.select(select, &query.order, outer);
        }
        let mut rows = self.body(&query.body, outer)?;
        self.order_output(&mut rows, &query.order)?;
        Ok(rows)
    }

    fn count(&self, expression: &SqlExpression) -> Result<usize, SqlError> {
        let value = self.value(expression, &RowEvaluationScope::EMPTY)?;
        integer(&value).and_then(|count| usize::try_from(count).ok()).ok_or_else(|| SqlError::syntax("TOP"))
    }

    fn body(&self, body: &SelectQueryBody, outer: Option<&RowEvaluationScope<'_>>) -> Result<SqlResultSet, SqlError> {
        match body {
            SelectQueryBody::Select(select) => self.select(select, &[], outer),
            SelectQueryBody::Nested(query) => self.query(query, outer),
            SelectQueryBody::Union { left, right, all } => {
                let mut left = self.body(left, outer)?;
                let right = self.body(right, outer)?;
                if left.columns.len() != right.columns.len() {
                    return Err(SqlError::new(205, &[]));
                }
                for (first, other) in left.columns.iter_mut().zip(&right.columns) {
                    first.kind = wider(first.kind, other.kind);
                }
                left.rows.extend(right.rows);
                for row in &mut left.rows {
                    for (value, column) in row.iter_mut().zip(&left.columns) {
                        *value = cast(value, column.kind)?;
                    }
                }
                if !all {
                    distinct(&mut left.rows);
                }
                Ok(left)
            }
        }
    }

    /// Applies ORDER BY to the result of a UNION, where only column names and ordinals are allowed.
    fn order_output(&self, rows: &mut SqlResultSet, order: &[(SqlExpression, bool)]) -> Result<(), SqlError> {
        let columns = bind_columns("", &rows.columns);
        let mut keyed = Vec::new();
        for row in std::mem::take(&mut rows.rows) {
            let scope = RowEvaluationScope { columns: &columns, row: &row, group: None, outer: None };
            let keys = order.iter().map(|(key, _)| match position(key, row.len()) {
                Some(at) => Ok(row[at].clone()),
                None => self.value(key, &scope),
            });
            let keys = keys.collect::<Result<Vec<_>, SqlError>>()?;
            keyed.push((keys, row));
        }
        rows.rows = sorted(keyed, order);
        Ok(())
    }

    fn select(
        &self,
        select: &SelectClause,
        order: &[(SqlExpression, bool)],
        outer: Option<&RowEvaluationScope<'_>>,
    ) -> Result<SqlResultSet, SqlError> {
        let mut joined = match &select.from {
            Some(source) => self.source(source, outer)?,
            None => FromClauseRows { columns: Vec::new(), rows: vec![Vec::new()] },
        };
        // Check the column names against an empty row first, so that an unknown column is an error even if the query
        // returns no rows.
        let empty_scope = RowEvaluationScope { columns: &joined.columns, row: &[], group: Some(&[]), outer };
        let all = select.items.iter().filter_map(|item| match item {
            SelectListItem::Expression { value, .. } | SelectListItem::Assign { value, .. } => Some(value),
            SelectListItem::All(_) => None,
        });
        for expression in all.chain(&select.filter).chain(&select.group).chain(&select.having) {
            self.check_names(expression, &empty_scope)?;
        }
        if let Some(filter) = &select.filter {
            let mut filtered = Vec::new();
            for row in joined.rows {
                let scope = RowEvaluationScope { columns: &joined.columns, row: &row, group: None, outer };
                if self.evaluate_condition(filter, &scope)? == Some(true) {
                    filtered.push(row);
                }
            }
            joined.rows = filtered;
        }
        let items = expand(&select.items, &joined.columns)?;
        let grouped = !select.group.is_empty()
            || select.having.is_some()
            || items.iter().any(|item| has_aggregate(&item.value))
            || order.iter().any(|(key, _)| has_aggregate(key));
        if grouped {
            for item in &items {
                check_grouped(&item.value, &select.group)?;
            }
        }
        let mut columns = Vec::new();
        for item in &items {
            let kind = self.infer_type(&item.value, &empty_scope)?;
            let nullable = !matches!(item.value, SqlExpression::CountAll);
            columns.push(ResultSetColumn { name: item.name.clone(), kind, nullable });
        }
        let groups: Vec<Vec<Vec<SqlValue>>> = if grouped { self.groups(select, &joined, outer)? } else { Vec::new() };
        let empty: Vec<SqlValue> = vec![SqlValue::Null; joined.columns.len()];
        let mut keyed = Vec::new();
        let sources: Vec<_> = if grouped {
            groups.iter().map(|group| (group.first().unwrap_or(&empty), Some(group.as_slice()))).collect()
        } else {
            joined.rows.iter().map(|row| (row, None)).collect()
        };
        for (row, group) in sources {
            let scope = RowEvaluationScope { columns: &joined.columns, row, group, outer };
            if let Some(having) = &select.having
                && self.evaluate_condition(having, &scope)? != Some(true)
            {
                continue;
            }
            let mut output_row = Vec::with_capacity(items.len());
            for (item, column) in items.iter().zip(&columns) {
                output_row.push(cast(&self.value(&item.value, &scope)?, column.kind)?);
            }
            let keys = order.iter().map(|(key, _)| self.order_key(key, &items, &output_row, &scope));
            keyed.push((keys.collect::<Result<Vec<_>, _>>()?, output_row));
        }
        if select.distinct {
            let mut seen: Vec<Vec<SqlValue>> = Vec::new();
            keyed.retain(|(_, row)| {
                let is_new = !seen.iter().any(|other| rows_equal(other, row));
                if is_new {
                    seen.push(row.clone());
                }
                is_new
            });
        }
        let mut rows = sorted(keyed, order);
        if let Some(top) = &select.top {
            rows.truncate(self.count(top)?);
        }
        Ok(SqlResultSet { columns, rows })
    }

    /// Evaluates one ORDER BY expression for a row. An alias or column number from the SELECT list takes precedence
    /// over a column of the source table.
    fn order_key(
        &self,
        key: &SqlExpression,
        items: &[SelectListColumn],
        output_row: &[SqlValue],
        scope: &RowEvaluationScope<'_>,
    ) -> Result<SqlValue, SqlError> {
        if let Some(at) = position(key, output_row.len()) {
            return Ok(output_row[at].clone());
        }
        if let SqlExpression::Column { table: None, name } = key
            && let Some(at) = items.iter().position(|item| item.name.eq_ignore_ascii_case(name))
        {
            return Ok(output_row[at].clone());
        }
        self.value(key, scope)
    }

    /// Checks that all names in an expression resolve, without evaluating it.
    fn check_names(&self, expression: &SqlExpression, scope: &RowEvaluationScope<'_>) -> Result<(), SqlError> {
        if let SqlExpression::Column { .. } | SqlExpression::Variable(_) = expression {
            self.infer_type(expression, scope)?;
        }
        let dated = matches!(expression, SqlExpression::Call { name, .. }
            if name.last().is_some_and(|name| super::function::takes_date_part(name)));
        for child in children(expression).into_iter().skip(usize::from(dated)) {
            self.check_names(child, scope)?;
        }
        Ok(())
    }

    fn groups(
        &self,
        select: &SelectClause,
        joined: &FromClauseRows,
        outer: Option<&RowEvaluationScope<'_>>,
    ) -> Result<Vec<Vec<Vec<SqlValue>>>, SqlError> {
        if select.group.is_empty() {
            return Ok(vec![joined.rows.clone()]);
        }
        let mut groups: Vec<(Vec<SqlValue>, Vec<Vec<SqlValue>>)> = Vec::new();
        for row in &joined.rows {
            let scope = RowEvaluationScope { columns: &joined.columns, row, group: None, outer };
            let keys = select.group.iter().map(|key| self.value(key, &scope)).collect::<Result<Vec<_>, _>>()?;
            match groups.iter_mut().find(|(other, _)| rows_equal(other, &keys)) {
                Some((_, rows)) => rows.push(row.clone()),
                None => groups.push((keys, vec![row.clone()])),
            }
        }
        Ok(groups.into_iter().map(|(_, rows)| rows).collect())
    }
}

/// One output column of a SELECT, after `*` has been expanded to individual columns.
struct SelectListColumn {
    name: String,
    value: SqlExpression,
}

fn expand(items: &[SelectListItem], columns: &[QualifiedColumn]) -> Result<Vec<SelectListColumn>, SqlError> {
    let mut all = Vec::new();
    for item in items {
        match item {
            SelectListItem::All(table) => {
                let before = all.len();
                for bound in columns {
                    if table.as_ref().is_none_or(|table| bound.table.eq_ignore_ascii_case(table)) {
                        let name = bound.column.name.clone();
                        let value = SqlExpression::Column { table: Some(bound.table.clone()), name: name.clone() };
                        all.push(SelectListColumn { name, value });
                    }
                }
                if let Some(table) = table
                    && all.len() == before
                {
                    return Err(SqlError::new(4104, &[&format!("{table}.*")]));
                }
            }
            SelectListItem::Expression { value, alias } => {
                let name = match (alias, value) {
                    (Some(alias), _) => alias.clone(),
                    (None, SqlExpression::Column { name, .. }) => name.clone(),
                    (None, _) => String::new(),
                };
                all.push(SelectListColumn { name, value: value.clone() });
            }
            SelectListItem::Assign { variable, value } => {
                all.push(SelectListColumn { name: variable.clone(), value: value.clone() })
            }
        }
    }
    Ok(all)
}

/// Raises error 8120 for a column that is neither in GROUP BY nor inside an aggregate.
fn check_grouped(expression: &SqlExpression, group: &[SqlExpression]) -> Result<(), SqlError> {
    let same_column = |first: &SqlExpression, other: &SqlExpression| match (first, other) {
        (SqlExpression::Column { table: a, name: x }, SqlExpression::Column { table: b, name: y }) => {
            x.eq_ignore_ascii_case(y)
                && (a.is_none()
                    || b.is_none()
                    || a.as_ref().zip(b.as_ref()).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b)))
        }
        _ => first == other,
    };
    if group.iter().any(|key| same_column(key, expression)) {
        return Ok(());
    }
    match expression {
        SqlExpression::Call { name, .. } if is_aggregate(name) => Ok(()),
        SqlExpression::Column { table, name } => {
            let full_name = table.as_ref().map_or_else(|| name.clone(), |table| format!("{table}.{name}"));
            Err(SqlError::new(8120, &[&full_name]))
        }
        other => children(other).into_iter().try_for_each(|child| check_grouped(child, group)),
    }
}

fn bind_columns(table: &str, columns: &[ResultSetColumn]) -> Vec<QualifiedColumn> {
    columns.iter().map(|column| QualifiedColumn { table: table.to_owned(), column: column.clone() }).collect()
}

fn renamed(mut rows: SqlResultSet, names: &[String]) -> Result<SqlResultSet, SqlError> {
    if names.is_empty() {
        return Ok(rows);
    }
    if names.len() != rows.columns.len() {
        return Err(SqlError::new(213, &[]));
    }
    for (column, name) in rows.columns.iter_mut().zip(names) {
        column.name.clone_from(name);
    }
    Ok(rows)
}

/// The column index for an ordinal such as `ORDER BY 2`.
fn position(key: &SqlExpression, width: usize) -> Option<usize> {
    match key {
        SqlExpression::Literal(SqlValue::Int(number), _) => {
            usize::try_from(*number).ok()?.checked_sub(1).filter(|at| *at < width)
        }
        _ => None,
    }
}

fn sorted<T>(mut keyed: Vec<(Vec<SqlValue>, T)>, order: &[(SqlExpression, bool)]) -> Vec<T> {
    keyed.sort_by(|(first, _), (other, _)| {
        first
            .iter()
            .zip(other)
            .zip(order)
            .map(|((first, other), (_, descending))| {
                let ordering = value::order(first, other);
                if *descending { ordering.reverse() } else { ordering }
            })
            .find(|ordering| ordering.is_ne())
            .unwrap_or(std::cmp::Ordering::Equal)
    });
    keyed.into_iter().map(|(_, row)| row).collect()
}

fn rows_equal(first: &[SqlValue], other: &[SqlValue]) -> bool {
    first.len() == other.len() && first.iter().zip(other).all(|(first, other)| value::order(first, other).is_eq())
}

fn distinct(rows: &mut Vec<Vec<SqlValue>>) {
    let mut seen: Vec<Vec<SqlValue>> = Vec::new();
    rows.retain(|row| {
        let is_new = !seen.iter().any(|other| rows_equal(other, row));
        if is_new {
            seen.push(row.clone());
        }
        is_new
    });
}
