//! Collects a task's output. The report sent to the coordinator includes only the start and the end of the output. A
//! larger part is stored in a file on the host (see [`file`]). Output is truncated and redacted as it arrives, so
//! memory use stays bounded however much a program prints.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{Arc, LazyLock},
};

use baton_model::outcome::{OUTPUT_BYTES_MAX, OUTPUT_HEAD_BYTES, TaskAttachment, TaskOutput};
use parking_lot::Mutex;
use regex::Regex;

use crate::secrets::{SecretRedactor, redaction::RedactingStream};

mod file;

use file::TaskOutputFile;

const TAIL_BYTES: usize = OUTPUT_BYTES_MAX - OUTPUT_HEAD_BYTES;
/// Maximum length of an output line quoted in an error.
const LINE_CHARACTERS_MAX: usize = 300;

/// Collects the output of a task. It is cheap to share within the task.
pub struct TaskOutputSink {
    inner: Mutex<TaskOutputBuffer>,
}

struct TaskOutputBuffer {
    stream: RedactingStream,
    head: Vec<u8>,
    tail: VecDeque<u8>,
    omitted: u64,
    file: Option<TaskOutputFile>,
}

impl TaskOutputSink {
    /// Creates the output sink. If `directory` is given, the output is also written to a file in it.
    pub fn open(directory: Option<&Path>, redactor: Arc<SecretRedactor>) -> io::Result<Self> {
        let file = directory.map(TaskOutputFile::open).transpose()?;
        let stream = RedactingStream::new(redactor);
        let inner = TaskOutputBuffer { stream, head: Vec::new(), tail: VecDeque::new(), omitted: 0, file };
        Ok(Self { inner: Mutex::new(inner) })
    }

    pub fn line(&self, line: impl AsRef<str>) {
        let mut text = line.as_ref().to_owned();
        text.push('\n');
        self.bytes(text.as_bytes());
    }
    /// Appends bytes as they come from a program.
    pub fn bytes(&self, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        let clean = inner.stream.push(bytes);
        inner.store(&clean);
    }

    /// Returns the number of output bytes so far, for use as the offset in [`TaskOutputSink::last_line`].
    pub fn length(&self) -> u64 {
        self.inner.lock().length()
    }
    /// Returns the last non-empty line after offset `since`, formatted for an error message.
    pub fn last_line(&self, since: u64) -> Option<String> {
        let inner = self.inner.lock();
        let mut recent: Vec<u8> = if inner.omitted == 0 { inner.head.clone() } else { Vec::new() };
        recent.extend(&inner.tail);
        let before = since.saturating_sub(inner.length() - recent.len() as u64).min(recent.len() as u64);
        recent.drain(..before as usize);
        recent.extend(inner.stream.pending_redacted());
        last_line(&String::from_utf8_lossy(&recent))
    }

    /// Returns the head and tail for the report, and the file as an attachment if it contains more than the report.
    pub fn finish(&self) -> (TaskOutput, Option<TaskAttachment>) {
        let mut inner = self.inner.lock();
        let rest = inner.stream.finish();
        inner.store(&rest);
        let head = String::from_utf8_lossy(&inner.head).into_owned();
        let tail: Vec<u8> = inner.tail.iter().copied().collect();
        let output = if inner.omitted == 0 {
            let mut whole = inner.head.clone();
            whole.extend(&tail);
            TaskOutput::bounded(&String::from_utf8_lossy(&whole))
        } else {
            TaskOutput { head, omitted_bytes: inner.omitted, tail: String::from_utf8_lossy(&tail).into_owned() }
        };
        let is_more = inner.omitted > 0;
        let file = inner.file.as_mut().filter(|file| is_more || file.continued);
        (output, file.and_then(TaskOutputFile::finish))
    }
}

impl TaskOutputBuffer {
    fn store(&mut self, bytes: &[u8]) {
        let head_space = OUTPUT_HEAD_BYTES.saturating_sub(self.head.len()).min(bytes.len());
        self.head.extend_from_slice(&bytes[..head_space]);
        let rest = &bytes[head_space..];
        let end = &rest[rest.len().saturating_sub(TAIL_BYTES)..];
        self.tail.extend(end);
        let excess = self.tail.len().saturating_sub(TAIL_BYTES);
        self.tail.drain(..excess);
        self.omitted += (rest.len() - end.len() + excess) as u64;
        if let Some(file) = &mut self.file {
            file.write(bytes);
        }
    }

    fn length(&self) -> u64 {
        self.head.len() as u64 + self.omitted + self.tail.len() as u64
    }
}

/// Returns the last line with alphanumeric text, without colours and truncated for an error message. Falls back to the
/// last non-empty line. Secrets must already be redacted.
pub fn last_line(text: &str) -> Option<String> {
    static ESCAPES: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\x1b\[[0-9;?]*[A-Za-z]").expect("the pattern is fixed and a test uses it"));
    // Also split at carriage returns, so that each update of a progress display counts as a separate line.
    let lines = text.rsplit(['\n', '\r']).map(|line| {
        let plain = ESCAPES.replace_all(line, "");
        plain.chars().map(|character| if character.is_control() { ' ' } else { character }).collect::<String>()
    });
    let mut lines = lines.map(|line| line.trim().to_owned()).filter(|line| !line.is_empty());
    let last = lines.next()?;
    // Prefer a line that contains letters or digits. A lone caret or closing bracket would not explain the error.
    let has_text = |line: &String| line.contains(char::is_alphanumeric);
    let line = if has_text(&last) { last } else { lines.find(has_text).unwrap_or(last) };
    match line.char_indices().nth(LINE_CHARACTERS_MAX) {
        None => Some(line),
        Some((end, _)) => Some(format!("{}…", &line[..end])),
    }
}

#[cfg(test)]
mod tests;
