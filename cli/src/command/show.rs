//! `baton show`: prints the details of one run.

use baton_status::view::{RunView, SiteMoveView};
use clap::Args;

use super::CliSession;
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    output::{run, site},
    values::RunOrSiteMove,
};

/// Show a run's steps, tasks, output, errors and history
#[derive(Debug, Args)]
pub struct ShowRunArgs {
    /// The run ID, such as pom-17, or a site move, such as site/east-3
    run: RunOrSiteMove,
}

impl ShowRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if let RunOrSiteMove::SiteMove(id) = &self.run {
            let view: SiteMoveView = session.client()?.get("site-move", &id.to_string()).await?;
            session.print_result(&view, || site::render_move(&view, &session.style))?;
            return Ok(CliExitStatus::Done);
        }
        let view: RunView = session.client()?.get("run", &self.run.to_string()).await?;
        session.print_result(&view, || run::show(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
