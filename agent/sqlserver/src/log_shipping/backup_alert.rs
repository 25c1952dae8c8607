//! Reads a log shipping primary's settings, and keeps its backup alert (14420) off while it is a secondary, as in
//! Microsoft's "Change roles". A file on the agent's host tells this apart from an alert that the DBA has disabled.

use std::path::PathBuf;

use baton_agent_host::{
    action::ActionFailure,
    system::files::{read_json, write_json},
};
use baton_model::{action::mssql::LogShippingPrimarySettings, outcome::Fault};

use super::{super::instance::SqlServerInstanceSession, record};
use crate::client::text::literal;

/// The settings that the database has as a primary, or `None` if it was never configured as one.
pub async fn read_settings(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<LogShippingPrimarySettings>, Fault> {
    let is_suspended = is_suspended(instance, database)?;
    let current = read_current(instance, database).await?;
    Ok(current.map(|own| LogShippingPrimarySettings { alert_enabled: own.alert_enabled || is_suspended, ..own }))
}

async fn read_current(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<LogShippingPrimarySettings>, Fault> {
    const SQL: &str = "SELECT p.backup_retention_period, m.backup_threshold, m.threshold_alert_enabled, \
        m.history_retention_period FROM msdb.dbo.log_shipping_primary_databases p \
        JOIN msdb.dbo.log_shipping_monitor_primary m ON m.primary_id = p.primary_id WHERE p.primary_database = @P1";
    let default = LogShippingPrimarySettings::default();
    Ok(instance.rows(SQL, &[database.into()]).await?.first().map(|row| LogShippingPrimarySettings {
        backup_threshold_minutes: row.int("backup_threshold").unwrap_or(default.backup_threshold_minutes),
        alert_enabled: row.flag("threshold_alert_enabled").unwrap_or(default.alert_enabled),
        history_retention_minutes: row.int("history_retention_period").unwrap_or(default.history_retention_minutes),
        retention_minutes: row.int("backup_retention_period"),
    }))
}

pub async fn suspend(instance: &mut SqlServerInstanceSession<'_>, database: &str) -> Result<(), ActionFailure> {
    if read_current(instance, database).await?.is_some_and(|settings| settings.alert_enabled) {
        save_suspended(instance, database, true)?;
        set_enabled(instance, database, false).await?;
    }
    Ok(())
}

pub async fn resume(instance: &mut SqlServerInstanceSession<'_>, database: &str) -> Result<(), ActionFailure> {
    if is_suspended(instance, database)? {
        set_enabled(instance, database, true).await?;
        save_suspended(instance, database, false)?;
    }
    Ok(())
}

async fn set_enabled(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    is_enabled: bool,
) -> Result<(), ActionFailure> {
    let sql = format!(
        "EXEC master.dbo.sp_change_log_shipping_primary_database @database = {}, @threshold_alert_enabled = {}",
        literal(database),
        u8::from(is_enabled)
    );
    Ok(instance.batch(&sql).await?)
}

fn marker_path(instance: &SqlServerInstanceSession<'_>, database: &str) -> Option<PathBuf> {
    Some(record::path(instance.context(), instance, database)?.with_extension("alert-suspended"))
}

fn is_suspended(instance: &SqlServerInstanceSession<'_>, database: &str) -> Result<bool, Fault> {
    let Some(path) = marker_path(instance, database) else { return Ok(false) };
    Ok(read_json(&path).map_err(|error| record::record_file_error(&path, &error.to_string()))?.unwrap_or(false))
}

fn save_suspended(instance: &SqlServerInstanceSession<'_>, database: &str, is_suspended: bool) -> Result<(), Fault> {
    let Some(path) = marker_path(instance, database) else { return Ok(()) };
    write_json(&path, &is_suspended).map_err(|error| record::record_file_error(&path, &error.to_string()))
}
