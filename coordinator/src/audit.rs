//! The audit trail on this coordinator's disk.
//!
//! The log deletes the entries below its snapshot, so their lines are written to a file before the
//! snapshot is on disk. Newer lines are only in memory, and after a restart they are computed from
//! the log again. Files are replaced as a whole, so that a power cut leaves no half line.
//!
//! A coordinator that receives a snapshot instead of entries fetches their lines from its peers: see [`backfill`].

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use baton_model::{
    audit::{self, Head, Line},
    digest::Digest,
    outcome::Fault,
};
use baton_platform::atomic_file::{self, AtomicFileError, WriteOptions};
use tokio::sync::Notify;

pub mod backfill;

/// When a file reaches this size, the next one is begun, so that little is written with each snapshot.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Lines that wait while no file can be written. Beyond that the oldest are missing here, but the
/// other coordinators have them.
const RECENT_MAX: usize = 50_000;

/// See the module.
#[derive(Default)]
pub struct Trail {
    /// Lines that are in no file yet, the oldest first.
    recent: Mutex<VecDeque<Line>>,
    /// `None`: the trail is only in memory, as in a simulation.
    folder: Option<PathBuf>,
    /// Held while a file is written.
    writing: Mutex<()>,
    /// Wakes the backfill task.
    may_have_gaps: Notify,
}

/// A part of the trail, for readers that fetch all of it.
#[derive(Debug)]
pub struct Part {
    pub lines: Vec<String>,
    /// The number of the line after them.
    pub next: u64,
}

impl Trail {
    pub fn in_folder(folder: Option<PathBuf>) -> Self {
        Self { folder, ..Self::default() }
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<Line>> {
        self.recent.lock().expect("nothing panics while it holds the lines")
    }

    pub fn add(&self, line: Line) {
        let mut recent = self.recent();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(line);
    }

    /// Writes every line to a file. If that fails, the lines wait for the next snapshot: the audit
    /// trail must not hold up a failover.
    pub fn keep(&self) {
        let Some(folder) = &self.folder else { return };
        let _writing = self.writing.lock().expect("nothing panics while it writes");
        let lines: Vec<Line> = self.recent().iter().cloned().collect();
        let Some(last) = lines.last().map(|line| line.line) else { return };
        match write(folder, &lines) {
            Ok(()) => self.recent().retain(|line| line.line > last),
            Err(error) => tracing::error!("{}", unusable(folder, &error)),
        }
    }

    /// The lines from this number on, as far as they fit into `bytes_max`, but at least one if there is any.
    pub fn read(&self, from: u64, bytes_max: usize) -> Result<Part, Fault> {
        // This comes before the files, so that lines which are written meanwhile are found there.
        let recent: Vec<Line> = self.recent().iter().cloned().collect();
        let mut part = Part { lines: Vec::new(), next: from };
        let mut room = bytes_max;
        if let Some(folder) = &self.folder {
            let unusable = |error: io::Error| unusable(folder, &error);
            let files = files(folder).map_err(unusable)?;
            let begins = files.partition_point(|(first, _)| *first <= from).saturating_sub(1);
            for (_, path) in &files[begins..] {
                for line in fs::read_to_string(path).map_err(unusable)?.lines() {
                    // A line without a valid number is shown at its place.
                    if !part.take(audit::number(line).unwrap_or(part.next), line, &mut room) {
                        return Ok(part);
                    }
                }
            }
        }
        for line in recent {
            if !part.take(line.line, &line.text(), &mut room) {
                break;
            }
        }
        Ok(part)
    }

    /// All lines that this coordinator has, up to and including line `last`.
    pub fn read_through(&self, last: u64) -> Result<Vec<String>, Fault> {
        let mut lines = self.read(1, usize::MAX)?.lines;
        let end = lines.iter().rposition(|line| audit::number(line).is_some_and(|number| number <= last));
        lines.truncate(end.map_or(0, |at| at + 1));
        Ok(lines)
    }

    /// Stores lines from a peer or a backup in new files. No existing file is replaced.
    pub fn import(&self, lines: &[String]) -> Result<(), Fault> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let _writing = self.writing.lock().expect("nothing panics while it writes");
        let create = |(first, text): (u64, String)| {
            fs::create_dir_all(folder)?;
            let path = file_path(folder, first);
            if path.try_exists()? {
                return Err(io::Error::other(format!("{} exists, but lacks line {first}", path.display())));
            }
            write_file(&path, &text)
        };
        split_into_files(lines).into_iter().try_for_each(create).map_err(|error| unusable(folder, &error))
    }

    /// The state was replaced by a snapshot, so lines may be missing.
    pub fn request_backfill(&self) {
        self.may_have_gaps.notify_one();
    }
}

/// The first line number and the text of each file. A gap begins a new file, so that it can be filled later.
fn split_into_files(lines: &[String]) -> Vec<(u64, String)> {
    let (mut files, mut next): (Vec<(u64, String)>, u64) = (Vec::new(), 1);
    for line in lines {
        let number = audit::number(line).unwrap_or(next);
        match files.last_mut() {
            Some((_, text)) if number == next && text.len() < FILE_BYTES_MAX => text.extend([line.as_str(), "\n"]),
            _ => files.push((number, format!("{line}\n"))),
        }
        next = number + 1;
    }
    files
}

fn file_path(folder: &Path, first: u64) -> PathBuf {
    folder.join(format!("{first:012}.jsonl"))
}

impl Part {
    /// Adds a line unless the part is full. Returns whether it was added.
    fn take(&mut self, number: u64, line: &str, room: &mut usize) -> bool {
        if number < self.next {
            return true;
        }
        if line.len() > *room && !self.lines.is_empty() {
            return false;
        }
        *room = room.saturating_sub(line.len());
        self.lines.push(line.to_owned());
        self.next = number + 1;
        true
    }
}

/// Adds those of the lines to the newest file that it does not have.
fn write(folder: &Path, lines: &[Line]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let newest = files(folder)?.pop().map(|(_, path)| path);
    let mut text = newest.as_ref().map_or_else(|| Ok(String::new()), fs::read_to_string)?;
    let head = |line: &str| Some(Head { lines: audit::number(line)?, digest: Digest::of_bytes(line.as_bytes()) });
    let last = text.lines().rev().find_map(head);
    let stored = last.as_ref().map_or(0, |last| last.lines);
    let new = lines.iter().position(|line| line.line > stored).map_or(&[][..], |at| &lines[at..]);
    let Some(first) = new.first() else { return Ok(()) };
    let follows = last.as_ref().is_some_and(|last| first.line == stored + 1 && first.before == last.digest);
    if last.is_some() && !follows {
        tell_of_a_gap(folder, stored, first.line);
    }
    let path = match newest {
        Some(newest) if follows && text.len() < FILE_BYTES_MAX => newest,
        _ => {
            text.clear();
            file_path(folder, first.line)
        }
    };
    for line in new {
        text.push_str(&line.text());
        text.push('\n');
    }
    write_file(&path, &text)
}

fn write_file(path: &Path, text: &str) -> io::Result<()> {
    let options = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
    atomic_file::write(path, text.as_bytes(), &options).map_err(|AtomicFileError { source, .. }| source)
}

fn tell_of_a_gap(folder: &Path, stored: u64, next: u64) {
    let folder = folder.display();
    if next > stored + 1 {
        let missing = format!("{} to {}", stored + 1, next - 1);
        tracing::warn!(%folder, "lines {missing} of the audit trail are not here: this coordinator was away, and the others have them");
    } else {
        tracing::error!(
            "BTN-0223 line {stored} of the audit trail in {folder} is another one than the coordinators' log says: somebody has changed it. \
             Keep the file, and compare it with \"baton audit export\" of another coordinator."
        );
    }
}

/// The files with the number of their first line, the oldest first.
fn files(folder: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        // A power cut may have left an incomplete file beside them.
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(".jsonl"));
        if let Some(first) = name.and_then(|first| first.parse().ok()) {
            files.push((first, path));
        }
    }
    files.sort();
    Ok(files)
}

fn unusable(folder: &Path, error: &io::Error) -> Fault {
    Fault::new(
        "BTN-0222",
        format!("the audit trail in {} cannot be read or written: {error}.", folder.display()),
        "See that the folder belongs to the coordinator's user, and that the disk has room.",
    )
}

#[cfg(test)]
mod tests {
    use baton_model::audit::{Broken, Check};

    use super::*;

    /// Lines in the engine's form. The length of `why` sets their size.
    pub(super) fn lines(why: &str, count: u64) -> Vec<Line> {
        let mut before = Digest::of_bytes(b"");
        let line = |number| {
            let line = Line {
                line: number,
                at: "2026-11-21T02:59:46.120Z".to_owned(),
                who: "ana".to_owned(),
                why: why.to_owned(),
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

    pub(super) fn add(trail: &Trail, lines: &[Line]) {
        lines.iter().for_each(|line| trail.add(line.clone()));
    }

    /// Reads everything in parts of so many bytes. Returns the last line's number, or the first fault.
    pub(super) fn check(trail: &Trail, bytes_max: usize) -> Result<u64, Broken> {
        let (mut check, mut from) = (Check::default(), 1);
        loop {
            let part = trail.read(from, bytes_max).expect("it is readable");
            part.lines.iter().try_for_each(|line| check.read(line.as_bytes()))?;
            if part.lines.is_empty() {
                return check.end().map(|(_, head)| head.lines);
            }
            from = part.next;
        }
    }

    #[test]
    fn after_a_power_cut_the_log_brings_back_what_no_file_has() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = || Trail::in_folder(Some(folder.path().join("audit")));
        let lines = lines("no power", 9);
        // The power is cut before the snapshot is on disk, or after it. Either way the log is
        // applied again from the snapshot that exists.
        for (snapshot, applied) in [(0, 3), (0, 5), (5, 8), (5, 9)] {
            let trail = open();
            add(&trail, &lines[snapshot..applied]);
            assert_eq!(check(&trail, 1_000), Ok(applied as u64));
            trail.keep();
            assert_eq!((check(&trail, 1_000), trail.recent().len()), (Ok(applied as u64), 0));
        }
        // The rest of a file that was being written does not count.
        fs::write(folder.path().join("audit/.000000000001.jsonl.7-0.new"), "{\"line\":").expect("written");
        assert_eq!(check(&open(), 1_000), Ok(9));
    }

    #[test]
    fn a_long_trail_has_several_files_and_is_read_from_anywhere() {
        let folder = tempfile::tempdir().expect("a folder");
        let trail = Trail::in_folder(Some(folder.path().to_owned()));
        let lines = lines(&"x".repeat(FILE_BYTES_MAX / 3), 12);
        for lines in lines.chunks(2) {
            add(&trail, lines);
            trail.keep();
        }
        let files = files(folder.path()).expect("they are listed");
        assert_eq!(files.iter().map(|(first, _)| *first).collect::<Vec<_>>(), [1, 5, 9]);
        assert_eq!(check(&trail, 1), Ok(12));
        let part = trail.read(6, FILE_BYTES_MAX).expect("it is readable");
        assert_eq!((audit::number(&part.lines[0]), part.lines.len(), part.next), (Some(6), 2, 8));
        assert_eq!(trail.read(13, 1).expect("it is readable").lines, [""; 0]);
    }

    #[test]
    fn what_a_snapshot_has_left_out_is_a_gap_and_a_changed_file_is_not_written_anew() {
        let folder = tempfile::tempdir().expect("a folder");
        let trail = Trail::in_folder(Some(folder.path().to_owned()));
        let lines = lines("no power", 9);
        add(&trail, &lines[..3]);
        trail.keep();
        add(&trail, &lines[5..7]);
        trail.keep();
        assert_eq!(check(&trail, 1_000), Err(Broken::Missing { first: 4, last: 5 }));
        let (_, newest) = files(folder.path()).expect("they are listed").pop().expect("a file");
        let changed = fs::read_to_string(&newest).expect("it is read").replace("ana", "eva");
        fs::write(&newest, &changed).expect("written");
        add(&trail, &lines[7..]);
        trail.keep();
        assert_eq!(fs::read_to_string(&newest).expect("it is read"), changed);
        let part = trail.read(6, 10_000).expect("it is readable");
        let mut check = Check::default();
        let found = part.lines.iter().find_map(|line| check.read(line.as_bytes()).err());
        assert_eq!((part.lines.len(), found), (4, Some(Broken::Changed { line: 7 })));
    }

    #[test]
    fn backup_copy_ends_at_given_line_and_is_importable() {
        let (original, folder) = (Trail::default(), tempfile::tempdir().expect("a folder"));
        add(&original, &lines(&"x".repeat(FILE_BYTES_MAX / 3), 6));
        let restored = Trail::in_folder(Some(folder.path().join("audit")));
        restored.import(&original.read_through(5).expect("it is readable")).expect("imported");
        assert_eq!(check(&restored, 1), Ok(5));
        assert_eq!(files(&folder.path().join("audit")).expect("they are listed").len(), 2);
        let again = restored.import(&original.read_through(1).expect("it is readable"));
        assert_eq!((again.expect_err("the file exists").code.as_str(), check(&restored, 1)), ("BTN-0222", Ok(5)));
    }

    #[test]
    fn a_folder_that_cannot_be_written_loses_no_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let taken = folder.path().join("audit");
        fs::write(&taken, "a file").expect("written");
        let trail = Trail::in_folder(Some(taken.clone()));
        add(&trail, &lines("no power", 3));
        trail.keep();
        assert_eq!(trail.recent().len(), 3);
        assert_eq!(trail.read(1, 1).expect_err("it is no folder").code, "BTN-0222");
        fs::remove_file(&taken).expect("removed");
        trail.keep();
        // The order matters: the lines stay locked from `recent` to the end of the statement.
        assert_eq!((check(&trail, 1_000), trail.recent().len()), (Ok(3), 0));
    }
}
