//! Runs a server's `archive_command` and `restore_command` as the server does: by the shell, in its data directory, as
//! its user and with its environment.

use std::{fs, time::Duration};

use baton_agent_host::{
    secrets::Secret,
    system::{
        files::remove_if_found,
        program::{OutputCaptureMode, ProgramOutput, ProgramSpec},
    },
};
use baton_model::outcome::Fault;

use super::{REPORT_MARGIN, incomplete};
use crate::pg::server::ConnectedServer;

const SETTINGS_QUERY: &str = "SELECT current_setting('archive_mode') <> 'off', current_setting('archive_command'),
    current_setting('restore_command'), coalesce(current_setting('archive_library', true), '') <> '',
    pg_size_bytes(current_setting('wal_segment_size'))";
/// Where recovery puts a fetched file. A primary does not use it, and the next recovery removes it.
const FETCHED_FILE: &str = "pg_wal/RECOVERYXLOG";
/// The value of `%r` with which a command cleans up no file.
const NO_RESTART_POINT: &str = "000000000000000000000000";
/// A killed `cp` leaves a partial file that looks archived. So a command starts only with this much time left, and may
/// take that long after the task is cancelled.
const COMMAND_TIME: Duration = Duration::from_secs(5);

pub(super) enum ArchiveAttempt {
    Accepted,
    /// The command failed without a message, as `test ! -f` does for a file that is already archived.
    RefusedSilently,
}

pub(super) struct ArchiveCommands {
    archive: String,
    restore: String,
    environment: Vec<(String, Secret)>,
    pub uses_library: bool,
    pub segment_size: u64,
}

impl ArchiveCommands {
    /// Returns `None` if `archive_mode` is off.
    pub async fn read(primary: &ConnectedServer<'_>) -> Result<Option<Self>, Fault> {
        let row = primary.session.row(SETTINGS_QUERY, &[]).await?;
        let Some(postmaster) = primary.status.postmaster().filter(|_| row.get(0)) else { return Ok(None) };
        let variables = fs::read(format!("/proc/{}/environ", postmaster.pid));
        let variables = variables.map_err(|error| primary.server.file_access_fault(&error))?;
        let variables = String::from_utf8_lossy(&variables);
        let variables = variables.split('\0').filter_map(|variable| variable.split_once('='));
        Ok(Some(Self {
            archive: row.get(1),
            restore: row.get(2),
            environment: variables.map(|(name, value)| (name.to_owned(), Secret::new(value.to_owned()))).collect(),
            uses_library: row.get(3),
            segment_size: row.get::<_, i64>(4).unsigned_abs(),
        }))
    }

    pub fn can_fetch(&self) -> bool {
        !self.restore.is_empty()
    }

    pub async fn archive(&self, primary: &ConnectedServer<'_>, file: &str) -> Result<ArchiveAttempt, Fault> {
        if self.archive.is_empty() {
            return Err(incomplete(&primary.server, "archive_command is empty"));
        }
        primary.context.progress(format!("archiving {file}"), None);
        let exit = self.run(primary, expand(&self.archive, file, &format!("pg_wal/{file}"))).await?;
        let output = [exit.stdout.as_slice(), &exit.stderr].concat();
        match String::from_utf8_lossy(&output).trim() {
            _ if exit.is_success() => Ok(ArchiveAttempt::Accepted),
            "" if exit.status.code() == Some(1) => Ok(ArchiveAttempt::RefusedSilently),
            output => {
                let reason = format!("archive_command ended with {} for {file}: {output}", exit.format_status());
                Err(incomplete(&primary.server, &reason.replace('\n', "; ")))
            }
        }
    }

    /// Whether the archive has the file. Fails if it has only a part, which no command would replace.
    pub async fn fetch(&self, primary: &ConnectedServer<'_>, file: &str) -> Result<bool, Fault> {
        let (server, path) = (&primary.server, primary.server.data.join(FETCHED_FILE));
        let remove = || remove_if_found(&path).map_err(|error| server.file_access_fault(&error));
        remove()?;
        let exit = self.run(primary, expand(&self.restore, file, FETCHED_FILE)).await?;
        let size = fs::metadata(&path).ok().filter(|_| exit.is_success()).map(|fetched| fetched.len());
        remove()?;
        match size {
            Some(size) if size != self.segment_size && !file.ends_with(".history") => {
                Err(incomplete(server, &format!("the archived {file} has only {size} bytes; remove it there")))
            }
            size => Ok(size.is_some()),
        }
    }

    async fn run(&self, primary: &ConnectedServer<'_>, command: String) -> Result<ProgramOutput, Fault> {
        let ConnectedServer { server, context, .. } = primary;
        let time_left = context.time_left().saturating_sub(REPORT_MARGIN);
        if context.is_cancelled() || time_left < COMMAND_TIME {
            return Err(incomplete(server, "some files have not been checked yet"));
        }
        let program = ProgramSpec {
            argv: vec!["/bin/sh".to_owned(), "-c".to_owned(), command],
            environment: self.environment.clone(),
            user: Some(primary.server.owner.clone()),
            directory: Some(primary.server.data.clone()),
            capture: OutputCaptureMode::Response,
            sandbox: None,
            stdin: None,
        };
        let detached = context.detach(time_left).map_err(|error| server.file_access_fault(&error))?;
        let abandon = async {
            context.cancelled().await;
            tokio::time::sleep(COMMAND_TIME).await;
        };
        tokio::select! {
            exit = program.run(&detached) => exit.map_err(|error| incomplete(server, &error.fault().message)),
            () = abandon => Err(incomplete(server, "a command was killed, and may have left a partial file there")),
        }
    }
}

fn expand(command: &str, file: &str, path: &str) -> String {
    let parts =
        command.split("%%").map(|part| part.replace("%f", file).replace("%p", path).replace("%r", NO_RESTART_POINT));
    Vec::from_iter(parts).join("%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_expand_as_in_postgresql() {
        assert_eq!(expand("cp %p /a/$(date +%%f)/%f", "01", "pg_wal/01"), "cp pg_wal/01 /a/$(date +%f)/01");
    }
}
