//! `baton auto`: pauses, resumes or rearms the automatic failover of a group.

use baton_model::ids::GroupName;
use baton_proto::act::{ActCommand, AutoAction};
use clap::{Args, Subcommand};
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::text};

/// Pause, resume or rearm the automatic failover of a group
#[derive(Debug, Args)]
pub struct AutoFailoverArgs {
    #[command(subcommand)]
    word: AutoFailoverCommand,
}

#[derive(Debug, Subcommand)]
enum AutoFailoverCommand {
    /// Pause automatic failover and drills until they are resumed
    Pause {
        #[command(flatten)]
        args: AutoFailoverGroupArgs,
        /// Also suspend the lease, so that the service keeps running while all of Baton is stopped
        #[arg(long)]
        keep_running: bool,
    },
    /// Resume paused automatic failover
    Resume(AutoFailoverResumeArgs),
    /// Allow automatic failover again after you have checked the group
    ///
    /// Also marks the group's aborted runs as resolved.
    Rearm(AutoFailoverGroupArgs),
}

#[derive(Debug, Args)]
struct AutoFailoverGroupArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long)]
    reason: String,
}

#[derive(Debug, Args)]
struct AutoFailoverResumeArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
}

impl AutoFailoverArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        // The message describes the resulting state, such as "automatic failover is armed", because the command may
        // have changed nothing. `resume` and `rearm` succeed even if the group is already in that state.
        let (action, group, reason, state) = match &self.word {
            AutoFailoverCommand::Pause { args, keep_running: true } => {
                let state = "automatic failover is paused, and the service keeps running without Baton";
                (AutoAction::PauseKeepRunning, &args.group, &args.reason, state)
            }
            AutoFailoverCommand::Pause { args, keep_running: false } => {
                (AutoAction::Pause, &args.group, &args.reason, "automatic failover is paused")
            }
            AutoFailoverCommand::Resume(args) => {
                (AutoAction::Resume, &args.group, &args.reason, "automatic failover is not paused")
            }
            AutoFailoverCommand::Rearm(args) => {
                (AutoAction::Rearm, &args.group, &args.reason, "automatic failover is armed")
            }
        };
        let mut client = session.client()?;
        let command = ActCommand::AutoFailover { group: group.as_str(), action };
        let request = command.into_request(client.request_id(), reason);
        let response: Value = client.act(request).await?;
        session.print_result(&response, || {
            let settled = response["settled"].as_str();
            let settled =
                settled.map_or_else(String::new, |run| format!("{group}: aborted run {run} is marked as resolved\n"));
            match response["cannot_act"].as_str() {
                Some(blocker) => {
                    format!("{settled}{group}: automatic failover cannot act: {}\n", text::one_line(blocker))
                }
                None => format!("{settled}{group}: {state}\n"),
            }
        })?;
        Ok(CliExitStatus::Done)
    }
}
