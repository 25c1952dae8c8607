//! The sending side: this node's calls to the other coordinators.
//!
//! An injected connector makes the channels: with mutual TLS in production, plain TCP in tests, and a simulated
//! network in simulations. It connects when a channel is first used. Every call has a deadline, because a peer
//! that accepts and never answers must not block an election. Nothing is repeated here: openraft decides that.

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use baton_proto::v1::raft_peer_client::RaftPeerClient;
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftReply, RaftRequest, RaftRoute, RaftSnapshotBegin, RaftSnapshotPart};
use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, Instant, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::encoding::{decode, encode};
use crate::majority::{Majority, NEVER_MS};
use crate::options::Options;
use crate::peer_guard::PeerGuard;
use crate::raft::{LogId, Node, Snapshot, Types, Vote};
use crate::ways::{PeerConnector, Ways};

/// The version of the payloads. Peers of another one are refused.
pub(crate) const FORMAT: u32 = 1;

/// Largest message between coordinators: one append, which is bounded by bytes unless it is a single large entry.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A snapshot goes in parts of this size.
const SNAPSHOT_PART_BYTES: usize = 1024 * 1024;

/// Bytes of a snapshot that go over the slowest line in a millisecond: one megabit a second.
const SNAPSHOT_BYTES_PER_MS_MIN: u64 = 128;

/// All peers. A cheap handle.
#[derive(Clone)]
pub(crate) struct Peers<I> {
    ways: Ways,
    cluster: String,
    node_id: u64,
    append_deadline: Duration,
    guard: PeerGuard,
    /// Sent with every append, so that followers know it too.
    majority: Arc<Majority<I>>,
}

impl<I: Instant> Peers<I> {
    pub(crate) fn new(
        connector: Arc<dyn PeerConnector>,
        options: &Options,
        guard: PeerGuard,
        majority: Arc<Majority<I>>,
    ) -> Self {
        Self {
            ways: Ways::new(connector),
            cluster: options.cluster.clone(),
            node_id: options.node_id,
            append_deadline: Duration::from_millis(options.append_deadline_ms),
            guard,
            majority,
        }
    }

    pub(crate) fn place(&self, id: u64, node: &Node) -> Node {
        self.ways.place(id, node)
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<Types<R>> for Peers<R::Instant> {
    type Network = Peer<R>;

    async fn new_client(&mut self, target: u64, node: &Node) -> Peer<R> {
        if let Err(error) = self.ways.to(target, node) {
            tracing::warn!(peer = %node, %error, "no channel to a coordinator");
        }
        Peer { node: node.clone(), peers: self.clone(), target, answered_ms: 0, runtime: PhantomData }
    }

    /// Snapshots have a connection of their own. On a slow line, heartbeats would wait behind them,
    /// and a peer ends a connection on which too many calls were given up.
    async fn new_snapshot_client(&mut self, target: u64, node: &Node) -> Peer<R> {
        let mut apart = Self { ways: self.ways.apart(), ..self.clone() };
        RaftNetworkFactory::<Types<R>>::new_client(&mut apart, target, node).await
    }
}

/// One peer.
pub(crate) struct Peer<R: AsyncRuntime> {
    peers: Peers<R::Instant>,
    target: u64,
    /// The node as the log had it when openraft first asked for it.
    node: Node,
    /// What the peer's last reply said. The peer finds out from it how long the next request was on
    /// its way at most.
    answered_ms: u64,
    runtime: PhantomData<fn() -> R>,
}

impl<R: AsyncRuntime> Peer<R> {
    fn route(&self) -> Result<RaftRoute, Status> {
        self.peers.guard.route(FORMAT, self.peers.cluster.clone(), self.target)
    }

    /// The peer's present address, and a client for it.
    fn client(&self) -> Result<(Node, RaftPeerClient<Channel>), Status> {
        let (place, channel) = self.peers.ways.to(self.target, &self.node).map_err(Status::unavailable)?;
        let client = RaftPeerClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok((place, client))
    }

    /// Nobody answered at this address, or another node did.
    fn missed(&self, place: &Node) {
        self.peers.ways.missed(self.target, &self.node, place);
    }

    /// One request, one reply, one deadline.
    async fn call<Q, A, F>(
        &mut self,
        action: RPCTypes,
        request: &Q,
        deadline: Duration,
        send: impl FnOnce(RaftPeerClient<Channel>, Request<RaftRequest>) -> F,
    ) -> Result<A, RPCError<Types<R>>>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<Response<RaftReply>, Status>>,
    {
        let (place, client) = self.client().map_err(|e| unreachable(&e))?;
        let payload = encode(request).into();
        let answered_ms = self.answered_ms;
        // With the first request, the peer could not tell how old this is.
        let majority_ago_ms = if answered_ms == 0 { NEVER_MS } else { self.peers.majority.ago_ms() };
        let route = Some(self.route().map_err(|e| unreachable(&e))?);
        let message = RaftRequest { route, payload, majority_ago_ms, answered_ms, disks: Bytes::new() };
        let mut request = Request::new(message);
        // The receiver gets the deadline too, so that it stops working on a request for which nobody waits.
        request.set_timeout(deadline);
        let reply = match tokio::time::timeout(deadline, send(client, request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) if matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) => {
                self.missed(&place);
                return Err(self.timeout(action, deadline).into());
            }
            Ok(Err(status)) => {
                self.missed(&place);
                self.peers.guard.refused(self.target, &status);
                return Err(unreachable(&status).into());
            }
            Err(_) => {
                self.missed(&place);
                return Err(self.timeout(action, deadline).into());
            }
        };
        self.peers.guard.answered(self.target).map_err(|e| unreachable(&e))?;
        self.answered_ms = reply.answered_ms;
        decode(&reply.payload).map_err(|e| unreachable(&e).into())
    }

    /// The end of the peer's log, if it answers. A pre-vote returns it in every version, and
    /// changes nothing there.
    pub(crate) async fn end(&mut self, deadline: Duration) -> Result<Option<LogId>, RPCError<Types<R>>> {
        let asks = VoteRequest::<Types<R>>::new(Vote::new(0, self.peers.node_id), None);
        let answer: Result<VoteResponse<Types<R>>, _> =
            self.call(RPCTypes::Vote, &asks, deadline, |mut c, r| async move { c.pre_vote(r).await }).await;
        answer.map(|answer| answer.last_log_id)
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<Types<R>> {
        Timeout { action, id: self.peers.node_id, target: self.target, timeout }
    }
}

/// Any error but a timeout makes openraft wait before it tries again. A refused connection fails at
/// once, and repeating it without a pause would occupy a processor.
fn unreachable<R: AsyncRuntime>(error: &(impl std::error::Error + 'static)) -> Unreachable<Types<R>> {
    Unreachable::new(error)
}

impl<R: AsyncRuntime> RaftNetworkV2<Types<R>> for Peer<R> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types<R>>, RPCError<Types<R>>> {
        // A heartbeat must be quick to be useful. Entries wait for the follower's fsync.
        let deadline = match request.entries.is_empty() {
            true => option.soft_ttl(),
            false => option.soft_ttl().max(self.peers.append_deadline),
        };
        let term = request.vote.leader_id.term;
        let before = self.peers.guard.acknowledged(self.target, term);
        let response: AppendEntriesResponse<Types<R>> =
            self.call(RPCTypes::AppendEntries, &request, deadline, |mut c, r| async move { c.append(r).await }).await?;
        match (&response, request.entries.last(), &request.prev_log_id) {
            (AppendEntriesResponse::Success, Some(last), _) => {
                self.peers.guard.acknowledge(self.target, term, last.log_id.index);
            }
            (AppendEntriesResponse::Conflict, _, Some(lacks)) => {
                self.peers.guard.lacks(self.target, lacks.index, before).map_err(|e| unreachable(&e))?;
            }
            _ => {}
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let deadline = option.soft_ttl();
        self.call(RPCTypes::Vote, &request, deadline, |mut c, r| async move { c.vote(r).await }).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let deadline = option.soft_ttl();
        self.call(RPCTypes::Vote, &request, deadline, |mut c, r| async move { c.pre_vote(r).await }).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RPCError<Types<R>>> {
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
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        let deadline = option.soft_ttl() + time_on_a_slow_line(snapshot.snapshot.len());
        let (place, mut client) = self.client().map_err(|e| unreachable(&e))?;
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
                self.missed(&place);
                self.peers.guard.refused(self.target, &status);
                Err(unreachable(&status).into())
            }
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                self.peers.guard.answered(self.target).map_err(|e| unreachable(&e))?;
                decode(&reply.payload).map_err(|e| unreachable(&e).into())
            }
        }
    }
}

/// A snapshot that is not sent in time begins anew. So a large one needs more time, or a follower
/// on a slow line would never get it. A dead connection ends earlier, by its keepalive.
fn time_on_a_slow_line(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / SNAPSHOT_BYTES_PER_MS_MIN)
}

fn split(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(SNAPSHOT_PART_BYTES))))
}
