//! The `mssql.kill_connections` action, which kills all sessions connected to a database.
//!
//! The action repeats KILL instead of switching to SINGLE_USER mode. That mode can give the only connection to another
//! client (errors 924 and 5064), and is refused on a database that is being restored.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::KillConnectionsParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{instance::SqlServerInstanceSession, sessions::KilledSessions};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for KillConnectionsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        instance.require_database(&self.database).await?;
        instance.require_session_visibility(&self.database).await?;
        let found = instance.connected_sessions(&self.database).await?;
        if found.is_empty() {
            return Ok(DryRunObservation::InPlace { note: format!("no sessions are connected to {}", self.database) });
        }
        let descriptions: Vec<String> = found.iter().take(10).map(|session| session.describe()).collect();
        let more = if found.len() > 10 { format!(" and {} more", found.len() - 10) } else { String::new() };
        Ok(DryRunObservation::Differs { change: format!("kill {}{more}", descriptions.join("; ")) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        instance.require_session_visibility(&self.database).await?;
        let mut killed = KilledSessions::default();
        instance.kill_all_sessions(&self.database, &mut killed).await?;
        let summary = format!("{}: killed {} sessions: {}", self.database, killed.count(), killed.describe());
        Ok(ActionSuccess::changed_if(killed.count() > 0, summary, json!({ "ended": killed.json_summary() })))
    }
}
