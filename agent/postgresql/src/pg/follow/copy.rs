//! The last resort of `pg.follow`: replaces the server's data with a new base backup of the upstream.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::ActionFailure,
    secrets::Secret,
    system::{
        files::{if_found, remove_if_found},
        ownership,
    },
};
use baton_model::outcome::Fault;

use super::context::{PgFollowContext, file_error, path_text};
use crate::pg::{
    server::{
        program::{run_pg_program_to_exit, successful_output},
        progress::{with_progress, without_progress},
    },
    stop::stop_standby,
};

impl PgFollowContext<'_> {
    /// Takes a base backup next to the data directory and swaps the two. The old data is kept until an operator removes
    /// it.
    pub(super) async fn replace_with_base_backup(&self) -> Result<(), ActionFailure> {
        let (server, context) = (self.server, self.context);
        if is_mount_point(&server.data) {
            let message = format!(
                "data directory {} is a mount point, so a new base backup cannot replace it: the backup \
                 would be written next to it, on another file system",
                server.data.display()
            );
            let remedy = "With postgresql@2, run the \"rejoin\" runbook, which replaces the data in place. Otherwise \
                 run pg_basebackup manually and retry the step.";
            return Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, remedy).into());
        }
        context.progress(format!("taking a base backup of {} for {}", self.address(), server.data.display()), None);
        let run_id = context.task().map(|task| task.run.to_string()).unwrap_or_default();
        let new = server.sibling_path("new");
        let metadata = fs::metadata(&server.data).map_err(|error| file_error(&server.data, &error))?;
        if was_ever_started(&new) {
            // The `new` directory normally holds a base backup that was never started. If a server has run on it, it
            // holds the original data instead: an earlier attempt swapped it with the data directory and was then
            // interrupted. Keep that data under another name.
            let found = server.sibling_path(&format!("found-{run_id}"));
            fs::rename(&new, &found).map_err(|error| file_error(&new, &error))?;
            context.output().line(format!("the server's earlier data is in {}", found.display()));
        }
        remove(new.clone()).await?;
        let owner = ownership::of(&metadata);
        ownership::create_private_directory(&new, owner).map_err(|error| file_error(&new, &error))?;
        let mut arguments = Vec::new();
        if let Some(wal_directory) = external_wal_directory(&server.data) {
            match unused_wal_directory(&wal_directory, owner.0, &run_id) {
                Some(own) => arguments.push(format!("--waldir={}", own.display())),
                None => context.output().line(format!(
                    "the WAL was in {}, but will now be inside the data directory: user {} cannot create a \
                     directory next to it on that file system",
                    wal_directory.display(),
                    server.owner
                )),
            }
        }
        self.run_base_backup(&new, arguments).await?;
        self.copy_host_files(&new).await?;
        ownership::set_mode(&new, server.directory_mode()).map_err(|error| file_error(&new, &error))?;
        stop_standby(server, context).await?;
        // Swap the new base backup and the data directory atomically, so that the data directory exists at all times.
        ownership::exchange(&new, &server.data).map_err(|error| file_error(&new, &error))?;
        self.restore_host_files().await?;
        remove_if_found(&server.rewind_marker_path()).map_err(|error| file_error(&server.data, &error))?;
        let before = server.sibling_path(&format!("before-{run_id}"));
        if before.exists() {
            // The server's original data is already saved, so this directory holds only a base backup from an earlier
            // attempt and can be removed.
            remove(new).await?;
        } else {
            fs::rename(&new, &before).map_err(|error| file_error(&new, &error))?;
        }
        context.output().line(format!(
            "the old data directory was moved to {}; remove it when it is no longer needed",
            before.display()
        ));
        Ok(())
    }

    pub(super) async fn run_base_backup(&self, directory: &Path, options: Vec<String>) -> Result<(), Fault> {
        // The directory is private, because the copy may contain the upstream's passfile.
        self.create_directory(directory)?;
        let (target, source) = (path_text(directory), self.upstream.conninfo.format_argument("dbname=replication"));
        let arguments = ["pg_basebackup", "-D", &target, "-d", &source, "-X", "stream", "-c", "fast", "-w", "-P"];
        let arguments = arguments.map(str::to_owned).into_iter().chain(options).collect();
        let mut environment = self.upstream.conninfo.environment();
        environment.push(("LC_ALL".to_owned(), Secret::new("C".to_owned())));
        let backup = run_pg_program_to_exit(self.server, arguments, environment, self.context);
        let mut exit = with_progress(self.context, directory, backup).await?;
        exit.stderr = without_progress(&exit.stderr);
        successful_output("pg_basebackup", &exit).map_err(with_tablespace_remedy)?;
        self.server.protect_copied_passfile(directory)
    }
}

/// Replaces the advice in the error if `pg_basebackup` failed because a tablespace directory is not empty.
///
/// A base backup uses the same tablespace paths as the upstream, so it can collide with this server's own tablespaces.
/// The operator must move such a directory instead of deleting it, because it holds this server's data.
fn with_tablespace_remedy(fault: Fault) -> Fault {
    if !fault.message.contains("exists but is not empty") {
        return fault;
    }
    let remedy = "The directory contains a tablespace of this server. Move it elsewhere and keep it until the base \
     backup is complete, then retry the step.";
    Fault { remedy: remedy.to_owned(), ..fault }
}

pub(super) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|found| ownership::device(&found)).ok();
    path.parent().is_some_and(|parent| device(path) != device(parent))
}

/// The real WAL directory, if `pg_wal` is a symlink. It is then usually on a separate disk.
pub(super) fn external_wal_directory(data: &Path) -> Option<PathBuf> {
    let wal_directory = data.join("pg_wal");
    if wal_directory.is_symlink() { wal_directory.canonicalize().ok() } else { None }
}

/// Picks a new WAL directory for the base backup, in a location where the server's OS user can create it. The current
/// WAL directory cannot be reused, because it belongs to the old data.
fn unused_wal_directory(wal_directory: &Path, uid: u32, run: &str) -> Option<PathBuf> {
    let parent = wal_directory
        .parent()
        .filter(|parent| parent.metadata().is_ok_and(|metadata| ownership::of(&metadata).0 == uid))?;
    if is_mount_point(wal_directory) {
        return None;
    }
    let names = (1..).map(|number| format!("pg_wal-{run}-{number}"));
    names.map(|name| parent.join(name)).find(|path| !path.exists())
}

/// Whether a PostgreSQL server has ever run on this data directory. A base backup that was never started still has its
/// `backup_label` file.
fn was_ever_started(data: &Path) -> bool {
    data.join("global/pg_control").exists() && !data.join("backup_label").exists()
}

/// Removes a directory on a blocking thread, because that may take a long time.
pub(super) async fn remove(directory: PathBuf) -> Result<(), Fault> {
    let path = directory.clone();
    let removing = tokio::task::spawn_blocking(move || if_found(fs::remove_dir_all(directory)).map(drop));
    let removed = removing.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    removed.map_err(|error| file_error(&path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_is_distinguished_from_ordinary_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(is_mount_point(Path::new("/proc")) && !is_mount_point(directory.path()));
    }

    /// Regression test: a base backup put the WAL inside the data directory instead of on its separate disk, which
    /// filled the data disk.
    #[test]
    fn base_backup_keeps_wal_on_separate_disk() {
        let home = tempfile::tempdir().expect("a directory");
        let (data, wal_directory) = (home.path().join("data"), home.path().canonicalize().expect("real").join("log"));
        fs::create_dir_all(data.join("pg_wal")).expect("made");
        assert_eq!(external_wal_directory(&data), None);
        fs::remove_dir(data.join("pg_wal")).expect("removed");
        fs::create_dir(&wal_directory).expect("made");
        std::os::unix::fs::symlink(&wal_directory, data.join("pg_wal")).expect("linked");
        assert_eq!(external_wal_directory(&data), Some(wal_directory.clone()));
        let uid = ownership::of(&home.path().metadata().expect("the directory exists")).0;
        let first = unused_wal_directory(&wal_directory, uid, "orders-7").expect("an unused WAL directory");
        assert_eq!(first, wal_directory.with_file_name("pg_wal-orders-7-1"));
        fs::create_dir(first).expect("made");
        let second = unused_wal_directory(&wal_directory, uid, "orders-7");
        assert_eq!(
            second,
            Some(wal_directory.with_file_name("pg_wal-orders-7-2")),
            "the first directory is left over from an interrupted attempt"
        );
        assert_eq!(
            unused_wal_directory(&wal_directory, uid + 1, "orders-7"),
            None,
            "the server's OS user cannot create the directory"
        );
    }

    #[test]
    fn tablespace_conflict_error_advises_keeping_existing_data() {
        let remedy_for =
            |output: &str| with_tablespace_remedy(Fault::new("BTN-0839", output, "Put right what it names.")).remedy;
        assert!(
            remedy_for("pg_basebackup: error: directory \"/srv/space\" exists but is not empty").contains("keep it")
        );
        assert_eq!(remedy_for("pg_basebackup: error: could not connect"), "Put right what it names.");
    }

    /// A data directory that a server has run on may hold the only copy of a commit. Only an operator may remove it.
    #[test]
    fn base_backup_that_was_never_started_is_recognized_as_unused() {
        let data = tempfile::tempdir().expect("a directory");
        assert!(!was_ever_started(data.path()), "the base backup has just started");
        fs::create_dir(data.path().join("global")).expect("made");
        fs::write(data.path().join("global/pg_control"), "").expect("written");
        assert!(was_ever_started(data.path()));
        fs::write(data.path().join("backup_label"), "").expect("written");
        assert!(!was_ever_started(data.path()), "the base backup is complete but was never started");
    }
}
