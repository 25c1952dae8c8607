//! `baton runs`: lists runs, newest first.

use baton_model::ids::GroupName;
use baton_status::view::{RunSummary, SiteMoveView};
use clap::Args;

use super::CliSession;
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    output::{run, site},
};

/// List runs, newest first
#[derive(Debug, Args)]
pub struct ListRunsArgs {
    /// Show only the runs of this group
    group: Option<GroupName>,
    /// List the site moves instead
    #[arg(long, conflicts_with = "group")]
    sites: bool,
}

pub fn sort_newest_first(runs: &mut [RunSummary]) {
    runs.sort_by(|a, b| (b.started.when, &b.id).cmp(&(a.started.when, &a.id)));
}

impl ListRunsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if self.sites {
            let moves: Vec<SiteMoveView> = session.client()?.list("site-moves", "").await?;
            session.print_result(&moves, || site::render_list(&moves, &session.style))?;
            return Ok(CliExitStatus::Done);
        }
        let group = self.group.as_ref().map(GroupName::as_str).unwrap_or_default();
        let mut runs: Vec<RunSummary> = session.client()?.list("runs", group).await?;
        sort_newest_first(&mut runs);
        session.print_result(&runs, || run::list(&runs, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
