//! Lists a directory of backup files and reads their backup headers. The agent lists the directory, but SQL Server
//! reads the headers and may see the directory under a different path.
//!
//! A file that is still being copied, or that SQL Server cannot read, is listed with the reason instead of being
//! omitted.

use std::{io, path::PathBuf};

use baton_agent_host::{
    action::ActionContext,
    system::blocking::{BlockingCallHandle, run_blocking_io},
};
use baton_model::outcome::Fault;

use super::super::{
    chain::BackupFileContents,
    instance::{SqlServerInstanceSession, server_path},
};

/// The suffix that SQL Server's copy job uses until a file is complete.
const COPY_JOB_SUFFIX: &str = ".wrk";
/// The suffix of Baton's incomplete copies.
pub const PARTIAL_COPY_SUFFIX: &str = ".baton-copy";
/// The suffix of log backups from an abandoned recovery fork: see [`super::diverged`].
pub const DIVERGED_SUFFIX: &str = ".diverged";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupDirectoryEntry {
    pub name: String,
    pub bytes: u64,
}

/// Lists a directory's files, sorted by name. Times out if a network share does not respond. The caller must have
/// checked the policy.
pub async fn list(directory: &str, context: &ActionContext) -> Result<Vec<BackupDirectoryEntry>, String> {
    let path = PathBuf::from(directory);
    let listing = move |call: &BlockingCallHandle| -> io::Result<Vec<BackupDirectoryEntry>> {
        call.enter(&path)?;
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(&path)? {
            call.enter(&path)?;
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_file() {
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.push(BackupDirectoryEntry { name, bytes: metadata.len() });
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    };
    run_blocking_io(context.lookup_timeout(), listing).await.map_err(|error| error.to_string())
}

/// Returns the reason to skip a file, based on its name alone.
pub fn skip_reason(name: &str) -> Option<&'static str> {
    let has_suffix = |suffix: &str| name.to_ascii_lowercase().ends_with(suffix);
    match () {
        () if has_suffix(COPY_JOB_SUFFIX) => Some("the log shipping copy is still running or was interrupted (.wrk)"),
        () if has_suffix(PARTIAL_COPY_SUFFIX) => Some("an incomplete copy left by Baton"),
        () if has_suffix(DIVERGED_SUFFIX) => Some("a log backup from an abandoned recovery fork"),
        () => None,
    }
}

/// Asks SQL Server to read the backup headers of each file. Fails if the server can open none of the files.
pub async fn read_headers(
    instance: &mut SqlServerInstanceSession<'_>,
    directory: &str,
    entries: &[BackupDirectoryEntry],
    context: &ActionContext,
) -> Result<Vec<BackupFileContents>, Fault> {
    const FILES_PER_PROGRESS_NOTE: usize = 25;
    let mut all = Vec::with_capacity(entries.len());
    let (mut attempted, mut unopenable) = (0, 0);
    for (number, entry) in entries.iter().enumerate() {
        let file = entry.name.clone();
        if let Some(reason) = skip_reason(&file) {
            all.push(BackupFileContents::Unreadable { file, reason: reason.to_owned() });
            continue;
        }
        if number % FILES_PER_PROGRESS_NOTE == FILES_PER_PROGRESS_NOTE - 1 {
            context.progress(format!("{directory}: reading header {} of {}", number + 1, entries.len()), None);
        }
        attempted += 1;
        all.push(match instance.headers(&server_path(directory, &file), &file).await? {
            Some(contents) => contents,
            None => {
                unopenable += 1;
                BackupFileContents::Unreadable { file, reason: "the server cannot open it (error 3201)".to_owned() }
            }
        });
    }
    if attempted > 0 && attempted == unopenable {
        let message =
            format!("SQL Server instance {} cannot open any of the {attempted} files in {directory}", instance.label());
        let remedy = "Set \"directory_at_server\" or \"destination_at_server\" to the directory's path on the server, \
         and give the SQL Server service account read access.";
        return Err(Fault::new(btn::SERVER_LACKS_DIRECTORY, message, remedy));
    }
    Ok(all)
}
