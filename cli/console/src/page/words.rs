//! The commands that a run takes, as buttons. The coordinators send them with their effects.

use baton_model::{
    author::Actor,
    view::{RunView, WordView},
};
use baton_platform::identity::Role;
use maud::{Markup, html};

use super::{Reader, run::wants_a_word};
use crate::run_commands::Word;

/// Each button stands with the command that it gives. One that this reader may not use is shown too, and says why.
pub fn words(view: &RunView, reader: &Reader) -> Markup {
    let run = &view.summary.id;
    // A run that is being aborted takes no commands.
    if view.summary.over || view.summary.phase == "aborting" {
        return Markup::default();
    }
    if view.words.is_empty() {
        return html! { p.soft { "Coordinators of an older version do not tell what can be said to it: " code { "baton --help" } } };
    }
    let form = html! {
        form.words.noprint method="post" action=(reader.to(format_args!("run/{run}/say"))) {
            // Enter in the field below presses the first button, so that one must do nothing.
            button hidden disabled {}
            input type="hidden" name="page" value=(reader.page);
            label { span { "Why, for the record" } input name="reason" autocomplete="off" maxlength="500"; }
            @for (number, word) in view.words.iter().enumerate() { (button(word, number == 0, view, reader)) }
        }
    };
    if wants_a_word(view) {
        return form;
    }
    html! { details { summary { "What can be said to it" } (form) } }
}

fn button(offered: &WordView, is_first: bool, view: &RunView, reader: &Reader) -> Markup {
    let word = Word::of(offered, &view.summary.id);
    let dead = dead(offered, word.as_ref(), view, reader);
    let carried = word.as_ref().map(Word::carried).unwrap_or_default();
    html! {
        div.word {
            button.main[is_first] name="word" value=(carried) disabled[dead.is_some()] { (label(offered)) }
            div {
                (offered.says)
                @if let Some(why) = dead { ". " span.wait { (why) } }
                code { (offered.command) }
            }
        }
    }
}

/// Why this reader cannot press it.
fn dead(offered: &WordView, word: Option<&Word>, view: &RunView, reader: &Reader) -> Option<String> {
    let is_own = view.summary.started.who == Actor::Operator(reader.who.clone());
    match offered.role.parse::<Role>() {
        _ if reader.read_only => Some("These pages only look".to_owned()),
        Ok(least) if reader.role < least => Some(format!("It takes the role {least}, and you are {}", reader.role)),
        _ if offered.verb == "approve" && is_own => Some("You started it: a second person approves".to_owned()),
        _ if word.is_none() => Some("It can only be typed".to_owned()),
        _ => offered.refused.as_ref().map(|why| format!("Not allowed: {}", why.trim_end_matches('.'))),
    }
}

/// A button's text. It ends with `…` if a confirmation follows.
pub fn label(offered: &WordView) -> &str {
    match offered.verb.as_str() {
        "resume" => "Go on",
        "retry" => "Try again",
        "skip" => "Go on without it…",
        "abort" => "End the run…",
        "confirm" => "It is so",
        "approve" => "Approve",
        "override" => "Do not wait…",
        other => other,
    }
}
