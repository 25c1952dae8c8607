//! Fetches certificate revocations from the coordinators. After an identity is revoked, a new certificate for it is
//! accepted only if it contains the ID of that revocation.

use std::{collections::BTreeMap, time::Duration};

use baton_model::{time::Moment, view::ClusterView};
use baton_platform::{
    address::HostPort,
    identity::{CertificateSubject, Identity, RevocationId, RevocationList},
};
use baton_proto::v1::{ClusterRequest, operator_client::OperatorClient};
use baton_wire::length::RESPONSE_BYTES_MAX;
use clap::Args;
use tokio::{task::JoinSet, time::timeout};
use tonic::transport::Channel;

use crate::{
    client::{CoordinatorClient, parse_document},
    command::CliSession,
    failure::CliError,
};

/// Timeout for the revocation lookup. Issuing must also work when no coordinator is running.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct AfterRevocationArgs {
    /// If the identity's certificates were revoked, the ID of the latest revocation, which the new certificate must
    /// contain [default: ask the coordinators]
    #[arg(long, value_name = "ID")]
    after_revocation: Option<RevocationId>,
}

impl AfterRevocationArgs {
    /// Returns the revocation ID that a new certificate for `identity` must contain. The sources, in order of
    /// precedence, are the `--after-revocation` option, the coordinators, and `previous`. `previous` is the ID in the
    /// certificate that is being replaced.
    pub(super) async fn resolve(
        &self,
        session: &CliSession,
        identity: &Identity,
        previous: Option<RevocationId>,
    ) -> Result<Option<RevocationId>, CliError> {
        if self.after_revocation.is_some() {
            return Ok(self.after_revocation);
        }
        // The CA must work without coordinators or a client certificate, for example during installation.
        let Ok(client) = session.settings().and_then(|settings| CoordinatorClient::open(&settings)) else {
            return Ok(previous);
        };
        let Some(revoked) = fetch(&client.all_channels(), client.timeout().min(LOOKUP_TIMEOUT)).await else {
            session.print_message(format!(
                "Could not read the revocations from any coordinator. If {} was revoked, repeat this with --after-revocation ID.",
                identity.subject()
            ))?;
            return Ok(previous);
        };
        Ok(revoked.id_of(identity).or(previous))
    }
}

/// Returns a certificate's subject alternative names: its addresses, plus the ID of the identity's latest revocation,
/// if any.
pub(super) fn alternative_names(addresses: &[String], revocation: Option<RevocationId>) -> Vec<String> {
    addresses.iter().cloned().chain(revocation.map(RevocationId::dns_name)).collect()
}

/// Fetches the latest revocation of each identity. All reachable coordinators are asked, because one that was
/// partitioned or lost its disk may be out of date. Returns `None` if no coordinator responds.
pub(super) async fn fetch(coordinators: &[(HostPort, Channel)], request_timeout: Duration) -> Option<RevocationList> {
    let mut requests = JoinSet::new();
    for (_, channel) in coordinators {
        let mut operator = OperatorClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        // Coordinators answer this request even without a leader.
        let request = ClusterRequest { verb: "status".to_owned(), ..ClusterRequest::default() };
        requests.spawn(async move {
            let reply = timeout(request_timeout, operator.cluster(request)).await.ok()?.ok()?;
            parse_document::<ClusterView>(&reply.into_inner().json).ok()
        });
    }
    let mut views: Vec<ClusterView> = requests.join_all().await.into_iter().flatten().collect();
    if views.is_empty() {
        return None;
    }
    // Sort the responses by Raft log position. If two revocations have the same timestamp, the one from the most
    // up-to-date coordinator then wins.
    views.sort_by_key(|view| (view.generation, view.applied));
    let mut latest: BTreeMap<&String, (Moment, Option<&String>)> = BTreeMap::new();
    for view in &views {
        for (subject, since) in &view.revoked {
            if latest.get(subject).is_none_or(|(known, _)| known <= since) {
                latest.insert(subject, (*since, view.revocation_ids.get(subject)));
            }
        }
    }
    let seconds = |since: Moment| i64::try_from(since.0.div_ceil(1_000)).unwrap_or(i64::MAX);
    let times = latest
        .iter()
        .filter_map(|(subject, (since, _))| Some((subject.parse::<CertificateSubject>().ok()?, seconds(*since))));
    let ids = latest.iter().filter_map(|(subject, (_, id))| Some((*subject, (*id)?)));
    Some(times.collect::<RevocationList>().with_ids(ids))
}
