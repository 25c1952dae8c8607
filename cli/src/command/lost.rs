//! `baton lost`: declares that a member will never rejoin its group, typically the old primary after a failover.

use baton_model::ids::{GroupName, MemberName};
use baton_proto::v1::ActRequest;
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
        let request = ActRequest {
            request_id: client.request_id(),
            verb: "lost".to_owned(),
            reason: self.reason.clone(),
            group: self.group.to_string(),
            member: self.member.to_string(),
            guard: if self.anyway { "anyway".to_owned() } else { String::new() },
            ..ActRequest::default()
        };
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} of {} is declared lost\n", self.member, self.group))?;
        Ok(CliExitStatus::Done)
    }
}
