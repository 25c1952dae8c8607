//! The confirmation page for an irreversible command to a run or a site move. It shows the command's effect.

use baton_model::{digest::Digest, time::Moment};
use baton_status::view::{AvailableRunCommandView, RunView};
use maud::html;

use super::{PageBody, PageRenderContext, Tab, run::title, run_buttons::label, widgets};
use crate::{format::capitalize, run_commands::RunControlCommand};

pub struct Confirmation {
    pub subject: String,
    /// The path of the subject's page.
    pub path: String,
    pub state: String,
    /// Changes when the effect of the command does, which voids an earlier confirmation.
    pub token: String,
    pub offered: AvailableRunCommandView,
    pub now: Moment,
}

impl Confirmation {
    pub fn for_run(view: &RunView, offered: &AvailableRunCommandView) -> Self {
        let run = &view.summary;
        let facts = format!("{} {} {}", run.phase, view.transferred, offered.command);
        Self {
            subject: run.id.to_string(),
            path: format!("run/{}", run.id),
            state: if run.why.is_empty() { title(view) } else { format!("{}: {}", title(view), run.why) },
            token: Digest::of_bytes(facts.as_bytes()).short().to_owned(),
            offered: offered.clone(),
            now: view.now,
        }
    }

    /// `reason` is the text that the operator has already entered.
    pub fn render(&self, command: &RunControlCommand, reason: &str, context: &PageRenderContext) -> PageBody {
        let (verb, url) = (label(&self.offered).trim_end_matches('…'), context.url(&self.path));
        let question = format!("{}: {verb}?", self.subject);
        let markup = html! {
            (widgets::plain_head(&question, &self.state))
            form.card.danger.body.prose method="post" action={ (url) "/say" } {
                (widgets::ignore_enter())
                input type="hidden" name="page" value=(context.page_id);
                input type="hidden" name="word" value=(command.encode());
                p { b { (capitalize(&self.offered.says)) "." } }
                (widgets::reason_field(reason, true))
                div.buttons {
                    button.button.danger name="sure" value=(self.token) { (verb) } a.button href=(url) { "Cancel" }
                }
                (widgets::command(&self.offered.command))
            }
        };
        PageBody::new(Tab::Runs, question, self.now, vec![("confirm", markup)])
    }
}
