//! The replication status of a log-shipped database, from its state, its jobs and its restore history.

use baton_model::{
    outcome::Fault,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus},
    time::TimeSpan,
};

use super::{
    super::{database_copy::SqlServerDatabaseState, instance::SqlServerInstanceSession},
    job::{self, BACKUP_JOB, SqlAgentJob},
    record::SavedLogShippingSecondary,
};
use crate::client::text::name;

const RESEED_HINT: &str = "Restore it from a full backup WITH NORECOVERY";
/// Maximum length of a job's error message in a status.
const MESSAGE_MAX: usize = 400;

/// The kind of a log shipping job, as in the `agent_type` column of `log_shipping_monitor_history_detail`. That
/// table has no `_desc` columns. These numbers and those of `session_status` are from its page in MicrosoftDocs/sql-docs.
/// dbatools (`Get-DbaDbLogShipError.ps1`) confirms `agent_type`. No second source was found for `session_status`.
#[derive(Debug, Clone, Copy)]
enum LogShippingJobType {
    Backup = 0,
    Copy = 1,
    Restore = 2,
}

/// The time and error message of a log shipping job's most recent run, which failed.
struct LogShippingJobFailure {
    /// When the job failed, according to this server's clock, in ISO 8601 format.
    time: String,
    message: String,
}

/// The most recent restore of a database, whether run by the restore job or manually. Times are on this server's clock.
struct LastDatabaseRestore {
    time: String,
    age_seconds: i64,
    /// The age of the restored backup. If the two servers are in different time zones, the value is wrong by that
    /// difference, because msdb stores the primary's local time.
    backup_age_seconds: i64,
}

/// Reads the replication status of a log-shipped database. `record` is the database's log shipping configuration if it
/// is a secondary.
pub async fn read(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    copy: Option<&SqlServerDatabaseState>,
    record: Option<&SavedLogShippingSecondary>,
) -> Result<ReplicationStatus, Fault> {
    let broken = |role, reason| ReplicationStatus {
        role,
        reason,
        state: ReplicationState::Broken,
        upstream: record.map(|record| record.primary_server.clone()),
        ..ReplicationStatus::default()
    };
    let Some(copy) = copy else {
        return Ok(broken(ReplicationRole::Down, format!("database {database} does not exist. {RESEED_HINT}")));
    };
    if let Some(principal) = connected_principal(instance, database, copy).await? {
        let warning = format!("{database} is served by its mirror {principal}: fail it back before you move the role");
        return Ok(ReplicationStatus { role: ReplicationRole::Primary, warnings: vec![warning], ..Default::default() });
    }

    // Microsoft's "Change roles" leaves both configurations on both servers, and enables only the jobs of the role.
    let is_primary = copy.is_writable() && (record.is_none() || has_enabled_backup_job(instance, database).await?);
    // A STANDBY database is briefly RECOVERING after each restore.
    let is_recovering = copy.state == "RECOVERING";
    Ok(match record {
        _ if is_primary => primary_status(instance, database).await?,
        Some(_) if copy.is_writable() => broken(
            ReplicationRole::Standalone,
            format!(
                "{database} was recovered manually: it accepts no more log backups and may contain test data. {RESEED_HINT}"
            ),
        ),
        Some(record) if copy.accepts_log_restores() || is_recovering => {
            secondary_status(instance, database, record).await?
        }
        None if copy.accepts_log_restores() => broken(
            ReplicationRole::Standby,
            format!("{database} is {}, but is not configured as a log shipping secondary", copy.format_state()),
        ),
        None if is_recovering => broken(ReplicationRole::Unknown, format!("{database} is RECOVERING")),
        Some(_) => broken(ReplicationRole::Down, format!("{database} is {}. {RESEED_HINT}", copy.format_state())),
        None => {
            broken(ReplicationRole::Down, format!("{database} is {}. See SQL Server's error log", copy.format_state()))
        }
    })
}

/// Returns the option that keeps an application from writing to an online database, and the statement that resets it.
/// In STANDBY mode a database is always read-only.
pub async fn find_commit_obstacle(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<String>, Fault> {
    const SQL: &str = "SELECT is_read_only, user_access_desc FROM sys.databases \
                       WHERE name = @P1 AND state_desc = 'ONLINE' AND is_in_standby = 0";
    let rows = instance.rows(SQL, &[database.into()]).await?;
    let Some(row) = rows.first() else { return Ok(None) };

    let (option, normal) = match row.text("user_access_desc") {
        Some(access) if access != "MULTI_USER" => (access, "MULTI_USER"),
        _ if row.flag("is_read_only") == Some(true) => ("READ_ONLY".to_owned(), "READ_WRITE"),
        _ => return Ok(None),
    };
    Ok(Some(format!("{database} is {option}; run ALTER DATABASE {} SET {normal}", name(database))))
}

/// If the database is the mirror of a principal that is up, returns that partner's address.
async fn connected_principal(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    copy: &SqlServerDatabaseState,
) -> Result<Option<String>, Fault> {
    const SQL: &str = "SELECT mirroring_partner_name FROM sys.database_mirroring WHERE database_id = DB_ID(@P1) \
                       AND mirroring_role_desc = 'MIRROR' AND mirroring_state_desc <> 'DISCONNECTED'";
    if copy.is_writable() {
        return Ok(None);
    }
    Ok(instance.rows(SQL, &[database.into()]).await?.first().and_then(|row| row.text("mirroring_partner_name")))
}

async fn has_enabled_backup_job(instance: &mut SqlServerInstanceSession<'_>, database: &str) -> Result<bool, Fault> {
    Ok(job::read_jobs(instance, BACKUP_JOB, &[database.into()]).await?.iter().any(|job| job.enabled))
}

/// Returns the log shipping status of a primary database, including whether its backup job has stopped or failed. The
/// secondary would not notice that until its lag exceeds the alert threshold.
async fn primary_status(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<ReplicationStatus, Fault> {
    const ID: &str = "SELECT primary_id FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1";
    let mut status = ReplicationStatus { role: ReplicationRole::Primary, ..ReplicationStatus::default() };
    let Some(id) = instance.rows(ID, &[database.into()]).await?.first().and_then(|row| row.text("primary_id")) else {
        status.not_replicated.push(format!("changes to {database} (log shipping is not configured on the primary)"));
        return Ok(status);
    };
    let jobs = job::read_jobs(instance, BACKUP_JOB, &[database.into()]).await?;
    let problem = match pause_reason(instance, &jobs, 1).await? {
        Some(reason) => Some(reason),
        None => {
            let failure = last_failure(instance, &id, LogShippingJobType::Backup).await?;
            failure.map(|failure| format!("the backup job failed: {}", failure.message))
        }
    };
    status.not_replicated.extend(problem.map(|why| format!("changes to {database} since its last log backup ({why})")));
    Ok(status)
}

async fn secondary_status(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    record: &SavedLogShippingSecondary,
) -> Result<ReplicationStatus, Fault> {
    const MONITOR: &str = "SELECT restore_threshold, last_restored_latency, \
                           DATEDIFF(second, last_restored_date_utc, GETUTCDATE()) AS age_seconds \
                           FROM msdb.dbo.log_shipping_monitor_secondary \
                           WHERE secondary_id = @P1 AND secondary_database = @P2";
    let monitor = instance.rows(MONITOR, &[record.secondary_id.as_str().into(), database.into()]).await?;
    let column = |name| monitor.first().and_then(|row| row.int(name));
    let by_job = record.last_restored_file.as_ref().and(column("age_seconds"));
    let by_job = by_job.map(|age| (age, column("last_restored_latency").unwrap_or(0)));
    let last_restore = last_restore(instance, database).await?;
    let (state, reason) = secondary_state(instance, record, last_restore.as_ref()).await?;
    let is_delayed = record.restore_delay_minutes.is_some_and(|minutes| minutes > 0);
    Ok(ReplicationStatus {
        role: ReplicationRole::Standby,
        upstream: Some(record.primary_server.clone()),
        state,
        reason,
        mode: Some(if is_delayed { ReplicationMode::Delayed } else { ReplicationMode::Asynchronous }),
        lag: lag(by_job, last_restore.as_ref()),
        max_lag: column("restore_threshold").map(|minutes| seconds(minutes * 60)),
        ..ReplicationStatus::default()
    })
}

async fn secondary_state(
    instance: &mut SqlServerInstanceSession<'_>,
    record: &SavedLogShippingSecondary,
    last_restore: Option<&LastDatabaseRestore>,
) -> Result<(ReplicationState, String), Fault> {
    const JOBS: &str = "SELECT copy_job_id AS job_id FROM msdb.dbo.log_shipping_secondary WHERE secondary_id = @P1 \
                        UNION ALL SELECT restore_job_id AS job_id FROM msdb.dbo.log_shipping_secondary \
                        WHERE secondary_id = @P1";
    let id = record.secondary_id.as_str();
    let jobs = job::read_jobs(instance, JOBS, &[id.into()]).await?;
    if let Some(reason) = pause_reason(instance, &jobs, 2).await? {
        return Ok((ReplicationState::Paused, reason));
    }
    // Ignore a job failure if a later restore, such as a manual one, has succeeded.
    let is_current = |failure: &LogShippingJobFailure| last_restore.is_none_or(|restore| restore.time <= failure.time);
    if let Some(failure) = last_failure(instance, id, LogShippingJobType::Restore).await?.filter(is_current) {
        return Ok((ReplicationState::Broken, format!("the restore job failed: {}", failure.message)));
    }
    // If the copy job failed, report the state as `Disconnected` instead of `Broken`. The network share may just have
    // gone down together with the primary's site.
    Ok(match last_failure(instance, id, LogShippingJobType::Copy).await? {
        Some(failure) => (ReplicationState::Disconnected, format!("the copy job failed: {}", failure.message)),
        None => (ReplicationState::Replicating, String::new()),
    })
}

/// Returns the reason why the log shipping jobs do not run automatically, or `None` if they do. `expected` is the
/// number of jobs that should exist.
async fn pause_reason(
    instance: &mut SqlServerInstanceSession<'_>,
    jobs: &[SqlAgentJob],
    expected: usize,
) -> Result<Option<String>, Fault> {
    const AGENT: &str = "SELECT status_desc FROM sys.dm_server_services WHERE servicename LIKE 'SQL Server Agent%'";
    if let Some(job) = jobs.iter().find(|job| !job.is_active()) {
        return Ok(Some(format!("job {} {}", job.name, if job.enabled { "has no schedule" } else { "is disabled" })));
    }
    if jobs.len() < expected {
        return Ok(Some("a log shipping job was deleted".to_owned()));
    }
    let agent = instance.rows(AGENT, &[]).await?;
    let is_stopped = agent.iter().any(|row| row.text("status_desc").as_deref() == Some("Stopped"));
    Ok(is_stopped.then(|| "SQL Server Agent is stopped".to_owned()))
}

async fn last_failure(
    instance: &mut SqlServerInstanceSession<'_>,
    id: &str,
    job: LogShippingJobType,
) -> Result<Option<LogShippingJobFailure>, Fault> {
    // Query only finished job runs, which have status 2 (success) or 3 (error).
    let sql = format!(
        "SELECT TOP (1) session_status, log_time, message FROM msdb.dbo.log_shipping_monitor_history_detail \
         WHERE agent_id = @P1 AND agent_type = {} AND session_status IN (2, 3) \
         ORDER BY log_time_utc DESC, session_id DESC",
        job as u8
    );
    let rows = instance.rows(&sql, &[id.into()]).await?;
    Ok(rows.first().filter(|row| row.int("session_status") == Some(3)).map(|row| LogShippingJobFailure {
        time: row.text("log_time").unwrap_or_default(),
        message: row.text("message").unwrap_or_default().trim_end_matches('.').chars().take(MESSAGE_MAX).collect(),
    }))
}

async fn last_restore(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<LastDatabaseRestore>, Fault> {
    const SQL: &str = "SELECT TOP (1) r.restore_date, DATEDIFF(second, r.restore_date, GETDATE()) AS age_seconds, \
                       DATEDIFF(second, b.backup_finish_date, GETDATE()) AS backup_age_seconds \
                       FROM msdb.dbo.restorehistory r JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
                       WHERE r.destination_database_name = @P1 ORDER BY r.restore_history_id DESC";
    let rows = instance.rows(SQL, &[database.into()]).await?;
    Ok(rows.first().and_then(|row| {
        Some(LastDatabaseRestore {
            time: row.text("restore_date")?,
            age_seconds: row.int("age_seconds")?,
            backup_age_seconds: row.int("backup_age_seconds")?,
        })
    }))
}

/// Returns the replication lag, which is the age of the newest restored backup.
///
/// `by_job` holds two values from the restore job: the seconds since its last restore, and the backup's age in minutes
/// at that restore. These values are preferred, because they do not depend on time zones. `last_restore` is used
/// instead if the job has not restored anything yet, or if a manual restore is more recent.
fn lag(by_job: Option<(i64, i64)>, last_restore: Option<&LastDatabaseRestore>) -> Option<TimeSpan> {
    const SAME_RESTORE_WITHIN_SECONDS: i64 = 60;
    let is_newest = |age: i64| last_restore.is_none_or(|last| age <= last.age_seconds + SAME_RESTORE_WITHIN_SECONDS);
    let lag = match by_job {
        Some((age, latency_minutes)) if is_newest(age) => age + latency_minutes * 60,
        _ => last_restore.map(|last| last.backup_age_seconds.max(last.age_seconds))?,
    };
    // Round the lag down to whole minutes, as SQL Server's own alert does. If the backup, copy and restore jobs each
    // run every 15 minutes, a healthy secondary can lag by 45 minutes. That is also the default alert threshold, and a
    // few extra seconds must not trigger the alert.
    Some(seconds(if lag < 60 { lag } else { lag - lag % 60 }))
}

fn seconds(count: i64) -> TimeSpan {
    TimeSpan::from_secs(count.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_shipping_lag_is_age_of_newest_restored_backup() {
        for (case, by_job, (age_seconds, backup_age_seconds), expected) in [
            ("primary one time zone east", Some((600, 20)), (600, -1800), 1800),
            ("primary one time zone west", Some((600, 20)), (600, 5400), 1800),
            ("just before the next restore", Some((905, 30)), (905, 2705), 2700),
            ("restored by hand since", Some((9000, 20)), (30, 130), 120),
            ("seeded, primary east", None, (20, -3000), 20),
        ] {
            let last = LastDatabaseRestore { time: String::new(), age_seconds, backup_age_seconds };
            assert_eq!(lag(by_job, Some(&last)), Some(TimeSpan::from_secs(expected)), "{case}");
        }
    }
}
