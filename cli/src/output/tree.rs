//! Renders a run as a tree of steps and tasks. `watch` redraws it continuously and leaves the last frame on the screen.
//!
//! To fit the screen, a successful step collapses to one line, while a running, waiting or failed step is expanded.
//! Unknown states and stale reports are marked as such.

use baton_model::{plan::RunbookKind, time::Moment};
use baton_status::view::{RunView, StepDisplayState, StepView, TaskDisplayState, TaskView};

use super::{
    line::{StyledLine, draw_all, paragraph},
    style::{OutputStyle, StatusGlyph, TextColor},
    text, time,
};

pub(super) mod footer;

/// Maximum number of tasks shown for a running step. Any further tasks appear only as a count.
const TASKS_MAX: usize = 12;

/// The input for rendering one frame of the run tree.
#[derive(Debug, Clone, Copy)]
pub struct RunTreeRenderInput<'a> {
    pub view: &'a RunView,
    /// The coordinator's current time, as estimated by the CLI.
    pub now: Moment,
    /// The screen height that the frame must fit, or `None` for no limit.
    pub height: Option<usize>,
    /// A message about the watch itself, such as a lost connection.
    pub notice: Option<&'a str>,
}

/// Renders the frame as newline-terminated lines.
pub fn render(frame: &RunTreeRenderInput<'_>, style: &OutputStyle) -> String {
    let view = frame.view;
    let mut head = heading(view, frame.now, style);
    head.push(StyledLine::new(0));
    let mut tail = footer::lines(view, frame.now, style);
    if let Some(notice) = frame.notice {
        tail.push(StyledLine::new(0).with(TextColor::Warn, notice));
    }
    let id_width = view.steps.iter().map(|step| text::width(&step.id.0)).max().unwrap_or(1);
    let mut section = StepTreeSection::First;
    let blocks: Vec<RenderedStepLines> = view
        .steps
        .iter()
        .map(|step| {
            let mut lines = section.heading(step);
            lines.extend(step_lines(step, frame, id_width, style));
            RenderedStepLines { lines, state: step.state }
        })
        .collect();
    // Reserve one line below the frame for the cursor.
    let available = frame.height.map(|height| height.saturating_sub(head.len() + tail.len() + 1));
    head.extend(fit(blocks, available, style));
    head.extend(tail);
    draw_all(&head, style)
}

/// Renders the heading, such as `pom-17  switchover of pom, db1 → db2   running 1:23`, and the requester.
pub(super) fn heading(view: &RunView, now: Moment, style: &OutputStyle) -> Vec<StyledLine> {
    let summary = &view.summary;
    let direction = match &view.new {
        Some(new) if summary.kind == RunbookKind::Maintenance => format!("{}on {new}", style.dot()),
        Some(new) => format!("{}{} {} {new}", style.dot(), view.old, style.arrow()),
        None => String::new(),
    };
    let lasted = summary.ended.unwrap_or(now).since(summary.started.when);
    let paint = phase_paint(summary.phase.as_str(), summary.over, summary.waiting);
    let title = StyledLine::new(0)
        .with(TextColor::Bold, summary.id.to_string())
        .with(TextColor::Plain, format!("  {} of {}{direction}", summary.runbook, summary.group))
        .right(paint, format!("{}  {:>7}", summary.state(), time::format_duration(lasted)));
    let reason = if view.reason.is_empty() { String::new() } else { format!(": {}", view.reason) };
    let site_move = summary.site_move.as_ref().map(|id| format!(", as part of {id}")).unwrap_or_default();
    let requested_by = format!(
        "requested by {} at {}{site_move}{reason}",
        summary.started.who,
        time::format_datetime(summary.started.when, &style.zone)
    );
    vec![title, StyledLine::new(0).with(TextColor::Dim, requested_by)]
}

pub(super) fn phase_paint(phase: &str, over: bool, waiting: bool) -> TextColor {
    match phase {
        "succeeded" => TextColor::Good,
        _ if over => TextColor::Bad,
        _ if waiting || phase.contains("halted") => TextColor::Warn,
        _ => TextColor::Active,
    }
}

struct RenderedStepLines {
    lines: Vec<StyledLine>,
    state: StepDisplayState,
}

/// A section of the run's step tree: prechecks, ordinary steps or undo steps. Each section gets a heading, unless the
/// run has only ordinary steps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StepTreeSection {
    First,
    Prechecks,
    Steps,
    Undo,
}

impl StepTreeSection {
    pub(super) fn heading(&mut self, step: &StepView) -> Vec<StyledLine> {
        let (section, title) = match (step.undo, step.precheck) {
            (true, _) => (StepTreeSection::Undo, "undo"),
            (false, true) => (StepTreeSection::Prechecks, "prechecks"),
            (false, false) => (StepTreeSection::Steps, "steps"),
        };
        let before = std::mem::replace(self, section);
        if before == section || (before == StepTreeSection::First && section == StepTreeSection::Steps) {
            return Vec::new();
        }
        vec![StyledLine::new(0).with(TextColor::Dim, title)]
    }
}

/// Renders a step's line: glyph, ID, name and duration.
pub(super) fn step_line(step: &StepView, now: Moment, id_width: usize, note: &str, style: &OutputStyle) -> StyledLine {
    // The spinner advances every 100 ms. A finished run has no spinner.
    let waits = !step.waits_for.is_empty();
    let (sign_paint, sign) = style.glyph(step.glyph(), now.0 / 100);
    let name_paint = match step.state {
        StepDisplayState::Pending if waits => TextColor::Bold,
        StepDisplayState::Pending | StepDisplayState::Skipped => TextColor::Dim,
        StepDisplayState::Running | StepDisplayState::Waiting => TextColor::Bold,
        StepDisplayState::Failed | StepDisplayState::Unknown => sign_paint,
        StepDisplayState::Done => TextColor::Plain,
    };
    let mut line = StyledLine::new(1)
        .with(sign_paint, sign.to_string())
        .with(TextColor::Dim, format!(" {:<id_width$}  ", step.id.0))
        .with(name_paint, &step.name);
    if !note.is_empty() {
        line = line.with(if waits { TextColor::Warn } else { TextColor::Dim }, format!("  {note}"));
    }
    match step.began {
        Some(began) => {
            let paint = if step.ended.is_some() { TextColor::Dim } else { TextColor::Plain };
            line.right(paint, time::format_duration(step.ended.unwrap_or(now).since(began)))
        }
        None => line,
    }
}

fn step_lines(
    step: &StepView,
    frame: &RunTreeRenderInput<'_>,
    id_width: usize,
    style: &OutputStyle,
) -> Vec<StyledLine> {
    let succeeded = |task: &TaskView| matches!(task.state, TaskDisplayState::Unchanged | TaskDisplayState::Changed);
    let is_expanded = match step.state {
        StepDisplayState::Pending | StepDisplayState::Skipped => false,
        StepDisplayState::Running
        | StepDisplayState::Waiting
        | StepDisplayState::Failed
        | StepDisplayState::Unknown => true,
        StepDisplayState::Done => !step.tasks.iter().all(succeeded),
    };
    let note = match (step.note.as_str(), is_expanded) {
        ("", false) => collapsed_summary(step),
        ("", true) => String::new(),
        _ => step.format_note(),
    };
    let mut lines = vec![step_line(step, frame.now, id_width, &note, style)];
    if is_expanded {
        lines.extend(task_lines(step, frame, id_width + 4, style));
    }
    lines
}

/// Summarizes the tasks of a collapsed step.
fn collapsed_summary(step: &StepView) -> String {
    match (step.tasks.as_slice(), step.state) {
        ([], _) => String::new(),
        (tasks, StepDisplayState::Pending) => match tasks {
            [task] => format!("on {}", task.host),
            tasks => format!("on {}", text::count(tasks.len(), "host")),
        },
        ([task], _) => format!("{}: {}", task.host, task.format_outcome()),
        (tasks, _) => format!("{}: {}", text::count(tasks.len(), "host"), count_by_state(tasks.iter())),
    }
}

/// Counts tasks by state, such as `3 changed, 1 failed`.
fn count_by_state<'a>(tasks: impl Iterator<Item = &'a TaskView> + Clone) -> String {
    const WORDS: [TaskDisplayState; 10] = [
        TaskDisplayState::Failed,
        TaskDisplayState::Refused,
        TaskDisplayState::Unknown,
        TaskDisplayState::Running,
        TaskDisplayState::Fencing,
        TaskDisplayState::Dispatched,
        TaskDisplayState::Changed,
        TaskDisplayState::Unchanged,
        TaskDisplayState::Skipped,
        TaskDisplayState::Pending,
    ];
    let parts: Vec<String> = WORDS
        .into_iter()
        .map(|state| (state, tasks.clone().filter(|task| task.state == state).count()))
        .filter(|(_, number)| *number > 0)
        .map(|(state, number)| format!("{number} {}", state.as_str()))
        .collect();
    parts.join(", ")
}

pub(super) fn task_line(
    step: &StepView,
    task: &TaskView,
    now: Moment,
    indent: usize,
    host_width: usize,
    style: &OutputStyle,
) -> StyledLine {
    let (paint, sign) = style.glyph(task.state.glyph(), now.0 / 100);
    let text_color = match task.state {
        state if state.is_unsuccessful() => paint,
        TaskDisplayState::Pending | TaskDisplayState::Skipped => TextColor::Dim,
        _ => TextColor::Plain,
    };
    let line = StyledLine::new(indent)
        .with(paint, sign.to_string())
        .with(TextColor::Plain, format!(" {:<host_width$}  ", task.host))
        .with(text_color, step.format_task_status(task, now));
    match task.took {
        Some(took) => line.right(TextColor::Dim, time::format_duration(took)),
        None => line,
    }
}

/// Returns a task's error. During or before a retry, this is the error of the previous attempt.
pub(super) fn task_error(task: &TaskView) -> Option<String> {
    let fault = task.fault.as_ref()?;
    let is_retry = match task.state {
        TaskDisplayState::Pending => true,
        TaskDisplayState::Dispatched | TaskDisplayState::Running => task.attempt > 1,
        _ => false,
    };
    Some(if is_retry { format!("previous attempt: {fault}") } else { fault.to_string() })
}

/// Renders a task's error, wrapped to the screen width.
pub(super) fn fault_lines(task: &TaskView, indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    task_error(task).map_or_else(Vec::new, |fault| paragraph(&fault, indent, TextColor::Bad, style))
}

fn task_lines(step: &StepView, frame: &RunTreeRenderInput<'_>, indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    // If the task list must be truncated, show failed and running tasks first and finished tasks last. The sort is
    // stable, so tasks in the same state stay in host order.
    let mut tasks: Vec<&TaskView> = step.tasks.iter().collect();
    if tasks.len() > TASKS_MAX {
        tasks.sort_by_key(|task| match task.state.glyph() {
            StatusGlyph::Failed | StatusGlyph::Unknown => 0,
            StatusGlyph::Running | StatusGlyph::Waiting => 1,
            StatusGlyph::Pending | StatusGlyph::Change | StatusGlyph::Skipped => 2,
            StatusGlyph::Done => 3,
        });
    }
    let (shown, counted_only) = tasks.split_at(tasks.len().min(TASKS_MAX));
    let host_width = shown.iter().map(|task| text::width(task.host.as_str())).max().unwrap_or(0);
    let mut lines = Vec::new();
    for task in shown {
        lines.push(task_line(step, task, frame.now, indent, host_width, style));
        lines.extend(fault_lines(task, indent + 2, style));
    }
    if !counted_only.is_empty() {
        let rest = count_by_state(counted_only.iter().copied());
        let more = format!("{} {} more: {rest}", style.ellipsis(), counted_only.len());
        lines.push(StyledLine::new(indent).with(TextColor::Dim, more));
    }
    lines
}

/// Hides steps until the tree fits in `available` lines. Finished steps are hidden first, then pending steps. Active
/// steps are never hidden.
fn fit(blocks: Vec<RenderedStepLines>, available: Option<usize>, style: &OutputStyle) -> Vec<StyledLine> {
    let total = |blocks: &[RenderedStepLines]| blocks.iter().map(|block| block.lines.len()).sum::<usize>();
    let Some(available) = available.filter(|available| total(&blocks) > *available) else {
        return blocks.into_iter().flat_map(|block| block.lines).collect();
    };
    let is_unfinished =
        |block: &RenderedStepLines| !matches!(block.state, StepDisplayState::Done | StepDisplayState::Skipped);
    let mut behind = blocks.iter().position(is_unfinished).unwrap_or(blocks.len().saturating_sub(1));
    let mut hidden_behind = 0;
    let mut visible = blocks;
    while behind > 0 && total(&visible) + usize::from(hidden_behind > 0) > available {
        visible.remove(0);
        behind -= 1;
        hidden_behind += 1;
    }
    let mut hidden_ahead = 0;
    let used = |visible: &[RenderedStepLines], ahead: usize| {
        total(visible) + usize::from(hidden_behind > 0) + usize::from(ahead > 0)
    };
    while visible.len() > 1
        && used(&visible, hidden_ahead) > available
        && visible.last().is_some_and(|b| b.state == StepDisplayState::Pending)
    {
        visible.pop();
        hidden_ahead += 1;
    }
    let mut lines = Vec::new();
    if hidden_behind > 0 {
        let (paint, sign) = style.glyph(StatusGlyph::Done, 0);
        let message = format!(" {} finished", text::count(hidden_behind, "step"));
        lines.push(StyledLine::new(1).with(paint, sign.to_string()).with(TextColor::Dim, message));
    }
    lines.extend(visible.into_iter().flat_map(|block| block.lines));
    lines.truncate(available.saturating_sub(usize::from(hidden_ahead > 0)).max(1));
    if hidden_ahead > 0 {
        let (paint, sign) = style.glyph(StatusGlyph::Pending, 0);
        let message = format!(" {} pending", text::count(hidden_ahead, "step"));
        lines.push(StyledLine::new(1).with(paint, sign.to_string()).with(TextColor::Dim, message));
    }
    lines
}
