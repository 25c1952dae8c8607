//! PostgreSQL catalog queries that work on 9.1 and later, because vendor appliances ship old servers. Among the Slony
//! actions, only this file may use catalog names that were added or changed after 9.1. A test enforces that rule.

use baton_model::outcome::Fault;

use super::{node::SlonyNode, state::read_relations};
use crate::postgres::PgSession;

/// Number of sequences read per statement.
const SEQUENCE_BATCH_SIZE: usize = 200;

/// Returns an SQL `FROM` item that exposes `pg_stat_activity` with the column names of PostgreSQL 9.2 and later, even
/// on an older server.
pub(super) fn activity_view(session: &PgSession) -> &'static str {
    match session.is_version_at_least(90_200) {
        true => "pg_stat_activity",
        false => {
            "(SELECT datname, procpid AS pid, usename, application_name, client_addr, backend_start, xact_start,
                     xact_start AS state_change, NULL::text AS state, current_query AS query FROM pg_stat_activity) AS activity"
        }
    }
}

pub(super) async fn has_schema(session: &PgSession, name: &str) -> Result<bool, Fault> {
    let sql = "SELECT EXISTS (SELECT 1 FROM pg_namespace WHERE nspname::text = $1::text)";
    Ok(session.row(sql, &[&name]).await?.get(0))
}

pub(super) async fn has_relation(session: &PgSession, schema: &str, name: &str) -> Result<bool, Fault> {
    let sql = "SELECT EXISTS (SELECT 1 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                               WHERE n.nspname::text = $1::text AND c.relname::text = $2::text)";
    Ok(session.row(sql, &[&schema, &name]).await?.get(0))
}

/// The table being copied and its row count so far. `None` if no copy is running or the server does not report
/// progress.
pub(super) async fn read_copy_progress(session: &PgSession) -> Result<Option<(String, i64)>, Fault> {
    if !session.is_version_at_least(140_000) {
        return Ok(None);
    }
    let sql =
        "SELECT relid::regclass::text, tuples_processed FROM pg_stat_progress_copy WHERE datname = current_database()";
    let rows = session.rows(sql, &[]).await?;
    Ok(rows.first().map(|row| (row.get(0), row.get(1))))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PgSequenceState {
    /// The sequence's name, schema-qualified and quoted.
    pub name: String,
    /// The last value issued. For an unused or reset sequence, its start value.
    pub last: i64,
    pub increment: i64,
    pub min: i64,
    pub max: i64,
}

/// Reads every sequence that could be replicated. Each is read from its own relation, because the catalog does not show
/// the current value of a reset sequence.
pub(super) async fn read_sequences(session: &PgSession, node: &SlonyNode) -> Result<Vec<PgSequenceState>, Fault> {
    let relations = read_relations(session, node).await?;
    let names: Vec<String> =
        relations.into_iter().filter(|relation| !relation.is_table).map(|relation| relation.name).collect();
    let has_catalogue = session.is_version_at_least(100_000);
    let mut found = Vec::with_capacity(names.len());
    for batch in names.chunks(SEQUENCE_BATCH_SIZE) {
        let queries: Vec<String> =
            batch.iter().enumerate().map(|(number, name)| sequence_query(number, name, has_catalogue)).collect();
        let rows = session.rows(&queries.join(" UNION ALL "), &[]).await?;
        found.extend(rows.iter().filter_map(|row| {
            let name = batch.get(usize::try_from(row.get::<_, i32>(0)).ok()?)?.clone();
            Some(PgSequenceState { name, last: row.get(1), increment: row.get(2), min: row.get(3), max: row.get(4) })
        }));
    }
    Ok(found)
}

/// Builds the query that reads one sequence. `has_catalogue` is true for PostgreSQL 10 and later, where `pg_sequence`
/// holds the increment and the limits.
fn sequence_query(number: usize, name: &str, has_catalogue: bool) -> String {
    match has_catalogue {
        true => format!(
            "SELECT {number}, last_value, seqincrement, seqmin, seqmax FROM {name}, pg_sequence WHERE seqrelid = '{}'::regclass",
            name.replace('\'', "''")
        ),
        false => format!("SELECT {number}, last_value, increment_by, min_value, max_value FROM {name}"),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    /// SQL features and the PostgreSQL version that added or changed them. The Slony actions must not use them, because
    /// they have to work on PostgreSQL 9.1.
    const NEWER_SQL_FEATURES: [(&str, &str); 16] = [
        ("pg_stat_activity", "9.2, its columns"),
        ("SET lock_timeout", "9.3"),
        ("SET LOCAL lock_timeout", "9.3"),
        ("CREATE SCHEMA IF NOT EXISTS", "9.3"),
        ("SELECT FROM", "9.4"),
        ("json_agg(", "9.4"),
        ("json_build_object(", "9.4"),
        ("jsonb", "9.4"),
        ("to_regclass(", "9.4, of text 9.6"),
        ("to_regnamespace(", "9.5"),
        ("ON CONFLICT", "9.5"),
        ("pg_blocking_pids", "9.6"),
        ("pg_sequence", "10"),
        ("starts_with($", "11"),
        ("starts_with(tg", "11"),
        ("pg_stat_progress_copy", "14"),
    ];

    fn sources(directory: &Path, found: &mut Vec<(String, String)>) {
        for entry in fs::read_dir(directory).expect("the source directory is readable").flatten() {
            let path = entry.path();
            if path.is_dir() {
                sources(&path, found);
            } else {
                found.push((path.display().to_string(), fs::read_to_string(&path).expect("a source is text")));
            }
        }
    }

    #[test]
    fn slony_actions_use_only_postgres_9_1_features() {
        let mut files = Vec::new();
        sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/slony"), &mut files);
        assert!(files.len() > 15, "only {} files", files.len());
        files.retain(|(path, _)| !path.ends_with("catalogue.rs"));
        for (path, text) in files {
            for (line, source_line) in text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"))
            {
                let later = NEWER_SQL_FEATURES.iter().find(|(name, _)| source_line.contains(name));
                assert_eq!(later, None, "{path}:{}: {source_line}", line + 1);
            }
        }
    }

    #[test]
    fn sequence_limits_are_read_without_pg_sequence_before_postgres_10() {
        assert_eq!(
            sequence_query(3, "public.\"O'Hara_seq\"", false),
            "SELECT 3, last_value, increment_by, min_value, max_value FROM public.\"O'Hara_seq\""
        );
        assert!(
            sequence_query(3, "public.\"O'Hara_seq\"", true).ends_with("seqrelid = 'public.\"O''Hara_seq\"'::regclass")
        );
    }
}
