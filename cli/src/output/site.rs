//! Renders the preview and the progress of a site move.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{outage::round_downtime, time::TimeSpan};
use baton_status::view::{SiteMoveGroupView, SiteMovePhase, SiteMoveView, SitePlanView, site_move_kind};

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

/// Downtime is measured by sampling, so only an upper bound is known.
fn format_downtime(downtime: TimeSpan) -> String {
    format!("at most {}", time::format_duration(round_downtime(downtime)))
}

pub fn render_plan(plan: &SitePlanView, style: &OutputStyle) -> String {
    let title = format!("{} of site {} {} {}", site_move_kind(plan.forced), plan.from, style.arrow(), plan.to);
    let mut sections = vec![paragraph(TextColor::Bold, &title, style), render_order(plan, style)];
    let blocked = plan.blocked.iter().map(|(group, fault)| (TextColor::Bad, format!("{group} cannot move: {fault}")));
    let excluded = BTreeSet::from_iter(plan.excluded.values()).into_iter().map(|reason| {
        let groups = plan.excluded.iter().filter(|(_, own)| *own == reason).map(|(group, _)| group.as_str());
        (TextColor::Dim, format!("{}: {reason}", Vec::from_iter(groups).join(", ")))
    });
    sections.push(blocked.chain(excluded).map(|(color, line)| paragraph(color, &line, style)).collect());
    let unfinished = plan.unfinished.iter().map(|id| format!("{id} has not finished: see \"baton show {id}\""));
    let warnings = unfinished.chain(plan.warnings.iter().cloned()).map(|warning| (TextColor::Warn, warning));
    let risks = plan.groups.iter().flat_map(|own| {
        own.preview.risks().into_iter().map(|risk| (risk.color, format!("{}: {}", own.group, risk.text)))
    });
    sections.push(warnings.chain(risks).map(|(color, text)| paragraph(color, &format!("! {text}"), style)).collect());
    for (group, estimate) in plan.groups.iter().filter_map(|group| Some((&group.group, group.preview.bill.as_ref()?))) {
        let title = paragraph(TextColor::Bad, &format!("data-loss estimate of {group}"), style);
        sections.push(title + &data_loss::render(estimate, style));
    }
    sections.push(paragraph(TextColor::Bold, &plan.summarize(), style));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn render_order(plan: &SitePlanView, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["ORDER", "GROUP", "RUNBOOK", "PRIMARY", "DOWN", "ESTIMATE", "DATA LOSS"]);
    let downtimes = plan.estimate_downtimes();
    for group in &plan.groups {
        let own = &group.preview.plan;
        let down = match (group.depends_on.is_empty(), plan.forced) {
            (true, false) => "while it moves".to_owned(),
            (true, true) => "until it has moved".to_owned(),
            (false, _) => format!("while it and {} move", join_truncated(&group.depends_on, LISTED_NAMES_MAX)),
        };
        let loss = match group.may_lose_data() {
            true => (TextColor::Bad, "possible"),
            false => (TextColor::Plain, "none expected"),
        };
        table.row([
            (TextColor::Plain, group.order.to_string()),
            (TextColor::Bold, group.group.to_string()),
            (TextColor::Plain, own.runbook.to_string()),
            (TextColor::Plain, format!("{} {} {}", own.old, style.arrow(), own.new.as_ref().unwrap_or(&own.old))),
            (TextColor::Plain, down),
            (
                TextColor::Dim,
                downtimes
                    .get(&group.group)
                    .map_or_else(|| "not measured".to_owned(), |span| time::format_duration(*span)),
            ),
            (loss.0, loss.1.to_owned()),
        ]);
    }
    if plan.groups.is_empty() { String::new() } else { table.draw(style) }
}

fn phase_color(phase: SiteMovePhase) -> TextColor {
    phase_paint(phase.as_str(), phase.is_finished(), phase == SiteMovePhase::Waiting)
}

pub fn render_move(view: &SiteMoveView, style: &OutputStyle) -> String {
    let SiteMoveView { id, started, .. } = view;
    let lasted = time::format_duration(view.ended.unwrap_or(view.now).since(started.when));
    let title = StyledLine::new(0)
        .with(TextColor::Bold, id.to_string())
        .with(
            TextColor::Plain,
            format!("  {} of site {} {} {}", site_move_kind(view.forced), view.from, style.arrow(), view.to),
        )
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
    if view.is_paused() {
        notes.push(format!("End the pause with \"baton resume {}\".", view.id));
    }
    for run in view.open_runs().filter(|run| run.waiting && !run.is_paused()).take(LISTED_NAMES_MAX) {
        notes.push(format!("{} needs an operator: \"baton show {}\" lists the commands.", run.group, run.id));
    }
    if view.aborted.is_some() && !view.phase.is_finished() && view.moved_groups() > 0 {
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
    let title =
        format!("{}: {} of site {} {} {}", after.id, site_move_kind(after.forced), after.from, style.arrow(), after.to);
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
        table.row([
            (TextColor::Bold, view.id.to_string()),
            (TextColor::Plain, site_move_kind(view.forced).to_owned()),
            (TextColor::Plain, view.to.to_string()),
            (TextColor::Plain, time::format_datetime(view.started.when, &style.zone)),
            (TextColor::Plain, view.started.who.to_string()),
            (phase_color(view.phase), view.phase.as_str().to_owned()),
            (TextColor::Plain, format!("{} of {}", view.moved_groups(), view.groups.len() + view.left_behind.len())),
        ]);
    }
    table.draw(style)
}
