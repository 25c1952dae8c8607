//! `baton cluster`: manages the coordinator cluster.

use std::{path::PathBuf, time::Duration};

use baton_proto::v1::ClusterRequest;
use baton_status::view::{ClusterView, MembershipChangeView};
use clap::{Args, Subcommand};
use tokio::time::Instant;

use super::CliSession;
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::cluster,
    terminal,
    values::{OutputFormat, parse_reason},
};

mod backup;
mod force;
mod init;
mod primary;
mod recover;

/// How often the CLI polls the leader while a membership change is blocked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a membership change may make no progress before the command gives up.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Inspect and manage the coordinator cluster
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct ClusterArgs {
    #[command(subcommand)]
    verb: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    Init(init::ClusterInitArgs),
    /// List the coordinators
    Members,
    /// Transfer leadership to another coordinator
    ///
    /// Runs in progress continue.
    Transfer {
        /// The new leader; defaults to the coordinator with the most complete Raft log
        #[arg(long, value_name = "COORDINATOR")]
        to: Option<String>,
    },
    /// Add coordinators to the cluster
    ///
    /// They must already be running, with an empty data directory.
    Add {
        /// Coordinators that "baton cluster members" lists as waiting to join
        #[arg(required = true, value_name = "COORDINATOR")]
        names: Vec<String>,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Replace a coordinator that lost its disk or is being retired
    Replace {
        #[arg(value_name = "COORDINATOR")]
        old: String,
        /// The replacement; defaults to the same coordinator with an empty data directory
        #[arg(value_name = "BY")]
        by: Option<String>,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Remove coordinators from the cluster
    Remove {
        #[arg(required = true, value_name = "COORDINATOR")]
        names: Vec<String>,
        /// Allow the cluster to shrink to this many voters, even though it then tolerates fewer failures
        #[arg(long, value_name = "VOTES")]
        down_to: Option<u32>,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Recover from permanent loss of quorum with one surviving coordinator
    ForceQuorum(force::ForceQuorumArgs),
    /// Resume operation after the coordinators lost recent state: they were restored from a backup, reverted to an
    /// older state, or bootstrapped again
    Recover(recover::ClusterRecoverArgs),
    /// Confirm the primary of a group after disaster recovery
    ConfirmPrimary(primary::ConfirmPrimaryArgs),
    /// Back up the cluster state to a file
    Backup {
        /// The backup file, from which a new cluster can be restored. Readable only by its owner; an existing file is
        /// replaced
        file: PathBuf,
    },
    /// Verify a backup file
    ///
    /// Works offline, without a cluster.
    CheckBackup {
        /// A file written by "baton cluster backup"
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct MembershipChangeArgs {
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl ClusterArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let view = match &self.verb {
            ClusterCommand::Init(command) => return command.perform(session),
            ClusterCommand::ForceQuorum(command) => return command.perform(session).await,
            ClusterCommand::Recover(command) => return command.perform(session).await,
            ClusterCommand::ConfirmPrimary(command) => return command.perform(session).await,
            ClusterCommand::Backup { file } => return backup::write(session, file).await,
            ClusterCommand::CheckBackup { file } => return backup::check(session, file),
            ClusterCommand::Members => {
                let mut client = session.client()?;
                let view = members(&mut client).await?;
                if let Some(advice) = stale_addresses_warning(&view, client.configured_names().await) {
                    session.print_message(advice)?;
                }
                view
            }
            ClusterCommand::Transfer { to } => transfer(session, &mut session.client()?, to.as_deref()).await?,
            ClusterCommand::Add { names, change } => change.perform(session, "add", names.clone(), None).await?,
            ClusterCommand::Replace { old, by, change } => {
                let names = [Some(old), by.as_ref()].into_iter().flatten().cloned().collect();
                change.perform(session, "replace", names, None).await?
            }
            ClusterCommand::Remove { names, down_to, change } => {
                change.perform(session, "remove", names.clone(), *down_to).await?
            }
        };
        session.print_result(&view, || cluster::members(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}

impl MembershipChangeArgs {
    /// Shows the plan, asks for confirmation and applies the change step by step. Safe to interrupt: repeating the
    /// command resumes it.
    async fn perform(
        &self,
        session: &CliSession,
        verb: &str,
        names: Vec<String>,
        down_to: Option<u32>,
    ) -> Result<ClusterView, CliError> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: verb.to_owned(),
            names,
            reason: self.reason.clone(),
            down_to: down_to.unwrap_or(0),
            request_id: client.request_id(),
            ..ClusterRequest::default()
        };
        let preview: MembershipChangeView = client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        // With JSON output, stdout is reserved for the result. Show the plan only if the operator is prompted.
        if session.format == OutputFormat::Table || !self.yes {
            preview.plan.iter().try_for_each(|sentence| session.print_message(sentence))?;
        }
        // The membership change is already complete, because this command was run before.
        if preview.done {
            return Ok(preview.cluster);
        }
        if !self.yes {
            terminal::confirm("Type yes to continue: ")?;
        }
        let (mut waits, mut since) = (None, Instant::now());
        loop {
            let view: MembershipChangeView = client.cluster(request.clone()).await?;
            if view.done {
                return Ok(view.cluster);
            }
            if view.waits != waits {
                (waits, since) = (view.waits, Instant::now());
                waits.iter().try_for_each(|blocker| {
                    session.print_message(format!("{blocker}; the change continues once this is resolved"))
                })?;
            }
            let Some(blocker) = &waits else { continue };
            if since.elapsed() >= STALL_TIMEOUT {
                let remedy = "Completed steps are kept. Fix the cause, then repeat the command to resume.";
                return Err(CliError::new(
                    CliExitStatus::Waiting,
                    btn::CHANGE_WAITS,
                    format!("the cluster membership change is blocked: {blocker}."),
                    remedy,
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns a warning if none of the coordinators in the CLI's configuration (`configured`) is a voter. Once those
/// coordinators are shut down, the CLI could no longer reach the cluster.
fn stale_addresses_warning(view: &ClusterView, configured: Option<Vec<String>>) -> Option<String> {
    let voters: Vec<_> = view.members.iter().filter(|member| !member.spare).collect();
    let is_known = |configured: &[String]| voters.iter().any(|member| configured.contains(&member.name));
    configured.filter(|configured| !voters.is_empty() && !is_known(configured))?;
    let addresses: Vec<&str> = voters.iter().map(|member| member.address.as_str()).collect();
    Some(format!(
        "None of the configured coordinators is a voter any more. List these addresses under `coordinators`: {}.",
        addresses.join(", ")
    ))
}

async fn members(client: &mut CoordinatorClient) -> Result<ClusterView, CliError> {
    client.list("members", "").await
}

async fn transfer(
    session: &CliSession,
    client: &mut CoordinatorClient,
    to: Option<&str>,
) -> Result<ClusterView, CliError> {
    if let Some(to) = to {
        let view = members(client).await?;
        // Do nothing if the target is already the leader. A transfer would move leadership away and back, causing two
        // elections.
        if view.leader.as_deref() == Some(to) {
            session.print_message(format!("{to} is already the leader; nothing was changed."))?;
            return Ok(view);
        }
    }
    let to = to.unwrap_or_default().to_owned();
    let request = ClusterRequest { verb: "transfer".to_owned(), to, ..ClusterRequest::default() };
    let _: ClusterView = client.cluster(request).await?;
    // Fetch the member list again, now from the new leader. The previous leader's response may not name its successor
    // yet.
    members(client).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cli_warns_when_no_configured_coordinator_is_voter() {
        let member = |name: &str, spare: bool| json!({ "name": name, "address": format!("{name}:7400"), "leader": false, "spare": spare });
        let members = [member("c4", false), member("c5", false), member("c1", true)];
        let view = json!({ "term": 1, "generation": 1, "applied": 1, "members": members });
        let view: ClusterView = serde_json::from_value(view).expect("a valid cluster view");
        let warning = |configured: Option<&[&str]>| {
            stale_addresses_warning(
                &view,
                configured.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
            )
        };
        assert!(warning(Some(&["c1"])).is_some_and(|warning| warning.ends_with("`coordinators`: c4:7400, c5:7400.")));
        assert_eq!([warning(Some(&["c1", "c5"])), warning(None)], [None, None]);
    }
}
