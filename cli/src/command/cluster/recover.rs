//! `baton cluster recover`: continues above the generation, epochs and run numbers that the agents report.

use baton_model::view::MembersChangeView;
use baton_proto::v1::ClusterRequest;
use clap::Args;

use super::{Session, force::confirm_with_name};
use crate::{exit::Exit, failure::Failure, output::cluster, values::reason};

#[derive(Debug, Args)]
pub struct Recover {
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = reason)]
    reason: String,
    /// Accept this many disconnected hosts, after checking that they reach no other coordinator
    #[arg(long, value_name = "HOSTS")]
    unheard: Option<u32>,
    /// The cluster's name, instead of typing it to confirm
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

impl Recover {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: "recover".to_owned(),
            reason: self.reason.clone(),
            unheard: self.unheard.unwrap_or(0),
            request_id: client.request_id(),
            ..ClusterRequest::default()
        };
        let mut view: MembersChangeView = client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        view.plan.iter().try_for_each(|sentence| session.talk(sentence))?;
        if !view.done {
            let typed = confirm_with_name(self.cluster.as_deref())?;
            view = client.cluster(ClusterRequest { typed, ..request }).await?;
            session.talk("Recovered. \"baton status\" lists the groups whose primary you must confirm.")?;
        }
        session.data(&view.cluster, || cluster::members(&view.cluster, &session.look))?;
        Ok(Exit::Done)
    }
}
