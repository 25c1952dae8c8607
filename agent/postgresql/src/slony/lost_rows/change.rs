//! Formats a Slony log entry as an SQL statement that replays the change, and as a CSV line. No I/O.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_identifier;
use serde::Serialize;
use serde_json::{Map, Value};

pub(super) const CSV_HEADER: &str = "sequence,transaction,schema,table,change,key,values\n";

/// A log entry in Slony 2.2 format.
///
/// An insert (`I`) has column/value pairs. An update (`U`) has the new pairs followed by the key pairs. A delete (`D`)
/// has only the key pairs, and a truncate (`T`) has none.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SlonyLogEntry {
    pub sequence: i64,
    pub transaction: i64,
    pub schema: String,
    pub table: String,
    pub kind: String,
    /// For an update, the number of column/value pairs that hold new values.
    pub updated: i32,
    pub arguments: Vec<Option<String>>,
    /// In Slony 2.0 and 2.1, the part of the SQL statement that follows the table name. Those versions log this text
    /// instead of column/value pairs.
    pub statement_tail: Option<String>,
}

/// The number of lost changes by table.
#[derive(Debug, Default)]
pub(super) struct LostChangeCounts {
    pub tables: BTreeMap<String, TableChangeCounts>,
    /// The number of DDL scripts executed through Slony.
    pub scripts: u64,
}

#[derive(Debug, Default, Serialize, PartialEq, Eq)]
pub(super) struct TableChangeCounts {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
    pub truncated: u64,
}

impl LostChangeCounts {
    pub fn add(&mut self, change: &SlonyLogEntry) {
        let counts = self.tables.entry(format!("{}.{}", change.schema, change.table)).or_default();
        match change.kind.as_str() {
            "I" => counts.inserted += 1,
            "U" => counts.updated += 1,
            "D" => counts.deleted += 1,
            _ => counts.truncated += 1,
        }
    }
    pub fn total(&self) -> u64 {
        self.tables.values().map(|item| item.inserted + item.updated + item.deleted + item.truncated).sum()
    }
}

type ColumnValuePair<'a> = (&'a str, Option<&'a str>);

impl SlonyLogEntry {
    /// Creates an INSERT entry for a row that was not read from the Slony log. The caller sets `arguments`.
    pub fn insert(schema: String, table: String) -> Self {
        let (kind, arguments) = ("I".to_owned(), Vec::new());
        Self { sequence: 0, transaction: 0, schema, table, kind, updated: 0, arguments, statement_tail: None }
    }

    fn pairs(&self) -> Result<Vec<ColumnValuePair<'_>>, String> {
        if !self.arguments.len().is_multiple_of(2) {
            return Err(format!("expected column/value pairs, found {} arguments", self.arguments.len()));
        }
        self.arguments
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| {
                pair[0]
                    .as_deref()
                    .map(|name| (name, pair[1].as_deref()))
                    .ok_or_else(|| "a column has no name".to_owned())
            })
            .collect()
    }

    /// Splits the entry's column/value pairs into the new values and the row's key.
    fn values_and_key(&self) -> Result<(Vec<ColumnValuePair<'_>>, Vec<ColumnValuePair<'_>>), String> {
        let mut pairs = self.pairs()?;
        Ok(match self.kind.as_str() {
            "I" => (pairs, Vec::new()),
            "D" => (Vec::new(), pairs),
            "U" => {
                let count = usize::try_from(self.updated).ok().filter(|count| *count <= pairs.len());
                let key = pairs.split_off(count.ok_or_else(|| {
                    format!(
                        "the entry has {} new values but only {} column/value pairs",
                        self.updated,
                        self.arguments.len() / 2
                    )
                })?);
                (pairs, key)
            }
            "T" => (Vec::new(), Vec::new()),
            other => return Err(format!("unknown change type {other:?}")),
        })
    }

    /// Builds the SQL statement for a Slony 2.0 or 2.1 log entry. `table` is the quoted table name, and `tail` is the
    /// rest of the statement as Slony logged it.
    fn legacy_sql(&self, table: &str, tail: &str) -> Result<String, String> {
        Ok(match self.kind.as_str() {
            _ if self.table.is_empty() => return Err("the changed table is no longer in a replication set".to_owned()),
            "I" => format!("INSERT INTO {table} {tail};\n"),
            "U" => format!("UPDATE ONLY {table} SET {tail};\n"),
            "D" => format!("DELETE FROM ONLY {table} WHERE {tail};\n"),
            "T" => format!("-- TRUNCATE ONLY {table};\n"),
            other => return Err(format!("unknown change type {other:?}")),
        })
    }

    /// The SQL statement, with a trailing newline.
    pub fn sql(&self) -> Result<String, String> {
        let table = format!("{}.{}", escape_identifier(&self.schema), escape_identifier(&self.table));
        if let Some(tail) = &self.statement_tail {
            return self.legacy_sql(&table, tail);
        }
        let (new, key) = self.values_and_key()?;
        let list = |items: Vec<String>| items.join(", ");
        let set = || {
            list(
                new.iter()
                    .map(|(column, value)| format!("{} = {}", escape_identifier(column), quote_literal(*value)))
                    .collect(),
            )
        };
        let matches = || {
            let item = |(column, value): &ColumnValuePair<'_>| match value {
                Some(_) => format!("{} = {}", escape_identifier(column), quote_literal(*value)),
                None => format!("{} IS NULL", escape_identifier(column)),
            };
            key.iter().map(item).collect::<Vec<_>>().join(" AND ")
        };
        if matches!(self.kind.as_str(), "U" | "D") && key.is_empty() {
            return Err("an UPDATE or DELETE has no key".to_owned());
        }
        Ok(match self.kind.as_str() {
            "I" if new.is_empty() => format!("INSERT INTO {table} DEFAULT VALUES;\n"),
            "I" => format!(
                "INSERT INTO {table} ({}) VALUES ({});\n",
                list(new.iter().map(|(column, _)| escape_identifier(column)).collect()),
                list(new.iter().map(|(_, value)| quote_literal(*value)).collect())
            ),
            // An UPDATE that changed nothing is logged without new values. Write it as an SQL comment.
            "U" if new.is_empty() => format!("-- UPDATE ONLY {table} without a new value\n"),
            "U" => format!("UPDATE ONLY {table} SET {} WHERE {};\n", set(), matches()),
            "D" => format!("DELETE FROM ONLY {table} WHERE {};\n", matches()),
            _ => format!("-- TRUNCATE ONLY {table};\n"),
        })
    }

    /// The CSV line, with a trailing newline. Key and values are JSON.
    pub fn csv(&self) -> String {
        let (new, key) = self.values_and_key().unwrap_or_default();
        let change = match self.kind.as_str() {
            "I" => "insert",
            "U" => "update",
            "D" => "delete",
            _ => "truncate",
        };
        let (key, new) = (json(key), self.statement_tail.clone().unwrap_or_else(|| json(new)));
        let (sequence, transaction) = (self.sequence.to_string(), self.transaction.to_string());
        csv_line([&sequence, &transaction, &self.schema, &self.table, change, &key, &new])
    }

    /// The CSV line for a row that was read from its table and has no position in the Slony log.
    pub fn unlogged_csv(&self) -> String {
        csv_line(["", "", &self.schema, &self.table, "unlogged", "", &json(self.pairs().unwrap_or_default())])
    }
}

/// Formats one CSV line with the columns of [`CSV_HEADER`] and a trailing newline.
pub(super) fn csv_line(fields: [&str; 7]) -> String {
    fields.map(quote_csv_field).join(",") + "\n"
}

fn json(pairs: Vec<ColumnValuePair<'_>>) -> String {
    let object: Map<String, Value> =
        pairs.into_iter().map(|(column, value)| (column.to_owned(), value.into())).collect();
    if object.is_empty() { String::new() } else { Value::Object(object).to_string() }
}

/// Quotes a value as an SQL literal. It assumes `standard_conforming_strings = on`, which the generated SQL file sets.
fn quote_literal(value: Option<&str>) -> String {
    value.map_or("NULL".to_owned(), |value| format!("'{}'", value.replace('\'', "''")))
}

fn quote_csv_field(text: &str) -> String {
    match text.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: &str, updated: i32, arguments: &[Option<&str>]) -> SlonyLogEntry {
        let arguments = arguments.iter().map(|item| item.map(str::to_owned)).collect();
        SlonyLogEntry {
            sequence: 7,
            transaction: 900,
            schema: "public".into(),
            table: "Odd".into(),
            kind: kind.into(),
            updated,
            arguments,
            statement_tail: None,
        }
    }

    /// The sample log entries come from the comments in the source of the Slony 2.0 and 2.1 log trigger.
    #[test]
    fn legacy_slony_log_entries_become_complete_statements() {
        let legacy_entry =
            |kind: &str, tail: &str| SlonyLogEntry { statement_tail: Some(tail.to_owned()), ..change(kind, 0, &[]) };
        for (change, expected) in [
            (
                legacy_entry("I", "(\"id\",\"note\") values ('1','a')"),
                "INSERT INTO \"public\".\"Odd\" (\"id\",\"note\") values ('1','a');\n",
            ),
            (
                legacy_entry("U", "\"note\"='b' where \"id\"='1'"),
                "UPDATE ONLY \"public\".\"Odd\" SET \"note\"='b' where \"id\"='1';\n",
            ),
            (legacy_entry("D", "\"id\"='1'"), "DELETE FROM ONLY \"public\".\"Odd\" WHERE \"id\"='1';\n"),
            (legacy_entry("T", "TRUNCATE TABLE ONLY …"), "-- TRUNCATE ONLY \"public\".\"Odd\";\n"),
        ] {
            assert_eq!(change.sql().as_deref(), Ok(expected));
        }
        assert_eq!(legacy_entry("D", "\"id\"='1'").csv(), "7,900,public,Odd,delete,,\"\"\"id\"\"='1'\"\n");
        assert!(SlonyLogEntry { table: String::new(), ..legacy_entry("D", "\"id\"='1'") }.sql().is_err());
    }

    #[test]
    fn slony_log_entries_become_equivalent_sql_statements() {
        let cases = [
            (
                change("I", 0, &[Some("id"), Some("1"), Some("note"), Some("O'Hara\\x"), Some("gone"), None]),
                "INSERT INTO \"public\".\"Odd\" (\"id\", \"note\", \"gone\") VALUES ('1', 'O''Hara\\x', NULL);\n",
            ),
            (
                change("U", 1, &[Some("note"), None, Some("id"), Some("1"), Some("part"), Some("2")]),
                "UPDATE ONLY \"public\".\"Odd\" SET \"note\" = NULL WHERE \"id\" = '1' AND \"part\" = '2';\n",
            ),
            (
                change("D", 0, &[Some("i\"d"), Some("1")]),
                "DELETE FROM ONLY \"public\".\"Odd\" WHERE \"i\"\"d\" = '1';\n",
            ),
            (change("T", 0, &[]), "-- TRUNCATE ONLY \"public\".\"Odd\";\n"),
        ];
        for (change, expected) in cases {
            assert_eq!(change.sql().as_deref(), Ok(expected));
        }
    }

    #[test]
    fn malformed_slony_log_entries_are_rejected() {
        assert!(change("I", 0, &[Some("id")]).sql().is_err());
        assert!(change("D", 0, &[]).sql().is_err(), "it would delete everything");
        assert!(change("U", 3, &[Some("id"), Some("1")]).sql().is_err());
        assert!(change("X", 0, &[]).sql().is_err());
    }

    #[test]
    fn csv_field_escapes_commas_quotes_and_newlines() {
        let line = change("U", 1, &[Some("note"), Some("a,\"b\"\nc"), Some("id"), Some("1")]).csv();
        assert_eq!(
            line,
            "7,900,public,Odd,update,\"{\"\"id\"\":\"\"1\"\"}\",\"{\"\"note\"\":\"\"a,\\\"\"b\\\"\"\\nc\"\"}\"\n"
        );
    }
}
