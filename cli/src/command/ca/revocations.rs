//! Fetches the revocations from the coordinators. A new certificate of a revoked identity must carry the revocation's ID.

use std::{collections::BTreeMap, time::Duration};

use baton_model::{time::Moment, view::ClusterView};
use baton_platform::{
    address::Address,
    identity::{Bearer, Identity, RevocationId, Revoked},
};
use baton_proto::v1::{ClusterRequest, operator_client::OperatorClient};
use baton_wire::length::ANSWER_BYTES_MAX;
use clap::Args;
use tokio::{task::JoinSet, time::timeout};
use tonic::transport::Channel;

use crate::{
    client::{Client, document},
    command::Session,
    failure::Failure,
};

/// How long issuing a certificate waits for the coordinators. It must also work while none runs.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct AfterRevocation {
    /// For a revoked identity: the ID of its latest revocation [default: ask the coordinators]
    #[arg(long, value_name = "ID")]
    after_revocation: Option<RevocationId>,
}

impl AfterRevocation {
    /// The ID for a new certificate of this identity. `previous` is the one in the certificate that it replaces, and
    /// is kept if the coordinators name no other.
    pub(super) async fn resolve(
        &self,
        session: &Session,
        identity: &Identity,
        previous: Option<RevocationId>,
    ) -> Result<Option<RevocationId>, Failure> {
        if self.after_revocation.is_some() {
            return Ok(self.after_revocation);
        }
        // An authority works without coordinators and without an identity, as it does during the installation.
        let Ok(client) = session.settings().and_then(|settings| Client::open(&settings)) else { return Ok(previous) };
        let Some(revoked) = fetch(&client.each(), client.timeout().min(LOOKUP_TIMEOUT)).await else {
            session.talk(format!(
                "Could not read the revocations from any coordinator. If {} was revoked, repeat this with --after-revocation ID.",
                identity.bearer()
            ))?;
            return Ok(previous);
        };
        Ok(revoked.id_of(identity).or(previous))
    }
}

/// The alternative names of a certificate: its addresses, and the revocation after which it is issued.
pub(super) fn alternative_names(addresses: &[String], revocation: Option<RevocationId>) -> Vec<String> {
    addresses.iter().cloned().chain(revocation.map(RevocationId::dns_name)).collect()
}

/// The latest revocation of each identity, from every coordinator that answers: one that was cut off or has lost its
/// disk may not know it. `None` if no coordinator answers.
pub(super) async fn fetch(coordinators: &[(Address, Channel)], patience: Duration) -> Option<Revoked> {
    let mut requests = JoinSet::new();
    for (_, channel) in coordinators {
        let mut operator = OperatorClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
        // It is answered without a leader, too.
        let request = ClusterRequest { verb: "status".to_owned(), ..ClusterRequest::default() };
        requests.spawn(async move {
            let reply = timeout(patience, operator.cluster(request)).await.ok()?.ok()?;
            document::<ClusterView>(&reply.into_inner().json).ok()
        });
    }
    let mut views: Vec<ClusterView> = requests.join_all().await.into_iter().flatten().collect();
    if views.is_empty() {
        return None;
    }
    // Of two revocations with the same time, the one further down the log is the later.
    views.sort_by_key(|view| (view.generation, view.applied));
    let mut latest: BTreeMap<&String, (Moment, Option<&String>)> = BTreeMap::new();
    for view in &views {
        for (whom, since) in &view.revoked {
            if latest.get(whom).is_none_or(|(known, _)| known <= since) {
                latest.insert(whom, (*since, view.revocation_ids.get(whom)));
            }
        }
    }
    let seconds = |since: Moment| i64::try_from(since.0.div_ceil(1_000)).unwrap_or(i64::MAX);
    let times = latest.iter().filter_map(|(whom, (since, _))| Some((whom.parse::<Bearer>().ok()?, seconds(*since))));
    let ids = latest.iter().filter_map(|(whom, (_, id))| Some((*whom, (*id)?)));
    Some(times.collect::<Revoked>().with_ids(ids))
}
