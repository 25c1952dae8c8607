//! Reads from a server's log why it did not start. A service manager reports only that it failed.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use crate::postmaster::{LocalPgServer, LocalPgServerStatus};

const READ_BYTES_MAX: u64 = 64 * 1024;
/// Enough for an error with its hint, and the lines that the server and `pg_ctl` add after it.
const QUOTED_LINES: usize = 6;
/// A longer line is left out, because a secret that is cut would not be redacted.
const QUOTED_LINE_CHARS_MAX: usize = 300;
/// Starts the message for a client that connects too early.
const REFUSED_CLIENT: &str = "the database system is ";

/// The standard error of each server when it last ran, by data directory.
static STANDARD_ERROR: Mutex<BTreeMap<PathBuf, PathBuf>> = Mutex::new(BTreeMap::new());

/// Notes where a running server logs, because only its service's definition says so.
pub fn remember_location(server: &LocalPgServer, status: &LocalPgServerStatus) {
    let link = status.postmaster().and_then(|postmaster| fs::read_link(format!("/proc/{}/fd/2", postmaster.pid)).ok());
    if let Some(path) = link.filter(|path| path.is_absolute()) {
        STANDARD_ERROR.lock().insert(server.data.clone(), path);
    }
}

/// The length of each file that the server may log to.
pub struct LogPositions(BTreeMap<PathBuf, u64>);

impl LogPositions {
    pub fn read(server: &LocalPgServer) -> Self {
        let remembered = STANDARD_ERROR.lock().get(&server.data).cloned();
        let debian = format!("/var/log/postgresql/postgresql-{}.log", server.name.replace('/', "-"));
        // The logging collector writes this file.
        let collected = fs::read_to_string(server.data.join("current_logfiles")).unwrap_or_default();
        let collected = collected.lines().find_map(|line| Some(server.data.join(line.strip_prefix("stderr ")?)));

        let paths = [remembered, Some(debian.into()), collected].into_iter().flatten();
        let length = |path: PathBuf| Some((path.clone(), fs::metadata(path).ok().filter(|file| file.is_file())?.len()));
        Self(paths.filter_map(length).collect())
    }

    /// Quotes why a start has failed, from what the server has logged since.
    pub fn find_cause(&self, server: &LocalPgServer) -> Option<String> {
        let read_added = |path: &PathBuf| read_from(path, self.0.get(path).copied().unwrap_or(0));
        let added: Vec<String> = Self::read(server).0.keys().filter_map(read_added).collect();
        quote_cause(&added)
    }
}

fn read_from(path: &Path, offset: u64) -> Option<String> {
    let (mut file, mut bytes) = (File::open(path).ok()?, Vec::new());
    file.seek(SeekFrom::Start(offset)).ok()?;
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the first fatal error, or else the last lines of each log, because PostgreSQL translates the severity too.
fn quote_cause(logs: &[String]) -> Option<String> {
    if let Some(error) = logs.iter().find_map(|log| first_fatal_error(log)) {
        return Some(error.to_owned());
    }

    let quoted: Vec<&str> = logs.iter().flat_map(|log| last_lines(log)).collect();
    (!quoted.is_empty()).then(|| quoted.join(" | "))
}

fn last_lines(log: &str) -> Vec<&str> {
    let is_quotable =
        |line: &&str| (1..=QUOTED_LINE_CHARS_MAX).contains(&line.chars().count()) && !line.contains(REFUSED_CLIENT);
    let lines: Vec<&str> = log.lines().filter(is_quotable).collect();
    lines[lines.len().saturating_sub(QUOTED_LINES)..].to_vec()
}

fn first_fatal_error(log: &str) -> Option<&str> {
    let errors = log.lines().filter_map(|line| Some(&line[line.find("FATAL:").or_else(|| line.find("PANIC:"))?..]));
    errors.into_iter().find(|error| !error.contains(REFUSED_CLIENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_clients_are_not_the_cause_of_a_failed_start() {
        let log = "1 LOG:  starting\n2 FATAL:  the database system is starting up\n3 FATAL:  no memory\n";
        assert_eq!(first_fatal_error(log), Some("FATAL:  no memory"));
    }

    #[test]
    fn translated_log_is_quoted_by_its_last_lines() {
        let log = "1\n2\n3\n4\n5\n6 SCHWERWIEGEND:  kein Speicher\n7\n".to_owned();
        let expected = "2 | 3 | 4 | 5 | 6 SCHWERWIEGEND:  kein Speicher | 7";
        assert_eq!(quote_cause(&[String::new(), log]).as_deref(), Some(expected));
        assert_eq!(quote_cause(&[String::new()]), None);
    }
}
