//! Reads the settings that await a restart, and those that should be equal on all servers.

use std::collections::BTreeMap;

use baton_model::outcome::Fault;

use super::recovery_limits::RECOVERY_LIMITS;
use crate::host::postgres::PgSession;

/// With another value, a standby would behave differently after its promotion.
const COMPARED: [&str; 6] = [
    "archive_mode",
    "max_replication_slots",
    "shared_preload_libraries",
    "wal_keep_size",
    "wal_level",
    "wal_log_hints",
];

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
        compared: compared.map(|row| (row.get(0), row.get(1))).collect(),
    })
}
