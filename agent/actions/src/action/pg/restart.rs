//! `pg.restart`: applies the settings of a server that await a restart.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::pg::{PgRestartParams, PgRole, PgStopParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;
use tokio::time::Instant;

use super::{
    server::{
        ConnectedServer, POLL_INTERVAL_MAX, find_and_inspect,
        program::read_configured_value,
        recovery_limits::{describe_low_limit, find_low_limits},
        settings::read_settings,
        state::read_standby_state,
    },
    start_stop::{checkpoint, is_running_as, start, stop_standby},
};
use crate::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};

/// How long a standby may take to reconnect to a primary that has just restarted, and to replay its new limits.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);

impl ConnectedServer<'_> {
    /// Waits until the standby streams and has replayed what its upstream had then, or until its replay is held.
    async fn wait_for_upstream(&self, within: Duration) -> Result<bool, Fault> {
        let (deadline, mut backoff, mut goal) = (Instant::now() + within, PollBackoff::up_to(POLL_INTERVAL_MAX), None);
        loop {
            let state = read_standby_state(&self.session).await?;
            goal = goal.or(state.upstream_wal_end.filter(|_| state.upstream.is_some()));
            if state.is_paused || state.delay_ms > 0 || goal.is_some_and(|goal| state.replayed >= goal) {
                return Ok(true);
            }
            if Instant::now() >= deadline || !backoff.pause(self.context).await {
                return Ok(false);
            }
        }
    }

    /// Returns the settings that a restart would change now.
    async fn find_reasons_to_restart(&self, role: PgRole) -> Result<Vec<String>, Fault> {
        let Self { server, session, context, .. } = self;
        if role == PgRole::Standby {
            self.wait_for_upstream(RECONNECT_TIMEOUT.min(context.time_left() / 2)).await?;
        }
        if let Err(error) = read_configured_value(server, "port", context).await {
            let message = format!("{} would not start with its configuration: {}", server.name, error.message);
            return Err(Fault::new(btn::PG_START_FAILED, message, "Correct the file. The server was not stopped."));
        }
        session.batch("SELECT FROM pg_file_settings").await?;
        let mut pending = read_settings(session).await?.pending_restart;
        if role == PgRole::Standby {
            let low = find_low_limits(server, context).await?;
            pending.retain(|name| low.iter().all(|(limit, _)| limit != name));
            pending.extend(describe_low_limit(server, session, context).await);
        }
        Ok(pending)
    }
}

#[async_trait]
impl HostAction for PgRestartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let name = server.name.clone();
        if !is_running_as(self.role, &status) {
            return Ok(DryRunObservation::Differs { change: format!("start {name}: {}", status.describe()) });
        }
        Ok(match ConnectedServer::connect(server, status, context).await?.find_reasons_to_restart(self.role).await? {
            reasons if reasons.is_empty() => DryRunObservation::InPlace { note: format!("{name} needs no restart") },
            reasons => DryRunObservation::Differs { change: format!("restart {name} for {}", reasons.join(", ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        // Otherwise an earlier attempt has stopped the server, or it has another role and the start refuses it.
        if is_running_as(self.role, &status) {
            match self.role {
                PgRole::Primary => {
                    PgStopParams { server: self.server.clone(), checkpoint: true, read_log: false }
                        .act(context)
                        .await?;
                }
                PgRole::Standby => {
                    // Commits may wait for this standby, so flush its buffers while it still confirms them.
                    checkpoint(&server, &status, context).await?;
                    stop_standby(&server, context).await?;
                }
            }
        }
        let (status, summary) = (start(&server, self.role, context).await?, format!("restarted {}", server.name));
        if self.role == PgRole::Standby
            && !ConnectedServer::connect(server, status, context).await?.wait_for_upstream(context.time_left()).await?
        {
            let message = format!("{summary}, but it has not caught up with its upstream");
            return Err(Fault::new(btn::PG_CANNOT_FOLLOW, message, "Check the PostgreSQL log on the host.").into());
        }
        Ok(ActionSuccess::changed(summary, json!({})))
    }
}
