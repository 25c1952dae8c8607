//! A certificate, its key and the trusted CAs, in unverified PEM form.
//!
//! They come from an identity directory, an invitation or a CA response, and are all verified the same way.

use std::path::{Path, PathBuf};

use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::TlsError;
use crate::ca::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE, NEXT_KEY_FILE};
use crate::private_files;

/// An unverified certificate, key and CA bundle in PEM form.
pub struct PemCredentials {
    /// The directory that holds, or will hold, the certificate and key files. Used for the file paths in error
    /// messages.
    directory: PathBuf,
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
    key_is_exposed: bool,
}

impl PemCredentials {
    /// Reads an identity directory.
    pub fn read(directory: &Path) -> Result<Self, TlsError> {
        let ca = read(&directory.join(CA_CERTIFICATE_FILE))?;
        let certificate = read(&directory.join(CERTIFICATE_FILE))?;
        // After an interrupted renewal, the matching key is still in `next-key.pem`.
        let next = directory.join(NEXT_KEY_FILE);
        let key_path = if certificate_matches_key(&certificate, &next) { next } else { directory.join(KEY_FILE) };
        let key = Zeroizing::new(read(&key_path)?);
        let is_exposed = private_files::is_exposed(&key_path);
        let key_is_exposed = is_exposed.map_err(|source| TlsError::Read { path: key_path, source })?;
        Ok(Self { directory: directory.into(), ca, certificate, key, key_is_exposed })
    }

    /// Builds credentials from in-memory PEM strings.
    pub(crate) fn new(directory: &Path, ca: &str, certificate: &str, key: &str) -> Self {
        Self {
            directory: directory.into(),
            ca: ca.into(),
            certificate: certificate.into(),
            key: Zeroizing::new(key.into()),
            key_is_exposed: false,
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn key_is_exposed(&self) -> bool {
        self.key_is_exposed
    }

    /// The CA bundle as PEM text.
    pub(crate) fn ca_pem(&self) -> String {
        String::from_utf8_lossy(&self.ca).into_owned()
    }

    /// The trusted CA certificates. Never empty.
    pub(super) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(&self.directory.join(CA_CERTIFICATE_FILE), &self.ca)
    }

    /// The identity's certificate, followed by its issuers.
    pub fn chain(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(&self.directory.join(CERTIFICATE_FILE), &self.certificate)
    }

    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let unusable = |reason: String| TlsError::Unusable { path: self.directory.join(KEY_FILE), reason };
        PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| unusable(error.to_string()))
    }
}

/// Whether the PEM certificate matches the key in this file. False if the file does not exist.
pub(crate) fn certificate_matches_key(certificate: &[u8], key: &Path) -> bool {
    let Ok(pem) = read(key).map(Zeroizing::new) else { return false };
    let Ok(key) = PrivateKeyDer::from_pem_slice(&pem) else { return false };
    let Ok(certificate) = CertificateDer::from_pem_slice(certificate) else { return false };
    CertifiedKey::from_der(vec![certificate], key, &rustls::crypto::aws_lc_rs::default_provider()).is_ok()
}

/// Reads a PEM file, without the byte order mark that some editors on Windows write.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = std::fs::read(path).map_err(|source| TlsError::Read { path: path.into(), source })?;
    if bytes.starts_with(&[0xFF, 0xFE]) || bytes.starts_with(&[0xFE, 0xFF]) {
        let reason = format!("it is saved as UTF-16; {}", baton_encoding::REMEDY);
        return Err(TlsError::Unusable { path: path.into(), reason });
    }
    if bytes.starts_with("\u{feff}".as_bytes()) {
        bytes.drain(..'\u{feff}'.len_utf8());
    }
    Ok(bytes)
}

/// Reads the certificate chain from `cert.pem` in `directory`. The private key does not have to be there.
pub(super) fn read_chain(directory: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let path = directory.join(CERTIFICATE_FILE);
    certificates(&path, &read(&path)?)
}

/// The certificates of a PEM file: at least one.
fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unusable = |reason: String| TlsError::Unusable { path: path.to_path_buf(), reason };
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|error| unusable(error.to_string()))?;
    if found.is_empty() {
        return Err(unusable("it has no certificate in PEM form".into()));
    }
    Ok(found)
}
