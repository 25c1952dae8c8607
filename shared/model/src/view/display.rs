//! Status text for runs and tasks in the CLI and the web console. Unknown states and stale reports are labeled as such.

use super::{ChangeHistoryEntry, StepView, TaskDisplayState, TaskView};
use crate::{
    history::{self, HistoryLineKind},
    time::{Moment, TimeSpan, display},
};

/// Progress reports older than this are shown with their age.
const PROGRESS_STALE_AFTER: TimeSpan = TimeSpan::from_secs(15);

impl TaskDisplayState {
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
        if self.summary.is_empty() || is_redundant { state.to_owned() } else { format!("{state}: {}", self.summary) }
    }
}

impl StepView {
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
