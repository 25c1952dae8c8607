//! Reads the settings that await a restart, and those that should be equal on all servers.

use std::collections::BTreeMap;

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        ownership,
    },
};
use baton_model::outcome::Fault;

use super::{
    libraries, missing_socket::MissingSocket, program::read_configured_value, recovery_limits::RECOVERY_LIMITS,
    tls_files::describe_unusable_tls_file,
};
use crate::{
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// With another value, a standby would behave differently after its promotion.
const COMPARED: [&str; 10] = [
    "archive_command",
    "archive_mode",
    "fsync",
    "listen_addresses",
    "max_replication_slots",
    "shared_preload_libraries",
    "ssl",
    "wal_keep_size",
    "wal_level",
    "wal_log_hints",
];

/// Lists the `pg_hba.conf` rules that admit clients over the network, as a digest and a line number. Rules for
/// replication roles are left out, because each server may name only the others. A missing file has no rules.
const CLIENT_RULES_QUERY: &str =
    "SELECT left(encode(sha256(textsend(concat_ws(' ', database, user_name, address, netmask))), 'hex'), 8),
    line_number FROM pg_hba_file_rules WHERE type <> 'local' AND auth_method <> 'reject' AND database <> '{replication}'
    AND NOT user_name <@ ARRAY(SELECT rolname::text FROM pg_roles WHERE rolreplication)
    AND (SELECT (pg_stat_file(current_setting('hba_file'), true)).size IS NOT NULL)";
/// Whether the next reload of `pg_hba.conf` admits this session's user to its database without a password. A file with
/// an invalid rule is not loaded. A group or a pattern is assumed to admit the user, and never to refuse it.
const AGENT_LOGIN_QUERY: &str = "SELECT current_user::text, count(*) = 0 OR bool_or(auth_method IS NULL)
    OR coalesce((array_agg(auth_method IN ('peer', 'trust')) FILTER (WHERE type = 'local'
        AND (database && ARRAY['all', current_database()::text] AND user_name && ARRAY['all', current_user::text]
        OR auth_method IN ('peer', 'trust') AND concat(database, user_name) ~ '[+/]|same')))[1], false)
    FROM pg_hba_file_rules WHERE (SELECT (pg_stat_file(current_setting('hba_file'), true)).size IS NOT NULL)";
/// Finds what a reload ignores, but a start fails on. A change that awaits a restart has the same error as an invalid
/// value.
///
/// The views also report errors that a start ignores: in settings that are checked against a catalog or the current
/// transaction, in those of extensions, and in valid rules that cannot match, such as `hostssl` without TLS. Only an
/// invalid rule has no method.
const START_ERROR_QUERY: &str = "SELECT coalesce(
    (SELECT min(concat('invalid value for ', name, ' in ', sourcefile, ', line ', sourceline)) FROM pg_file_settings file
        WHERE error IS NOT NULL AND name !~* '[.]|^transaction_(isolation|read_only|deferrable)$'
        AND lower(name) NOT IN ('default_table_access_method', 'default_tablespace', 'default_text_search_config',
            'synchronized_standby_slots')
        AND (SELECT NOT pending_restart FROM pg_settings WHERE lower(name) = lower(file.name))),
    (SELECT min('pg_hba.conf, line ' || line_number || ': ' || error) FROM pg_hba_file_rules WHERE auth_method IS NULL
        AND (SELECT (pg_stat_file(current_setting('hba_file'), true)).size IS NOT NULL)))";
/// More rules are not compared, because a sample's size is limited.
const CLIENT_RULES_MAX: usize = 200;

pub struct ServerSettings {
    pub pending_restart: Vec<String>,
    pub compared: BTreeMap<String, String>,
}

/// Sees a changed file even before a reload, but only in a session that has read `pg_file_settings`.
pub async fn read_settings(session: &PgSession) -> Result<ServerSettings, Fault> {
    let names = Vec::from_iter(RECOVERY_LIMITS.map(|(name, _)| name).into_iter().chain(COMPARED));
    let sql = "SELECT name, current_setting(name), pending_restart FROM pg_settings
        WHERE pending_restart OR name = ANY($1) ORDER BY 1";
    let rows = session.rows(sql, &[&names]).await?;
    let compared = rows.iter().filter(|row| names.contains(&row.get(0)));
    Ok(ServerSettings {
        pending_restart: rows.iter().filter(|row| row.get(2)).map(|row| row.get(0)).collect(),
        compared: compared.map(|row| (row.get(0), comparable_value(row.get(0), row.get(1)).to_owned())).collect(),
    })
}

/// Drops the parts of a value that may differ between hosts, or hold a password.
fn comparable_value<'a>(name: &str, value: &'a str) -> &'a str {
    match name {
        // After a quote, a word may be part of a variable's value.
        "archive_command" => {
            let value = value.split(['\'', '"']).next().unwrap_or_default();
            let program = value.split_whitespace().find(|word| !word.contains('=')).unwrap_or_default();
            program.rsplit('/').next().unwrap_or_default()
        }
        // A virtual IP needs a wildcard.
        "listen_addresses" if value.split(',').any(|address| matches!(address.trim(), "*" | "0.0.0.0" | "::")) => "*",
        "listen_addresses" => "specific addresses",
        _ => value,
    }
}

pub async fn read_client_rules(session: &PgSession) -> Result<Option<BTreeMap<String, i32>>, Fault> {
    let rows = session.rows(CLIENT_RULES_QUERY, &[]).await?;
    Ok((rows.len() <= CLIENT_RULES_MAX).then(|| rows.iter().map(|row| (row.get(0), row.get(1))).collect()))
}

/// Says so if `pg_hba.conf` has been edited to refuse the agent. Failovers and repairs reload the file.
pub async fn describe_agent_lockout(session: &PgSession) -> Result<Option<String>, Fault> {
    let row = session.row(AGENT_LOGIN_QUERY, &[]).await?;
    let (user, is_admitted): (&str, bool) = (row.get(0), row.get(1));
    Ok((!is_admitted).then(|| {
        format!("the next reload of pg_hba.conf locks the agent out. Make \"local all {user} peer\" its first rule")
    }))
}

/// Like [`read_start_error`], but also runs the server's program and checks its libraries. Call it before a restart.
pub async fn find_start_obstacle(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    session: &PgSession,
    context: &ActionContext,
) -> Result<Option<String>, Fault> {
    let preloaded = match read_configured_value(server, "shared_preload_libraries", context).await {
        Ok(value) => libraries::parse_list(&value).collect(),
        Err(error) => return Ok(Some(error.message)),
    };
    Ok(match libraries::find_unusable(preloaded, server, session, context).await?.first() {
        Some(library) => Some(format!("shared_preload_libraries lists {library}")),
        None => read_start_error(server, status, session, context).await?,
    })
}

pub async fn read_start_error(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    session: &PgSession,
    context: &ActionContext,
) -> Result<Option<String>, Fault> {
    if is_data_directory_too_open(server, context).await {
        return Ok(Some(format!("the data directory {} must have mode 0700 or 0750", server.data.display())));
    }
    if MissingSocket::find(server, status, context).await.is_some_and(|socket| !socket.has_directory) {
        return Ok(Some("the directory of its Unix socket is missing".to_owned()));
    }

    match session.row(START_ERROR_QUERY, &[]).await?.get(0) {
        None => describe_unusable_tls_file(server, session, context).await,
        error => Ok(error),
    }
}

async fn is_data_directory_too_open(server: &LocalPgServer, context: &ActionContext) -> bool {
    let data = server.data.clone();
    let read_mode = move |call: &BlockingCallHandle| {
        call.enter(&data)?;
        Ok(ownership::mode(&data.metadata()?))
    };
    blocking::run_blocking_io(context.lookup_timeout(), read_mode).await.is_ok_and(|mode| mode & 0o027 != 0)
}
