//! `baton revoke`: revokes all certificates issued to an identity so far.

use std::sync::Arc;

use baton_engine::command::LogCommand;
use baton_model::{
    access::AccessRules,
    author::ChangeActor,
    ids::HostName,
    time::{Moment, TimeSpan},
};
use baton_platform::{
    identity::{CertificateSubject, RevocationId},
    random::RandomSource,
};
use baton_proto::act::Revocation;
use bytes::Bytes;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, status_of},
    members::records_removal_of,
    operator::OperatorApi,
    views::json,
};

/// How long a disaster recovery counts as recent. A recovery can lose certificate revocations, so during this time an
/// operator may be repeating a revocation that was lost.
const RECENT_RECOVERY: TimeSpan = TimeSpan::from_secs(30 * 86_400);

impl OperatorApi {
    /// Revokes all certificates of an identity. An unknown identity is not an error, but the response points it out,
    /// because a misspelled name would leave the stolen key valid.
    pub(super) async fn revoke(
        &self,
        actor: ChangeActor,
        request_id: &str,
        reason: &str,
        request: Revocation<'_>,
    ) -> Result<Bytes, Status> {
        let subject = parse_revocation_target(request.subject, &actor)?;
        let revocation = self.revocation_id(&subject, request.id)?;
        if !request.anyway {
            self.check_replacement(&subject, revocation)?;
        }
        let command = LogCommand::Revoke {
            identity: subject.to_string(),
            id: revocation.map(|id| id.to_string()),
            replaced_until: self.replaced_until(&subject),
        };
        // Check whether the identity is known before revoking it, because revoking an agent closes its session.
        let is_current = self.is_known_identity(request.subject);
        let id = Some(request_id.to_owned()).filter(|id| !id.is_empty());
        self.proposer.propose(actor, reason, id, command).await.map_err(status_of)?;
        // Search the audit trail only afterwards: it may be long, and must not delay the revocation.
        let is_known = is_current || self.is_in_audit_trail(request.subject).await;
        let mut response = serde_json::json!({ "done": true });
        if !is_known {
            response["unknown"] = true.into();
        }
        if let Some(id) = self.stored_revocation_id(&subject) {
            response["id"] = id.into();
        }
        let recovery = self.log.with(|replica| replica.state.last_recovery);
        if recovery.is_some_and(|recovery| self.proposer.now().since(recovery.at) < RECENT_RECOVERY) {
            response["after_recovery"] = true.into();
        }
        Ok(json(&response))
    }

    /// Returns the time up to which the revocation must cover replacement certificates. A CA whose clock is ahead
    /// dates them in the future, and they would otherwise count as issued after the revocation.
    fn replaced_until(&self, subject: &CertificateSubject) -> Option<Moment> {
        let presented = self.reachability.tls().and_then(|tls| tls.presented_replacement_time(subject));
        self.log.with(|replica| {
            // An earlier revocation may cover a certificate that only another leader has seen.
            let earlier = replica.state.revoked.get(subject.as_str()).copied();
            presented.map(|replaced| Moment(replaced.0)).max(earlier)
        })
    }

    fn stored_revocation_id(&self, subject: &CertificateSubject) -> Option<String> {
        self.log.with(|replica| replica.state.revocation_ids.get(subject.as_str()).cloned())
    }

    /// Returns the ID for a new revocation, or `None` if the certificates are revoked by their issue time.
    fn revocation_id(&self, subject: &CertificateSubject, requested: &str) -> Result<Option<RevocationId>, Status> {
        if requested.is_empty() {
            // The request has no revocation ID. Generate one anyway if an earlier revocation of this identity used an
            // ID. Going back to revoking by issue time could make a revoked certificate valid again.
            return Ok(self
                .stored_revocation_id(subject)
                .map(|_| RevocationId::generate(&RandomSource::from_system())));
        }
        parse_name(requested).map(Some)
    }

    /// Prevents a replacement certificate from being revoked by mistake.
    ///
    /// Restoring a backup can lose a revocation. If an operator repeats it, that would also revoke the certificate that
    /// was issued as a replacement. So refuse the request if the identity's current certificate refers to a revocation
    /// that this cluster does not know.
    fn check_replacement(&self, subject: &CertificateSubject, id: Option<RevocationId>) -> Result<(), Status> {
        let presented = self.reachability.tls().and_then(|tls| tls.presented_revocation(subject));
        let is_known = |id: String| {
            self.log.with(|replica| {
                let superseded = replica.state.superseded_revocations.get(subject.as_str()).into_iter().flatten();
                superseded.chain(replica.state.revocation_ids.get(subject.as_str())).any(|known| *known == id)
            })
        };
        match presented.filter(|lost| Some(*lost) != id && !is_known(lost.to_string())) {
            None => Ok(()),
            Some(lost) => Err(error_status(
                btn::REVOCATION_LOST,
                format!(
                    "{subject} uses a certificate that was issued after revocation {lost}, but this cluster \
                     has no record of that revocation. Nothing was revoked."
                ),
                &format!(
                    "To record that revocation again and keep this certificate valid, add --id {lost}. To \
                     revoke this certificate too, add --anyway."
                ),
            )),
        }
    }

    /// Whether the identity (`agent/db1`) is currently part of the installation, or was revoked before.
    fn is_known_identity(&self, subject: &str) -> bool {
        if self.log.with(|replica| replica.state.revoked.contains_key(subject)) {
            return true;
        }
        match subject.split_once('/') {
            Some(("agent", host)) => HostName::new(host).is_ok_and(|host| self.is_known_host(&host)),
            Some(("coordinator", name)) => {
                let is_member = self.log.status().members.values().any(|member| member.node.name == name);
                is_member || self.greetings.address_of(name).is_some()
            }
            Some((_, operator)) => {
                let names = |access: Arc<AccessRules>| access.operators.keys().any(|known| known.as_str() == operator);
                self.access().is_some_and(names)
            }
            None => false,
        }
    }

    /// Whether the host is in a group, or its agent was connected to this coordinator.
    fn is_known_host(&self, host: &HostName) -> bool {
        let of_group =
            self.log.with(|replica| replica.state.groups.values().any(|group| group.definition.hosts.contains(host)));
        of_group || self.sessions.session_of(host).is_some() || self.sessions.disconnected_for(host).is_some()
    }

    /// Whether the audit trail mentions the identity: a removed coordinator, or an operator's action.
    async fn is_in_audit_trail(&self, subject: &str) -> bool {
        match subject.split_once('/') {
            Some(("coordinator", name)) => self.has_audit_line(name, records_removal_of).await,
            Some(("operator", name)) => self.has_audit_line(name, |line, name| line.who == name).await,
            _ => false,
        }
    }
}

/// Parses the identity to revoke. Operators cannot revoke themselves, because the last admin would be unable to get
/// another certificate.
fn parse_revocation_target(identity: &str, actor: &ChangeActor) -> Result<CertificateSubject, Status> {
    let subject: CertificateSubject = parse_name(identity)?;
    if matches!(actor, ChangeActor::Operator(name) if subject.as_str() == format!("operator/{name}")) {
        return Err(error_status(
            btn::SELF_REVOCATION,
            format!("cannot revoke {subject}: it is your own identity, and you would be locked out."),
            "Ask another admin to revoke it. To create one, run \"baton ca operator NAME --role admin\".",
        ));
    }
    Ok(subject)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{api::views::tests::api, blocking::tests::set_hook, fixtures::UNFENCED};

    #[test]
    fn admin_can_revoke_any_identity_except_own() {
        let ana = ChangeActor::Operator("ana".to_owned());
        for identity in ["operator/eva", "agent/ana", "coordinator/c1"] {
            assert_eq!(parse_revocation_target(identity, &ana).expect("a valid revocation target").as_str(), identity);
        }
        for (identity, code) in [("operator/ana", "BTN-0336"), ("ana", "BTN-0145"), ("agent/A", "BTN-0145")] {
            let refused = parse_revocation_target(identity, &ana).expect_err(identity);
            assert!(refused.message().starts_with(code), "{refused:?}");
        }
    }

    /// Regression test: a revoked certificate used to stay valid until the whole audit trail had been searched.
    #[tokio::test]
    async fn revocation_takes_effect_before_audit_trail_is_searched() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("an answer");
        let log = api.log.clone();
        set_hook(move || {
            assert!(
                log.with(|replica| replica.state.revoked.contains_key("operator/eva")),
                "the certificate is still valid"
            );
        });
        for (actor, identity, is_unknown) in [
            ("ana", "operator/eva", true),
            ("ana", "agent/bd1", true),
            ("ana", "coordinator/c9", true),
            ("ana", "agent/db1", false),
            ("ana", "coordinator/c1", false),
            // Both identities are known by now. The earlier requests revoked `agent/bd1`, and `ana` is the operator who
            // made them.
            ("ben", "agent/bd1", false),
            ("ben", "operator/ana", false),
        ] {
            let request = Revocation { subject: identity, id: "", anyway: false };
            let response = api
                .revoke(ChangeActor::Operator(actor.to_owned()), "", "stolen", request)
                .await
                .expect("the revocation succeeds");
            let response: Value = serde_json::from_slice(&response).expect("a document");
            assert_eq!(response["unknown"] == true, is_unknown, "{identity}");
        }
        // Clear the test hook. It holds a handle to the Raft log, and that handle must be dropped before the runtime.
        set_hook(|| {});
    }
}
