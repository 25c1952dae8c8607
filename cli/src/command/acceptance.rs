//! The acceptance of a loss of data: the operator types the group's name, for one run.
//!
//! Nothing else accepts a loss: not `--yes`, not a former run, and not a name that is only nearly right.

use baton_model::{bill::Bill, view::PlanView};

use crate::{
    exit::Exit,
    failure::{Failure, code},
    terminal,
};

/// An operator's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Consent {
    /// The plan has no bill, and no name was given.
    NotNeeded,
    /// By the option, as a script does.
    Given(String),
    /// As an answer to the question.
    Typed(String),
}

impl Consent {
    /// As it goes to the coordinator.
    pub fn word(&self) -> &str {
        match self {
            Consent::NotNeeded => "",
            Consent::Given(word) | Consent::Typed(word) => word,
        }
    }
}

/// `option` is the value of `--accept-data-loss`; empty if it was given without a name. `yes` is `--yes`, which avoids
/// the question only if the plan has no bill.
pub fn of(view: &PlanView, option: Option<&str>, yes: bool) -> Result<Consent, Failure> {
    let (group, runbook, loses) = (view.plan.group.as_str(), &view.plan.runbook, view.needs_acceptance());
    let verdict = match view.data_at_risk.first().filter(|_| !view.plan.loses_data) {
        Some(risk) => risk.clone(),
        None => view.bill.as_ref().map_or_else(|| "unknown".to_owned(), Bill::verdict),
    };
    let refused = |code: &str, message: String| {
        let read = if loses { "Read the bill, and give" } else { "Give" };
        let remedy = format!("Nothing was started. {read} --accept-data-loss={group} if you accept it.");
        Err(Failure::new(Exit::Refused, code, message, remedy))
    };
    match option {
        None if loses => refused(
            code::NOT_ACCEPTED,
            format!("runbook {runbook} of {group} can lose data, and nobody has accepted that: {verdict}."),
        ),
        None => Ok(Consent::NotNeeded),
        Some("") if !loses && (yes || !terminal::can_ask()) => Ok(Consent::NotNeeded),
        Some("") if !terminal::can_ask() => refused(
            code::NOT_ACCEPTED,
            format!(
                "to accept the loss of data, the group's name is typed, and there is no terminal to type it on: {verdict}."
            ),
        ),
        Some("") => {
            let question =
                "Type the name of the group to accept that data may be lost and start, anything else to leave it: ";
            judged(group, terminal::ask(question)?, Consent::Typed)
                .or_else(|message| refused(code::WRONG_NAME, message))
        }
        // This holds also if the plan has no bill: a step may pass the acceptance on.
        Some(name) => {
            judged(group, name.to_owned(), Consent::Given).or_else(|message| refused(code::WRONG_NAME, message))
        }
    }
}

fn judged(group: &str, typed: String, consent: impl Fn(String) -> Consent) -> Result<Consent, String> {
    if typed == group {
        return Ok(consent(typed));
    }
    Err(format!("the loss of data is not accepted: {typed:?} was typed, not {group:?}."))
}

/// The bill as the coordinator compares it.
pub fn as_shown(bill: &Bill) -> Vec<u8> {
    serde_json::to_vec(bill).expect("a bill has string keys")
}
