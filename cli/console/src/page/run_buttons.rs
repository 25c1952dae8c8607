//! Buttons for the commands that a run accepts. The coordinators supply the commands and their descriptions.

use baton_model::{
    author::ChangeActor,
    view::{AvailableRunCommandView, RunView},
};
use baton_platform::identity::OperatorRole;
use maud::{Markup, html};

use super::{PageRenderContext, run::needs_operator};
use crate::run_commands::RunControlCommand;

/// Renders each button with its CLI equivalent. Buttons that the user may not use are disabled and show the reason.
pub fn render_buttons(view: &RunView, context: &PageRenderContext) -> Markup {
    let run = &view.summary.id;
    // A run that is being aborted accepts no commands.
    if view.summary.over || view.summary.phase == "aborting" {
        return Markup::default();
    }
    if view.words.is_empty() {
        return html! { p.soft { "Older coordinators do not report the available commands. See " code { "baton --help" } } };
    }
    let form = html! {
        form.words.noprint method="post" action=(context.url(format_args!("run/{run}/say"))) {
            // Pressing Enter in a field activates the form's first button. This hidden, disabled button prevents that
            // from submitting a command.
            button hidden disabled {}
            input type="hidden" name="page" value=(context.page_id);
            label { span { "Reason" } input name="reason" autocomplete="off" maxlength="500"; }
            @for (number, command) in view.words.iter().enumerate() { (render_button(command, number == 0, view, context)) }
        }
    };
    if needs_operator(view) {
        return form;
    }
    html! { details { summary { "Commands" } (form) } }
}

fn render_button(
    offered: &AvailableRunCommandView,
    is_first: bool,
    view: &RunView,
    context: &PageRenderContext,
) -> Markup {
    let command = RunControlCommand::from_offered(offered, &view.summary.id);
    let denial = disabled_reason(offered, command.as_ref(), view, context);
    let encoded = command.as_ref().map(RunControlCommand::encode).unwrap_or_default();
    html! {
        div.word {
            button.main[is_first] name="word" value=(encoded) disabled[denial.is_some()] { (label(offered)) }
            div {
                (offered.says)
                @if let Some(reason) = denial { ". " span.wait { (reason) } }
                code { (offered.command) }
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
    match offered.role.parse::<OperatorRole>() {
        _ if context.read_only => Some("This console is read-only".to_owned()),
        Ok(required) if context.role < required => {
            Some(format!("Requires the {required} role; your role is {}", context.role))
        }
        _ if offered.verb == "approve" && is_own => {
            Some("You started this run, so another person must approve it".to_owned())
        }
        _ if command.is_none() => Some("Available only from the command line".to_owned()),
        _ => offered.refused.as_ref().map(|reason| format!("Not allowed: {}", reason.trim_end_matches('.'))),
    }
}

/// Returns a button's label. It ends with `…` if a confirmation page follows.
pub fn label(offered: &AvailableRunCommandView) -> &str {
    match offered.verb.as_str() {
        "resume" => "Resume",
        "retry" => "Retry",
        "skip" => "Skip…",
        "abort" => "Abort…",
        "confirm" => "Confirm",
        "approve" => "Approve",
        "override" => "Override…",
        other => other,
    }
}
