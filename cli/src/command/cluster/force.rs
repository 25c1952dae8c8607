//! `baton cluster force-quorum`: one coordinator goes on alone, because the majority is gone for good.
//!
//! It is confirmed with the cluster's name and not with yes: it may lose what others acknowledged, and cannot be taken back.

use baton_model::{outcome::Fault, view::MembersChangeView};
use baton_proto::v1::ClusterRequest;
use clap::Args;

use super::{Session, members};
use crate::{
    exit::Exit,
    failure::{Failure, code},
    output::cluster,
    terminal,
    values::reason,
};

#[derive(Debug, Args)]
pub struct ForceQuorum {
    /// Who goes on: the one that has most of the log
    #[arg(value_name = "COORDINATOR")]
    name: String,
    /// Those whose disks are lost: all that do not answer
    #[arg(long, required = true, value_delimiter = ',', value_name = "COORDINATORS")]
    gone: Vec<String>,
    /// Why, for the record
    #[arg(short, long, value_parser = reason)]
    reason: String,
    /// So many hosts cannot tell, and somebody has looked there
    #[arg(long, value_name = "HOSTS")]
    unheard: Option<u32>,
    /// The cluster's name, which is asked for otherwise
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

impl ForceQuorum {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: "force-quorum".to_owned(),
            to: self.name.clone(),
            // The list as people write it.
            names: self.gone.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect(),
            reason: self.reason.clone(),
            unheard: self.unheard.unwrap_or(0),
            ..ClusterRequest::default()
        };
        let shown: MembersChangeView = client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        shown.plan.iter().try_for_each(|sentence| session.talk(sentence))?;
        let typed = confirm_with_name(self.cluster.as_deref())?;
        let _: MembersChangeView = client.cluster(ClusterRequest { typed, ..request }).await?;
        // The coordinator restarts meanwhile, and leads then.
        let view = members(&mut client).await.map_err(|failure| self.not_back(failure))?;
        session.data(&view, || cluster::members(&view, &session.look))?;
        session.talk("\"baton status\" names the groups of which somebody must say who is primary.")?;
        Ok(Exit::Done)
    }

    /// The coordinator needs longer than the command waits. The usual remedies are for a change that was not made.
    fn not_back(&self, failure: Failure) -> Failure {
        let name = &self.name;
        let remedy = format!(
            "{name} was told to go on alone, and starts again for that: \"baton cluster members\" shows when it leads."
        );
        Failure { exit: failure.exit, fault: Fault { remedy, ..failure.fault } }
    }
}

/// Asks for the cluster's name, unless `--cluster` gave it.
pub(super) fn confirm_with_name(given: Option<&str>) -> Result<String, Failure> {
    if let Some(name) = given {
        return Ok(name.to_owned());
    }
    if !terminal::can_ask() {
        let remedy = "Nothing was changed. Give --cluster NAME where nobody can type it.";
        let message = "this wants the cluster's name, and there is no terminal to ask on.";
        return Err(Failure::new(Exit::Refused, code::NOT_CONFIRMED, message, remedy));
    }
    terminal::ask("Type the cluster's name to do it, anything else to leave it: ")
}
