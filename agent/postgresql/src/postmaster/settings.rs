//! Reads and writes `postgresql.auto.conf`, which the server reads last, so that its values take precedence. `ALTER
//! SYSTEM` writes the same file, but needs a responsive server.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use baton_agent_host::system::files::if_found;
use baton_model::outcome::Fault;
use parking_lot::Mutex;

use super::{LocalPgServer, LocalPgServerStatus, Signal};

pub const AUTO_CONF_FILE: &str = "postgresql.auto.conf";

/// The recovery target settings. A point-in-time restore leaves them behind, and they would make a standby stop
/// replaying at the target or promote itself.
const RECOVERY_TARGET_SETTINGS: [&str; 5] =
    ["recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid"];

/// PostgreSQL's own limit for nested includes.
const INCLUDE_DEPTH_MAX: usize = 10;

/// Ends each line of [`LocalPgServer::add_temporary_setting`].
const TEMPORARY_SUFFIX: &str = " # Baton removes this line after the start";

/// Follows such a line and names its setting, because `ALTER SYSTEM` drops comments. `client_gate/keeper.sql` looks for
/// it too.
const TEMPORARY_MARKER: &str = "baton.temporary";

/// A lock for each [`AUTO_CONF_FILE`]. The agent's fencing edits it too, and must not undo a task's change.
static EDIT_LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());

/// A setting's name and its new value.
pub type PgSetting<'a> = (&'a str, &'a str);

/// Quotes a value for a PostgreSQL configuration file, as in `'it''s'`. If the value is a connection string, its own
/// quoting must already be applied.
pub fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

/// The value of a setting. The last line wins; lines that are commented out do not count.
pub(super) fn value_of(text: &str, name: &str) -> Option<String> {
    let value = |line: &str| {
        let (key, value) = line.split_once('=').or_else(|| line.trim_start().split_once(char::is_whitespace))?;
        let value = value.trim();
        let value = match value.strip_prefix('\'') {
            Some(rest) => unquoted(rest),
            None => value.split(['#', ' ', '\t']).next().unwrap_or_default().to_owned(),
        };
        (key.trim() == name).then_some(value)
    };
    text.lines().filter_map(value).next_back()
}

/// Unquotes a value up to its closing quote.
fn unquoted(rest: &str) -> String {
    let (mut value, mut chars) = (String::new(), rest.chars().peekable());
    while let Some(character) = chars.next() {
        match (character, chars.peek().copied()) {
            ('\'', Some('\'')) | ('\\', Some(_)) => value.extend(chars.next()),
            ('\'', _) => break,
            _ => value.push(character),
        }
    }
    value
}

/// Returns the text with these settings added or replaced, each appearing once.
pub fn with_settings(text: &str, settings: &[PgSetting<'_>]) -> String {
    let names: Vec<&str> = settings.iter().map(|(name, _)| *name).collect();
    let added = settings.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value)));
    without_settings(text, &names) + &added.collect::<String>()
}

pub(super) fn without_settings(text: &str, names: &[&str]) -> String {
    let is_ours = |line: &&str| {
        let key = line.split(['=', ' ', '\t']).find(|part| !part.is_empty()).unwrap_or_default();
        names.contains(&key)
    };
    text.lines().filter(|line| !is_ours(line)).flat_map(|line| [line, "\n"]).collect()
}

fn with_temporary_setting(text: &str, name: &str, value: &str) -> String {
    let line = |name: &str, value: &str| format!("{name} = {}{TEMPORARY_SUFFIX}\n", quoted(value));
    without_settings(text, &[]) + &line(name, value) + &line(TEMPORARY_MARKER, name)
}

fn without_temporary_settings(text: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    for line in text.split_inclusive('\n') {
        match value_of(line, TEMPORARY_MARKER) {
            Some(name) => drop(kept.pop_if(|previous| value_of(previous, &name).is_some())),
            None => kept.push(line),
        }
    }
    kept.into_iter().filter(|line| !line.trim_end().ends_with(TEMPORARY_SUFFIX)).collect()
}

/// Returns a configuration file with its includes in place. An unreadable file counts as empty: the server reports it.
///
/// `postgres -C` would take a process for each setting, during the outage.
fn read_with_includes(path: &Path, depth: usize) -> String {
    let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let expand = |line: &str| {
        let named =
            |key: &str| value_of(line, key).filter(|_| depth < INCLUDE_DEPTH_MAX).map(|name| path.with_file_name(name));
        let mut files = Vec::from_iter(named("include").or_else(|| named("include_if_exists")));
        let entries = named("include_dir").and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten();
        files.extend(
            entries
                .flatten()
                .map(|entry| entry.path())
                .filter(|file| file.extension().is_some_and(|end| end == "conf")),
        );
        files.sort();
        files.iter().fold(format!("{line}\n"), |text, file| text + &read_with_includes(file, depth + 1))
    };
    text.lines().map(expand).collect()
}

impl LocalPgServer {
    /// The text of all configuration files, in the order in which the server reads them.
    fn read_configuration(&self) -> String {
        let main_file = self.configuration().unwrap_or_else(|| self.data.join("postgresql.conf"));
        read_with_includes(&main_file, 0) + &read_with_includes(&self.data.join(AUTO_CONF_FILE), 0)
    }

    /// A setting's value in the configuration files, unless it is empty.
    pub fn configured_value(&self, name: &str) -> Option<String> {
        value_of(&self.read_configuration(), name).filter(|value| !value.is_empty())
    }

    /// The names of the recovery targets that the configuration files set.
    pub fn recovery_targets(&self) -> Vec<&'static str> {
        let all = self.read_configuration();
        let is_set = |name: &&str| value_of(&all, name).is_some_and(|value| !value.is_empty());
        RECOVERY_TARGET_SETTINGS.into_iter().filter(is_set).collect()
    }

    /// Overrides recovery targets left by a restore, in any file. Takes effect at the next start.
    pub(super) fn clear_recovery_targets(&self) -> io::Result<()> {
        let path = self.data.join(AUTO_CONF_FILE);
        let text = if_found(fs::read_to_string(&path))?.unwrap_or_default();
        let cleared: Vec<PgSetting<'_>> = self.recovery_targets().into_iter().map(|name| (name, "")).collect();
        if cleared.is_empty() { Ok(()) } else { self.write_settings_file(&path, &with_settings(&text, &cleared)) }
    }

    /// Puts back a value that [`Self::auto_conf_value`] returned. Takes effect at the next start or reload.
    pub fn restore_setting(&self, name: &str, value: Option<&str>) -> Result<(), Fault> {
        self.edit_auto_conf(|text| match value {
            Some(value) => with_settings(text, &[(name, value)]),
            None => without_settings(text, &[name]),
        })
    }

    /// Overrides a setting until [`Self::remove_temporary_settings`], and leaves the user's own line alone.
    pub fn add_temporary_setting(&self, name: &str, value: &str) -> Result<(), Fault> {
        self.edit_auto_conf(|text| with_temporary_setting(text, name, value))
    }

    pub fn remove_temporary_settings(&self) -> Result<(), Fault> {
        self.edit_auto_conf(without_temporary_settings)
    }

    fn edit_auto_conf(&self, edit: impl FnOnce(&str) -> String) -> Result<(), Fault> {
        let path = self.data.join(AUTO_CONF_FILE);
        let lock = EDIT_LOCKS.lock().entry(path.clone()).or_default().clone();
        let _editing = lock.lock();

        let written = if_found(fs::read_to_string(&path)).and_then(|text| {
            let text = text.unwrap_or_default();
            let edited = edit(&text);
            if edited == text { Ok(()) } else { self.write_settings_file(&path, &edited) }
        });
        written.map_err(|error| self.file_access_fault(&error))
    }

    /// Writes the settings. A running server reloads them immediately, and a stopped one reads them at startup.
    pub fn write_settings(&self, snapshot: &LocalPgServerStatus, settings: &[PgSetting<'_>]) -> Result<(), Fault> {
        self.edit_auto_conf(|text| with_settings(text, settings))?;
        self.signal(snapshot, Signal::HUP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_agent_host::system::ownership;

    /// Regression test: years after a point-in-time restore, a primary became a standby and then promoted itself
    /// because of a leftover recovery target.
    #[test]
    fn marking_server_as_standby_clears_leftover_recovery_targets() {
        let home = tempfile::tempdir().expect("a directory");
        let (uid, gid) = ownership::of(&home.path().metadata().expect("the directory exists"));
        let data = home.path().to_owned();
        let (name, service, owner) = ("15/main".to_owned(), String::new(), String::new());
        let server = LocalPgServer { name, data, service, version: 15, owner, bin_dir: None, uid, gid };
        server.set_standby_signal(true).expect("a missing postgresql.auto.conf is accepted");
        let file = home.path().join(AUTO_CONF_FILE);
        let restored =
            "restore_command = 'get %f'\nrecovery_target_time = '2024-05-01'\nrecovery_target_action = 'promote'\n";
        fs::write(&file, restored).expect("written");
        server.set_standby_signal(false).expect("marked");
        assert_eq!(fs::read_to_string(&file).expect("read"), restored, "a primary ignores recovery targets");
        server.set_standby_signal(true).expect("marked");
        assert_eq!(server.auto_conf_value("recovery_target_time").as_deref(), Some(""));
        assert_eq!(server.auto_conf_value("recovery_target"), None, "only settings that were present are cleared");
        assert_eq!(server.auto_conf_value("restore_command").as_deref(), Some("get %f"));
    }

    #[test]
    fn writing_setting_replaces_only_its_own_line() {
        let text = "# Do not edit\nprimary_conninfo = 'host=a'\nprimary_conninfo_x = 'kept'\nwork_mem = '4MB'\n";
        let new =
            with_settings(text, &[("primary_conninfo", r"host=b password='it\'s'"), ("recovery_min_apply_delay", "")]);
        let expected = "# Do not edit\nprimary_conninfo_x = 'kept'\nwork_mem = '4MB'\n\
                        primary_conninfo = 'host=b password=''it\\\\''s'''\nrecovery_min_apply_delay = ''\n";
        assert_eq!(new, expected);
        assert_eq!(with_settings(&new, &[("work_mem", "4MB")]).matches("work_mem").count(), 1);
    }

    #[test]
    fn temporary_setting_is_removed_after_alter_system_has_dropped_its_comment() {
        let own = "autovacuum = 'on'\n";
        let text = with_temporary_setting(own, "autovacuum", "off");
        assert_eq!(value_of(&text, "autovacuum").as_deref(), Some("off"));
        assert_eq!(without_temporary_settings(&text), own);

        let unmarked: Vec<&str> = text.lines().filter(|line| !line.ends_with(TEMPORARY_SUFFIX)).collect();
        assert_eq!(unmarked, [own.trim_end()], "a marker left behind would remove the user's line");

        let rewritten = text.replace(TEMPORARY_SUFFIX, "");
        assert_eq!(without_temporary_settings(&rewritten), own);

        // A new value replaces the temporary line, and stays.
        let changed = with_settings(&format!("work_mem = '4MB'\n{rewritten}"), &[("autovacuum", "off")]);
        assert_eq!(without_temporary_settings(&changed), "work_mem = '4MB'\nautovacuum = 'off'\n");
    }

    #[test]
    fn config_parser_uses_last_value_of_repeated_setting() {
        let text = "data_directory = '/a'\t\t# use data in another directory\n#data_directory = '/c'\nport 5433 # x\ndata_directory='/b'\n";
        assert_eq!(value_of(text, "data_directory").as_deref(), Some("/b"));
        assert_eq!(value_of(text, "port").as_deref(), Some("5433"));
        assert_eq!(value_of(text, "hba_file"), None);
        let text = with_settings("", &[("primary_conninfo", r"host=b password='it\'s'")]);
        assert_eq!(value_of(&text, "primary_conninfo").as_deref(), Some(r"host=b password='it\'s'"));
    }
}
