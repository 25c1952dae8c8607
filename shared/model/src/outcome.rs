//! Task outcomes, observations, output and errors.

use btn::ErrorCodeClass;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::time::Moment;

/// The result of an action's dry run (`observe`), which compares the host's current state with the desired state and
/// changes nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "observed")]
pub enum DryRunObservation {
    /// The host is already in the desired state.
    InPlace { note: String },
    /// A description of what the action would change: a diff, a statement or a state.
    Differs { change: String },
    /// The state cannot be observed, for the given reason.
    CannotTell { why: String },
}

/// The result of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskOutcome {
    Unchanged,
    Changed,
    Failed,
    Refused,
    /// It is unknown whether the action took effect.
    Unknown,
}

impl TaskOutcome {
    /// Whether the host is in the desired state.
    pub fn is_success(self) -> bool {
        matches!(self, TaskOutcome::Unchanged | TaskOutcome::Changed)
    }
    pub fn as_str(self) -> &'static str {
        match self {
            TaskOutcome::Unchanged => "unchanged",
            TaskOutcome::Changed => "changed",
            TaskOutcome::Failed => "failed",
            TaskOutcome::Refused => "refused",
            TaskOutcome::Unknown => "unknown",
        }
    }
}

/// Maximum size of a task's output in the Raft log. Longer output keeps its first [`OUTPUT_HEAD_BYTES`] bytes and its
/// end.
pub const OUTPUT_BYTES_MAX: usize = 16 * 1024;
pub const OUTPUT_HEAD_BYTES: usize = 6 * 1024;
/// Maximum structured data per task stored in the Raft log.
pub const DATA_BYTES_MAX: usize = 16 * 1024;

/// The beginning and end of a task's output, limited to [`OUTPUT_BYTES_MAX`]. The full output is in a file on the host,
/// which has its own size limit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TaskOutput {
    pub head: String,
    /// Number of bytes omitted between head and tail.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub omitted_bytes: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
}

impl TaskOutput {
    /// Truncates `text` to [`OUTPUT_BYTES_MAX`] by keeping its beginning and end. Cuts only at character boundaries.
    pub fn bounded(text: &str) -> Self {
        if text.len() <= OUTPUT_BYTES_MAX {
            return Self { head: text.to_owned(), omitted_bytes: 0, tail: String::new() };
        }
        let head_end = text.floor_char_boundary(OUTPUT_HEAD_BYTES);
        let tail_start = text.ceil_char_boundary(text.len() - (OUTPUT_BYTES_MAX - OUTPUT_HEAD_BYTES));
        Self {
            head: text[..head_end].to_owned(),
            omitted_bytes: (tail_start - head_end) as u64,
            tail: text[tail_start..].to_owned(),
        }
    }
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.tail.is_empty()
    }
    /// Truncates the output to its last `bytes` bytes, because the end is usually the most informative part.
    pub fn keep_last(&mut self, bytes: usize) {
        let last = if self.tail.is_empty() { &self.head } else { &self.tail };
        let tail = last[last.ceil_char_boundary(last.len().saturating_sub(bytes))..].to_owned();
        self.omitted_bytes += (self.head.len() + self.tail.len() - tail.len()) as u64;
        self.head.clear();
        self.tail = tail;
    }
}

/// An operator-facing error: a code, a message with the observed value, and a remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{code} {}{}", with_final_period(message), if remedy.is_empty() { String::new() } else { format!(" {remedy}") })]
pub struct Fault {
    /// `BTN-NNNN`, documented in shared/errors/catalogue.
    pub code: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

/// Appends a period unless the message already ends with punctuation.
fn with_final_period(message: &str) -> String {
    let ends = message.ends_with(['.', '?', '!', ':', '\n']);
    if ends { message.to_owned() } else { format!("{message}.") }
}

impl Fault {
    pub fn new(code: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code: code.to_owned(), message: message.into(), remedy: remedy.into() }
    }

    /// Whether the request failed because the host's agent was not connected to the coordinator leader.
    pub fn is_unreachable(&self) -> bool {
        self.code == btn::HOST_UNREACHABLE
    }
    /// Whether the host was unreachable or timed out. Such an error does not show whether the request itself is valid.
    pub fn is_no_response(&self) -> bool {
        self.is_unreachable() || self.code == btn::HOST_TIMED_OUT
    }
    /// Whether the agent rejected the request because it was overloaded.
    pub fn is_busy(&self) -> bool {
        self.code == btn::AGENT_BUSY
    }
    /// Whether the error is that a program is missing or not executable.
    pub fn is_unstartable_program(&self) -> bool {
        self.code == btn::PROGRAM_NOT_STARTED
    }
    /// Whether the error is that the database server is too old for the action.
    pub fn is_unsupported(&self) -> bool {
        self.code == btn::SERVER_TOO_OLD
    }
    /// Whether the host refused the action without executing anything, because its policy forbids the action or a
    /// required secret is missing.
    pub fn is_refusal(&self) -> bool {
        ErrorCodeClass::RejectedByHost.contains(&self.code)
    }
    /// Whether the host refused the action for a reason that no earlier runbook step could fix. A missing path does not
    /// count, because an earlier step could create it.
    pub fn is_permanent_refusal(&self) -> bool {
        ErrorCodeClass::PermanentlyRejectedByHost.contains(&self.code)
    }
}

/// An agent's report on a finished task. It is committed to the Raft log unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskReport {
    pub outcome: TaskOutcome,
    /// A one-line summary of what was found and done.
    pub summary: String,
    /// Set unless the outcome is a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    #[serde(default, skip_serializing_if = "TaskOutput::is_empty")]
    pub output: TaskOutput,
    /// The task's structured result, at most [`DATA_BYTES_MAX`] as JSON. Later steps can read it if the step sets
    /// `register`.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub data: Value,
    /// Files on the host that can be fetched on demand (lost rows, full output).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<TaskAttachment>,
    /// The start time, by the host's clock.
    pub started: Moment,
    pub ended: Moment,
}

/// The name of the file that holds a task's full output on its host.
pub const OUTPUT_FILE: &str = "output.txt";

/// A file on the host that belongs to a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskAttachment {
    /// A file name without a directory, e.g. `output.txt` or `lost-rows-fdb.csv`.
    pub name: String,
    pub bytes: u64,
    pub sha256: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_task_output_is_truncated_to_head_and_tail() {
        let text: String = (0..5000).map(|n| format!("line {n} é\n")).collect();
        let output = TaskOutput::bounded(&text);
        assert!(output.head.starts_with("line 0 "));
        assert!(output.tail.ends_with("line 4999 é\n"));
        assert!(output.head.len() + output.tail.len() <= OUTPUT_BYTES_MAX);
        assert_eq!(output.head.len() as u64 + output.omitted_bytes + output.tail.len() as u64, text.len() as u64);
        let mut last = output.clone();
        last.keep_last(12);
        assert_eq!((last.head.as_str(), last.tail.as_str()), ("", "ine 4999 é\n"));
        assert_eq!(last.omitted_bytes + last.tail.len() as u64, text.len() as u64);
        let once = last.clone();
        last.keep_last(12);
        assert_eq!(last, once);
    }

    /// BTN-0844 means that the host's policy does not allow this PostgreSQL server. It counts as a refusal, even though
    /// it is outside the BTN-04xx range of the other refusal codes.
    #[test]
    fn faults_are_classified_as_refusals_by_error_code() {
        for (code, refusal, permanent) in [
            ("BTN-0403", true, true),
            ("BTN-0420", true, true),
            ("BTN-0844", true, true),
            ("BTN-0408", true, false),
            ("BTN-0430", false, false),
            ("BTN-0713", false, false),
            ("403", false, false),
        ] {
            let fault = Fault::new(code, "no", "");
            assert_eq!((fault.is_refusal(), fault.is_permanent_refusal()), (refusal, permanent), "{code}");
        }
    }
}
