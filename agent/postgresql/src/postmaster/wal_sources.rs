//! Keeps a standby's `primary_conninfo` and `restore_command` while `replica.stop_replication` has cleared them.
//!
//! They are kept in a file of their own, because every database user can read a custom setting.

use std::fs;

use baton_agent_host::system::files::remove_if_found;
use baton_model::outcome::Fault;

use super::{
    LocalPgServer, LocalPgServerStatus, Signal,
    settings::{value_of, with_settings},
};

pub(super) const SAVED_SOURCES_FILE: &str = "baton.wal_sources.conf";
const PRIMARY_CONNINFO: &str = "primary_conninfo";
/// Saved as an empty string if the command is not set in `postgresql.auto.conf`, but in another file.
const RESTORE_COMMAND: &str = "restore_command";
const TIMELINE: &str = "timeline";
/// The run that saved `primary_conninfo`.
const RUN: &str = "run";

impl LocalPgServer {
    fn saved_sources(&self) -> Option<String> {
        fs::read_to_string(self.data.join(SAVED_SOURCES_FILE)).ok()
    }

    fn is_cleared(&self, setting: &str) -> bool {
        self.auto_conf_value(setting).is_some_and(|value| value.is_empty())
    }

    /// Whether `replica.stop_replication` has run, and `pg.follow` has not finished since.
    pub fn has_saved_wal_sources(&self) -> bool {
        self.data.join(SAVED_SOURCES_FILE).exists()
    }

    pub fn is_replication_stopped(&self) -> bool {
        self.has_saved_wal_sources() && self.is_cleared(PRIMARY_CONNINFO)
    }

    /// Saves the settings that are about to be cleared, and keeps those that an earlier call saved.
    pub fn save_wal_sources(
        &self,
        status: &LocalPgServerStatus,
        conninfo: Option<&str>,
        run: Option<&str>,
        has_restore_command: bool,
    ) -> Result<(), Fault> {
        let (before, timeline) = (self.saved_sources(), self.timeline(&status.control).to_string());
        let command = self.auto_conf_value(RESTORE_COMMAND);
        let mut settings = Vec::from_iter(conninfo.map(|conninfo| (PRIMARY_CONNINFO, conninfo)));
        settings.extend(conninfo.and(run).map(|run| (RUN, run)));
        if has_restore_command && command.as_deref() != Some("") {
            settings.push((RESTORE_COMMAND, command.as_deref().unwrap_or_default()));
        }
        settings.push((TIMELINE, &timeline));
        let text = with_settings(before.as_deref().unwrap_or_default(), &settings);
        if before.as_ref() == Some(&text) {
            return Ok(());
        }
        let written = self.write_settings_file(&self.data.join(SAVED_SOURCES_FILE), &text);
        written.map_err(|error| self.file_access_fault(&error))
    }

    pub fn run_that_stopped_replication(&self) -> Option<String> {
        value_of(&self.saved_sources()?, RUN)
    }

    pub fn saved_primary_conninfo(&self) -> Option<String> {
        value_of(&self.saved_sources()?, PRIMARY_CONNINFO)
    }

    /// If `restore_command` is disabled, returns the timeline on which replication was stopped.
    pub fn restore_command_disabled_on(&self) -> Option<u32> {
        let saved = self.saved_sources().filter(|_| self.is_cleared(RESTORE_COMMAND))?;
        value_of(&saved, RESTORE_COMMAND).and(value_of(&saved, TIMELINE))?.parse().ok()
    }

    /// Puts `restore_command` back, unless an operator has set another one in the meantime.
    pub fn enable_restore_command(&self, status: &LocalPgServerStatus) -> Result<(), Fault> {
        let saved = self.saved_sources().filter(|_| self.is_cleared(RESTORE_COMMAND));
        let Some(command) = saved.and_then(|saved| value_of(&saved, RESTORE_COMMAND)) else { return Ok(()) };
        if !command.is_empty() {
            return self.write_settings(status, &[(RESTORE_COMMAND, &command)]);
        }
        self.restore_setting(RESTORE_COMMAND, None)?;
        self.signal(status, Signal::HUP)
    }

    /// Also removes a passfile that only the saved `primary_conninfo` still needed.
    pub fn remove_saved_wal_sources(&self) -> Result<(), Fault> {
        let removed = remove_if_found(&self.data.join(SAVED_SOURCES_FILE));
        removed.and_then(|()| self.remove_replaced_passfile()).map_err(|error| self.file_access_fault(&error))
    }
}
