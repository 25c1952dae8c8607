//! Keeps what is in the data directory but is not PostgreSQL's data: configuration, certificates and logs. A rewind or
//! a copy would replace it with the upstream's.
//!
//! The server's user moves the files, so that a symbolic link cannot make the agent write elsewhere.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use baton_agent_host::system::{files::if_found, ownership};
use baton_model::outcome::Fault;

use super::context::{PgFollowContext, file_error, path_text};
use crate::pg::server::program::{run_as_owner, successful_output};

/// The file system's own directory, which belongs to root.
const LOST_AND_FOUND: &str = "lost+found";
/// These can be large, so they are moved but never copied.
const LOG_DIRECTORIES: [&str; 2] = ["log", "pg_log"];
/// PostgreSQL only warns about a tablespace inside the data directory.
const TABLESPACE_DEPTH_MAX: u32 = 8;

/// Whether an entry of the data directory must match the data. Extensions name theirs `pg_*` too.
pub(super) fn is_data(name: &str) -> bool {
    const PREFIXES: [&str; 6] = ["pg_", "orioledb_", "backup_", "tablespace_map", "baton.new", "baton.archived"];
    const NAMES: [&str; 7] =
        ["base", "global", "PG_VERSION", "postmaster.pid", "current_logfiles", "promote", "baton.promoted"];
    let has_prefix = PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    has_prefix && !name.contains(".conf") && !LOG_DIRECTORIES.contains(&name)
        || NAMES.contains(&name)
        || name.ends_with(".signal")
}

/// The names in a directory, which need not exist.
pub(super) fn list(directory: &Path) -> Result<Vec<OsString>, Fault> {
    let names = if_found(fs::read_dir(directory))
        .and_then(|entries| entries.into_iter().flatten().map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<OsString> = names.map_err(|error| file_error(directory, &error))?;
    names.retain(|name| name != LOST_AND_FOUND);
    Ok(names)
}

/// Whether this is a directory with a tablespace in it, at most `depth` levels down. The links in `pg_tblspc` cannot
/// tell, because an interrupted copy has none.
fn contains_tablespace(path: &Path, depth: u32) -> bool {
    let is_directory = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let is_tablespace = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let parts = name.to_str().and_then(|name| name.strip_prefix("PG_")?.split_once('_'));
        parts.is_some_and(|(version, catalog)| version.parse::<u32>().and(catalog.parse::<u32>()).is_ok())
    };
    let mut directories = fs::read_dir(path).into_iter().flatten().flatten().filter(is_directory);
    !path.is_symlink()
        && directories.any(|entry| is_tablespace(&entry) || depth > 0 && contains_tablespace(&entry.path(), depth - 1))
}

fn list_host_files(directory: &Path) -> Result<Vec<OsString>, Fault> {
    let mut names = list(directory)?;
    names.retain(|name| {
        !is_data(&name.to_string_lossy()) && !contains_tablespace(&directory.join(name), TABLESPACE_DEPTH_MAX)
    });
    Ok(names)
}

impl PgFollowContext<'_> {
    /// It outlives an interrupted attempt, so that the next one still has the host's own files.
    pub(super) fn saved_host_files(&self) -> PathBuf {
        self.server.sibling_path("host-files")
    }

    pub(super) fn has_saved_host_files(&self) -> bool {
        self.saved_host_files().exists()
    }

    /// Fails if the server's user cannot move and copy the files, or read `lost+found`. A rewind or a copy would then
    /// fail after it has made the data unusable.
    pub(super) async fn check_host_files_are_movable(&self) -> Result<(), Fault> {
        let data = &self.server.data;
        let names = list_host_files(data)?.into_iter().chain([LOST_AND_FOUND.into()]);
        let paths = names.map(|name| data.join(name)).filter(|path| path.exists()).map(|path| path_text(&path));
        let paths = Vec::from_iter(paths);
        if paths.is_empty() {
            return Ok(());
        }
        let tests = "( -type d ! -writable -o ! -type l ! -readable ) -print -quit".split(' ').map(str::to_owned);
        let argv = ["/usr/bin/find".to_owned()].into_iter().chain(paths).chain(tests).collect();
        let exit = run_as_owner(self.server, argv, Vec::new(), self.context).await?;
        let (found, owner) = (String::from_utf8_lossy(&exit.stdout), &self.server.owner);
        if found.is_empty() {
            return successful_output("find", &exit).map(drop);
        }
        let message = format!("user {owner} cannot move or read {}, so the data is left as it is", found.trim_end());
        let remedy = format!("Make {owner} its owner on every server, then retry the step.");
        Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, remedy))
    }

    /// Moves the files out of the data directory, unless an earlier attempt has saved one of that name.
    pub(super) async fn save_host_files(&self) -> Result<(), Fault> {
        let (data, saved) = (&self.server.data, self.saved_host_files());
        self.create_directory(&saved)?;
        let (earlier, mut names) = (list(&saved)?, list_host_files(data)?);
        names.retain(|name| !earlier.contains(name));
        self.move_entries(data, &names, &saved).await
    }

    /// Copies the files, except for logs, into another copy of the data.
    pub(super) async fn copy_host_files(&self, to: &Path) -> Result<(), Fault> {
        for from in [self.server.data.clone(), self.saved_host_files()].iter().filter(|from| *from != to) {
            let mut names = list_host_files(from)?;
            names.retain(|name| LOG_DIRECTORIES.iter().all(|log| name != log));
            self.remove_entries(to, &names).await?;
            self.run_on_entries(&["/bin/cp", "-a", "-t", &path_text(to)], from, &names).await?;
        }
        Ok(())
    }

    /// Moves the saved files, if there are any, back into the data directory.
    pub(super) async fn restore_host_files(&self) -> Result<(), Fault> {
        let (data, saved) = (&self.server.data, self.saved_host_files());
        let names = list_host_files(&saved)?;
        self.remove_entries(data, &names).await?;
        self.move_entries(&saved, &names, data).await?;
        super::copy::remove(saved).await
    }

    /// Creates a directory for the server's user, unless it exists.
    pub(super) fn create_directory(&self, path: &Path) -> Result<(), Fault> {
        let create = |data: fs::Metadata| ownership::create_private_directory(path, ownership::of(&data));
        let created = if path.exists() { Ok(()) } else { fs::metadata(&self.server.data).and_then(create) };
        created.map_err(|error| file_error(path, &error))
    }

    pub(super) async fn move_entries(&self, from: &Path, names: &[OsString], to: &Path) -> Result<(), Fault> {
        self.run_on_entries(&["/bin/mv", "-t", &path_text(to)], from, names).await
    }

    pub(super) async fn remove_entries(&self, directory: &Path, names: &[OsString]) -> Result<(), Fault> {
        self.run_on_entries(&["/bin/rm", "-rf", "--one-file-system"], directory, names).await
    }

    async fn run_on_entries(&self, command: &[&str], directory: &Path, names: &[OsString]) -> Result<(), Fault> {
        // A WAL directory can have more files than fit on one command line.
        for names in names.chunks(1000) {
            let paths = names.iter().map(|name| path_text(&directory.join(name)));
            let argv = command.iter().map(|word| (*word).to_owned()).chain(paths).collect();
            successful_output(command[0], &run_as_owner(self.server, argv, Vec::new(), self.context).await?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_certificates_and_logs_are_not_data() {
        for name in ["pg_hba.conf", "pg_hba.conf.bak", "pg_log", "log", "conf.d", "db1.key", "postmaster.opts"] {
            assert!(!is_data(name), "{name}");
        }
        for name in ["base", "pg_wal", "pg_tde", "backup_label", "standby.signal", "PG_VERSION"] {
            assert!(is_data(name), "{name}");
        }
    }

    /// Regression test: a rewind put the diverged tablespace back.
    #[test]
    fn tablespace_inside_data_directory_is_no_host_file() {
        let data = tempfile::tempdir().expect("a directory");
        for directory in ["reports/PG_15_202209061/5", "spaces/old/PG_15_202209061", "conf.d/PG_notes"] {
            fs::create_dir_all(data.path().join(directory)).expect("made");
        }
        assert_eq!(list_host_files(data.path()).expect("readable"), ["conf.d"]);
    }
}
