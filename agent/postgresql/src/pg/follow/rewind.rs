//! Discards WAL that the upstream lacks: with `pg_rewind`, or by clearing a partly written record.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::action::{ActionFailure, PollBackoff};
use baton_model::{action::pg::PgRole, outcome::Fault};
use baton_platform::atomic_file::{self, AtomicWriteOptions};

use super::context::{PgFollowContext, file_error, path_text};
use crate::{
    pg::{
        server::{
            program::{run_pg_program, run_pg_program_to_exit, successful_output},
            saved_files_directory,
            standby_end::read_standby_wal_end,
            torn_record::WalRecordLocation,
        },
        start::{or_closed, start},
        stop::stop_standby,
    },
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgControlState, PgSetting},
};

/// `pg_rewind` prints this text before it changes any file. Most of its precondition checks run before that.
const REWIND_STARTED_TEXT: &str = "rewinding from last common checkpoint";
/// `pg_rewind` prints this if the server no longer has the WAL back to the divergence point.
const MISSING_WAL_TEXT: &str = "could not find previous WAL record";
/// The first version whose `pg_rewind` supports `--config-file`.
const REWIND_CONFIG_FILE_VERSION: u32 = 15;
const CHECKPOINT_POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// With these settings a standby replays only its local WAL.
const LOCAL_REPLAY_SETTINGS: [PgSetting<'static>; 3] =
    [("primary_conninfo", ""), ("restore_command", ""), ("recovery_target_timeline", "current")];

impl PgFollowContext<'_> {
    /// Rewinds the server with `pg_rewind`. WAL that only this server has is lost.
    pub(super) async fn rewind(&self) -> Result<(), ActionFailure> {
        let (server, context) = (self.server, self.context);
        context.progress(format!("rewinding {} to the point where {} diverged", server.name, self.address()), None);
        self.check_host_files_are_movable().await?;
        let status = stop_standby(server, context).await?;
        self.save_diverged_wal(&status).await;
        // Let `pg_rewind` fetch missing WAL from the archive.
        server.enable_restore_command(&status)?;
        let saved_files = self.save_local_files()?;
        if !matches!(status.control.state, PgControlState::Stopped | PgControlState::StoppedInRecovery) {
            self.replay_local_wal(&status, &saved_files).await?;
        }
        self.wait_for_upstream_checkpoint().await?;
        let (data, source) = (path_text(&server.data), self.upstream.conninfo.format_argument("dbname=postgres"));
        let mut arguments = ["pg_rewind", "-D", &data, "--source-server", &source].map(str::to_owned).to_vec();
        // Run `pg_rewind --dry-run` first, which finds most problems without changing the data directory.
        if let Err(fault) =
            run_pg_program(server, with_dry_run(&arguments), self.upstream.conninfo.environment(), context).await
        {
            if !fault.message.contains(MISSING_WAL_TEXT) {
                return Err(fault.into());
            }
            arguments.extend(restore_wal_arguments(server));
            if let Err(archive) =
                run_pg_program(server, with_dry_run(&arguments), self.upstream.conninfo.environment(), context).await
            {
                context
                    .output()
                    .line(format!("the WAL archive cannot supply the missing WAL either: {}", archive.message));
                return Err(fault.into());
            }
        }
        let marker = self.mark_data_as_inconsistent()?;
        self.save_host_files().await?;
        // With `--restore-target-wal`, `pg_rewind` reads the server's configuration.
        self.copy_host_files(&server.data).await?;
        let rewound = run_pg_program_to_exit(server, arguments, self.upstream.conninfo.environment(), context).await;
        // If the task was cancelled, the base backup that must follow gets the files.
        if !context.is_cancelled() {
            self.restore_host_files().await?;
        }
        server.copy_host_specific_files(&saved_files, &server.data)?;
        server.set_standby_signal(true)?;
        if !self.has_saved_host_files()
            && rewound.as_ref().is_ok_and(|exit| is_data_intact(exit.status.code(), &exit.stderr))
        {
            fs::remove_file(&marker).map_err(|error| file_error(&marker, &error))?;
        }
        context.output().line(successful_output("pg_rewind", &rewound?)?);
        Ok(())
    }

    /// Before PostgreSQL 16, `pg_rewind` sees a promotion only after the next checkpoint, and otherwise finds nothing to do.
    async fn wait_for_upstream_checkpoint(&self) -> Result<(), Fault> {
        let (timeline, reserve) = (self.upstream.identify_system().await?.timeline, self.context.time_left() / 2);
        let mut backoff = PollBackoff::up_to(CHECKPOINT_POLL_INTERVAL_MAX);
        // If the query fails, `pg_rewind` reports the cause.
        while self.upstream.awaits_checkpoint_on(timeline).await.unwrap_or(false) {
            self.context.progress(format!("waiting for the first checkpoint of {}", self.address()), None);
            if self.context.time_left() < reserve || !backoff.pause(self.context).await {
                break;
            }
        }
        Ok(())
    }

    /// Keeps the server from being started until the returned file is removed.
    pub(super) fn mark_data_as_inconsistent(&self) -> Result<PathBuf, Fault> {
        let marker = self.server.rewind_marker_path();
        atomic_file::write(&marker, b"", &AtomicWriteOptions::default())
            .map_err(|error| file_error(&marker, &io::Error::other(error)))?;
        Ok(marker)
    }

    /// Lets a crashed server replay its local WAL, then shuts it down cleanly. Returns the LSN at which its WAL ends,
    /// if known.
    ///
    /// Crash recovery is not left to `pg_rewind`, because that fails if there is a signal file or if the configuration
    /// is outside the data directory.
    ///
    /// The server is not simply started as a standby of the upstream either. It would refuse to start if the WAL
    /// archive contains the new timeline and the server's last checkpoint is past the fork point.
    async fn replay_local_wal(
        &self,
        status: &LocalPgServerStatus,
        saved_files: &Path,
    ) -> Result<Option<Lsn>, ActionFailure> {
        let (server, context) = (self.server, self.context);
        server.write_settings(status, &LOCAL_REPLAY_SETTINGS)?;
        let end = match or_closed(start(server, PgRole::Standby, context), server, context).await {
            Ok(status) => read_standby_wal_end(server, &status, context).await.map_err(ActionFailure::from),
            Err(failure) => Err(failure),
        };
        let stopped = stop_standby(server, context).await;
        server.copy_host_specific_files(saved_files, &server.data)?;
        end.and_then(|end| stopped.map(|_| end))
    }

    /// Discards a [partly written WAL record](crate::pg::server::torn_record) at the LSN `fork`, where the
    /// upstream's timeline branched off from this server's. This applies only to a record that continues in the next
    /// WAL segment. Returns the server's new status.
    pub(super) async fn clear_torn_record(
        &self,
        status: LocalPgServerStatus,
        timeline: u32,
        fork: Lsn,
    ) -> Result<LocalPgServerStatus, ActionFailure> {
        let (server, context) = (self.server, self.context);
        let unusable = |error: io::Error| file_error(&server.data.join("pg_wal"), &error);
        let Some(record) = WalRecordLocation::crossing_segment_boundary(server, timeline, fork).map_err(unusable)?
        else {
            return Ok(status);
        };
        // Stop the standby and replay its local WAL to find out whether the record is complete. If it is, leave it in
        // place: the server has applied it, so only `pg_rewind` may discard it.
        let status = stop_standby(server, context).await?;
        if self.replay_local_wal(&status, &self.save_local_files()?).await? == Some(fork) {
            record.zero_length().map_err(unusable)?;
            context.output().line(format!("the WAL of {} ended with a partial record at {fork}", server.name));
        }
        Ok(server.inspect(context.lookup_timeout()).await?)
    }

    /// Saves the server's host-specific files and returns the directory that holds them. Only the first attempt saves
    /// them, because after a rewind has started, the data directory may contain the upstream's files instead.
    fn save_local_files(&self) -> Result<PathBuf, Fault> {
        let server = self.server;
        let no_directory =
            || file_error(&server.data, &io::Error::other("no run directory is available to save its local files"));
        let saved_files = saved_files_directory(self.context).ok_or_else(no_directory)?;
        if !saved_files.exists() {
            let new = saved_files.with_extension("new");
            fs::create_dir_all(&new).map_err(|error| file_error(&new, &error))?;
            server.copy_host_specific_files(&server.data, &new)?;
            // Rename the finished directory into place, so that an interrupted attempt never leaves an incomplete set
            // of saved files.
            fs::rename(&new, &saved_files).map_err(|error| file_error(&saved_files, &error))?;
        }
        Ok(saved_files)
    }
}

/// Adds `--dry-run` to the `pg_rewind` arguments.
fn with_dry_run(arguments: &[String]) -> Vec<String> {
    arguments.iter().cloned().chain(["--dry-run".to_owned()]).collect()
}

/// Arguments that let `pg_rewind` fetch missing WAL with the server's `restore_command`.
fn restore_wal_arguments(server: &LocalPgServer) -> Vec<String> {
    let configuration = server.configuration().filter(|_| server.version >= REWIND_CONFIG_FILE_VERSION);
    let configuration = configuration.map(|file| format!("--config-file={}", file.display()));
    ["--restore-target-wal".to_owned()].into_iter().chain(configuration).collect()
}

/// Whether `pg_rewind` has left a consistent data directory: it succeeded, or it failed before it began to write.
/// `exit_code` is `None` if it was killed, which may have happened at any point.
fn is_data_intact(exit_code: Option<i32>, stderr: &[u8]) -> bool {
    exit_code.is_some_and(|code| code == 0 || !String::from_utf8_lossy(stderr).contains(REWIND_STARTED_TEXT))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: `pg_rewind` refused to run on a crashed server that had no checksums. Baton then blocked that
    /// server from starting, although its data had not changed.
    #[test]
    fn data_counts_as_intact_if_pg_rewind_fails_before_writing() {
        assert!(is_data_intact(Some(1), b"pg_rewind: fatal: target server needs to use either data checksums"));
        let progress = b"pg_rewind: rewinding from last common checkpoint at 0/2000060 on timeline 1";
        assert!(is_data_intact(Some(0), progress));
        assert!(!is_data_intact(Some(1), progress));
        assert!(!is_data_intact(None, b""));
    }
}
