//! `baton revoke`: refuses every certificate that somebody has had until now.

use std::sync::Arc;

use baton_engine::{command::Command, level::Level};
use baton_model::{access::Access, author::Actor, ids::HostName, time::Span};
use baton_platform::{
    identity::{Bearer, RevocationId},
    random::Random,
};
use baton_proto::v1::ActRequest;
use bytes::Bytes;
use tonic::Status;

use super::{
    documents::json,
    members::has_left,
    operator::OperatorApi,
    refusal::{bad, name, status_of},
    word::ANYWAY,
};
use crate::proposer::ProposalError;

/// From this level on a revocation has an ID.
const REVOCATION_IDS: Level = Level(7);
/// For this long after a disaster recovery, a revocation may be the repetition of one that was lost.
const RECENT_RECOVERY: Span = Span::from_secs(30 * 86_400);

impl OperatorApi {
    /// The answer also says if nothing is known of that name. Coordinators have no list of certificates, so nothing is
    /// refused for that. But the name may be misspelt, and the stolen key still good.
    pub(super) async fn revoke(&self, who: Actor, request: ActRequest) -> Result<Bytes, Status> {
        let bearer = revocable(&request.member, &who)?;
        let revocation = self.revocation_id(&bearer, &request).await?;
        if request.guard != ANYWAY {
            self.check_replacement(&bearer, revocation)?;
        }
        let command = Command::Revoke { identity: bearer.to_string(), id: revocation.map(|id| id.to_string()) };
        // A revoked agent has no session any more, so this comes first.
        let is_here = self.knows(&request.member);
        let id = Some(request.request_id).filter(|id| !id.is_empty());
        self.proposer.propose(who, &request.reason, id, command).await.map_err(status_of)?;
        // The audit trail may be long, and must not keep a stolen key good.
        let is_known = is_here || self.remembers(&request.member).await;
        let mut said = serde_json::json!({ "done": true });
        if !is_known {
            said["unknown"] = true.into();
        }
        if let Some(id) = self.stored_revocation_id(&bearer) {
            said["id"] = id.into();
        }
        let recovery = self.log.with(|replica| replica.state.anew);
        if recovery.is_some_and(|recovery| self.proposer.now().since(recovery.at) < RECENT_RECOVERY) {
            said["after_recovery"] = true.into();
        }
        Ok(json(&said))
    }

    fn stored_revocation_id(&self, bearer: &Bearer) -> Option<String> {
        self.log.with(|replica| replica.state.revocation_ids.get(bearer.as_str()).cloned())
    }

    /// `None` revokes by time, for older coordinators and for an older `baton`, whose authority cannot issue
    /// certificates with an ID.
    async fn revocation_id(&self, bearer: &Bearer, request: &ActRequest) -> Result<Option<RevocationId>, Status> {
        if request.revocation_id.is_empty() {
            // Going back to a time could accept a certificate again that an ID has revoked.
            return Ok(self.stored_revocation_id(bearer).map(|_| RevocationId::generate(&Random::from_system())));
        }
        let id: RevocationId = name(&request.revocation_id)?;
        match self.proposer.require(REVOCATION_IDS).await {
            Ok(()) => Ok(Some(id)),
            Err(ProposalError::Refused(_)) => Ok(None),
            Err(error) => Err(status_of(error)),
        }
    }

    /// Refuses to revoke a certificate that has replaced a revoked one, if a restore has lost that revocation.
    fn check_replacement(&self, bearer: &Bearer, id: Option<RevocationId>) -> Result<(), Status> {
        let presented = self.reachability.tls().and_then(|tls| tls.presented_revocation(bearer));
        let is_known = |id: String| {
            self.log.with(|replica| {
                let superseded = replica.state.superseded_revocations.get(bearer.as_str()).into_iter().flatten();
                superseded.chain(replica.state.revocation_ids.get(bearer.as_str())).any(|known| *known == id)
            })
        };
        match presented.filter(|lost| Some(*lost) != id && !is_known(lost.to_string())) {
            None => Ok(()),
            Some(lost) => Err(bad(
                "BTN-0343",
                format!(
                    "{bearer} uses a certificate that was issued after revocation {lost}, which this cluster has no \
                     record of. Nothing was revoked."
                ),
                &format!(
                    "To repeat that revocation and keep this certificate, add --id {lost}. To revoke this certificate \
                     too, add --anyway."
                ),
            )),
        }
    }

    /// Whether somebody (`agent/db1`) is part of the installation now, or was revoked before.
    fn knows(&self, bearer: &str) -> bool {
        if self.log.with(|replica| replica.state.revoked.contains_key(bearer)) {
            return true;
        }
        match bearer.split_once('/') {
            Some(("agent", host)) => HostName::new(host).is_ok_and(|host| self.has_met(&host)),
            Some(("coordinator", name)) => {
                let is_member = self.log.status().members.values().any(|member| member.node.name == name);
                is_member || self.greetings.address_of(name).is_some()
            }
            Some((_, operator)) => {
                let names = |access: Arc<Access>| access.operators.keys().any(|known| known.as_str() == operator);
                self.access().is_some_and(names)
            }
            None => false,
        }
    }

    /// Whether the host is in a group, or its agent was connected to this coordinator.
    fn has_met(&self, host: &HostName) -> bool {
        let of_group =
            self.log.with(|replica| replica.state.groups.values().any(|group| group.definition.hosts.contains(host)));
        of_group || self.sessions.session_of(host).is_some() || self.sessions.away_for(host).is_some()
    }

    /// Whether the audit trail has a coordinator that was removed, or something that an operator has done.
    async fn remembers(&self, bearer: &str) -> bool {
        match bearer.split_once('/') {
            Some(("coordinator", name)) => self.has_line(name, has_left).await,
            Some(("operator", name)) => self.has_line(name, |line, name| line.who == name).await,
            _ => false,
        }
    }
}

/// The identity to revoke. Operators cannot revoke themselves, because the last admin could not get
/// another certificate.
fn revocable(whom: &str, who: &Actor) -> Result<Bearer, Status> {
    let bearer: Bearer = name(whom)?;
    if matches!(who, Actor::Operator(name) if bearer.as_str() == format!("operator/{name}")) {
        return Err(bad(
            "BTN-0336",
            format!("{bearer} asks for it, and would be shut out."),
            "Let another admin revoke it; \"baton ca operator NAME --role admin\" makes one.",
        ));
    }
    Ok(bearer)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{api::documents::tests::api, aside::tests::meanwhile, definitions::tests::UNFENCED};

    #[test]
    fn an_admin_revokes_everybody_else() {
        let ana = Actor::Operator("ana".to_owned());
        for whom in ["operator/eva", "agent/ana", "coordinator/c1"] {
            assert_eq!(revocable(whom, &ana).expect("it is taken").as_str(), whom);
        }
        for (whom, code) in [("operator/ana", "BTN-0336"), ("ana", "BTN-0145"), ("agent/A", "BTN-0145")] {
            let refused = revocable(whom, &ana).expect_err(whom);
            assert!(refused.message().starts_with(code), "{refused:?}");
        }
    }

    /// The stolen key was good until the whole audit trail had been read.
    #[tokio::test]
    async fn a_revocation_counts_at_once_and_then_tells_whether_anybody_has_that_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("an answer");
        let log = api.log.clone();
        meanwhile(move || {
            assert!(log.with(|replica| replica.state.revoked.contains_key("operator/eva")), "it is still good");
        });
        for (who, whom, is_unknown) in [
            ("ana", "operator/eva", true),
            ("ana", "agent/bd1", true),
            ("ana", "coordinator/c9", true),
            ("ana", "agent/db1", false),
            ("ana", "coordinator/c1", false),
            // Both are in the record now.
            ("ben", "agent/bd1", false),
            ("ben", "operator/ana", false),
        ] {
            let request = ActRequest { member: whom.to_owned(), reason: "stolen".to_owned(), ..ActRequest::default() };
            let said = api.revoke(Actor::Operator(who.to_owned()), request).await.expect("it is revoked");
            let said: Value = serde_json::from_slice(&said).expect("a document");
            assert_eq!(said["unknown"] == true, is_unknown, "{whom}");
        }
        // The closure has the log, which must end with the runtime.
        meanwhile(|| {});
    }
}
