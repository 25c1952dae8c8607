//! Keeps a promotion from reusing the timeline number of an earlier promotion that the server has not seen.
//!
//! PostgreSQL takes the first number that has no history file. Neither replication nor `pg_rewind` can tell two
//! timelines with the same number apart.

use std::{fs, path::PathBuf};

use baton_model::outcome::Fault;

use super::{LocalPgServer, PgControlData};

const PLACEHOLDER: &str = "# Reserved by Baton, because another server may have started this timeline.\n";

impl LocalPgServer {
    pub(super) fn history_file(&self, timeline: u32) -> PathBuf {
        self.data.join(format!("pg_wal/{timeline:08X}.history"))
    }

    fn history_ready_file(&self, timeline: u32) -> PathBuf {
        self.data.join(format!("pg_wal/archive_status/{timeline:08X}.history.ready"))
    }

    /// Makes the next promotion start a timeline after `last`.
    pub fn reserve_timelines(&self, control: &PgControlData, last: u32) -> Result<(), Fault> {
        // A promotion takes the first free number, although the archive may have every one up to the newest.
        let last = last.max(self.newest_timeline());
        for timeline in (self.timeline(control) + 1..=last).filter(|timeline| !self.history_file(*timeline).exists()) {
            // Archive the file too, because a restore looks for the latest timeline only up to the first gap.
            self.write_file(&self.history_file(timeline), PLACEHOLDER.as_bytes())
                .and_then(|()| self.write_file(&self.history_ready_file(timeline), b""))
                .map_err(|error| self.file_access_fault(&error))?;
        }
        Ok(())
    }

    /// Removes the reservations of a promotion that did not happen. PostgreSQL would refuse to start as a standby,
    /// because its newest timeline does not descend from its own.
    pub fn release_unused_timelines(&self) -> Result<(), Fault> {
        let is_reserved = |timeline: &u32| {
            fs::read_to_string(self.history_file(*timeline)).is_ok_and(|history| history == PLACEHOLDER)
        };
        for timeline in (1..=self.newest_timeline()).rev().take_while(is_reserved) {
            // The archiver tolerates a leftover status file.
            let _ = fs::remove_file(self.history_ready_file(timeline));
            fs::remove_file(self.history_file(timeline)).map_err(|error| self.file_access_fault(&error))?;
        }
        Ok(())
    }
}
