//! Loads the system CA certificates from the bundle file.

use std::{
    fs, io,
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

use rustls::RootCertStore;

use super::{ca_file_error, parse_ca_bundle};

/// The system CA bundle on Debian, Ubuntu, SUSE and Alpine; RHEL has a symlink there.
pub const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Returns the system CAs. There are over a hundred, so they are reloaded only if the file has changed.
pub fn roots() -> io::Result<Arc<RootCertStore>> {
    static CACHE: Mutex<Option<(SystemTime, Arc<RootCertStore>)>> = Mutex::new(None);
    let written = fs::metadata(SYSTEM_ROOTS).and_then(|file| file.modified()).map_err(|error| {
        io::Error::other(format!("cannot use the system CA bundle {SYSTEM_ROOTS}: {error}; set ca_file"))
    })?;
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((then, roots)) = cache.as_ref()
        && *then == written
    {
        return Ok(roots.clone());
    }
    let read =
        parse_ca_bundle(&fs::read(SYSTEM_ROOTS).map_err(|error| ca_file_error(SYSTEM_ROOTS, &error.to_string()))?);
    let roots = Arc::new(read.map_err(|why| ca_file_error(SYSTEM_ROOTS, &why))?.roots);
    *cache = Some((written, roots.clone()));
    Ok(roots)
}
