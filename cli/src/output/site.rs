//! Renders the preview and the progress of a site move.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{
    time::TimeSpan,
    view::{SiteMoveGroupView, SiteMovePhase, SiteMoveView, SitePlanGroupView, SitePlanView},
};

use super::{
    data_loss,
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
    tree::phase_paint,
};

const LISTED_NAMES_MAX: usize = 4;

fn paragraph(color: TextColor, text: &str, style: &OutputStyle) -> String {
    draw_all(&StyledLine::new(0).with(color, text).wrap(2, style), style)
}

fn kind(forced: bool) -> &'static str {
    if forced { "failover" } else { "switchover" }
}

/// Downtime is measured by sampling, so only an upper bound is known.
fn format_downtime(downtime: TimeSpan) -> String {
    format!("at most {}", time::format_duration(downtime))
}

pub fn render_plan(plan: &SitePlanView, style: &OutputStyle) -> String {
    let title = format!("{} of site {} {} {}", kind(plan.forced), plan.from, style.arrow(), plan.to);
    let mut sections = vec![paragraph(TextColor::Bold, &title, style), render_order(plan, style)];
    let blocked = plan.blocked.iter().map(|(group, fault)| (TextColor::Bad, format!("{group} cannot move: {fault}")));
    let excluded = BTreeSet::from_iter(plan.excluded.values()).into_iter().map(|reason| {
        let groups = plan.excluded.iter().filter(|(_, own)| *own == reason).map(|(group, _)| group.as_str());
        (TextColor::Dim, format!("{}: {reason}", Vec::from_iter(groups).join(", ")))
    });
    sections.push(blocked.chain(excluded).map(|(color, line)| paragraph(color, &line, style)).collect());
    let unfinished = plan.unfinished.iter().map(|id| format!("{id} has not finished: see \"baton show {id}\""));
    let warnings = unfinished.chain(plan.warnings.iter().cloned()).chain(plan.groups.iter().flat_map(list_warnings));
    sections.push(warnings.map(|warning| paragraph(TextColor::Warn, &format!("! {warning}"), style)).collect());
    for (group, estimate) in plan.groups.iter().filter_map(|group| Some((&group.group, group.preview.bill.as_ref()?))) {
        let title = paragraph(TextColor::Bad, &format!("data-loss estimate of {group}"), style);
        sections.push(title + &data_loss::render(estimate, style));
    }
    sections.push(paragraph(TextColor::Bold, &summarize_plan(plan), style));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn render_order(plan: &SitePlanView, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["ORDER", "GROUP", "RUNBOOK", "PRIMARY", "DOWN", "LAST DOWNTIME", "DATA LOSS"]);
    for group in &plan.groups {
        let own = &group.preview.plan;
        let down = match (group.depends_on.is_empty(), plan.forced) {
            (true, false) => "while it moves".to_owned(),
            (true, true) => "until it has moved".to_owned(),
            (false, _) => format!("while it and {} move", join_truncated(&group.depends_on, LISTED_NAMES_MAX)),
        };
        let loss = match may_lose_data(group) {
            true => (TextColor::Bad, "possible"),
            false => (TextColor::Plain, "none expected"),
        };
        table.row([
            (TextColor::Plain, group.order.to_string()),
            (TextColor::Bold, group.group.to_string()),
            (TextColor::Plain, own.runbook.to_string()),
            (TextColor::Plain, format!("{} {} {}", own.old, style.arrow(), own.new.as_ref().unwrap_or(&own.old))),
            (TextColor::Plain, down),
            (TextColor::Dim, group.last_downtime.map_or_else(|| "not measured".to_owned(), format_downtime)),
            (loss.0, loss.1.to_owned()),
        ]);
    }
    if plan.groups.is_empty() { String::new() } else { table.draw(style) }
}

fn may_lose_data(group: &SitePlanGroupView) -> bool {
    group.preview.needs_acceptance() || group.preview.plan.may_lose_writes()
}

fn list_warnings(SitePlanGroupView { group, preview, .. }: &SitePlanGroupView) -> Vec<String> {
    let halts =
        preview.fails_after_move.iter().map(|failure| format!("would halt after the role has moved: {failure}"));
    let is_unusual = !preview.plan.overwritten_data().is_empty() || !preview.plan.overrides.is_empty();
    let overrides = preview.plan.overrides.iter().map(|(guard, reason)| format!("{guard} is overridden: {reason}"));
    let mut warnings: Vec<String> =
        halts.chain(overrides).chain(is_unusual.then(|| preview.consequence.clone())).collect();
    // A lost site causes one such warning for each step on each of its hosts.
    let (skipped, others): (Vec<_>, Vec<_>) =
        preview.warnings.iter().cloned().partition(|warning| warning.contains(" would be skipped on "));
    warnings.extend(others);
    if !skipped.is_empty() {
        warnings.push(format!("{} would be skipped on unreachable hosts", text::count(skipped.len(), "task")));
    }
    warnings.into_iter().map(|warning| format!("{group}: {warning}")).collect()
}

/// The sentences that an operator confirms.
pub fn summarize_plan(plan: &SitePlanView) -> String {
    let SitePlanView { from, to, groups, .. } = plan;
    let blocked = join_truncated(plan.blocked.keys(), LISTED_NAMES_MAX);
    if plan.start_blocker().is_some() {
        return format!("The {} cannot start, because {blocked} cannot move.", kind(plan.forced));
    }
    if groups.is_empty() {
        return format!("No group is left to move from {from}.");
    }
    let mut summary = format!("{} will move from {from} to {to}.", text::count(groups.len(), "group"));
    let at_risk =
        join_truncated(groups.iter().filter(|group| may_lose_data(group)).map(|group| &group.group), LISTED_NAMES_MAX);
    if !at_risk.is_empty() {
        summary += &format!(" Data may be lost in {at_risk}.");
    }
    if !blocked.is_empty() {
        summary += &format!(" Left behind: {blocked}.");
    }
    summary + " A group does not fail over automatically until its run has ended."
}

fn phase_color(phase: SiteMovePhase) -> TextColor {
    phase_paint(phase.as_str(), phase.is_finished(), phase == SiteMovePhase::Waiting)
}

pub fn render_move(view: &SiteMoveView, style: &OutputStyle) -> String {
    let SiteMoveView { id, started, .. } = view;
    let lasted = time::format_duration(view.ended.unwrap_or(view.now).since(started.when));
    let title = StyledLine::new(0)
        .with(TextColor::Bold, id.to_string())
        .with(TextColor::Plain, format!("  {} of site {} {} {}", kind(view.forced), view.from, style.arrow(), view.to))
        .right(phase_color(view.phase), format!("{}  {lasted:>7}", view.phase.as_str()));
    let mut output = draw_all(&[title], style);
    for (verb, author) in
        [("requested", started)].into_iter().chain(view.aborted.iter().map(|author| ("aborted", author)))
    {
        let reason = if author.why.is_empty() { String::new() } else { format!(": {}", author.why) };
        let line = format!("{verb} by {} at {}{reason}", author.who, time::format_datetime(author.when, &style.zone));
        output += &paragraph(TextColor::Dim, &line, style);
    }
    let mut table = TextTable::new(&["ORDER", "RUN", "PRIMARY", "STATE", "DOWNTIME", "DETAILS"]);
    for group in &view.groups {
        let (over, waiting) = group.summary.as_ref().map_or((true, false), |run| (run.over, run.waiting));
        let primary = match group.transferred {
            true => format!("moved to {}", group.new),
            false => "not moved".to_owned(),
        };
        let downtime = group.outage.map(|outage| format_downtime(outage.max_duration(view.now)));
        table.row([
            (TextColor::Plain, group.order.to_string()),
            (TextColor::Bold, group.run.to_string()),
            (TextColor::Plain, primary),
            (phase_paint(&group.state, over, waiting), group.state.clone()),
            (TextColor::Dim, downtime.unwrap_or_default()),
            (TextColor::Plain, group.detail.clone()),
        ]);
    }
    let notes: String = list_notes(view).iter().map(|note| paragraph(TextColor::Warn, note, style)).collect();
    format!("{output}\n{}{}{notes}", table.draw(style), if notes.is_empty() { "" } else { "\n" })
}

fn list_notes(view: &SiteMoveView) -> Vec<String> {
    let mut notes: Vec<_> =
        view.left_behind.iter().map(|(group, reason)| format!("{group} was left behind: {reason}")).collect();
    let open = view.groups.iter().filter_map(|group| group.summary.as_ref()).filter(|run| !run.over);
    if open.clone().any(|run| run.pause_before.is_some()) {
        notes.push(format!("End the pause with \"baton resume {}\".", view.id));
    }
    for run in open.filter(|run| run.waiting && run.state() != "paused").take(LISTED_NAMES_MAX) {
        notes.push(format!("{} needs an operator: \"baton show {}\" lists the commands.", run.group, run.id));
    }
    if view.aborted.is_some() && !view.phase.is_finished() && view.groups.iter().any(|group| group.transferred) {
        notes.push("The abort does not stop groups that have moved, or the groups that depend on them.".to_owned());
    }
    if view.phase.is_finished() && (!view.left_behind.is_empty() || view.groups.iter().any(|group| !group.transferred))
    {
        notes.push(format!("Repeat the command to move any group that is still at {}.", view.from));
    }
    notes
}

/// Renders one log line for each run that has changed.
pub fn render_changes(before: Option<&SiteMoveView>, after: &SiteMoveView, style: &OutputStyle) -> String {
    let describe = |group: &SiteMoveGroupView| match group.detail.as_str() {
        "" => format!("{} {}", group.run, group.state),
        detail => format!("{} {}: {detail}", group.run, group.state),
    };
    let title = format!("{}: {} of site {} {} {}", after.id, kind(after.forced), after.from, style.arrow(), after.to);
    let changed = after.groups.iter().map(describe).enumerate().filter(|(position, line)| {
        before.and_then(|view| view.groups.get(*position)).is_none_or(|group| describe(group) != *line)
    });
    let lines = before.is_none().then_some(title).into_iter().chain(changed.map(|(_, line)| line));
    let at = time::format_time(after.now, &style.zone);
    lines.map(|line| format!("{at}  {}\n", text::one_line(&line))).collect()
}

pub fn render_list(moves: &[SiteMoveView], style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["SITE MOVE", "KIND", "TO", "STARTED", "BY", "STATE", "GROUPS MOVED"]);
    for view in moves {
        let moved = view.groups.iter().filter(|group| group.transferred).count();
        table.row([
            (TextColor::Bold, view.id.to_string()),
            (TextColor::Plain, kind(view.forced).to_owned()),
            (TextColor::Plain, view.to.to_string()),
            (TextColor::Plain, time::format_datetime(view.started.when, &style.zone)),
            (TextColor::Plain, view.started.who.to_string()),
            (phase_color(view.phase), view.phase.as_str().to_owned()),
            (TextColor::Plain, format!("{moved} of {}", view.groups.len() + view.left_behind.len())),
        ]);
    }
    table.draw(style)
}
