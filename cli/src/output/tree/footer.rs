//! The footer of the run tree: the outcome, or what the run is waiting for and the available commands.

use baton_model::time::Moment;
use baton_status::view::{RunView, RunWaitText, StepDisplayState, UNKNOWN_OUTCOME_ADVICE};

use crate::output::{
    explanation,
    line::{StyledLine, paragraph},
    style::{OutputStyle, TextColor},
    time,
    tree::phase_paint,
};

pub(in crate::output) fn lines(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    if view.transferred {
        lines.push(role_moved(view));
    }
    if view.summary.over {
        lines.extend(outcome_lines(view, now, style));
    } else {
        let mut waits = if view.summary.is_halted() { halt_lines(view, style) } else { Vec::new() };
        if view.summary.gate.is_some() {
            waits.extend(paragraph(&view.summary.why, 0, TextColor::Warn, style));
        }
        waits.extend(view.describe_waits(now, &style.zone).iter().flat_map(|wait| wait_lines(wait, now, style)));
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
    let paint = phase_paint(summary.phase.as_str(), summary.over, summary.waiting);
    paragraph(&format!("{} {} after {lasted}{reason}", summary.id, summary.phase), 0, paint, style)
}

fn halt_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    let reason = if view.summary.why.is_empty() { "waiting for an operator" } else { &view.summary.why };
    let mut lines = paragraph(&format!("{}: {reason}", view.summary.phase), 0, TextColor::Warn, style);
    if view.steps.iter().any(|step| step.state == StepDisplayState::Unknown) {
        lines.extend(paragraph(UNKNOWN_OUTCOME_ADVICE, 0, TextColor::Plain, style));
    }
    let tasks = view.steps.iter().flat_map(|step| &step.tasks);
    let failed = tasks.filter(|task| task.state.is_unsuccessful());
    // Search from the end, because the run may have continued after an earlier failure.
    if let Some(hint) = failed.rev().find_map(|task| explanation::format_hint(&task.fault.as_ref()?.code)) {
        lines.extend(paragraph(&hint, 0, TextColor::Dim, style));
    }
    lines
}

fn wait_lines(wait: &RunWaitText, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let countdown =
        wait.countdown.map(|(before, at, after)| format!("{before}{}{after}", time::format_duration(at.since(now))));
    let message = format!("{}{}", wait.text, countdown.unwrap_or_default());
    match wait.is_detail {
        true => StyledLine::new(2).with(TextColor::Plain, message).wrap(4, style),
        false => paragraph(&message, 0, TextColor::Warn, style),
    }
}

/// Renders the commands that the run currently accepts, with their effects.
fn command_lines(view: &RunView, style: &OutputStyle) -> Vec<StyledLine> {
    let line = |command: &str, description: &str| {
        let command = command.replace('…', style.ellipsis());
        StyledLine::new(2)
            .with(TextColor::Bold, command)
            .with(TextColor::Dim, format!("  {description}"))
            .wrap(6, style)
    };
    view.words.iter().flat_map(|offered| line(&offered.command, &offered.says)).collect()
}
