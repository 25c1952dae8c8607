//! `replica.stop`: runs `pg.stop`, and reports the position of a clean shutdown.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::{pg::PgStopParams, replica::ReplicaStopParams},
    outcome::{DryRunObservation, Fault},
    replication::ReplicaState,
};
use serde_json::Value;

use super::{position, with_state};
use crate::{PostgreSql, pg::server::find_and_inspect};

fn pg_stop(params: &ReplicaStopParams) -> PgStopParams {
    let ReplicaStopParams { server, checkpoint, exempt } = params.clone();
    PgStopParams { server, checkpoint, read_log: false, exempt }
}

async fn add_state(params: &ReplicaStopParams, data: Value, context: &ActionContext) -> Result<Value, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    let position = status.wal_end().map(|end| position(&status, server.timeline(&status.control), end));
    // Without `standby.signal`, the server could restart as a primary and write more WAL.
    let is_final = position.is_some() && status.has_standby_signal;
    Ok(with_state(data, &ReplicaState { position, is_final, ..Default::default() }))
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaStopParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        pg_stop(self).observe(context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let stopped = pg_stop(self).act(context).await?;
        Ok(ActionSuccess { data: add_state(self, stopped.data, context).await?, ..stopped })
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        add_state(self, pg_stop(self).unchanged_data(context).await?, context).await
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
