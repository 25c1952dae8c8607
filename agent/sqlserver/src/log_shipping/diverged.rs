//! Renames log backups from an abandoned recovery fork, so that a new secondary does not try to restore them.
//!
//! A former primary that comes back after a failover keeps writing log backups to the share. Those backups can extend
//! beyond the LSN at which the new secondary starts. The secondary's restore job then fails with error 4330, and the
//! next failover sees a gap in the log chain.
//!
//! The files are never deleted, because they may hold the only copy of lost writes.

use std::{fs, io, path::Path};

use baton_agent_host::system::blocking::{BlockingCallHandle, run_blocking_io};
use baton_model::outcome::Fault;

use super::{
    super::{
        chain::{BackupFileContents, BackupSetHeader, DatabaseRestorePosition, check_log_backup},
        instance::SqlServerInstanceSession,
    },
    directory::{self, DIVERGED_SUFFIX},
};

/// The result of renaming diverged log backups in all directories.
#[derive(Default)]
pub struct DivergedBackupReport {
    /// The new paths of the renamed log backup files.
    pub renamed: Vec<String>,
    /// Directories that could not be checked, and files that could not be renamed.
    pub warnings: Vec<String>,
}

/// Renames the diverged log backups in `directories` to `NAME.diverged`. Errors become warnings: log shipping itself
/// does not need the agent to have access to these directories.
pub async fn rename_diverged_backups(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    directories: &[&str],
) -> DivergedBackupReport {
    let mut result = DivergedBackupReport::default();
    for directory in directories {
        let files = find(instance, database, directory).await.unwrap_or_else(|fault| {
            result.warnings.push(format!("cannot check {directory} for diverged log backups: {}", fault.message));
            Vec::new()
        });
        for file in files {
            let path = Path::new(directory).join(file).to_string_lossy().into_owned();
            match rename(instance, &path).await {
                Ok(()) => result.renamed.push(format!("{path}{DIVERGED_SUFFIX}")),
                Err(why) => result
                    .warnings
                    .push(format!("cannot rename diverged log backup {path}: {why}; move it out of the directory")),
            }
        }
    }
    result
}

async fn find(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    directory: &str,
) -> Result<Vec<String>, Fault> {
    let context = instance.context();
    let restored = instance.require_restore_state(database).await?;
    let Some(finished) = instance.restored_backup_finished(database).await? else { return Ok(Vec::new()) };
    let path = context.allowed_path(directory).await?;
    let entries = directory::list(&path.to_string_lossy(), context).await;
    let entries = entries.map_err(|why| {
        Fault::new(btn::AGENT_LACKS_DIRECTORY, why, "Give the agent's user read access to the directory.")
    })?;
    let files = directory::read_headers(instance, directory, &entries, context).await?;
    let diverged = files.into_iter().filter_map(|seen| match seen {
        BackupFileContents::Sets(sets) if sets.iter().all(|header| is_diverged(header, &restored, &finished)) => {
            sets.into_iter().next().map(|header| header.file)
        }
        BackupFileContents::Sets(_) | BackupFileContents::Unreadable { .. } => None,
    });
    Ok(diverged.collect())
}

/// Whether a log backup belongs to an abandoned recovery fork. Such a backup is older than the last restored backup,
/// yet ends at a later LSN.
///
/// A different fork id is not enough. If the primary was itself restored, it writes valid, newer log backups with a new
/// fork id.
fn is_diverged(header: &BackupSetHeader, restored: &DatabaseRestorePosition, restored_finished: &str) -> bool {
    check_log_backup(restored, header).is_ok()
        && header.last > restored.applied
        && header.fork != restored.fork
        && header.first_fork != restored.fork
        // Compare the finish times as strings. Both are in ISO 8601 format, which sorts chronologically.
        && header.finished.as_str() < restored_finished
}

async fn rename(instance: &SqlServerInstanceSession<'_>, path: &str) -> Result<(), String> {
    let context = instance.context();
    let from = context.allowed_path(path).await.map_err(|fault| fault.message)?;
    let to = context.allowed_path(&format!("{path}{DIVERGED_SUFFIX}")).await.map_err(|fault| fault.message)?;
    let renaming = move |call: &BlockingCallHandle| {
        call.write(&to)?;
        if to.try_exists()? {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        fs::rename(&from, &to)
    };
    run_blocking_io(context.lookup_timeout(), renaming).await.map_err(|error| error.to_string())
}
