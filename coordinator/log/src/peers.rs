//! The Raft client: this node's calls to the other coordinators.
//!
//! An injected connector creates the channels: mutual TLS in production, plain TCP in tests, and a simulated network in
//! simulations. Channels connect lazily. Every call has a deadline, because a peer that accepts a connection and never
//! responds must not block an election. Retries are left to openraft.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use baton_proto::v1::raft_peer_client::RaftPeerClient;
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftReply, RaftRequest, RaftRoute, RaftSnapshotBegin, RaftSnapshotPart};
use bytes::Bytes;
use futures::{Stream, future::BoxFuture, stream::BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AsyncRuntime, Instant, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::commit_updates;
use crate::encoding::{Encodable, decode, encode};
use crate::leader_contact::LeaderContact;
use crate::messages::{AppendResponse, CandidateRequest};
use crate::options::RaftOptions;
use crate::peer_guard::RaftPeerValidator;
use crate::quorum_freshness::{NEVER_MS, QuorumConfirmationTracker};
use crate::raft::{RaftNode, RaftTypes, Snapshot, Vote};
use crate::routes::{PeerAddressSelector, PeerConnector};

type RpcResult<T, R> = Result<T, RPCError<RaftTypes<R>>>;

/// Wire format version. Peers with a different version are refused.
pub(crate) const FORMAT: u32 = 1;

/// The maximum size of a message between coordinators. It is far above the limit for a batch of appended entries,
/// because a single large entry may exceed that limit.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Chunk size for sending a snapshot.
const SNAPSHOT_PART_BYTES: usize = 1024 * 1024;

/// Assumed minimum link speed for snapshots, in bytes per millisecond (1 Mbit/s).
const SNAPSHOT_BYTES_PER_MS_MIN: u64 = 128;

/// Creates the Raft clients for all peers. Clones share state.
#[derive(Clone)]
pub(crate) struct RaftClientFactory<I> {
    routes: PeerAddressSelector,
    cluster: String,
    node_id: u64,
    append_deadline: Duration,
    /// A later reply to a heartbeat no longer extends the leader's lease.
    heartbeat_deadline: Duration,
    guard: RaftPeerValidator,
    /// Tracks when a quorum last confirmed this node's state. The age of that confirmation is sent to followers with
    /// every append.
    pub(crate) quorum: Arc<QuorumConfirmationTracker<I>>,
    pub(crate) contact: Arc<LeaderContact<I>>,
}

impl<I: Instant> RaftClientFactory<I> {
    pub(crate) fn new(
        connector: Arc<dyn PeerConnector>,
        options: &RaftOptions,
        guard: RaftPeerValidator,
        quorum: Arc<QuorumConfirmationTracker<I>>,
    ) -> Self {
        Self {
            routes: PeerAddressSelector::new(connector),
            cluster: options.cluster.clone(),
            node_id: options.node_id,
            append_deadline: Duration::from_millis(options.append_deadline_ms),
            heartbeat_deadline: Duration::from_millis(options.election_max_ms),
            guard,
            quorum,
            contact: Arc::new(LeaderContact::new()),
        }
    }

    pub(crate) fn client<R: AsyncRuntime<Instant = I>>(&self, target: u64, node: &RaftNode) -> RaftClient<R> {
        RaftClient {
            node: node.clone(),
            peers: self.clone(),
            target,
            answered_ms: 0,
            dead_leader_term: 0,
            leader_silent_for: Duration::ZERO,
            was_refused: false,
            runtime: PhantomData,
        }
    }

    pub(crate) fn current_address(&self, id: u64, node: &RaftNode) -> RaftNode {
        self.routes.current_address(id, node)
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<RaftTypes<R>> for RaftClientFactory<R::Instant> {
    type Network = RaftClient<R>;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> RaftClient<R> {
        if let Err(error) = self.routes.channel_to(target, node) {
            tracing::warn!(peer = %node, %error, "cannot create a channel to a coordinator");
        }
        self.client(target, node)
    }

    /// Snapshots use a separate connection. On a slow shared connection, heartbeats would queue behind the snapshot and
    /// time out. The peer would then close the connection because of too many cancelled calls.
    async fn new_snapshot_client(&mut self, target: u64, node: &RaftNode) -> RaftClient<R> {
        let mut separate = Self { routes: self.routes.with_separate_connections(), ..self.clone() };
        RaftNetworkFactory::<RaftTypes<R>>::new_client(&mut separate, target, node).await
    }
}

/// Raft client for one peer.
pub(crate) struct RaftClient<R: AsyncRuntime> {
    peers: RaftClientFactory<R::Instant>,
    target: u64,
    /// The peer's name and address, as the Raft membership listed them when openraft created this client.
    node: RaftNode,
    /// The timestamp from the peer's last reply. The next request sends it back, which gives the peer an upper limit
    /// for how long that request was in transit.
    answered_ms: u64,
    /// From the peer's last reply.
    dead_leader_term: u64,
    /// From the peer's last reply.
    leader_silent_for: Duration,
    /// Whether the last failed call found no listener at the peer's address.
    was_refused: bool,
    runtime: PhantomData<fn() -> R>,
}

impl<R: AsyncRuntime> RaftClient<R> {
    fn route(&self) -> Result<RaftRoute, Status> {
        self.peers.guard.route(FORMAT, self.peers.cluster.clone(), self.target)
    }

    /// The peer's current address, and a client for it.
    fn client(&self) -> Result<(RaftNode, RaftPeerClient<Channel>), Status> {
        let (address, channel) = self.peers.routes.channel_to(self.target, &self.node).map_err(Status::unavailable)?;
        let client = RaftPeerClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok((address, client))
    }

    /// Records that the peer did not respond at `address`, or that a different node responded there.
    fn record_failure(&self, address: &RaftNode) {
        self.peers.routes.record_failure(self.target, &self.node, address);
    }

    /// Sends one request and waits for the reply until the deadline.
    async fn call<Q, A, F>(
        &mut self,
        action: RPCTypes,
        request: &Q,
        deadline: Duration,
        send: impl FnOnce(RaftPeerClient<Channel>, Request<RaftRequest>) -> F,
    ) -> Result<A, RPCError<RaftTypes<R>>>
    where
        Q: Encodable,
        A: Encodable,
        F: Future<Output = Result<Response<RaftReply>, Status>>,
    {
        let (address, client) = self.client().map_err(|e| unreachable(&e))?;
        let payload = encode(request).into();
        let answered_ms = self.answered_ms;
        // Omit the age of the last quorum confirmation until the peer has replied once. The peer must add the request's
        // transit time to that age, and it can estimate the transit time only from its previous reply.
        let majority_ago_ms = if answered_ms == 0 { NEVER_MS } else { self.peers.quorum.ago_ms() };
        let route = Some(self.route().map_err(|e| unreachable(&e))?);
        let message = RaftRequest { route, payload, majority_ago_ms, answered_ms, disks: Bytes::new() };
        let mut request = Request::new(message);
        // Propagate the deadline, so that the peer abandons a request that has timed out.
        request.set_timeout(deadline);
        let reply = match tokio::time::timeout(deadline, send(client, request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) if matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) => {
                self.record_failure(&address);
                return Err(self.timeout(action, deadline).into());
            }
            Ok(Err(status)) => {
                self.was_refused = is_connection_refused(&status);
                self.record_failure(&address);
                self.peers.guard.on_rejection(self.target, &status);
                return Err(unreachable(&status).into());
            }
            Err(_) => {
                self.record_failure(&address);
                return Err(self.timeout(action, deadline).into());
            }
        };
        self.peers.guard.on_response(self.target).map_err(|e| unreachable(&e))?;
        self.answered_ms = reply.answered_ms;
        self.dead_leader_term = reply.dead_leader_term;
        self.leader_silent_for = Duration::from_millis(reply.leader_silent_ms);
        decode(&reply.payload).map_err(|e| unreachable(&e).into())
    }

    /// Fetches the term and index of the peer's last log entry, or `None` if it is unreachable. This sends a pre-vote
    /// request, because a pre-vote has no side effects and every Baton version includes the position in its reply.
    pub(crate) async fn fetch_log_position(&mut self, deadline: Duration) -> Option<(u64, u64)> {
        let request =
            CandidateRequest { vote: Vote::new(0, self.peers.node_id), last_log_id: None, is_transfer: false };
        let response: Result<VoteResponse<RaftTypes<R>>, _> =
            self.call(RPCTypes::Vote, &request, deadline, |mut c, r| async move { c.pre_vote(r).await }).await;
        Some(response.ok()?.last_log_id.map_or((0, 0), |last| (**last.committed_leader_id(), last.index)))
    }

    /// Connects to the peer if necessary, and returns whether it responds. The request has no route, so every Baton
    /// version rejects it before it can quarantine either node.
    pub(crate) async fn ping(self, deadline: Duration) -> bool {
        let Ok((address, mut client)) = self.client() else { return false };
        let reply = tokio::time::timeout(deadline, client.pre_vote(RaftRequest::default())).await;
        let responds = matches!(reply, Ok(Err(status)) if status.code() == Code::InvalidArgument);
        if !responds {
            self.record_failure(&address);
        }
        responds
    }

    pub(crate) async fn refuses_connections(mut self, deadline: Duration) -> bool {
        self.fetch_log_position(deadline).await.is_none() && self.was_refused
    }

    /// Returns the peer's log position if the leader of `term` refuses its connections too, or has been silent towards it
    /// for `timeout`.
    pub(crate) async fn confirm_dead_leader(
        mut self,
        term: u64,
        timeout: Duration,
        deadline: Duration,
    ) -> Option<(u64, u64)> {
        let position = self.fetch_log_position(deadline).await;
        position.filter(|_| self.dead_leader_term == term || self.leader_silent_for >= timeout)
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<RaftTypes<R>> {
        Timeout { action, id: self.peers.node_id, target: self.target, timeout }
    }
}

fn is_connection_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let is_refused =
        error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    is_refused || error.source().is_some_and(is_connection_refused)
}

/// Reports a peer as unreachable, so that openraft backs off. This is used for every error except a timeout, because
/// retrying a refused connection without a pause would spin the CPU.
fn unreachable<R: AsyncRuntime>(error: &(impl std::error::Error + 'static)) -> Unreachable<RaftTypes<R>> {
    Unreachable::new(error)
}

impl<R: AsyncRuntime> RaftNetworkV2<RaftTypes<R>> for RaftClient<R> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypes<R>>,
        _: RPCOption,
    ) -> Result<AppendResult<RaftTypes<R>>, RPCError<RaftTypes<R>>> {
        // Use a short deadline for heartbeats, and a longer one for entries, which must wait for the follower's fsync.
        let deadline = match request.entries.is_empty() {
            true => self.peers.heartbeat_deadline,
            false => self.peers.heartbeat_deadline.max(self.peers.append_deadline),
        };
        self.peers.contact.record_append();
        let term = request.vote.leader_id.term;
        let before = self.peers.guard.acknowledged(self.target, term);
        let response: AppendResponse =
            self.call(RPCTypes::AppendEntries, &request, deadline, |mut c, r| async move { c.append(r).await }).await?;
        match (&response, request.entries.last(), &request.prev_log_id) {
            (AppendResponse::Accepted, Some(last), _) => {
                self.peers.guard.acknowledge(self.target, term, last.log_id.index);
            }
            (AppendResponse::Conflict, _, Some(missing)) => {
                self.peers.guard.on_missing_entry(self.target, missing.index, before).map_err(|e| unreachable(&e))?;
            }
            _ => {}
        }
        let invalid = || unreachable(&Status::internal("the peer reports a conflict before the first log entry"));
        Ok(response.into_result(&request).ok_or_else(invalid)?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<RaftTypes<R>>, R>>, R>>
    where
        S: Stream<Item = AppendEntriesRequest<RaftTypes<R>>> + Send + Unpin + 'static,
    {
        let requests = commit_updates::coalesce(requests, |request| request.entries.is_empty());
        stream_append_sequential(self, Box::pin(requests), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<R>>, RPCError<RaftTypes<R>>> {
        let request = CandidateRequest::new(request);
        let deadline = option.soft_ttl();
        // Read before the call, because this node sends appends of its own as soon as it has won.
        let (sent, own_silence) = (R::Instant::now(), self.peers.contact.silent_for());
        let response: VoteResponse<RaftTypes<R>> =
            self.call(RPCTypes::Vote, &request, deadline, |mut c, r| async move { c.vote(r).await }).await?;
        let silent_for = self.leader_silent_for.min(own_silence + sent.elapsed());
        self.peers.contact.record_vote(request.vote.leader_id.term, silent_for);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<R>>, RPCError<RaftTypes<R>>> {
        let request = CandidateRequest::new(request);
        let deadline = option.soft_ttl();
        self.call(RPCTypes::Vote, &request, deadline, |mut c, r| async move { c.pre_vote(r).await }).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftTypes<R>>, RPCError<RaftTypes<R>>> {
        let deadline = option.soft_ttl();
        self.call(RPCTypes::TransferLeader, &request, deadline, |mut c, r| async move { c.transfer_leader(r).await })
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes<R>>, StreamingError<RaftTypes<R>>> {
        let deadline = option.soft_ttl() + slow_link_transfer_time(snapshot.snapshot.len());
        let (address, mut client) = self.client().map_err(|e| unreachable(&e))?;
        let begin = RaftSnapshotBegin {
            route: Some(self.route().map_err(|e| unreachable(&e))?),
            vote: encode(&vote).into(),
            meta: encode(&snapshot.meta).into(),
            bytes: snapshot.snapshot.len() as u64,
        };
        let data = split(snapshot.snapshot).map(Part::Data);
        let parts = std::iter::once(Part::Begin(begin)).chain(data).map(|part| RaftSnapshotPart { part: Some(part) });
        let mut request = Request::new(futures::stream::iter(parts));
        request.set_timeout(deadline);
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = tokio::time::timeout(deadline, client.snapshot(request)) => reply,
        };
        match reply {
            Err(_) => Err(self.timeout(RPCTypes::InstallSnapshot, deadline).into()),
            Ok(Err(status)) => {
                self.record_failure(&address);
                self.peers.guard.on_rejection(self.target, &status);
                Err(unreachable(&status).into())
            }
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                self.peers.guard.on_response(self.target).map_err(|e| unreachable(&e))?;
                decode(&reply.payload).map_err(|e| unreachable(&e).into())
            }
        }
    }
}

/// Returns the extra timeout for sending `bytes` over a slow link. A snapshot transfer that times out restarts from the
/// beginning, so with a fixed timeout a follower on a slow link would never receive a large snapshot. Keepalives detect
/// a dead connection earlier.
fn slow_link_transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / SNAPSHOT_BYTES_PER_MS_MIN)
}

fn split(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(SNAPSHOT_PART_BYTES))))
}
