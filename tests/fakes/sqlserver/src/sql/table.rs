//! Turns DML and DDL statements on user tables into changes to be written to the transaction log. Key and NOT NULL
//! constraints are checked here, because the transaction log does not validate changes.

use super::evaluate::{QualifiedColumn, RowEvaluationScope};
use super::reader::SqlQueryContext;
use super::syntax::{InsertStatement, SqlExpression, SqlInsertSource};
use super::value::{cast, compare, format_value, integer};
use crate::interface::{ResultSetColumn, SqlType, SqlValue};
use crate::world::SqlError;
use crate::world::log::{TableChange, TableColumn, UserTable, UserTables};

/// A placeholder for a column default such as GETDATE(). It is replaced with the current time when a row is inserted.
const NOW: SqlValue = SqlValue::DateTime(i64::MIN);

/// The changes that a statement makes to one database.
pub struct RowChangesOfStatement {
    pub changes: Vec<TableChange>,
    pub rows: u64,
}

/// Resolves a multi-part name to its database and table.
pub fn resolve_table_name(reader: &SqlQueryContext<'_>, name: &[String]) -> Result<(String, String), SqlError> {
    let current = || reader.session().database.clone();
    match name {
        [table] => Ok((current(), table.clone())),
        [schema, table] if schema.eq_ignore_ascii_case("dbo") => Ok((current(), table.clone())),
        [database, schema, table] if schema.is_empty() || schema.eq_ignore_ascii_case("dbo") => {
            Ok((database.clone(), table.clone()))
        }
        _ => Err(SqlError::new(208, &[&name.join(".")])),
    }
}

fn find<'a>(tables: &'a UserTables, name: &str) -> Result<&'a UserTable, SqlError> {
    tables.get(&name.to_lowercase()).ok_or_else(|| SqlError::new(208, &[name]))
}

pub fn insert(
    reader: &SqlQueryContext<'_>,
    database: &str,
    table: &str,
    insert: &InsertStatement,
) -> Result<RowChangesOfStatement, SqlError> {
    let tables = reader.tables(database)?;
    let table = find(&tables, table)?;
    let insertable: Vec<&TableColumn> = table.columns.iter().filter(|column| !column.identity).collect();
    let targets: Vec<&TableColumn> = if insert.columns.is_empty() {
        insertable
    } else {
        let named = insert.columns.iter().map(|name| {
            table
                .columns
                .iter()
                .find(|column| column.name.eq_ignore_ascii_case(name))
                .ok_or_else(|| SqlError::new(207, &[name]))
        });
        named.collect::<Result<_, _>>()?
    };
    let rows = match &insert.source {
        SqlInsertSource::Rows(rows) => rows
            .iter()
            .map(|row| row.iter().map(|value| reader.value(value, &RowEvaluationScope::EMPTY)).collect())
            .collect::<Result<_, SqlError>>()?,
        SqlInsertSource::Query(query) => reader.query(query, None)?.rows,
    };
    let mut next_identity = table
        .columns
        .iter()
        .position(|column| column.identity)
        .map(|at| table.rows.values().filter_map(|row| integer(&row[at])).max().unwrap_or(0) + 1);
    let mut updated = table.clone();
    let mut changed = RowChangesOfStatement { changes: Vec::new(), rows: 0 };
    for given in rows {
        if given.len() != targets.len() {
            let number = match (insert.columns.is_empty(), given.len() < targets.len()) {
                (true, _) => 213,
                (false, true) => 120,
                (false, false) => 121,
            };
            return Err(SqlError::new(number, &[]));
        }
        let mut values = Vec::with_capacity(table.columns.len());
        for column in &table.columns {
            let at = targets.iter().position(|target| target.name == column.name);
            let value = match (at, &column.default) {
                (Some(at), _) => given[at].clone(),
                (None, _) if column.identity => {
                    let number = next_identity.unwrap_or(1);
                    next_identity = Some(number + 1);
                    cast(&SqlValue::Numeric(number), column.kind)?
                }
                (None, Some(default)) if *default == NOW => SqlValue::DateTime(reader.world.clock),
                (None, default) => default.clone().unwrap_or(SqlValue::Null),
            };
            values.push(coerce_for_column(value, column, &table.name)?);
        }
        let row = reader.world.next_row + changed.rows;
        check_unique(&updated, row, &values)?;
        updated.rows.insert(row, values.clone());
        changed.changes.push(TableChange::Insert { table: table.name.clone(), row, values });
        changed.rows += 1;
    }
    Ok(changed)
}

fn coerce_for_column(value: SqlValue, column: &TableColumn, table: &str) -> Result<SqlValue, SqlError> {
    if value == SqlValue::Null && !column.nullable {
        return Err(SqlError::new(515, &[&column.name, table]).then(SqlError::new(3621, &[])));
    }
    if let (SqlValue::Text(text), SqlType::NVarChar { length } | SqlType::VarChar { length } | SqlType::Char { length }) =
        (&value, column.kind)
        && length > 0
        && text.encode_utf16().count() > usize::from(length)
    {
        return Err(SqlError::new(8152, &[]).then(SqlError::new(3621, &[])));
    }
    cast(&value, column.kind)
}

/// Fails if `values` would duplicate another row's value in a PRIMARY KEY or UNIQUE column.
fn check_unique(table: &UserTable, row: u64, values: &[SqlValue]) -> Result<(), SqlError> {
    for (at, column) in table.columns.iter().enumerate().filter(|(_, column)| column.unique) {
        for (other, existing) in &table.rows {
            if *other != row && compare(&existing[at], &values[at])?.is_some_and(std::cmp::Ordering::is_eq) {
                let constraint = format!("PK_{}_{}", table.name, column.name);
                let object = format!("dbo.{}", table.name);
                let error = SqlError::new(2627, &["PRIMARY KEY", &constraint, &object, &format_value(&values[at])]);
                return Err(error.then(SqlError::new(3621, &[])));
            }
        }
    }
    Ok(())
}

/// Checks unique keys again when a transaction commits. If two concurrent transactions used the same key, the later
/// commit fails.
pub fn recheck_unique(tables: &UserTables, changes: &[TableChange]) -> Result<(), SqlError> {
    let mut updated = tables.clone();
    for change in changes {
        crate::world::log::apply(&mut updated, change);
        if let TableChange::Insert { table, row, values } | TableChange::Update { table, row, values } = change
            && let Some(table) = updated.get(&table.to_lowercase())
        {
            check_unique(table, *row, values)?;
        }
    }
    Ok(())
}

fn columns_of(table: &UserTable) -> Vec<QualifiedColumn> {
    table
        .columns
        .iter()
        .map(|column| QualifiedColumn {
            table: table.name.clone(),
            column: ResultSetColumn { name: column.name.clone(), kind: column.kind, nullable: column.nullable },
        })
        .collect()
}

fn matching_row_ids(
    reader: &SqlQueryContext<'_>,
    table: &UserTable,
    columns: &[QualifiedColumn],
    filter: Option<&SqlExpression>,
) -> Result<Vec<u64>, SqlError> {
    let mut rows = Vec::new();
    for (id, row) in &table.rows {
        let scope = RowEvaluationScope { columns, row, group: None, outer: None };
        if filter.map_or(Ok(Some(true)), |filter| reader.evaluate_condition(filter, &scope))? == Some(true) {
            rows.push(*id);
        }
    }
    Ok(rows)
}

pub fn update(
    reader: &SqlQueryContext<'_>,
    database: &str,
    table: &str,
    assignments: &[(String, SqlExpression)],
    filter: Option<&SqlExpression>,
) -> Result<RowChangesOfStatement, SqlError> {
    let tables = reader.tables(database)?;
    let table = find(&tables, table)?;
    let columns = columns_of(table);
    let mut targets = Vec::new();
    for (name, value) in assignments {
        let at = table.columns.iter().position(|column| column.name.eq_ignore_ascii_case(name));
        targets.push((at.ok_or_else(|| SqlError::new(207, &[name]))?, value));
    }
    let mut updated = table.clone();
    let mut changes = Vec::new();
    for id in matching_row_ids(reader, table, &columns, filter)? {
        let row = &table.rows[&id];
        let scope = RowEvaluationScope { columns: &columns, row, group: None, outer: None };
        let mut values = row.clone();
        for (at, value) in &targets {
            values[*at] = coerce_for_column(reader.value(value, &scope)?, &table.columns[*at], &table.name)?;
        }
        check_unique(&updated, id, &values)?;
        updated.rows.insert(id, values.clone());
        changes.push(TableChange::Update { table: table.name.clone(), row: id, values });
    }
    Ok(RowChangesOfStatement { rows: changes.len() as u64, changes })
}

pub fn delete(
    reader: &SqlQueryContext<'_>,
    database: &str,
    table: &str,
    filter: Option<&SqlExpression>,
) -> Result<RowChangesOfStatement, SqlError> {
    let tables = reader.tables(database)?;
    let table = find(&tables, table)?;
    let changes: Vec<TableChange> = matching_row_ids(reader, table, &columns_of(table), filter)?
        .into_iter()
        .map(|row| TableChange::Delete { table: table.name.clone(), row })
        .collect();
    Ok(RowChangesOfStatement { rows: changes.len() as u64, changes })
}

pub fn create(
    reader: &SqlQueryContext<'_>,
    database: &str,
    table: &str,
    columns: &[TableColumn],
) -> Result<RowChangesOfStatement, SqlError> {
    if table.starts_with('#') {
        return Err(SqlError::unsupported("temporary tables"));
    }
    if reader.tables(database)?.contains_key(&table.to_lowercase()) {
        return Err(SqlError::new(2714, &[table]));
    }
    let changes = vec![TableChange::Create { table: table.to_owned(), columns: columns.to_vec() }];
    Ok(RowChangesOfStatement { changes, rows: 0 })
}

pub fn drop(
    reader: &SqlQueryContext<'_>,
    database: &str,
    table: &str,
    if_exists: bool,
) -> Result<RowChangesOfStatement, SqlError> {
    let exists = reader.tables(database)?.contains_key(&table.to_lowercase());
    match (exists, if_exists) {
        (true, _) => {
            let changes = vec![TableChange::Drop { table: table.to_owned() }];
            Ok(RowChangesOfStatement { changes, rows: 0 })
        }
        (false, true) => Ok(RowChangesOfStatement { changes: Vec::new(), rows: 0 }),
        (false, false) => Err(SqlError::new(3701, &["drop", "table", table])),
    }
}
