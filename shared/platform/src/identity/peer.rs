//! Authenticates a request by its connection's client certificate, never by its contents.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::SystemTime;

use rustls_pki_types::CertificateDer;

use super::{
    CertificateIdentityError, CertificateValidity, Identity, IdentityName, OperatorRole, RevocationId, RevocationList,
    format_unix_time, read_certificate, unix_s,
};

/// Why a request failed authentication.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerAuthError {
    /// The connection has no client certificate.
    #[error(
        "BTN-0301 the connection has no client certificate. See \"baton ca --help\" to issue one, and put \
         ca.pem, cert.pem and key.pem in the identity directory."
    )]
    NoCertificate,
    /// The certificate cannot be read as an identity.
    #[error(
        "BTN-0302 the client certificate is not usable: {reason}. Use a certificate from this installation's CA; see \"baton ca --help\"."
    )]
    Unusable {
        /// Why the certificate is not usable.
        reason: CertificateIdentityError,
    },
    /// The caller is the wrong kind of client for this call, for example an operator where an agent is required.
    #[error(
        "BTN-0302 this call requires {wanted}, but the client certificate is for {seen}. Use the \
         certificate of {wanted}, issued by \"baton ca {verb}\"."
    )]
    WrongKind {
        /// The caller's identity.
        seen: Identity,
        /// The required kind, such as "an agent".
        wanted: &'static str,
        /// The `baton ca` subcommand that issues a certificate of the required kind.
        verb: &'static str,
    },
    /// The certificate has expired. A connection can outlive the certificate that it was opened with.
    #[error(
        "BTN-0325 the client certificate of {who} expired at {ended}, according to this coordinator's \
         clock. Renew it; see \"baton ca --help\". If it should still be valid, correct the clock."
    )]
    Expired {
        /// The certificate's identity.
        who: Identity,
        /// The formatted expiry time.
        ended: String,
    },
    /// The certificate was revoked; its key may be compromised.
    #[error("BTN-0335 the client certificate of {who} was revoked. {}", replacement_advice(*.id))]
    Revoked {
        /// The certificate's identity.
        who: Identity,
        /// The revocation's ID, if it has one.
        id: Option<RevocationId>,
    },
}

fn replacement_advice(id: Option<RevocationId>) -> String {
    let advice = "Issue a new one (see \"baton ca --help\")";
    match id {
        Some(id) => format!("{advice}; add --after-revocation {id} if the CA host cannot reach the coordinators."),
        None => format!("{advice}."),
    }
}

impl PeerAuthError {
    /// The error code, as documented in shared/errors/catalogue.
    pub fn code(&self) -> &'static str {
        match self {
            PeerAuthError::NoCertificate => btn::NO_CLIENT_CERTIFICATE,
            PeerAuthError::Unusable { .. } | PeerAuthError::WrongKind { .. } => btn::WRONG_CERTIFICATE_KIND,
            PeerAuthError::Expired { .. } => btn::CLIENT_CERTIFICATE_EXPIRED,
            PeerAuthError::Revoked { .. } => btn::CERTIFICATE_REVOKED,
        }
    }
}

/// Maps a missing, expired or revoked certificate to the gRPC status `unauthenticated`. Maps a certificate that is not
/// allowed to make the call to `permission_denied`.
impl From<PeerAuthError> for tonic::Status {
    fn from(error: PeerAuthError) -> Self {
        let text = error.to_string();
        match error {
            PeerAuthError::NoCertificate | PeerAuthError::Expired { .. } | PeerAuthError::Revoked { .. } => {
                tonic::Status::unauthenticated(text)
            }
            PeerAuthError::Unusable { .. } | PeerAuthError::WrongKind { .. } => tonic::Status::permission_denied(text),
        }
    }
}

/// Returns the identity of the request's sender.
pub fn of_request<T>(request: &tonic::Request<T>) -> Result<Identity, PeerAuthError> {
    of_certificates(request.peer_certs(), SystemTime::now())
}

/// Rejects a caller whose certificate was revoked. A missing or unreadable certificate passes here, and is rejected
/// later by [`of_request`].
pub(crate) fn reject_revoked<T>(request: &tonic::Request<T>, revoked: &RevocationList) -> Result<(), PeerAuthError> {
    if revoked.is_empty() {
        return Ok(());
    }
    let certificates = request.peer_certs();
    let own = certificates.as_ref().and_then(|certificates| certificates.first());
    match own.map(|own| read_cached(own)) {
        Some(Ok((who, validity))) if revoked.covers(&who, validity) => {
            Err(PeerAuthError::Revoked { id: revoked.id_of(&who), who })
        }
        _ => Ok(()),
    }
}

/// Returns the sender's host name, or an error if the sender is not an agent.
pub fn require_agent<T>(request: &tonic::Request<T>) -> Result<IdentityName, PeerAuthError> {
    match of_request(request)? {
        Identity::Agent { host } => Ok(host),
        seen => Err(PeerAuthError::WrongKind { seen, wanted: "an agent", verb: "agent HOST" }),
    }
}

/// Returns the sender's name, or an error if the sender is not a coordinator.
pub fn require_coordinator<T>(request: &tonic::Request<T>) -> Result<IdentityName, PeerAuthError> {
    match of_request(request)? {
        Identity::Coordinator { name } => Ok(name),
        seen => {
            Err(PeerAuthError::WrongKind { seen, wanted: "a coordinator", verb: "coordinator NAME --address HOST" })
        }
    }
}

/// Returns the sender's name and role, or an error if the sender is not an operator.
pub fn require_operator<T>(request: &tonic::Request<T>) -> Result<(IdentityName, OperatorRole), PeerAuthError> {
    match of_request(request)? {
        Identity::Operator { name, role } => Ok((name, role)),
        seen => Err(PeerAuthError::WrongKind { seen, wanted: "an operator", verb: "operator NAME --role ROLE" }),
    }
}

/// Parses a certificate, unless this thread has done so recently. Every Raft message is a request, and they all carry
/// the same few certificates. Expiry and revocation are not cached.
fn read_cached(der: &[u8]) -> Result<(Identity, CertificateValidity), CertificateIdentityError> {
    const CAPACITY: usize = 8;
    thread_local! {
        static RECENT: RefCell<Vec<(Vec<u8>, Identity, CertificateValidity)>> = const { RefCell::new(Vec::new()) };
    }
    RECENT.with_borrow_mut(|recent| {
        if let Some((_, identity, validity)) = recent.iter().find(|(known, ..)| known == der) {
            return Ok((identity.clone(), *validity));
        }
        let (identity, validity) = read_certificate(der)?;
        recent.insert(0, (der.to_vec(), identity.clone(), validity));
        recent.truncate(CAPACITY);
        Ok((identity, validity))
    })
}

fn of_certificates(
    certificates: Option<Arc<Vec<CertificateDer<'static>>>>,
    now: SystemTime,
) -> Result<Identity, PeerAuthError> {
    let certificates = certificates.ok_or(PeerAuthError::NoCertificate)?;
    // The first certificate is the caller's; the rest belong to its issuers.
    let own = certificates.first().ok_or(PeerAuthError::NoCertificate)?;
    let (who, validity) = read_cached(own).map_err(|reason| PeerAuthError::Unusable { reason })?;
    // Check only that the certificate has not expired. The TLS handshake already checked `notBefore`, and checking it
    // again would reject connected clients after the clock is set back.
    if unix_s(now) <= validity.ends_unix_s {
        return Ok(who);
    }
    Err(PeerAuthError::Expired { who, ended: format_unix_time(validity.ends_unix_s) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::ca::{CaOptions, CertificateAuthority, CertificateOptions};
    use crate::clock::ManualClock;

    #[test]
    fn client_certificate_is_rejected_after_expiry_on_open_connection() {
        let directory = tempfile::tempdir().unwrap();
        let clock = ManualClock::at_unix_ms(1_800_000_000_000);
        let options = CaOptions::named("test".parse().unwrap());
        let authority = CertificateAuthority::create(directory.path(), &options, &clock).unwrap();
        let minute = CertificateOptions { validity: Duration::from_secs(60) };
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
        let message = refused.to_string();
        assert!(
            message.contains("baton://agent/db1") && message.contains("expired at 2027-01-15T08:01:00Z"),
            "{message}"
        );
        assert_eq!(tonic::Status::from(refused).code(), tonic::Code::Unauthenticated);
    }
}
