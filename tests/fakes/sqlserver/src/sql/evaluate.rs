//! Evaluates SQL expressions and infers their types. The type of an expression depends only on column types, so it is
//! the same for every row.

use super::function;
use super::reader::SqlQueryContext;
use super::syntax::{SqlBinaryOperator, SqlExpression};
use super::value::{self, cast, compare, format_value, integer, type_of, wider};
use crate::interface::{ResultSetColumn, SqlType, SqlValue};
use crate::world::SqlError;
use std::cmp::Ordering;

/// A column of a row source, with the table name or alias that qualifies it.
#[derive(Debug, Clone)]
pub struct QualifiedColumn {
    pub table: String,
    pub column: ResultSetColumn,
}

/// The rows that column names in an expression can refer to: the current row, and the current rows of enclosing
/// queries.
#[derive(Clone, Copy)]
pub struct RowEvaluationScope<'a> {
    pub columns: &'a [QualifiedColumn],
    pub row: &'a [SqlValue],
    /// All rows of the current group, in an aggregate query.
    pub group: Option<&'a [Vec<SqlValue>]>,
    pub outer: Option<&'a RowEvaluationScope<'a>>,
}

impl RowEvaluationScope<'static> {
    pub const EMPTY: RowEvaluationScope<'static> =
        RowEvaluationScope { columns: &[], row: &[], group: None, outer: None };
}

impl<'a> RowEvaluationScope<'a> {
    /// Finds a column and its value in this scope or an enclosing one.
    fn find(&self, table: Option<&str>, name: &str) -> Result<(&'a ResultSetColumn, SqlValue), SqlError> {
        let mut found = None;
        for (at, bound) in self.columns.iter().enumerate() {
            let is_match = bound.column.name.eq_ignore_ascii_case(name)
                && table.is_none_or(|table| bound.table.eq_ignore_ascii_case(table));
            if is_match && found.replace(at).is_some() {
                return Err(SqlError::new(209, &[name]));
            }
        }
        match (found, self.outer, table) {
            (Some(at), _, _) => Ok((&self.columns[at].column, self.row.get(at).cloned().unwrap_or(SqlValue::Null))),
            (None, Some(outer), _) => outer.find(table, name),
            (None, None, Some(table)) if !self.has_table(table) => {
                Err(SqlError::new(4104, &[&format!("{table}.{name}")]))
            }
            (None, None, _) => Err(SqlError::new(207, &[name])),
        }
    }

    fn has_table(&self, table: &str) -> bool {
        self.columns.iter().any(|bound| bound.table.eq_ignore_ascii_case(table))
    }
}

const AGGREGATES: &[&str] = &["count", "max", "min"];

pub fn is_aggregate(name: &[String]) -> bool {
    matches!(name, [item] if AGGREGATES.contains(&item.to_lowercase().as_str()))
}

/// Returns whether the expression calls an aggregate function, not counting calls inside subqueries.
pub fn has_aggregate(expression: &SqlExpression) -> bool {
    match expression {
        SqlExpression::CountAll => true,
        SqlExpression::Call { name, .. } if is_aggregate(name) => true,
        other => children(other).into_iter().any(has_aggregate),
    }
}

/// The direct subexpressions of an expression, excluding subqueries.
pub fn children(expression: &SqlExpression) -> Vec<&SqlExpression> {
    match expression {
        SqlExpression::Literal(..)
        | SqlExpression::Column { .. }
        | SqlExpression::Variable(_)
        | SqlExpression::Global(_)
        | SqlExpression::CountAll
        | SqlExpression::Exists(_)
        | SqlExpression::Scalar(_) => Vec::new(),
        SqlExpression::Negate(value)
        | SqlExpression::Not(value)
        | SqlExpression::IsNull { value, .. }
        | SqlExpression::InQuery { value, .. }
        | SqlExpression::Cast { value, .. } => vec![value],
        SqlExpression::Binary { left, right, .. } => vec![left, right],
        SqlExpression::In { value, list, .. } => std::iter::once(&**value).chain(list).collect(),
        SqlExpression::Like { value, pattern, .. } => vec![value, pattern],
        SqlExpression::Case { operand, whens, otherwise } => operand
            .iter()
            .map(|item| &**item)
            .chain(whens.iter().flat_map(|(when, then)| [when, then]))
            .chain(otherwise.iter().map(|item| &**item))
            .collect(),
        SqlExpression::Call { arguments, .. } => arguments.iter().collect(),
    }
}

impl SqlQueryContext<'_> {
    pub fn value(&self, expression: &SqlExpression, scope: &RowEvaluationScope<'_>) -> Result<SqlValue, SqlError> {
        Ok(match expression {
            SqlExpression::Literal(value, _) => value.clone(),
            SqlExpression::Column { table, name } => scope.find(table.as_deref(), name)?.1,
            SqlExpression::Variable(name) => self.variable(name)?.1.clone(),
            SqlExpression::Global(name) => function::global(self, name)?,
            SqlExpression::Negate(inner) => match self.value(inner, scope)? {
                SqlValue::Null => SqlValue::Null,
                SqlValue::Float(number) => SqlValue::Float(-number),
                other => {
                    let kind = wider(type_of(&other), SqlType::Int);
                    let number = integer(&cast(&other, kind)?).and_then(i128::checked_neg);
                    cast(&number.map_or(SqlValue::Null, SqlValue::Numeric), kind)?
                }
            },
            SqlExpression::Not(inner) => match self.evaluate_condition(inner, scope)? {
                Some(truth) => SqlValue::Bit(!truth),
                None => SqlValue::Null,
            },
            SqlExpression::Binary { operator, left, right } => self.binary(*operator, left, right, scope)?,
            SqlExpression::IsNull { value, negated } => {
                SqlValue::Bit((self.value(value, scope)? == SqlValue::Null) != *negated)
            }
            SqlExpression::In { value, list, negated } => {
                let value = self.value(value, scope)?;
                let list = list.iter().map(|item| self.value(item, scope)).collect::<Result<Vec<_>, _>>()?;
                evaluate_in_list(&value, &list, *negated)?
            }
            SqlExpression::InQuery { value, query, negated } => {
                let value = self.value(value, scope)?;
                let rows = self.query(query, Some(scope))?;
                if rows.columns.len() != 1 {
                    return Err(SqlError::unsupported("IN over several columns"));
                }
                let list: Vec<SqlValue> = rows.rows.into_iter().filter_map(|mut row| row.pop()).collect();
                evaluate_in_list(&value, &list, *negated)?
            }
            SqlExpression::Like { value, pattern, escape, negated } => {
                match (self.value(value, scope)?, self.value(pattern, scope)?) {
                    (SqlValue::Null, _) | (_, SqlValue::Null) => SqlValue::Null,
                    (value, pattern) => {
                        SqlValue::Bit(value::like(&format_value(&value), &format_value(&pattern), *escape) != *negated)
                    }
                }
            }
            SqlExpression::Case { operand, whens, otherwise } => {
                let kind = self.infer_type(expression, scope)?;
                let operand = operand.as_ref().map(|item| self.value(item, scope)).transpose()?;
                for (when, then) in whens {
                    let holds = match &operand {
                        Some(operand) => compare(operand, &self.value(when, scope)?)? == Some(Ordering::Equal),
                        None => self.evaluate_condition(when, scope)? == Some(true),
                    };
                    if holds {
                        return cast(&self.value(then, scope)?, kind);
                    }
                }
                match otherwise {
                    Some(otherwise) => cast(&self.value(otherwise, scope)?, kind)?,
                    None => SqlValue::Null,
                }
            }
            SqlExpression::Cast { value, kind, style } => {
                let value = self.value(value, scope)?;
                let style =
                    style.as_ref().map(|style| self.value(style, scope)).transpose()?.and_then(|item| integer(&item));
                function::convert(&value, *kind, style)?
            }
            SqlExpression::CountAll => match scope.group {
                Some(rows) => SqlValue::Int(i32::try_from(rows.len()).unwrap_or(i32::MAX)),
                None => return Err(SqlError::unsupported("COUNT(*) outside of a select list")),
            },
            SqlExpression::Call { name, arguments, distinct } if is_aggregate(name) => {
                self.aggregate(&name[0].to_lowercase(), arguments, *distinct, scope)?
            }
            SqlExpression::Call { name, arguments, .. } => function::call(self, name, arguments, scope)?,
            SqlExpression::Exists(query) => SqlValue::Bit(!self.query(query, Some(scope))?.rows.is_empty()),
            SqlExpression::Scalar(query) => {
                let mut rows = self.query(query, Some(scope))?;
                if rows.columns.len() != 1 {
                    return Err(SqlError::unsupported("a subquery of several columns as a value"));
                }
                if rows.rows.len() > 1 {
                    return Err(SqlError::new(512, &[]));
                }
                rows.rows.pop().and_then(|mut row| row.pop()).unwrap_or(SqlValue::Null)
            }
        })
    }

    /// Evaluates a condition. `None` is SQL's UNKNOWN.
    pub fn evaluate_condition(
        &self,
        expression: &SqlExpression,
        scope: &RowEvaluationScope<'_>,
    ) -> Result<Option<bool>, SqlError> {
        match self.value(expression, scope)? {
            SqlValue::Bit(truth) => Ok(Some(truth)),
            SqlValue::Null => Ok(None),
            _ => Err(SqlError::unsupported("an expression of non-boolean type where a condition is expected")),
        }
    }

    fn binary(
        &self,
        operator: SqlBinaryOperator,
        left: &SqlExpression,
        right: &SqlExpression,
        scope: &RowEvaluationScope<'_>,
    ) -> Result<SqlValue, SqlError> {
        if operator == SqlBinaryOperator::And {
            let left = self.evaluate_condition(left, scope)?;
            return Ok(if left == Some(false) {
                SqlValue::Bit(false)
            } else {
                bit(and(left, self.evaluate_condition(right, scope)?))
            });
        }
        if operator == SqlBinaryOperator::Or {
            let left = self.evaluate_condition(left, scope)?;
            if left == Some(true) {
                return Ok(SqlValue::Bit(true));
            }
            let right = self.evaluate_condition(right, scope)?;
            return Ok(bit(match (left, right) {
                (_, Some(true)) => Some(true),
                (Some(false), Some(false)) => Some(false),
                _ => None,
            }));
        }
        let (left, right) = (self.value(left, scope)?, self.value(right, scope)?);
        let compared = |holds: fn(Ordering) -> bool| Ok(bit(compare(&left, &right)?.map(holds)));
        match operator {
            SqlBinaryOperator::Equal => compared(Ordering::is_eq),
            SqlBinaryOperator::Unequal => compared(Ordering::is_ne),
            SqlBinaryOperator::Less => compared(Ordering::is_lt),
            SqlBinaryOperator::LessOrEqual => compared(Ordering::is_le),
            SqlBinaryOperator::Greater => compared(Ordering::is_gt),
            SqlBinaryOperator::GreaterOrEqual => compared(Ordering::is_ge),
            _ => arithmetic(operator, &left, &right),
        }
    }

    fn aggregate(
        &self,
        name: &str,
        arguments: &[SqlExpression],
        distinct: bool,
        scope: &RowEvaluationScope<'_>,
    ) -> Result<SqlValue, SqlError> {
        let Some(rows) = scope.group else {
            return Err(SqlError::unsupported("an aggregate outside of a select list"));
        };
        let Some(argument) = arguments.first() else { return Err(SqlError::new(174, &[name, "1"])) };
        let mut values = Vec::new();
        for row in rows {
            let value = self.value(argument, &RowEvaluationScope { row, group: None, ..*scope })?;
            if value != SqlValue::Null {
                values.push(value);
            }
        }
        if distinct {
            values.sort_by(value::order);
            values.dedup_by(|item, other| value::order(item, other) == Ordering::Equal);
        }
        Ok(match name {
            "count" => SqlValue::Int(i32::try_from(values.len()).unwrap_or(i32::MAX)),
            "max" => values.into_iter().max_by(value::order).unwrap_or(SqlValue::Null),
            _ => values.into_iter().min_by(value::order).unwrap_or(SqlValue::Null),
        })
    }

    /// Infers the SQL type of an expression from the column types in `scope`.
    pub fn infer_type(&self, expression: &SqlExpression, scope: &RowEvaluationScope<'_>) -> Result<SqlType, SqlError> {
        Ok(match expression {
            SqlExpression::Literal(_, kind) | SqlExpression::Cast { kind, .. } => *kind,
            SqlExpression::Column { table, name } => scope.find(table.as_deref(), name)?.0.kind,
            SqlExpression::Variable(name) => self.variable(name)?.0,
            SqlExpression::Global(name) => type_of(&function::global(self, name)?),
            SqlExpression::Negate(inner) => wider(self.infer_type(inner, scope)?, SqlType::TinyInt),
            SqlExpression::Not(_)
            | SqlExpression::IsNull { .. }
            | SqlExpression::In { .. }
            | SqlExpression::InQuery { .. }
            | SqlExpression::Like { .. }
            | SqlExpression::Exists(_) => SqlType::Bit,
            SqlExpression::Binary { operator, left, right } => match operator {
                SqlBinaryOperator::Add
                | SqlBinaryOperator::Subtract
                | SqlBinaryOperator::Multiply
                | SqlBinaryOperator::Divide
                | SqlBinaryOperator::Modulo
                | SqlBinaryOperator::BitAnd
                | SqlBinaryOperator::BitOr => {
                    let (left, right) = (self.infer_type(left, scope)?, self.infer_type(right, scope)?);
                    match (value::length(left), value::length(right)) {
                        (Some(a), Some(b)) if *operator == SqlBinaryOperator::Add => {
                            let sum = if a == 0 || b == 0 { 0 } else { a.saturating_add(b) };
                            match wider(left, right) {
                                SqlType::NVarChar { .. } => value::nvarchar(if sum > 4000 { 0 } else { sum }),
                                SqlType::VarBinary { .. } => {
                                    SqlType::VarBinary { length: if sum > 8000 { 0 } else { sum } }
                                }
                                _ => SqlType::VarChar { length: if sum > 8000 { 0 } else { sum } },
                            }
                        }
                        _ => match wider(left, right) {
                            SqlType::Numeric { .. } => SqlType::Numeric { precision: 38 },
                            SqlType::Bit => SqlType::Int,
                            kind => kind,
                        },
                    }
                }
                _ => SqlType::Bit,
            },
            SqlExpression::Case { whens, otherwise, .. } => {
                let mut kind = None;
                for then in whens.iter().map(|(_, then)| then).chain(otherwise.iter().map(|item| &**item)) {
                    if matches!(then, SqlExpression::Literal(SqlValue::Null, _)) {
                        continue;
                    }
                    let item = self.infer_type(then, scope)?;
                    kind = Some(kind.map_or(item, |kind| wider(kind, item)));
                }
                kind.unwrap_or(SqlType::Int)
            }
            SqlExpression::CountAll => SqlType::Int,
            SqlExpression::Call { name, arguments, .. } if is_aggregate(name) => match arguments.first() {
                Some(argument) if !name[0].eq_ignore_ascii_case("count") => self.infer_type(argument, scope)?,
                _ => SqlType::Int,
            },
            SqlExpression::Call { name, arguments, .. } => function::return_type(self, name, arguments, scope)?,
            SqlExpression::Scalar(query) => {
                self.query(query, Some(scope))?.columns.first().map_or(SqlType::Int, |column| column.kind)
            }
        })
    }
}

fn bit(truth: Option<bool>) -> SqlValue {
    truth.map_or(SqlValue::Null, SqlValue::Bit)
}

fn and(item: Option<bool>, other: Option<bool>) -> Option<bool> {
    match (item, other) {
        (Some(false), _) | (_, Some(false)) => Some(false),
        (Some(true), Some(true)) => Some(true),
        _ => None,
    }
}

fn evaluate_in_list(value: &SqlValue, list: &[SqlValue], negated: bool) -> Result<SqlValue, SqlError> {
    let mut unknown = false;
    for item in list {
        match compare(value, item)? {
            Some(Ordering::Equal) => return Ok(SqlValue::Bit(!negated)),
            None => unknown = true,
            Some(_) => {}
        }
    }
    Ok(if unknown { SqlValue::Null } else { SqlValue::Bit(negated) })
}

fn arithmetic(operator: SqlBinaryOperator, left: &SqlValue, right: &SqlValue) -> Result<SqlValue, SqlError> {
    if *left == SqlValue::Null || *right == SqlValue::Null {
        return Ok(SqlValue::Null);
    }
    if operator == SqlBinaryOperator::Add
        && let (SqlValue::Text(left), SqlValue::Text(right)) = (left, right)
    {
        return Ok(SqlValue::Text(format!("{left}{right}")));
    }
    if operator == SqlBinaryOperator::Add
        && let (SqlValue::Binary(left), SqlValue::Binary(right)) = (left, right)
    {
        return Ok(SqlValue::Binary([left.as_slice(), right].concat()));
    }
    let kind = wider(type_of(left), type_of(right));
    if kind == SqlType::Float {
        let (left, right) = (value::number(left)?, value::number(right)?);
        return Ok(SqlValue::Float(match operator {
            SqlBinaryOperator::Add => left + right,
            SqlBinaryOperator::Subtract => left - right,
            SqlBinaryOperator::Multiply => left * right,
            SqlBinaryOperator::Divide if right == 0.0 => return Err(SqlError::new(8134, &[])),
            SqlBinaryOperator::Divide => left / right,
            _ => return Err(SqlError::unsupported("this arithmetic with float")),
        }));
    }
    if matches!(kind, SqlType::DateTime | SqlType::UniqueIdentifier) || value::length(kind).is_some() {
        return Err(SqlError::unsupported(format_args!("arithmetic with {}", value::sql_type_name(kind))));
    }
    let kind = if kind == SqlType::Bit { SqlType::Int } else { kind };
    let to_integer = |value: &SqlValue| Ok(integer(&cast(value, kind)?).unwrap_or(0));
    let (left, right): (i128, i128) = (to_integer(left)?, to_integer(right)?);
    let result = match operator {
        SqlBinaryOperator::Add => left.checked_add(right),
        SqlBinaryOperator::Subtract => left.checked_sub(right),
        SqlBinaryOperator::Multiply => left.checked_mul(right),
        SqlBinaryOperator::Divide | SqlBinaryOperator::Modulo if right == 0 => return Err(SqlError::new(8134, &[])),
        SqlBinaryOperator::Divide => left.checked_div(right),
        SqlBinaryOperator::Modulo => left.checked_rem(right),
        SqlBinaryOperator::BitAnd => Some(left & right),
        _ => Some(left | right),
    };
    let result = result.ok_or_else(|| SqlError::new(8115, &["expression", value::sql_type_name(kind)]))?;
    let kind = if matches!(kind, SqlType::Numeric { .. }) { SqlType::Numeric { precision: 38 } } else { kind };
    cast(&SqlValue::Numeric(result), kind)
}
