//! The `mssql.log_shipping.primary` action, which configures a database as a log shipping primary.
//!
//! The configuration has three parts: the msdb entry, the backup job and the registered secondary. Each part is added
//! only if it is missing, so the action can resume after a crash. An existing entry with different settings is never
//! overwritten.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingPrimaryParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    super::instance::SqlServerInstanceSession,
    backup_alert,
    job::{self, BACKUP_JOB, SqlAgentJob},
};
use crate::{
    SqlServer,
    client::{SqlServerRow, text::literal},
};

/// The primary's current log shipping configuration.
struct LogShippingPrimaryConfig {
    entry: Option<SqlServerRow>,
    jobs: Vec<SqlAgentJob>,
    lists_secondary: bool,
}

async fn read_config(
    params: &LogShippingPrimaryParams,
    instance: &mut SqlServerInstanceSession<'_>,
) -> Result<LogShippingPrimaryConfig, Fault> {
    const ENTRY: &str = "SELECT backup_directory, backup_share, backup_retention_period \
                         FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1";
    const LISTED: &str = "SELECT s.secondary_server FROM msdb.dbo.log_shipping_primary_secondaries s \
                          JOIN msdb.dbo.log_shipping_primary_databases p ON p.primary_id = s.primary_id \
                          WHERE p.primary_database = @P1 AND s.secondary_server = @P2 AND s.secondary_database = @P3";
    let database = params.database.as_str();
    let entry = instance.rows(ENTRY, &[database.into()]).await?.into_iter().next();
    let jobs = job::read_jobs(instance, BACKUP_JOB, &[database.into()]).await?;
    let lists_secondary = match secondary(params) {
        Some((server, name)) => {
            !instance.rows(LISTED, &[database.into(), server.into(), name.into()]).await?.is_empty()
        }
        None => true,
    };
    Ok(LogShippingPrimaryConfig { entry, jobs, lists_secondary })
}

fn secondary(params: &LogShippingPrimaryParams) -> Option<(&str, &str)> {
    let server = params.secondary_server.as_deref()?;
    Some((server, params.secondary_database.as_deref().unwrap_or(&params.database)))
}

fn retention_minutes(params: &LogShippingPrimaryParams) -> i64 {
    params.settings.and_then(|settings| settings.retention_minutes).unwrap_or(job::whole_minutes(params.retention))
}

/// Describes the current settings in msdb (`entry`) that differ from the requested ones.
fn setting_differences(params: &LogShippingPrimaryParams, entry: &SqlServerRow) -> Vec<String> {
    let pairs = [
        ("backup directory", entry.text("backup_directory"), params.backup_directory.clone()),
        ("share", entry.text("backup_share"), params.backup_share.clone()),
        ("minutes of retention", entry.text("backup_retention_period"), retention_minutes(params).to_string()),
    ];
    let other = |(setting, actual, desired): &(&str, Option<String>, String)| {
        let actual = actual.clone().unwrap_or_default();
        (!actual.eq_ignore_ascii_case(desired)).then(|| format!("{setting} {desired} instead of {actual}"))
    };
    pairs.iter().filter_map(other).collect()
}

/// The action is safe to retry, because it adds only the parts of the log shipping configuration that are missing.
#[async_trait]
impl HostAction<SqlServer> for LogShippingPrimaryParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let config = read_config(self, &mut instance).await?;
        let Some(entry) = &config.entry else {
            return Ok(DryRunObservation::Differs {
                change: format!(
                    "make {} a log shipping primary: back up its log every {} to {} ({}), and retain backups for {}",
                    self.database, self.every, self.backup_directory, self.backup_share, self.retention
                ),
            });
        };
        let changes = setting_differences(self, entry);
        Ok(match () {
            () if !changes.is_empty() => DryRunObservation::Differs {
                change: format!(
                    "this will be refused: {}",
                    job::settings_conflict_error(&instance.label(), &self.database, &changes).message
                ),
            },
            () if config.jobs.is_empty() || !config.jobs.iter().all(SqlAgentJob::is_active) => {
                DryRunObservation::Differs { change: format!("{}: schedule and enable its backup job", self.database) }
            }
            () if !config.lists_secondary => {
                DryRunObservation::Differs { change: format!("{}: register its log shipping secondary", self.database) }
            }
            () => DryRunObservation::InPlace {
                note: format!("{} is shipped from {} to {}", self.database, instance.label(), self.backup_share),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let database = &self.database;
        let copy = instance.require_database(database).await?;
        if !copy.is_writable() {
            let message = format!(
                "SQL Server instance {}: database {database} is {}, but log shipping requires an online database",
                instance.label(),
                copy.format_state()
            );
            return Err(Fault::new(
                btn::WRONG_DATABASE_STATE,
                message,
                "Bring the database online first, or specify another one.",
            )
            .into());
        }
        let before = read_config(self, &mut instance).await?;
        match &before.entry {
            Some(entry) => {
                let changes = setting_differences(self, entry);
                if !changes.is_empty() {
                    return Err(job::settings_conflict_error(&instance.label(), database, &changes).into());
                }
            }
            None => {
                job::create_alert_job(&mut instance).await?;
                let settings = self.settings.unwrap_or_default();
                let add = format!(
                    "EXEC master.dbo.sp_add_log_shipping_primary_database @database = {}, @backup_directory = {}, \
                     @backup_share = {}, @backup_job_name = {}, @backup_retention_period = {}, @backup_threshold = {}, \
                     @threshold_alert_enabled = {}, @history_retention_period = {}",
                    literal(database),
                    literal(&self.backup_directory),
                    literal(&self.backup_share),
                    literal(&format!("LSBackup_{database}")),
                    retention_minutes(self),
                    settings.backup_threshold_minutes,
                    u8::from(settings.alert_enabled),
                    settings.history_retention_minutes,
                );
                instance.batch(&add).await?;
            }
        }
        backup_alert::resume(&mut instance, database).await?;
        let jobs = read_config(self, &mut instance).await?.jobs;
        for backup_job in &jobs {
            job::schedule(&mut instance, backup_job, self.every).await?;
        }
        if let Some((server, name)) = secondary(self).filter(|_| !before.lists_secondary) {
            let add = format!(
                "EXEC master.dbo.sp_add_log_shipping_primary_secondary @primary_database = {}, @secondary_server = {}, \
                 @secondary_database = {}",
                literal(database),
                literal(server),
                literal(name)
            );
            instance.batch(&add).await?;
        }
        let summary =
            format!("{database} is shipped from {}: every {} to {}", instance.label(), self.every, self.backup_share);
        let changed =
            before.entry.is_none() || !before.lists_secondary || !before.jobs.iter().all(SqlAgentJob::is_active);
        let names: Vec<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        Ok(ActionSuccess::changed_if(changed, summary, json!({ "jobs": names })))
    }
}
