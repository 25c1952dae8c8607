//! `baton failover`: a forced change of primary, for when the old primary is lost.

use baton_model::ids::GroupName;
use clap::Args;

use super::{
    CliSession,
    schedule::not_schedulable,
    start::{RunStartSubcommand, StartRunArgs},
};
use crate::{exit::CliExitStatus, failure::CliError};

/// Force a failover when the primary is lost (may lose data)
///
/// Runs the group's `failover` runbook.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    group: GroupName,
    #[command(flatten)]
    start: StartRunArgs,
    /// Not supported by this command. The option exists only so that Baton can explain why, instead of suggesting
    /// --accept-data-loss
    #[arg(long, value_name = "TIME", hide = true)]
    at: Option<String>,
}

impl FailoverArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if self.at.is_some() {
            return Err(not_schedulable(&self.group, "failover"));
        }
        self.start.perform(session, RunStartSubcommand::Failover, &self.group, "failover").await
    }
}
