//! `baton show`: prints the details of one run.

use baton_model::{ids::RunId, view::RunView};
use clap::Args;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::run};

/// Show a run's steps, tasks, output, errors and history
#[derive(Debug, Args)]
pub struct ShowRunArgs {
    /// The run ID, such as pom-17
    run: RunId,
}

impl ShowRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let view: RunView = session.client()?.get("run", &self.run.to_string()).await?;
        session.print_result(&view, || run::show(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
