//! The settings that must be at least as high on a standby as on its primary.

use baton_agent_host::action::ActionContext;
use baton_model::outcome::Fault;

use super::program::{read_configured_value, run_pg_controldata};
use crate::{postgres::PgSession, postmaster::LocalPgServer};

/// Each setting, with its name in the output of `pg_controldata`.
pub const RECOVERY_LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections"),
    ("max_worker_processes", "max_worker_processes"),
    ("max_wal_senders", "max_wal_senders"),
    ("max_prepared_transactions", "max_prepared_xacts"),
    ("max_locks_per_transaction", "max_locks_per_xact"),
];

/// Returns the primary's values. Replay records them in `pg_control`, also before it pauses or fails for one.
async fn read_required(server: &LocalPgServer, context: &ActionContext) -> Result<Vec<(&'static str, u32)>, Fault> {
    let control = run_pg_controldata(server, context).await?;
    let required = |(setting, label): (&'static str, &str)| {
        let value = control.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(" setting:"))?;
        Some((setting, value.trim().parse().ok()?))
    };
    Ok(RECOVERY_LIMITS.into_iter().filter_map(required).collect())
}

/// Returns the settings that are too low in the configuration files, each with the value that recovery requires.
pub async fn find_low_limits(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<Vec<(&'static str, u32)>, Fault> {
    let mut low = Vec::new();
    for (setting, required) in read_required(server, context).await? {
        if read_configured_value(server, setting, context).await?.parse().is_ok_and(|own: u32| own < required) {
            low.push((setting, required));
        }
    }
    Ok(low)
}

/// Describes the setting because of which a standby has paused its own replay, if any.
pub async fn describe_low_limit(
    server: &LocalPgServer,
    session: &PgSession,
    context: &ActionContext,
) -> Option<String> {
    for (setting, required) in read_required(server, context).await.ok()? {
        let own: i64 = session.row("SELECT current_setting($1)::int8", &[&setting]).await.ok()?.get(0);
        if own < i64::from(required) {
            return Some(format!("{setting} is {own}, but {required} on the primary"));
        }
    }
    None
}
