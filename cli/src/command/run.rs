//! `baton run`: starts any runbook of a group by name.

use baton_model::ids::{GroupName, RunbookName};
use clap::Args;

use super::{
    CliSession,
    schedule::ScheduledStartTime,
    start::{RunStartSubcommand, StartRunArgs},
};
use crate::{exit::CliExitStatus, failure::CliError};

/// Run any runbook of a group
#[derive(Debug, Args)]
pub struct RunRunbookArgs {
    group: GroupName,
    runbook: RunbookName,
    #[command(flatten)]
    start: StartRunArgs,
    /// Schedule the run for this local time: 02:00, "sat 02:00" or "2026-12-05 02:00"
    #[arg(long, value_name = "TIME", conflicts_with_all = ["detach", "accept_data_loss"])]
    at: Option<ScheduledStartTime>,
}

impl RunRunbookArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        match self.at {
            Some(at) => {
                self.start.schedule(session, RunStartSubcommand::Run, &self.group, self.runbook.as_str(), at).await
            }
            None => self.start.perform(session, RunStartSubcommand::Run, &self.group, self.runbook.as_str()).await,
        }
    }
}
