//! `mssql.log_shipping.fence`: sets the database of a replaced primary to READ_ONLY.
//!
//! Unlike an offline database, it can still be backed up, which a rejoin does to save its lost writes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingFenceParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::super::instance::SqlServerInstanceSession;
use crate::{SqlServer, client::text::name};

/// The server counts whole seconds.
const AGE_PRECISION: Duration = Duration::from_secs(2);

const WRITABLE: &str = "SELECT m.mirroring_role_desc FROM sys.databases d \
    LEFT JOIN sys.database_mirroring m ON m.database_id = d.database_id \
    WHERE d.name = @P1 AND d.state_desc = 'ONLINE' AND d.is_read_only = 0";
/// `restore_date` is in the server's time zone.
const LAST_RESTORE: &str = "SELECT TOP (1) DATEDIFF(second, restore_date, GETDATE()) AS age \
    FROM msdb.dbo.restorehistory WHERE destination_database_name = @P1 ORDER BY restore_history_id DESC";

/// Returns the options that fence the database, in order. Empty if it needs no fence.
async fn find_options(
    params: &LogShippingFenceParams,
    instance: &mut SqlServerInstanceSession<'_>,
) -> Result<&'static [&'static str], Fault> {
    let database = params.database.as_str();
    let Some(writable) = instance.rows(WRITABLE, &[database.into()]).await?.pop() else { return Ok(&[]) };

    let restore = instance.rows(LAST_RESTORE, &[database.into()]).await?.pop();
    let restore_age = restore.and_then(|row| u64::try_from(row.int("age")?).ok()).map(Duration::from_secs);
    let replaced_at = UNIX_EPOCH + Duration::from_millis(params.replaced_at.0);
    let replacement_age = SystemTime::now().duration_since(replaced_at).unwrap_or_default();
    let is_restored = restore_age.is_some_and(|age| age + AGE_PRECISION < replacement_age);

    Ok(choose_options(is_restored, writable.text("mirroring_role_desc").is_some()))
}

fn choose_options(is_restored: bool, is_mirrored: bool) -> &'static [&'static str] {
    const READ_ONLY: &str = "READ_ONLY WITH ROLLBACK IMMEDIATE";
    match (is_restored, is_mirrored) {
        (true, _) => &[],
        // SQL Server refuses READ_ONLY on a mirrored database (error 1468), and the mirror could take over.
        (false, true) => &["PARTNER OFF", READ_ONLY],
        (false, false) => &[READ_ONLY],
    }
}

fn describe_fenced(params: &LogShippingFenceParams) -> String {
    format!("{} accepts no writes, or was restored after it was replaced", params.database)
}

#[async_trait]
impl HostAction<SqlServer> for LogShippingFenceParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        Ok(match find_options(self, &mut instance).await?.is_empty() {
            true => DryRunObservation::InPlace { note: describe_fenced(self) },
            false => DryRunObservation::Differs { change: format!("set {} to READ_ONLY", self.database) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let options = find_options(self, &mut instance).await?;
        if options.is_empty() {
            return Ok(ActionSuccess::unchanged(describe_fenced(self), Value::Null));
        }

        for option in options {
            let statement = format!("ALTER DATABASE {} SET {option}", name(&self.database));
            instance.batch(&statement).await.map_err(Fault::from)?;
        }
        Ok(ActionSuccess::changed(format!("{}: SET {}", self.database, options.join(", SET ")), Value::Null))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn mirroring_ends_before_database_becomes_read_only() {
        assert_eq!(super::choose_options(false, true), ["PARTNER OFF", "READ_ONLY WITH ROLLBACK IMMEDIATE"]);
        assert!(super::choose_options(true, true).is_empty());
    }
}
