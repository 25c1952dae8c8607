//! `baton plan`: a dry run against the real hosts.

use baton_model::ids::{GroupName, RunbookName};
use clap::Args;

use super::{CliSession, plan_arguments::RunbookPlanArgs};
use crate::{exit::CliExitStatus, failure::CliError, output::plan};

/// Show what a runbook would do, without changing anything
///
/// Lists every step and what would change on each host.
#[derive(Debug, Args)]
pub struct PlanCommandArgs {
    group: GroupName,
    runbook: RunbookName,
    #[command(flatten)]
    arguments: RunbookPlanArgs,
}

impl PlanCommandArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let request = self.arguments.request(&self.group, self.runbook.as_str())?;
        let view = session.client()?.plan(request).await?;
        session.print_result(&view, || plan::render(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
