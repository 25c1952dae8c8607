//! Renames log backups of an abandoned recovery fork, so that a new secondary does not try to restore them.
//!
//! A former primary that comes back after a failover goes on writing log backups to the share. They can reach beyond
//! the LSN from which the new secondary starts: its restore job then fails (4330), and the next failover sees a gap.
//! They may hold the only copy of lost writes, so they are never deleted.

use std::{fs, io, path::Path};

use baton_model::outcome::Fault;

use super::{
    super::{
        chain::{Header, RestoreState, Seen, log_of},
        database_copy::{proven, restored_backup_finished},
        instance::Instance,
    },
    directory::{self, DIVERGED},
};
use crate::host::blocking::{Call, ask};

/// The result for all directories.
#[derive(Default)]
pub struct SetAside {
    /// The new paths.
    pub renamed: Vec<String>,
    /// Directories that could not be checked, and files that could not be renamed.
    pub warnings: Vec<String>,
}

/// Renames the diverged log backups in `directories` to `NAME.diverged`. Errors become warnings: log shipping itself
/// does not need the agent to have access to these directories.
pub async fn set_aside(instance: &mut Instance<'_>, database: &str, directories: &[&str]) -> SetAside {
    let mut result = SetAside::default();
    for directory in directories {
        let files = find(instance, database, directory).await.unwrap_or_else(|fault| {
            result.warnings.push(format!("cannot check {directory} for diverged log backups: {}", fault.message));
            Vec::new()
        });
        for file in files {
            let path = Path::new(directory).join(file).to_string_lossy().into_owned();
            match rename(instance, &path).await {
                Ok(()) => result.renamed.push(format!("{path}{DIVERGED}")),
                Err(why) => {
                    result.warnings.push(format!("cannot rename diverged log backup {path}: {why}; move it away"))
                }
            }
        }
    }
    result
}

async fn find(instance: &mut Instance<'_>, database: &str, directory: &str) -> Result<Vec<String>, Fault> {
    let context = instance.context();
    let restored = proven(instance, database).await?;
    let Some(finished) = restored_backup_finished(instance, database).await? else { return Ok(Vec::new()) };
    let path = context.allowed_path(directory).await?;
    let entries = directory::list(&path.to_string_lossy(), context).await;
    let entries = entries.map_err(|why| Fault::new("BTN-0672", why, "Let the agent's user read it."))?;
    let files = directory::headers(instance, directory, &entries, context).await?;
    let diverged = files.into_iter().filter_map(|seen| match seen {
        Seen::Sets(sets) if sets.iter().all(|header| is_diverged(header, &restored, &finished)) => {
            sets.into_iter().next().map(|header| header.file)
        }
        Seen::Sets(_) | Seen::Unreadable { .. } => None,
    });
    Ok(diverged.collect())
}

/// A log backup that is older than the restored backup and yet ends after it is not from the same history. The time
/// matters: a newer log backup in another fork is what a primary writes after it was itself restored.
fn is_diverged(header: &Header, restored: &RestoreState, restored_finished: &str) -> bool {
    log_of(restored, header).is_ok()
        && header.last > restored.applied
        && header.fork != restored.fork
        && header.first_fork != restored.fork
        // Both are ISO 8601 times, which sort as text.
        && header.finished.as_str() < restored_finished
}

async fn rename(instance: &Instance<'_>, path: &str) -> Result<(), String> {
    let context = instance.context();
    let from = context.allowed_path(path).await.map_err(|fault| fault.message)?;
    let to = context.allowed_path(&format!("{path}{DIVERGED}")).await.map_err(|fault| fault.message)?;
    let renaming = move |call: &Call| {
        call.write(&to)?;
        if to.try_exists()? {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        fs::rename(&from, &to)
    };
    match ask(context.patience(), renaming).await {
        Ok(renamed) => renamed.map_err(|error| error.to_string()),
        Err(timeout) => Err(timeout.to_string()),
    }
}
