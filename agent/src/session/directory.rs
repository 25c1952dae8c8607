//! The addresses of coordinators that `agent.toml` does not name. Coordinators send their addresses with every answer
//! to a heartbeat. So the agent also connects to one that joins or moves, and nobody has to restart it.
//!
//! The addresses in the file are always tried too. Several addresses may lead to one coordinator, which keeps only the
//! newest session of a host. So each coordinator is called at one address at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_platform::{
    address::Address,
    atomic_file::{self, WriteOptions},
    supervisor::spawn_child,
    tls::Connector,
};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{Options, hold};
use crate::executor::Handle;

/// A file in the state directory, one address a line.
const FILE: &str = "coordinators";
/// An address is forgotten when coordinators have named only others for so long.
const FORGET: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// A cheap handle.
#[derive(Clone, Default)]
pub struct Directory(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// When each address was last named.
    named: Mutex<BTreeMap<Address, Instant>>,
    news: Notify,
    /// Whether an address outside the file is in use. Only then can one coordinator be called twice.
    goes_beyond: AtomicBool,
    /// The coordinators that have a session, each with its address.
    present: Mutex<BTreeMap<String, Address>>,
}

/// Marks a coordinator as connected for as long as the session lasts.
pub struct Present {
    directory: Directory,
    name: String,
    address: Address,
}

impl Drop for Present {
    fn drop(&mut self) {
        let mut present = self.directory.present();
        if present.get(&self.name) == Some(&self.address) {
            present.remove(&self.name);
        }
    }
}

impl Directory {
    /// Takes the addresses of all coordinators, as one of them names them.
    pub fn hear<'a>(&self, addresses: impl IntoIterator<Item = &'a str>, now: Instant) {
        let mut named = self.0.named.lock().unwrap_or_else(PoisonError::into_inner);
        for address in addresses.into_iter().filter_map(|address| address.parse().ok()) {
            if named.insert(address, now).is_none() {
                self.0.news.notify_one();
            }
        }
    }

    pub fn enter(&self, name: &str, address: &Address) -> Present {
        self.present().insert(name.to_owned(), address.clone());
        Present { directory: self.clone(), name: name.to_owned(), address: address.clone() }
    }

    /// The names of the coordinators that have a session.
    pub fn heard(&self) -> Vec<String> {
        self.present().keys().cloned().collect()
    }

    /// Whether the coordinator at this address already has a session at another address.
    pub async fn is_taken(&self, connector: &Connector, address: &Address) -> bool {
        if !self.0.goes_beyond.load(Ordering::Relaxed) {
            return false;
        }
        // If the coordinator cannot be reached, the session is tried all the same, because its error says why.
        let Ok(name) = connector.who(address).await else { return false };
        self.present().get(name.as_str()).is_some_and(|present| present != address)
    }

    /// The addresses in the file and the ones that coordinators name.
    pub fn all(&self, file: &[Address]) -> Vec<Address> {
        file.iter().cloned().chain(self.beyond(file)).collect()
    }

    /// The addresses that coordinators name and the file does not.
    fn beyond(&self, file: &[Address]) -> BTreeSet<Address> {
        let mut named = self.0.named.lock().unwrap_or_else(PoisonError::into_inner);
        // Silence forgets nothing. When this host was cut off, these may be the only addresses that still lead to a
        // coordinator.
        if let Some(latest) = named.values().max().copied() {
            named.retain(|_, at| latest.duration_since(*at) < FORGET);
        }
        let beyond: BTreeSet<Address> = named.keys().filter(|address| !file.contains(address)).cloned().collect();
        self.0.goes_beyond.store(!beyond.is_empty(), Ordering::Relaxed);
        beyond
    }

    fn present(&self) -> MutexGuard<'_, BTreeMap<String, Address>> {
        self.0.present.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps a session to every coordinator that is not in `file`, until `stop`. The addresses are on disk, so the agent
/// has them after a restart.
pub async fn keep(options: Options, file: Vec<Address>, executor: Handle, stop: CancellationToken) {
    let path = options.state_directory.join(FILE);
    let known = fs::read_to_string(&path).unwrap_or_default();
    options.directory.hear(known.lines(), Instant::now());
    let mut written: BTreeSet<Address> = known.lines().filter_map(|line| line.parse().ok()).collect();
    let mut held: BTreeMap<Address, CancellationToken> = BTreeMap::new();
    loop {
        let beyond = options.directory.beyond(&file);
        if beyond != written {
            write(&path, &beyond);
            written.clone_from(&beyond);
        }
        held.retain(|address, session| {
            let stays = beyond.contains(address);
            if !stays {
                session.cancel();
            }
            stays
        });
        for address in beyond.into_iter().filter(|address| !held.contains_key(address)).collect::<Vec<_>>() {
            tracing::info!(%address, "the coordinators name another one");
            let session = stop.child_token();
            spawn_child(hold(options.clone(), address.clone(), executor.clone(), session.clone()));
            held.insert(address, session);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = options.directory.0.news.notified() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}

/// If this fails, the next start knows only the file's addresses until one of those coordinators answers.
fn write(path: &Path, addresses: &BTreeSet<Address>) {
    let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
    let only_mine = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
    if let Err(error) = atomic_file::write(path, text.as_bytes(), &only_mine) {
        tracing::warn!(%error, "where the coordinators are is not kept");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Address {
        address.parse().expect("an address")
    }

    #[test]
    fn who_is_named_is_called_until_only_others_are_named() {
        let (directory, file, begun) = (Directory::default(), [at("c1:7400"), at("c2:7400")], Instant::now());
        directory.hear(["c1:7400", "c2:7400", "c4:7400", "no address"], begun);
        let new = BTreeSet::from([at("c4:7400")]);
        assert_eq!(directory.beyond(&file), new);
        assert_eq!(directory.all(&file), [at("c1:7400"), at("c2:7400"), at("c4:7400")]);
        directory.hear(["c1:7400", "c4:7400"], begun + FORGET / 2);
        assert_eq!(directory.beyond(&file), new);
        directory.hear(["c1:7400"], begun + FORGET);
        assert_eq!(directory.beyond(&file), new);
        directory.hear(["c1:7400"], begun + FORGET * 2);
        assert_eq!(directory.beyond(&file), BTreeSet::new());
    }

    /// All coordinators of the file were replaced, and then this host was cut off from everybody.
    #[test]
    fn who_was_named_last_is_still_called_after_a_long_silence() {
        let (directory, file) = (Directory::default(), [at("c1:7400")]);
        // The clock of Windows begins when the machine starts, and has no such time soon afterwards.
        let long_ago = Instant::now().checked_sub(FORGET * 2).unwrap_or_else(Instant::now);
        directory.hear(["c4:7400"], long_ago);
        assert_eq!(directory.all(&file), [at("c1:7400"), at("c4:7400")]);
    }

    #[test]
    fn a_session_that_ends_late_takes_no_other_ones_place() {
        let directory = Directory::default();
        let old = directory.enter("c1", &at("c1:7400"));
        let new = directory.enter("c1", &at("10.0.0.1:7400"));
        assert_eq!(directory.heard(), ["c1"]);
        drop(old);
        assert_eq!(directory.present().get("c1"), Some(&at("10.0.0.1:7400")));
        drop(new);
        assert!(directory.present().is_empty());
    }
}
