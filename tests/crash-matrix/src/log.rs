//! Tails coordinator and agent logs, which is the only way for a test to act at the moment of an event.
//!
//! Reading resumes at the previous offset, so no line is missed. An incomplete line is left for the next read.

use std::{
    fmt,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

/// A task id as it appears in logs: `RUN/STEP@HOST#ATTEMPT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoggedTaskId {
    pub run: String,
    pub step: String,
    pub host: String,
    pub attempt: u32,
}

impl fmt::Display for LoggedTaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}#{}", self.run, self.step, self.host, self.attempt)
    }
}

impl LoggedTaskId {
    /// Parses the task id at the start of the text, up to the first whitespace.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.split_whitespace().next()?;
        let (run, rest) = text.split_once('/')?;
        let (step, rest) = rest.split_once('@')?;
        let (host, attempt) = rest.split_once('#')?;
        let (run, step, host) = (run.to_owned(), step.to_owned(), host.to_owned());
        Some(Self { run, step, host, attempt: attempt.parse().ok()? })
    }
}

/// Reads new lines from a growing log file.
#[derive(Debug)]
pub struct LogTail {
    path: PathBuf,
    file: File,
    offset: u64,
}

impl LogTail {
    /// Opens a log file and skips the lines that it already contains.
    pub fn of(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| format!("open the log {}", path.display()))?;
        let mut tail = Self { path: path.to_owned(), file, offset: 0 };
        tail.lines()?;
        Ok(tail)
    }

    /// The lines that were completed since the last call.
    pub fn lines(&mut self) -> Result<Vec<String>> {
        let read = (|| {
            if self.file.metadata()?.len() <= self.offset {
                return Ok(String::new());
            }
            self.file.seek(SeekFrom::Start(self.offset))?;
            let mut bytes = Vec::new();
            self.file.read_to_end(&mut bytes)?;
            // Take complete lines only, which also avoids splitting a character.
            let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            self.offset += whole as u64;
            bytes.truncate(whole);
            std::io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
        })();
        let text = read.with_context(|| format!("read the log {}", self.path.display()))?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn task_id_parsing_ignores_trailing_log_fields() {
        let task =
            LoggedTaskId::parse("persistent-chat-2/8[10.0.0.1]@atl-sql-1.litwareinc.com#2 fence=1.3.44").unwrap();
        assert_eq!((task.run.as_str(), task.step.as_str()), ("persistent-chat-2", "8[10.0.0.1]"));
        assert_eq!((task.host.as_str(), task.attempt), ("atl-sql-1.litwareinc.com", 2));
        assert_eq!(LoggedTaskId::parse("pom-1/4/undo@pom1#1").unwrap().step, "4/undo");
        for torn in ["", "pom-1", "pom-1/3", "pom-1/3@pom1", "pom-1/3@pom1#"] {
            assert_eq!(LoggedTaskId::parse(torn), None, "{torn}");
        }
    }

    #[test]
    fn log_tail_returns_each_complete_line_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        std::fs::write(&path, "of before\n").unwrap();
        let mut tail = LogTail::of(&path).unwrap();
        let mut log = File::options().append(true).open(&path).unwrap();
        assert_eq!(tail.lines().unwrap(), [""; 0]);
        log.write_all("one\ntwo \u{e4}".as_bytes()).unwrap();
        assert_eq!(tail.lines().unwrap(), ["one"]);
        log.write_all(b" and more\n").unwrap();
        assert_eq!(tail.lines().unwrap(), ["two \u{e4} and more"]);
        assert_eq!(tail.lines().unwrap(), [""; 0]);
    }
}
