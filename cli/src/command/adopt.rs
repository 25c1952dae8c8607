//! `baton adopt`: records a change of primary that was made outside Baton.

use baton_model::{ids::GroupName, runbook::ADOPT};
use clap::Args;

use super::{
    CliSession,
    schedule::not_schedulable,
    start::{RunStartSubcommand, StartRunArgs},
};
use crate::{exit::CliExitStatus, failure::CliError};

/// Record a change of primary that was made outside Baton
///
/// Updates Baton's record and stops no service. Runs the group's `adopt` runbook, if it has one.
#[derive(Debug, Args)]
#[command(
    mut_arg("to", |arg| arg.help("The member that is now primary; defaults to the one that reports being primary")),
    mut_arg("reason", |arg| arg.default_value(None::<&'static str>).required(true))
)]
pub struct AdoptArgs {
    group: GroupName,
    #[command(flatten)]
    start: StartRunArgs,
    /// Not supported by this command. The option exists only so that Baton can explain why, instead of suggesting
    /// --accept-data-loss
    #[arg(long, value_name = "TIME", hide = true)]
    at: Option<String>,
}

impl AdoptArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if self.at.is_some() {
            return Err(not_schedulable(&self.group, ADOPT));
        }
        self.start.perform(session, RunStartSubcommand::Run, &self.group, ADOPT).await
    }
}
