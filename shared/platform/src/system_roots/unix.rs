//! Loads the system CA certificates from the bundle file.

use std::{
    fs, io,
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};

/// The system CA bundle on Debian, Ubuntu, SUSE and Alpine; RHEL has a symlink there.
pub const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Returns the system CAs. There are over a hundred, so they are reloaded only if the file has changed.
pub fn roots() -> io::Result<Arc<RootCertStore>> {
    static CACHE: Mutex<Option<(SystemTime, Arc<RootCertStore>)>> = Mutex::new(None);
    let unusable = |reason: String| {
        io::Error::other(format!("cannot use the system CA bundle {SYSTEM_ROOTS}: {reason}; set ca_file"))
    };
    let written =
        fs::metadata(SYSTEM_ROOTS).and_then(|file| file.modified()).map_err(|error| unusable(error.to_string()))?;
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((then, roots)) = cache.as_ref()
        && *then == written
    {
        return Ok(roots.clone());
    }
    let bundle = fs::read(SYSTEM_ROOTS).map_err(|error| unusable(error.to_string()))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&bundle).flatten());
    if roots.is_empty() {
        return Err(unusable("the file contains no certificate".to_owned()));
    }
    let roots = Arc::new(roots);
    *cache = Some((written, roots.clone()));
    Ok(roots)
}
