//! Discovers coordinators that are not listed in `agent.toml`. Every heartbeat response carries the coordinators'
//! addresses, so the agent connects to a new or moved coordinator without a restart.
//!
//! The configured addresses are always tried too. Several addresses may lead to the same coordinator, and a coordinator
//! keeps only the newest session from each host. The agent therefore connects to each coordinator through one address
//! at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_platform::{
    address::HostPort,
    atomic_file::{self, AtomicWriteOptions},
    supervisor::spawn_child,
    tls::MtlsConnector,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{CoordinatorSessionOptions, maintain_session};
use crate::executor::ExecutorHandle;

/// The file in the state directory that stores discovered addresses, one per line.
const FILE: &str = "coordinators";
/// A discovered address is forgotten when heartbeat responses have not listed it for this long.
const ADDRESS_TTL: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The discovered coordinator addresses and open sessions. Clones share state.
#[derive(Clone, Default)]
pub struct CoordinatorAddressBook(Arc<CoordinatorAddressBookInner>);

#[derive(Default)]
struct CoordinatorAddressBookInner {
    /// When each address was last advertised.
    advertised: Mutex<BTreeMap<HostPort, Instant>>,
    changed: Notify,
    /// Whether the agent uses any coordinator address that is not in its configuration. Only then does it check for
    /// duplicate sessions to the same coordinator.
    has_discovered: AtomicBool,
    /// The coordinators that have a session, each with its address.
    connected: Mutex<BTreeMap<String, HostPort>>,
}

/// Marks a coordinator as connected for as long as the session lasts.
pub struct CoordinatorConnectionGuard {
    directory: CoordinatorAddressBook,
    name: String,
    address: HostPort,
}

impl Drop for CoordinatorConnectionGuard {
    fn drop(&mut self) {
        let mut connected = self.directory.lock_connected();
        if connected.get(&self.name) == Some(&self.address) {
            connected.remove(&self.name);
        }
    }
}

impl CoordinatorAddressBook {
    /// Records the coordinator addresses advertised in a heartbeat response.
    pub fn record_addresses<'a>(&self, addresses: impl IntoIterator<Item = &'a str>, now: Instant) {
        let mut advertised = self.0.advertised.lock();
        for address in addresses.into_iter().filter_map(|address| address.parse().ok()) {
            if advertised.insert(address, now).is_none() {
                self.0.changed.notify_one();
            }
        }
    }

    pub fn mark_connected(&self, name: &str, address: &HostPort) -> CoordinatorConnectionGuard {
        self.lock_connected().insert(name.to_owned(), address.clone());
        CoordinatorConnectionGuard { directory: self.clone(), name: name.to_owned(), address: address.clone() }
    }

    /// The names of the coordinators that have a session.
    pub fn connected_names(&self) -> Vec<String> {
        self.lock_connected().keys().cloned().collect()
    }

    /// Whether the coordinator at this address already has a session at another address.
    pub async fn is_connected_elsewhere(&self, connector: &MtlsConnector, address: &HostPort) -> bool {
        if !self.0.has_discovered.load(Ordering::Relaxed) {
            return false;
        }
        // If the coordinator is unreachable, return false so that a session is attempted anyway and reports the actual
        // error.
        let Ok(name) = connector.fetch_peer_name(address).await else { return false };
        self.lock_connected().get(name.as_str()).is_some_and(|connected| connected != address)
    }

    /// Returns the configured and the discovered addresses.
    pub fn all(&self, file: &[HostPort]) -> Vec<HostPort> {
        file.iter().cloned().chain(self.discovered_addresses(file)).collect()
    }

    /// Returns the advertised addresses that are not in the configuration file.
    fn discovered_addresses(&self, file: &[HostPort]) -> BTreeSet<HostPort> {
        let mut advertised = self.0.advertised.lock();
        // Measure address expiry from the latest heartbeat response, not from the current time. After a long partition,
        // the discovered addresses may be the only ones that still work.
        if let Some(latest) = advertised.values().max().copied() {
            advertised.retain(|_, at| latest.duration_since(*at) < ADDRESS_TTL);
        }
        let discovered: BTreeSet<HostPort> =
            advertised.keys().filter(|address| !file.contains(address)).cloned().collect();
        self.0.has_discovered.store(!discovered.is_empty(), Ordering::Relaxed);
        discovered
    }

    fn lock_connected(&self) -> MutexGuard<'_, BTreeMap<String, HostPort>> {
        self.0.connected.lock()
    }
}

/// Maintains a session to each discovered coordinator until `stop`. The addresses are saved on disk, so they survive a
/// restart.
pub async fn maintain_discovered_sessions(
    options: CoordinatorSessionOptions,
    file: Vec<HostPort>,
    executor: ExecutorHandle,
    stop: CancellationToken,
) {
    let path = options.state_directory.join(FILE);
    let known = fs::read_to_string(&path).unwrap_or_default();
    options.directory.record_addresses(known.lines(), Instant::now());
    let mut written: BTreeSet<HostPort> = known.lines().filter_map(|line| line.parse().ok()).collect();
    let mut sessions: BTreeMap<HostPort, CancellationToken> = BTreeMap::new();
    loop {
        let discovered = options.directory.discovered_addresses(&file);
        if discovered != written {
            write(&path, &discovered);
            written.clone_from(&discovered);
        }
        sessions.retain(|address, session| {
            let stays = discovered.contains(address);
            if !stays {
                session.cancel();
            }
            stays
        });
        for address in discovered.into_iter().filter(|address| !sessions.contains_key(address)).collect::<Vec<_>>() {
            tracing::info!(%address, "discovered a new coordinator address");
            let session = stop.child_token();
            spawn_child(maintain_session(options.clone(), address.clone(), executor.clone(), session.clone()));
            sessions.insert(address, session);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = options.directory.0.changed.notified() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Saves the discovered addresses. On failure, the next start knows only the configured ones until a coordinator
/// responds.
fn write(path: &Path, addresses: &BTreeSet<HostPort>) {
    let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
    let owner_only = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    if let Err(error) = atomic_file::write(path, text.as_bytes(), &owner_only) {
        tracing::warn!(%error, "cannot save the discovered coordinator addresses");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> HostPort {
        address.parse().expect("an address")
    }

    #[test]
    fn discovered_address_expires_when_no_longer_advertised() {
        let (directory, file, begun) =
            (CoordinatorAddressBook::default(), [at("c1:7400"), at("c2:7400")], Instant::now());
        directory.record_addresses(["c1:7400", "c2:7400", "c4:7400", "no address"], begun);
        let new = BTreeSet::from([at("c4:7400")]);
        assert_eq!(directory.discovered_addresses(&file), new);
        assert_eq!(directory.all(&file), [at("c1:7400"), at("c2:7400"), at("c4:7400")]);
        directory.record_addresses(["c1:7400", "c4:7400"], begun + ADDRESS_TTL / 2);
        assert_eq!(directory.discovered_addresses(&file), new);
        directory.record_addresses(["c1:7400"], begun + ADDRESS_TTL);
        assert_eq!(directory.discovered_addresses(&file), new);
        directory.record_addresses(["c1:7400"], begun + ADDRESS_TTL * 2);
        assert_eq!(directory.discovered_addresses(&file), BTreeSet::new());
    }

    /// Simulates a long network partition after all configured coordinators were replaced. The discovered addresses are
    /// then the only ones that work, so they must not expire.
    #[test]
    fn discovered_addresses_survive_long_partition() {
        let (directory, file) = (CoordinatorAddressBook::default(), [at("c1:7400")]);
        // On Windows, `Instant` starts at boot, so this subtraction can fail shortly after startup.
        let long_ago = Instant::now().checked_sub(ADDRESS_TTL * 2).unwrap_or_else(Instant::now);
        directory.record_addresses(["c4:7400"], long_ago);
        assert_eq!(directory.all(&file), [at("c1:7400"), at("c4:7400")]);
    }

    #[test]
    fn closing_old_session_does_not_mark_reconnected_coordinator_as_disconnected() {
        let directory = CoordinatorAddressBook::default();
        let old = directory.mark_connected("c1", &at("c1:7400"));
        let new = directory.mark_connected("c1", &at("10.0.0.1:7400"));
        assert_eq!(directory.connected_names(), ["c1"]);
        drop(old);
        assert_eq!(directory.lock_connected().get("c1"), Some(&at("10.0.0.1:7400")));
        drop(new);
        assert!(directory.lock_connected().is_empty());
    }
}
