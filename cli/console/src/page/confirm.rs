//! The confirmation page for an irreversible run command. It shows the command's effect.

use baton_model::{
    digest::Digest,
    view::{AvailableRunCommandView, RunView},
};
use maud::html;

use super::{PageBody, PageFragment, PageRenderContext, run::title, run_buttons::label};
use crate::run_commands::RunControlCommand;

/// Returns a digest of the command that the operator confirms, and of the run state that determines its effect. That
/// state is the run's phase and whether the primary role has moved.
pub fn confirmation_token(view: &RunView, offered: &AvailableRunCommandView) -> String {
    let facts = format!("{} {} {}", view.summary.phase, view.transferred, offered.command);
    Digest::of_bytes(facts.as_bytes()).short().to_owned()
}

/// Renders the confirmation page. `reason` is the text that the operator entered on the run page.
pub fn render(
    view: &RunView,
    offered: &AvailableRunCommandView,
    command: &RunControlCommand,
    reason: &str,
    context: &PageRenderContext,
) -> PageBody {
    let run = &view.summary.id;
    let button_label = label(offered).trim_end_matches('…');
    let markup = html! {
        section.sheet.first {
            h1 { (run) ": " (button_label) "?" }
            p { (title(view)) @if !view.summary.why.is_empty() { ": " (view.summary.why) } }
            p { b { (offered.says) } }
            form method="post" action=(context.url(format_args!("run/{run}/say"))) {
                // Pressing Enter in a field activates the form's first button. This hidden, disabled button prevents
                // that from submitting a command.
                button hidden disabled {}
                input type="hidden" name="page" value=(context.page_id);
                input type="hidden" name="word" value=(command.encode());
                label { "Reason " input name="reason" value=(reason) required autocomplete="off" maxlength="500"; }
                p.do {
                    button.main name="sure" value=(confirmation_token(view, offered)) { (button_label) }
                    a.button href=(context.url(format_args!("run/{run}"))) { "Cancel" }
                    code.soft { (offered.command) }
                }
            }
        }
    };
    let parts = vec![PageFragment { id: "sure", markup }];
    PageBody { title: format!("{run}: {button_label}?"), now: view.now, has_form: true, parts }
}
