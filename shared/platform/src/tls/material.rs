//! The content of an identity directory, checked and turned into the TLS configurations of both sides.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use sha2::{Digest as _, Sha256};

use super::credentials::{Credentials, read_chain};
use super::{ALPN, TlsError};
use crate::ca::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE};
use crate::identity::{self, Identity, IdentityError, Validity, unix_s};

/// One identity, ready to be used on both sides of a connection.
#[derive(Debug, Clone)]
pub struct Material {
    identity: Identity,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    validity: Validity,
    authorities: Vec<String>,
    key_is_exposed: bool,
}

impl Material {
    /// Reads and checks `ca.pem`, `cert.pem` and `key.pem`. The certificate must name an identity, belong to the key,
    /// and be signed by the authority; whether it is valid today is for the caller to ask ([`Self::valid_at`]).
    pub fn load(directory: &Path) -> Result<Self, TlsError> {
        Self::of(&Credentials::read(directory)?)
    }

    /// The same for credentials that were read already.
    pub(crate) fn of(credentials: &Credentials) -> Result<Self, TlsError> {
        let ca_path = credentials.directory().join(CA_CERTIFICATE_FILE);
        let certificate_path = credentials.directory().join(CERTIFICATE_FILE);
        let refuse = |source| TlsError::Refused { directory: credentials.directory().into(), source };

        let trusted = credentials.authorities()?;
        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            roots
                .add(certificate.clone())
                .map_err(|error| TlsError::Unusable { path: ca_path.clone(), reason: error.to_string() })?;
        }
        let roots = Arc::new(roots);
        let chain = credentials.chain()?;
        let key = credentials.key()?;

        let (own, issuers) = chain.split_first().expect("certificates() returns at least one");
        let unusable = |reason: String| TlsError::Unusable { path: certificate_path.clone(), reason };
        let (identity, validity) = identity::read_certificate(own).map_err(|error| unusable(error.to_string()))?;

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client_verifier = client_verifier(&roots, &provider)
            .map_err(|error| TlsError::Unusable { path: ca_path.clone(), reason: error.to_string() })?;
        // Checked at the moment when it began to be valid, so that an expired certificate is told apart from a
        // foreign one: a host whose clock is wrong at boot must not be told that it has the wrong certificate.
        let begin = UnixTime::since_unix_epoch(Duration::from_secs(validity.begins_unix_s.unsigned_abs()));
        client_verifier
            .verify_client_cert(own, issuers, begin)
            .map_err(|error| unusable(format!("{} does not vouch for it: {error}", ca_path.display())))?;
        let authorities = signer_first(&trusted, own, issuers, begin);

        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(refuse)?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(refuse)?;
        server.alpn_protocols = vec![ALPN.to_vec()];
        // No session tickets: a client that resumes a session shows no certificate, and could go on with an expired one.
        server.send_tls13_tickets = 0;

        let server_verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| TlsError::Unusable { path: ca_path.clone(), reason: error.to_string() })?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(refuse)?
            .with_webpki_verifier(server_verifier)
            .with_client_auth_cert(chain, key)
            .map_err(refuse)?;
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();

        let (server, client) = (Arc::new(server), Arc::new(client));
        let key_is_exposed = credentials.key_is_exposed();
        Ok(Self { identity, server, client, validity, authorities, key_is_exposed })
    }

    /// Reads whose certificate a directory has, and when it is valid. Its key may be elsewhere, and the
    /// authority's signature is not checked.
    pub fn read_certificate(directory: &Path) -> Result<(Identity, Validity), TlsError> {
        let own = read_chain(directory)?.swap_remove(0);
        let path = directory.join(CERTIFICATE_FILE);
        let unusable = |error: IdentityError| TlsError::Unusable { path, reason: error.to_string() };
        identity::read_certificate(&own).map_err(unusable)
    }

    /// Whether callers who dial this DNS name or IP address accept the certificate in a directory.
    pub fn is_for(directory: &Path, host: &str) -> Result<bool, TlsError> {
        let own = read_chain(directory)?.swap_remove(0);
        let (Ok(own), Ok(host)) = (ParsedCertificate::try_from(&own), ServerName::try_from(host)) else {
            return Ok(false);
        };
        Ok(verify_server_name(&own, &host).is_ok())
    }

    /// Who this is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// For the side that is called.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.server.clone()
    }

    /// For the side that calls.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.client.clone()
    }

    /// When the certificate is valid.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// When the certificate ends, in seconds since 1970.
    pub fn not_after_unix_s(&self) -> i64 {
        self.validity.ends_unix_s
    }

    /// The fingerprints of the trusted authorities. The first one has signed the certificate.
    pub fn authorities(&self) -> &[String] {
        &self.authorities
    }

    /// Whether others than the owner may read or write `key.pem`, and so could use this identity.
    pub fn key_is_exposed(&self) -> bool {
        self.key_is_exposed
    }

    /// Whether a third of the validity has passed. The rest is time for the authority's machine to come back, if it is away.
    pub fn is_due(&self, now: SystemTime) -> bool {
        let Validity { begins_unix_s, ends_unix_s, .. } = self.validity;
        unix_s(now) >= begins_unix_s.saturating_add(ends_unix_s.saturating_sub(begins_unix_s) / 3)
    }

    /// Whole days until the certificate ends, where it is time to renew it; none before that.
    pub fn days_to_renew(&self, now: SystemTime) -> Option<u64> {
        days_to_renew(self.validity.begins_unix_s, self.validity.ends_unix_s, unix_s(now))
    }

    /// Whether the other side will accept the certificate at this time.
    pub fn valid_at(&self, now: SystemTime) -> bool {
        self.validity.holds_at(now)
    }
}

/// Renewal is due in the last three weeks; for a short-lived certificate, only in the last quarter of its validity.
fn days_to_renew(begins: i64, ends: i64, now: i64) -> Option<u64> {
    const DAY: i64 = 86_400;
    let left = ends.saturating_sub(now).max(0);
    let is_time = left < 21 * DAY && left < ends.saturating_sub(begins) / 4;
    is_time.then(|| (left / DAY).unsigned_abs())
}

/// Checks that this authority (PEM) has signed a client's certificate, and that it is valid at this time. The error says why not.
pub(crate) fn vouches(ca_pem: &str, certificate: &CertificateDer<'_>, at: UnixTime) -> Result<(), String> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots.add(root.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
    }
    verify(roots, certificate, &[], at)
}

/// Checks a client's certificate, with those of its issuers, against these authorities.
fn verify(
    roots: RootCertStore,
    own: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    at: UnixTime,
) -> Result<(), String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = client_verifier(&Arc::new(roots), &provider).map_err(|error| error.to_string())?;
    verifier.verify_client_cert(own, issuers, at).map(drop).map_err(|error| error.to_string())
}

/// The fingerprints of these authorities, one of which has signed the certificate: that one comes first.
fn signer_first(
    authorities: &[CertificateDer<'_>],
    own: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    at: UnixTime,
) -> Vec<String> {
    let has_signed = |authority: &CertificateDer<'_>| {
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone()).is_ok() && verify(roots, own, issuers, at).is_ok()
    };
    let signer = authorities.iter().position(|authority| authorities.len() == 1 || has_signed(authority));
    let mut fingerprints: Vec<String> = authorities.iter().map(fingerprint).collect();
    if let Some(signer) = signer {
        fingerprints.swap(0, signer);
    }
    fingerprints
}

/// By which an authority is known: the SHA-256 of its certificate.
pub(crate) fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    Sha256::digest(certificate).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn client_verifier(
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, rustls::server::VerifierBuilderError> {
    // No `allow_unauthenticated`: a caller without a certificate does not get past the handshake.
    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_time_to_renew_three_weeks_before_the_end_or_in_the_last_quarter() {
        let left = |lasts: i64, days: i64| days_to_renew(0, lasts * 86_400, (lasts - days) * 86_400);
        assert_eq!([365, 90].map(|lasts| left(lasts, 21)), [None; 2]);
        assert_eq!([left(365, 20), left(365, 0), left(365, -9)], [Some(20), Some(0), Some(0)]);
        assert_eq!([left(8, 2), left(8, 1)], [None, Some(1)], "made anew each week");
    }
}
