//! Finds the timelines that keep a server from starting as a standby, because its own WAL goes beyond their start.
//!
//! A standby that was promoted by mistake leaves such a timeline in the WAL archive. Every later start fetches its
//! history file, takes it for the latest timeline, and fails.

use std::{fs, path::PathBuf};

use baton_model::outcome::Fault;

use super::{LocalPgServer, PgControlData, history};

/// History files that were removed from `pg_wal`, with their contents.
#[derive(Default)]
pub struct HiddenTimelines(Vec<(PathBuf, String)>);

impl HiddenTimelines {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl LocalPgServer {
    /// Removes the history files of the newest timelines, as far as the server cannot follow them.
    pub fn hide_unreachable_timelines(&self, control: &PgControlData) -> Result<HiddenTimelines, Fault> {
        let mut hidden = HiddenTimelines::default();
        for timeline in (self.timeline(control) + 1..=self.newest_timeline()).rev() {
            let path = self.history_file(timeline);
            let Ok(text) = fs::read_to_string(&path) else { continue };
            let fork_from = |own: u32| history::switch_point(&text, own);
            let has_checkpoint = fork_from(control.timeline).is_some_and(|fork| control.checkpoint < fork);
            let has_recovery_point =
                control.min_recovery_point.is_none_or(|(lsn, own)| fork_from(own).is_some_and(|fork| lsn <= fork));
            if has_checkpoint && has_recovery_point {
                break;
            }

            fs::remove_file(&path).map_err(|error| self.file_access_fault(&error))?;
            hidden.0.push((path, text));
        }
        Ok(hidden)
    }

    /// A running standby ignores these timelines, and its promotion must not reuse their numbers.
    pub fn restore_timelines(&self, hidden: &HiddenTimelines) -> Result<(), Fault> {
        let mut missing = hidden.0.iter().filter(|(path, _)| !path.exists());
        let written = missing.try_for_each(|(path, text)| self.write_file(path, text.as_bytes()));
        written.map_err(|error| self.file_access_fault(&error))
    }
}
