//! The `mssql.log_shipping.recover` action, which brings a restoring database online. No further log backup can be
//! applied after that.
//!
//! The action is also the undo for a tail-log backup, which leaves the database RESTORING. If the backup step was
//! interrupted, the backup may still be running on the server. The action therefore waits for it to finish first.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingRecoverParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    super::{
        database_copy::SqlServerDatabaseState,
        instance::SqlServerInstanceSession,
        owner::{self, OwnedDatabases},
        restoring::{recover, unconfirmed_recovery_failure},
        sessions::KilledSessions,
    },
    recovery_marker,
};
use crate::{SqlServer, client::text::name};

/// Poll interval while a backup is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether a log backup started by Baton is running, and the database's state. The state is read last, so it
/// also reflects a backup that finishes between the two queries.
async fn read_backup_and_state(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<(bool, SqlServerDatabaseState), Fault> {
    // Find Baton's backups by the program name of their session. They cannot be found by database, because
    // `sys.dm_exec_requests` shows the session's current database instead of the one being backed up.
    const BACKUPS: &str = "SELECT r.session_id FROM sys.dm_exec_requests r \
                           JOIN sys.dm_exec_sessions s ON s.session_id = r.session_id \
                           WHERE r.command = 'BACKUP LOG' AND s.program_name = 'baton'";
    let is_backup_running = !instance.rows(BACKUPS, &[]).await?.is_empty();
    Ok((is_backup_running, instance.require_database(database).await?))
}

/// Waits until no running backup can change the database's state, and returns that state.
async fn wait_for_backup(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<SqlServerDatabaseState, ActionFailure> {
    loop {
        let (is_backup_running, copy) = read_backup_and_state(instance, database).await?;
        if !is_backup_running || !copy.is_writable() {
            return Ok(copy);
        }
        let context = instance.context();
        context.progress(format!("{database} is online, but a log backup is still running"), None);
        if !context.sleep(POLL_INTERVAL).await {
            let label = instance.label();
            let message = format!(
                "SQL Server instance {label}: a log backup is still running and may leave database \
                 {database} in the RESTORING state"
            );
            return Err(unconfirmed_recovery_failure(message));
        }
    }
}

async fn needs_read_write(
    params: &LogShippingRecoverParams,
    instance: &mut SqlServerInstanceSession<'_>,
) -> Result<bool, Fault> {
    const READ_ONLY: &str = "SELECT name FROM sys.databases WHERE name = @P1 AND is_read_only = 1";
    Ok(params.read_write && !instance.rows(READ_ONLY, &[params.database.as_str().into()]).await?.is_empty())
}

/// The action is safe to retry: recovering a database that is already online only returns error 3153.
#[async_trait]
impl HostAction<SqlServer> for LogShippingRecoverParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let (is_backup_running, copy) = read_backup_and_state(&mut instance, &self.database).await?;
        if copy.is_writable() && is_backup_running {
            let change = format!("bring {} back online if the running log backup leaves it RESTORING", self.database);
            return Ok(DryRunObservation::Differs { change });
        }
        if copy.is_writable() && needs_read_write(self, &mut instance).await? {
            return Ok(DryRunObservation::Differs { change: format!("set {} to READ_WRITE", self.database) });
        }
        if copy.is_writable() {
            return Ok(DryRunObservation::InPlace { note: format!("{} is online", self.database) });
        }
        let lsn = instance.restore_state(&self.database).await?.map(|restored| restored.applied.to_string());
        let lsn = lsn.as_deref().unwrap_or("unknown");
        let change = format!(
            "bring {} online (currently {}, last applied LSN {lsn}); no further log can be applied afterwards",
            self.database,
            copy.format_state()
        );
        Ok(DryRunObservation::Differs { change })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let before = wait_for_backup(&mut instance, &self.database).await?;
        let mut killed = KilledSessions::default();
        let mut changed = !before.is_writable();
        if changed {
            if let Some(restored) = instance.restore_state(&self.database).await? {
                recovery_marker::write(&instance, &restored);
            }
            recover(&mut instance, &self.database, &mut killed).await?;
        }
        if needs_read_write(self, &mut instance).await? {
            let statement = format!("ALTER DATABASE {} SET READ_WRITE WITH ROLLBACK IMMEDIATE", name(&self.database));
            instance.batch(&statement).await.map_err(Fault::from)?;
            changed = true;
        }
        let lsn = instance.restore_state(&self.database).await?.map(|restored| restored.applied);
        let lsn_text = lsn.map_or("unknown".to_owned(), |lsn| lsn.to_string());
        let sessions = killed.format_suffix("sessions killed");
        let owner = owner::restore(&self.connection, OwnedDatabases::Named(&self.database), context).await;
        Ok(ActionSuccess::changed_if(
            changed,
            format!("{} is online, recovered to LSN {lsn_text}{sessions}{owner}", self.database),
            json!({ "lsn": lsn, "ended": killed.json_summary() }),
        ))
    }
}
