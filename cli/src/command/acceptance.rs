//! Asks the operator to accept possible data loss by typing the group name. The acceptance is valid for one run only.
//!
//! Nothing else counts as acceptance: not `--yes`, not an acceptance for an earlier run, and not a misspelled name.

use baton_model::data_loss::DataLossEstimate;
use baton_status::view::PlanView;

use crate::{exit::CliExitStatus, failure::CliError, terminal};

/// Whether and how the operator accepted data loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataLossConsent {
    /// The plan cannot lose data, and the operator did not accept data loss for this run anyway.
    NotNeeded,
    /// Passed with `--accept-data-loss=GROUP`, as in a script.
    Given(String),
    /// Typed at the interactive prompt.
    Typed(String),
}

impl DataLossConsent {
    /// Returns the group name to send to the coordinator, or an empty string.
    pub fn accepted_name(&self) -> &str {
        match self {
            DataLossConsent::NotNeeded => "",
            DataLossConsent::Given(name) | DataLossConsent::Typed(name) => name,
        }
    }
}

/// Obtains the operator's consent to possible data loss.
///
/// `option` is the value of `--accept-data-loss`, and is empty if the flag was given without a group name. `yes` is the
/// `--yes` flag, which skips the prompt only if the plan has no data-loss estimate.
pub fn obtain_consent(view: &PlanView, option: Option<&str>, yes: bool) -> Result<DataLossConsent, CliError> {
    let (group, runbook, loses) = (view.plan.group.as_str(), &view.plan.runbook, view.needs_acceptance());
    let verdict = match view.data_at_risk.first().filter(|_| !view.plan.loses_data) {
        Some(risk) => risk.clone(),
        None => view.bill.as_ref().map_or_else(|| "unknown".to_owned(), DataLossEstimate::verdict),
    };
    let refused = |code: &str, message: String| {
        let read = if loses { "Review the data-loss estimate, and pass" } else { "Pass" };
        let remedy = format!("Nothing was started. {read} --accept-data-loss={group} if you accept it.");
        Err(CliError::new(CliExitStatus::Refused, code, message, remedy))
    };
    match option {
        None if loses => refused(
            btn::LOSS_NOT_ACCEPTED,
            format!("runbook {runbook} of {group} can lose data, and the loss was not accepted: {verdict}."),
        ),
        None => Ok(DataLossConsent::NotNeeded),
        Some("") if !loses && (yes || !terminal::is_interactive()) => Ok(DataLossConsent::NotNeeded),
        Some("") if !terminal::is_interactive() => refused(
            btn::LOSS_NOT_ACCEPTED,
            format!("cannot prompt for the group name to accept data loss, because there is no terminal: {verdict}."),
        ),
        Some("") => {
            let question = "Type the group name to accept possible data loss and start, or anything else to cancel: ";
            check_group_name(group, terminal::prompt(question)?, DataLossConsent::Typed)
                .or_else(|message| refused(btn::WRONG_GROUP_TYPED, message))
        }
        // Check the given group name even if the plan has no data-loss estimate. The acceptance still matters, because
        // a runbook step may depend on it.
        Some(name) => check_group_name(group, name.to_owned(), DataLossConsent::Given)
            .or_else(|message| refused(btn::WRONG_GROUP_TYPED, message)),
    }
}

fn check_group_name(
    group: &str,
    typed: String,
    consent: impl Fn(String) -> DataLossConsent,
) -> Result<DataLossConsent, String> {
    if typed == group {
        return Ok(consent(typed));
    }
    Err(format!("data loss was not accepted: expected the group name {group:?}, got {typed:?}."))
}

/// Serializes the data-loss estimate that the operator saw, so that the coordinator can compare it with its own
/// estimate.
pub fn serialize_estimate(estimate: &DataLossEstimate) -> Vec<u8> {
    serde_json::to_vec(estimate).expect("a data-loss estimate serializes to JSON")
}
