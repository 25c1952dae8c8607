//! Frees a standby whose `restore_command` hangs, as it does when the archive was lost together with the primary.
//!
//! A standby runs that command as soon as its upstream is gone, and neither reloads nor is promoted until it returns.
//! Killing the command is fatal to the server, so the standby is restarted without it.

use std::time::Duration;

use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess},
    system::processes,
};
use baton_model::{
    action::pg::{PgRole, PgServer},
    outcome::Fault,
};

use super::{
    server::{find_and_inspect, open_session},
    start::{or_closed, start},
    stop::stop_standby,
};

const HUNG_AFTER: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_PID_QUERY: &str = "SELECT max(pid) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'";

/// Runs `work`, which must need no WAL from the archive. If `restore_command` hangs meanwhile, restarts the standby and
/// runs `work` again. The command then stays disabled until `enable_restore_command` is called.
pub(super) async fn despite_hung_restore_command<Work: Future<Output = Result<ActionSuccess, ActionFailure>>>(
    location: &PgServer,
    context: &ActionContext,
    work: impl Fn() -> Work,
) -> Result<ActionSuccess, ActionFailure> {
    let hang = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // A server that cannot be examined is not restarted, and `work` reports what is wrong with it.
            if is_hung(location, context).await.unwrap_or(false) {
                break;
            }
        }
    };
    tokio::select! {
        result = work() => return result,
        () = hang => {}
    }
    restart_without_restore_command(location, context).await?;
    let success = work().await?;
    let summary = format!("{}; it was restarted first, because its restore_command hung", success.summary);
    Ok(ActionSuccess::changed(summary, success.data))
}

/// Older versions have no wait event for the command, so this looks for a child of the startup process.
async fn is_hung(location: &PgServer, context: &ActionContext) -> Result<bool, Fault> {
    let (server, status) = find_and_inspect(location, context).await?;
    let startup: Option<i32> = match status.is_closed_standby() {
        true => status.child("startup").map(|process| process.pid),
        false => open_session(&server, &status, context).await?.row(STARTUP_PID_QUERY, &[]).await?.get(0),
    };
    let mut children = processes::all().await?.into_iter().filter(|process| Some(process.parent) == startup);
    // A promotion removes `standby.signal` before it runs `recovery_end_command`.
    Ok(status.has_standby_signal && children.any(|child| processes::age(child.pid) >= Some(HUNG_AFTER)))
}

async fn restart_without_restore_command(location: &PgServer, context: &ActionContext) -> Result<(), ActionFailure> {
    let (server, before) = find_and_inspect(location, context).await?;
    context.output().line(format!("restarting {} without its restore_command, which hangs", server.name));
    server.save_wal_sources(&before, None, None, true)?;
    server.write_settings(&before, &[("restore_command", "")])?;
    stop_standby(&server, context).await?;
    let after = or_closed(start(&server, PgRole::Standby, context), &server, context).await?;
    Ok(server.continue_incarnation(&before, &after)?)
}
