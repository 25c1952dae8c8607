//! An issued certificate, and writing it to an identity directory.

use std::io::ErrorKind;
use std::path::Path;

use zeroize::Zeroizing;

use super::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE, CaError, KEY_FILE, NEXT_KEY_FILE};
use crate::atomic_file::{self, AtomicWriteOptions, OverwritePolicy};
use crate::identity::Identity;
use crate::private_files;
use crate::tls::certificate_matches_key;

/// A newly issued certificate with its CA bundle and optional key. The key is zeroized on drop.
pub struct IssuedCertificate {
    identity: Identity,
    ca_pem: String,
    certificate_pem: String,
    key_pem: Option<Zeroizing<String>>,
}

impl IssuedCertificate {
    pub(super) fn new(identity: Identity, ca_pem: String, certificate_pem: String, key_pem: Option<String>) -> Self {
        Self { identity, ca_pem, certificate_pem, key_pem: key_pem.map(Zeroizing::new) }
    }

    /// The identity that the certificate was issued to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The CA certificate (PEM).
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The certificate (PEM).
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key (PEM); `None` if the certificate was issued for a signing request.
    pub fn key_pem(&self) -> Option<&str> {
        self.key_pem.as_ref().map(|key| key.as_str())
    }

    /// Writes `ca.pem`, `cert.pem` and `key.pem` into a directory, which is created with mode 0700 if needed. Fails if
    /// any of the files already exists.
    pub fn write(&self, directory: &Path) -> Result<(), CaError> {
        for file in [CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE] {
            let path = directory.join(file);
            if path.symlink_metadata().is_ok() {
                return Err(CaError::Exists(path));
            }
        }
        create_directory(directory)?;
        for (file, text, mode) in self.files() {
            write_new(&directory.join(file), text.as_bytes(), mode)?;
        }
        Ok(())
    }

    /// Replaces the certificate files in an existing directory, each atomically. If this certificate has no private key
    /// of its own, it must match the key already in the directory.
    pub fn replace(&self, directory: &Path) -> Result<(), CaError> {
        self.install(directory, Some(0o600))
    }

    /// Writes the certificate files after an automatic renewal by an agent or coordinator. An existing key file keeps
    /// its mode, so that users who could read it still can.
    pub(crate) fn renew(&self, directory: &Path) -> Result<(), CaError> {
        let is_new = directory.join(KEY_FILE).symlink_metadata().is_err();
        self.install(directory, is_new.then_some(0o600))
    }

    /// Installs the certificate and key so that a crash at any point leaves a matching pair. Writes the new key to a
    /// temporary file, then the certificate, then the key to its real file. If `key_mode` is `None`, the key file keeps
    /// its mode.
    fn install(&self, directory: &Path, key_mode: Option<u32>) -> Result<(), CaError> {
        let (key_path, next) = (directory.join(KEY_FILE), directory.join(NEXT_KEY_FILE));
        let is_ours = || certificate_matches_key(self.certificate_pem.as_bytes(), &key_path);
        if self.key_pem.is_none() && key_path.symlink_metadata().is_ok() && !is_ours() {
            return Err(CaError::KeyMismatch(key_path));
        }
        create_directory(directory)?;
        if let Some(key) = self.key_pem() {
            write(&next, key.as_bytes(), Some(0o600), OverwritePolicy::Allowed)?;
        }
        for (file, text) in [(CA_CERTIFICATE_FILE, self.ca_pem()), (CERTIFICATE_FILE, self.certificate_pem())] {
            write(&directory.join(file), text.as_bytes(), Some(0o644), OverwritePolicy::Allowed)?;
        }
        if let Some(key) = self.key_pem() {
            write(&key_path, key.as_bytes(), key_mode, OverwritePolicy::Allowed)?;
            std::fs::remove_file(&next).map_err(|source| CaError::File { verb: "remove", path: next, source })?;
        }
        Ok(())
    }

    /// Lists the files to write, key first, so that a certificate never exists without its key.
    fn files(&self) -> Vec<(&'static str, &str, u32)> {
        let key = self.key_pem().map(|key| (KEY_FILE, key, 0o600));
        let certificates =
            [(CA_CERTIFICATE_FILE, self.ca_pem(), 0o644), (CERTIFICATE_FILE, self.certificate_pem(), 0o644)];
        key.into_iter().chain(certificates).collect()
    }
}

/// Omits the private key, because debug output ends up in logs.
impl std::fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("identity", &self.identity).finish_non_exhaustive()
    }
}

pub(super) fn create_directory(directory: &Path) -> Result<(), CaError> {
    private_files::create_dir_all(directory).map_err(|source| CaError::File {
        verb: "create",
        path: directory.into(),
        source,
    })
}

pub(super) fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), CaError> {
    write(path, bytes, Some(mode), OverwritePolicy::Refused)
}

pub(super) fn write(path: &Path, bytes: &[u8], mode: Option<u32>, replace: OverwritePolicy) -> Result<(), CaError> {
    let options = AtomicWriteOptions { mode, replace, ..AtomicWriteOptions::default() };
    atomic_file::write(path, bytes, &options).map_err(|error| match error.source.kind() {
        ErrorKind::AlreadyExists => CaError::Exists(path.into()),
        _ => CaError::File { verb: error.verb, path: error.path, source: error.source },
    })
}
