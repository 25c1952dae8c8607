//! `baton apply`: creates or updates groups, access rules and notification channels.

use std::path::PathBuf;

use baton_model::view::ApplyResultView;
use baton_proto::v1::{ApplyRequest, SourceFile};
use clap::Args;

use super::{CliSession, check};
use crate::{
    exit::CliExitStatus, failure::CliError, output::groups, products::unsafe_copy_warnings, values::OutputFormat,
};

/// Create or update groups, access rules or notification channels
#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Show what would change without applying it
    #[arg(long)]
    dry_run: bool,
}

impl ApplyArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let loaded_files = check::load_valid_files(session, &self.files, "nothing was applied")?;
        for warning in unsafe_copy_warnings(&loaded_files.files) {
            session.print_message(format!("warning: {warning}"))?;
        }
        let mut client = session.client()?;
        let request = ApplyRequest {
            request_id: client.request_id(),
            files: loaded_files.files.iter().cloned().map(|(path, text)| SourceFile { path, text }).collect(),
            reason: self.reason.clone(),
            dry_run: self.dry_run,
        };
        let mut view: ApplyResultView = client.apply(request).await?;
        for change in &mut view.changes {
            change.warnings = loaded_files.locate_formatted(&change.warnings);
        }
        session.print_result(&view, || groups::applied(&view, &session.style))?;
        // JSON output already includes the warnings.
        for change in view.changes.iter().filter(|_| session.format == OutputFormat::Table) {
            for warning in &change.warnings {
                session.print_message(format!("{}: {warning}.", change.group))?;
            }
        }
        for warning in view.notices.iter().flat_map(|notices| &notices.warnings) {
            session.print_message(format!("{warning}."))?;
        }
        if self.dry_run {
            session.print_message("Dry run: nothing was changed.")?;
        }
        Ok(CliExitStatus::Done)
    }
}
