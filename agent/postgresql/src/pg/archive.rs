//! `pg.archive`: archives the WAL that a new primary received as a standby.
//!
//! A standby marks each file that it receives as archived, whether or not the primary has archived it. The action keeps
//! no knowledge of the old primary, so it is right after any number of failovers in a row.
//!
//! It runs `archive_command` itself. Queueing the files for the server's archiver would block that archiver for ever at
//! the first duplicate that the command refuses.

use std::{collections::BTreeSet, fs, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::files::{if_found, remove_if_found},
};
use baton_model::{
    action::pg::PgArchiveParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;
use tokio::time::Instant;

use self::{
    commands::{ArchiveAttempt, ArchiveCommands},
    inherited::InheritedWal,
};
use super::server::{ConnectedServer, find_and_inspect};
use crate::{PostgreSql, postmaster::LocalPgServer};

mod commands;
mod inherited;

/// Lists the files that are known to be archived, so that a retry continues where the last attempt ended.
const RECORD_FILE: &str = "baton.archived";
/// Precedes the timeline of the promotion, and the name of a segment that neither the server nor the archive had.
const GAP_PREFIX: &str = "missing ";
/// Each timeline is archived in order, except by tools that push several files at once. After this many files in a row
/// that the archive has, it has the earlier ones too.
const ARCHIVED_IN_A_ROW: usize = 8;
const OLDEST_QUEUED_QUERY: &str = "SELECT min(left(name, -6)) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
/// How often `archive_command` must refuse a file before it counts as a duplicate.
const CONFIRMATIONS: usize = 4;
/// Refusals are confirmed after this time at the latest, so that each attempt of the step makes progress.
const BATCH_TIME: Duration = Duration::from_secs(4);
/// The action gives up this long before the step's timeout. An unknown outcome would halt the run.
const REPORT_MARGIN: Duration = Duration::from_secs(2);
const ARCHIVER_POLL_INTERVAL: Duration = Duration::from_millis(200);

fn incomplete(server: &LocalPgServer, reason: &str) -> Fault {
    let message = format!("the WAL archive may lack files from before the promotion of {}: {reason}", server.name);
    let remedy = "Repair the archive, and run the catch-up runbook. If the files are gone, take a new base backup and \
                  skip the step.";
    Fault::new(btn::PG_ARCHIVE_INCOMPLETE, message, remedy)
}

struct Backfill<'a> {
    primary: ConnectedServer<'a>,
    commands: ArchiveCommands,
    wal: InheritedWal,
    /// The lines of [`RECORD_FILE`].
    record: BTreeSet<String>,
    archived: usize,
}

impl<'a> Backfill<'a> {
    /// Returns `None` unless the server is a primary that archives its WAL.
    async fn prepare(params: &PgArchiveParams, context: &'a ActionContext) -> Result<Option<Self>, Fault> {
        let (server, status) = find_and_inspect(&params.server, context).await?;
        if !status.accepts_writes() {
            let message = format!("cannot archive WAL on {}: {}", server.name, status.describe());
            return Err(Fault::new(btn::PG_UNEXPECTED_STATE, message, "Start the primary first."));
        }
        let primary = ConnectedServer::connect(server, status, context).await?;
        let Some(commands) = ArchiveCommands::read(&primary).await? else { return Ok(None) };
        let server = &primary.server;
        let failed = |error| server.file_access_fault(&error);
        let wal = InheritedWal::list(server, server.timeline(&primary.status.control), commands.segment_size)
            .map_err(failed)?;
        let text = if_found(fs::read_to_string(server.data.join(RECORD_FILE))).map_err(failed)?.unwrap_or_default();
        let gap = format!("{GAP_PREFIX}{} ", wal.timeline);
        let files: BTreeSet<&str> = wal.series.iter().flatten().map(String::as_str).collect();
        let record =
            text.lines().filter(|line| files.contains(line) || line.starts_with(&gap)).map(str::to_owned).collect();
        Ok(Some(Self { primary, commands, wal, record, archived: 0 }))
    }

    fn is_complete(&self) -> bool {
        self.wal.series.iter().flatten().all(|file| self.record.contains(file))
            && self.wal.queued.is_empty()
            && self.gap().is_none()
    }

    fn gap(&self) -> Option<&str> {
        self.record.iter().find_map(|line| Some(line.strip_prefix(GAP_PREFIX)?.split_once(' ')?.1))
    }

    fn save_record(&self) -> Result<(), Fault> {
        let (server, text) =
            (&self.primary.server, String::from_iter(self.record.iter().flat_map(|line| [line, "\n"])));
        let written = server.write_file(&server.data.join(RECORD_FILE), text.as_bytes());
        written.map_err(|error| server.file_access_fault(&error))
    }

    /// Sets a file's status for the server's archiver, which is `ready` or `done`.
    fn set_status(&self, file: &str, [status, other]: [&str; 2]) -> Result<(), Fault> {
        let server = &self.primary.server;
        let path = |suffix: &str| server.data.join(format!("pg_wal/archive_status/{file}.{suffix}"));
        let written = if path(status).exists() { Ok(()) } else { server.write_file(&path(status), b"") };
        written.and_then(|()| remove_if_found(&path(other))).map_err(|error| server.file_access_fault(&error))
    }

    fn unrecorded(&self, series: &[String]) -> Vec<String> {
        series.iter().filter(|file| !self.record.contains(*file)).cloned().collect()
    }

    async fn run(&mut self) -> Result<(), Fault> {
        let files = self.unrecorded(&self.wal.series.concat());
        if self.commands.uses_library {
            // A library must accept a file that it already has.
            files.iter().try_for_each(|file| self.set_status(file, ["ready", "done"]))?;
            self.archived = files.len();
            self.record.extend(files);
            return Ok(());
        }
        // The server would archive a file without a status when it removes it, and a queued one may be a duplicate.
        for file in files.iter().chain(&self.wal.queued) {
            self.set_status(file, ["done", "ready"])?;
        }
        for file in self.wal.queued.iter().filter(|file| !self.wal.series.iter().any(|series| series.contains(file))) {
            // No restore along this server's history needs the file.
            if let Err(fault) = self.commands.archive(&self.primary, file).await {
                self.primary.context.output().line(fault.message);
            }
        }
        if !self.wal.queued.is_empty() {
            // After a failure, the archiver waits for a minute or for the next segment.
            self.switch_segment().await?;
        }
        match self.commands.can_fetch() {
            true => self.archive_missing_files().await,
            false => self.offer_files().await,
        }
    }

    async fn archive_missing_files(&mut self) -> Result<(), Fault> {
        let mut oldest = self.wal.oldest_segment().filter(|file| !self.record.contains(*file)).cloned();
        for series in self.wal.series.clone() {
            let (mut missing, mut in_a_row) = (Vec::new(), 0);
            for file in self.unrecorded(&series).into_iter().rev() {
                if in_a_row >= ARCHIVED_IN_A_ROW || self.commands.fetch(&self.primary, &file).await? {
                    in_a_row += 1;
                    oldest = oldest.filter(|_| file.ends_with(".history"));
                    self.record.insert(file);
                } else {
                    in_a_row = 0;
                    missing.push(file);
                }
            }
            for file in missing.into_iter().rev() {
                match self.commands.archive(&self.primary, &file).await? {
                    ArchiveAttempt::Accepted => self.archived += 1,
                    ArchiveAttempt::RefusedSilently if self.commands.fetch(&self.primary, &file).await? => {
                        oldest = None
                    }
                    ArchiveAttempt::RefusedSilently => {
                        let reason = format!("archive_command refuses {file}, and restore_command cannot fetch it");
                        return Err(incomplete(&self.primary.server, &reason));
                    }
                }
                // The archive had none of the server's segments, so it may lack earlier ones too.
                if let Some(previous) =
                    oldest.take_if(|oldest| *oldest == file).and_then(|file| self.wal.previous_segment(&file))
                {
                    self.record.insert(format!("{GAP_PREFIX}{} {previous}", self.wal.timeline));
                }
                self.record.insert(file);
            }
        }
        if let Some(file) = self.gap()
            && !self.commands.fetch(&self.primary, file).await?
        {
            return Err(incomplete(&self.primary.server, &format!("neither the archive nor the server has {file}")));
        }
        self.record.retain(|line| !line.starts_with(GAP_PREFIX));
        Ok(())
    }

    async fn offer_files(&mut self) -> Result<(), Fault> {
        let mut failures = None;
        for series in self.wal.series.clone() {
            let (mut refused, mut since) = (Vec::new(), Instant::now());
            for file in self.unrecorded(&series) {
                let is_accepted = self.offer(&file, 1).await?;
                refused.extend((!is_accepted).then_some(file));
                if is_accepted || since.elapsed() >= BATCH_TIME {
                    self.confirm_duplicates(std::mem::take(&mut refused), &mut failures).await?;
                    since = Instant::now();
                }
            }
            self.confirm_duplicates(refused, &mut failures).await?;
        }
        Ok(())
    }

    /// The command refuses a duplicate in the same way as it fails, for example, without its mount. So the newest file is
    /// offered again while the server's archiver works. If it is a duplicate, so are the earlier ones of its timeline.
    ///
    /// `failures` is the archiver's count when it was last seen working.
    async fn confirm_duplicates(&mut self, mut refused: Vec<String>, failures: &mut Option<i64>) -> Result<(), Fault> {
        while let Some(newest) = refused.last() {
            let before = match *failures {
                Some(count) => count,
                None => self.wait_for_archiver().await?,
            };
            if self.offer(newest, CONFIRMATIONS).await? {
                refused.pop();
            } else if *failures.insert(self.wait_for_archiver().await?) == before {
                self.record.extend(std::mem::take(&mut refused));
            }
            failures.get_or_insert(before);
        }
        Ok(())
    }

    /// Returns whether the file was accepted.
    async fn offer(&mut self, file: &str, attempts: usize) -> Result<bool, Fault> {
        for _ in 0..attempts {
            if let ArchiveAttempt::Accepted = self.commands.archive(&self.primary, file).await? {
                self.archived += 1;
                self.record.insert(file.to_owned());
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the name of the completed segment. A restore point waits for no synchronous standby.
    async fn switch_segment(&self) -> Result<String, Fault> {
        let session = &self.primary.session;
        let file = session.row("SELECT pg_walfile_name(pg_create_restore_point('baton archive check'))", &[]).await?;
        session.batch("SELECT pg_switch_wal()").await?;
        Ok(file.get(0))
    }

    /// Waits until the server has archived another file. Returns how often its archiver has failed.
    async fn wait_for_archiver(&self) -> Result<i64, Fault> {
        let ConnectedServer { server, session, context, .. } = &self.primary;
        // While the archiver fails, each retry of the step would otherwise add a segment to the disk.
        let queued: Option<String> = session.row(OLDEST_QUEUED_QUERY, &[]).await?.get(0);
        let file = match queued {
            Some(file) => file,
            None => self.switch_segment().await?,
        };
        let mut backoff = PollBackoff::up_to(ARCHIVER_POLL_INTERVAL);
        let ready = server.data.join(format!("pg_wal/archive_status/{file}.ready"));
        while ready.exists() {
            if context.time_left() < REPORT_MARGIN || !backoff.pause(context).await {
                return Err(incomplete(server, &format!("the server does not archive {file} either")));
            }
        }
        Ok(session.row("SELECT failed_count FROM pg_stat_archiver", &[]).await?.get(0))
    }
}

#[async_trait]
impl HostAction<PostgreSql> for PgArchiveParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let name = self.server.name();
        let change = format!("archive the WAL that {name} received as a standby");
        // In a dry run, the server has not been promoted yet.
        if !find_and_inspect(&self.server, context).await?.1.accepts_writes() {
            return Ok(DryRunObservation::Differs { change });
        }
        Ok(match Backfill::prepare(self, context).await? {
            None => DryRunObservation::InPlace { note: format!("archive_mode is off on {name}") },
            Some(backfill) if backfill.is_complete() => {
                DryRunObservation::InPlace { note: format!("the earlier WAL of {name} is archived") }
            }
            Some(_) => DryRunObservation::Differs { change },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let name = self.server.name();
        let Some(mut backfill) = Backfill::prepare(self, context).await? else {
            return Ok(ActionSuccess::unchanged(format!("archive_mode is off on {name}"), json!({})));
        };
        let result = backfill.run().await;
        result.and(backfill.save_record())?;
        Ok(ActionSuccess::changed(format!("archived {} earlier WAL files of {name}", backfill.archived), json!({})))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
