//! The audit trail on this coordinator's disk.
//!
//! Audit lines are derived from Raft log entries, and a snapshot purges those entries. The lines are therefore written
//! to a file before the snapshot is persisted. Lines newer than the snapshot are only in memory, and are recomputed
//! from the log after a restart. Files are replaced atomically, so that a power cut leaves no partial line.
//!
//! A coordinator that catches up from a snapshot never sees the purged entries. It fetches the missing audit lines from
//! its peers: see [`backfill`].

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use baton_model::{
    audit::{self, AuditChainHead, AuditRecord},
    digest::Digest,
    outcome::Fault,
};
use baton_platform::atomic_file::{self, AtomicFileError, AtomicWriteOptions};
use tokio::sync::Notify;

/// Size at which a new file is started, so that each snapshot rewrites little data.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of audit lines buffered while files cannot be written. Beyond that, this coordinator drops the oldest
/// lines; the other coordinators still have them.
const RECENT_MAX: usize = 50_000;

/// This coordinator's copy of the audit trail: files on disk, and recent lines in memory.
#[derive(Default)]
pub struct AuditTrail {
    /// Lines not yet written to a file, oldest first.
    recent: Mutex<VecDeque<AuditRecord>>,
    /// The directory of the audit files. `None` if the audit trail is kept only in memory, as in a simulation.
    pub(crate) directory: Option<PathBuf>,
    /// Held while a file is written.
    writing: Mutex<()>,
    /// Wakes the backfill task, which fetches missing audit lines from the other coordinators.
    pub(crate) may_have_gaps: Notify,
}

/// One page of the audit trail.
#[derive(Debug)]
pub struct AuditPage {
    pub lines: Vec<String>,
    /// The line number at which the next page starts.
    pub next: u64,
}

impl AuditTrail {
    pub fn in_directory(directory: Option<PathBuf>) -> Self {
        Self { directory, ..Self::default() }
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<AuditRecord>> {
        self.recent.lock().expect("the audit buffer lock is not poisoned")
    }

    pub fn add(&self, line: AuditRecord) {
        let mut recent = self.recent();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(line);
    }

    /// Writes all buffered lines to a file. On failure they stay buffered until the next snapshot: the audit trail must
    /// not block a failover.
    pub fn flush(&self) {
        let Some(directory) = &self.directory else { return };
        let _writing = self.writing.lock().expect("the audit file lock is not poisoned");
        let lines: Vec<AuditRecord> = self.recent().iter().cloned().collect();
        let Some(last) = lines.last().map(|line| line.line) else { return };
        match append_lines(directory, &lines) {
            Ok(()) => self.recent().retain(|line| line.line > last),
            Err(error) => tracing::error!("{}", io_fault(directory, &error)),
        }
    }

    /// Reads audit lines starting at line number `from`, up to `bytes_max` bytes. The first line is returned even if it
    /// exceeds the limit.
    pub fn read(&self, from: u64, bytes_max: usize) -> Result<AuditPage, Fault> {
        // Copy the buffered lines before reading the files. Otherwise, lines that are flushed to disk in between would
        // be missed.
        let recent: Vec<AuditRecord> = self.recent().iter().cloned().collect();
        let mut part = AuditPage { lines: Vec::new(), next: from };
        let mut budget = bytes_max;
        if let Some(directory) = &self.directory {
            let unusable = |error: io::Error| io_fault(directory, &error);
            let files = list_files(directory).map_err(unusable)?;
            let start = files.partition_point(|(first, _)| *first <= from).saturating_sub(1);
            for (_, path) in &files[start..] {
                for line in fs::read_to_string(path).map_err(unusable)?.lines() {
                    // If an audit line has no valid line number, treat it as the next line in sequence.
                    if !part.try_push(audit::record_number(line).unwrap_or(part.next), line, &mut budget) {
                        return Ok(part);
                    }
                }
            }
        }
        for line in recent {
            if !part.try_push(line.line, &line.text(), &mut budget) {
                break;
            }
        }
        Ok(part)
    }

    /// All lines that this coordinator has, up to and including line `last`.
    pub fn read_through(&self, last: u64) -> Result<Vec<String>, Fault> {
        let mut lines = self.read(1, usize::MAX)?.lines;
        let end = lines.iter().rposition(|line| audit::record_number(line).is_some_and(|number| number <= last));
        lines.truncate(end.map_or(0, |at| at + 1));
        Ok(lines)
    }

    /// Stores lines from a peer or a backup in new files. No existing file is replaced.
    pub fn import(&self, lines: &[String]) -> Result<(), Fault> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let _writing = self.writing.lock().expect("the audit file lock is not poisoned");
        let create = |(first, text): (u64, String)| {
            fs::create_dir_all(directory)?;
            let path = file_path(directory, first);
            if path.try_exists()? {
                return Err(io::Error::other(format!("{} exists, but lacks line {first}", path.display())));
            }
            write_file(&path, &text)
        };
        split_into_files(lines).into_iter().try_for_each(create).map_err(|error| io_fault(directory, &error))
    }

    /// Asks the backfill task to look for missing lines. Called after a snapshot has replaced the state.
    pub fn request_backfill(&self) {
        self.may_have_gaps.notify_one();
    }
}

/// Splits audit lines into files, and returns each file's first line number and text. A gap in the line numbers starts
/// a new file, so that the missing lines can be added later.
fn split_into_files(lines: &[String]) -> Vec<(u64, String)> {
    let (mut files, mut next): (Vec<(u64, String)>, u64) = (Vec::new(), 1);
    for line in lines {
        let number = audit::record_number(line).unwrap_or(next);
        match files.last_mut() {
            Some((_, text)) if number == next && text.len() < FILE_BYTES_MAX => text.extend([line.as_str(), "\n"]),
            _ => files.push((number, format!("{line}\n"))),
        }
        next = number + 1;
    }
    files
}

fn file_path(directory: &Path, first: u64) -> PathBuf {
    directory.join(format!("{first:012}.jsonl"))
}

impl AuditPage {
    /// Adds a line unless the page is full. Returns false if it is.
    fn try_push(&mut self, number: u64, line: &str, budget: &mut usize) -> bool {
        if number < self.next {
            return true;
        }
        if line.len() > *budget && !self.lines.is_empty() {
            return false;
        }
        *budget = budget.saturating_sub(line.len());
        self.lines.push(line.to_owned());
        self.next = number + 1;
        true
    }
}

/// Appends the lines that the newest file does not have yet.
fn append_lines(directory: &Path, lines: &[AuditRecord]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let newest = list_files(directory)?.pop().map(|(_, path)| path);
    let mut text = newest.as_ref().map_or_else(|| Ok(String::new()), fs::read_to_string)?;
    let head = |line: &str| {
        Some(AuditChainHead { lines: audit::record_number(line)?, digest: Digest::of_bytes(line.as_bytes()) })
    };
    let last = text.lines().rev().find_map(head);
    let stored = last.as_ref().map_or(0, |last| last.lines);
    let new = lines.iter().position(|line| line.line > stored).map_or(&[][..], |at| &lines[at..]);
    let Some(first) = new.first() else { return Ok(()) };
    let follows = last.as_ref().is_some_and(|last| first.line == stored + 1 && first.before == last.digest);
    if last.is_some() && !follows {
        log_discontinuity(directory, stored, first.line);
    }
    let path = match newest {
        Some(newest) if follows && text.len() < FILE_BYTES_MAX => newest,
        _ => {
            text.clear();
            file_path(directory, first.line)
        }
    };
    for line in new {
        text.push_str(&line.text());
        text.push('\n');
    }
    write_file(&path, &text)
}

fn write_file(path: &Path, text: &str) -> io::Result<()> {
    let options = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    atomic_file::write(path, text.as_bytes(), &options).map_err(|AtomicFileError { source, .. }| source)
}

fn log_discontinuity(directory: &Path, stored: u64, next: u64) {
    let directory = directory.display();
    if next > stored + 1 {
        let missing = format!("{} to {}", stored + 1, next - 1);
        tracing::warn!(folder = %directory, "lines {missing} of the audit trail are missing locally because this coordinator was offline; the \
         other coordinators have them");
    } else {
        tracing::error!(
            "BTN-0223 line {stored} of the audit trail in {directory} does not match the Raft log: the file \
             was modified. Keep the file, and compare it with \"baton audit export\" of another \
             coordinator."
        );
    }
}

/// The audit files with their first line numbers, oldest first.
pub(crate) fn list_files(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        // Ignore temporary files left by a power cut.
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(".jsonl"));
        if let Some(first) = name.and_then(|first| first.parse().ok()) {
            files.push((first, path));
        }
    }
    files.sort();
    Ok(files)
}

pub(crate) fn io_fault(directory: &Path, error: &io::Error) -> Fault {
    Fault::new(
        btn::AUDIT_TRAIL_IO,
        format!("cannot read or write the audit trail in {}: {error}.", directory.display()),
        "Check that the coordinator's user owns the directory, and that the disk has free space.",
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use baton_model::audit::{AuditTrailError, AuditTrailVerifier};

    use super::*;

    /// Builds `count` audit lines in the engine's format. The length of `reason` determines their size.
    pub(crate) fn lines(reason: &str, count: u64) -> Vec<AuditRecord> {
        let mut before = Digest::of_bytes(b"");
        let line = |number| {
            let line = AuditRecord {
                line: number,
                at: "2026-11-21T02:59:46.120Z".to_owned(),
                who: "ana".to_owned(),
                why: reason.to_owned(),
                what: format!("abort run: run pom-{number}"),
                entry: 2 * number,
                log: Digest::of_bytes(b"the log"),
                before: before.clone(),
            };
            before = line.head().digest;
            line
        };
        (1..=count).map(line).collect()
    }

    pub(crate) fn add(trail: &AuditTrail, lines: &[AuditRecord]) {
        lines.iter().for_each(|line| trail.add(line.clone()));
    }

    /// Reads and verifies the whole trail in pages of this size. Returns the last line's number, or the first error.
    pub(crate) fn check(trail: &AuditTrail, bytes_max: usize) -> Result<u64, AuditTrailError> {
        let (mut check, mut from) = (AuditTrailVerifier::default(), 1);
        loop {
            let part = trail.read(from, bytes_max).expect("it is readable");
            part.lines.iter().try_for_each(|line| check.read(line.as_bytes()))?;
            if part.lines.is_empty() {
                return check.finish().map(|(_, head)| head.lines);
            }
            from = part.next;
        }
    }

    #[test]
    fn unflushed_audit_lines_are_rebuilt_after_power_cut() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let open = || AuditTrail::in_directory(Some(directory.path().join("audit")));
        let lines = lines("no power", 9);
        // Simulate a power cut before or after a snapshot is persisted. In both cases, the entries after the latest
        // snapshot are replayed, which rebuilds their audit lines.
        for (snapshot, applied) in [(0, 3), (0, 5), (5, 8), (5, 9)] {
            let trail = open();
            add(&trail, &lines[snapshot..applied]);
            assert_eq!(check(&trail, 1_000), Ok(applied as u64));
            trail.flush();
            assert_eq!((check(&trail, 1_000), trail.recent().len()), (Ok(applied as u64), 0));
        }
        // A leftover temporary file is ignored.
        fs::write(directory.path().join("audit/.000000000001.jsonl.7-0.new"), "{\"line\":").expect("written");
        assert_eq!(check(&open(), 1_000), Ok(9));
    }

    #[test]
    fn long_audit_trail_can_be_read_from_any_line() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let trail = AuditTrail::in_directory(Some(directory.path().to_owned()));
        let lines = lines(&"x".repeat(FILE_BYTES_MAX / 3), 12);
        for lines in lines.chunks(2) {
            add(&trail, lines);
            trail.flush();
        }
        let files = list_files(directory.path()).expect("they are listed");
        assert_eq!(files.iter().map(|(first, _)| *first).collect::<Vec<_>>(), [1, 5, 9]);
        assert_eq!(check(&trail, 1), Ok(12));
        let part = trail.read(6, FILE_BYTES_MAX).expect("it is readable");
        assert_eq!((audit::record_number(&part.lines[0]), part.lines.len(), part.next), (Some(6), 2, 8));
        assert_eq!(trail.read(13, 1).expect("it is readable").lines, [""; 0]);
    }

    #[test]
    fn audit_trail_does_not_repair_gaps_or_modified_files() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let trail = AuditTrail::in_directory(Some(directory.path().to_owned()));
        let lines = lines("no power", 9);
        add(&trail, &lines[..3]);
        trail.flush();
        add(&trail, &lines[5..7]);
        trail.flush();
        assert_eq!(check(&trail, 1_000), Err(AuditTrailError::Missing { first: 4, last: 5 }));
        let (_, newest) = list_files(directory.path()).expect("they are listed").pop().expect("a file");
        let changed = fs::read_to_string(&newest).expect("it is read").replace("ana", "eva");
        fs::write(&newest, &changed).expect("written");
        add(&trail, &lines[7..]);
        trail.flush();
        assert_eq!(fs::read_to_string(&newest).expect("it is read"), changed);
        let part = trail.read(6, 10_000).expect("it is readable");
        let mut check = AuditTrailVerifier::default();
        let found = part.lines.iter().find_map(|line| check.read(line.as_bytes()).err());
        assert_eq!((part.lines.len(), found), (4, Some(AuditTrailError::Changed { line: 7 })));
    }

    #[test]
    fn audit_trail_can_be_restored_from_backup_copy() {
        let (original, directory) = (AuditTrail::default(), tempfile::tempdir().expect("a temporary directory"));
        add(&original, &lines(&"x".repeat(FILE_BYTES_MAX / 3), 6));
        let restored = AuditTrail::in_directory(Some(directory.path().join("audit")));
        restored.import(&original.read_through(5).expect("it is readable")).expect("imported");
        assert_eq!(check(&restored, 1), Ok(5));
        assert_eq!(list_files(&directory.path().join("audit")).expect("they are listed").len(), 2);
        let again = restored.import(&original.read_through(1).expect("it is readable"));
        assert_eq!(
            (again.expect_err("the file exists").code.as_str(), check(&restored, 1)),
            (btn::AUDIT_TRAIL_IO, Ok(5))
        );
    }

    #[test]
    fn unwritable_audit_directory_loses_no_lines() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let taken = directory.path().join("audit");
        fs::write(&taken, "a file").expect("written");
        let trail = AuditTrail::in_directory(Some(taken.clone()));
        add(&trail, &lines("no power", 3));
        trail.flush();
        assert_eq!(trail.recent().len(), 3);
        assert_eq!(trail.read(1, 1).expect_err("the path is not a directory").code, btn::AUDIT_TRAIL_IO);
        fs::remove_file(&taken).expect("removed");
        trail.flush();
        // Call `check` before `recent`, because `recent` keeps the lines locked until the end of the statement.
        assert_eq!((check(&trail, 1_000), trail.recent().len()), (Ok(3), 0));
    }
}
