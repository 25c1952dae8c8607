//! `baton cluster backup` and `check-backup`: write and verify a backup of the cluster state.
//!
//! Verification works offline, because a backup is needed when the cluster is gone.

use std::{fs, path::Path};

use baton_model::backup::{self, BackupError, BackupManifest};
use baton_platform::atomic_file::{self, AtomicWriteOptions};

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::text};

/// Writes a backup. An existing file is replaced only once the new one is complete.
pub async fn write(session: &CliSession, path: &Path) -> Result<CliExitStatus, CliError> {
    let content = session.client()?.backup().await?;
    backup::read(&content).map_err(|cause| unusable("the data from the coordinators", &cause, "Retry the command."))?;
    let options = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    atomic_file::write(path, &content, &options).map_err(|error| {
        CliError::new(
            CliExitStatus::Usage,
            btn::LOCAL_FILE_UNUSABLE,
            format!("cannot save the backup: {error}."),
            "Specify a writable path.",
        )
    })?;
    check(session, path)
}

pub fn check(session: &CliSession, path: &Path) -> Result<CliExitStatus, CliError> {
    let content = fs::read(path).map_err(|error| {
        let message = format!("cannot read the backup file {}: {error}.", path.display());
        CliError::new(
            CliExitStatus::Usage,
            btn::LOCAL_FILE_UNUSABLE,
            message,
            "Specify a file written by \"baton cluster backup\".",
        )
    })?;
    let remedy =
        "Use another backup. Each coordinator keeps seven days of backups under \"backups\" in its data directory.";
    let unusable = |cause: BackupError| unusable(&path.display().to_string(), &cause, remedy);
    let (metadata, _) = backup::read(&content).map_err(unusable)?;
    session.print_result(&metadata, || format_summary(path, &metadata))?;
    let stored = backup::read_audit_trail(&content).map_err(unusable)?.len() as u64;
    if let Some(head) = metadata.audit.as_ref().filter(|head| stored < head.lines) {
        session.print_message(format!(
            "{} {} contains only {stored} of the {} lines of the audit trail. It can be restored. Keep your exports of the other lines.",
            btn::BACKUP_LACKS_AUDIT_LINES,
            path.display(),
            head.lines
        ))?;
    }
    Ok(CliExitStatus::Done)
}

fn format_summary(path: &Path, metadata: &BackupManifest) -> String {
    let (path, groups) = (path.display(), text::count(metadata.groups, "group"));
    format!("{path} is intact: cluster {} with {groups}, as of {}\n", metadata.cluster, metadata.made.utc())
}

fn unusable(source: &str, error: &BackupError, remedy: &str) -> CliError {
    CliError::new(
        CliExitStatus::Failed,
        btn::INVALID_BACKUP,
        format!("{source} is not a valid backup: {error}."),
        remedy,
    )
}
