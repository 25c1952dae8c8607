//! The `mssql.log_shipping.secondary` action, which configures a restoring database as a log shipping secondary.
//!
//! The configuration consists of the backup source, the database entry, and the copy and restore jobs. Each part is
//! added only if it is missing, and a part with different settings is never overwritten. Unless the step gives
//! `settings`, the action reinstates those from before the last removal.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingSecondaryParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    super::instance::SqlServerInstanceSession,
    backup_alert,
    diverged::{self, DivergedBackupReport},
    job::{self, SqlAgentJob},
    record::{self, SavedLogShippingSecondary},
    truncated_list_json,
};
use crate::{
    SqlServer,
    client::{SqlServerRow, text::literal},
};

/// The secondary's current log shipping configuration.
struct LogShippingSecondaryConfig {
    /// The msdb row that describes the primary from which backups are copied. It can exist without the row for the
    /// secondary database.
    source: Option<SqlServerRow>,
    record: Option<SavedLogShippingSecondary>,
    jobs: Vec<SqlAgentJob>,
}

impl LogShippingSecondaryConfig {
    fn is_complete(&self) -> bool {
        self.source.is_some()
            && self.record.is_some()
            && self.jobs.len() >= 2
            && self.jobs.iter().all(SqlAgentJob::is_active)
    }
}

async fn read_config(
    params: &LogShippingSecondaryParams,
    instance: &mut SqlServerInstanceSession<'_>,
) -> Result<LogShippingSecondaryConfig, Fault> {
    const SOURCE: &str = "SELECT backup_source_directory, backup_destination_directory, file_retention_period \
                          FROM msdb.dbo.log_shipping_secondary WHERE primary_server = @P1 AND primary_database = @P2";
    const JOBS: &str = "SELECT copy_job_id AS job_id FROM msdb.dbo.log_shipping_secondary \
                        WHERE primary_server = @P1 AND primary_database = @P2 \
                        UNION ALL SELECT restore_job_id AS job_id FROM msdb.dbo.log_shipping_secondary \
                        WHERE primary_server = @P1 AND primary_database = @P2";
    let primary = [params.primary_server.as_str().into(), params.primary_database.as_str().into()];
    let source = instance.rows(SOURCE, &primary).await?.into_iter().next();
    let record = record::read(instance, &params.database).await?;
    let jobs = job::read_jobs(instance, JOBS, &primary).await?;
    Ok(LogShippingSecondaryConfig { source, record, jobs })
}

fn retention_minutes(params: &LogShippingSecondaryParams) -> i64 {
    params.settings.and_then(|settings| settings.retention_minutes).unwrap_or(job::whole_minutes(params.retention))
}

/// Describes the settings that differ from the requested ones.
fn setting_differences(params: &LogShippingSecondaryParams, config: &LogShippingSecondaryConfig) -> Vec<String> {
    let mut changes = Vec::new();
    let mut compare = |setting: &str, actual: &str, desired: &str| {
        if !actual.eq_ignore_ascii_case(desired) {
            changes.push(format!("{setting} {desired} instead of {actual}"));
        }
    };
    if let Some(record) = &config.record {
        compare("primary", &record.primary_server, &params.primary_server);
        compare("primary database", &record.primary_database, &params.primary_database);
    }
    if let Some(source) = &config.source {
        let text = |column: &str| source.text(column).unwrap_or_default();
        compare("source", &text("backup_source_directory"), &params.source);
        compare("destination", &text("backup_destination_directory"), &params.destination);
        compare("minutes of retention", &text("file_retention_period"), &retention_minutes(params).to_string());
    }
    changes
}

/// The action is safe to retry, because it adds only the parts of the log shipping configuration that are missing.
#[async_trait]
impl HostAction<SqlServer> for LogShippingSecondaryParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let config = read_config(self, &mut instance).await?;
        let changes = setting_differences(self, &config);
        Ok(match () {
            () if !changes.is_empty() => DryRunObservation::Differs {
                change: format!(
                    "this will be refused: {}",
                    job::settings_conflict_error(&instance.label(), &self.database, &changes).message
                ),
            },
            () if config.is_complete() => DryRunObservation::InPlace {
                note: format!("{} is shipped from {} to {}", self.database, self.primary_server, instance.label()),
            },
            () => DryRunObservation::Differs {
                change: format!(
                    "make {} a log shipping secondary of {} on {}: copy backups every {} from {} to {}",
                    self.database,
                    self.primary_database,
                    self.primary_server,
                    self.every,
                    self.source,
                    self.destination
                ),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let database = &self.database;
        let before = read_config(self, &mut instance).await?;
        let changes = setting_differences(self, &before);
        if !changes.is_empty() {
            return Err(job::settings_conflict_error(&instance.label(), database, &changes).into());
        }
        let copy = instance.require_database(database).await?;
        if !copy.accepts_log_restores() {
            let message = format!(
                "SQL Server instance {}: database {database} is {} and does not accept log restores",
                instance.label(),
                copy.format_state()
            );
            return Err(Fault::new(
                btn::WRONG_DATABASE_STATE,
                message,
                "Restore the database WITH NORECOVERY first (mssql.restore).",
            )
            .into());
        }
        // Skip the search for diverged log backups during an undo. An undo only restores the previous configuration,
        // and the network share may be down.
        let diverged_backups = if context.is_undo() || before.is_complete() {
            DivergedBackupReport::default()
        } else {
            diverged::rename_diverged_backups(&mut instance, database, &[&self.source, &self.destination]).await
        };
        for path in &diverged_backups.renamed {
            context.output().line(format!("diverged log backup renamed to {path}"));
        }
        let primary = format!("{}_{}", self.primary_server, self.primary_database);
        if before.source.is_none() {
            let add = format!(
                "EXEC master.dbo.sp_add_log_shipping_secondary_primary @primary_server = {}, @primary_database = {}, \
                 @backup_source_directory = {}, @backup_destination_directory = {}, @copy_job_name = {}, @restore_job_name = {}, \
                 @file_retention_period = {}",
                literal(&self.primary_server),
                literal(&self.primary_database),
                literal(&self.source),
                literal(&self.destination),
                literal(&format!("LSCopy_{primary}")),
                literal(&format!("LSRestore_{primary}")),
                retention_minutes(self),
            );
            instance.batch(&add).await?;
        }
        if before.record.is_none() {
            let saved = record::load_saved(context, &instance, database)?.map(|saved| saved.settings());
            let settings = self.settings.or(saved).unwrap_or_default();
            job::create_alert_job(&mut instance).await?;
            let add = format!(
                "EXEC master.dbo.sp_add_log_shipping_secondary_database @secondary_database = {}, @primary_server = {}, \
                 @primary_database = {}, @restore_delay = {}, @restore_mode = {}, @disconnect_users = {}, \
                 @restore_threshold = {}, @threshold_alert_enabled = {}, @history_retention_period = {}",
                literal(database),
                literal(&self.primary_server),
                literal(&self.primary_database),
                settings.restore_delay_minutes,
                u8::from(settings.standby),
                u8::from(settings.disconnect_users),
                settings.restore_threshold_minutes,
                u8::from(settings.alert_enabled),
                settings.history_retention_minutes,
            );
            instance.batch(&add).await?;
        }
        backup_alert::suspend(&mut instance, database).await?;
        let jobs = read_config(self, &mut instance).await?.jobs;
        for agent_job in &jobs {
            job::schedule(&mut instance, agent_job, self.every).await?;
        }
        let mut summary = format!(
            "{database} is shipped from {} on {}, every {}",
            self.primary_database, self.primary_server, self.every
        );
        if !diverged_backups.renamed.is_empty() {
            summary += &format!("; {} diverged log backups were renamed to *.diverged", diverged_backups.renamed.len());
        }
        if let Some(warning) = diverged_backups.warnings.first() {
            summary += &format!("; {warning}");
        }
        for warning in &diverged_backups.warnings {
            context.output().line(warning);
        }
        let names: Vec<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        let diverged = truncated_list_json(diverged_backups.renamed.iter().map(|path| json!(path)).collect());
        Ok(ActionSuccess::changed_if(!before.is_complete(), summary, json!({ "jobs": names, "diverged": diverged })))
    }
}
