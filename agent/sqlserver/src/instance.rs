//! A session with one SQL Server instance, for operations on its databases and backup files. A second session polls the
//! progress of long statements.
//!
//! Unlike availability group statements, BACKUP and RESTORE return only when they have finished. An error does not
//! prove that a statement had no effect, so callers read the database state again afterwards.

use std::time::Duration;

use baton_agent_host::{action::ActionContext, system::deadline::DeadlineAndCancellation};
use baton_model::{action::sql::Connection, outcome::Fault};
use tokio::time::Instant;

use super::chain::{BackupFileContents, BackupSetHeader, BackupSetKind, SqlServerLsn};
use crate::{
    client::{
        SqlServerConnectionTarget, SqlServerError, SqlServerParameter, SqlServerRow, SqlServerSession, text::literal,
    },
    sql::target,
};

/// Interval between progress polls of a long statement.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one progress poll, so that polling never outlives the statement.
const PROGRESS_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The errors for a file that is unreadable, empty, incomplete, not a backup, or from another kind of device. See
/// [`crate::client::number`] for their source.
const UNREADABLE_BACKUP_ERRORS: [u32; 15] =
    [3143, 3183, 3189, 3203, 3206, 3208, 3241, 3242, 3243, 3246, 3254, 3256, 3266, 3270, 3271];

/// A session with one SQL Server instance.
pub struct SqlServerInstanceSession<'a> {
    target: SqlServerConnectionTarget,
    session: SqlServerSession,
    context: &'a ActionContext,
}

/// The position of a long-running statement in a series, shown in progress messages, for example as `2 of 5`.
#[derive(Debug, Clone, Copy, Default)]
pub struct MultiStatementProgress {
    pub done: usize,
    pub total: usize,
}

impl<'a> SqlServerInstanceSession<'a> {
    /// Opens a session in the master database, even if the connection names another one. A database that is being
    /// restored accepts no connections.
    pub async fn open(connection: &Connection, context: &'a ActionContext) -> Result<Self, Fault> {
        let target = SqlServerConnectionTarget { database: "master".to_owned(), ..target(connection, context).await? };
        let session = SqlServerSession::open(&target, context.limits()).await?;
        Ok(Self { target, session, context })
    }

    pub fn context(&self) -> &'a ActionContext {
        self.context
    }

    /// The instance's server name, as used in availability groups; the host name if unknown.
    pub fn name(&self) -> &str {
        self.target.instance.as_deref().unwrap_or(&self.target.host)
    }

    /// The instance's address, for display.
    pub fn label(&self) -> String {
        self.target.to_string()
    }

    /// Returns the session, reconnecting first if a KILL or a server restart closed it. Reconnecting is safe because
    /// callers do not rely on session state.
    async fn session(&mut self) -> Result<&mut SqlServerSession, SqlServerError> {
        if self.session.is_closed() {
            self.session = SqlServerSession::open(&self.target, self.context.limits()).await?;
        }
        Ok(&mut self.session)
    }

    pub async fn rows(&mut self, sql: &str, parameters: &[SqlServerParameter<'_>]) -> Result<Vec<SqlServerRow>, Fault> {
        Ok(self.session().await?.rows(sql, parameters).await?)
    }

    /// Executes one T-SQL batch and logs it to the task's output. Returns the unconverted SQL Server error, so that
    /// callers can check its number.
    pub async fn batch(&mut self, sql: &str) -> Result<(), SqlServerError> {
        self.context.output().line(format!("{}: {sql}", self.target));
        let result = async { self.session().await?.batch(sql).await }.await;
        if let Err(error) = &result {
            self.context.output().line(error.to_string());
        }
        result
    }

    /// Executes a statement that may take hours, and reports its progress from a second connection.
    pub async fn execute_with_progress(
        &mut self,
        sql: &str,
        description: &str,
        part: MultiStatementProgress,
    ) -> Result<(), SqlServerError> {
        self.session().await?;
        let (target, context) = (self.target.clone(), self.context);
        let watching = poll_progress(&target, self.session.id(), description, part, context);
        tokio::select! {
            result = self.batch(sql) => result,
            never = watching => match never {},
        }
    }

    /// Lists the database files in a backup set, with their paths on the server that took the backup.
    pub async fn backup_file_list(&mut self, path: &str, position: i64) -> Result<Vec<SqlServerRow>, Fault> {
        let sql = format!("RESTORE FILELISTONLY FROM DISK = {} WITH FILE = {position}", literal(path));
        Ok(self.session().await?.result_sets(&sql).await?.into_iter().next().unwrap_or_default())
    }

    /// Reads the headers of the backup sets in a file. Returns `Ok(None)` if the file does not exist or SQL Server may
    /// not open it.
    pub async fn headers(&mut self, path: &str, file: &str) -> Result<Option<BackupFileContents>, Fault> {
        let sql = format!("RESTORE HEADERONLY FROM DISK = {}", literal(path));
        let sets = async { self.session().await?.result_sets(&sql).await }.await;
        match sets {
            Ok(sets) => {
                let rows = sets.into_iter().next().unwrap_or_default();
                Ok(Some(read_sets(file, &rows)))
            }
            Err(error) => match (&error, error.number()) {
                (_, Some(3201)) => Ok(None),
                (_, Some(number)) if UNREADABLE_BACKUP_ERRORS.contains(&number) => {
                    let reason = match number {
                        3241 => {
                            "its header cannot be read: it is not a backup, or is still being copied (3241)".to_owned()
                        }
                        number => format!("its header cannot be read ({number})"),
                    };
                    Ok(Some(BackupFileContents::Unreadable { file: file.to_owned(), reason }))
                }
                // Any other error is fatal: the file's content is unknown or the login lacks a permission, so skipping
                // the file would be unsafe.
                _ => {
                    let mut fault = Fault::from(&error);
                    fault.message = format!("{path}: {}", fault.message);
                    Err(fault)
                }
            },
        }
    }
}

/// Polls and reports the progress of another session's statement until this future is dropped.
async fn poll_progress(
    target: &SqlServerConnectionTarget,
    session: i64,
    description: &str,
    part: MultiStatementProgress,
    context: &ActionContext,
) -> std::convert::Infallible {
    const SQL: &str = "SELECT command, percent_complete FROM sys.dm_exec_requests WHERE session_id = @P1";
    let mut monitor: Option<SqlServerSession> = None;
    loop {
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        let poll_limits = DeadlineAndCancellation {
            cancel: context.cancel_token().clone(),
            deadline: Instant::now() + PROGRESS_POLL_TIMEOUT,
        };
        let poll = async {
            let mut open = match monitor.take().filter(|monitor| !monitor.is_closed()) {
                Some(open) => open,
                None => SqlServerSession::open(target, &poll_limits).await.ok()?,
            };
            open.set_limits(poll_limits.clone());
            let rows = open.rows(SQL, &[SqlServerParameter::Int(session)]).await.ok()?;
            monitor = Some(open);
            let percent = rows.first()?.text("percent_complete")?.parse::<f64>().ok()?;
            Some(percent.clamp(0.0, 100.0))
        };
        // Ignore a failed progress poll, because it does not affect the running statement.
        if let Some(percent) = poll.await {
            let overall = match part.total {
                0 => percent,
                all => (part.done as f64 * 100.0 + percent) / all as f64,
            };
            context.progress(format!("{description}: {percent:.0} percent"), Some(overall as u8));
        }
    }
}

/// Extracts the restorable backup sets from the rows of RESTORE HEADERONLY. A set that is truncated or from a newer
/// version appears as a row named `*** INCOMPLETE ***` without LSNs. Earlier sets in the file are still usable.
///
/// dbatools (`Read-DbaBackupHeader.ps1`) confirms that row for a newer version. No source was found for a truncated set.
fn read_sets(file: &str, rows: &[SqlServerRow]) -> BackupFileContents {
    let sets: Vec<BackupSetHeader> = rows.iter().filter_map(|row| parse_header(file, row)).collect();
    match rows.first() {
        Some(row) if sets.is_empty() => {
            let name = row.text("BackupName").unwrap_or_default();
            let reason = format!(
                "its header ({name:?}) has no LSNs: the backup is incomplete or from a newer SQL Server version"
            );
            BackupFileContents::Unreadable { file: file.to_owned(), reason }
        }
        _ => BackupFileContents::Sets(sets),
    }
}

/// Parses one row of RESTORE HEADERONLY. Columns are read by name, because their number differs between SQL Server
/// versions. Returns `None` if the row has no LSNs.
fn parse_header(file: &str, row: &SqlServerRow) -> Option<BackupSetHeader> {
    let lsn = |name: &str| row.lsn(name).map(SqlServerLsn);
    Some(BackupSetHeader {
        file: file.to_owned(),
        position: row.int("Position").unwrap_or(1),
        kind: BackupSetKind::of(row.int("BackupType").unwrap_or_default()),
        database: row.text("DatabaseName").unwrap_or_default(),
        name: row.text("BackupName").unwrap_or_default(),
        family: read_guid(row, "FamilyGUID"),
        first_fork: read_guid(row, "FirstRecoveryForkID"),
        fork: read_guid(row, "RecoveryForkID"),
        set: read_guid(row, "BackupSetGUID"),
        first: lsn("FirstLSN")?,
        last: lsn("LastLSN")?,
        database_backup: lsn("DatabaseBackupLSN"),
        damaged: row.flag("IsDamaged").unwrap_or(false),
        copy_only: row.flag("IsCopyOnly").unwrap_or(false),
        tail: row.flag("IsForceOffline").unwrap_or(false),
        finished: row.text("BackupFinishDate").unwrap_or_default(),
    })
}

/// Reads a GUID column in lower case; `None` for the all-zero GUID.
pub fn read_guid(row: &SqlServerRow, column: &str) -> Option<String> {
    let text = row.text(column)?.to_ascii_lowercase();
    text.bytes().any(|byte| !matches!(byte, b'0' | b'-')).then_some(text)
}

/// Joins a directory and a file name with the path separator of the SQL Server host: `\` for a Windows path, and `/`
/// otherwise.
pub fn server_path(directory: &str, file: &str) -> String {
    let windows = directory.contains('\\') || directory.as_bytes().get(1) == Some(&b':');
    let separator = if windows { '\\' } else { '/' };
    format!("{}{separator}{file}", directory.trim_end_matches(['\\', '/']))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::SqlServerColumnValue;

    #[test]
    fn server_path_uses_separator_of_server_platform() {
        let table = [
            ("/var/ls", "/var/ls/f.trn"),
            ("/var/ls/", "/var/ls/f.trn"),
            ("D:\\ls", "D:\\ls\\f.trn"),
            ("D:", "D:\\f.trn"),
            ("\\\\b\\share\\", "\\\\b\\share\\f.trn"),
        ];
        for (directory, expected) in table {
            assert_eq!(server_path(directory, "f.trn"), expected);
        }
    }

    #[test]
    fn backup_header_parsing_requires_first_and_last_lsn() {
        let mut row = SqlServerRow(vec![
            ("BackupType".into(), SqlServerColumnValue::Int(2)),
            ("Position".into(), SqlServerColumnValue::Int(3)),
            ("DatabaseName".into(), SqlServerColumnValue::Text("mgc".into())),
            ("FirstLSN".into(), SqlServerColumnValue::Number("1234567890123456789012345".into())),
            ("LastLSN".into(), SqlServerColumnValue::Number("1234567890123456789012346".into())),
            ("FamilyGUID".into(), SqlServerColumnValue::Text("AB000000-0000-0000-0000-000000000000".into())),
            ("RecoveryForkID".into(), SqlServerColumnValue::Text("00000000-0000-0000-0000-000000000000".into())),
            ("IsDamaged".into(), SqlServerColumnValue::Bit(true)),
        ]);
        let parsed = parse_header("f.trn", &row).expect("read");
        assert_eq!(
            (parsed.kind, parsed.position, parsed.damaged, parsed.copy_only),
            (BackupSetKind::Log, 3, true, false)
        );
        assert_eq!(parsed.first.to_string(), "1234567890123456789012345");
        assert_eq!((parsed.family.as_deref(), parsed.fork), (Some("ab000000-0000-0000-0000-000000000000"), None));
        row.0.retain(|(name, _)| name != "FirstLSN");
        assert_eq!(parse_header("f.trn", &row), None);
    }

    #[test]
    fn incomplete_backup_set_does_not_hide_complete_sets() {
        let incomplete =
            SqlServerRow(vec![("BackupName".into(), SqlServerColumnValue::Text("*** INCOMPLETE ***".into()))]);
        let complete = SqlServerRow(
            ["FirstLSN", "LastLSN"].map(|name| (name.into(), SqlServerColumnValue::Number("7".into()))).to_vec(),
        );
        assert!(matches!(read_sets("f.trn", std::slice::from_ref(&incomplete)), BackupFileContents::Unreadable { .. }));
        assert!(
            matches!(read_sets("f.trn", &[complete, incomplete]), BackupFileContents::Sets(sets) if sets.len() == 1)
        );
    }
}
