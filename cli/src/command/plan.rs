//! `baton plan`: a dry run against the real hosts.

use baton_model::ids::{GroupName, RunbookName};
use clap::Args;

use super::{
    CliSession,
    plan_arguments::RunbookPlanArgs,
    site_arguments::{SiteMoveArgs, usage_error},
};
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    output::{plan, site},
};

/// Show what a runbook would do, without changing anything
///
/// Lists every step and what would change on each host.
#[derive(Debug, Args)]
pub struct PlanCommandArgs {
    /// The group. With --from: switchover or failover
    group: GroupName,
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    runbook: Option<RunbookName>,
    #[command(flatten)]
    site: SiteMoveArgs,
    #[command(flatten)]
    arguments: RunbookPlanArgs,
}

impl PlanCommandArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let Some(runbook) = &self.runbook else { return self.plan_site(session).await };
        self.site.check_unused()?;
        let request = self.arguments.request(&self.group, runbook.as_str())?;
        let view = session.client()?.plan(request).await?;
        session.print_result(&view, || plan::render(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }

    async fn plan_site(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let forced = match self.group.as_str() {
            "switchover" => false,
            "failover" => true,
            other => {
                let message = format!("a site move is a switchover or a failover, not {other:?}.");
                return Err(usage_error(message, "To use another runbook for a group, add --runbook GROUP=RUNBOOK."));
            }
        };
        let view = session.client()?.plan_site(self.site.request(&self.arguments, forced)?).await?;
        session.print_result(&view, || {
            let plans = view.groups.iter().map(|group| plan::render(&group.preview, &session.style) + "\n");
            plans.collect::<String>() + &site::render_plan(&view, &session.style)
        })?;
        view.start_blocker()
            .map_or(Ok(CliExitStatus::Done), |fault| Err(CliError { exit: CliExitStatus::Refused, fault }))
    }
}
