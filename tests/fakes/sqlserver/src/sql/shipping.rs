//! Simulates the log shipping stored procedures, and the SQL Server Agent procedures that start and stop log shipping
//! jobs.
//!
//! As in SQL Server, deleting a log shipping secondary erases its metadata permanently.

pub mod jobs;

use super::batch::{SqlBatchExecutor, SqlExecutionContext, done};
use super::procedure::{StoredProcedureCall, require_sysadmin};
use super::value::parse_guid;
use crate::interface::{SqlResponsePart, SqlValue};
use crate::world::SqlError;
use crate::world::log::Guid;
use crate::world::msdb::{
    LogShippingJobKind, LogShippingPrimary, LogShippingSecondary, LogShippingSecondaryDatabase, MsdbDatabaseState,
    SqlAgentJob,
};

/// Runs the procedure. Returns `None` if it is not a log shipping or Agent procedure.
pub fn call(
    batch: &SqlBatchExecutor,
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Option<Vec<SqlResponsePart>>, SqlError> {
    let run: fn(&mut SqlExecutionContext<'_>, &StoredProcedureCall) -> Result<Vec<SqlResponsePart>, SqlError> =
        match call.procedure.as_str() {
            "sp_delete_log_shipping_secondary_database" => delete_secondary,
            "sp_delete_log_shipping_primary_database" => delete_primary,
            "sp_add_log_shipping_primary_database" => add_primary,
            "sp_add_log_shipping_primary_secondary" => add_primary_secondary,
            "sp_add_log_shipping_secondary_primary" => add_secondary_primary,
            "sp_add_log_shipping_secondary_database" => add_secondary_database,
            "sp_change_log_shipping_primary_database" => change_primary,
            "sp_change_log_shipping_secondary_database" => change_secondary,
            "sp_add_log_shipping_alert_job" => add_alert_job,
            "sp_start_job" => start_job,
            "sp_stop_job" => stop_job,
            "sp_update_job" => update_job,
            "sp_add_jobschedule" => add_schedule,
            _ => return Ok(None),
        };
    require_sysadmin(batch, context)?;
    run(context, call).map(Some).map_err(|error| error.in_procedure(&call.procedure))
}

fn msdb<'a>(context: &'a mut SqlExecutionContext<'_>) -> &'a mut MsdbDatabaseState {
    &mut context.world.servers.get_mut(context.instance).expect("the current instance exists").msdb
}

fn guid_of(value: &SqlValue) -> Option<Guid> {
    match value {
        SqlValue::Guid(guid) => Some(*guid),
        SqlValue::Text(text) => parse_guid(text),
        _ => None,
    }
}

fn delete_secondary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    call.check_argument_names(&["@secondary_database", "@ignoreremotemonitor"])?;
    let name = call.required("@secondary_database", 0)?;
    let msdb = msdb(context);
    let Some(secondary) = msdb
        .shipped_to
        .iter_mut()
        .find(|entry| entry.databases.iter().any(|database| database.name.eq_ignore_ascii_case(&name)))
    else {
        return Err(SqlError::new(32014, &[&name]));
    };
    secondary.databases.retain(|database| !database.name.eq_ignore_ascii_case(&name));
    let removed = secondary.databases.is_empty().then_some(secondary.id);
    let agent = secondary.id;
    msdb.history.retain(|entry| entry.agent != agent || !entry.database.eq_ignore_ascii_case(&name));
    if let Some(id) = removed {
        msdb.shipped_to.retain(|entry| entry.id != id);
        msdb.jobs.retain(|job| job.what != LogShippingJobKind::Copy(id) && job.what != LogShippingJobKind::Restore(id));
    }
    Ok(vec![done(None)])
}

fn delete_primary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let name = call.required("@database", 0)?;
    let msdb = msdb(context);
    let Some(at) = msdb.shipped_from.iter().position(|entry| entry.database.eq_ignore_ascii_case(&name)) else {
        return Err(SqlError::new(32009, &[&name]));
    };
    if !msdb.shipped_from[at].secondaries.is_empty() {
        return Err(SqlError::new(32025, &[&name]));
    }
    let removed = msdb.shipped_from.remove(at);
    msdb.jobs.retain(|job| job.id != removed.backup_job);
    Ok(vec![done(None)])
}

/// Adds the log shipping alert job, unless the instance already has one.
fn add_alert_job(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    call.check_argument_names(&["@alert_job_id"])?;
    let id = context.world.guid();
    msdb(context).alert_job.get_or_insert(id);
    Ok(vec![done(None)])
}

fn int_argument(call: &StoredProcedureCall, name: &str, default: i32) -> i32 {
    call.number(name, usize::MAX).and_then(|number| i32::try_from(number).ok()).unwrap_or(default)
}

fn add_job(context: &mut SqlExecutionContext<'_>, name: &str, kind: LogShippingJobKind) -> Guid {
    let id = context.world.guid();
    let created = context.world.clock;
    let job = SqlAgentJob {
        id,
        name: name.to_owned(),
        // The job starts out disabled: as in SQL Server, the caller must schedule and enable it.
        enabled: false,
        what: kind,
        created,
        schedules: Vec::new(),
    };
    msdb(context).jobs.push(job);
    id
}

fn add_primary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let database = call.required("@database", 0)?;
    let directory = call.required("@backup_directory", 1)?;
    let share = call.required("@backup_share", 2)?;
    let job_name = call.text("@backup_job_name", 3).unwrap_or_else(|| format!("LSBackup_{database}"));
    match context.world.database(context.instance, &database) {
        None => return Err(SqlError::new(911, &[&database])),
        Some(found) if !found.is_online() || found.standby.is_some() => return Err(SqlError::new(32007, &[&database])),
        Some(_) => {}
    }
    if msdb(context).shipped_from.iter().any(|entry| entry.database.eq_ignore_ascii_case(&database)) {
        return Err(SqlError::unsupported("a second entry for the same log shipping primary"));
    }
    let id = context.world.guid();
    let job = add_job(context, &job_name, LogShippingJobKind::Backup(database.clone()));
    let instance = context.instance.to_owned();
    msdb(context).shipped_from.push(LogShippingPrimary {
        id,
        database,
        backup_directory: directory,
        backup_share: share,
        retention_minutes: int_argument(call, "@backup_retention_period", 4320),
        backup_job: job,
        backup_job_name: job_name,
        monitor: call.text("@monitor_server", usize::MAX).unwrap_or(instance),
        last_backup_file: None,
        last_backup: None,
        threshold_minutes: int_argument(call, "@backup_threshold", 60),
        is_alert_disabled: int_argument(call, "@threshold_alert_enabled", 0) == 0,
        history_retention_minutes: int_argument(call, "@history_retention_period", 5760),
        secondaries: Vec::new(),
    });
    Ok(outputs(call, &[("@backup_job_id", job), ("@primary_id", id)]))
}

fn add_primary_secondary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let name = call.required("@primary_database", 0)?;
    let server = call.required("@secondary_server", 1)?;
    let secondary = call.required("@secondary_database", 2)?;
    let found = msdb(context).shipped_from.iter_mut().find(|entry| entry.database.eq_ignore_ascii_case(&name));
    let Some(primary) = found else { return Err(SqlError::new(32009, &[&name])) };
    primary.secondaries.push((server, secondary));
    Ok(vec![done(None)])
}

fn add_secondary_primary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let primary_server = call.required("@primary_server", 0)?;
    let primary_database = call.required("@primary_database", 1)?;
    let source = call.required("@backup_source_directory", 2)?;
    let destination = call.required("@backup_destination_directory", 3)?;
    let copy_name =
        call.text("@copy_job_name", 4).unwrap_or_else(|| format!("LSCopy_{primary_server}_{primary_database}"));
    let restore_name =
        call.text("@restore_job_name", 5).unwrap_or_else(|| format!("LSRestore_{primary_server}_{primary_database}"));
    let id = context.world.guid();
    let copy = add_job(context, &copy_name, LogShippingJobKind::Copy(id));
    let restore = add_job(context, &restore_name, LogShippingJobKind::Restore(id));
    let instance = context.instance.to_owned();
    msdb(context).shipped_to.push(LogShippingSecondary {
        id,
        primary_server,
        primary_database,
        source_directory: source,
        destination_directory: destination,
        retention_minutes: int_argument(call, "@file_retention_period", 4320),
        copy_job: copy,
        restore_job: restore,
        copy_job_name: copy_name,
        restore_job_name: restore_name,
        monitor: call.text("@monitor_server", usize::MAX).unwrap_or(instance),
        last_copied_file: None,
        last_copied: None,
        databases: Vec::new(),
    });
    Ok(outputs(call, &[("@copy_job_id", copy), ("@restore_job_id", restore), ("@secondary_id", id)]))
}

fn add_secondary_database(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let name = call.required("@secondary_database", 0)?;
    let primary_server = call.required("@primary_server", 1)?;
    let primary_database = call.required("@primary_database", 2)?;
    let found = msdb(context).shipped_to.iter_mut().find(|entry| {
        entry.primary_server.eq_ignore_ascii_case(&primary_server)
            && entry.primary_database.eq_ignore_ascii_case(&primary_database)
    });
    let Some(secondary) = found else {
        return Err(SqlError::new(32023, &[&primary_server, &primary_database]));
    };
    secondary.databases.push(LogShippingSecondaryDatabase {
        name,
        restore_delay_minutes: int_argument(call, "@restore_delay", 0),
        restore_all: int_argument(call, "@restore_all", 1) != 0,
        standby: int_argument(call, "@restore_mode", 0) != 0,
        disconnect_users: int_argument(call, "@disconnect_users", 0) != 0,
        restore_threshold_minutes: int_argument(call, "@restore_threshold", 45),
        is_alert_disabled: int_argument(call, "@threshold_alert_enabled", 0) == 0,
        history_retention_minutes: int_argument(call, "@history_retention_period", 5760),
        last_restored_file: None,
        last_restored: None,
        last_restored_latency_minutes: 0,
    });
    Ok(vec![done(None)])
}

fn change_secondary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let name = call.required("@secondary_database", 0)?;
    let all = msdb(context).shipped_to.iter_mut().flat_map(|entry| &mut entry.databases);
    let Some(database) = all.into_iter().find(|entry| entry.name.eq_ignore_ascii_case(&name)) else {
        return Err(SqlError::new(32014, &[&name]));
    };
    database.restore_delay_minutes = int_argument(call, "@restore_delay", database.restore_delay_minutes);
    database.restore_all = int_argument(call, "@restore_all", i32::from(database.restore_all)) != 0;
    database.standby = int_argument(call, "@restore_mode", i32::from(database.standby)) != 0;
    database.disconnect_users = int_argument(call, "@disconnect_users", i32::from(database.disconnect_users)) != 0;
    database.restore_threshold_minutes = int_argument(call, "@restore_threshold", database.restore_threshold_minutes);
    change_alert(call, &mut database.is_alert_disabled);
    Ok(vec![done(None)])
}

fn change_primary(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    call.check_argument_names(&["@database", "@backup_threshold", "@threshold_alert_enabled"])?;
    let name = call.required("@database", 0)?;
    let found = msdb(context).shipped_from.iter_mut().find(|entry| entry.database.eq_ignore_ascii_case(&name));
    let Some(primary) = found else { return Err(SqlError::new(32009, &[&name])) };

    primary.threshold_minutes = int_argument(call, "@backup_threshold", primary.threshold_minutes);
    change_alert(call, &mut primary.is_alert_disabled);
    Ok(vec![done(None)])
}

fn change_alert(call: &StoredProcedureCall, is_disabled: &mut bool) {
    *is_disabled = int_argument(call, "@threshold_alert_enabled", i32::from(!*is_disabled)) == 0;
}

/// Builds the part of the response that returns a procedure's OUTPUT parameters. They are returned in the order in
/// which the caller passed them.
fn outputs(call: &StoredProcedureCall, values: &[(&str, Guid)]) -> Vec<SqlResponsePart> {
    let mut answers = vec![done(None)];
    for (name, _) in &call.arguments {
        if let Some((name, guid)) = values.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
            let value = SqlValue::Guid(*guid);
            answers.push(SqlResponsePart::Output(crate::interface::SqlRpcParameter {
                name: (*name).to_owned(),
                value,
                output: true,
            }));
        }
    }
    answers
}

fn find_job(context: &mut SqlExecutionContext<'_>, call: &StoredProcedureCall) -> Result<Guid, SqlError> {
    let id = call.get("@job_id", usize::MAX).and_then(guid_of);
    let name = call.text("@job_name", 0);
    let found = msdb(context).jobs.iter().find(|job| match (&id, &name) {
        (Some(id), _) => job.id == *id,
        (None, Some(name)) => job.name.eq_ignore_ascii_case(name),
        (None, None) => false,
    });
    found.map(|job| job.id).ok_or_else(|| SqlError::new(14262, &["@job_name", &name.unwrap_or_default()]))
}

fn start_job(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let job = find_job(context, call)?;
    if !context.world.servers[context.instance].agent_running {
        return Err(SqlError::new(
            22022,
            &["SQLServerAgent is not currently running so it cannot be notified of this action."],
        ));
    }
    // As in SQL Server, `sp_start_job` does not report whether the job succeeded. The outcome is recorded in the
    // `log_shipping_monitor_history_detail` table.
    let disconnected_sessions = jobs::run(context.world, context.instance, Some(context.sessions), job);
    context.to_disconnect.extend(disconnected_sessions);
    Ok(vec![done(None)])
}

fn stop_job(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    find_job(context, call)?;
    Err(SqlError::new(22022, &["The specified job is not currently running."]))
}

fn add_schedule(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    call.check_argument_names(&[
        "@job_name",
        "@job_id",
        "@name",
        "@enabled",
        "@freq_type",
        "@freq_interval",
        "@freq_subday_type",
        "@freq_subday_interval",
    ])?;
    let id = find_job(context, call)?;
    call.required("@name", usize::MAX)?;
    let next = msdb(context).jobs.iter().flat_map(|job| &job.schedules).max().copied().unwrap_or(0) + 1;
    if let Some(job) = msdb(context).jobs.iter_mut().find(|job| job.id == id) {
        job.schedules.push(next);
    }
    Ok(vec![done(None)])
}

fn update_job(
    context: &mut SqlExecutionContext<'_>,
    call: &StoredProcedureCall,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let id = find_job(context, call)?;
    let enabled = call.number("@enabled", usize::MAX);
    let new_name = call.text("@new_name", usize::MAX);
    if let Some(job) = msdb(context).jobs.iter_mut().find(|job| job.id == id) {
        if let Some(enabled) = enabled {
            job.enabled = enabled != 0;
        }
        if let Some(name) = new_name {
            job.name = name;
        }
    }
    Ok(vec![done(None)])
}
