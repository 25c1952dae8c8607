//! `pg.finish_shutdown`: lets a stopping primary write its shutdown checkpoint, which keeps its unlogged tables.

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::Signal,
};
use baton_model::{
    action::pg::PgFinishShutdownParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    POLL_INTERVAL_MAX, WALSENDER_STALL_TIMEOUT, WalSenderTracker, find_and_inspect, has_unlogged_tables,
    kill_processes, state_timeout_failure,
};
use crate::{
    PostgreSql,
    postmaster::{LocalPgServer, LocalPgServerStatus, PgControlState},
};

async fn is_needed(server: &LocalPgServer, status: &LocalPgServerStatus, context: &ActionContext) -> bool {
    status.is_stopping_primary() && has_unlogged_tables(server, context.lookup_timeout()).await
}

#[async_trait]
impl HostAction<PostgreSql> for PgFinishShutdownParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        Ok(match is_needed(&server, &status, context).await {
            true => DryRunObservation::Differs { change: format!("finish the shutdown of {}", server.name) },
            false => DryRunObservation::InPlace { note: format!("{}: {}", server.name, status.describe()) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (server, mut status) = find_and_inspect(&self.server, context).await?;
        if !is_needed(&server, &status, context).await {
            return Ok(ActionSuccess::unchanged(format!("{}: {}", server.name, status.describe()), Value::Null));
        }

        server.signal(&status, Signal::INT)?;
        let mut kill_at = Instant::now() + context.time_left() / 2;
        let mut senders = WalSenderTracker::default();
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        let stopping: Vec<(i32, u64)> = status.processes.iter().map(|own| (own.pid, own.started_ticks)).collect();
        while !status.processes.is_empty() {
            // After the checkpoint, the server waits only for its standbys and its archiver, which can catch up later.
            if status.control.state == PgControlState::Stopped {
                kill_at = kill_at.min(Instant::now() + WALSENDER_STALL_TIMEOUT);
            }
            if Instant::now() >= kill_at {
                kill_processes(&server, &status)?;
            }
            senders.terminate_stalled(&server, &status, context)?;

            if !backoff.pause(context).await {
                return Err(state_timeout_failure(&server, &status));
            }
            status = server.inspect(context.lookup_timeout()).await?;
            // `pg_ctl restart` may have started a new server meanwhile.
            status.processes.retain(|own| stopping.contains(&(own.pid, own.started_ticks)));
        }
        Ok(ActionSuccess::changed(format!("finished the shutdown of {}", server.name), Value::Null))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
