//! Detects SQL Server keywords and procedures that have side effects.

use super::{DatabaseKind, SqlQuerySideEffect, token::SqlToken};

/// Read-only system procedures.
const READ_ONLY_PROCEDURES: &[&str] = &[
    "sp_columns",
    "sp_databases",
    "sp_lock",
    "sp_readerrorlog",
    "sp_spaceused",
    "sp_tables",
    "sp_who",
    "sp_who2",
    "xp_fixeddrives",
    "xp_msver",
    "xp_readerrorlog",
];
/// Procedures with effects outside the transaction.
const SIDE_EFFECT_PROCEDURES: &[&str] = &[
    "sp_cycle_errorlog",
    "sp_oacreate",
    "sp_oamethod",
    "sp_send_dbmail",
    "sp_start_job",
    "sp_stop_job",
    "xp_cmdshell",
    "xp_create_subdir",
    "xp_delete_file",
    "xp_delete_files",
    "xp_instance_regwrite",
    "xp_logevent",
    "xp_regdeletekey",
    "xp_regdeletevalue",
    "xp_regwrite",
];

/// Finds the side effects in a T-SQL batch. Every word is checked, because T-SQL needs no statement separator, so a
/// statement can begin anywhere. The keywords are reserved words, so they cannot be confused with unquoted column
/// names.
pub(super) fn impacts(tokens: &[SqlToken]) -> Vec<SqlQuerySideEffect> {
    let mut found = Vec::new();
    let begins =
        ["select", "with", "declare", "set", "if", "begin", "use", "print", "while", "waitfor", "exec", "execute"];
    if tokens
        .first()
        .and_then(SqlToken::name)
        .is_some_and(|first| !begins.contains(&first) && !is_modifying_keyword(first))
    {
        // The first statement of a batch may call a procedure without EXEC.
        found.push(procedure_impact(tokens));
    }
    for (at, token) in tokens.iter().enumerate() {
        let after = &tokens[at + 1..];
        let next = after.first().and_then(SqlToken::name).unwrap_or_default();
        let Some(word) = token.unquoted_word() else { continue };
        found.push(match word {
            "restore" if matches!(next, "headeronly" | "filelistonly" | "labelonly" | "verifyonly") => continue,
            "backup" | "checkpoint" | "commit" | "kill" | "reconfigure" | "restore" | "rollback" | "shutdown" => {
                SqlQuerySideEffect::NonTransactional(word.to_uppercase())
            }
            "alter" if matches!(next, "availability" | "database" | "endpoint" | "server") => {
                SqlQuerySideEffect::NonTransactional(format!("ALTER {}", next.to_uppercase()))
            }
            "next" if next == "value" => SqlQuerySideEffect::NonTransactional("NEXT VALUE FOR".to_owned()),
            "exec" | "execute" => procedure_impact(after),
            "openquery" => openquery_impact(after),
            "dbcc" | "opendatasource" | "openrowset" => SqlQuerySideEffect::Opaque(word.to_uppercase()),
            // Here MERGE is a query hint, not a statement: INNER MERGE JOIN or OPTION (MERGE UNION).
            "merge" if matches!(next, "join" | "union") => continue,
            _ if is_modifying_keyword(word) && !is_temporary(after) => SqlQuerySideEffect::Writes(word.to_uppercase()),
            _ => continue,
        });
    }
    found
}

/// Whether a keyword begins a statement with side effects.
fn is_modifying_keyword(word: &str) -> bool {
    let writes = [
        "alter", "create", "delete", "deny", "drop", "grant", "insert", "into", "merge", "revoke", "truncate", "update",
    ];
    let acts = ["backup", "checkpoint", "commit", "dbcc", "kill", "reconfigure", "restore", "rollback", "shutdown"];
    writes.contains(&word) || acts.contains(&word)
}

/// Whether the target is a temporary table or a table variable, which disappears with the session.
fn is_temporary(after: &[SqlToken]) -> bool {
    let table =
        after.iter().filter_map(SqlToken::name).find(|name| !["into", "table", "from", "if", "exists"].contains(name));
    table.is_some_and(|name| name.starts_with(['#', '@']))
}

/// The impact of `OPENQUERY(server, 'SELECT …')`, given the tokens after `OPENQUERY`. The remote query is always a
/// string literal.
fn openquery_impact(after: &[SqlToken]) -> SqlQuerySideEffect {
    let texts =
        after.iter().skip_while(|token| **token != SqlToken::Symbol(',')).skip(1).map_while(|token| match token {
            SqlToken::Text(text) => Some(text.as_str()),
            SqlToken::Word(_) | SqlToken::Quoted(_) | SqlToken::Symbol(_) => None,
        });
    let remote_query = texts.collect::<Vec<_>>().join("'");
    match SqlQuerySideEffect::of(DatabaseKind::Sqlserver, &remote_query) {
        SqlQuerySideEffect::Reads if !remote_query.is_empty() => SqlQuerySideEffect::Reads,
        SqlQuerySideEffect::NonTransactional(what) => SqlQuerySideEffect::NonTransactional(what),
        SqlQuerySideEffect::Reads | SqlQuerySideEffect::Opaque(_) | SqlQuerySideEffect::Writes(_) => {
            SqlQuerySideEffect::Opaque("OPENQUERY".to_owned())
        }
    }
}

/// The impact of the called procedure, given the tokens after `EXEC`.
fn procedure_impact(after: &[SqlToken]) -> SqlQuerySideEffect {
    let assigns_result = after.get(1) == Some(&SqlToken::Symbol('='));
    let mut called = "";
    let mut expected = true;
    for token in after.iter().skip(if assigns_result { 2 } else { 0 }) {
        match token.name() {
            Some(part) if expected => (called, expected) = (part, false),
            None if *token == SqlToken::Symbol('.') => expected = true,
            _ => break,
        }
    }
    match called {
        _ if called.starts_with("sp_help") || READ_ONLY_PROCEDURES.contains(&called) => SqlQuerySideEffect::Reads,
        _ if SIDE_EFFECT_PROCEDURES.contains(&called) => SqlQuerySideEffect::NonTransactional(called.to_owned()),
        "" => SqlQuerySideEffect::Opaque("EXEC".to_owned()),
        _ => SqlQuerySideEffect::Opaque(called.to_owned()),
    }
}
