//! `baton lost`: declares that a member will never rejoin its group, typically the old primary after a failover.

use baton_model::ids::{GroupName, MemberName};
use baton_proto::act::ActCommand;
use clap::Args;
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError};

/// Declare that a member will never rejoin its group
///
/// The primary role can then move again without waiting for that member.
#[derive(Debug, Args)]
pub struct DeclareMemberLostArgs {
    group: GroupName,
    member: MemberName,
    /// The reason, for the audit trail
    #[arg(short, long)]
    reason: String,
    /// Proceed even if the member is a standby whose agents are connected
    #[arg(long)]
    anyway: bool,
}

impl DeclareMemberLostArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let command =
            ActCommand::DeclareLost { group: self.group.as_str(), member: self.member.as_str(), anyway: self.anyway };
        let request = command.into_request(client.request_id(), &self.reason);
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} of {} is declared lost\n", self.member, self.group))?;
        Ok(CliExitStatus::Done)
    }
}
