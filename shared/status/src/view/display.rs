//! Status text for runs and tasks in the CLI and the web console. Unknown states and stale reports are labeled as such.

use std::collections::BTreeMap;

use baton_model::time::{Moment, TimeSpan, display};
use serde_json::Value;

use super::{
    ChangeHistoryEntry, RunPhaseView, RunSummary, StatusGlyph, StepDisplayState, StepView, TaskDisplayState, TaskView,
    condition,
};
use crate::history::{self, HistoryLineKind};

/// Progress reports older than this are shown with their age.
const PROGRESS_STALE_AFTER: TimeSpan = TimeSpan::from_secs(15);

pub const UNKNOWN_OUTCOME_ADVICE: &str =
    "The outcome of the step is unknown. Check the host; a retry checks the current state before it acts.";

/// Formats a value as it would be typed: strings have no quotes.
pub fn format_unquoted(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Lists the inputs and overrides of a plan or run, each with a label.
pub fn describe_options(
    inputs: &BTreeMap<String, Value>,
    overrides: &BTreeMap<String, String>,
) -> Vec<(&'static str, String)> {
    let inputs = inputs.iter().map(|(name, value)| ("input", format!("{name} = {}", format_unquoted(value))));
    inputs.chain(overrides.iter().map(|(guard, reason)| ("override", format!("{guard}, reason: {reason}")))).collect()
}

/// Returns a stored note of a step or task, with a false condition in words.
fn format_note(note: &str) -> String {
    match history::classify(note) {
        HistoryLineKind::FalseCondition { expression } => condition::describe_false(expression),
        _ => note.to_owned(),
    }
}

impl RunSummary {
    pub fn is_halted(&self) -> bool {
        matches!(self.phase, RunPhaseView::Halted | RunPhaseView::AbortHalted)
    }

    pub fn has_succeeded(&self) -> bool {
        self.phase == RunPhaseView::Succeeded
    }

    /// Such as `pom-17 is halted` or `pom-17 was aborted`.
    pub fn describe_state(&self) -> String {
        let verb = if self.has_succeeded() {
            "has"
        } else if self.over {
            "was"
        } else {
            "is"
        };
        format!("{} {verb} {}", self.id, self.state())
    }
}

impl TaskDisplayState {
    pub fn glyph(self) -> StatusGlyph {
        match self {
            Self::Pending => StatusGlyph::Pending,
            Self::Dispatched | Self::Running | Self::Fencing => StatusGlyph::Running,
            Self::Unchanged | Self::Changed => StatusGlyph::Done,
            Self::Failed | Self::Refused => StatusGlyph::Failed,
            Self::Unknown => StatusGlyph::Unknown,
            Self::Skipped => StatusGlyph::Skipped,
        }
    }

    /// Whether the task failed, was refused, or has an unknown outcome.
    pub fn is_unsuccessful(self) -> bool {
        matches!(self, Self::Failed | Self::Refused | Self::Unknown)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            TaskDisplayState::Pending => "pending",
            TaskDisplayState::Dispatched => "ordered",
            TaskDisplayState::Running => "running",
            TaskDisplayState::Fencing => "withdrawn",
            TaskDisplayState::Unchanged => "unchanged",
            TaskDisplayState::Changed => "changed",
            TaskDisplayState::Failed => "failed",
            TaskDisplayState::Refused => "refused",
            TaskDisplayState::Unknown => "unknown",
            TaskDisplayState::Skipped => "skipped",
        }
    }
}

impl TaskView {
    /// Formats the task's final state and summary.
    pub fn format_outcome(&self) -> String {
        let state = self.state.as_str();
        // Omit the summary if the error message, which is shown next to it, already contains it.
        let summary = self.summary.trim_end_matches('.');
        let is_redundant = self.fault.as_ref().is_some_and(|fault| fault.message.contains(summary));
        if self.summary.is_empty() || is_redundant {
            state.to_owned()
        } else {
            format!("{state}: {}", format_note(&self.summary))
        }
    }
}

impl StepView {
    pub fn glyph(&self) -> StatusGlyph {
        match self.state {
            StepDisplayState::Pending if self.waits_for.is_empty() => StatusGlyph::Pending,
            StepDisplayState::Pending | StepDisplayState::Waiting => StatusGlyph::Waiting,
            StepDisplayState::Running => StatusGlyph::Running,
            StepDisplayState::Done => StatusGlyph::Done,
            StepDisplayState::Skipped => StatusGlyph::Skipped,
            StepDisplayState::Failed => StatusGlyph::Failed,
            StepDisplayState::Unknown => StatusGlyph::Unknown,
        }
    }

    pub fn format_note(&self) -> String {
        format_note(&self.note)
    }

    /// Formats the status shown next to a task's host.
    pub fn format_task_status(&self, task: &TaskView, now: Moment) -> String {
        let awaited = self.waits.iter().find(|wait| wait.host.as_ref() == Some(&task.host));
        let blocker_or = |otherwise: &str| awaited.map_or_else(|| otherwise.to_owned(), |wait| wait.what.clone());
        let text = match task.state {
            TaskDisplayState::Pending if task.summary.is_empty() => "not dispatched yet".to_owned(),
            TaskDisplayState::Pending => task.summary.clone(),
            TaskDisplayState::Dispatched => {
                format!("{}: {}", task.action, blocker_or("dispatched, not yet accepted by the agent"))
            }
            TaskDisplayState::Fencing => format!("withdrawn; {}", blocker_or("waiting for the host to acknowledge")),
            TaskDisplayState::Running => match &task.progress {
                None => format!("{}: running", task.action),
                Some(progress) => {
                    let percent = progress.percent.map_or_else(String::new, |percent| format!("{percent:>3} %  "));
                    let age = now.since(progress.at);
                    let is_old = age > PROGRESS_STALE_AFTER;
                    let old = if is_old {
                        format!("  (reported {} ago)", display::format_duration(age))
                    } else {
                        String::new()
                    };
                    format!("{percent}{}{old}", progress.note)
                }
            },
            TaskDisplayState::Unknown if task.summary.is_empty() => {
                "unknown: the task may or may not have taken effect".to_owned()
            }
            TaskDisplayState::Unchanged
            | TaskDisplayState::Changed
            | TaskDisplayState::Failed
            | TaskDisplayState::Refused
            | TaskDisplayState::Unknown
            | TaskDisplayState::Skipped => task.format_outcome(),
        };
        if task.attempt > 1 { format!("{text}  (attempt {})", task.attempt) } else { text }
    }
}

impl ChangeHistoryEntry {
    /// Whether this history entry records that the run finished or halted. The author of such an entry is misleading.
    /// It is merely the last agent that reported a result, which did not cause the outcome.
    pub fn is_run_outcome(&self) -> bool {
        matches!(history::classify(&self.what), HistoryLineKind::Halted | HistoryLineKind::Finished)
    }
}
