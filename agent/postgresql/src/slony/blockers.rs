//! Finds the sessions whose locks would block SET ADD TABLE or MOVE SET.
//!
//! The subscriber's slon applies MOVE SET after the old origin has committed it, and without a lock timeout. While it
//! waits, neither node accepts writes. Applying a SYNC needs none of these locks, so replication looks healthy.

use baton_model::{outcome::Fault, time::TimeSpan};

use super::{catalogue::activity_view, coverage::abbreviate, node::SlonyNode, state::SET_ID};
use crate::postgres::PgSession;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockingLockScope {
    /// The tables that Slony locks exclusively for every configuration change. `pg_dump` holds share locks on them.
    SlonyTables,
    /// Also the replicated tables, whose triggers MOVE SET alters. Applications use these until they are stopped.
    AllTables,
}

/// Describes each blocking session, as in `pid 4711 (user backup, application pg_dump) in fdb on B`.
pub(super) async fn find_blockers(
    session: &PgSession,
    node: &SlonyNode,
    scope: BlockingLockScope,
) -> Result<Vec<String>, Fault> {
    let (schema, activity) = (node.schema(), activity_view(session));
    let includes_set = scope == BlockingLockScope::AllTables;
    // Before 9.5, enabling a trigger takes an ACCESS EXCLUSIVE lock.
    let readers_block = !session.is_version_at_least(90_500);

    // Autovacuum gives way by itself.
    let sql = format!(
        "SELECT pid, coalesce(usename::text, '-'), coalesce(nullif(application_name, ''), '-') FROM {activity}
          WHERE datname = current_database() AND application_name NOT LIKE 'slon.%' AND query NOT LIKE 'autovacuum:%'
            AND pid IN (
                SELECT l.pid FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = relnamespace
                 WHERE granted AND (
                       nspname = '{schema}' AND relname IN ('sl_event_lock', 'sl_config_lock') AND mode = 'AccessShareLock'
                    OR {includes_set} AND c.oid IN (SELECT tab_reloid FROM {schema}.sl_table WHERE tab_set = {SET_ID})
                       AND xact_start < now() - interval '2 seconds'
                       AND ({readers_block} OR mode NOT IN ('AccessShareLock', 'RowShareLock'))))
          ORDER BY pid"
    );
    describe_sessions(session, node, &sql).await
}

/// Describes each session that has a lock on an application's table, in a transaction of at least `age`.
pub(super) async fn find_long_transactions(
    session: &PgSession,
    node: &SlonyNode,
    tables: &[String],
    age: TimeSpan,
) -> Result<Vec<String>, Fault> {
    let oids = session.row("SELECT $1::text[]::regclass[]::oid[]::text", &[&tables]).await?;
    let oids: String = oids.get(0);
    let (activity, age_ms) = (activity_view(session), age.as_millis());
    let sql = format!(
        "SELECT pid, coalesce(usename::text, '-'), coalesce(nullif(application_name, ''), '-') FROM {activity}
          WHERE datname = current_database() AND query NOT LIKE 'autovacuum:%'
            AND xact_start <= now() - interval '{age_ms} milliseconds'
            AND pid IN (SELECT l.pid FROM pg_locks l WHERE granted AND relation = ANY ('{oids}'::oid[]))
          ORDER BY pid"
    );
    describe_sessions(session, node, &sql).await
}

async fn describe_sessions(session: &PgSession, node: &SlonyNode, sql: &str) -> Result<Vec<String>, Fault> {
    let rows = session.rows(sql, &[]).await?;

    let descriptions = rows.iter().map(|row| {
        let (pid, user, application): (i32, String, String) = (row.get(0), row.get(1), row.get(2));
        format!("pid {pid} (user {user}, application {application}) in {node}")
    });
    Ok(descriptions.collect())
}

pub(super) fn blocked_fault(sessions: &[String]) -> Fault {
    Fault::new(
        btn::SET_CANNOT_MOVE,
        format!("MOVE SET would be blocked by {}", abbreviate(sessions)),
        "Wait for that session, or end it with pg_terminate_backend(PID), then retry. To avoid this, exclude Slony's \
         schema from pg_dump.",
    )
}
