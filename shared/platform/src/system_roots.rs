//! The CA certificates that the operating system trusts: those of the Linux distribution, or of the Windows certificate
//! stores. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them, as for OpenSSL.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustls::RootCertStore;

/// How long the CA certificates are cached.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Returns the system CAs, and blocks while it reads them. They are cached for a minute, because there are over a
/// hundred. On Windows some public CAs may be missing, because it downloads them only when its own programs need them.
pub fn roots() -> io::Result<Arc<RootCertStore>> {
    static CACHE: Mutex<Option<(Instant, Arc<RootCertStore>)>> = Mutex::new(None);
    let mut cache = CACHE.lock();
    if let Some((then, roots)) = cache.as_ref()
        && then.elapsed() < CACHE_TTL
    {
        return Ok(roots.clone());
    }
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let why = found.errors.first().map_or_else(|| "no certificates found".to_owned(), ToString::to_string);
        return Err(io::Error::other(format!("cannot use the system trust store: {why}; set ca_file")));
    }
    let roots = Arc::new(roots);
    *cache = Some((Instant::now(), roots.clone()));
    Ok(roots)
}
