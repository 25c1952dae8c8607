//! `pg.shut_down`: stops a server for a planned stop of its group.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pg::PgShutDownParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::{
    server::find_and_inspect,
    stop::{note_forced_shutdown, stop_primary, stop_standby},
};
use crate::{PostgreSql, postmaster::PgServerMode};

#[async_trait]
impl HostAction<PostgreSql> for PgShutDownParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let description = format!("{}: {}", server.name, status.describe());
        Ok(match status.mode() {
            PgServerMode::Down => DryRunObservation::InPlace { note: description },
            _ => DryRunObservation::Differs { change: format!("shut down {description}") },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let stuck_session = match status.mode() {
            PgServerMode::Writable => stop_primary(&server, status, context).await?,
            PgServerMode::ReadOnly | PgServerMode::Down => stop_standby(&server, context).await.map(|_| None)?,
        };
        let summary = note_forced_shutdown(format!("shut down {}", server.name), stuck_session);
        Ok(ActionSuccess::changed(summary, Value::Null))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
