//! Model PostgreSQL servers with streaming replication, each with a client that commits.
//!
//! They refuse what the real actions refuse, which `agent/tests/every_action` checks on real servers. Slots, archives and
//! the agent's own commit checks are not modelled.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_model::replication::CommitQuorum;

pub mod actions;
pub mod faults;
mod reports;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WalRecord {
    /// Unique among all servers.
    id: u64,
    timeline: u32,
}

#[derive(Debug, Clone, Default)]
struct ModelServer {
    wal: Vec<WalRecord>,
    is_running: bool,
    /// Whether it runs, or last ran, as a standby.
    is_in_recovery: bool,
    has_standby_signal: bool,
    was_stopped_cleanly: bool,
    starts: u64,
    upstream: Option<String>,
    /// The upstream that a run has cleared, and that run.
    saved_upstream: Option<(String, u64)>,
    quorum: CommitQuorum,
    /// The length of the WAL at the commit that the client waits for.
    waiting_commit: Option<usize>,
    /// Set while a standby does not replay its WAL at once.
    replay: Option<faults::HeldReplay>,
    refuses_queries: bool,
}

impl ModelServer {
    fn is_primary(&self) -> bool {
        self.is_running && !self.is_in_recovery
    }

    fn is_standby(&self) -> bool {
        self.is_running && self.is_in_recovery
    }

    fn timeline(&self) -> u32 {
        self.wal.last().map_or(1, |record| record.timeline)
    }

    fn replayed(&self) -> &[WalRecord] {
        &self.wal[..self.replay.as_ref().map_or(self.wal.len(), |replay| replay.length)]
    }

    fn is_paused(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.is_paused)
    }

    /// Stands for an action's wait until the replay has ended.
    fn finish_replay(&mut self) {
        self.replay.take_if(|replay| !replay.is_paused);
    }

    fn has_all_of(&self, other: &Self) -> bool {
        self.wal.get(other.wal.len() - 1) == other.wal.last()
    }

    fn start(&mut self) {
        if !self.is_running {
            self.is_running = true;
            self.is_in_recovery = self.has_standby_signal;
            self.was_stopped_cleanly = false;
            self.waiting_commit = None;
            self.starts += 1;
        }
    }
}

#[derive(Debug, Default)]
pub struct ModelServers {
    servers: BTreeMap<String, ModelServer>,
    /// The pairs of hosts between which packets are dropped.
    pub cuts: BTreeSet<(String, String)>,
    pub acknowledged: Vec<u64>,
    records: u64,
}

/// Clones share the servers.
#[derive(Clone, Default)]
pub struct ModelDatabase(Arc<Mutex<ModelServers>>);

impl ModelDatabase {
    /// The first host has the primary.
    pub fn new(hosts: &[&str]) -> Self {
        let server = |host: &&str| {
            let upstream = (*host != hosts[0]).then(|| hosts[0].to_owned());
            let wal = vec![WalRecord { id: 0, timeline: 1 }];
            let mut server =
                ModelServer { wal, has_standby_signal: upstream.is_some(), upstream, ..Default::default() };
            server.start();
            (host.to_string(), server)
        };
        Self(Arc::new(Mutex::new(ModelServers { servers: hosts.iter().map(server).collect(), ..Default::default() })))
    }

    pub fn lock(&self) -> MutexGuard<'_, ModelServers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ModelServers {
    fn server(&mut self, host: &str) -> &mut ModelServer {
        self.servers.get_mut(host).expect("the host has a server")
    }

    fn can_connect(&self, from: &str, to: &str) -> bool {
        let is_cut = self.cuts.iter().any(|(one, other)| (one == from && other == to) || (one == to && other == from));
        self.servers[to].is_running && !is_cut
    }

    fn streams_from(&self, host: &str) -> Option<&str> {
        let own = &self.servers[host];
        let upstream =
            own.upstream.as_deref().filter(|upstream| own.is_standby() && self.can_connect(host, upstream))?;
        // The startup process must ask for a new WAL receiver, which it cannot while it is paused.
        let has_receiver = own.replay.as_ref().is_none_or(|replay| {
            !replay.is_paused || replay.receiver == Some((upstream.to_owned(), self.servers[upstream].starts))
        });
        (has_receiver && self.servers[upstream].has_all_of(own)).then_some(upstream)
    }

    fn downstreams(&self, host: &str) -> BTreeSet<String> {
        self.servers.keys().filter(|own| self.streams_from(own) == Some(host)).cloned().collect()
    }

    fn write(&mut self, host: &str, timeline: u32) {
        self.records += 1;
        let record = WalRecord { id: self.records, timeline };
        self.server(host).wal.push(record);
    }

    fn send_wal(&mut self, host: &str) {
        for standby in self.downstreams(host) {
            let missing = self.servers[host].wal[self.servers[&standby].wal.len()..].to_vec();
            self.server(&standby).wal.extend(missing);
        }
    }

    /// Replicates, and lets each client commit. The newest commit is always still on its way to the standbys.
    pub fn advance(&mut self) {
        for host in Vec::from_iter(self.servers.keys().cloned()) {
            self.advance_replay(&host);
            self.send_wal(&host);
            self.acknowledge(&host);

            let own = &self.servers[&host];
            if own.is_primary() && own.waiting_commit.is_none() {
                self.write(&host, own.timeline());
                self.server(&host).waiting_commit = Some(self.servers[&host].wal.len());
                self.acknowledge(&host);
            }
        }
    }

    fn acknowledge(&mut self, host: &str) {
        let own = &self.servers[host];
        let Some(length) = own.waiting_commit.filter(|_| own.is_primary()) else { return };
        let listed = &self.downstreams(host) & &own.quorum.standbys;
        let confirmations = listed.iter().filter(|standby| self.servers[*standby].wal.len() >= length).count();

        if confirmations >= own.quorum.required_acks.into() {
            self.acknowledged.push(own.wal[length - 1].id);
            self.server(host).waiting_commit = None;
        }
    }

    pub fn crash(&mut self, host: &str) {
        if let Some(server) = self.servers.get_mut(host) {
            server.is_running = false;
            server.replay = None;
        }
    }

    /// A start condition lets only a standby start at boot.
    pub fn boot(&mut self, host: &str) {
        if let Some(server) = self.servers.get_mut(host).filter(|server| server.has_standby_signal) {
            server.start();
        }
    }

    /// Whether all servers stream but one primary, which waits for at least `required_acks` of them.
    pub fn is_protected(&self, required_acks: u8) -> bool {
        self.servers.iter().any(|(host, own)| {
            own.is_primary()
                && own.quorum.required_acks >= required_acks
                && self.servers.keys().all(|other| other == host || self.streams_from(other).is_some())
        })
    }

    /// The number of acknowledged commits that no running primary has.
    pub fn count_lost_commits(&self) -> usize {
        let primaries = self.servers.values().filter(|own| own.is_primary());
        let kept = BTreeSet::from_iter(primaries.flat_map(|own| &own.wal).map(|record| record.id));
        self.acknowledged.iter().filter(|id| !kept.contains(id)).count()
    }
}
