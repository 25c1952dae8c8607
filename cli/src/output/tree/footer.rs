//! The footer of the run tree: the outcome, or what the run is waiting for and the available commands.

use baton_encoding::join_truncated;
use baton_model::{
    time::{Moment, TimeSpan},
    view::{RunView, StepDisplayState, StepView, StepWaitConditionView, TaskDisplayState},
};

use crate::output::{
    explanation,
    line::StyledLine,
    style::{OutputStyle, TextColor},
    text, time,
    tree::phase_paint,
};

/// How long a run must wait before the footer reports the wait. Normal waits, such as for a change of primary or an
/// agent reconnect, are shorter. Their message would disappear before it could be read.
const MIN_SHOWN_WAIT: TimeSpan = TimeSpan::from_secs(3);
/// Maximum number of host names shown in a message. Any further hosts appear only as a count.
const HOSTS_MAX: usize = 4;

pub(in crate::output) fn lines(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    if view.transferred {
        lines.push(role_moved(view));
    }
    if view.summary.over {
        lines.extend(outcome_lines(view, now, style));
    } else {
        let mut waits = prompt_lines(view, style);
        if view.summary.phase.contains("halted") {
            waits.extend(halt_lines(view, style));
        }
        if view.summary.gate.is_some() {
            waits.extend(wrapped(&view.summary.why, TextColor::Warn, style));
        } else if let Some(step) = &view.summary.pause_before {
            waits.extend(wrapped(&format!("the run will pause before step {step}"), TextColor::Warn, style));
        }
        waits.extend(window_wait_lines(view, style));
        waits.extend(transfer_wait_lines(view, now, style));
        waits.extend(disconnected_agent_lines(view, now, style));
        // Suggest commands only if the run is blocked.
        if !waits.is_empty() {
            waits.extend(command_lines(view, style));
        }
        lines.extend(waits);
    }
    if !lines.is_empty() {
        lines.insert(0, StyledLine::new(0));
    }
    lines
}

fn role_moved(view: &RunView) -> StyledLine {
    let new = view.new.as_ref().map_or("the target", |new| new.as_str());
    // Each change of primary increments the epoch.
    let message =
        format!("this run made {new} primary (epoch {}; epoch {} had {})", view.epoch.0 + 1, view.epoch, view.old);
    StyledLine::new(0).with(TextColor::Good, message)
}

fn outcome_lines(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let summary = &view.summary;
    let lasted = time::format_duration(summary.ended.unwrap_or(now).since(summary.started.when));
    let reason = if summary.why.is_empty() { String::new() } else { format!(": {}", summary.why) };
    let paint = phase_paint(&summary.phase, summary.over, summary.waiting);
    wrapped(&format!("{} {} after {lasted}{reason}", summary.id, summary.phase), paint, style)
}

/// Renders the prompts of steps that are waiting for an operator.
fn prompt_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    let waiting = view.steps.iter().filter(|step| step.state == StepDisplayState::Waiting);
    let question = |step: &StepView| {
        let question = step.question.as_deref().unwrap_or(&step.name);
        wrapped(&format!("step {} is waiting for an operator: {question}", step.id), TextColor::Warn, style)
    };
    waiting.flat_map(question).collect()
}

fn halt_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    let reason = if view.summary.why.is_empty() { "waiting for an operator" } else { &view.summary.why };
    let mut lines = wrapped(&format!("{}: {reason}", view.summary.phase), TextColor::Warn, style);
    if view.steps.iter().any(|step| step.state == StepDisplayState::Unknown) {
        let message =
            "The outcome of the step is unknown. Check the host; a retry checks the current state before it acts.";
        lines.extend(wrapped(message, TextColor::Plain, style));
    }
    let tasks = view.steps.iter().flat_map(|step| &step.tasks);
    let failed = tasks.filter(|task| {
        matches!(task.state, TaskDisplayState::Failed | TaskDisplayState::Refused | TaskDisplayState::Unknown)
    });
    // Search from the end, because the run may have continued after an earlier failure.
    if let Some(hint) = failed.rev().find_map(|task| explanation::format_hint(&task.fault.as_ref()?.code)) {
        lines.extend(wrapped(&hint, TextColor::Dim, style));
    }
    lines
}

/// Renders steps that are waiting for a maintenance window. No action is needed, but an operator may override the
/// window, which is audited.
fn window_wait_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    let waiting = view.steps.iter().filter(|step| !step.waits_for.is_empty());
    waiting
        .flat_map(|step| wrapped(&format!("step {} waits for {}", step.id, step.waits_for), TextColor::Warn, style))
        .collect()
}

/// Renders the message for a step that cannot move the primary role until the old primary has stopped. For each host
/// that the step waits for, it shows the reason and the remaining time.
fn transfer_wait_lines(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let long = |step: &&StepView| step.began.is_none_or(|began| now.since(began) >= MIN_SHOWN_WAIT);
    let Some(step) = view.steps.iter().filter(|step| !step.holders.is_empty()).find(long) else { return Vec::new() };
    let halts = |at: Moment| format!("; the run halts in {}", time::format_duration(at.since(now)));
    let halts = step.gives_up.map_or_else(String::new, halts);
    let message = format!("step {} waits until the old primary is confirmed stopped{halts}", step.id);
    let mut lines = wrapped(&message, TextColor::Warn, style);
    for holder in &step.holders {
        let left = |until: Moment| format!(": {} more", time::format_duration(until.since(now)));
        let left = holder.until.map_or_else(String::new, left);
        lines.extend(
            StyledLine::new(2).with(TextColor::Plain, format!("{}: {}{left}", holder.host, holder.why)).wrap(4, style),
        );
    }
    lines
}

/// Renders steps that are blocked because agents are not connected.
fn disconnected_agent_lines(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let is_disconnected = |wait: &&StepWaitConditionView| {
        wait.host.is_some() && wait.since.is_none_or(|since| now.since(since) >= MIN_SHOWN_WAIT)
    };
    let steps = view.steps.iter().filter(|step| step.holders.is_empty());
    let messages = steps.filter_map(|step| {
        let disconnected: Vec<&StepWaitConditionView> = step.waits.iter().filter(is_disconnected).collect();
        let cause = &disconnected.first()?.what;
        let hosts = disconnected.iter().filter_map(|wait| Some(wait.host.as_ref()?.as_str()));
        let named = join_truncated(hosts, HOSTS_MAX);
        let since = disconnected.iter().filter_map(|wait| wait.since).min();
        let since = since.map_or_else(String::new, |since| format!(" since {}", time::format_time(since, &style.zone)));
        let until = disconnected.iter().filter_map(|wait| wait.until).min();
        let until = until.map_or_else(String::new, |until| {
            format!("; the outcome becomes unknown in {}", time::format_duration(until.since(now)))
        });
        let message =
            format!("step {} waits for {named}: {cause}{since}. Check that baton-agent is running{until}", step.id);
        Some(wrapped(&message, TextColor::Warn, style))
    });
    messages.flatten().collect()
}

/// Renders the commands that the run currently accepts, with their effects.
fn command_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    // Older coordinators do not report the available commands.
    if view.words.is_empty() {
        let message = "See \"baton --help\" for the run commands: resume, retry, skip, abort, confirm, override.";
        return wrapped(message, TextColor::Dim, style);
    }
    let line = |command: &str, description: &str| {
        let command = command.replace('…', style.ellipsis());
        StyledLine::new(2)
            .with(TextColor::Bold, command)
            .with(TextColor::Dim, format!("  {description}"))
            .wrap(6, style)
    };
    view.words.iter().flat_map(|offered| line(&offered.command, &offered.says)).collect()
}

fn wrapped(message: &str, paint: TextColor, style: &OutputStyle) -> Vec<StyledLine> {
    text::wrap(&text::printable(message), style.width)
        .into_iter()
        .map(|line| StyledLine::new(0).with(paint, line))
        .collect()
}
