//! Writes files with the data directory's group access, as PostgreSQL does, and keeps passwords private.
//!
//! A backup program that runs as another user of the server's group fails on the first file that it cannot read.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_agent_host::system::{files::remove_if_found, ownership};
use baton_model::outcome::Fault;
use baton_platform::atomic_file::{self, AtomicWriteOptions};

use super::{AUTO_CONF_FILE, LocalPgServer, PASSFILE, settings::value_of, wal_sources::SAVED_SOURCES_FILE};

pub(super) const PRIVATE_FILE: u32 = 0o600;
const GROUP_FILE: u32 = 0o640;
const PRIVATE_DIRECTORY: u32 = 0o700;
const GROUP_DIRECTORY: u32 = 0o750;

fn read_mode(path: &Path) -> Option<u32> {
    path.metadata().ok().map(|metadata| ownership::mode(&metadata))
}

/// Whether the `primary_conninfo` in a configuration file may contain a secret.
fn has_secret(text: &str) -> bool {
    let conninfo = value_of(text, "primary_conninfo").unwrap_or_default();
    let is_uri_with_login = conninfo.contains("://") && conninfo.contains('@');
    is_uri_with_login || ["password", "scram_", "client_secret"].iter().any(|word| conninfo.contains(word))
}

impl LocalPgServer {
    fn has_group_access(&self) -> bool {
        read_mode(&self.data) == Some(GROUP_DIRECTORY)
    }

    pub fn directory_mode(&self) -> u32 {
        if self.has_group_access() { GROUP_DIRECTORY } else { PRIVATE_DIRECTORY }
    }

    /// Makes the data directory private if PostgreSQL would refuse its mode.
    pub fn correct_directory_mode(&self) -> Result<(), Fault> {
        let is_refused = read_mode(&self.data).is_some_and(|mode| mode & !GROUP_DIRECTORY != 0);
        let corrected = if is_refused { ownership::set_mode(&self.data, PRIVATE_DIRECTORY) } else { Ok(()) };
        corrected.map_err(|error| self.file_access_fault(&error))
    }

    /// The mode for a file with contents from `source`, which need not exist. Private contents stay private.
    pub(super) fn file_mode(&self, source: &Path) -> u32 {
        let is_private = read_mode(source).is_some_and(|mode| mode & 0o040 == 0);
        if self.has_group_access() && !is_private { GROUP_FILE } else { PRIVATE_FILE }
    }

    /// Writes a file owned by the server's OS user.
    pub fn write_file(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.write_with_mode(path, bytes, self.file_mode(path))
    }

    /// Writes `postgresql.auto.conf`, or settings saved from it. The group may read a secret in `primary_conninfo` only
    /// if it already can.
    pub(super) fn write_settings_file(&self, path: &Path, text: &str) -> io::Result<()> {
        let sources = [AUTO_CONF_FILE, SAVED_SOURCES_FILE, "postgresql.conf"].map(|name| self.data.join(name));
        let shares_secret = |file: PathBuf| {
            self.file_mode(&file) == GROUP_FILE && fs::read_to_string(&file).is_ok_and(|text| has_secret(&text))
        };
        let is_private = has_secret(text) && !sources.into_iter().chain(self.configuration()).any(shares_secret);
        let mode = if is_private { PRIVATE_FILE } else { self.file_mode(&self.data.join(AUTO_CONF_FILE)) };
        self.write_with_mode(path, text.as_bytes(), mode)
    }

    pub(super) fn write_with_mode(&self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        let options =
            AtomicWriteOptions { mode: Some(mode), owner: Some((self.uid, self.gid)), ..AtomicWriteOptions::default() };
        atomic_file::write(path, bytes, &options).map_err(io::Error::other)
    }

    /// The places of Baton's passfile: inside the data directory, and next to it.
    pub fn passfile_locations(&self) -> [PathBuf; 2] {
        [self.data.join(PASSFILE), self.sibling_path("pgpass")]
    }

    /// The passfile for a new `primary_conninfo`. libpq ignores one that the group can read, so it stays out of a data
    /// directory with group access. SELinux may keep the server out of a parent directory that is not its own.
    pub fn passfile(&self) -> PathBuf {
        let [inside, outside] = self.passfile_locations();
        let is_usable = |parent: &Path| {
            ownership::is_writable(parent) && parent.metadata().is_ok_and(|own| ownership::of(&own).0 == self.uid)
        };
        if self.has_group_access() && self.data.parent().is_some_and(is_usable) { outside } else { inside }
    }

    pub fn write_passfile(&self, text: &str) -> io::Result<()> {
        self.write_with_mode(&self.passfile(), text.as_bytes(), PRIVATE_FILE)
    }

    /// `pg_basebackup` and `pg_rewind` copy the upstream's passfile, and give it group access like any other file.
    pub fn protect_copied_passfile(&self, directory: &Path) -> Result<(), Fault> {
        let path = directory.join(PASSFILE);
        let is_file = path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
        let protected = if is_file { ownership::set_mode(&path, PRIVATE_FILE) } else { Ok(()) };
        protected.map_err(|error| self.file_access_fault(&error))
    }

    /// Removes the passfile in one place once `primary_conninfo` names the one in the other.
    pub(super) fn remove_replaced_passfile(&self) -> io::Result<()> {
        let conninfo = self.auto_conf_value("primary_conninfo").unwrap_or_default();
        let is_named = |path: &Path| conninfo.contains(&format!("passfile='{}'", path.display()));
        let [inside, outside] = self.passfile_locations();
        match (is_named(&inside), is_named(&outside)) {
            (true, false) if outside.exists() => remove_if_found(&outside),
            (false, true) => remove_if_found(&inside),
            _ => Ok(()),
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    fn server_with_group_access(home: &Path) -> LocalPgServer {
        let (uid, gid) = ownership::of(&home.metadata().expect("the directory exists"));
        let data = home.join("data");
        fs::create_dir(&data).expect("made");
        ownership::set_mode(&data, GROUP_DIRECTORY).expect("set");
        let (name, service, owner) = (data.display().to_string(), String::new(), String::new());
        LocalPgServer { name, data, service, version: 15, owner, bin_dir: None, uid, gid }
    }

    #[test]
    fn group_can_read_settings_but_no_new_secret() {
        let home = tempfile::tempdir().expect("a directory");
        let server = server_with_group_access(home.path());
        let mode_after = |conninfo: &str| {
            server.restore_setting("primary_conninfo", Some(conninfo)).expect("written");
            read_mode(&server.data.join(AUTO_CONF_FILE))
        };
        assert_eq!(mode_after("host=a"), Some(GROUP_FILE));
        assert_eq!(mode_after("host=a sslpassword=x"), Some(PRIVATE_FILE));
        assert_eq!(mode_after("host=b"), Some(PRIVATE_FILE), "a private file stays private");
    }

    #[test]
    fn old_passfile_remains_while_conninfo_names_it() {
        let home = tempfile::tempdir().expect("a directory");
        let server = server_with_group_access(home.path());
        let [inside, outside] = server.passfile_locations();
        fs::write(&inside, "old").expect("written");
        server.write_passfile("new").expect("written");
        assert_eq!(read_mode(&outside), Some(PRIVATE_FILE));

        for (named, is_kept) in [(&inside, true), (&outside, false)] {
            let conninfo = format!("passfile='{}'", named.display());
            server.restore_setting("primary_conninfo", Some(&conninfo)).expect("written");
            server.remove_saved_wal_sources().expect("removed");
            assert_eq!(inside.exists(), is_kept);
        }
    }
}
