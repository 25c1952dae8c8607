//! The handle to the replicated log: propose, read, watch, stop. Changes of the members are in `members`.
//!
//! It only translates: the rules of consensus are openraft's, and those of the state the
//! application's. A timeout is reported as an unknown outcome and not as a failure. A read is
//! answered only if no newer leader can contradict it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::{AsyncRuntime, Instant, LinearizerOption, Raft, RaftNetworkFactory};
use tokio::sync::watch;

use crate::application::Application;
use crate::error::{Error, Failure, ProposeError};
use crate::leadership::{self, Leadership};
use crate::machine::Machine;
use crate::majority::{self, Majority};
use crate::options::{Options, Storage};
use crate::peer_guard::{Estranged, PeerGuard};
use crate::peers::Peers;
use crate::raft::{Node, Payload, Tokio, Types};
use crate::reads::Reads;
use crate::receiver::{Authorize, RaftServer, Receiver};
use crate::status::Status;
use crate::store::{LogStore, RandomId, SyncTimes};
use crate::ways::PeerConnector;

/// A committed and applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// Its place in the log.
    pub index: u64,
    /// The term it was written in.
    pub term: u64,
    /// What the application answered.
    pub response: Vec<u8>,
}

/// A node of the log. A cheap handle; the node lives until [`Log::shutdown`], or until its runtime ends.
pub struct Log<A: Application, R: AsyncRuntime = Tokio> {
    pub(crate) inner: Arc<Inner<A, R>>,
}

pub(crate) struct Inner<A: Application, R: AsyncRuntime> {
    options: Options,
    pub(crate) raft: Raft<Types<R>, Machine<A>>,
    machine: Machine<A>,
    store: LogStore,
    guard: PeerGuard,
    peers: Peers<R::Instant>,
    leadership: watch::Receiver<Leadership>,
    majority: Arc<Majority<R::Instant>>,
    reads: Reads<Result<(), ProposeError>>,
}

impl<A: Application, R: AsyncRuntime> Clone for Log<A, R> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<A: Application> Log<A> {
    /// Starts a node on tokio: opens its log, restores its last snapshot into `application`, and applies again what was
    /// committed after it. A node of a cluster then waits for its peers; a new one waits to be initialized or added.
    pub async fn open(
        options: Options,
        storage: Storage,
        application: A,
        peers: impl PeerConnector,
    ) -> Result<Self, Error> {
        Self::open_on(options, storage, application, peers).await
    }
}

impl<A: Application, R: AsyncRuntime> Log<A, R> {
    /// [`Log::open`] on a runtime of the caller's, for example openraft's deterministic one. Randomness (election
    /// timeouts) and time come from it.
    pub async fn open_on(
        mut options: Options,
        storage: Storage,
        application: A,
        peers: impl PeerConnector,
    ) -> Result<Self, Error> {
        let config = Arc::new(options.raft_config()?);
        let store = LogStore::open(storage)?;
        options.node_id = store.claim(&options.cluster, options.node_id, RandomId::new::<R>())?;
        let machine = Machine::new(application, store.clone());
        let state = machine.clone();
        let guard = PeerGuard::new(store.clone(), options.node_id, move || state.with(A::is_provisional));
        let applied_term = machine.applied_term();
        let majority = Arc::new(Majority::new(machine.applied()));
        let peers = Peers::new(Arc::new(peers), &options, guard.clone(), majority.clone());
        // The application's own reason comes before openraft's error.
        let explained = |error: Error| machine.refusal().map_or(error, |why| Error::NotUnderstood(why.to_owned()));
        let raft = Raft::new(options.node_id, config, peers.clone(), store.clone(), machine.clone())
            .await
            .map_err(|e| explained(Error::Storage(e.to_string())))?;
        // This answer comes from openraft's core. It ensures that the handle shows the node's
        // state, and not that of an empty one.
        raft.is_initialized().await.map_err(|e| explained(Error::from_fatal(e)))?;
        let (sender, leadership) = watch::channel(Leadership::default());
        let every = Duration::from_millis(options.heartbeat_ms);
        drop(R::spawn(majority::watch(raft.clone(), applied_term.clone(), Arc::downgrade(&majority), every)));
        drop(R::spawn(leadership::watch(raft.clone(), applied_term, sender)));
        let reads = Reads::new();
        Ok(Self { inner: Arc::new(Inner { options, raft, machine, store, guard, peers, leadership, majority, reads }) })
    }

    /// Whether this node belongs to a cluster: it was initialized, or has heard from a leader.
    pub async fn is_initialized(&self) -> Result<bool, Error> {
        self.inner.raft.is_initialized().await.map_err(Error::from_fatal)
    }

    /// This node's id.
    pub fn id(&self) -> u64 {
        self.inner.options.node_id
    }

    /// The term and the index that this node's own log ends with.
    pub fn end(&self) -> (u64, u64) {
        self.inner.store.end()
    }

    /// The other members that answer now, by node id.
    /// Each comes with the term and the index at the end of its log.
    pub async fn ends(&self) -> BTreeMap<u64, (u64, u64)> {
        let members = self.status().members;
        let others = members.iter().filter(|(id, _)| **id != self.inner.options.node_id);
        let asked = others.map(|(id, member)| async move { Some((*id, self.end_of(*id, &member.node).await?)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The end of another member's log, if that member answers.
    async fn end_of(&self, id: u64, node: &Node) -> Option<(u64, u64)> {
        let mut peers = self.inner.peers.clone();
        let mut peer = RaftNetworkFactory::<Types<R>>::new_client(&mut peers, id, node).await;
        let end = peer.end(self.inner.options.read_deadline()).await.ok()?;
        Some(end.map_or((0, 0), |last| (**last.committed_leader_id(), last.index)))
    }

    /// Makes a cluster of these members, which must all be empty. Call it on exactly one of them.
    pub async fn initialize(&self, members: BTreeMap<u64, Node>) -> Result<(), Error> {
        if self.is_initialized().await? {
            return Err(Error::AlreadyInitialized);
        }
        let named = self.inner.store.set_lineage(RandomId::new::<R>()).await;
        named.map_err(|error| Error::Storage(error.to_string()))?;
        self.inner.raft.initialize(members).await.map_err(|e| match e {
            RaftError::APIError(InitializeError::NotAllowed(_)) => Error::AlreadyInitialized,
            RaftError::APIError(InitializeError::NotInMembers(e)) => Error::Refused(e.to_string()),
            RaftError::Fatal(fatal) => Error::from_fatal(fatal),
        })?;
        // openraft answers a moment before its metrics have the members, and [`Log::status`] must
        // not say that there is no cluster.
        let mut metrics = self.inner.raft.metrics();
        loop {
            let has_members = metrics.borrow_watched().membership_config.membership().nodes().next().is_some();
            if has_members || metrics.changed().await.is_err() {
                return Ok(());
            }
        }
    }

    /// Appends `payload` and waits until it is committed and applied here. When the deadline passes, the outcome
    /// is unknown: the entry may still be committed.
    pub async fn propose(&self, payload: Vec<u8>, deadline: Duration) -> Result<Proposed, ProposeError> {
        let limit = self.inner.options.payload_bytes_max;
        if payload.len() > limit {
            return Err(ProposeError::TooLarge { bytes: payload.len(), limit });
        }
        let write = self.inner.raft.client_write(Payload(Bytes::from(payload)));
        match tokio::time::timeout(deadline, write).await {
            Err(_) => Err(ProposeError::Timeout),
            Ok(Err(e)) => Err(ProposeError::from_write(e)),
            Ok(Ok(written)) => Ok(Proposed {
                index: written.log_id.index(),
                term: **written.log_id.committed_leader_id(),
                response: written.data,
            }),
        }
    }

    /// When this returns, [`Log::with`] shows everything that was committed before the call. A
    /// majority confirms that this node still leads, so a deposed leader cannot answer.
    pub async fn read_index(&self) -> Result<(), ProposeError> {
        let deadline = self.inner.options.read_deadline();
        // The age is zero because the majority's confirmation must be newer than the question.
        let confirmed = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(deadline);
        let ask = || async {
            let read = self.inner.raft.ensure_linearizable(confirmed).await;
            read.map(|_| ()).map_err(ProposeError::from_read)
        };
        tokio::time::timeout(deadline, self.inner.reads.confirmed(ask)).await.unwrap_or(Err(ProposeError::NoQuorum))
    }

    /// Looks at the state. `f` must be short, because entries wait meanwhile. Panics if the
    /// application has panicked, because its state cannot be trusted then.
    pub fn with<T>(&self, f: impl FnOnce(&A) -> T) -> T {
        self.inner.machine.with(f)
    }

    /// Who leads, now and whenever it changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// How long ago a majority last confirmed what [`Log::with`] shows, or `None` since this node
    /// was started. Only this shows that a node was cut off, because it still has its old state. It
    /// costs nothing and makes nothing wait.
    pub fn majority_ago(&self) -> Option<Duration> {
        self.inner.majority.ago()
    }

    /// The coordinators, by node id, with which this one exchanges nothing, and why. This one is
    /// included if the others refuse it.
    pub fn estranged(&self) -> watch::Receiver<BTreeMap<u64, Estranged>> {
        self.inner.guard.estranged()
    }

    /// The name of the cluster, as each of its nodes is configured.
    pub fn cluster(&self) -> &str {
        &self.inner.options.cluster
    }

    /// The id of this node's disk: sixteen random bytes, which stay the same as long as its file exists.
    pub fn disk(&self) -> Bytes {
        self.inner.guard.disk()
    }

    /// The lineages of this cluster and of those that it has replaced. A cluster
    /// that begins anew from this one's state needs them as [`crate::Beginning::left`].
    pub fn ids(&self) -> Vec<String> {
        self.inner.store.ids().iter().map(ToString::to_string).collect()
    }

    /// The random id of this cluster's history. `None` if the cluster predates lineages, or this node is in none.
    pub fn lineage(&self) -> Option<String> {
        self.inner.store.lineage().map(|lineage| lineage.to_string())
    }

    /// Whether a coordinator of the cluster that this one replaces has called within this time.
    pub fn former_member_called_within(&self, window: Duration) -> bool {
        self.inner.guard.former_member_called_within(window)
    }

    /// Whether nothing is in the log: this node belongs to no cluster, or has lost its disk.
    pub fn is_empty(&self) -> bool {
        self.inner.store.is_empty()
    }

    /// The address at which this node calls a member.
    pub fn place(&self, id: u64, member: &Node) -> Node {
        self.inner.peers.place(id, member)
    }

    /// The index of the last applied entry. It changes after the state does.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.machine.applied()
    }

    /// Resolves when this node has stopped without being asked to. It does not recover by itself:
    /// its process should end and be started again.
    pub async fn failed(&self) -> Failure {
        let mut metrics = self.inner.raft.metrics();
        let fatal = loop {
            let running_state = metrics.borrow_watched().running_state.clone();
            if let Err(fatal) = running_state {
                break fatal;
            }
            if metrics.changed().await.is_err() {
                // A core that panics publishes no final metrics. Any call to it returns the reason.
                break self.inner.raft.is_initialized().await.err().unwrap_or(Fatal::Panicked);
            }
        };
        match (fatal, self.inner.machine.refusal()) {
            // The node was asked to stop, or its whole runtime has ended.
            (Fatal::Stopped, _) => std::future::pending().await,
            (_, Some(why)) => Failure::NotUnderstood(why.to_owned()),
            (Fatal::Panicked, None) => Failure::Panicked,
            (fatal, None) => Failure::Broken(fatal.to_string()),
        }
    }

    /// The present state of this node.
    pub fn status(&self) -> Status {
        // Cloned at once: a borrow would block openraft's core.
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        Status::from_metrics(&metrics)
    }

    /// How long the disk has taken to make writes durable since this node was started.
    pub fn sync_times(&self) -> SyncTimes {
        self.inner.store.sync_times()
    }

    /// Hands the leadership to `to`, which must have a vote and answer, or else to the voter with
    /// most of the log. Waits until another node leads.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<Leadership, Error> {
        let mut leadership = self.leadership();
        let before = leadership.borrow_and_update().clone();
        if !before.is_self {
            return Err(Error::NotLeader { leader: before.leader });
        }
        let target = match to {
            Some(id) if id == self.inner.options.node_id => return Ok(before),
            Some(id) => {
                self.check_successor(id).await?;
                id
            }
            None => self.furthest_voter().ok_or_else(|| Error::Refused("no other voter answers".to_owned()))?,
        };
        self.inner.raft.trigger().transfer_leader(target).await.map_err(Error::from_fatal)?;
        let moved = leadership.wait_for(|l| l.term > before.term && l.leader_id.is_some());
        match tokio::time::timeout(self.inner.options.read_deadline(), moved).await {
            Err(_) => Err(Error::Timeout("the transfer of leadership")),
            Ok(Err(_)) => Err(Error::Stopped("while handing over".to_owned())),
            Ok(Ok(now)) if to.is_some() && now.leader_id != to => {
                let name = now.leader.as_ref().map_or_else(String::new, Node::to_string);
                Err(Error::Refused(format!("{name} was elected instead")))
            }
            Ok(Ok(now)) => Ok(now.clone()),
        }
    }

    /// Checks that this node can lead at once. openraft gives up the leadership before it asks, so
    /// nobody would lead until the next election.
    async fn check_successor(&self, id: u64) -> Result<(), Error> {
        let status = self.status();
        let Some(member) = status.members.get(&id).filter(|member| member.voter) else {
            // openraft would make it the leader anyway, and would then count one vote too many.
            return Err(Error::Refused(format!("node {id} has no vote")));
        };
        match self.end_of(id, &member.node).await {
            None => Err(Error::Unfit(format!("{} does not answer", member.node))),
            Some((_, index)) if index < status.purged_index => {
                Err(Error::Unfit(format!("{} has to get a snapshot first", member.node)))
            }
            Some(_) => Ok(()),
        }
    }

    /// The voter with most of the log, among those that have just answered a heartbeat. A dead one could not
    /// take over, and the last nodes of a cluster must be able to stop without waiting for nodes that are gone.
    fn furthest_voter(&self) -> Option<u64> {
        let alive = Duration::from_millis(2 * self.inner.options.election_max_ms);
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let heartbeats = metrics.heartbeat?;
        let answers = |id: &u64| heartbeats.get(id).copied().flatten().is_some_and(|at| at.elapsed() < alive);
        let replication = metrics.replication?;
        let others = metrics.membership_config.voter_ids().filter(|id| *id != metrics.id && answers(id));
        others.max_by_key(|id| replication.get(id).copied().flatten())
    }

    /// Stops this node. It hands over the leadership if it has it, writes what is queued, and
    /// closes the file. The outcome of proposals that are on their way is unknown.
    pub async fn shutdown(&self) {
        if self.leadership().borrow().is_self
            && let Err(error) = self.transfer_leadership(None).await
        {
            tracing::info!(%error, "stopping without handing over the leadership");
        }
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        // A second shutdown finds the store closed, which is the result that it wants.
        let _ = self.inner.store.close().await;
    }

    /// The gRPC service that the other coordinators call. `authorize` must accept coordinators only.
    pub fn raft_service(&self, authorize: Authorize) -> RaftServer<A, R> {
        let Inner { options, raft, store, guard, majority, .. } = &*self.inner;
        Receiver::server(raft.clone(), authorize, options, majority.clone(), store.clone(), guard.clone())
    }
}
