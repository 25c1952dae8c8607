//! The `mssql.log_shipping.remove` action, which removes log shipping from a secondary.
//!
//! SQL Server's removal procedure deletes the directory settings, the last file names and the history. The action
//! therefore saves them to the host's disk first, so that a repeated run can still read them.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingRemoveParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    super::instance::SqlServerInstanceSession,
    record::{self, SavedLogShippingSecondary},
};
use crate::{SqlServer, client::text::literal};

/// The action is safe to retry, because removing log shipping a second time changes nothing.
#[async_trait]
impl HostAction<SqlServer> for LogShippingRemoveParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let database = &self.database;
        Ok(match record::read(&mut instance, database).await? {
            Some(record) => DryRunObservation::Differs {
                change: format!(
                    "remove log shipping of {database} from {} (files come from {} to {}; last copied {}, last restored {})",
                    record.primary_server,
                    record.source,
                    record.destination,
                    record.last_copied_file.as_deref().unwrap_or("none"),
                    record.last_restored_file.as_deref().unwrap_or("none"),
                ),
            },
            None => DryRunObservation::InPlace {
                note: format!("{database} is not a log shipping secondary on {}", instance.label()),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let database = &self.database;
        let Some(record) = record::read(&mut instance, database).await? else {
            let summary = format!("{database} is not a log shipping secondary on {}", instance.label());
            return Ok(ActionSuccess::unchanged(
                summary,
                result_data(None, record::load_saved(context, &instance, database)?),
            ));
        };
        let path = record::save(context, &instance, database, &record)?;
        context.output().line(format!("log shipping record saved to {}: {}", path.display(), json!(record)));
        let sql = format!(
            "EXEC master.dbo.sp_delete_log_shipping_secondary_database @secondary_database = {}",
            literal(database)
        );
        // Error 32014 means that log shipping was already removed. Any other error may have occurred after the removal
        // took effect, so check the state.
        if let Err(error) = instance.batch(&sql).await {
            match record::read(&mut instance, database).await {
                Ok(None) => {}
                Ok(Some(_)) => return Err(error.into()),
                Err(_) => return Err(ActionFailure::UnknownOutcome(error.into())),
            }
        }
        let summary = format!(
            "log shipping of {database} from {} was removed; files came from {} to {}",
            record.primary_server, record.source, record.destination
        );
        Ok(ActionSuccess { summary, data: result_data(Some(&record), None), changed: None })
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        Ok(result_data(None, record::load_saved(context, &instance, &self.database)?))
    }
}

/// Builds the result data from the current or the saved log shipping record, so that a repeated run gets the same data.
/// Returns null if this host never had a record.
fn result_data(record: Option<&SavedLogShippingSecondary>, saved: Option<SavedLogShippingSecondary>) -> Value {
    json!(record.or(saved.as_ref()))
}
