//! `baton runs`: lists runs, newest first.

use baton_model::{ids::GroupName, view::RunSummary};
use clap::Args;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::run};

/// List runs, newest first
#[derive(Debug, Args)]
pub struct ListRunsArgs {
    /// Show only the runs of this group
    group: Option<GroupName>,
}

pub fn sort_newest_first(runs: &mut [RunSummary]) {
    runs.sort_by(|a, b| (b.started.when, &b.id).cmp(&(a.started.when, &a.id)));
}

impl ListRunsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let group = self.group.as_ref().map(GroupName::as_str).unwrap_or_default();
        let mut runs: Vec<RunSummary> = session.client()?.list("runs", group).await?;
        sort_newest_first(&mut runs);
        session.print_result(&runs, || run::list(&runs, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
