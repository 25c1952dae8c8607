//! The run page: key figures, the timeline, the selected task with the available commands, and the list of steps.

use baton_model::plan::RunbookKind;
use baton_status::view::{GroupView, RunView, describe_options};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::{
    diagram::timeline::{self, TimelineLinks},
    format::capitalize,
    query::PageQuery,
    run_facts::RunFacts,
    status::Status,
};

pub(super) mod figures;
mod selection;
mod steps;

use selection::Selection;

/// `group` is `None` if the run's group has been removed.
pub fn render(view: &RunView, group: Option<&GroupView>, query: &PageQuery, context: &PageRenderContext) -> PageBody {
    let facts = RunFacts::new(view, group);
    let selection = Selection::new(&facts, query);
    let links = TimelineLinks {
        page: context.run_url(&view.summary.id),
        step: selection.step,
        host: selection.task.map(|task| &task.host),
    };
    let parts = vec![
        ("head", html! { (render_head(view, context)) (figures::render(&facts, &context.zone)) }),
        ("timeline", timeline::render(&facts, Some(&links), &context.zone)),
        ("selection", selection.render(context)),
        ("steps", steps::render(&facts, selection.step, context)),
        ("details", html! { (render_request(view)) (widgets::history(&view.history, view.now, context)) }),
    ];
    PageBody::new(Tab::Runs, title(view), view.now, parts).with_form(needs_operator(view))
}

pub fn title(view: &RunView) -> String {
    let summary = &view.summary;
    match summary.is_running() {
        true if summary.waiting => format!("{} is waiting for an operator", summary.id),
        true if !summary.why.is_empty() => format!("{} is waiting", summary.id),
        _ => summary.describe_state(),
    }
}

/// Whether the run is blocked and an operator command could unblock it.
fn needs_operator(view: &RunView) -> bool {
    !view.summary.over && (view.summary.waiting || !view.summary.why.is_empty()) && !view.words.is_empty()
}

fn render_head(view: &RunView, context: &PageRenderContext) -> Html {
    let (run, url) = (&view.summary, context.run_url(&view.summary.id));
    let crumbs =
        [(context.url("runs"), "Runs"), (context.url(format_args!("group/{}", run.group)), run.group.as_str())];
    let title = html! {
        h1 {
            (capitalize(run.runbook.as_str())) " of " (run.group)
            @if let Some(new) = view.new.as_ref().filter(|_| run.kind != RunbookKind::Maintenance) {
                ": " (view.old) " → " (new)
            }
        }
        (Status::of_run(run).badge())
        @if run.kind == RunbookKind::Forced { (Status::warning("Forced").badge()) }
    };
    let subtitle = html! {
        b { (run.id) } " · Started by " b { (run.started.who) } " at " (context.timestamp(run.started.when, view.now))
        @if let Some(id) = &run.site_move { " · Part of " a href=(context.url(id)) { (id) } }
        @if !view.reason.is_empty() { " · Reason: " (view.reason) }
    };
    let actions = html! {
        div.buttons {
            a.button href={ (url) "/report" } { "Report" }
            @if run.waiting {
                a.button.primary href={ (url) "#selected" } {
                    @if run.is_halted() { "Go to failed step" } @else { "Go to commands" }
                }
            }
        }
    };
    widgets::page_head(&crumbs, title, subtitle, actions)
}

fn render_request(view: &RunView) -> Html {
    html! {
        section.card {
            header { h2 { "Request" } }
            dl.body.facts.listed {
                dt { "Plan" } dd { code { (view.digest.short()) } ", from epoch " (view.epoch) }
                @for (name, value) in describe_options(&view.inputs, &view.overrides) { dt { (capitalize(name)) } dd { (value) } }
                @if let Some(loss) = &view.accepted_loss {
                    dt { "Data loss" }
                    dd { (loss.bill.verdict()) "; " (view.summary.describe_acceptance(loss)) }
                }
            }
        }
    }
}
