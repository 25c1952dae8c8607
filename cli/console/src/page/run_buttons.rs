//! Buttons for the commands that a run accepts. The coordinators supply the commands and their descriptions.

use baton_model::author::ChangeActor;
use baton_platform::identity::OperatorRole;
use baton_status::view::{AvailableRunCommandView, RunPhaseView, RunView};
use maud::{Html, html};

use super::{PageRenderContext, widgets};
use crate::{format::capitalize, run_commands::RunControlCommand};

/// Renders each button with its CLI equivalent. Buttons that the user may not use are disabled and show the reason.
pub fn render_buttons(view: &RunView, context: &PageRenderContext) -> Html {
    let run = &view.summary;
    if run.over || (run.phase == RunPhaseView::Aborting && view.words.is_empty()) {
        return Html::default();
    }
    if view.words.is_empty() {
        return html! { p.body.muted { "The coordinators report no available commands. See \"baton --help\"." } };
    }
    html! {
        form.body method="post" action=(context.url(format_args!("run/{}/say", run.id))) {
            (widgets::ignore_enter())
            // After a live update, the same command is a new request.
            input type="hidden" name="page" value={ (context.page_id) "-" (view.history.len()) };
            (widgets::reason_field("", offer_pause(view).is_some()))
            @for (number, offered) in offer_pause(view).iter().chain(&view.words).enumerate() {
                @let command = RunControlCommand::from_offered(offered, &run.id);
                (render_choice(offered, command.as_ref(), number == 0 && run.waiting, disabled_reason(offered, command.as_ref(), view, context)))
            }
        }
    }
}

/// The coordinators do not list `pause`. It needs the same rights as `abort`, and coordinators that report a trigger.
fn offer_pause(view: &RunView) -> Option<AvailableRunCommandView> {
    let run = &view.summary;
    let can_pause =
        run.trigger.is_some() && run.phase == RunPhaseView::Running && !run.waiting && run.pause_before.is_none();
    let abort = view.words.iter().find(|offered| can_pause && offered.verb == "abort")?;
    Some(AvailableRunCommandView {
        verb: "pause".to_owned(),
        says: "hold the run before its next step; stopped services stay down".to_owned(),
        command: format!("baton pause {} --reason …", run.id),
        ..abort.clone()
    })
}

pub fn render_choice(
    offered: &AvailableRunCommandView,
    command: Option<&RunControlCommand>,
    is_suggested: bool,
    denial: Option<String>,
) -> Html {
    let is_filled = is_suggested && command.is_some_and(|command| !command.is_irreversible());
    let is_dangerous = matches!(offered.verb.as_str(), "abort" | "override");
    let encoded = command.map(RunControlCommand::encode).unwrap_or_default();
    html! {
        div.choice {
            button.button.primary[is_filled].danger[is_dangerous] name="word" value=(encoded) disabled[denial.is_some()] {
                (label(offered))
            }
            div {
                (capitalize(&offered.says)) "."
                @if let Some(reason) = denial { " " span.toned.warn { (reason) } }
                (widgets::command(&offered.command))
            }
        }
    }
}

/// Returns why the button is disabled for this user, if it is.
fn disabled_reason(
    offered: &AvailableRunCommandView,
    command: Option<&RunControlCommand>,
    view: &RunView,
    context: &PageRenderContext,
) -> Option<String> {
    let is_own = view.summary.started.who == ChangeActor::Operator(context.user.clone());
    let required = offered.role.parse().unwrap_or(OperatorRole::Operator);
    context.denial(required, offered.refused.as_ref()).or_else(|| match command {
        None => Some("Available only from the command line".to_owned()),
        Some(_) if offered.verb == "approve" && is_own => {
            Some("You started this run, so another person must approve it".to_owned())
        }
        Some(_) => None,
    })
}

/// Returns a button's label. It ends with `…` if a confirmation page follows.
pub fn label(offered: &AvailableRunCommandView) -> &str {
    match offered.verb.as_str() {
        "resume" => "Resume",
        "pause" => "Pause",
        "retry" => "Retry",
        "skip" => "Skip…",
        "abort" => "Abort…",
        "confirm" => "Confirm",
        "approve" => "Approve",
        "override" => "Override…",
        other => other,
    }
}
