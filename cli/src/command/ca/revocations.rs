//! Fetches certificate revocations from the coordinators. After an identity is revoked, a new certificate for it is
//! accepted only if it contains the ID of that revocation, or a later replacement time.

use std::{collections::BTreeMap, time::Duration};

use baton_model::time::Moment;
use baton_platform::{
    address::HostPort,
    clock::{Clock as _, SystemClock},
    identity::{Identity, ReplacementTime, RevocationId, RevocationList},
};
use baton_proto::v1::{ClusterRequest, operator_client::OperatorClient};
use baton_status::view::ClusterView;
use baton_wire::length::RESPONSE_BYTES_MAX;
use clap::Args;
use tokio::{task::JoinSet, time::timeout};
use tonic::transport::Channel;

use crate::{
    client::{CoordinatorClient, parse_document},
    command::CliSession,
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

/// What a new certificate is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum IssuePurpose {
    First,
    Invitation,
    /// `--replace`, with the revocation ID in the certificate that is being replaced.
    Replacement(Option<RevocationId>),
}

/// The subject alternative names of a new certificate.
pub(super) struct AlternativeNames {
    pub(super) names: Vec<String>,
    /// To print once the certificate is issued.
    pub(super) warning: Option<String>,
}

impl AfterRevocationArgs {
    /// Returns a new certificate's subject alternative names: its addresses, and the names that exempt it from the
    /// latest revocation of `identity`. The revocation's ID comes from `--after-revocation`, or else from the
    /// coordinators.
    pub(super) async fn alternative_names(
        &self,
        session: &CliSession,
        identity: &Identity,
        addresses: &[String],
        purpose: IssuePurpose,
    ) -> AlternativeNames {
        let names = |id: Option<RevocationId>, time: Option<ReplacementTime>| {
            let exemptions = [id.map(RevocationId::dns_name), time.map(ReplacementTime::dns_name)];
            let names = addresses.iter().cloned().chain(exemptions.into_iter().flatten()).collect();
            AlternativeNames { names, warning: None }
        };
        if self.after_revocation.is_some() {
            return names(self.after_revocation, None);
        }
        // The CA must work without coordinators or a client certificate, for example during installation.
        let revoked = match session.settings().and_then(|settings| CoordinatorClient::open(&settings)) {
            Ok(client) => fetch(&client.all_channels(), client.timeout().min(LOOKUP_TIMEOUT)).await,
            Err(_) => None,
        };
        match (revoked, purpose) {
            (Some(revoked), IssuePurpose::First | IssuePurpose::Invitation) => names(revoked.id_of(identity), None),
            (Some(revoked), IssuePurpose::Replacement(previous)) => names(revoked.id_of(identity).or(previous), None),
            (None, IssuePurpose::Replacement(previous)) => {
                names(previous, Some(ReplacementTime(SystemClock::new().now_unix_ms())))
            }
            // A first certificate gets no time, so that its revocation never depends on this machine's clock.
            (None, IssuePurpose::First | IssuePurpose::Invitation) => {
                let remedy = if matches!(purpose, IssuePurpose::First) { "--replace" } else { "--after-revocation ID" };
                let warning = format!(
                    "Could not read the revocations from any coordinator. If {} was ever revoked, the result is \
                     refused: repeat this command with {remedy}.",
                    identity.subject()
                );
                AlternativeNames { warning: Some(warning), ..names(None, None) }
            }
        }
    }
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
    let times = latest.iter().map(|(subject, (since, _))| (*subject, since.0));
    let ids = latest.iter().filter_map(|(subject, (_, id))| Some((*subject, (*id)?)));
    Some(RevocationList::from_times_ms(times).with_ids(ids))
}
