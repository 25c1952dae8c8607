//! A directory of backup files: this host lists it, and the server reads the headers, perhaps under another path. A
//! file that is still being copied, or that the server cannot read, is listed with the reason and never omitted.

use std::{io, path::PathBuf};

use baton_model::outcome::Fault;

use super::super::{
    chain::Seen,
    instance::{Instance, at_server},
};
use crate::{
    action::Context,
    host::blocking::{Call, ask},
};

/// SQL Server's own copy job writes to a file with this ending, and renames it when it is complete.
const BEING_COPIED: &str = ".wrk";
/// The ending of Baton's own incomplete copies.
pub const OURS: &str = ".baton-copy";
/// The ending of log backups from an abandoned recovery fork: see [`super::diverged`].
pub const DIVERGED: &str = ".diverged";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub bytes: u64,
}

/// The files of a directory by name, or why it cannot be read. A dead share may never answer. The caller has checked
/// the policy.
pub async fn list(directory: &str, context: &Context) -> Result<Vec<Entry>, String> {
    let path = PathBuf::from(directory);
    let listing = move |call: &Call| -> io::Result<Vec<Entry>> {
        call.enter(&path)?;
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(&path)? {
            call.enter(&path)?;
            let entry = entry?;
            let kind = entry.metadata()?;
            if kind.is_file() {
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.push(Entry { name, bytes: kind.len() });
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    };
    match ask(context.patience(), listing).await {
        Ok(listed) => listed.map_err(|error| error.to_string()),
        Err(silence) => Err(silence.to_string()),
    }
}

/// Why a file is not read, judged by its name alone.
pub fn unfinished(name: &str) -> Option<&'static str> {
    let ends = |suffix: &str| name.to_ascii_lowercase().ends_with(suffix);
    match () {
        () if ends(BEING_COPIED) => Some("log shipping is still copying it, or was cut short (.wrk)"),
        () if ends(OURS) => Some("a copy of Baton's that was cut short"),
        () if ends(DIVERGED) => Some("a log backup from an abandoned recovery fork"),
        () => None,
    }
}

/// What the server reads in each file. Fails if it can open none of them.
pub async fn headers(
    instance: &mut Instance<'_>,
    directory: &str,
    entries: &[Entry],
    context: &Context,
) -> Result<Vec<Seen>, Fault> {
    const TOLD_EVERY: usize = 25;
    let mut all = Vec::with_capacity(entries.len());
    let (mut asked, mut closed) = (0, 0);
    for (number, entry) in entries.iter().enumerate() {
        let file = entry.name.clone();
        if let Some(why) = unfinished(&file) {
            all.push(Seen::Unreadable { file, why: why.to_owned() });
            continue;
        }
        if number % TOLD_EVERY == TOLD_EVERY - 1 {
            context.progress(format!("{directory}: header {} of {}", number + 1, entries.len()), None);
        }
        asked += 1;
        all.push(match instance.headers(&at_server(directory, &file), &file).await? {
            Some(seen) => seen,
            None => {
                closed += 1;
                Seen::Unreadable { file, why: "the server cannot open it (3201)".to_owned() }
            }
        });
    }
    if asked > 0 && asked == closed {
        let message = format!("{} can open none of the {asked} files in {directory}", instance.label());
        let remedy = "Name the directory as the server sees it (…_at_server), and let its service account read it.";
        return Err(Fault::new("BTN-0671", message, remedy));
    }
    Ok(all)
}
