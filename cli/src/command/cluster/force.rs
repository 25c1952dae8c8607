//! `baton cluster force-quorum`: continues with one coordinator after the majority is permanently lost.
//!
//! The operator confirms with the cluster name instead of "yes", because this can lose committed changes and is
//! irreversible.

use baton_model::outcome::Fault;
use baton_proto::v1::ClusterRequest;
use baton_status::view::MembershipChangeView;
use clap::Args;

use super::{CliSession, members, recover::ClusterRecoverArgs};
use crate::{exit::CliExitStatus, failure::CliError, output::cluster, terminal};

#[derive(Debug, Args)]
pub struct ForceQuorumArgs {
    /// The surviving coordinator: the one with the most complete Raft log
    #[arg(value_name = "COORDINATOR")]
    name: String,
    /// The coordinators that have permanently lost their disks; the list must include every unreachable coordinator
    #[arg(long, required = true, value_delimiter = ',', value_name = "COORDINATORS")]
    gone: Vec<String>,
    #[command(flatten)]
    recovery: ClusterRecoverArgs,
}

impl ForceQuorumArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: "force-quorum".to_owned(),
            to: self.name.clone(),
            // Tolerate spaces and empty items in the list.
            names: self.gone.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect(),
            reason: self.recovery.reason.clone(),
            unheard: self.recovery.unheard.unwrap_or(0),
            ..ClusterRequest::default()
        };
        let preview: MembershipChangeView = client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        preview.plan.iter().try_for_each(|sentence| session.print_message(sentence))?;
        let typed = confirm_with_name(self.recovery.cluster.as_deref())?;
        let _: MembershipChangeView = client.cluster(ClusterRequest { typed, ..request }).await?;
        // The coordinator restarts and then becomes the leader.
        let view = members(&mut client).await.map_err(|failure| self.explain_slow_restart(failure))?;
        session.print_result(&view, || cluster::members(&view, &session.style))?;
        session.print_message("\"baton status\" lists the groups whose primary you must confirm.")?;
        Ok(CliExitStatus::Done)
    }

    /// Replaces the remedy in the error for a surviving coordinator that did not restart in time. The default remedy
    /// would imply that force-quorum had no effect, but the coordinator has already accepted the command.
    fn explain_slow_restart(&self, failure: CliError) -> CliError {
        let name = &self.name;
        let remedy = format!(
            "{name} accepted the command and is restarting as the only coordinator. Run \"baton cluster \
             members\" to see when it is the leader."
        );
        CliError { exit: failure.exit, fault: Fault { remedy, ..failure.fault } }
    }
}

/// Prompts for the cluster name, unless `--cluster` supplied it.
pub(super) fn confirm_with_name(given: Option<&str>) -> Result<String, CliError> {
    if let Some(name) = given {
        return Ok(name.to_owned());
    }
    if !terminal::is_interactive() {
        let remedy = "Nothing was changed. Pass --cluster NAME in non-interactive use.";
        let message = "cannot prompt for the cluster name: there is no terminal.";
        return Err(CliError::new(CliExitStatus::Refused, btn::NOT_CONFIRMED, message, remedy));
    }
    terminal::prompt("Type the cluster name to continue, or anything else to cancel: ")
}
