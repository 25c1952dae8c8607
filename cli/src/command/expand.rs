//! `baton expand`: shows the plain files that `baton apply` would send for a group file.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::{Component, Path, PathBuf},
};

use baton_model::lint::normalize_path;
use clap::Args;
use serde_json::json;

use super::{CliSession, check};
use crate::{exit::CliExitStatus, failure::CliError, output::text};

/// Print the plain files that a group file and its runbooks expand to
///
/// References to products, hooks and blocks are replaced with their content. The result is what "baton apply" sends to
/// the coordinators. Works offline, without a cluster.
#[derive(Debug, Args)]
pub struct ExpandArgs {
    /// A group file, or a single runbook
    file: PathBuf,
    /// Write the files to this directory instead. Existing files are never overwritten
    #[arg(long, value_name = "DIRECTORY")]
    to: Option<PathBuf>,
}

impl ExpandArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let files = check::load_valid_files(session, std::slice::from_ref(&self.file), "nothing was expanded")?.files;
        if let Some(directory) = &self.to {
            // Write each runbook to the same path relative to the group file as before. The group file is the first
            // entry in `files`.
            let home = files[0].0.rsplit_once('/').map_or(String::new(), |(home, _)| format!("{home}/"));
            let names = files.iter().map(|(path, _)| {
                let in_normalized_home = || path.strip_prefix(&normalize_path(&home))?.strip_prefix('/');
                path.strip_prefix(&home).or_else(in_normalized_home).unwrap_or(path)
            });
            write_new_files(session, directory, names.zip(files.iter().map(|(_, text)| text.as_str())))?;
            return Ok(CliExitStatus::Done);
        }
        let documents: Vec<_> = files.iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();
        session.print_result(&json!({ "files": documents }), || {
            files
                .iter()
                .map(|(path, content)| text::printable(&format!("--- # {path}\n{}\n", content.trim_end())))
                .collect()
        })?;
        Ok(CliExitStatus::Done)
    }
}

/// Writes files, given by relative path and text, below a directory. Writes nothing if one of them already exists.
pub fn write_new_files<'a>(
    session: &CliSession,
    directory: &Path,
    files: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Result<(), CliError> {
    write_new_files_with(OpenOptions::new(), session, directory, files)
}

/// Like [`write_new_files`], with the permissions that `options` sets.
pub fn write_new_files_with<'a>(
    mut options: OpenOptions,
    session: &CliSession,
    directory: &Path,
    files: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Result<(), CliError> {
    options.write(true).create_new(true);
    let cannot_write = |name: &str, reason: &str, remedy: &str| {
        let message = format!("cannot write {}: {reason}.", directory.join(name).display());
        CliError::new(CliExitStatus::Usage, btn::LOCAL_FILE_UNUSABLE, message, remedy)
    };
    for (name, _) in files.clone() {
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(cannot_write(name, "it is outside the directory", "Move the runbook next to the group file."));
        }
        if directory.join(name).symlink_metadata().is_ok() {
            return Err(cannot_write(name, "it already exists", "Use an empty directory."));
        }
    }
    let mut written = Vec::new();
    for (name, content) in files {
        let path = directory.join(name);
        let created = fs::create_dir_all(path.parent().unwrap_or(directory)).and_then(|()| options.open(&path));
        created
            .and_then(|mut file| file.write_all(content.as_bytes()))
            .map_err(|error| cannot_write(name, &error.to_string(), "Use a directory that you can write to."))?;
        written.push(path.display().to_string());
    }
    session.print_result(&json!({ "files": written }), || {
        let is_current = directory == Path::new(".");
        let place = if is_current { "the current directory".to_owned() } else { directory.display().to_string() };
        text::printable(&format!("Wrote {} to {place}.\n", text::count(written.len(), "file")))
    })
}
