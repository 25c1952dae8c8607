//! Who sent a request: the identity in the client certificate of its connection. Nothing in the request itself counts.

use std::sync::Arc;
use std::time::SystemTime;

use rustls_pki_types::CertificateDer;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use super::{Identity, IdentityError, Name, RevocationId, Revoked, Role, read_certificate, shown, unix_s};

/// Why a request is refused before its content is read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The connection has no client certificate.
    #[error(
        "BTN-0301 the connection came without a client certificate. \"baton ca --help\" says how one is made; \
         ca.pem, cert.pem and key.pem belong in the identity directory."
    )]
    NoCertificate,
    /// The certificate cannot be read as an identity.
    #[error(
        "BTN-0302 the client certificate is of no use here: {reason}. Use one of this installation's authority; \"baton ca --help\" says how it is made."
    )]
    Unusable {
        /// What is wrong with it.
        reason: IdentityError,
    },
    /// An identity, but of a kind that may not call this.
    #[error(
        "BTN-0302 this call is for {wanted}, and the client certificate says {seen}. Call with the certificate of \
         {wanted}, made by \"baton ca {verb}\"."
    )]
    WrongKind {
        /// Who called.
        seen: Identity,
        /// Who may: "an agent".
        wanted: &'static str,
        /// What follows `baton ca`.
        verb: &'static str,
    },
    /// A connection can live longer than the certificate that it began with.
    #[error(
        "BTN-0325 the client certificate of {who} ended at {ended}, by this coordinator's clock. Renew it; \"baton ca \
         --help\" says how. If it should be valid still, correct the clock."
    )]
    Ended {
        /// Whose it is.
        who: Identity,
        /// For people.
        ended: String,
    },
    /// Somebody else may have its key.
    #[error("BTN-0335 the client certificate of {who} was revoked. {}", replacement_advice(*.id))]
    Revoked {
        /// Whose it is.
        who: Identity,
        /// The revocation's ID, if it has one.
        id: Option<RevocationId>,
    },
}

fn replacement_advice(id: Option<RevocationId>) -> String {
    let advice = "Issue a new one (see \"baton ca --help\")";
    match id {
        Some(id) => format!("{advice}; add --after-revocation {id} if the authority cannot reach the coordinators."),
        None => format!("{advice}."),
    }
}

impl PeerError {
    /// The code under which docs/errors explains it.
    pub fn code(&self) -> &'static str {
        match self {
            PeerError::NoCertificate => "BTN-0301",
            PeerError::Unusable { .. } | PeerError::WrongKind { .. } => "BTN-0302",
            PeerError::Ended { .. } => "BTN-0325",
            PeerError::Revoked { .. } => "BTN-0335",
        }
    }
}

/// A missing, expired or revoked certificate becomes `unauthenticated`, and one that may not make this call `permission_denied`.
impl From<PeerError> for tonic::Status {
    fn from(error: PeerError) -> Self {
        let text = error.to_string();
        match error {
            PeerError::NoCertificate | PeerError::Ended { .. } | PeerError::Revoked { .. } => {
                tonic::Status::unauthenticated(text)
            }
            PeerError::Unusable { .. } | PeerError::WrongKind { .. } => tonic::Status::permission_denied(text),
        }
    }
}

/// Who sent this request.
pub fn of_request<T>(request: &tonic::Request<T>) -> Result<Identity, PeerError> {
    of_certificates(request.peer_certs(), SystemTime::now())
}

/// The same for a layer, which sees the HTTP request.
pub fn of_extensions(extensions: &http::Extensions) -> Result<Identity, PeerError> {
    let certificates = extensions.get::<TlsConnectInfo<TcpConnectInfo>>().and_then(TlsConnectInfo::peer_certs);
    of_certificates(certificates, SystemTime::now())
}

/// Refuses a caller whose certificate was revoked. Other faults of a certificate are found when its identity is read.
pub(crate) fn refuse_revoked<T>(request: &tonic::Request<T>, revoked: &Revoked) -> Result<(), PeerError> {
    if revoked.is_empty() {
        return Ok(());
    }
    let certificates = request.peer_certs();
    let own = certificates.as_ref().and_then(|certificates| certificates.first());
    match own.map(|own| read_certificate(own)) {
        Some(Ok((who, validity))) if revoked.covers(&who, validity) => {
            Err(PeerError::Revoked { id: revoked.id_of(&who), who })
        }
        _ => Ok(()),
    }
}

/// The host that sent this request, or a refusal when it was no agent.
pub fn require_agent<T>(request: &tonic::Request<T>) -> Result<Name, PeerError> {
    match of_request(request)? {
        Identity::Agent { host } => Ok(host),
        seen => Err(PeerError::WrongKind { seen, wanted: "an agent", verb: "agent HOST" }),
    }
}

/// The coordinator that sent this request, or a refusal when it was none.
pub fn require_coordinator<T>(request: &tonic::Request<T>) -> Result<Name, PeerError> {
    match of_request(request)? {
        Identity::Coordinator { name } => Ok(name),
        seen => Err(PeerError::WrongKind { seen, wanted: "a coordinator", verb: "coordinator NAME --address HOST" }),
    }
}

/// The operator that sent this request and the role, or a refusal when it was none.
pub fn require_operator<T>(request: &tonic::Request<T>) -> Result<(Name, Role), PeerError> {
    match of_request(request)? {
        Identity::Operator { name, role } => Ok((name, role)),
        seen => Err(PeerError::WrongKind { seen, wanted: "an operator", verb: "operator NAME --role ROLE" }),
    }
}

fn of_certificates(
    certificates: Option<Arc<Vec<CertificateDer<'static>>>>,
    now: SystemTime,
) -> Result<Identity, PeerError> {
    let certificates = certificates.ok_or(PeerError::NoCertificate)?;
    // The first is the caller's own; any others are those of its issuers.
    let own = certificates.first().ok_or(PeerError::NoCertificate)?;
    let (who, validity) = read_certificate(own).map_err(|reason| PeerError::Unusable { reason })?;
    // The handshake has checked the beginning. It is not checked again, so a clock that is set back does no harm.
    if unix_s(now) <= validity.ends_unix_s {
        return Ok(who);
    }
    Err(PeerError::Ended { who, ended: shown(validity.ends_unix_s) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::ca::{CertificateAuthority, CreateOptions, IssueOptions};
    use crate::clock::ManualClock;

    #[test]
    fn a_certificate_of_a_minute_is_refused_after_it_on_the_same_connection() {
        let directory = tempfile::tempdir().unwrap();
        let clock = ManualClock::at_unix_ms(1_800_000_000_000);
        let options = CreateOptions::named("test".parse().unwrap());
        let authority = CertificateAuthority::create(directory.path(), &options, &clock).unwrap();
        let minute = IssueOptions { validity: Duration::from_secs(60) };
        let issued = authority.issue_agent(&"db1".parse().unwrap(), &minute, &clock).unwrap();
        let shown = CertificateDer::from_pem_slice(issued.certificate_pem().as_bytes()).unwrap();
        let connection = Some(Arc::new(vec![shown]));

        let call = |after_s: u64| {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000 + after_s);
            of_certificates(connection.clone(), now)
        };
        assert_eq!([call(0), call(60)], [Ok(issued.identity().clone()), Ok(issued.identity().clone())]);
        let refused = call(61).unwrap_err();
        assert_eq!(refused.code(), "BTN-0325");
        let said = refused.to_string();
        assert!(said.contains("baton://agent/db1") && said.contains("ended at 2027-01-15T08:01:00Z"), "{said}");
        assert_eq!(tonic::Status::from(refused).code(), tonic::Code::Unauthenticated);
    }
}
