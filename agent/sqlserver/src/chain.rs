//! Works out which SQL Server log backups to restore next, in which order, and whether one is missing.
//!
//! Nothing is restored until the chain of backups is known to be complete, because a missing backup means lost
//! transactions. Only LSNs determine the order, because files may be renamed, arrive out of order, or carry local
//! timestamps. Every skipped file is reported.
//!
//! The rule comes from the RESTORE HEADERONLY documentation. Let L be the LastLSN of the last applied backup. A log
//! backup applies if FirstLSN <= L < LastLSN. If LastLSN <= L, the backup is already applied (error 4326). If FirstLSN
//! > L, an earlier backup is missing (error 4305).

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

/// A SQL Server log sequence number (LSN), stored as `numeric(25,0)`. A backup's LastLSN is the LSN that follows its
/// last log record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SqlServerLsn(pub u128);

impl fmt::Display for SqlServerLsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl SqlServerLsn {
    /// Parses an LSN of up to 25 decimal digits, as SQL Server prints it.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = !text.is_empty() && text.len() <= 25 && text.bytes().all(|byte| byte.is_ascii_digit());
        digits.then(|| text.parse().ok().map(Self)).flatten()
    }
}

impl Serialize for SqlServerLsn {
    /// Serializes the LSN as a string, because a JSON number would lose its last digits.
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SqlServerLsn {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a valid LSN")))
    }
}

/// The type of a backup set, from the BackupType column of RESTORE HEADERONLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupSetKind {
    Full,
    Log,
    /// File, differential and partial backups.
    Other(i64),
}

impl BackupSetKind {
    /// Converts `BackupType`, as on the page of RESTORE HEADERONLY in MicrosoftDocs/sql-docs, and in `Smo/BackupSet.cs`
    /// of microsoft/sqlmanagementobjects.
    pub fn of(backup_type: i64) -> Self {
        match backup_type {
            1 => Self::Full,
            2 => Self::Log,
            other => Self::Other(other),
        }
    }
}

/// The header of one backup set in a file. GUIDs are lower case, and `None` if the server returned none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSetHeader {
    /// The file's name in its directory.
    pub file: String,
    /// The set's position in its file, from 1.
    pub position: i64,
    pub kind: BackupSetKind,
    pub database: String,
    /// The BackupName given when the backup was taken.
    pub name: String,
    pub family: Option<String>,
    /// The recovery fork id at the backup set's first log record. Compare `fork`, which is the id at its last log
    /// record.
    pub first_fork: Option<String>,
    pub fork: Option<String>,
    pub set: Option<String>,
    pub first: SqlServerLsn,
    pub last: SqlServerLsn,
    /// The LSN of the full backup that this set is based on.
    pub database_backup: Option<SqlServerLsn>,
    pub damaged: bool,
    pub copy_only: bool,
    /// Whether this is a tail-log backup, taken WITH NORECOVERY.
    pub tail: bool,
    /// The finish time as reported by the server, for display.
    pub finished: String,
}

impl BackupSetHeader {
    /// Formats the location of the backup set: the file name (`mgc_3.trn`), with the position if it is not the file's
    /// first set (`mgc.bak(2)`).
    pub fn location(&self) -> String {
        if self.position == 1 { self.file.clone() } else { format!("{}({})", self.file, self.position) }
    }
}

/// The result of reading a backup file's headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupFileContents {
    Sets(Vec<BackupSetHeader>),
    /// The file's backup header cannot be read, or the file name shows that the file is still being copied.
    Unreadable {
        file: String,
        reason: String,
    },
}

/// How far a database has been restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRestorePosition {
    pub database: String,
    /// The backup family GUID of the last applied backup, or `None` if msdb has no record of it.
    pub family: Option<String>,
    pub fork: Option<String>,
    /// The LastLSN of the last applied backup.
    pub applied: SqlServerLsn,
}

/// The result of planning a log restore: which backup sets to apply, and which to skip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRestorePlan {
    pub verdict: LogBackupChainStatus,
    /// The backups that will not be restored, sorted by location. Backups that are already applied are not listed.
    pub skipped: Vec<SkippedBackup>,
    /// The number of backup sets that an earlier restore has already applied.
    pub applied_before: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogBackupChainStatus {
    /// All available log backups are already applied.
    UpToDate,
    /// The backup sets to restore, in restore order. They continue the log chain without a gap.
    Apply(Vec<BackupSetHeader>),
    /// The chain has a gap, so nothing may be applied.
    Gap(Box<LogChainGap>),
    /// The only backup set that would continue the log chain is damaged.
    Damaged(Box<BackupSetHeader>),
}

/// A missing part of the log backup chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChainGap {
    /// The LSN that the missing log backup must contain.
    pub needed: SqlServerLsn,
    /// The last backup set before the gap. It is `None` if the very first log backup that the database needs is
    /// missing.
    pub after: Option<BackupSetHeader>,
    /// The first backup set after the gap. It is `None` if there is no later set and the chain simply ends before the
    /// target LSN.
    pub before: Option<BackupSetHeader>,
    /// The LSN that the restore must reach. It is set only if the available backups end before that LSN.
    pub until: Option<SqlServerLsn>,
    /// Files whose headers cannot be read. The missing set may be in one of them.
    pub unreadable: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SkippedBackup {
    pub place: String,
    pub why: String,
}

/// Plans which log backups to restore from the files of a directory. If `until` is given and the backups end before
/// that LSN, the plan reports a gap.
pub fn plan_log_restore(
    restored: &DatabaseRestorePosition,
    files: &[BackupFileContents],
    until: Option<SqlServerLsn>,
) -> LogRestorePlan {
    let mut skipped = Vec::new();
    let mut unreadable = Vec::new();
    let mut logs: Vec<&BackupSetHeader> = Vec::new();
    for contents in files {
        match contents {
            BackupFileContents::Unreadable { file, reason } => {
                unreadable.push(file.clone());
                skipped.push(SkippedBackup { place: file.clone(), why: reason.clone() });
            }
            BackupFileContents::Sets(sets) => sets.iter().for_each(|header| match check_log_backup(restored, header) {
                Err(reason) => skipped.push(SkippedBackup { place: header.location(), why: reason }),
                Ok(()) => logs.push(header),
            }),
        }
    }
    // Sort the log backups, so that the plan does not depend on the order in which the files were listed.
    logs.sort_by_cached_key(|header| (header.first, header.last, header.damaged, header.location()));
    unreadable.sort();

    let before = logs.len();
    logs.retain(|header| header.last > restored.applied);
    let applied_before = before - logs.len();
    let (chosen, end) = follow_chain(restored, &logs);
    let verdict = chain_verdict(restored, &logs, chosen, &end, until, unreadable);
    if let LogBackupChainStatus::Apply(chosen) = &verdict {
        let places: BTreeSet<String> = chosen.iter().map(BackupSetHeader::location).collect();
        let rest = logs.iter().filter(|header| !places.contains(&header.location()));
        skipped.extend(
            rest.map(|header| SkippedBackup { place: header.location(), why: redundancy_reason(header, chosen) }),
        );
    }
    skipped.sort_by(|a, b| (&a.place, &a.why).cmp(&(&b.place, &b.why)));
    LogRestorePlan { verdict, skipped, applied_before }
}

/// Checks that a set is a log backup of this database, or returns why it is not.
pub fn check_log_backup(restored: &DatabaseRestorePosition, header: &BackupSetHeader) -> Result<(), String> {
    if !header.database.eq_ignore_ascii_case(&restored.database) {
        return Err(format!("it is a backup of database {}", header.database));
    }
    match header.kind {
        BackupSetKind::Log => {}
        BackupSetKind::Full => return Err("it is a full backup".to_owned()),
        BackupSetKind::Other(number) => return Err(format!("it is a backup of type {number}, not a log backup")),
    }
    if differs(&restored.family, &header.family) {
        let family = header.family.as_deref().unwrap_or_default();
        return Err(format!("it is a backup of a different database with the same name (family {family})"));
    }
    Ok(())
}

fn differs(a: &Option<String>, b: &Option<String>) -> bool {
    matches!((a, b), (Some(a), Some(b)) if a != b)
}

/// Follows the log backup chain from the database's restore position as far as possible. Returns the backup sets in
/// restore order, and the position after the last one.
fn follow_chain<'a>(
    restored: &DatabaseRestorePosition,
    logs: &[&'a BackupSetHeader],
) -> (Vec<&'a BackupSetHeader>, DatabaseRestorePosition) {
    let mut chosen = Vec::new();
    let mut at = restored.clone();
    // Several backup sets may continue the chain from the same LSN, such as duplicate files, or a copy-only backup and
    // a regular one. Pick the set with the highest LastLSN; the sort order breaks ties.
    while let Some(next) = furthest_next_set(&at, logs, false) {
        at.applied = next.last;
        at.fork = next.fork.clone().or(at.fork);
        chosen.push(next);
    }
    (chosen, at)
}

fn furthest_next_set<'a>(
    at: &DatabaseRestorePosition,
    logs: &[&'a BackupSetHeader],
    damaged: bool,
) -> Option<&'a BackupSetHeader> {
    let continues_chain = |header: &&&BackupSetHeader| {
        header.damaged == damaged
            && header.first <= at.applied
            && at.applied < header.last
            // A log backup may span two recovery forks, so accept it if either its first or its last fork is the
            // database's. This happens when a database is recovered and then gets a full backup: its next log backup
            // begins in the old fork and ends in the new one.
            && (!differs(&at.fork, &header.first_fork) || !differs(&at.fork, &header.fork))
    };
    logs.iter()
        .filter(continues_chain)
        .copied()
        .reduce(|best, header| if header.last > best.last { header } else { best })
}

fn chain_verdict(
    restored: &DatabaseRestorePosition,
    logs: &[&BackupSetHeader],
    chosen: Vec<&BackupSetHeader>,
    end: &DatabaseRestorePosition,
    until: Option<SqlServerLsn>,
    unreadable: Vec<String>,
) -> LogBackupChainStatus {
    if let Some(header) = furthest_next_set(end, logs, true) {
        return LogBackupChainStatus::Damaged(Box::new(header.clone()));
    }
    // If a backup set ends after the chain does but could not be added to it, the chain has a gap. Either a file is
    // missing, or that set belongs to another recovery fork.
    let beyond_gap = logs.iter().filter(|header| header.last > end.applied).min_by_key(|header| header.first);
    let unreached = until.filter(|until| *until > end.applied);
    if beyond_gap.is_some() || unreached.is_some() {
        return LogBackupChainStatus::Gap(Box::new(LogChainGap {
            needed: end.applied,
            after: chosen.last().copied().cloned(),
            before: beyond_gap.copied().cloned(),
            until: unreached,
            unreadable,
        }));
    }
    debug_assert!(end.applied >= restored.applied);
    if chosen.is_empty() {
        LogBackupChainStatus::UpToDate
    } else {
        LogBackupChainStatus::Apply(chosen.into_iter().cloned().collect())
    }
}

/// Returns the reason for skipping a redundant log backup: other backups contain the same log records.
fn redundancy_reason(header: &BackupSetHeader, chosen: &[BackupSetHeader]) -> String {
    if header.damaged {
        return "it is damaged, and another file contains the same log".to_owned();
    }
    match chosen.iter().find(|other| (other.first, other.last) == (header.first, header.last)) {
        Some(same) => format!("it contains the same log as {}", same.location()),
        None => "other files contain the same log".to_owned(),
    }
}

impl LogChainGap {
    /// Returns the first backup set after the gap if that set belongs to a different recovery fork. Such a set has the
    /// right LSNs to continue the chain, but cannot be restored.
    pub fn other_fork(&self) -> Option<&BackupSetHeader> {
        self.before.as_ref().filter(|before| before.first <= self.needed)
    }
}

impl fmt::Display for LogChainGap {
    /// Describes the gap by naming the backup files and LSNs before and after it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.after {
            Some(after) => write!(f, "after {} (to LSN {})", after.location(), after.last)?,
            None => write!(f, "after the last applied LSN {},", self.needed)?,
        }
        match &self.before {
            Some(before) if self.other_fork().is_some() => write!(
                f,
                " the log continues in another recovery fork: {} (LSN {} to {}) begins in fork {}",
                before.location(),
                before.first,
                before.last,
                before.first_fork.as_deref().unwrap_or("unknown")
            )?,
            Some(before) => {
                write!(f, " a log backup is missing before {} (from LSN {})", before.location(), before.first)?
            }
            None => f.write_str(" a log backup is missing")?,
        }
        if let Some(until) = self.until {
            write!(f, "; the chain must reach LSN {until}")?;
        }
        if !self.unreadable.is_empty() {
            write!(f, "; it may be in one of the unreadable files: {}", self.unreadable.join(", "))?;
        }
        Ok(())
    }
}

/// The newest undamaged full backup of a database, to start a restore from.
pub fn newest_full_backup<'a>(database: &str, files: &'a [BackupFileContents]) -> Option<&'a BackupSetHeader> {
    let sets = files.iter().filter_map(|contents| match contents {
        BackupFileContents::Sets(sets) => Some(sets),
        BackupFileContents::Unreadable { .. } => None,
    });
    let full = |header: &&BackupSetHeader| {
        header.kind == BackupSetKind::Full && !header.damaged && header.database.eq_ignore_ascii_case(database)
    };
    sets.flatten().filter(full).max_by(|a, b| (a.last, b.location()).cmp(&(b.last, a.location())))
}

#[cfg(test)]
mod tests;
