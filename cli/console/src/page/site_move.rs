//! The progress of a site move, and the commands that apply to all of its runs.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::ids::GroupName;
use baton_platform::identity::OperatorRole;
use baton_status::view::{AvailableRunCommandView, GroupPhases, SiteMoveGroupView, SiteMoveView, site_move_kind};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, confirm::Confirmation, run_buttons::render_choice, widgets};
use crate::{
    diagram::{site_chart::SiteChart, time_legend},
    format,
    run_commands::RunControlCommand,
    status::{Icon, Status, Tone},
};

const NAMES_MAX: usize = 3;

pub fn render(view: &SiteMoveView, context: &PageRenderContext) -> PageBody {
    let phases =
        view.groups.iter().filter_map(|own| Some((&own.group, GroupPhases::of_run(own.summary.as_ref()?, view.now))));
    let chart = SiteChart::new(phases.collect(), view.ended.unwrap_or(view.now));
    let rows = html! {
        @for group in &view.groups { (render_row(group, view, &chart, context)) }
        @for (group, reason) in &view.left_behind {
            tr.blocked {
                td { span.order { (Status::warning("Left behind").symbol()) } }
                th scope="row" { (context.group_link(group)) }
                td colspan="4" { b { "Left behind in " (view.from) } small { (reason) } }
            }
        }
    };
    let parts = vec![
        ("head", html! { (render_head(view, context)) (render_figures(view, context)) }),
        ("chart", render_chart(&chart, "State", rows)),
        ("commands", render_commands(view, context)),
    ];
    let is_waiting = view.open_runs().any(|run| run.waiting);
    PageBody::new(Tab::Runs, format!("{} {}", view.id, view.phase.as_str()), view.now, parts).with_form(is_waiting)
}

fn render_head(view: &SiteMoveView, context: &PageRenderContext) -> Html {
    let title = html! {
        h1 { "Site " (site_move_kind(view.forced)) ": " (view.from) " → " (view.to) } (Status::of_site_move(view.phase).badge())
    };
    let subtitle = html! {
        b { (view.id) }
        @for (verb, author) in [("Started", &view.started)].into_iter().chain(view.aborted.iter().map(|author| ("Aborted", author))) {
            " · " (verb) " by " b { (author.who) } " at " (context.timestamp(author.when, view.now))
            @if !author.why.is_empty() { ": " (author.why) }
        }
    };
    let report = html! { a.button href={ (context.url(&view.id)) "/report" } { "Report" } };
    widgets::page_head(&[(context.url("runs"), "Runs")], title, subtitle, report)
}

fn render_figures(view: &SiteMoveView, context: &PageRenderContext) -> Html {
    let moved = view.moved_groups();
    let longest = view.groups.iter().filter_map(|own| Some((own.outage?.max_duration(view.now), &own.group))).max();
    let waiting: Vec<_> = view.open_runs().filter(|run| run.waiting).collect();
    html! {
        dl.card.figures {
            div {
                dt { "Groups moved" }
                dd { (moved) " " span.unit { "of " (view.groups.len() + view.left_behind.len()) } }
            }
            div { dt { "Duration" } dd { (format::duration(view.ended.unwrap_or(view.now).since(view.started.when))) } }
            div {
                dt { "Longest downtime" }
                dd {
                    @match longest {
                        Some((downtime, group)) => { (format::downtime(downtime)) " " span.unit { "for " (group) } }
                        None => { "Not measured" }
                    }
                }
            }
            div.crit[!waiting.is_empty()] {
                dt { "Runs that need an operator" }
                dd {
                    (waiting.len()) @for run in waiting.iter().take(NAMES_MAX) {
                        " " a.unit href=(context.run_url(&run.id)) { (run.id) }
                    }
                }
            }
        }
    }
}

/// The table that the preview and the progress share. `result` names the column after the chart.
pub(super) fn render_chart(chart: &SiteChart, result: &str, rows: Html) -> Html {
    html! {
        section.card {
            header { h2 { "Order and downtime" } (time_legend()) }
            table.plan.reflow {
                colgroup {
                    @for width in ["4rem", "10rem", "9.5rem", "auto", "13rem", "5.5rem"] {
                        col style={ "width:" (width) };
                    }
                }
                thead {
                    tr {
                        th { "Order" } th { "Group" } th { "Primary" }
                        th.chart { (chart.render_axis()) } th { (result) }
                        th { span.visually-hidden { "Details" } }
                    }
                }
                tbody { (rows) }
            }
            footer { "A group moves after the groups that it needs. In a switchover, it also stops before them." }
        }
    }
}

pub(super) fn render_group_cells(
    order: usize,
    group: &GroupName,
    depends_on: &BTreeSet<GroupName>,
    context: &PageRenderContext,
) -> Html {
    html! {
        td { span.order { (order) } }
        th scope="row" {
            (context.group_link(group))
            small {
                @if depends_on.is_empty() { "No dependencies" } @else { "Needs " (join_truncated(depends_on, NAMES_MAX)) }
            }
        }
    }
}

fn render_row(group: &SiteMoveGroupView, view: &SiteMoveView, chart: &SiteChart, context: &PageRenderContext) -> Html {
    let pruned = || Status::new(Tone::Idle, Icon::Note, format::capitalize(&group.state));
    html! {
        tr {
            (render_group_cells(group.order, &group.group, &group.depends_on, context))
            td {
                span.muted { (group.old) " → " } b { (group.new) } small {
                    @if group.transferred { "Moved" } @else { "Not moved" }
                }
            }
            td.chart { (chart.render_row(&group.group)) }
            td.estimate {
                (group.summary.as_ref().map_or_else(pruned, Status::of_run))
                small {
                    @if let Some(outage) = group.outage {
                        "Down " (format::downtime(outage.max_duration(view.now))) @if outage.to.is_none() { " so far" } br;
                    }
                    (format::truncate(&group.detail, 48))
                }
            }
            td.right.details {
                @if group.summary.is_some() {
                    a.muted href=(context.run_url(&group.run)) aria-label={ "Run " (group.run) } { "Run" }
                }
            }
        }
    }
}

fn offer(view: &SiteMoveView, verb: &str, effect: &str) -> AvailableRunCommandView {
    AvailableRunCommandView {
        verb: verb.to_owned(),
        step: None,
        host: None,
        says: effect.to_owned(),
        command: format!("baton {verb} {} --reason …", view.id),
        role: OperatorRole::Operator.to_string(),
        refused: view.refused.clone(),
    }
}

fn offer_abort(view: &SiteMoveView) -> AvailableRunCommandView {
    let effect = match view.aborted {
        None => "roll back the groups that have not moved; those that have, and their dependents, continue",
        Some(_) => "end the runs whose rollback is blocked or has failed; their stopped services stay down",
    };
    offer(view, "abort", effect)
}

pub fn abort_confirmation(view: &SiteMoveView) -> Confirmation {
    let moved = view.moved_groups();
    Confirmation {
        subject: view.id.to_string(),
        path: view.id.to_string(),
        state: format!("{moved} of {} moved", format::count(view.groups.len(), "group")),
        // A second abort does more than the first, and a moved group is not rolled back. The exact count is left out,
        // or a large move could never be aborted.
        token: format!("{}-{}", view.aborted.is_some(), moved > 0),
        offered: offer_abort(view),
        now: view.now,
    }
}

fn render_commands(view: &SiteMoveView, context: &PageRenderContext) -> Html {
    if view.phase.is_finished() {
        return Html::default();
    }
    let is_paused = view.is_paused();
    let first = match is_paused {
        true => offer(view, "resume", "end the pause of every run"),
        false => offer(view, "pause", "hold every run before its next step; stopped services stay down"),
    };
    html! {
        section.card {
            header { h2 { "Commands for all runs" } }
            form.body.prose method="post" action={ (context.url(&view.id)) "/say" } {
                (widgets::ignore_enter())
                input type="hidden" name="page" value=(context.page_id);
                (widgets::reason_field("", !is_paused))
                @for offered in [first, offer_abort(view)] {
                    @let command = RunControlCommand { verb: offered.verb.clone(), ..RunControlCommand::default() };
                    (render_choice(&offered, Some(&command), is_paused, context.denial(OperatorRole::Operator, offered.refused.as_ref())))
                }
            }
        }
    }
}
