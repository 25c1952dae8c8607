//! `baton restart`: runs a group's `restart` runbook.

use baton_model::ids::GroupName;
use clap::Args;

use super::{
    CliSession,
    start::{InPlaceRunArgs, RunStartSubcommand},
};
use crate::{exit::CliExitStatus, failure::CliError};

/// Restart the servers that need it, one at a time
///
/// Runs the group's `restart` runbook.
#[derive(Debug, Args)]
pub struct RestartArgs {
    group: GroupName,
    #[command(flatten)]
    run: InPlaceRunArgs,
}

impl RestartArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.run.to_start_args().perform(session, RunStartSubcommand::Run, &self.group, "restart").await
    }
}
