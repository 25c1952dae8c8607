//! `baton cluster confirm-primary`: confirms a group's primary after disaster recovery.

use baton_model::ids::{GroupName, MemberName};
use baton_proto::act::ActCommand;
use clap::Args;
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError};

#[derive(Debug, Args)]
pub struct ConfirmPrimaryArgs {
    group: GroupName,
    /// The member that is primary now. Primary-only components on other members are stopped
    member: MemberName,
    /// The reason, for the audit trail
    #[arg(short, long)]
    reason: String,
    /// Confirm even if a primary-only component is running on another member
    #[arg(long)]
    anyway: bool,
}

impl ConfirmPrimaryArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let command = ActCommand::ConfirmPrimary {
            group: self.group.as_str(),
            member: self.member.as_str(),
            anyway: self.anyway,
        };
        let request = command.into_request(client.request_id(), &self.reason);
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} is primary of {}\n", self.member, self.group))?;
        Ok(CliExitStatus::Done)
    }
}
