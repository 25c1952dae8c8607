//! `baton drain`: takes a member out of service, after a switchover if it is the primary.

use baton_model::ids::{GroupName, MemberName};
use baton_status::view::GroupView;
use clap::Args;

use super::{
    CliSession,
    plan_arguments::RunbookPlanArgs,
    start::{RunStartSubcommand, StartRunArgs},
};
use crate::{exit::CliExitStatus, failure::CliError, values::KeyValueArg};

const RUNBOOK: &str = "drain";

/// Take a member out of service, for example before a reboot
///
/// Switches over first if the member is the primary, and then runs the group's `drain` runbook. The server keeps
/// running. `baton rejoin` puts the member back into service.
#[derive(Debug, Args)]
pub struct DrainArgs {
    group: GroupName,
    member: MemberName,
    /// The member to promote if this one is the primary; required if there is more than one candidate
    #[arg(long, value_name = "MEMBER")]
    to: Option<MemberName>,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl DrainArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let start = |to: Option<MemberName>, inputs: Vec<KeyValueArg>| StartRunArgs {
            arguments: RunbookPlanArgs { to, inputs, reason: self.reason.clone(), overrides: Vec::new() },
            yes: self.yes,
            ..StartRunArgs::default()
        };

        let group: GroupView = session.client()?.get("group", self.group.as_str()).await?;
        // Without the runbook, the second run is refused, and the role must not have moved by then.
        if group.primary == self.member && group.runbooks.iter().any(|runbook| runbook.name.as_str() == RUNBOOK) {
            let switchover = start(self.to.clone(), Vec::new());
            let exit = switchover.perform(session, RunStartSubcommand::Switchover, &self.group, "switchover").await?;
            if exit != CliExitStatus::Done {
                return Ok(exit);
            }
        }

        let member = KeyValueArg { name: "member".to_owned(), value: self.member.to_string() };
        start(None, vec![member]).perform(session, RunStartSubcommand::Run, &self.group, RUNBOOK).await
    }
}
