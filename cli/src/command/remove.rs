//! `baton remove`: stops managing a group.

use baton_model::{ids::GroupName, view::GroupView};
use baton_proto::act::ActCommand;
use clap::Args;
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, terminal, values::parse_reason};

/// Remove a group from Baton
///
/// Its services keep running, but Baton no longer supervises them or fails them over.
#[derive(Debug, Args)]
pub struct RemoveGroupArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl RemoveGroupArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let view: GroupView = client.get("group", self.group.as_str()).await?;
        if !self.yes {
            session.print_message(format!(
                "{} remains the primary of {}. Agents will no longer start or stop anything for this group, \
                 and no lease will be renewed. The group's run history will be deleted.",
                view.primary, self.group
            ))?;
            terminal::confirm("Type yes to remove it: ")?;
        }
        let command = ActCommand::RemoveGroup { group: self.group.as_str() };
        let request = command.into_request(client.request_id(), &self.reason);
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} is removed\n", self.group))?;
        Ok(CliExitStatus::Done)
    }
}
