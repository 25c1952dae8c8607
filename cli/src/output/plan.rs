//! Lays out a plan. Nothing is truncated, because the operator confirms all of it.

use baton_status::view::{PlanStepText, PlanText, PlanView, describe_options};

use super::{
    data_loss,
    line::{StyledLine, draw_all, lay_out, paragraph},
    style::{OutputStyle, TextColor},
    text,
};

pub fn render(view: &PlanView, style: &OutputStyle) -> String {
    let PlanText { halts, steps, warnings } = view.text();
    let mut lines = heading(view, style);
    if !halts.is_empty() {
        let title = "!! In the current state, this run would halt after the role has moved, and the move cannot be rolled back:";
        lines.push(StyledLine::new(0));
        lines.extend(StyledLine::new(0).with(TextColor::Bad, title).wrap(3, style));
        lines.extend(halts.iter().flat_map(|halt| StyledLine::new(3).with(TextColor::Bad, halt).wrap(5, style)));
    }
    let id_width = view.plan.steps().map(|step| text::width(&step.id.0)).max().unwrap_or(1);
    for section in steps.chunk_by(|step, next| step.precheck == next.precheck) {
        let title = if section[0].precheck { "prechecks" } else { "steps" };
        lines.extend([StyledLine::new(0), StyledLine::new(0).with(TextColor::Dim, title)]);
        lines.extend(section.iter().flat_map(|step| step_lines(step, id_width, style)));
    }
    if !warnings.is_empty() {
        lines.push(StyledLine::new(0));
        lines.extend(warnings.iter().flat_map(|warning| paragraph(&format!("! {warning}"), 0, TextColor::Warn, style)));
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
    let (paint, kind) = view.describe_kind();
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
    for (name, value) in describe_options(&plan.inputs, &plan.overrides) {
        fact(name, value);
    }
    let dot = style.dot();
    fact(
        "based on",
        format!("epoch {}{dot}revision {}{dot}digest {}", plan.epoch, plan.group_revision, view.digest.short()),
    );
    lines
}

fn step_lines(text: &PlanStepText, id_width: usize, style: &OutputStyle) -> Vec<StyledLine> {
    let mut title = StyledLine::new(1)
        .with(TextColor::Dim, format!("{:<id_width$}  ", text.step.id.0))
        .with(TextColor::Bold, &text.step.name);
    if !text.actions.is_empty() {
        title = title.with(TextColor::Dim, format!("  {}", text.actions));
    }
    for (paint, note) in &text.notes {
        title = title.with(TextColor::Dim, style.dot()).with(*paint, note);
    }
    [title.wrap(id_width + 3, style), lay_out(&text.lines, id_width + 3, style)].concat()
}
