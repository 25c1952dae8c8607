//! The `mssql.backup` action, which writes a SQL Server backup file and checks that the server can read it.
//!
//! The backup's name (BackupName) contains the run id and the step, so a retry can recognize the backup of an earlier
//! attempt. Any other file at the path is never overwritten or appended to.

use std::path::PathBuf;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};
use baton_model::{
    action::mssql::{MssqlBackupKind, MssqlBackupParams},
    outcome::{DryRunObservation, Fault},
};
use baton_platform::atomic_file::fsync_path;
use serde_json::{Value, json};

use super::{
    chain::{BackupFileContents, BackupSetHeader, BackupSetKind},
    instance::{MultiStatementProgress, SqlServerInstanceSession},
    sessions::KilledSessions,
};
use crate::{
    SqlServer,
    client::text::{literal, name},
};

/// Maximum length of a backup name. SQL Server stores the name as `nvarchar(128)`.
const NAME_MAX: usize = 128;

impl BindAction<SqlServer> for MssqlBackupParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(SqlServerBackupAction(self.clone())))
    }
}

struct SqlServerBackupAction(MssqlBackupParams);

impl std::ops::Deref for SqlServerBackupAction {
    type Target = MssqlBackupParams;
    fn deref(&self) -> &MssqlBackupParams {
        &self.0
    }
}

/// What the backup action finds at its target path: nothing, this step's own backup, another backup, or an unreadable
/// file.
enum BackupDestinationState {
    Absent,
    /// A backup written by this step.
    Own(Box<BackupSetHeader>),
    /// A backup that this step did not write, or one that does not match the step's parameters.
    Other(String),
    Unreadable(String),
}

fn describe_kind(kind: MssqlBackupKind) -> &'static str {
    match kind {
        MssqlBackupKind::Full => "full backup",
        MssqlBackupKind::Log => "log backup",
        MssqlBackupKind::Tail => "tail-log backup",
    }
}

async fn inspect_backup_file(
    backup: &MssqlBackupParams,
    instance: &mut SqlServerInstanceSession<'_>,
) -> Result<BackupDestinationState, Fault> {
    let contents = instance.headers(&backup.path, &backup.path).await?;
    let sets = match contents {
        None => return Ok(BackupDestinationState::Absent),
        Some(BackupFileContents::Unreadable { reason, .. }) => return Ok(BackupDestinationState::Unreadable(reason)),
        Some(BackupFileContents::Sets(sets)) => sets,
    };
    let Some(last) = sets.last() else {
        return Ok(BackupDestinationState::Unreadable("it contains no backup set".to_owned()));
    };
    let kind_matches = match backup.kind {
        MssqlBackupKind::Full => last.kind == BackupSetKind::Full,
        MssqlBackupKind::Log => last.kind == BackupSetKind::Log,
        MssqlBackupKind::Tail => last.kind == BackupSetKind::Log && last.tail,
    };
    let tag = backup_name(instance.context());
    let own = tag.is_some_and(|tag| tag == last.name);
    if own && kind_matches && !last.damaged && last.database.eq_ignore_ascii_case(&backup.database) {
        return Ok(BackupDestinationState::Own(Box::new(last.clone())));
    }
    let named = if last.name.is_empty() { "without a name".to_owned() } else { format!("named {:?}", last.name) };
    Ok(BackupDestinationState::Other(format!("a backup of {} {named}, finished at {}", last.database, last.finished)))
}

/// Returns the name for this step's backup set, built from the run id and the step. Returns `None` in a dry run.
fn backup_name(context: &ActionContext) -> Option<String> {
    let task = context.task()?;
    let mut text = format!("baton {} {}", task.run, task.step);
    if text.len() > NAME_MAX {
        text.truncate(text.floor_char_boundary(NAME_MAX));
    }
    Some(text)
}

/// Returns the path of a marker file, which records that this run has started or verified a backup. `what` is `begun`
/// or `verified`. Returns `None` in a dry run.
fn marker_path(context: &ActionContext, path: &str, what: &str) -> Option<PathBuf> {
    let digest = baton_model::digest::Digest::of(&path).0;
    Some(context.run_directory()?.join("backups").join(format!("{}.{what}", &digest[..16])))
}

fn write_marker(context: &ActionContext, path: &str, what: &str, text: &str) -> Result<(), Fault> {
    let Some(marker) = marker_path(context, path, what) else { return Ok(()) };
    let parent = marker.parent().expect("the marker path has a parent").to_owned();
    let written = std::fs::create_dir_all(&parent).and_then(|()| {
        std::fs::write(&marker, text)?;
        fsync_path(&marker)?;
        fsync_path(&parent)
    });
    written.map_err(|error| {
        Fault::new(
            btn::LOCAL_RECORD_IO,
            format!("cannot write backup marker file {}: {error}", marker.display()),
            "Free up disk space.",
        )
    })
}

fn has_marker(context: &ActionContext, path: &str, what: &str, text: &str) -> bool {
    marker_path(context, path, what)
        .and_then(|marker| std::fs::read_to_string(marker).ok())
        .is_some_and(|found| found == text)
}

/// Builds a string that identifies a backup set. It is stored in the `verified` marker file.
fn backup_set_id(header: &BackupSetHeader) -> String {
    format!("{} {} {} {}", header.set.as_deref().unwrap_or("-"), header.first, header.last, header.finished)
}

fn result_data(backup: &MssqlBackupParams, header: &BackupSetHeader) -> Value {
    json!({
        "path": backup.path, "database": backup.database, "first_lsn": header.first, "last_lsn": header.last,
        "finished": header.finished, "set": header.set, "position": header.position,
    })
}

impl SqlServerBackupAction {
    fn statement(&self, tag: Option<&str>, overwrite: bool) -> String {
        let what = if self.kind == MssqlBackupKind::Full { "DATABASE" } else { "LOG" };
        let mut options = vec!["CHECKSUM".to_owned()];
        if let Some(tag) = tag {
            options.push(format!("NAME = {}", literal(tag)));
        }
        if self.copy_only {
            options.push("COPY_ONLY".to_owned());
        }
        if self.kind == MssqlBackupKind::Tail {
            options.push("NORECOVERY".to_owned());
        }
        if overwrite {
            options.push("FORMAT".to_owned());
        }
        format!("BACKUP {what} {} TO DISK = {} WITH {}", name(&self.database), literal(&self.path), options.join(", "))
    }

    /// Runs the BACKUP statement and returns the header of the new backup set. `before` is the header of an outdated
    /// backup that this step wrote earlier, if any. It is passed so that the old backup is not mistaken for the new
    /// one.
    async fn write(
        &self,
        instance: &mut SqlServerInstanceSession<'_>,
        overwrite: bool,
        before: Option<&BackupSetHeader>,
        killed: &mut KilledSessions,
    ) -> Result<Box<BackupSetHeader>, ActionFailure> {
        let sql = self.statement(backup_name(instance.context()).as_deref(), overwrite);
        let what = format!("{}: {}", self.database, describe_kind(self.kind));
        let mut refused = 0;
        instance.context().progress(&what, Some(0));
        loop {
            let result = instance.execute_with_progress(&sql, &what, MultiStatementProgress::default()).await;
            match (inspect_backup_file(self, instance).await, result) {
                (Ok(BackupDestinationState::Own(header)), _)
                    if before.is_none_or(|before| backup_set_id(before) != backup_set_id(&header)) =>
                {
                    return Ok(header);
                }
                (_, Err(error)) if error.number() == Some(3101) && self.kind == MssqlBackupKind::Tail => {
                    // The tail backup needs exclusive access to the database.
                    instance.kill_for_exclusive_access(&self.database, refused, killed).await?;
                    refused += 1;
                }
                (Ok(_), Err(error)) => return Err(error.into()),
                (Err(_), Err(error)) => return Err(ActionFailure::UnknownOutcome(error.into())),
                (Err(unreadable), Ok(())) => return Err(ActionFailure::UnknownOutcome(unreadable)),
                (Ok(found), Ok(())) => {
                    let found = match found {
                        BackupDestinationState::Absent => "the server cannot open the file".to_owned(),
                        BackupDestinationState::Other(what) => format!("the last backup in the file is {what}"),
                        BackupDestinationState::Unreadable(reason) => reason,
                        BackupDestinationState::Own(_) => {
                            "the last backup in the file is still the one from an earlier attempt".to_owned()
                        }
                    };
                    let message = format!(
                        "cannot confirm the backup on {}: BACKUP reported success, but {found}",
                        instance.label()
                    );
                    return Err(Fault::new(
                        btn::BACKUP_UNCONFIRMED,
                        message,
                        "Inspect the file with RESTORE HEADERONLY.",
                    )
                    .into());
                }
            }
        }
    }

    async fn verify_backup(
        &self,
        instance: &mut SqlServerInstanceSession<'_>,
        header: &BackupSetHeader,
    ) -> Result<(), ActionFailure> {
        let context = instance.context();
        let sql =
            format!("RESTORE VERIFYONLY FROM DISK = {} WITH FILE = {}, CHECKSUM", literal(&self.path), header.position);
        let what = format!("{}: verify {}", self.database, self.path);
        instance.execute_with_progress(&sql, &what, MultiStatementProgress::default()).await.map_err(|error| {
            if error.is_uncertain() {
                return ActionFailure::UnknownOutcome(error.into());
            }
            let message = format!("verification of backup {} failed: {error}", self.path);
            ActionFailure::Failed(Fault::new(
                btn::BACKUP_UNVERIFIED,
                message,
                "Do not use this backup. Check the disk, then take a new backup to a different path.",
            ))
        })?;
        Ok(write_marker(context, &self.path, "verified", &backup_set_id(header))?)
    }

    /// Whether the database is in the state that this backup should leave it in. A tail-log backup must leave it
    /// RESTORING; other backups do not change its state.
    async fn is_in_expected_state(&self, instance: &mut SqlServerInstanceSession<'_>) -> Result<bool, Fault> {
        Ok(self.kind != MssqlBackupKind::Tail || instance.require_database(&self.database).await?.state == "RESTORING")
    }
}

/// The action is safe to retry, because a retry recognizes the backup of an earlier attempt by its name.
#[async_trait]
impl HostAction for SqlServerBackupAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let copy = instance.require_database(&self.database).await?;
        let planned =
            format!("{} of {} ({}) to {}", describe_kind(self.kind), self.database, copy.format_state(), self.path);
        Ok(match inspect_backup_file(self, &mut instance).await? {
            BackupDestinationState::Own(header) if !self.is_in_expected_state(&mut instance).await? => {
                DryRunObservation::Differs {
                    change: format!(
                        "{planned}; the backup from {} exists, but the database is not RESTORING",
                        header.finished
                    ),
                }
            }
            BackupDestinationState::Own(header)
                if !self.verify || has_marker(context, &self.path, "verified", &backup_set_id(&header)) =>
            {
                DryRunObservation::InPlace {
                    note: format!(
                        "{} contains this step's {} from {}",
                        self.path,
                        describe_kind(self.kind),
                        header.finished
                    ),
                }
            }
            BackupDestinationState::Own(_) => DryRunObservation::Differs { change: format!("verify {}", self.path) },
            BackupDestinationState::Absent => DryRunObservation::Differs { change: planned },
            BackupDestinationState::Other(what) => DryRunObservation::Differs {
                change: format!("{planned}: will be refused, because the file contains {what}"),
            },
            BackupDestinationState::Unreadable(reason) => {
                DryRunObservation::Differs { change: format!("{planned}: the file already exists, and {reason}") }
            }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        instance.wait_until_recovered(&self.database).await?;
        let mut killed = KilledSessions::default();
        let started_marker = backup_name(context).unwrap_or_default();
        let found = inspect_backup_file(self, &mut instance).await?;
        let mut changed = true;
        let header = match found {
            BackupDestinationState::Own(header) if self.is_in_expected_state(&mut instance).await? => {
                changed = false;
                header
            }
            BackupDestinationState::Absent => {
                write_marker(context, &self.path, "begun", &started_marker)?;
                self.write(&mut instance, false, None, &mut killed).await?
            }
            // This step already took a tail-log backup, but the database has been brought online since, so a new one is
            // needed. Append it to the file, because the earlier backup is the only copy of its log records.
            BackupDestinationState::Own(before) => self.write(&mut instance, false, Some(&before), &mut killed).await?,
            // This run started the file but did not finish it, so it is safe to overwrite.
            BackupDestinationState::Unreadable(_) if has_marker(context, &self.path, "begun", &started_marker) => {
                self.write(&mut instance, true, None, &mut killed).await?
            }
            BackupDestinationState::Unreadable(what) | BackupDestinationState::Other(what) => {
                let message = format!(
                    "cannot write the backup on {}: {} already exists and was not written by this run: {what}",
                    instance.label(),
                    self.path
                );
                return Err(Fault::new(
                    btn::BACKUP_EXISTS,
                    message,
                    "Specify another path or move the file away. Existing files are never overwritten.",
                )
                .into());
            }
        };
        if self.verify && !has_marker(context, &self.path, "verified", &backup_set_id(&header)) {
            self.verify_backup(&mut instance, &header).await?;
        }
        if !self.is_in_expected_state(&mut instance).await? {
            let message = format!(
                "{}: the tail-log backup of {} finished, but the database is not RESTORING",
                instance.label(),
                self.database
            );
            return Err(Fault::new(
                btn::BACKUP_UNCONFIRMED,
                message,
                "Check the state of the database before you continue.",
            )
            .into());
        }
        let verified = if self.verify { ", verified" } else { "" };
        let sessions = killed.format_suffix("sessions killed");
        Ok(ActionSuccess::changed_if(
            changed,
            format!(
                "{} of {} in {}{verified}, LSN {} to {}{sessions}",
                describe_kind(self.kind),
                self.database,
                self.path,
                header.first,
                header.last
            ),
            result_data(self, &header),
        ))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        Ok(match inspect_backup_file(self, &mut instance).await? {
            BackupDestinationState::Own(header) => result_data(self, &header),
            _ => Value::Null,
        })
    }
}
