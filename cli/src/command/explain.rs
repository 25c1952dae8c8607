//! `baton explain`: prints the entry of an error code from the built-in catalogue.

use btn::catalogue::{self, ErrorCode};
use clap::Args;
use serde_json::json;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::explanation::format_explanation};

/// Explain the cause and remedy of an error code
///
/// Works offline, without a cluster or a configuration.
#[derive(Debug, Args)]
pub struct ExplainErrorArgs {
    /// The error code, such as BTN-0833, btn-0833 or 833
    code: String,
}

impl ExplainErrorArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let error_code: ErrorCode = self.code.parse().map_err(|reason| {
            let remedy = "Give the code at the start of the error message, such as BTN-0833, or only its number.";
            CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, format!("{reason}."), remedy)
        })?;
        let (subject, explanation) = catalogue::find(error_code).ok_or_else(|| {
            let remedy =
                "Check the number. If a newer coordinator or agent reported it, use the baton of that version.";
            CliError::new(
                CliExitStatus::Usage,
                btn::INVALID_ARGUMENT,
                format!("unknown error code {error_code}."),
                remedy,
            )
        })?;
        let pages: Vec<String> =
            explanation.see.iter().chain([&subject.page()]).map(|page| format!("docs/{page}")).collect();
        let document = json!({
            "code": error_code.to_string(),
            "title": explanation.title,
            "subject": subject.title,
            "cause": explanation.cause,
            "remedy": explanation.remedy,
            "see": pages,
        });
        session.print_result(&document, || format_explanation(error_code, explanation, &pages, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
