//! How a task ended, and what an observation said.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::time::Moment;

/// What `observe` answers. It has no side effects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "observed")]
pub enum Observation {
    /// The desired state is already true here.
    InPlace { note: String },
    /// What acting would change, for a person: a diff, a statement, a state.
    Differs { change: String },
    /// The state cannot be seen from outside; says why.
    CannotTell { why: String },
}

/// How a task ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Unchanged,
    Changed,
    Failed,
    Refused,
    /// Nobody can tell whether the effect happened.
    Unknown,
}

impl Outcome {
    /// The desired state holds.
    pub fn is_success(self) -> bool {
        matches!(self, Outcome::Unchanged | Outcome::Changed)
    }
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Unchanged => "unchanged",
            Outcome::Changed => "changed",
            Outcome::Failed => "failed",
            Outcome::Refused => "refused",
            Outcome::Unknown => "unknown",
        }
    }
}

/// At most this much of a task's output goes into the log: [`OUTPUT_HEAD_BYTES`] of its beginning and the rest from its end.
pub const OUTPUT_BYTES_MAX: usize = 16 * 1024;
pub const OUTPUT_HEAD_BYTES: usize = 6 * 1024;
/// At most this much structured data per task goes into the log.
pub const DATA_BYTES_MAX: usize = 16 * 1024;

/// Output bounded to [`OUTPUT_BYTES_MAX`], head and tail kept. All of it (bounded too) stays in a file on the host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Output {
    pub head: String,
    /// Bytes left out between head and tail.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub omitted_bytes: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
}

fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl Output {
    /// Keeps head and tail of `text` within the bound, cutting at character boundaries.
    pub fn bounded(text: &str) -> Self {
        if text.len() <= OUTPUT_BYTES_MAX {
            return Self { head: text.to_owned(), omitted_bytes: 0, tail: String::new() };
        }
        let head_end = floor_boundary(text, OUTPUT_HEAD_BYTES);
        let tail_start = ceil_boundary(text, text.len() - (OUTPUT_BYTES_MAX - OUTPUT_HEAD_BYTES));
        Self {
            head: text[..head_end].to_owned(),
            omitted_bytes: (tail_start - head_end) as u64,
            tail: text[tail_start..].to_owned(),
        }
    }
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.tail.is_empty()
    }
    /// Keeps the last `bytes` alone: the end tells most.
    pub fn keep_last(&mut self, bytes: usize) {
        let last = if self.tail.is_empty() { &self.head } else { &self.tail };
        let tail = last[ceil_boundary(last, last.len().saturating_sub(bytes))..].to_owned();
        self.omitted_bytes += (self.head.len() + self.tail.len() - tail.len()) as u64;
        self.head.clear();
        self.tail = tail;
    }
}

fn floor_boundary(text: &str, mut at: usize) -> usize {
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    at
}

fn ceil_boundary(text: &str, mut at: usize) -> usize {
    while !text.is_char_boundary(at) {
        at += 1;
    }
    at
}

/// An error as an operator meets it: a code, the fact with the value seen, and the next thing to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{code} {}{}", ended(message), if remedy.is_empty() { String::new() } else { format!(" {remedy}") })]
pub struct Fault {
    /// `BTN-NNNN`, documented under docs/errors.
    pub code: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

/// The message with a full stop, if it does not end otherwise.
fn ended(message: &str) -> String {
    let ends = message.ends_with(['.', '?', '!', ':', '\n']);
    if ends { message.to_owned() } else { format!("{message}.") }
}

impl Fault {
    pub fn new(code: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code: code.to_owned(), message: message.into(), remedy: remedy.into() }
    }

    /// The host had no session with the leading coordinator.
    pub fn is_out_of_reach(&self) -> bool {
        self.code == "BTN-0140"
    }
    /// The host gave no answer, so the fault says nothing about what was asked.
    pub fn is_silence(&self) -> bool {
        self.is_out_of_reach() || self.code == "BTN-0141"
    }
    /// The agent had too many requests to answer this one.
    pub fn is_busy(&self) -> bool {
        self.code == "BTN-0438"
    }
    /// A program is missing, or may not be executed.
    pub fn is_unstartable_program(&self) -> bool {
        self.code == "BTN-0441"
    }
    /// The database server is too old for the action.
    pub fn is_unsupported(&self) -> bool {
        self.code == "BTN-0479"
    }
    /// The host's policy does not allow the action, or a secret of it is missing there. Nothing was tried.
    pub fn is_refusal(&self) -> bool {
        matches!(self.number(), Some(400..=429 | 844))
    }
    /// A refusal that no earlier step of a run can change. Such a step can make a path that is missing.
    pub fn is_lasting_refusal(&self) -> bool {
        matches!(self.number(), Some(401..=407 | 410 | 420..=429 | 844))
    }

    fn number(&self) -> Option<u16> {
        self.code.strip_prefix("BTN-")?.parse().ok()
    }
}

/// An agent's report on a task that has ended. Committed to the log as it is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    pub outcome: Outcome,
    /// One line for a person: what was found and what was done.
    pub summary: String,
    /// Set unless the outcome is a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    #[serde(default, skip_serializing_if = "Output::is_empty")]
    pub output: Output,
    /// What `register` gives to later steps; at most [`DATA_BYTES_MAX`] as JSON.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub data: Value,
    /// Files on the host that can be fetched on demand (lost rows, full output).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    /// The host's clock.
    pub started: Moment,
    pub ended: Moment,
}

/// A file on the host that belongs to a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attachment {
    /// `output.txt`, `lost-rows-fdb.csv`: a plain name.
    pub name: String,
    pub bytes: u64,
    pub sha256: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_keeps_head_and_tail_within_the_bound() {
        let text: String = (0..5000).map(|n| format!("line {n} é\n")).collect();
        let output = Output::bounded(&text);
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

    /// The policy's refusal of a PostgreSQL server has a number of its own range.
    #[test]
    fn what_a_host_refuses_is_told_from_what_failed_there() {
        for (code, refusal, lasting) in [
            ("BTN-0403", true, true),
            ("BTN-0420", true, true),
            ("BTN-0844", true, true),
            ("BTN-0408", true, false),
            ("BTN-0430", false, false),
            ("BTN-0713", false, false),
            ("403", false, false),
        ] {
            let fault = Fault::new(code, "no", "");
            assert_eq!((fault.is_refusal(), fault.is_lasting_refusal()), (refusal, lasting), "{code}");
        }
    }
}
