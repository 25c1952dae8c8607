//! Replaces the data without replacing its directories: for an empty directory, a mount point, tablespaces, and a
//! restore program that knows where the data belongs.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::{ActionContext, ActionFailure},
    secrets::Secret,
    system::{files::remove_if_found, processes},
};
use baton_model::{
    action::pg::{PgFollowParams, PgRejoinMethod},
    outcome::Fault,
};

use super::{
    context::{PgFollowContext, file_error, find_server, path_text, with_bin_dir},
    copy::{external_wal_directory, is_mount_point},
    host_files::{is_data, list},
};
use crate::{
    pg::{
        server::{
            program::{run_as_owner, successful_output},
            progress::with_progress,
        },
        stop::stop_standby,
    },
    postmaster::{LocalPgServer, SERVER_PROGRAM_NAMES},
};

const CONTROL_FILE: &str = "global/pg_control";
const WAL: &str = "pg_wal";
/// `pg_basebackup` refuses a directory that contains `lost+found`, so it writes into this subdirectory.
const NEW_COPY: &str = "baton.new";
/// With this argument, pgBackRest reuses the files that are still right.
const DELTA_ARGUMENT: &str = "--delta";

/// Returns the server if its data is missing or incomplete, and the step may fill its directory. Any step that may copy
/// finishes a copy that was interrupted.
pub(super) async fn find_empty_server(
    params: &PgFollowParams,
    context: &ActionContext,
) -> Result<Option<LocalPgServer>, Fault> {
    if params.at_worst < PgRejoinMethod::Copy {
        return Ok(None);
    }
    let server = with_bin_dir(LocalPgServer::find_directory(&params.server, context.lookup_timeout()).await?, params);
    let Some(missing) = [CONTROL_FILE, "PG_VERSION"].into_iter().find(|file| !server.data.join(file).exists()) else {
        return Ok(None);
    };
    if !params.in_place && !server.rewind_marker_path().exists() {
        if !list(&server.data)?.iter().any(|name| name != WAL && is_data(&name.to_string_lossy())) {
            return Ok(None);
        }
        // A DBA may be restoring a backup, whose pg_control is written last.
        let message = format!("the data directory {} is incomplete: it has no {missing}", server.data.display());
        let remedy = "Unless a restore is running there, run \"baton rejoin GROUP MEMBER\" to replace the data.";
        return Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, remedy));
    }

    // The version identifies the server's files in its tablespaces.
    let server = find_server(params, context).await.unwrap_or(server);
    let obstacle = if server.owner == "root" {
        "it belongs to root, as does a mount point whose volume is not mounted"
    } else if !processes::find_by_working_directory(&server.data, &SERVER_PROGRAM_NAMES, None).await?.is_empty() {
        "a server is still running in it"
    } else {
        return Ok(Some(server));
    };
    let message = format!("the data directory {} is not filled: {obstacle}", server.data.display());
    Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, "Stop the server, and give the directory to its user."))
}

impl PgFollowContext<'_> {
    pub(super) fn copies_in_place(&self) -> bool {
        let data = &self.server.data;
        if !data.join(CONTROL_FILE).exists() || self.is_delta_restore() {
            return true;
        }
        match is_mount_point(data) || !self.server.tablespaces().is_empty() {
            true => self.params.in_place,
            false => !self.params.restore.is_empty(),
        }
    }

    pub(super) fn keeps_old_data(&self) -> bool {
        !self.is_delta_restore() && !is_mount_point(&self.server.data)
    }

    fn is_delta_restore(&self) -> bool {
        self.params.restore.iter().any(|argument| argument == DELTA_ARGUMENT)
    }

    pub(super) async fn copy_in_place(&self) -> Result<(), ActionFailure> {
        let (server, data) = (self.server, &self.server.data);
        if data.join(CONTROL_FILE).exists() {
            stop_standby(server, self.context).await?;
        }
        let marker = self.mark_data_as_inconsistent()?;
        self.save_host_files().await?;
        let saved = self.saved_host_files();
        if data.join(WAL).is_symlink() && !saved.join(WAL).is_symlink() {
            self.move_entries(data, &[WAL.into()], &saved).await?;
        }
        let wal_directory = external_wal_directory(&saved);
        if let Some(directory) = &wal_directory {
            self.set_aside(directory, list(directory)?).await?;
        }
        if !self.is_delta_restore() {
            // Servers of other major versions may use the same directory.
            let own = format!("PG_{}_", server.version);
            for directory in self.server.tablespaces() {
                let names = list(&directory)?.into_iter().filter(|name| name.to_string_lossy().starts_with(&own));
                self.set_aside(&directory, names.collect()).await?;
            }
            self.remove_entries(data, &[NEW_COPY.into()]).await?;
            self.set_aside(data, list(data)?).await?;
            self.repoint_old_tablespaces().await?;
        }
        server.correct_directory_mode()?;
        self.fill_directory().await?;
        if let Some(directory) = wal_directory.filter(|_| !data.join(WAL).is_symlink()) {
            self.move_entries(&data.join(WAL), &list(&data.join(WAL))?, &directory).await?;
            self.remove_entries(data, &[WAL.into()]).await?;
            self.move_entries(&saved, &[WAL.into()], data).await?;
        }
        // A restored backup needs the archive to reach the WAL that the upstream still has.
        let restore_command = server.auto_conf_value("restore_command").filter(|_| !self.params.restore.is_empty());
        self.restore_host_files().await?;
        if let Some(command) = restore_command.filter(|command| !command.is_empty()) {
            server.restore_setting("restore_command", Some(&command))?;
        }
        self.remove_entries(data, &["recovery.signal".into()]).await?;
        server.set_standby_signal(true)?;
        Ok(remove_if_found(&marker).map_err(|error| file_error(&marker, &error))?)
    }

    fn old_directory(&self, directory: &Path) -> PathBuf {
        let run = self.context.task().map(|task| task.run.to_string()).unwrap_or_default();
        PathBuf::from(format!("{}.before-{run}", directory.display()))
    }

    /// Otherwise a server that is started on the old data would write into the new copy's tablespaces.
    async fn repoint_old_tablespaces(&self) -> Result<(), Fault> {
        let links = self.old_directory(&self.server.data).join("pg_tblspc");
        for link in list(&links)?.into_iter().map(|name| links.join(name)) {
            // An earlier attempt may have changed the link.
            let is_live =
                |target: &PathBuf| !path_text(target).ends_with(&path_text(&self.old_directory(Path::new(""))));
            let Some(target) = fs::read_link(&link).ok().filter(is_live) else { continue };
            let argv = vec![
                "/bin/ln".to_owned(),
                "-sfT".to_owned(),
                path_text(&self.old_directory(&target)),
                path_text(&link),
            ];
            successful_output("ln", &run_as_owner(self.server, argv, Vec::new(), self.context).await?)?;
        }
        Ok(())
    }

    /// Moves entries into a directory next to `directory`. Removes them if that would be on another file system, or if
    /// an earlier attempt has already put the originals there.
    async fn set_aside(&self, directory: &Path, names: Vec<OsString>) -> Result<(), Fault> {
        let before = self.old_directory(directory);
        if names.is_empty() || is_mount_point(directory) {
            return self.remove_entries(directory, &names).await;
        }
        self.create_directory(&before)?;
        let earlier = list(&before)?;
        let (repeated, original): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| earlier.contains(name));
        self.remove_entries(directory, &repeated).await?;
        self.move_entries(directory, &original, &before).await?;
        self.context
            .output()
            .line(format!("the old files are in {}; remove them when you no longer need them", before.display()));
        Ok(())
    }

    async fn fill_directory(&self) -> Result<(), Fault> {
        let (server, data) = (self.server, &self.server.data);
        let Some(program) = self.params.restore.first() else {
            let new = data.join(NEW_COPY);
            self.run_base_backup(&new, Vec::new()).await?;
            // A tablespace inside the data directory is in its place already.
            let mut names = list(&new)?;
            names.retain(|name| !data.join(name).exists());
            self.move_entries(&new, &names, data).await?;
            return self.remove_entries(data, &[NEW_COPY.into()]).await;
        };
        let mut environment = self.upstream.conninfo.environment();
        environment.push(("PGDATA".to_owned(), Secret::new(path_text(data))));
        let restore = run_as_owner(server, self.params.restore.clone(), environment, self.context);
        let exit = with_progress(self.context, data, restore).await?;
        self.context.output().line(String::from_utf8_lossy(&exit.stdout).trim_end());
        successful_output(program, &exit)?;
        if data.join(CONTROL_FILE).exists() {
            return Ok(());
        }
        let message = format!("{program} succeeded, but {} has no {CONTROL_FILE}", data.display());
        Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, "Make the program restore into that directory."))
    }
}
