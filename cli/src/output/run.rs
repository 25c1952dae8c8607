//! Renders a run in full for `show` (inputs, tasks with errors, output and files, and history), and the list of runs.

use baton_model::ids::RunId;
use baton_status::view::{ChangeHistoryEntry, RunSummary, RunView, TaskView, describe_options, describe_stdin};

use super::{
    data_loss,
    line::{StyledLine, draw_all, lay_out, paragraph, verbatim},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time, tree,
};

/// Renders the output of `baton show`.
pub fn show(view: &RunView, style: &OutputStyle) -> String {
    let mut lines = tree::heading(view, view.now, style);
    let facts = format!("epoch {} at the start{}plan {}", view.epoch, style.dot(), view.digest.short());
    lines.push(StyledLine::new(0).with(TextColor::Dim, facts));
    let field = |name: &str, value: String| {
        StyledLine::new(0).with(TextColor::Dim, format!("{name:<8}  ")).with(TextColor::Plain, value).wrap(10, style)
    };
    lines.extend(
        describe_options(&view.inputs, &view.overrides).into_iter().flat_map(|(name, value)| field(name, value)),
    );
    lines.push(StyledLine::new(0));
    let id_width = view.steps.iter().map(|step| text::width(&step.id.0)).max().unwrap_or(1);
    let indent = id_width + 4;
    let mut section = tree::StepTreeSection::First;
    for step in &view.steps {
        lines.extend(section.heading(step));
        lines.extend(tree::step_line(step, view.now, id_width, &step.format_note(), style).wrap(indent, style));
        if let Some(question) = step.question.as_ref().filter(|question| **question != step.name) {
            lines.extend(paragraph(question, indent, TextColor::Dim, style));
        }
        lines.extend(lay_out(&describe_stdin(&step.stdin, ""), indent, style));
        let host_width = step.tasks.iter().map(|task| text::width(task.host.as_str())).max().unwrap_or(0);
        for task in &step.tasks {
            lines.extend(tree::task_line(step, task, view.now, indent, host_width, style).wrap(indent + 2, style));
            lines.extend(tree::fault_lines(task, indent + 2, style));
            lines.extend(task_artifacts(task, indent + 2, style));
        }
    }
    lines.extend(tree::footer::lines(view, view.now, style));
    let mut output = draw_all(&lines, style);
    if let Some(acceptance) = &view.accepted_loss {
        let when = time::format_datetime(view.summary.started.when, &style.zone);
        let message = format!("{} on {when}, with this estimate:", view.summary.describe_acceptance(acceptance));
        output.push('\n');
        output.push_str(&draw_all(&paragraph(&message, 0, TextColor::Bad, style), style));
        output.push_str(&data_loss::render(&acceptance.bill, style));
    }
    if !view.history.is_empty() {
        output.push('\n');
        output.push_str(&history_table(&view.history, Some(&view.summary.id), style));
    }
    output
}

/// Renders a task's output, data and files.
fn task_artifacts(task: &TaskView, indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    let mut quote = |message: &str| {
        let quoted = message.trim_end_matches(['\r', '\n']).lines();
        lines.extend(quoted.flat_map(|line| verbatim(line, indent, TextColor::Plain, style)));
    };
    if !task.output.head.is_empty() {
        quote(&task.output.head);
    }
    if task.output.omitted_bytes > 0 {
        quote(&format!("[{} bytes omitted; \"baton output\" fetches the full output]", task.output.omitted_bytes));
    }
    if !task.output.tail.is_empty() {
        quote(&task.output.tail);
    }
    if !task.data.is_null() {
        lines.extend(paragraph(&format!("data {}", task.data), indent, TextColor::Dim, style));
    }
    for file in &task.attachments {
        let message = format!("file {} ({} bytes)", file.name, file.bytes);
        lines.push(StyledLine::new(indent).with(TextColor::Dim, message));
    }
    lines
}

/// Renders a history table. `run` is the run that the history belongs to, or `None` for a group's history.
pub(super) fn history_table(lines: &[ChangeHistoryEntry], run: Option<&RunId>, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["TIME", "ACTOR", "EVENT"]);
    for line in lines {
        let ChangeHistoryEntry { author, what } = line;
        let reason = if author.why.is_empty() { String::new() } else { format!(" ({})", author.why) };
        let run = run.filter(|_| line.is_run_outcome());
        table.row([
            (TextColor::Dim, time::format_datetime(author.when, &style.zone)),
            (TextColor::Plain, run.map_or_else(|| author.who.to_string(), ToString::to_string)),
            (TextColor::Plain, format!("{what}{reason}")),
        ]);
    }
    table.draw(style)
}

/// Renders the output of `baton runs`.
pub fn list(runs: &[RunSummary], style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["RUN", "RUNBOOK", "STARTED", "BY", "TOOK", "STATE", "DETAILS"]);
    for run in runs {
        let took = run.ended.map_or_else(String::new, |ended| time::format_duration(ended.since(run.started.when)));
        let waits = if run.waiting && run.is_running() { ", waiting for an operator" } else { "" };
        table.row([
            (TextColor::Bold, run.id.to_string()),
            (TextColor::Plain, run.runbook.to_string()),
            (TextColor::Plain, time::format_datetime(run.started.when, &style.zone)),
            (TextColor::Plain, run.started.who.to_string()),
            (TextColor::Dim, took),
            (tree::phase_paint(run.phase.as_str(), run.over, run.waiting), format!("{}{waits}", run.state())),
            (TextColor::Plain, run.why.clone()),
        ]);
    }
    table.draw(style)
}
