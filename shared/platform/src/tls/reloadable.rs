//! A TLS identity that can be reloaded while connections are open.
//!
//! If the new files are unusable, the old certificate stays in use, so a bad file never disconnects a running process.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::{TlsError, TlsMaterial};
use crate::atomic_file::{self, FileVersion};
use crate::ca::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::identity::{
    CertificateSubject, CertificateValidity, Identity, ReplacementTime, RevocationId, RevocationList, read_certificate,
    reject_revoked,
};
use crate::private_files;

/// How often the certificate files are polled for changes. Each poll opens the three files, but does not read them.
pub const RELOAD_PERIOD_DEFAULT: Duration = Duration::from_secs(30);

/// The result of reloading the certificate files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateReloadOutcome {
    /// New connections use the reloaded files.
    Renewed,
    /// The files are unusable; new connections keep using the previous certificate.
    Kept,
}

/// This process's current TLS certificate, key and trusted CAs, loaded from a directory. It also holds the certificate
/// revocation list.
///
/// A reload affects only new connections. An open connection lasts until the peer's certificate expires or is revoked.
#[derive(Debug)]
pub struct ReloadableTlsIdentity {
    directory: PathBuf,
    current: ArcSwap<TlsMaterial>,
    /// The metadata of the certificate and key files, recorded just before they were last read.
    last_stamp: ArcSwap<IdentityFileVersions>,
    problem: ArcSwapOption<String>,
    /// The name or IP address at which peers connect to this process.
    required_host: ArcSwapOption<String>,
    revoked: watch::Sender<Arc<RevocationList>>,
    /// The certificates that clients have connected with, by subject, such as `agent/db1`.
    ///
    /// The map stays small: it has one entry per subject, and only the CA can create subjects.
    presented: Mutex<BTreeMap<CertificateSubject, PresentedCertificates>>,
}

/// The certificates that one subject has connected with.
#[derive(Debug)]
struct PresentedCertificates {
    /// From the last certificate.
    identity: Identity,
    /// From the last certificate.
    validity: CertificateValidity,
    /// From the last certificate that had one.
    revocation: Option<RevocationId>,
    /// The latest in any of them.
    replaced_at: Option<ReplacementTime>,
}

impl ReloadableTlsIdentity {
    /// Loads an identity directory, failing on a bad file. A certificate outside its validity period only causes a
    /// warning, because the clock may be wrong and be corrected later.
    pub fn load(directory: impl Into<PathBuf>) -> Result<Arc<Self>, TlsError> {
        let directory = directory.into();
        // Record the files' metadata before reading them, so that a concurrent change triggers another reload instead
        // of being missed.
        let stamp = IdentityFileVersions::of(&directory);
        let material = TlsMaterial::load(&directory)?;
        if !material.valid_at(SystemTime::now()) {
            tracing::warn!(
                directory = %directory.display(),
                identity = %material.identity(),
                not_after_unix_s = material.not_after_unix_s(),
                "the certificate is expired or not yet valid, and peers will reject it. Renew it, or \
                 correct the clock"
            );
        }
        warn_if_exposed(&directory, &material);
        Ok(Arc::new(Self {
            directory,
            current: ArcSwap::from_pointee(material),
            last_stamp: ArcSwap::from_pointee(stamp),
            problem: ArcSwapOption::empty(),
            required_host: ArcSwapOption::empty(),
            revoked: watch::Sender::default(),
            presented: Mutex::default(),
        }))
    }

    /// Creates an in-memory identity that is never reloaded.
    pub(crate) fn fixed(material: TlsMaterial) -> Arc<Self> {
        let directory = PathBuf::new();
        let stamp = ArcSwap::from_pointee(IdentityFileVersions::of(&directory));
        let current = ArcSwap::from_pointee(material);
        Arc::new(Self {
            directory,
            current,
            last_stamp: stamp,
            problem: ArcSwapOption::empty(),
            required_host: ArcSwapOption::empty(),
            revoked: watch::Sender::default(),
            presented: Mutex::default(),
        })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Makes reloads refuse a certificate that drops this name or IP address.
    pub fn require_host(&self, host: &str) {
        self.required_host.store(Some(Arc::new(host.to_owned())));
    }

    /// Sets the revocation list. Open connections with a revoked peer are closed, in either direction.
    pub fn revoke(&self, revoked: RevocationList) {
        self.revoked.send_if_modified(|known| {
            let is_new = **known != revoked;
            *known = Arc::new(revoked);
            is_new
        });
    }

    /// Rejects a request with a revoked certificate. Used as an interceptor in front of every service.
    pub fn admit<T>(&self, request: Request<T>) -> Result<Request<T>, Status> {
        reject_revoked(&request, &self.revoked.borrow())?;
        Ok(request)
    }

    /// Remembers a client's verified certificate, even if it is revoked.
    pub(super) fn record_client(&self, chain: Option<&[CertificateDer<'_>]>) {
        let Some((identity, validity)) = chain.and_then(|chain| read_certificate(chain.first()?).ok()) else { return };
        let mut presented = self.presented.lock();
        let before = presented.get(&identity.subject());
        let revocation = validity.after_revocation.or(before.and_then(|before| before.revocation));
        let replaced_at = validity.replaced_at.max(before.and_then(|before| before.replaced_at));
        presented.insert(identity.subject(), PresentedCertificates { identity, validity, revocation, replaced_at });
    }

    /// Returns the revocation ID in the last replacement certificate that `subject` connected with, if any. It proves
    /// that the subject has obtained a new certificate since that revocation.
    pub fn presented_revocation(&self, subject: &CertificateSubject) -> Option<RevocationId> {
        self.presented.lock().get(subject)?.revocation
    }

    /// Returns the latest replacement time in any certificate that `subject` connected with.
    pub fn presented_replacement_time(&self, subject: &CertificateSubject) -> Option<ReplacementTime> {
        self.presented.lock().get(subject)?.replaced_at
    }

    /// Returns the clients that last connected with a certificate that is now revoked.
    pub fn revoked_clients(&self) -> Vec<Identity> {
        let (revoked, presented) = (self.revoked.borrow().clone(), self.presented.lock());
        let refused = presented.values().filter(|last| revoked.covers(&last.identity, last.validity));
        refused.map(|last| last.identity.clone()).collect()
    }

    pub(super) fn revoked(&self) -> watch::Receiver<Arc<RevocationList>> {
        self.revoked.subscribe()
    }

    /// The TLS material currently used for new connections.
    pub fn material(&self) -> Arc<TlsMaterial> {
        self.current.load_full()
    }

    /// The expiry time of the current certificate, in Unix seconds.
    pub fn certificate_ends_unix_s(&self) -> u64 {
        u64::try_from(self.current.load().not_after_unix_s()).unwrap_or_default()
    }

    pub fn identity(&self) -> Identity {
        self.current.load().identity().clone()
    }

    /// The TLS configuration for accepting connections.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.current.load().server_config()
    }

    /// The TLS configuration for outgoing connections.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.current.load().client_config()
    }

    /// Why the last reload failed, if it did. Shown in status output, because an unnoticed renewal failure becomes an
    /// outage when the old certificate expires.
    pub fn reload_error(&self) -> Option<Arc<String>> {
        self.problem.load_full()
    }

    /// Reloads the files on demand (SIGHUP). Logs a warning and keeps the old certificate if the new one is unusable,
    /// not currently valid, for a different identity, or no longer valid for the required host.
    pub fn reload(&self) -> CertificateReloadOutcome {
        self.last_stamp.store(Arc::new(IdentityFileVersions::of(&self.directory)));
        match self.reload_checked() {
            Ok(material) => {
                tracing::info!(
                    directory = %self.directory.display(),
                    identity = %material.identity(),
                    not_after_unix_s = material.not_after_unix_s(),
                    "certificate reloaded"
                );
                warn_if_exposed(&self.directory, &material);
                self.current.store(Arc::new(material));
                self.problem.store(None);
                CertificateReloadOutcome::Renewed
            }
            Err(reason) => {
                tracing::warn!(
                    directory = %self.directory.display(),
                    %reason,
                    "certificate reload failed; keeping the current certificate"
                );
                self.problem.store(Some(Arc::new(reason)));
                CertificateReloadOutcome::Kept
            }
        }
    }

    /// Polls the files every `period` and reloads on change, until cancelled. Warns once a day if the certificate
    /// expires soon.
    pub async fn watch(self: Arc<Self>, period: Duration, stop: CancellationToken) {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_warned = None;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            // Invalid files cause one warning, instead of one at every poll. They can become valid without a change,
            // as when the clock is corrected.
            let has_changed = IdentityFileVersions::of(&self.directory) != **self.last_stamp.load();
            if has_changed || (self.reload_error().is_some() && self.reload_checked().is_ok()) {
                self.reload();
            }
            let left = self.material().days_to_renew(SystemTime::now());
            if let Some(days) = left.filter(|_| last_warned != left) {
                tracing::warn!(
                    directory = %self.directory.display(),
                    identity = %self.identity(),
                    days,
                    "the certificate expires soon, and peers will then reject it. Renew it; see \"baton ca --help\""
                );
            }
            last_warned = left;
        }
    }

    fn reload_checked(&self) -> Result<TlsMaterial, String> {
        let material = TlsMaterial::load(&self.directory).map_err(|error| error.to_string())?;
        let identity = self.identity();
        if *material.identity() != identity {
            return Err(format!("the new certificate is for {}, but this process is {identity}", material.identity()));
        }
        if !material.valid_at(SystemTime::now()) {
            return Err("the new certificate is expired or not yet valid".into());
        }
        // If the current certificate lacks the host too, peers use another address, and a renewal must not fail.
        if let Some(host) = self.required_host.load_full()
            && self.material().covers_host(&host)
            && !material.covers_host(&host)
        {
            return Err(format!(
                "the new certificate is not valid for {host}, where peers connect; reissue it with --address {host}, \
                 or change the address under [members] and restart"
            ));
        }
        Ok(material)
    }
}

/// Logs a warning if other users can read the private key. This is not an error, because some installations
/// deliberately share keys with a Unix group.
fn warn_if_exposed(directory: &Path, material: &TlsMaterial) {
    if material.key_is_exposed() {
        tracing::warn!(
            key = %directory.join(KEY_FILE).display(),
            identity = %material.identity(),
            "the private key is accessible to users other than its owner; {}",
            private_files::ADVICE
        );
    }
}

/// Metadata of the three identity files, used to detect changes without reading them. It is `None` for a file that
/// cannot be opened, so that a change of owner or mode counts too.
#[derive(Debug, PartialEq, Eq)]
struct IdentityFileVersions([Option<FileVersion>; 3]);

impl IdentityFileVersions {
    fn of(directory: &Path) -> Self {
        let metadata = |file: &str| File::open(directory.join(file)).and_then(|opened| opened.metadata());
        let version = |file: &str| metadata(file).ok().as_ref().map(atomic_file::version);
        Self([CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE].map(version))
    }
}
