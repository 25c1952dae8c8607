//! `baton cluster confirm-primary`: confirms a group's primary after disaster recovery.

use baton_model::ids::{GroupName, MemberName};
use baton_proto::v1::ActRequest;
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
        let request = ActRequest {
            request_id: client.request_id(),
            verb: "primary".to_owned(),
            reason: self.reason.clone(),
            group: self.group.to_string(),
            member: self.member.to_string(),
            guard: if self.anyway { "anyway".to_owned() } else { String::new() },
            ..ActRequest::default()
        };
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} is primary of {}\n", self.member, self.group))?;
        Ok(CliExitStatus::Done)
    }
}
