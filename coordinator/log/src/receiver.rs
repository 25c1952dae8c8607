//! The Raft gRPC service: handles calls from the other coordinators.
//!
//! It checks the caller, the target node and the format version, then passes the call to openraft. A caller that the
//! injected hook refuses gets no further, because the ability to append allows rewriting all state.

use std::pin::pin;
use std::sync::Arc;

use baton_proto::v1::raft_peer_server::{RaftPeer, RaftPeerServer};
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftReply, RaftRequest, RaftRoute, RaftSnapshotPart};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::{AsyncRuntime, Raft};
use tonic::{Request, Response, Status, Streaming};

use crate::application::RaftApplication;
use crate::dead_leader::LeaderLiveness;
use crate::encoding::{Encodable, encode};
use crate::leader_contact::LeaderContact;
use crate::machine::StateMachine;
use crate::messages::{AppendResponse, CandidateRequest, last_log_id};
use crate::node_id::member_number;
use crate::options::RaftOptions;
use crate::peer_guard::{RaftCallerRole, RaftPeerValidator};
use crate::peers::{FORMAT, MESSAGE_BYTES_MAX, RaftClientFactory};
use crate::quorum_freshness::QuorumConfirmationTracker;
use crate::raft::{RaftTypes, Snapshot};
use crate::store::LogStore;

/// Checks that the caller is a coordinator of this cluster, using only the certificate ([`Request::peer_certs`]), never
/// the message.
pub type AuthorizePeerFn = Arc<dyn Fn(&Request<()>) -> Result<(), Status> + Send + Sync>;

/// The server of `baton.v1.RaftPeer`, to be mounted where the other coordinators connect.
pub type RaftServer<A, R> = RaftPeerServer<RaftPeerService<A, R>>;

/// Implements `baton.v1.RaftPeer`.
pub struct RaftPeerService<A: RaftApplication, R: AsyncRuntime> {
    raft: Raft<RaftTypes<R>, StateMachine<A>>,
    authorize: AuthorizePeerFn,
    cluster: String,
    node_id: u64,
    snapshot_bytes_max: u64,
    quorum: Arc<QuorumConfirmationTracker<R::Instant>>,
    store: LogStore,
    guard: RaftPeerValidator,
    liveness: Arc<LeaderLiveness>,
    contact: Arc<LeaderContact<R::Instant>>,
}

impl<A: RaftApplication, R: AsyncRuntime> RaftPeerService<A, R> {
    pub(crate) fn server(
        raft: Raft<RaftTypes<R>, StateMachine<A>>,
        authorize: AuthorizePeerFn,
        options: &RaftOptions,
        peers: &RaftClientFactory<R::Instant>,
        store: LogStore,
        guard: RaftPeerValidator,
        liveness: Arc<LeaderLiveness>,
    ) -> RaftServer<A, R> {
        RaftPeerServer::new(Self {
            raft,
            authorize,
            cluster: options.cluster.clone(),
            node_id: options.node_id,
            snapshot_bytes_max: options.snapshot_bytes_max,
            quorum: peers.quorum.clone(),
            contact: peers.contact.clone(),
            store,
            guard,
            liveness,
        })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Authorizes the caller, checks the request's routing header, and decodes the payload.
    async fn accept<Q: Encodable>(&self, request: Request<RaftRequest>, caller: RaftCallerRole) -> Result<Q, Status> {
        let message = self.authorized(request)?;
        self.check_route(message.route.as_ref(), caller).await?;
        decode(&message.payload)
    }

    /// Validates a vote request. A node with an empty log may vote only while the cluster is being bootstrapped. After
    /// that, an empty log may mean that the node has lost acknowledged entries. Its vote could then elect a candidate
    /// that also lacks them.
    async fn accept_vote(&self, request: Request<RaftRequest>) -> Result<VoteRequest<RaftTypes<R>>, Status> {
        let vote_request: CandidateRequest = self.accept(request, RaftCallerRole::Other).await?;
        // A candidate that was removed from the cluster would not get the vote anyway. Reject its request explicitly,
        // so that it learns of its removal.
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let missed_the_change = vote_request.last_log_id.is_some() && vote_request.last_log_id < *members.log_id();
        if missed_the_change && members.get_node(&vote_request.vote.leader_id.voted_for).is_none() {
            return Err(RaftPeerValidator::refuse_removed());
        }
        if self.store.is_empty() && vote_request.last_log_id.is_some_and(|last| last.index() > 0) {
            return Err(Status::failed_precondition("a node with an empty log cannot vote in an existing cluster"));
        }
        let own = self.raft.metrics().borrow_watched().vote;
        Ok(vote_request.for_voter(own))
    }

    fn authorized<T>(&self, request: Request<T>) -> Result<T, Status> {
        let (metadata, extensions, message) = request.into_parts();
        (self.authorize)(&Request::from_parts(metadata, extensions, ()))?;
        Ok(message)
    }

    async fn check_route(&self, route: Option<&RaftRoute>, caller: RaftCallerRole) -> Result<(), Status> {
        let route = route.ok_or_else(|| Status::invalid_argument("the Raft request has no route"))?;
        if route.format != FORMAT {
            let text = format!("unsupported Raft format {}: this node uses format {FORMAT}", route.format);
            return Err(Status::failed_precondition(text));
        }
        if route.cluster != self.cluster || member_number(route.to) != member_number(self.node_id) {
            let text = format!(
                "the request is for node {} of {:?}, but this is node {} of {:?}",
                member_number(route.to),
                route.cluster,
                member_number(self.node_id),
                self.cluster
            );
            return Err(Status::failed_precondition(text));
        }
        self.guard.admit(route, caller).await
    }

    fn reply<T: Encodable>(&self, response: &T) -> Result<Response<RaftReply>, Status> {
        let payload = encode(response).into();
        Ok(Response::new(RaftReply {
            payload,
            answered_ms: self.quorum.now_ms(),
            disk: self.guard.disk(),
            dead_leader_term: self.liveness.dead_term(),
            leader_silent_ms: u64::try_from(self.contact.silent_for().as_millis()).unwrap_or(0),
        }))
    }
}

#[async_trait::async_trait]
impl<A: RaftApplication, R: AsyncRuntime> RaftPeer for RaftPeerService<A, R> {
    async fn append(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let RaftRequest { majority_ago_ms, answered_ms, .. } = *request.get_ref();
        let request: AppendEntriesRequest<RaftTypes<R>> = self.accept(request, RaftCallerRole::Leader).await?;
        let committed = request.leader_commit.map_or(0, |last| last.index());
        self.contact.record_append();
        let last = last_log_id(&request);
        let response = AppendResponse::from_result(self.raft.append_entries(request).await.map_err(unavailable)?, last);
        // A `HigherVote` response means that the sender is a deposed leader. Ignore its quorum confirmation, which is
        // stale.
        if !matches!(response, AppendResponse::HigherVote(_)) {
            self.liveness.record_append();
            self.quorum.record_from_leader(committed, majority_ago_ms, answered_ms);
        }
        self.reply(&response)
    }

    async fn vote(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept_vote(request).await?;
        self.reply(&self.raft.vote(request).await.map_err(unavailable)?)
    }

    async fn pre_vote(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept_vote(request).await?;
        self.reply(&self.raft.pre_vote(request).await.map_err(unavailable)?)
    }

    async fn transfer_leader(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept(request, RaftCallerRole::Other).await?;
        self.reply(&self.raft.handle_transfer_leader(request).await.map_err(unavailable)?)
    }

    async fn snapshot(&self, request: Request<Streaming<RaftSnapshotPart>>) -> Result<Response<RaftReply>, Status> {
        let mut parts = self.authorized(request)?;
        let Some(RaftSnapshotPart { part: Some(Part::Begin(begin)) }) = parts.next().await.transpose()? else {
            return Err(Status::invalid_argument("the snapshot stream does not start with a header"));
        };
        self.check_route(begin.route.as_ref(), RaftCallerRole::Leader).await?;
        if begin.bytes > self.snapshot_bytes_max {
            let text = format!("snapshot of {} bytes exceeds the limit of {}", begin.bytes, self.snapshot_bytes_max);
            return Err(Status::resource_exhausted(text));
        }
        let vote = decode(&begin.vote)?;
        let meta = decode(&begin.meta)?;
        let snapshot = receive(begin.bytes, parts).await?;
        self.contact.record_append();
        self.reply(&self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(unavailable)?)
    }
}

/// Reassembles a snapshot from a stream of parts. Fails unless the total size equals the declared `length`.
async fn receive(length: u64, parts: impl Stream<Item = Result<RaftSnapshotPart, Status>>) -> Result<Bytes, Status> {
    let mut snapshot = Vec::new();
    let mut parts = pin!(parts);
    while let Some(part) = parts.next().await {
        let Some(Part::Data(data)) = part?.part else {
            return Err(Status::invalid_argument("the snapshot stream has a second header"));
        };
        snapshot.extend_from_slice(&data);
        if snapshot.len() as u64 > length {
            return Err(Status::invalid_argument("the snapshot is longer than its declared size"));
        }
    }
    if (snapshot.len() as u64) < length {
        return Err(Status::invalid_argument("the snapshot is shorter than its declared size"));
    }
    Ok(Bytes::from(snapshot))
}

fn decode<T: Encodable>(bytes: &[u8]) -> Result<T, Status> {
    crate::encoding::decode(bytes).map_err(|e| Status::invalid_argument(format!("invalid Raft payload: {e}")))
}

/// Returns the gRPC status for a node whose openraft instance has stopped. The peer retries later.
fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
