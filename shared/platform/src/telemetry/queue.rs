//! A bounded queue of log lines, written by a dedicated thread.
//!
//! A full pipe, a stalled journald or a hung disk must not block the process. When the queue is full, lines are dropped
//! and a warning with their count is logged in their place.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Write},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use super::{LogFormat, LogTarget, open};

/// The queue's capacity: several minutes of verbose logging.
const BYTES_MAX: usize = 4 << 20;
/// How long the process waits at exit for the queue to drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The process-wide log queue.
pub(super) static QUEUE: LogQueue = LogQueue {
    state: Mutex::new(LogQueueState {
        lines: VecDeque::new(),
        bytes: 0,
        lost: 0,
        needs_reopen: false,
        format: LogFormat::Plain,
    }),
    changed: Condvar::new(),
};

/// A non-blocking log writer that drops lines when full.
pub(super) struct LogQueue {
    state: Mutex<LogQueueState>,
    changed: Condvar,
}

struct LogQueueState {
    lines: VecDeque<QueuedLogLine>,
    /// The size of all lines, including the one that is being written.
    bytes: usize,
    /// The number of lines dropped since the last one was queued.
    lost: u64,
    /// The log file may have been rotated and must be reopened.
    needs_reopen: bool,
    format: LogFormat,
}

struct QueuedLogLine {
    text: Vec<u8>,
    /// The number of log lines that count as lost if this entry cannot be written. It is 1 for an ordinary line. For a
    /// "lines were dropped" warning, it is the number of lines that the warning reports.
    line_count: u64,
}

impl LogQueueState {
    fn push(&mut self, text: Vec<u8>, line_count: u64) {
        self.bytes += text.len();
        self.lines.push_back(QueuedLogLine { text, line_count });
    }
}

impl LogQueue {
    /// Starts the thread that writes queued lines to `file`. `target` is used to reopen the file. Call this only once.
    /// Lines logged before the call wait in the queue.
    pub(super) fn start(&'static self, file: File, target: LogTarget, format: LogFormat) -> io::Result<()> {
        self.state.lock().format = format;
        thread::Builder::new().name("log".to_owned()).spawn(move || self.write_all_to(file, &target))?;
        atexit(finish);
        Ok(())
    }

    /// Requests that the log file be reopened before the next line is written.
    pub(super) fn reopen(&self) {
        self.state.lock().needs_reopen = true;
        self.changed.notify_all();
    }

    fn write_all_to(&self, mut file: File, target: &LogTarget) {
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| state.lines.is_empty() && !state.needs_reopen);
            if std::mem::take(&mut state.needs_reopen) {
                drop(state);
                match open(target) {
                    Ok((new, _)) => file = new,
                    Err(error) => tracing::error!(%error, "cannot reopen the log file; continuing with the old one"),
                }
                continue;
            }
            let Some(line) = state.lines.pop_front() else { continue };
            drop(state);
            // A failed write also counts as a lost line.
            let written = file.write_all(&line.text);
            let mut state = self.state.lock();
            state.bytes -= line.text.len();
            if written.is_err() {
                state.lost += line.line_count;
            }
            drop(state);
            self.changed.notify_all();
        }
    }

    /// Waits until the queue is drained or the timeout expires.
    fn finish(&self) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.bytes > 0, FLUSH_TIMEOUT);
    }
}

/// Queues one log event per `write` call. Writing never blocks or fails.
impl Write for &LogQueue {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.bytes + text.len() > BYTES_MAX {
            state.lost += 1;
            return Ok(text.len());
        }
        if state.lost > 0 {
            let lost = std::mem::take(&mut state.lost);
            let gap = dropped_lines_warning(state.format, lost);
            state.push(gap.into_bytes(), lost);
        }
        state.push(text.to_vec(), 1);
        drop(state);
        self.changed.notify_all();
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats the dropped-lines warning, which bypasses the log filter.
fn dropped_lines_warning(format: LogFormat, lost: u64) -> String {
    let (at, target) = (jiff::Timestamp::now(), "baton_platform::telemetry");
    let message = "log lines were dropped because they could not be written in time";
    match format {
        LogFormat::Plain => format!("{at:.6}  WARN {target}: {lost} {message}\n"),
        LogFormat::Json => format!(
            "{{\"timestamp\":\"{at:.6}\",\"level\":\"WARN\",\"message\":\"{lost} {message}\",\"lost\":{lost},\"target\":\"{target}\"}}\n"
        ),
    }
}

/// Flushes the log queue when the process exits, because the last lines often explain why it stopped.
extern "C" fn finish() {
    QUEUE.finish();
}

unsafe extern "C" {
    /// The C library's `atexit`. It registers a function to be called when the process exits, no matter which code
    /// calls `exit`.
    safe fn atexit(call: extern "C" fn()) -> std::ffi::c_int;
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    fn queue() -> &'static LogQueue {
        let state =
            LogQueueState { lines: VecDeque::new(), bytes: 0, lost: 0, needs_reopen: false, format: LogFormat::Plain };
        Box::leak(Box::new(LogQueue { state: Mutex::new(state), changed: Condvar::new() }))
    }

    #[test]
    fn full_log_queue_drops_lines_and_reports_count() {
        let (reader, writer) = io::pipe().unwrap();
        let mut queue = queue();
        let writer = crate::os::file_of(writer);
        queue.start(writer, LogTarget::Stderr, LogFormat::Plain).unwrap();
        let event = |number: usize| format!("{number:0>1022}\n");
        // Write more log lines than the pipe and the queue can hold together, so that some are dropped.
        let count = 2 * BYTES_MAX / event(0).len();
        for number in 0..count {
            queue.write_all(event(number).as_bytes()).unwrap();
        }
        let (mut expected, mut gaps) = (0, 0);
        for (read, line) in BufReader::new(reader).lines().map(Result::unwrap).enumerate() {
            match line.split_once(" log lines were dropped") {
                Some((before, _)) => {
                    expected += before.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
                    gaps += 1;
                }
                None => {
                    assert_eq!(line.parse::<usize>().unwrap(), expected);
                    expected += 1;
                }
            }
            // After 1000 lines have been read, the queue has space again. Write one more line, which also emits the
            // warning about dropped lines.
            if read == 1000 {
                queue.write_all(event(count).as_bytes()).unwrap();
            }
            if expected > count {
                break;
            }
        }
        assert!(gaps > 0, "no lines were dropped");
    }
}
