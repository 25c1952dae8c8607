//! Renders the changes between two views of a run as log lines. `baton watch` prints them when stdout is not a
//! terminal.
//!
//! The module performs no I/O, so that the log of a whole failover can be tested.

use baton_model::time::Moment;
use baton_status::view::{HostAwaitingFencingView, RunView, StepDisplayState, StepView, TaskDisplayState, TaskView};

use super::{style::OutputStyle, text, time, tree};

/// Returns one log line for each change in the run from `before` to `after`. If `before` is `None`, the whole state of
/// the run is reported.
pub fn between(before: Option<&RunView>, after: &RunView, style: &OutputStyle) -> Vec<String> {
    let at = time::format_time(after.now, &style.zone);
    let mut lines = Vec::new();
    let mut log = |message: String| lines.push(format!("{at}  {}", text::one_line(&message)));
    let id = &after.summary.id;
    if before.is_none() {
        let direction =
            after.new.as_ref().map_or_else(String::new, |new| format!(", {} {} {new}", after.old, style.arrow()));
        log(format!("{id}: {} of {}{direction}", after.summary.runbook, after.summary.group));
    }
    for step in &after.steps {
        let old = before.and_then(|view| view.steps.iter().find(|old| old.id == step.id));
        for task in &step.tasks {
            if let Some(message) = describe_task_change(old, step, task, after) {
                log(format!("{id} {} {}: {message}", step.id, task.host));
            }
        }
        if old.map_or(StepDisplayState::Pending, |old| old.state) != step.state {
            log(format!("{id} {} {}", step.id, describe_step(step)));
        }
        // Compare lease holders by host and reason only. The remaining lease time changes constantly, and would make
        // every holder look new.
        let known = |holder: &HostAwaitingFencingView| {
            let mut holders = old.into_iter().flat_map(|old| &old.holders);
            holders.any(|old| (&old.host, &old.why) == (&holder.host, &holder.why))
        };
        for holder in step.holders.iter().filter(|holder| !known(holder)) {
            let left = |until: Moment| format!(" ({} more)", time::format_duration(until.since(after.now)));
            let left = holder.until.map_or_else(String::new, left);
            log(format!("{id} {} waits for {}: {}{left}", step.id, holder.host, holder.why));
        }
    }
    if after.transferred && !before.is_some_and(|view| view.transferred) {
        let new = after.new.as_ref().map_or("the target", |new| new.as_str());
        log(format!("{id}: {new} is primary now"));
    }
    // If the run is waiting for an operator to answer a prompt, the step already logs that prompt. Do not repeat it in
    // the log line for the run's status.
    let is_prompting = after.summary.waiting && after.summary.is_running();
    let changed = |view: &RunView| {
        view.summary.phase != after.summary.phase || (view.summary.why != after.summary.why && !is_prompting)
    };
    if before.is_none_or(changed) {
        let omit_reason = after.summary.why.is_empty() || is_prompting;
        let reason = if omit_reason { String::new() } else { format!(": {}", after.summary.why) };
        log(format!("{}{reason}", after.summary.describe_state()));
    }
    lines
}

/// Describes a task's change, if any. `before` is the step in the previous view.
fn describe_task_change(before: Option<&StepView>, step: &StepView, task: &TaskView, view: &RunView) -> Option<String> {
    let old = before.and_then(|step| step.tasks.iter().find(|old| old.host == task.host));
    // Detect an agent that disconnected after the task was dispatched.
    let awaited = |step: &StepView| step.waits.iter().any(|wait| wait.host.as_ref() == Some(&task.host));
    let has_disconnected = awaited(step) && !before.is_some_and(awaited);
    let previous = (old.map_or(TaskDisplayState::Pending, |old| old.state), old.map_or(0, |old| old.attempt));
    let note = |task: &TaskView| task.progress.as_ref().map(|progress| progress.note.clone());
    let has_new_progress =
        task.state == TaskDisplayState::Running && note(task).is_some() && old.and_then(note) != note(task);
    // Do not log a task that is merely queued. A pending task with a summary is waiting for a retry, and is logged.
    let is_queued = task.state == TaskDisplayState::Pending && task.summary.is_empty();
    if previous == (task.state, task.attempt) && !has_new_progress && !has_disconnected || is_queued {
        return None;
    }
    let fault = tree::task_error(task).map_or_else(String::new, |fault| format!(" {fault}"));
    Some(format!("{}{fault}", step.format_task_status(task, view.now)))
}

fn describe_step(step: &StepView) -> String {
    let name = &step.name;
    let note = if step.note.is_empty() { String::new() } else { format!(" ({})", step.format_note()) };
    match step.state {
        StepDisplayState::Pending => format!("{name}: pending again"),
        StepDisplayState::Running => format!("{name}: running"),
        StepDisplayState::Waiting => {
            format!("{name}: waiting for an operator: {}", step.question.as_deref().unwrap_or(name))
        }
        StepDisplayState::Done => format!("{name}: done{note}"),
        StepDisplayState::Skipped => format!("{name}: skipped{note}"),
        StepDisplayState::Failed => format!("{name}: failed{note}"),
        StepDisplayState::Unknown => format!("{name}: outcome unknown{note}"),
    }
}
