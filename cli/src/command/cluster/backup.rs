//! `baton cluster backup` and `check-backup`: all that the coordinators know, as a file.
//!
//! The check needs no cluster, because a backup is read when there is none any more.

use std::{fs, path::Path};

use baton_model::backup::{self, About, Unusable};
use baton_platform::atomic_file::{self, WriteOptions};

use super::Session;
use crate::{
    exit::Exit,
    failure::{Failure, code},
    output::text,
};

/// An older file of that name is replaced when the new one is whole.
pub async fn write(session: &Session, path: &Path) -> Result<Exit, Failure> {
    let content = session.client()?.backup().await?;
    backup::read(&content).map_err(|why| unusable("what the coordinators sent", &why, "Try it again."))?;
    let options = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
    atomic_file::write(path, &content, &options).map_err(|error| {
        Failure::new(Exit::Usage, code::FILE, format!("{error}."), "Name a file that can be written there.")
    })?;
    check(session, path)
}

pub fn check(session: &Session, path: &Path) -> Result<Exit, Failure> {
    let content = fs::read(path).map_err(|error| {
        let message = format!("cannot read {}: {error}.", path.display());
        Failure::new(Exit::Usage, code::FILE, message, "Name a file that \"baton cluster backup\" has written.")
    })?;
    let remedy =
        "Take another one. Each coordinator keeps its own of seven days in the folder \"backups\" of its data.";
    let unusable = |why: Unusable| unusable(&path.display().to_string(), &why, remedy);
    let (about, _) = backup::read(&content).map_err(unusable)?;
    session.data(&about, || sentence(path, &about))?;
    let stored = backup::read_audit_trail(&content).map_err(unusable)?.len() as u64;
    if let Some(head) = about.audit.as_ref().filter(|head| stored < head.lines) {
        session.talk(format!(
            "{} {} contains only {stored} of the {} lines of the audit trail. It can be restored. Keep your exports of the other lines.",
            code::BACKUP_LACKS_AUDIT_LINES,
            path.display(),
            head.lines
        ))?;
    }
    Ok(Exit::Done)
}

fn sentence(path: &Path, about: &About) -> String {
    let (path, groups) = (path.display(), text::count(about.groups, "group"));
    format!("{path} is whole: cluster {} with {groups}, as of {}\n", about.cluster, about.made.utc())
}

fn unusable(what: &str, why: &Unusable, remedy: &str) -> Failure {
    Failure::new(Exit::Failed, code::NO_BACKUP, format!("{what} is no whole backup: {why}."), remedy)
}
