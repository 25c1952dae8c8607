//! Renders a plan: every step, every host and the changes that each host reported. Nothing is truncated, because the
//! operator confirms all of it.

use std::collections::{HashMap, HashSet};

use baton_model::{
    ids::{HostName, StepId},
    outcome::DryRunObservation,
    plan::{
        ExecutionPlan, PlanDisplayText, PlanStep, PlannedCommandStdin, PlannedTask, RunbookKind, StepCondition,
        StepFailurePolicy, StepOperation, UnreachableHostPolicy,
    },
    view::{PlanView, TaskDryRunResult},
};

use super::{
    data_loss,
    line::{StyledLine, draw_all},
    stdin,
    style::{OutputStyle, StatusGlyph, TextColor},
    text,
};

pub fn render(view: &PlanView, style: &OutputStyle) -> String {
    let plan = &view.plan;
    let mut lines = heading(view, style);
    lines.extend(post_transfer_failures(view, style));
    let id_width = plan.steps().map(|step| text::width(&step.id.0)).max().unwrap_or(1);
    let observed = view
        .observations
        .iter()
        .map(|observed_task| ((&observed_task.step, &observed_task.host), observed_task))
        .collect();
    let overwriting = plan.overwritten_data().into_iter().map(|overwritten| &overwritten.step.id).collect();
    let renderer = PlanRenderer { plan, observed, overwriting, id_width, indent: id_width + 3, style };
    let mut section = "";
    for stage in &plan.stages {
        let title = if stage.precheck { "prechecks" } else { "steps" };
        if section != title {
            section = title;
            lines.push(StyledLine::new(0));
            lines.push(StyledLine::new(0).with(TextColor::Dim, title));
        }
        for step in &stage.steps {
            lines.extend(renderer.step(step, stage.precheck, stage.steps.len() > 1));
        }
    }
    if !view.warnings.is_empty() {
        lines.push(StyledLine::new(0));
        for warning in &view.warnings {
            lines.extend(paragraph(&format!("! {warning}"), 0, TextColor::Warn, style));
        }
    }
    lines.push(StyledLine::new(0));
    let mut output = draw_all(&lines, style);
    if let Some(estimate) = &view.bill {
        let title = match estimate.databases.len() {
            0 | 1 => "data-loss estimate",
            _ => "data-loss estimate: all databases move together, so the worst case applies",
        };
        output.push_str(&draw_all(&paragraph(title, 0, TextColor::Bad, style), style));
        output.push_str(&data_loss::render(estimate, style));
        output.push('\n');
    }
    output.push_str(&draw_all(&paragraph(&view.consequence, 0, TextColor::Bold, style), style));
    output
}

fn heading(view: &PlanView, style: &OutputStyle) -> Vec<StyledLine> {
    let plan = &view.plan;
    let direction = match (&plan.new, plan.transfer_stage()) {
        (Some(new), Some(_)) => format!("{} {} {new}", plan.old, style.arrow()),
        (Some(target), None) => format!("{} stays primary, {target} is the target", plan.old),
        (None, _) => format!("{} stays primary", plan.old),
    };
    let (paint, kind) = match plan.kind {
        RunbookKind::Planned => (TextColor::Good, "planned"),
        RunbookKind::Forced if !plan.may_lose_writes() => (TextColor::Warn, "forced, without data loss"),
        RunbookKind::Forced => (TextColor::Bad, "FORCED: data may be lost"),
        RunbookKind::Maintenance => (TextColor::Plain, "maintenance"),
    };
    let title = StyledLine::new(0)
        .with(TextColor::Bold, format!("{} of {}", plan.runbook, plan.group))
        .with(TextColor::Plain, format!("{}{direction}", style.dot()))
        .right(paint, kind);
    let mut lines = title.wrap(2, style);
    if !plan.description.is_empty() {
        lines.extend(paragraph(&plan.description, 2, TextColor::Dim, style));
    }
    let mut fact = |name: &str, value: String| {
        let line = StyledLine::new(2).with(TextColor::Dim, format!("{name:<11}")).with(TextColor::Plain, value);
        lines.extend(line.wrap(13, style));
    };
    if !plan.reason.is_empty() {
        fact("reason", plan.reason.clone());
    }
    for (name, value) in &plan.inputs {
        fact("input", format!("{name} = {}", text::format_unquoted(value)));
    }
    for (guard, reason) in &plan.overrides {
        fact("override", format!("{guard}, reason: {reason}"));
    }
    let dot = style.dot();
    fact(
        "based on",
        format!("epoch {}{dot}revision {}{dot}digest {}", plan.epoch, plan.group_revision, view.digest.short()),
    );
    lines
}

/// Warns about steps that would halt the run after the primary role has moved, when rollback is no longer possible. The
/// warning appears above the list of steps.
fn post_transfer_failures(view: &PlanView, style: &OutputStyle) -> Vec<StyledLine> {
    if view.fails_after_move.is_empty() {
        return Vec::new();
    }
    let message =
        "!! In the current state, this run would halt after the role has moved, and the move cannot be rolled back:";
    let mut lines = vec![StyledLine::new(0)];
    lines.extend(StyledLine::new(0).with(TextColor::Bad, message).wrap(3, style));
    let failure = view.fails_after_move.iter();
    lines.extend(
        failure.flat_map(|failure| StyledLine::new(3).with(TextColor::Bad, text::one_line(failure)).wrap(5, style)),
    );
    lines
}

/// Shared context for rendering the steps of a plan.
struct PlanRenderer<'a> {
    plan: &'a ExecutionPlan,
    observed: HashMap<(&'a StepId, &'a HostName), &'a TaskDryRunResult>,
    /// The IDs of the steps that overwrite the data of a group member. The plan marks them with "OVERWRITES DATA".
    overwriting: HashSet<&'a StepId>,
    id_width: usize,
    /// The column at which step names start.
    indent: usize,
    style: &'a OutputStyle,
}

impl PlanRenderer<'_> {
    fn step(&self, step: &PlanStep, precheck: bool, is_parallel: bool) -> Vec<StyledLine> {
        let (style, indent, id_width) = (self.style, self.indent, self.id_width);
        let mut line = StyledLine::new(1)
            .with(TextColor::Dim, format!("{:<id_width$}  ", step.id.0))
            .with(TextColor::Bold, &step.name);
        if let StepOperation::Act { tasks } = &step.work {
            line = line.with(TextColor::Dim, format!("  {}", summarize_tasks(tasks)));
        }
        let mut lines = line.with(TextColor::Dim, self.step_notes(step, is_parallel)).wrap(indent, style);
        let emit = |paint: TextColor, message: &str| paragraph(message, indent, paint, style);
        match &step.condition {
            StepCondition::Always => {}
            StepCondition::Never(reason) => {
                let (paint, glyph) = style.glyph(StatusGlyph::Skipped, 0);
                let message = format!(" skipped: does not apply ({reason} is false)");
                let line = StyledLine::new(indent).with(paint, glyph.to_string()).with(TextColor::Dim, message);
                lines.extend(line.wrap(indent + 2, style));
                return lines;
            }
            StepCondition::Deferred(when) => {
                lines.extend(emit(TextColor::Dim, &format!("only if {when} (depends on earlier steps)")));
            }
        }
        if let Some(refusal) = &step.refusal {
            let guard = refusal.guard.as_ref().map_or(String::new(), |guard| format!(" (safety check: {guard})"));
            lines.extend(emit(
                TextColor::Dim,
                &format!("the run cannot start unless this check passes{guard}: {}", refusal.remedy),
            ));
        }
        match &step.work {
            StepOperation::Act { tasks } => {
                lines.extend(self.tasks(step, tasks, precheck));
                lines.extend(stdin::lines(&PlannedCommandStdin::of(tasks), indent, style));
            }
            StepOperation::Transfer { detach_old, because } => {
                let new = self.plan.new.as_ref().map_or("the target", |new| new.as_str());
                let epoch = self.plan.epoch.0 + 1;
                lines.extend(emit(
                    TextColor::Warn,
                    &format!("point of no return: {new} becomes primary, epoch {epoch}"),
                ));
                if *detach_old {
                    lines.extend(emit(
                        TextColor::Warn,
                        &format_detach(self.plan, self.plan.old.as_str(), because.as_ref()),
                    ));
                }
            }
            StepOperation::Detach { member, because } => {
                lines.extend(emit(TextColor::Warn, &format_detach(self.plan, member.as_str(), Some(because))));
            }
            StepOperation::Rejoin { member } => {
                lines.extend(emit(TextColor::Plain, &format!("{member} is marked as a healthy standby again")));
            }
            StepOperation::Rearm => lines.extend(emit(TextColor::Plain, "automatic failover is re-armed")),
            StepOperation::ProveUnreachable { endpoints, from, guard } => {
                let guard = guard.as_ref().map_or(String::new(), |guard| format!(" (safety check: {guard})"));
                let message = format!(
                    "at least {} must confirm that these endpoints are unreachable: {}{guard}",
                    text::count(*from as usize, "coordinator"),
                    endpoints.join(", ")
                );
                lines.extend(emit(TextColor::Plain, &message));
            }
            StepOperation::Confirm { text } => {
                lines.extend(emit(TextColor::Warn, &format!("requires confirmation: {text}")))
            }
            StepOperation::Approval { text } => {
                lines.extend(emit(TextColor::Warn, &format!("requires approval by a second person: {text}")))
            }
        }
        lines
    }

    fn step_notes(&self, step: &PlanStep, is_parallel: bool) -> String {
        let mut remarks = Vec::new();
        if is_parallel {
            remarks.push("in parallel with the rest of its block".to_owned());
        }
        if let Some(parallel) = step.parallel {
            remarks.push(format!("{parallel} at a time"));
        }
        if step.retry.attempts > 1 {
            remarks.push(format!("up to {} attempts", step.retry.attempts));
        }
        if let Some(window) = &step.window {
            remarks.push(match self.plan.overrides.contains_key("window") {
                true => format!("ignores window {} (overridden)", window.name),
                false => format!("waits for window {} ({})", window.name, window.definition),
            });
        }
        if step.unreachable == UnreachableHostPolicy::Skip {
            remarks.push("unreachable hosts are skipped".to_owned());
        }
        if step.on_failure == StepFailurePolicy::Continue {
            remarks.push("continues on failure".to_owned());
        }
        if step.on_failure == StepFailurePolicy::Rollback && self.plan.is_before_transfer(step) {
            remarks.push("rolls back on failure".to_owned());
        }
        if self.overwriting.contains(&step.id) {
            remarks.push("OVERWRITES DATA".to_owned());
        }
        let dot = self.style.dot();
        if remarks.is_empty() { String::new() } else { format!("{dot}{}", remarks.join(dot)) }
    }

    /// Renders each host's dry-run result. An identical change on several hosts is shown once.
    fn tasks(&self, step: &PlanStep, tasks: &[PlannedTask], precheck: bool) -> Vec<StyledLine> {
        let (style, below) = (self.style, self.indent + 2);
        let mut lines = Vec::new();
        let mut shown: HashMap<&str, &HostName> = HashMap::new();
        for task in tasks {
            let mut emit = |glyph: StatusGlyph, paint: TextColor, message: &str| {
                lines.extend(self.task(task, glyph, paint, message))
            };
            if task.deferred {
                emit(StatusGlyph::Pending, TextColor::Dim, "depends on the results of earlier steps");
                continue;
            }
            let Some(observed) = self.observed.get(&(&step.id, &task.host)) else {
                emit(StatusGlyph::Pending, TextColor::Dim, "not checked");
                continue;
            };
            if let Some(fault) = &observed.fault {
                emit(StatusGlyph::Failed, TextColor::Bad, "could not be checked");
                lines.extend(paragraph(&fault.to_string(), below, TextColor::Bad, style));
                continue;
            }
            match &observed.observation {
                None => emit(StatusGlyph::Unknown, TextColor::Warn, "no response"),
                Some(DryRunObservation::InPlace { note }) if note.is_empty() => {
                    emit(StatusGlyph::Done, TextColor::Plain, "nothing to do")
                }
                Some(DryRunObservation::InPlace { note }) => {
                    emit(StatusGlyph::Done, TextColor::Plain, &format!("nothing to do: {note}"));
                }
                Some(DryRunObservation::CannotTell { why: reason }) => {
                    emit(StatusGlyph::Unknown, TextColor::Warn, &format!("cannot determine: {reason}"));
                }
                Some(DryRunObservation::Differs { change }) => {
                    let change = change.trim_end();
                    // The dry run found that the host is not in the desired state. A step that changes the host would
                    // fix that. A precheck cannot, so it would fail now.
                    let (glyph, paint, verb) = match (precheck, task.spec().is_read_only()) {
                        (true, _) => (StatusGlyph::Failed, TextColor::Warn, "check fails now"),
                        // A read-only step's condition is not met yet, but earlier steps may still satisfy it.
                        (false, true) => (StatusGlyph::Pending, TextColor::Plain, unmet_condition_text(step)),
                        (false, false) => (StatusGlyph::Running, TextColor::Plain, "would change"),
                    };
                    match shown.get(change) {
                        _ if !change.contains('\n') => emit(glyph, paint, &format!("{verb}: {change}")),
                        Some(host) => emit(glyph, paint, &format!("{verb}: the same as on {host}")),
                        None => {
                            emit(glyph, paint, &format!("{verb}:"));
                            lines.extend(change_lines(change, below, style));
                            shown.insert(change, &task.host);
                        }
                    }
                }
            }
        }
        lines
    }

    fn task(&self, task: &PlannedTask, glyph: StatusGlyph, paint: TextColor, message: &str) -> Vec<StyledLine> {
        // A planned change uses the `Running` glyph, but nothing is running yet. Draw a static symbol instead of the
        // spinner.
        let (glyph_color, glyph) = match glyph {
            StatusGlyph::Running => (TextColor::Active, if self.style.unicode { '±' } else { '~' }),
            other => self.style.glyph(other, 0),
        };
        let line = StyledLine::new(self.indent)
            .with(glyph_color, glyph.to_string())
            .with(TextColor::Plain, format!(" {}  ", task.host))
            .with(paint, message);
        line.wrap(self.indent + 4, self.style)
    }
}

/// Returns the message for a read-only step whose condition is currently unmet.
fn unmet_condition_text(step: &PlanStep) -> &'static str {
    match step.on_failure {
        StepFailurePolicy::Halt => "condition not met yet; the run waits or halts here if it stays unmet",
        StepFailurePolicy::Rollback => "condition not met yet; this step fails if it stays unmet",
        StepFailurePolicy::Continue => "condition not met yet; the run continues even if it stays unmet",
    }
}

/// Formats the plan line that says why `member` will be detached. A detached member cannot act as a standby until it
/// rejoins the group.
fn format_detach(plan: &ExecutionPlan, member: &str, because: Option<&PlanDisplayText>) -> String {
    let reason = match because {
        Some(because) if because.deferred => " (reason depends on earlier steps)".to_owned(),
        Some(because) => format!(" ({})", because.text),
        None => String::new(),
    };
    format!("{member} is detached{reason}: {}", plan.describe_detachment())
}

/// Summarizes tasks, such as `service.stop on pom1, pom2`.
fn summarize_tasks(tasks: &[PlannedTask]) -> String {
    let mut actions: Vec<&str> = tasks.iter().map(|task| task.action.as_str()).collect();
    actions.dedup();
    let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
    match hosts.len() {
        0 => String::new(),
        1..=4 => format!("{} on {}", actions.join(", "), hosts.join(", ")),
        number => format!("{} on {}", actions.join(", "), text::count(number, "host")),
    }
}

/// Renders a diff or SQL line by line, with diff colors.
fn change_lines(change: &str, indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    let paint = |line: &str| match line.as_bytes().first() {
        Some(b'+') => TextColor::Good,
        Some(b'-') => TextColor::Bad,
        Some(b'@') => TextColor::Active,
        _ => TextColor::Plain,
    };
    let line =
        |line: &str| StyledLine::new(indent).with(TextColor::Dim, "| ").with(paint(line), line).wrap(indent + 4, style);
    text::printable(change).split('\n').flat_map(line).collect()
}

fn paragraph(message: &str, indent: usize, paint: TextColor, style: &OutputStyle) -> Vec<StyledLine> {
    let wrapped = text::wrap(&text::printable(message), style.width.saturating_sub(indent));
    wrapped.into_iter().map(|line| StyledLine::new(indent).with(paint, line)).collect()
}
