//! `mssql.log_shipping.state`: reads a database's log shipping configuration, restore position and replication status.
//! It changes nothing, and succeeds on any role.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingStateParams,
    outcome::{DryRunObservation, Fault},
    replication::STATUS_KEY,
};
use serde_json::{Value, json};

use super::{super::instance::SqlServerInstanceSession, backup_alert, health, record};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for LogShippingStateParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        read(self, context).await.map(|(note, _)| DryRunObservation::InPlace { note })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (summary, data) = read(self, context).await?;
        Ok(ActionSuccess::unchanged(summary, data))
    }
}

async fn read(state: &LogShippingStateParams, context: &ActionContext) -> Result<(String, Value), Fault> {
    let mut instance = SqlServerInstanceSession::open(&state.connection, context).await?;
    let database = &state.database;
    let copy = instance.read_database_state(database).await?;
    let restored = instance.restore_state(database).await?;
    let record = record::read(&mut instance, database).await?;
    let saved = record::load_saved(context, &instance, database)?;
    let status = health::read(&mut instance, database, copy.as_ref(), record.as_ref()).await?;
    let lag = status.lag.map(|lag| format!(", from a backup that is {lag} old")).unwrap_or_default();
    let problem = if status.reason.is_empty() { String::new() } else { format!("; {}", status.reason) };
    let shipped = match (&record, &saved) {
        (Some(record), _) => {
            format!("shipped from {} ({}) to {}", record.primary_server, record.source, record.destination)
        }
        (None, Some(record)) => format!("no longer shipped from {}", record.primary_server),
        (None, None) => "not a log shipping secondary".to_owned(),
    };
    let note = format!(
        "{database} at {}: {}, {shipped}, last applied LSN {}{lag}{problem}",
        instance.label(),
        copy.as_ref().map_or("absent".to_owned(), |copy| copy.format_state()),
        restored.as_ref().map_or("unknown".to_owned(), |restored| restored.applied.to_string()),
    );
    let primary_settings = backup_alert::read_settings(&mut instance, database).await?;
    let cannot_commit = health::find_commit_obstacle(&mut instance, database).await?;
    let data = json!({
        "database": database, "copy": copy, "standing": restored,
        "shipping": record, "removed": if record.is_some() { &None } else { &saved }, STATUS_KEY: status,
        "cannot_commit": cannot_commit, "primary_settings": primary_settings,
        "secondary_settings": record.as_ref().or(saved.as_ref()).map(|own| own.settings()),
    });
    Ok((note, data))
}
