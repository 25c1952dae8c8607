//! Runs individual RESTORE statements. A restore counts as complete only when the database's state shows it, so the
//! state is read again even after an error. Callers must check the log backup chain first.

use std::time::Duration;

use baton_agent_host::action::ActionFailure;
use baton_model::outcome::Fault;

use super::{
    chain::BackupSetHeader,
    file_relocation::move_clauses,
    instance::{MultiStatementProgress, SqlServerInstanceSession},
    sessions::{KilledSessions, SqlServerClientSession},
};
use crate::client::text::{literal, name};

/// Poll interval while a database is recovering.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Restores one log backup. `path` is the file's path as SQL Server sees it. Sessions that are reading a standby
/// database are killed.
pub async fn restore_log(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    path: &str,
    header: &BackupSetHeader,
    part: MultiStatementProgress,
    killed: &mut KilledSessions,
) -> Result<(), ActionFailure> {
    let description = format!("{database}: file {} of {}, {}", part.done + 1, part.total, header.location());
    instance.context().progress(&description, Some((part.done * 100 / part.total.max(1)) as u8));
    let (mut restart, mut refused, mut moved) = (false, 0, None::<String>);
    loop {
        let restarted = if restart { ", RESTART" } else { "" };
        let sql = format!(
            "RESTORE LOG {} FROM DISK = {} WITH FILE = {}, NORECOVERY{restarted}{}",
            name(database),
            literal(path),
            header.position,
            moved.as_deref().unwrap_or_default()
        );
        let result = instance.execute_with_progress(&sql, &description, part).await;
        // Read the restore position from msdb instead of trusting the statement's result, even if that was error 4326
        // (log already applied).
        let restored = match instance.require_restore_state(database).await {
            Ok(restored) => restored,
            Err(unreadable) => {
                return Err(ActionFailure::UnknownOutcome(result.as_ref().err().map_or(unreadable, Fault::from)));
            }
        };
        if restored.applied >= header.last {
            return Ok(());
        }
        match result {
            Ok(()) => {
                let message = format!(
                    "{}: the restore of {} reported success, but the last applied LSN is {} instead of {}",
                    instance.label(),
                    header.location(),
                    restored.applied,
                    header.last
                );
                return Err(Fault::new(
                    btn::RESTORE_NOT_RECORDED,
                    message,
                    "Check msdb.dbo.restorehistory, then retry.",
                )
                .into());
            }
            Err(error) if error.number() == Some(3101) => {
                instance.kill_for_exclusive_access(database, refused, killed).await?;
                refused += 1;
            }
            // Report an unknown outcome if the task was cancelled or the connection broke, because the RESTORE may
            // still be running on the server.
            Err(error) if instance.context().is_cancelled() || error.is_uncertain() => {
                return Err(ActionFailure::UnknownOutcome(error.into()));
            }
            // An earlier restore was interrupted, so retry WITH RESTART.
            Err(error) if error.number() == Some(4319) && !restart => restart = true,
            // The log backup adds a database file whose directory does not exist on this instance, so retry with MOVE
            // clauses.
            Err(error) if matches!(error.number(), Some(1834 | 3156 | 5133)) && moved.is_none() => {
                moved = Some(move_clauses(instance, database, path, header).await?);
            }
            Err(error) => return Err(ActionFailure::Failed(error.into())),
        }
    }
}

/// Restores a full backup and leaves the database RESTORING. Does not kill sessions; the error lists those that are
/// connected.
pub async fn restore_full(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    path: &str,
    header: &BackupSetHeader,
    replace: bool,
    part: MultiStatementProgress,
) -> Result<(), ActionFailure> {
    let description = format!("{database}: {}", header.location());
    instance.context().progress(&description, Some(0));
    let (mut restart, mut moved) = (false, None::<String>);
    loop {
        let (replaced, restarted) = (if replace { ", REPLACE" } else { "" }, if restart { ", RESTART" } else { "" });
        let sql = format!(
            "RESTORE DATABASE {} FROM DISK = {} WITH FILE = {}, NORECOVERY{replaced}{restarted}{}",
            name(database),
            literal(path),
            header.position,
            moved.as_deref().unwrap_or_default()
        );
        let error = match instance.execute_with_progress(&sql, &description, part).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        match error.number() {
            Some(4319) if !restart => restart = true,
            // A database file's directory does not exist on this instance, or another database uses its path, so retry
            // with MOVE clauses.
            Some(1834 | 3156 | 5133) if moved.is_none() => {
                moved = Some(move_clauses(instance, database, path, header).await?);
            }
            Some(3101) => {
                let sessions = instance.connected_sessions(database).await?;
                return Err(in_use_error(&instance.label(), database, &sessions).into());
            }
            // After an uncertain error the restore may have succeeded. A retry reads the database's state first.
            _ => return Err(error.into()),
        }
    }
}

/// The error for a database that cannot be replaced because it is in use.
pub fn in_use_error(label: &str, database: &str, sessions: &[SqlServerClientSession]) -> Fault {
    let session_list = if sessions.is_empty() {
        "an unidentified session holds a lock on it".to_owned()
    } else {
        sessions.iter().take(10).map(SqlServerClientSession::describe).collect::<Vec<_>>().join("; ")
    };
    let message = format!("SQL Server instance {label}: cannot replace {database} while it is in use: {session_list}");
    Fault::new(
        btn::DATABASE_IN_USE,
        message,
        "Identify the sessions, kill them with mssql.kill_connections, then retry.",
    )
}

/// Executes `RESTORE DATABASE … WITH RECOVERY`, disconnecting readers of a standby database. Success is judged by the
/// database's state.
pub async fn recover(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    killed: &mut KilledSessions,
) -> Result<(), ActionFailure> {
    let context = instance.context();
    let sql = format!("RESTORE DATABASE {} WITH RECOVERY", name(database));
    let description = format!("{database}: recovery");
    let mut refused = 0;
    context.progress(&description, None);
    loop {
        let copy = instance.require_database(database).await?;
        match copy.state.as_str() {
            "ONLINE" if !copy.standby => return Ok(()),
            // A recovery is in progress, started by this process or an earlier one.
            "RECOVERING" => {}
            "RESTORING" | "ONLINE" => {
                if copy.standby {
                    instance.kill_sessions_once(database, killed).await?;
                }
                let result =
                    instance.execute_with_progress(&sql, &description, MultiStatementProgress::default()).await;
                let now = match (instance.require_database(database).await, &result) {
                    (Ok(copy), _) => copy,
                    (Err(_), Err(error)) => return Err(ActionFailure::UnknownOutcome(error.into())),
                    (Err(unreadable), Ok(())) => return Err(ActionFailure::UnknownOutcome(unreadable)),
                };
                if now.is_writable() {
                    return Ok(());
                }
                match result {
                    Err(error) if error.number() == Some(3101) => {
                        instance.kill_for_exclusive_access(database, refused, killed).await?;
                        refused += 1;
                        continue;
                    }
                    // Report an unknown outcome if the RESTORE may have taken effect but the database is not
                    // RECOVERING.
                    //
                    // Error 3153 is not treated as a failure below. It means that the database is already online, which
                    // the next poll confirms.
                    Err(error) if error.is_uncertain() && now.state != "RECOVERING" => {
                        return Err(ActionFailure::UnknownOutcome(error.into()));
                    }
                    Err(error) if now.state != "RECOVERING" && error.number() != Some(3153) => {
                        return Err(ActionFailure::Failed(error.into()));
                    }
                    _ => {}
                }
            }
            other => {
                let message = format!(
                    "SQL Server instance {}: database {database} is {other} and cannot be brought online by \
                     a restore",
                    instance.label()
                );
                return Err(Fault::new(
                    btn::RECOVERY_REFUSED,
                    message,
                    "Check the SQL Server error log for the cause.",
                )
                .into());
            }
        }
        if !context.sleep(POLL_INTERVAL).await {
            let message = format!(
                "SQL Server instance {}: database {database} did not come online before the step timed out \
                 or was cancelled",
                instance.label()
            );
            return Err(unconfirmed_recovery_failure(message));
        }
    }
}

/// The failure of a step that was interrupted between two backup files.
pub fn interrupted_failure(message: String) -> ActionFailure {
    ActionFailure::UnknownOutcome(Fault::new(
        btn::RESTORE_INTERRUPTED,
        message,
        "Retry the step to continue from there.",
    ))
}

/// The failure of a step that ended before the database was known to be online.
pub fn unconfirmed_recovery_failure(message: String) -> ActionFailure {
    let remedy = "Check the state of the database. \"baton retry\" also checks the state before it repeats the step.";
    ActionFailure::UnknownOutcome(Fault::new(btn::RECOVERY_TIMED_OUT, message, remedy))
}
