//! CA rotation. Both CAs are trusted during the rotation, so certificates can be replaced one at a time.
//!
//! To start, the old CA signs a statement that the new CA is trusted. To finish, the new CA signs a statement that the
//! old CA is no longer trusted. Coordinators relay these statements and can delay them, but not alter them.

use std::io::ErrorKind;
use std::path::Path;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

use super::authority::REPLACED_FILE;
use super::issued::write;
use super::signing::is_valid_signature;
use super::{CA_CERTIFICATE_FILE, CA_KEY_FILE, CaError, CaOptions, CertificateAuthority};
use crate::atomic_file::OverwritePolicy;
use crate::clock::Clock;
use crate::identity::public_key;
use crate::tls::{PemCredentials, TlsMaterial, fingerprint};

/// The rotation record, stored in the new CA's directory.
const ROTATION_FILE: &str = "succession.json";
/// Prefixes for the two signed statements that start and finish a CA rotation. They keep a signature from being valid
/// for any other kind of message.
const TRUST_NEW_PREFIX: &[u8] = b"baton authority follows\0";
const RETIRE_OLD_PREFIX: &[u8] = b"baton authority ends\0";

/// The signed record of a CA rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRotation {
    /// The old CA's certificate (PEM).
    old: String,
    /// The new CA's certificate (PEM).
    new: String,
    /// The old CA's signature over the new CA's certificate.
    follows: Vec<u8>,
    /// The new CA's signature over the old CA's certificate. `None` until all identities have certificates from the new
    /// CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ends: Option<Vec<u8>>,
}

/// How far an agent, coordinator or operator has progressed through a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CaTrustState {
    /// The identity trusts only the old CA.
    Old,
    /// The identity trusts both CAs, and its certificate is from the old CA.
    Both,
    /// The identity's certificate is from the new CA.
    New,
}

impl CaRotation {
    /// Starts a rotation from the CA in directory `old` to the CA in directory `new`. The old CA stops signing. If the
    /// new CA does not exist, it is created with `options`. Idempotent.
    pub fn begin(old: &Path, new: &Path, options: &CaOptions, clock: &dyn Clock) -> Result<Self, CaError> {
        let refuse = |reason: &str| Err(CaError::Rotation(format!("{}: {reason}", old.display())));
        let before = certificate_of(old)?;
        if let Some(mut rotation) = Self::read(new)? {
            if rotation.old != before {
                return refuse("the new CA has already replaced a different CA");
            }
            mark_replaced(old, new)?;
            if rotation.is_finished() {
                // The rotation is recorded as finished, but `finish` may have been interrupted before it removed the
                // old CA from `ca.pem`. Run it again, so that newly issued identities do not trust the old CA.
                rotation.finish(new)?;
            }
            return Ok(rotation);
        }
        if Self::read(old)?.is_some_and(|earlier| !earlier.is_finished()) {
            return refuse("its own rotation is still in progress and must be finished first");
        }
        let authority = CertificateAuthority::open(old)?;
        if [CA_KEY_FILE, CA_CERTIFICATE_FILE].iter().any(|file| new.join(file).symlink_metadata().is_err()) {
            CertificateAuthority::create(new, options, clock)?;
        }
        CertificateAuthority::open(new)?;
        let after = certificate_of(new)?;
        if before == after {
            return refuse("a CA cannot replace itself");
        }
        let follows = authority.sign_message(&[TRUST_NEW_PREFIX, &*der(&after, new)?].concat())?;
        let rotation = Self { old: before, new: after, follows, ends: None };
        // Write both CA certificates to the new CA's `ca.pem`. That file is handed out with each new certificate, so
        // its recipients trust both CAs.
        write_text(&new.join(CA_CERTIFICATE_FILE), &format!("{}{}", rotation.new, rotation.old))?;
        write_text(&new.join(ROTATION_FILE), &rotation.to_json())?;
        mark_replaced(old, new)?;
        Ok(rotation)
    }

    /// Finishes the rotation by retiring the old CA. `new` is the new CA's directory. All identities must already have
    /// certificates from the new CA.
    pub fn finish(&mut self, new: &Path) -> Result<(), CaError> {
        if self.ends.is_none() {
            let authority = CertificateAuthority::open(new)?;
            self.ends = Some(authority.sign_message(&[RETIRE_OLD_PREFIX, &*der(&self.old, new)?].concat())?);
            write_text(&new.join(ROTATION_FILE), &self.to_json())?;
        }
        write_text(&new.join(CA_CERTIFICATE_FILE), &self.new)
    }

    /// Reads the rotation record from a CA directory, if there is one.
    pub fn read(authority: &Path) -> Result<Option<Self>, CaError> {
        let path = authority.join(ROTATION_FILE);
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map(Some)
                .map_err(|error| CaError::Unusable { path, reason: error.to_string() }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(CaError::File { verb: "read", path, source }),
        }
    }

    /// Parses a record relayed by a coordinator. Returns `None` if it is empty or in a newer format.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// Serializes the record for relaying by coordinators.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the record always serializes")
    }

    /// Whether the old CA has been retired.
    pub fn is_finished(&self) -> bool {
        self.ends.is_some()
    }

    /// Returns how far an agent, coordinator or operator has progressed through this CA rotation. `authorities` holds
    /// the fingerprints of the CAs that it trusts, in the order of [`TlsMaterial::authorities`].
    pub fn progress(&self, authorities: &[String]) -> CaTrustState {
        let new = self.new_ca_fingerprint();
        match authorities.iter().position(|authority| *authority == new) {
            Some(0) => CaTrustState::New,
            Some(_) => CaTrustState::Both,
            None => CaTrustState::Old,
        }
    }

    /// Whether an agent, coordinator or operator has yet to complete this rotation, because it still trusts the old CA.
    /// `authorities` holds the fingerprints of the CAs that it trusts.
    pub(crate) fn is_pending_for(&self, authorities: &[String]) -> bool {
        parse(&self.old).is_some_and(|old| authorities.contains(&fingerprint(&old)))
    }

    /// The new CA's fingerprint.
    pub(crate) fn new_ca_fingerprint(&self) -> String {
        parse(&self.new).map(|new| fingerprint(&new)).unwrap_or_default()
    }

    /// Updates an identity's trust bundle for the current rotation stage. Returns whether it changed.
    pub fn update_trust_bundle(&self, directory: &Path) -> Result<bool, CaError> {
        let credentials = PemCredentials::read(directory)?;
        let progress = self.progress(TlsMaterial::of(&credentials)?.authorities());
        let Some(ca_pem) = self.next_trust_bundle(&credentials.ca_pem(), progress) else { return Ok(false) };
        write_text(&directory.join(CA_CERTIFICATE_FILE), &ca_pem)?;
        Ok(true)
    }

    /// Returns the new content of `ca.pem`, or `None` if it stays unchanged.
    fn next_trust_bundle(&self, ca_pem: &str, progress: CaTrustState) -> Option<String> {
        let (old, new) = (parse(&self.old)?, parse(&self.new)?);
        if !certificates(ca_pem).any(|pem| parse(&pem).is_some_and(|rotation| rotation == old)) {
            return None;
        }
        let is_signed = |by: &CertificateDer<'_>, prefix: &[u8], of: &CertificateDer<'_>, signature: &[u8]| {
            public_key(by).is_ok_and(|key| is_valid_signature(&key, &[prefix, &of[..]].concat(), signature))
        };
        match progress {
            CaTrustState::Old => {
                is_signed(&old, TRUST_NEW_PREFIX, &new, &self.follows).then(|| format!("{}{ca_pem}", self.new))
            }
            CaTrustState::Both => None,
            CaTrustState::New => {
                let ends = self.ends.as_ref()?;
                is_signed(&new, RETIRE_OLD_PREFIX, &old, ends).then(|| self.new.clone())
            }
        }
    }
}

/// Marks the old CA as replaced, so that it no longer signs.
fn mark_replaced(old: &Path, new: &Path) -> Result<(), CaError> {
    let new_ca_path = std::path::absolute(new).unwrap_or_else(|_| new.to_owned());
    write_text(&old.join(REPLACED_FILE), &format!("{}\n", new_ca_path.display()))
}

/// The certificates in a PEM text, each with a line break at its end.
pub(super) fn certificates(pem: &str) -> impl Iterator<Item = String> {
    const END: &str = "-----END CERTIFICATE-----";
    pem.split_inclusive(END).filter(|part| part.ends_with(END)).map(|part| format!("{}\n", part.trim_start()))
}

fn parse(pem: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok()
}

/// The CA's own certificate, which is the first in its `ca.pem`.
fn certificate_of(authority: &Path) -> Result<String, CaError> {
    let path = authority.join(CA_CERTIFICATE_FILE);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(source) => return Err(CaError::File { verb: "read", path, source }),
    };
    let first = certificates(&text).next();
    first.ok_or_else(|| CaError::Unusable { path, reason: "it has no certificate in PEM form".to_owned() })
}

fn der(pem: &str, authority: &Path) -> Result<CertificateDer<'static>, CaError> {
    let path = authority.join(CA_CERTIFICATE_FILE);
    parse(pem).ok_or_else(|| CaError::Unusable { path, reason: "it has no certificate in PEM form".to_owned() })
}

/// Writes a file atomically. A new file is world-readable; an existing one keeps its mode.
fn write_text(path: &Path, text: &str) -> Result<(), CaError> {
    write(path, text.as_bytes(), None, OverwritePolicy::Allowed)
}
