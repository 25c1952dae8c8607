//! Reads, enables and schedules the SQL Server Agent jobs for log shipping. SQL Server's stored procedures create these
//! jobs disabled and without a schedule.

use baton_agent_host::action::ActionFailure;
use baton_model::{outcome::Fault, time::TimeSpan};

use super::super::instance::SqlServerInstanceSession;
use crate::client::{SqlServerParameter, text::literal};

/// The `source` of [`read_jobs`] for the backup job of a database.
pub const BACKUP_JOB: &str =
    "SELECT backup_job_id AS job_id FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1";

/// A SQL Server Agent job in msdb.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlAgentJob {
    pub name: String,
    pub enabled: bool,
    pub scheduled: bool,
}

impl SqlAgentJob {
    /// Whether the job runs automatically.
    pub fn is_active(&self) -> bool {
        self.enabled && self.scheduled
    }
}

/// Reads SQL Server Agent jobs. `source` is a query that selects their ids: `SELECT … AS job_id FROM … WHERE …`.
pub async fn read_jobs(
    instance: &mut SqlServerInstanceSession<'_>,
    source: &str,
    parameters: &[SqlServerParameter<'_>],
) -> Result<Vec<SqlAgentJob>, Fault> {
    let sql = format!(
        "SELECT DISTINCT j.name, j.enabled, c.schedule_id FROM ({source}) AS mine JOIN msdb.dbo.sysjobs j ON j.job_id = mine.job_id \
         LEFT JOIN msdb.dbo.sysjobschedules c ON c.job_id = j.job_id ORDER BY j.name, c.schedule_id"
    );
    let mut found: Vec<SqlAgentJob> = Vec::new();
    for row in instance.rows(&sql, parameters).await? {
        let name = row.text("name").unwrap_or_default();
        if found.last().is_none_or(|last| last.name != name) {
            let (enabled, scheduled) = (row.flag("enabled") == Some(true), row.int("schedule_id").is_some());
            found.push(SqlAgentJob { name, enabled, scheduled });
        }
    }
    Ok(found)
}

/// Enables the job and schedules it at this interval. An existing schedule is kept.
pub async fn schedule(
    instance: &mut SqlServerInstanceSession<'_>,
    job: &SqlAgentJob,
    every: TimeSpan,
) -> Result<(), ActionFailure> {
    if !job.scheduled {
        // Add a daily schedule that repeats at the given interval in minutes. Both numbers 4 are from the enums for
        // frequencies in SMO's `enumstructs.cs`: `Daily` and `Minute`.
        let add = format!(
            "EXEC msdb.dbo.sp_add_jobschedule @job_name = {}, @name = {}, @enabled = 1, @freq_type = 4, @freq_interval = 1, \
             @freq_subday_type = 4, @freq_subday_interval = {}",
            literal(&job.name),
            literal(&format!("{} every {every}", job.name)),
            whole_minutes(every)
        );
        instance.batch(&add).await?;
    }
    if !job.enabled {
        let enable = format!("EXEC msdb.dbo.sp_update_job @job_name = {}, @enabled = 1", literal(&job.name));
        instance.batch(&enable).await?;
    }
    Ok(())
}

/// Creates the instance's job that raises alerts 14420 and 14421 when log shipping stalls. Setting thresholds does not
/// create it.
pub async fn create_alert_job(instance: &mut SqlServerInstanceSession<'_>) -> Result<(), ActionFailure> {
    Ok(instance.batch("EXEC master.dbo.sp_add_log_shipping_alert_job").await?)
}

/// Converts a time span to whole minutes, which log shipping settings use. The result is at least 1.
pub fn whole_minutes(span: TimeSpan) -> i64 {
    i64::try_from(span.as_millis() / 60_000).unwrap_or(i64::MAX).max(1)
}

/// Builds the error for a database whose log shipping is already configured differently from what the step requests. An
/// operator must decide which settings are right.
pub fn settings_conflict_error(label: &str, database: &str, changes: &[String]) -> Fault {
    let message = format!(
        "SQL Server instance {label}: log shipping of {database} already exists with different settings; \
         the step requests {}",
        changes.join(", ")
    );
    Fault::new(
        btn::SHIPPING_DIFFERS,
        message,
        "Change or remove the existing configuration, then retry. The mssql.log_shipping.remove action \
         saves a copy of the configuration before removing it.",
    )
}
