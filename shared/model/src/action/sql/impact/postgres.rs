//! Detects PostgreSQL keywords and functions that have side effects.

use super::{SqlQuerySideEffect, token::SqlToken};

/// PostgreSQL functions that take effect even in a read-only transaction, or that are only called for their side
/// effects.
const SIDE_EFFECT_FUNCTIONS: &[&str] = &[
    "dblink_exec",
    "dblink_send_query",
    "lo_creat",
    "lo_create",
    "lo_export",
    "lo_from_bytea",
    "lo_import",
    "lo_put",
    "lo_truncate",
    "lo_truncate64",
    "lo_unlink",
    "lowrite",
    "nextval",
    "pg_backup_start",
    "pg_backup_stop",
    "pg_cancel_backend",
    "pg_copy_logical_replication_slot",
    "pg_copy_physical_replication_slot",
    "pg_create_logical_replication_slot",
    "pg_create_physical_replication_slot",
    "pg_create_restore_point",
    "pg_drop_replication_slot",
    "pg_file_rename",
    "pg_file_unlink",
    "pg_file_write",
    "pg_logical_emit_message",
    "pg_logical_slot_get_binary_changes",
    "pg_logical_slot_get_changes",
    "pg_promote",
    "pg_reload_conf",
    "pg_replication_origin_advance",
    "pg_replication_origin_create",
    "pg_replication_origin_drop",
    "pg_replication_slot_advance",
    "pg_rotate_logfile",
    "pg_start_backup",
    "pg_stat_statements_reset",
    "pg_stop_backup",
    "pg_switch_wal",
    "pg_switch_xlog",
    "pg_terminate_backend",
    "pg_wal_replay_pause",
    "pg_wal_replay_resume",
    "pg_xlog_replay_pause",
    "pg_xlog_replay_resume",
    "setval",
];
/// Functions that execute SQL passed as an argument.
const DYNAMIC_SQL_FUNCTIONS: &[&str] = &["dblink", "dblink_open", "query_to_xml", "query_to_xml_and_xmlschema"];

pub(super) fn impacts(tokens: &[SqlToken]) -> Vec<SqlQuerySideEffect> {
    let mut found = Vec::new();
    match tokens.iter().find_map(SqlToken::unquoted_word) {
        None | Some("select" | "with" | "values" | "table" | "show" | "explain") => {}
        Some(
            hidden
            @ ("call" | "do" | "execute" | "fetch" | "set" | "reset" | "begin" | "start" | "commit" | "rollback"),
        ) => {
            found.push(SqlQuerySideEffect::Opaque(hidden.to_uppercase()));
        }
        Some("copy") => found.push(copy_impact(tokens)),
        Some(other) => found.push(SqlQuerySideEffect::Writes(other.to_uppercase())),
    }
    for (at, token) in tokens.iter().enumerate() {
        let next = tokens.get(at + 1);
        if let Some(function) = token.name().filter(|_| next == Some(&SqlToken::Symbol('('))) {
            // Match by prefix, because new versions keep adding `pg_stat_reset*` functions.
            if SIDE_EFFECT_FUNCTIONS.contains(&function) || function.starts_with("pg_stat_reset") {
                found.push(SqlQuerySideEffect::NonTransactional(format!("{function}()")));
            } else if DYNAMIC_SQL_FUNCTIONS.contains(&function) {
                found.push(SqlQuerySideEffect::Opaque(format!("{function}()")));
            }
        }
        let written = match (token.unquoted_word(), next.and_then(SqlToken::name)) {
            (Some("for"), Some("update" | "no" | "share" | "key")) => "FOR UPDATE",
            // Embedded writes: `WITH x AS (DELETE …)`, `SELECT … INTO`, `EXPLAIN ANALYZE UPDATE …`.
            (Some("insert"), Some("into")) => "INSERT",
            (Some("delete"), Some("from")) => "DELETE",
            (Some("merge"), Some("into")) => "MERGE",
            (Some("into"), Some(_)) => "INTO",
            (Some("update"), Some(table)) if is_update_statement(tokens, at, table) => "UPDATE",
            _ => continue,
        };
        found.push(SqlQuerySideEffect::Writes(written.to_owned()));
    }
    found
}

/// A rollback does not undo a COPY that uses a server-side file or program.
fn copy_impact(tokens: &[SqlToken]) -> SqlQuerySideEffect {
    let is_external = |pair: &[SqlToken]| match (pair[0].unquoted_word(), &pair[1]) {
        (Some("to" | "from"), SqlToken::Word(program)) => program == "program",
        (Some("to"), SqlToken::Text(_)) => true,
        _ => false,
    };
    match tokens.windows(2).any(is_external) {
        true => SqlQuerySideEffect::NonTransactional("COPY with a file or a program".to_owned()),
        false => SqlQuerySideEffect::Writes("COPY".to_owned()),
    }
}

/// Whether `update` begins a statement, rather than being a column name or part of FOR UPDATE.
fn is_update_statement(tokens: &[SqlToken], at: usize, next: &str) -> bool {
    let before = at.checked_sub(1).and_then(|before| tokens[before].unquoted_word());
    !matches!(before, Some("for" | "key")) && !matches!(next, "from" | "as")
}
