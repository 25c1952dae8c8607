//! `baton cluster recover`: resumes operation after the coordinators were restored or reverted to an older state.
//!
//! The agents may have seen a higher cluster generation, group epoch or run number than the restored coordinators know.
//! The command raises each of these counters above the agents' values.

use baton_proto::v1::ClusterRequest;
use baton_status::view::MembershipChangeView;
use clap::Args;

use super::{CliSession, force::confirm_with_name};
use crate::{exit::CliExitStatus, failure::CliError, output::cluster, values::parse_reason};

#[derive(Debug, Args)]
pub struct ClusterRecoverArgs {
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    pub(super) reason: String,
    /// Proceed even if up to this many agents are disconnected or too old to report their connections. First check by
    /// hand that they reach no other coordinator
    #[arg(long = "unreachable-agents", value_name = "HOSTS")]
    pub(super) unheard: Option<u32>,
    /// The cluster's name, instead of typing it to confirm
    #[arg(long, value_name = "NAME")]
    pub(super) cluster: Option<String>,
}

impl ClusterRecoverArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: "recover".to_owned(),
            reason: self.reason.clone(),
            unheard: self.unheard.unwrap_or(0),
            request_id: client.request_id(),
            ..ClusterRequest::default()
        };
        let mut view: MembershipChangeView =
            client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        view.plan.iter().try_for_each(|sentence| session.print_message(sentence))?;
        if !view.done {
            let typed = confirm_with_name(self.cluster.as_deref())?;
            view = client.cluster(ClusterRequest { typed, ..request }).await?;
            session.print_message("Recovered. \"baton status\" lists the groups whose primary you must confirm.")?;
        }
        session.print_result(&view.cluster, || cluster::members(&view.cluster, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
