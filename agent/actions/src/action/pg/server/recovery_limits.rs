//! The settings that must be at least as high on a standby as on its primary.

use super::program::run_pg_controldata;
use crate::{
    action::ActionContext,
    host::{postgres::PgSession, postmaster::LocalPgServer},
};

/// Each setting, with its name in the output of `pg_controldata`.
pub const RECOVERY_LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections"),
    ("max_worker_processes", "max_worker_processes"),
    ("max_wal_senders", "max_wal_senders"),
    ("max_prepared_transactions", "max_prepared_xacts"),
    ("max_locks_per_transaction", "max_locks_per_xact"),
];

/// Describes the setting because of which a standby has paused its own replay, if any. Replay records the primary's
/// values in `pg_control` before it pauses.
pub async fn describe_low_limit(
    server: &LocalPgServer,
    session: &PgSession,
    context: &ActionContext,
) -> Option<String> {
    let control = run_pg_controldata(server, context).await.ok()?;
    for (setting, label) in RECOVERY_LIMITS {
        let required = control.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(" setting:"))?;
        let required: i32 = required.trim().parse().ok()?;
        let own: i32 = session.row("SELECT current_setting($1)::int4", &[&setting]).await.ok()?.get(0);
        if own < required {
            return Some(format!("{setting} is {own}, but {required} on the primary"));
        }
    }
    None
}
