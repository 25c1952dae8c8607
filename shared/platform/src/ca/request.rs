//! Builds a certificate request on the host that needs the certificate, and checks the response.
//!
//! The new private key is generated locally and never leaves this host. The request is signed with the key of the
//! host's current certificate or invitation token. The returned certificate must match the new key. A coordinator that
//! relays the request can therefore delay it, but not alter it.

use std::io::ErrorKind;
use std::path::Path;
use std::time::SystemTime;

use baton_proto::v1::CertificateRequest;
use rcgen::{CertificateParams, KeyPair, SigningKey as _};
use zeroize::Zeroizing;

use super::issued::{create_directory, write_new};
use super::{CERTIFICATE_FILE, CaError, IssuedCertificate, KEY_FILE, NEXT_KEY_FILE};
use crate::identity::{self, Identity, unix_s};
use crate::tls::{PemCredentials, TlsMaterial, certificate_matches_key};

/// Returns the bytes to sign for a certificate request. The fixed prefix ensures that the signature is not valid for
/// any other kind of message.
pub(super) fn signing_payload(request: &[u8]) -> Vec<u8> {
    [&b"baton certificate request\0"[..], request].concat()
}

/// Deletes the private key left by an unfinished certificate renewal, if it was created before the time `unix_s_min`. A
/// host usually enrolls again because its key was stolen. The thief may have this leftover key too, so it must not be
/// reused.
pub(crate) fn discard_stale_pending_key(directory: &Path, unix_s_min: i64) -> Result<(), CaError> {
    let (next, fail) = (directory.join(NEXT_KEY_FILE), |verb, path| move |source| CaError::File { verb, path, source });
    let made = match next.metadata().and_then(|metadata| metadata.modified()) {
        Ok(made) => made,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(fail("stat", next)(error)),
    };
    if unix_s(made) >= unix_s_min {
        return Ok(());
    }
    // The renewal may have been interrupted just after it installed the new certificate. That certificate needs this
    // key, so install the key instead of deleting it.
    let certificate = std::fs::read(directory.join(CERTIFICATE_FILE)).unwrap_or_default();
    if certificate_matches_key(&certificate, &next) {
        return std::fs::rename(&next, directory.join(KEY_FILE)).map_err(fail("rename", next));
    }
    std::fs::remove_file(&next).map_err(fail("remove", next))
}

/// A new private key whose certificate has been requested but not yet issued.
pub struct KeyAwaitingCertificate {
    identity: Identity,
    ca_pem: String,
    key_pem: Zeroizing<String>,
    request: CertificateRequest,
    /// The fingerprint of the CA that must sign, or `None` for any trusted CA.
    signer: Option<String>,
}

impl KeyAwaitingCertificate {
    /// Generates a new key and builds a certificate request for it. The request is for the same identity as `current`,
    /// the host's existing certificate or invitation. The key is saved in `directory`, so that it is reused if the
    /// process restarts before the certificate arrives.
    pub fn new(current: &PemCredentials, directory: &Path) -> Result<Self, CaError> {
        let path = directory.join(NEXT_KEY_FILE);
        let key = match std::fs::read_to_string(&path).map(Zeroizing::new) {
            Ok(pem) => KeyPair::from_pem(&pem)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let key = KeyPair::generate()?;
                create_directory(directory)?;
                write_new(&path, Zeroizing::new(key.serialize_pem()).as_bytes(), 0o600)?;
                key
            }
            Err(source) => return Err(CaError::File { verb: "read", path, source }),
        };
        Self::with_key(current, &key)
    }

    fn with_key(current: &PemCredentials, key: &KeyPair) -> Result<Self, CaError> {
        let certificate = current.chain()?.swap_remove(0);
        let named = identity::of_certificate(&certificate).map_err(|error| CaError::Request(error.to_string()))?;
        let identity = match named {
            Identity::Invited { invitee: identity } => *identity,
            itself => itself,
        };
        let request = CertificateParams::default().serialize_request(key)?.der().to_vec();
        let signature = KeyPair::try_from(&current.key()?)?.sign(&signing_payload(&request))?;
        let request = CertificateRequest {
            certificate: certificate.to_vec().into(),
            request: request.into(),
            signature: signature.into(),
        };
        let (ca_pem, key_pem) = (current.ca_pem(), Zeroizing::new(key.serialize_pem()));
        Ok(Self { identity, ca_pem, key_pem, request, signer: None })
    }

    /// Requires the new certificate to come from the CA whose fingerprint is `signer`. `None` accepts any trusted CA.
    pub(crate) fn signed_by(self, signer: Option<String>) -> Self {
        Self { signer, ..self }
    }

    /// The request to send to the CA.
    pub fn request(&self) -> &CertificateRequest {
        &self.request
    }

    /// The identity that the certificate is requested for.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Accepts the returned certificate if it is currently valid, comes from a trusted CA, and matches the identity and
    /// the new key.
    pub fn accept_certificate(&self, certificate_pem: &str, now: SystemTime) -> Result<IssuedCertificate, CaError> {
        let credentials = PemCredentials::new(Path::new("the response"), &self.ca_pem, certificate_pem, &self.key_pem);
        let material = TlsMaterial::of(&credentials).map_err(|error| CaError::InvalidResponse(error.to_string()))?;
        if *material.identity() != self.identity {
            return Err(CaError::InvalidResponse(format!(
                "the certificate is for {}, not for {}",
                material.identity(),
                self.identity
            )));
        }
        if self.signer.is_some() && self.signer.as_ref() != material.authorities().first() {
            let reason = "the certificate was signed by the old CA, which is being replaced but is still in use";
            return Err(CaError::InvalidResponse(reason.to_owned()));
        }
        if !material.valid_at(now) {
            return Err(CaError::InvalidResponse(
                "the certificate is not currently valid; check the clocks".to_owned(),
            ));
        }
        let key_pem = Some(self.key_pem.to_string());
        Ok(IssuedCertificate::new(self.identity.clone(), self.ca_pem.clone(), certificate_pem.to_owned(), key_pem))
    }
}
