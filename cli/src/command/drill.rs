//! `baton drill`: shows when each runbook last moved the primary role successfully, and starts or postpones failover
//! drills.

use baton_model::{ids::GroupName, view::SystemStatusView};
use baton_proto::v1::ActRequest;
use clap::{Args, Subcommand};
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::drills, values::parse_reason};

/// Show, start or postpone failover drills
///
/// Without a subcommand, shows the last success of each runbook that moves the primary role, and the next drill.
#[derive(Debug, Args)]
pub struct FailoverDrillArgs {
    #[command(subcommand)]
    verb: Option<FailoverDrillCommand>,
}

#[derive(Debug, Subcommand)]
enum FailoverDrillCommand {
    /// Start a drill now
    ///
    /// Moves the primary role, and moves it back after the time set in the group file.
    Start(FailoverDrillGroupArgs),
    /// Postpone automatic drills for a week
    #[command(name = "postpone", alias = "put-off")]
    PutOff(FailoverDrillGroupArgs),
}

#[derive(Debug, Args)]
struct FailoverDrillGroupArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
}

impl FailoverDrillArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let (action, FailoverDrillGroupArgs { group, reason }, message) = match &self.verb {
            Some(FailoverDrillCommand::Start(args)) => ("start", args, "the drill is starting; see \"baton runs\""),
            Some(FailoverDrillCommand::PutOff(args)) => ("put-off", args, "automatic drills are postponed for a week"),
            None => {
                let status: SystemStatusView = client.get("status", "").await?;
                let rows = drills::rows(&status.groups);
                session.print_result(&rows, || drills::table(&rows, status.cluster.now, &session.style))?;
                return Ok(CliExitStatus::Done);
            }
        };
        let request = ActRequest {
            request_id: client.request_id(),
            verb: "drill".to_owned(),
            guard: action.to_owned(),
            group: group.to_string(),
            reason: reason.clone(),
            ..ActRequest::default()
        };
        let response: Value = client.act(request).await?;
        session.print_result(&response, || format!("{group}: {message}\n"))?;
        Ok(CliExitStatus::Done)
    }
}
