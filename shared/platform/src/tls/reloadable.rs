//! An identity that can be renewed while connections are open.
//!
//! If new files cannot be used, the old certificate stays in use, so that a bad file never takes a running process off the network.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::{Material, TlsError};
use crate::atomic_file::{self, Version};
use crate::ca::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::identity::{Bearer, Identity, RevocationId, Revoked, read_certificate, refuse_revoked};
use crate::private;

/// How often the files are looked at: three `stat` calls.
pub const RELOAD_PERIOD_DEFAULT: Duration = Duration::from_secs(30);

/// What a reload did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reloaded {
    /// New connections use what is in the files now.
    Renewed,
    /// The files cannot be used; new connections use what was there before.
    Kept,
}

/// The current [`Material`] of an identity directory, and the certificates that are revoked. An open connection keeps
/// the certificates that it began with, until the other side's expires or is revoked.
#[derive(Debug)]
pub struct ReloadableTls {
    directory: PathBuf,
    current: ArcSwap<Material>,
    /// How the files looked just before they were last read.
    seen: ArcSwap<FilesStamp>,
    problem: ArcSwapOption<String>,
    revoked: watch::Sender<Arc<Revoked>>,
    /// The revocation IDs in the certificates of clients. Only the authority can add an owner, so this is bounded.
    presented: Mutex<BTreeMap<Bearer, RevocationId>>,
}

impl ReloadableTls {
    /// Reads an identity directory for the first time; here a bad file is an error. A certificate that is not valid
    /// today is taken with a warning: the clock may be what is wrong, and may yet be set.
    pub fn load(directory: impl Into<PathBuf>) -> Result<Arc<Self>, TlsError> {
        let directory = directory.into();
        // Before reading: a change in between is then read twice, and not missed.
        let seen = FilesStamp::of(&directory);
        let material = Material::load(&directory)?;
        if !material.valid_at(SystemTime::now()) {
            tracing::warn!(
                directory = %directory.display(),
                identity = %material.identity(),
                not_after_unix_s = material.not_after_unix_s(),
                "the certificate is not valid today; nobody will accept it. Renew it, or set the clock"
            );
        }
        warn_if_exposed(&directory, &material);
        Ok(Arc::new(Self {
            directory,
            current: ArcSwap::from_pointee(material),
            seen: ArcSwap::from_pointee(seen),
            problem: ArcSwapOption::empty(),
            revoked: watch::Sender::default(),
            presented: Mutex::default(),
        }))
    }

    /// An identity that is in no file and never changes.
    pub(crate) fn fixed(material: Material) -> Arc<Self> {
        let directory = PathBuf::new();
        let seen = ArcSwap::from_pointee(FilesStamp::of(&directory));
        let current = ArcSwap::from_pointee(material);
        let (problem, revoked) = (ArcSwapOption::empty(), watch::Sender::default());
        Arc::new(Self { directory, current, seen, problem, revoked, presented: Mutex::default() })
    }

    /// Where its files are.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Refuses the certificates that this covers. Open connections with them end, whichever side began them.
    pub fn revoke(&self, revoked: Revoked) {
        self.revoked.send_if_modified(|known| {
            let is_new = **known != revoked;
            *known = Arc::new(revoked);
            is_new
        });
    }

    /// Refuses a call with a revoked certificate: for a layer before every service.
    pub fn admit<T>(&self, request: Request<T>) -> Result<Request<T>, Status> {
        refuse_revoked(&request, &self.revoked.borrow())?;
        Ok(request)
    }

    /// Remembers the revocation ID in the verified certificate of a client.
    pub(super) fn record_client(&self, chain: Option<&[CertificateDer<'_>]>) {
        if let Some((who, validity)) = chain.and_then(|chain| read_certificate(chain.first()?).ok())
            && let Some(id) = validity.after_revocation
        {
            self.presented.lock().unwrap_or_else(PoisonError::into_inner).insert(who.bearer(), id);
        }
    }

    /// The latest revocation ID that this owner has presented to this process in a client certificate.
    pub fn presented_revocation(&self, bearer: &Bearer) -> Option<RevocationId> {
        self.presented.lock().unwrap_or_else(PoisonError::into_inner).get(bearer).copied()
    }

    pub(super) fn revoked(&self) -> watch::Receiver<Arc<Revoked>> {
        self.revoked.subscribe()
    }

    /// What is used for new connections now.
    pub fn material(&self) -> Arc<Material> {
        self.current.load_full()
    }

    /// When the certificate ends that is shown now, in seconds since 1970.
    pub fn certificate_ends_unix_s(&self) -> u64 {
        u64::try_from(self.current.load().not_after_unix_s()).unwrap_or_default()
    }

    /// Who this process is.
    pub fn identity(&self) -> Identity {
        self.current.load().identity().clone()
    }

    /// For the side that is called.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.current.load().server_config()
    }

    /// For the side that calls.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.current.load().client_config()
    }

    /// Why the last reload kept the old certificate, if it did. It is for a status page: a renewal that fails unnoticed
    /// becomes an outage on the day when the old certificate ends.
    pub fn problem(&self) -> Option<Arc<String>> {
        self.problem.load_full()
    }

    /// Reads the files again, on demand (SIGHUP). Keeps the old ones, with a warning in the log, when the new ones
    /// cannot be used, are not valid today, or name somebody else: a process does not become another by a file.
    pub fn reload(&self) -> Reloaded {
        self.seen.store(Arc::new(FilesStamp::of(&self.directory)));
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
                Reloaded::Renewed
            }
            Err(reason) => {
                tracing::warn!(
                    directory = %self.directory.display(),
                    %reason,
                    "certificate not reloaded; the one in use stays in use"
                );
                self.problem.store(Some(Arc::new(reason)));
                Reloaded::Kept
            }
        }
    }

    /// Reloads whenever a file changed, looking every `period`, until the token is cancelled. It warns once a day about
    /// a certificate that ends soon.
    pub async fn watch(self: Arc<Self>, period: Duration, stop: CancellationToken) {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut told = None;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            // Bad files are tried again only when they change: one warning a change, not one a period.
            if FilesStamp::of(&self.directory) != **self.seen.load() {
                self.reload();
            }
            let left = self.material().days_to_renew(SystemTime::now());
            if let Some(days) = left.filter(|_| told != left) {
                tracing::warn!(
                    directory = %self.directory.display(),
                    identity = %self.identity(),
                    days,
                    "the certificate ends soon, and nobody accepts it then: renew it, as \"baton ca --help\" says"
                );
            }
            told = left;
        }
    }

    fn reload_checked(&self) -> Result<Material, String> {
        let material = Material::load(&self.directory).map_err(|error| error.to_string())?;
        let identity = self.identity();
        if *material.identity() != identity {
            return Err(format!("the new certificate names {}, and this is {identity}", material.identity()));
        }
        if !material.valid_at(SystemTime::now()) {
            return Err("the new certificate is not valid today".into());
        }
        Ok(material)
    }
}

/// A warning and no refusal: some installations hand keys to a group on purpose.
fn warn_if_exposed(directory: &Path, material: &Material) {
    if material.key_is_exposed() {
        tracing::warn!(
            key = %directory.join(KEY_FILE).display(),
            identity = %material.identity(),
            "others than its owner may use this key; {}",
            private::ADVICE
        );
    }
}

/// What can be seen of the three files without reading them.
#[derive(Debug, PartialEq, Eq)]
struct FilesStamp([Option<Version>; 3]);

impl FilesStamp {
    fn of(directory: &Path) -> Self {
        let version = |file: &str| directory.join(file).metadata().ok().as_ref().map(atomic_file::version);
        Self([CA_CERTIFICATE_FILE, CERTIFICATE_FILE, KEY_FILE].map(version))
    }
}
