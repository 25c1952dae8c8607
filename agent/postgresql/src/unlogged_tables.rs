//! Finds the unlogged relations of one PostgreSQL database that hold data. No kind of replication carries them.

use baton_agent_host::action::unreplicated::{is_disposable, unreadable_tables_fault};
use baton_model::outcome::Fault;

use crate::postgres::{PgError, PgSession};

/// The sequence of an unlogged table's column shares the fate of that table.
const RELATIONS_QUERY: &str = "SELECT
    quote_ident(current_database()) || '.' || quote_ident(nspname) || '.' || quote_ident(relname), relkind = 'S'
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS (
        SELECT 1 FROM pg_depend JOIN pg_class owner ON owner.oid = refobjid
        WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = classid AND owner.relpersistence = 'u'))
    ORDER BY 1";
const IS_SEQUENCE_MOVED: &str =
    "is_called OR last_value <> (SELECT seqstart FROM pg_sequence WHERE seqrelid = own.tableoid)";
/// Longer than `deadlock_timeout`, after which autovacuum gives way.
const LIMIT_LOCK_WAITS: &str = "SET lock_timeout = '3s'";

/// What to do about the tables that are empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyTables {
    Ignore,
    /// Wait for running writes, and block new ones until the session ends.
    KeepEmpty,
}

/// Returns the qualified names of the relations that hold data, and are not `disposable`.
pub(super) async fn find_unlogged_data(
    session: &PgSession,
    disposable: &[String],
    empty: EmptyTables,
) -> Result<Vec<String>, Fault> {
    if session.supports_lock_timeout() {
        session.batch(LIMIT_LOCK_WAITS).await?;
    }
    if empty == EmptyTables::KeepEmpty {
        session.batch("BEGIN").await?;
    }

    let mut found = Vec::new();
    for row in session.rows(RELATIONS_QUERY, &[]).await? {
        let name: String = row.get(0);
        if is_disposable(&name, disposable) {
            continue;
        }
        let has_data = match row.get(1) {
            true => query_boolean(session, &format!("SELECT {IS_SEQUENCE_MOVED} FROM {name} AS own")).await,
            false => has_rows(session, &name, empty).await,
        };
        if has_data.map_err(|error| unreadable_tables_fault(&name, &error.to_string()))? {
            found.push(name);
        }
    }
    Ok(found)
}

async fn has_rows(session: &PgSession, table: &str, empty: EmptyTables) -> Result<bool, PgError> {
    let query = format!("SELECT EXISTS (SELECT 1 FROM ONLY {table})");
    let has_rows = query_boolean(session, &query).await?;
    if has_rows || empty == EmptyTables::Ignore {
        return Ok(has_rows);
    }

    session.batch(&format!("LOCK TABLE ONLY {table} IN SHARE MODE")).await?;
    query_boolean(session, &query).await
}

async fn query_boolean(session: &PgSession, query: &str) -> Result<bool, PgError> {
    Ok(session.row(query, &[]).await?.get(0))
}
