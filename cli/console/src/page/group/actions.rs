//! The forms of the group page. Those of runbooks lead to a plan, and change nothing.

use baton_model::{ids::RunId, plan::RunbookKind, readiness::RunbookReadiness, runbook::ADOPT};
use baton_platform::identity::OperatorRole;
use baton_proto::v1::PlanRequest;
use baton_status::{
    forecast::{DataLoss, ForecastOutcome, LossScope, Recovery},
    view::{AutoFailoverMode, GroupView, RunbookView},
};
use maud::{Html, html};

use crate::{
    format,
    group_commands::{GroupCommand, scheduled_run_token},
    health,
    page::{PageRenderContext, drills, runbook_form::RunbookForm, widgets},
    status::{Icon, Status, Tone},
};

/// The runbook of this kind that gets a card of its own: the one that would restore the service now, or else the
/// one with the usual name, or the only one.
fn main_runbook(view: &GroupView, kind: RunbookKind) -> Option<&RunbookView> {
    let own: Vec<_> =
        view.runbooks.iter().filter(|own| own.transfers && own.kind == kind && own.name.as_str() != ADOPT).collect();
    let forecast = view.forecast_for(LossScope::Server).and_then(|forecast| forecast.runbook.as_ref());
    let usual = |runbook: &&&RunbookView| own.len() == 1 || matches!(runbook.name.as_str(), "switchover" | "failover");
    own.iter().find(|runbook| Some(&runbook.name) == forecast).or_else(|| own.iter().find(usual)).copied()
}

pub fn render_moves(view: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        @if let Some(runbook) = main_runbook(view, RunbookKind::Planned) {
            section.card {
                header { h2 { (format::capitalize(runbook.name.as_str())) } p.end { "Planned" } }
                (render_form(view, runbook, true, context))
                footer { (render_readiness(runbook, view, context)) }
            }
        }
        @if let Some(runbook) = main_runbook(view, RunbookKind::Forced) {
            section.card.danger {
                header { (Icon::Warning) h2 { "Forced failover" } p.end { (describe_data_loss(view, runbook)) } }
                p.lead { (render_primary_warning(view)) }
                (render_form(view, runbook, true, context))
            }
        }
    }
}

fn describe_data_loss(view: &GroupView, runbook: &RunbookView) -> &'static str {
    // The forecast for the server may name a restart.
    let mut forecasts = [LossScope::Server, LossScope::Host].into_iter().filter_map(|loss| view.forecast_for(loss));
    let forecast = forecasts.find(|own| own.runbook.as_ref() == Some(&runbook.name));
    if forecast.is_some_and(|own| own.data_loss == Some(DataLoss::None)) { "No data loss" } else { "Can lose data" }
}

pub fn render_forecast(view: &GroupView) -> Html {
    let status = |outcome: &ForecastOutcome| match (outcome.recovery, outcome.data_loss) {
        (Recovery::None, _) => Status::critical("Stays down"),
        (recovery, Some(DataLoss::None)) => Status::ok(format::capitalize(recovery.as_str())),
        (recovery, _) => Status::warning(format::capitalize(recovery.as_str())),
    };
    html! {
        @if !view.forecast.is_empty() {
            section.card {
                header { h2 { "Forecast" } }
                dl.body.facts {
                    @for forecast in &view.forecast {
                        dt { (format::capitalize(&forecast.condition())) } dd { (status(&forecast.outcome)) }
                        dd.wide-field { small { (format::capitalize(&forecast.says)) } }
                    }
                }
            }
        }
    }
}

/// Says whether the state of the primary calls for a forced failover.
pub fn render_primary_warning(view: &GroupView) -> Html {
    let (primary, status) = (&view.primary, health::service(view));
    html! {
        @if health::is_primary_healthy(view) { b { "The primary " (primary) " is healthy." } " Use a switchover. " }
        @else if status.tone == Tone::Ok { b { "Some checks of " (primary) " do not pass. " } }
        @else { b { "State of " (primary) ": " (status.label.to_lowercase()) ". " } }
        "Force a failover only when " (primary) " has failed or is unreachable."
    }
}

/// The form of a main runbook leaves the optional inputs to the plan page.
fn render_form(group: &GroupView, runbook: &RunbookView, is_main: bool, context: &PageRenderContext) -> Html {
    let request =
        PlanRequest { group: group.name.to_string(), runbook: runbook.name.to_string(), ..PlanRequest::default() };
    let form = RunbookForm { group, runbook, request: &request, prefix: "" };
    let inputs: String = runbook.asks.iter().map(|name| format!(" --input {name}=…")).collect();
    let is_forced = runbook.kind == RunbookKind::Forced;
    html! {
        form.body action=(form.url(context)) {
            @if runbook.transfers && !is_forced { (form.render_target(true)) }
            (form.render_inputs(is_main))
            button.button.danger[is_forced].primary[is_main && !is_forced] {
                "Plan " @if is_forced && is_main { "forced failover" } @else { (runbook.name) } "…"
            }
            (widgets::command(&format!("baton plan {} {}{inputs}", group.name, runbook.name)))
        }
    }
}

fn render_readiness(runbook: &RunbookView, view: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        @if let Some(outage) = runbook.practised.as_ref().and_then(|last| last.outage) {
            small { "Last run: " (format::downtime(outage.max_duration(view.now))) " of downtime" }
        }
        @if let Some(run) = &view.open_run {
            small { (Status::warning(format!("Not before {} has finished", run.id))) }
        } @else if runbook.kind == RunbookKind::Planned && health::service(view).tone == Tone::Critical {
            small { (Status::warning("The primary is not healthy")) }
        } @else if let Some(check) = &runbook.ready {
            @match &check.readiness {
                RunbookReadiness::Ready => {
                    small { (Status::ok("Dry runs pass")) " since " (context.timestamp(check.since, view.now)) }
                }
                RunbookReadiness::NotReady { because } => {
                    small {
                        (Status::warning("Not ready")) " " (widgets::fault_title(because)) " " (context.error_code_link(&because.code))
                    }
                }
                RunbookReadiness::NotTried { because } => { small { "Not checked: " (because) } }
            }
            @if !check.left_out.is_empty() {
                details {
                    summary.muted { (format::count(check.left_out.len(), "precheck")) " not checked" }
                    small { (check.left_out.join("; ")) }
                }
            }
        }
    }
}

pub fn render_other_runbooks(view: &GroupView, context: &PageRenderContext) -> Html {
    let is_main = |runbook: &RunbookView| {
        runbook.kind != RunbookKind::Maintenance
            && main_runbook(view, runbook.kind).is_some_and(|main| main.name == runbook.name)
    };
    html! {
        section.card.runbooks {
            header { h2 { "Other runbooks" } p.end { "A plan changes nothing" } }
            @if view.runbooks.iter().all(is_main) { p.empty { "None" } }
            @for runbook in view.runbooks.iter().filter(|runbook| !is_main(runbook)) {
                details {
                    summary {
                        (Icon::Chevron) (runbook.name)
                        @if runbook.kind == RunbookKind::Forced { span.toned.crit { "forced" } }
                        small { (runbook.description) }
                    }
                    div.lead { p { (runbook.description) } (render_readiness(runbook, view, context)) }
                    (render_form(view, runbook, false, context))
                }
            }
        }
    }
}

pub fn render_protection(view: &GroupView, context: &PageRenderContext) -> Html {
    let is_open = |run: &RunId| view.open_run.as_ref().is_some_and(|open| open.id == *run);
    let automatic = match &view.automatic {
        Some(own) if own.paused.is_some() => Status::warning("Paused"),
        Some(own) if own.limited.as_ref().is_some_and(|limited| is_open(&limited.by)) => Status::running("Running"),
        Some(own) if own.limited.is_some() => Status::warning("Disarmed"),
        Some(own) if own.mode == AutoFailoverMode::On => Status::ok("On"),
        own => Status::new(
            Tone::Idle,
            Icon::Standby,
            format::capitalize(own.as_ref().map_or("off", |own| own.mode.as_str())),
        ),
    };
    let objectives = view.objective.iter().flat_map(|own| [("RTO", own.back_within), ("RPO", own.lose_at_most)]);
    let objectives: Vec<_> =
        objectives.filter_map(|(name, span)| Some(format!("{name} {}", format::duration(span?)))).collect();
    html! {
        section.card {
            h2.visually-hidden { "Protection" }
            dl.body.facts {
                dt { "Automatic failover" } dd { (automatic) }
                @if let Some(replication) = &view.replication {
                    dt { "Synchronous" } dd { (replication.describe_set()) }
                }
                dt { "Objectives" } dd { @if objectives.is_empty() { "None set" } @else { (objectives.join(" · ")) } }
                dt { "Last drill" } dd { (drills::render_last_drill(view)) }
                @if !view.tests.rehearsal_runbooks.is_empty() {
                    dt { "Last rehearsal" } dd { (drills::render_last_rehearsal(view, context)) }
                }
                @if let Some(next) = view.booking.as_ref().filter(|next| next.missed.is_none()) {
                    dt { "Scheduled" } dd { (next.runbook) " at " (context.timestamp(next.at, view.now)) }
                }
            }
            @if view.stale.is_none() { (render_commands(view, context)) }
        }
    }
}

fn render_commands(view: &GroupView, context: &PageRenderContext) -> Html {
    let (commands, denial) =
        (Vec::from_iter(GroupCommand::offered(view)), context.denial(OperatorRole::Operator, None));
    html! {
        @if let Some(drills) = &view.tests.drill_schedule {
            footer { a href=(context.url(format_args!("group/{}/plan/{}?drill=1", view.name, drills.there))) { "Plan a drill…" } }
        }
        @if !commands.is_empty() {
            details {
                summary { "Change automation" }
                form.body method="post" action=(context.url(format_args!("group/{}/command", view.name))) {
                    @if let Some(own) = view.automatic.as_ref().filter(|own| !own.what.is_empty()) {
                        p { small { (own.what) } }
                    }
                    (widgets::ignore_enter())
                    input type="hidden" name="scheduled" value=(scheduled_run_token(view));
                    (widgets::reason_field("", true))
                    @for command in commands {
                        button.button name="command" value=(command.subcommand()) disabled[denial.is_some()] { (command.label()) }
                        (widgets::command(&format!("baton {} {} --reason …", command.subcommand(), view.name)))
                    }
                    @if let Some(reason) = denial { p.toned.warn { (reason) } }
                }
            }
        }
    }
}
