//! The receiving side: the other coordinators' calls to this node.
//!
//! It checks who calls, whether this node is meant, and whether both use the same format. Then it
//! hands the call to openraft. A caller that the injected hook refuses gets no further, because
//! whoever can append can rewrite everything.

use std::pin::pin;
use std::sync::Arc;

use baton_proto::v1::raft_peer_server::{RaftPeer, RaftPeerServer};
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftReply, RaftRequest, RaftRoute, RaftSnapshotPart};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use openraft::{AsyncRuntime, Raft};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status, Streaming};

use crate::application::Application;
use crate::encoding::encode;
use crate::machine::Machine;
use crate::majority::Majority;
use crate::node_id::member_number;
use crate::options::Options;
use crate::peer_guard::{Caller, PeerGuard};
use crate::peers::{FORMAT, MESSAGE_BYTES_MAX};
use crate::raft::{Snapshot, Types};
use crate::store::LogStore;

/// Checks that the caller is a coordinator of this installation. It looks at the certificate
/// ([`Request::peer_certs`]), never at the message.
pub type Authorize = Arc<dyn Fn(&Request<()>) -> Result<(), Status> + Send + Sync>;

/// The server of `baton.v1.RaftPeer`, to be mounted where the other coordinators connect.
pub type RaftServer<A, R> = RaftPeerServer<Receiver<A, R>>;

/// Implements `baton.v1.RaftPeer`.
pub struct Receiver<A: Application, R: AsyncRuntime> {
    raft: Raft<Types<R>, Machine<A>>,
    authorize: Authorize,
    cluster: String,
    node_id: u64,
    snapshot_bytes_max: u64,
    majority: Arc<Majority<R::Instant>>,
    store: LogStore,
    guard: PeerGuard,
}

impl<A: Application, R: AsyncRuntime> Receiver<A, R> {
    pub(crate) fn server(
        raft: Raft<Types<R>, Machine<A>>,
        authorize: Authorize,
        options: &Options,
        majority: Arc<Majority<R::Instant>>,
        store: LogStore,
        guard: PeerGuard,
    ) -> RaftServer<A, R> {
        RaftPeerServer::new(Self {
            raft,
            authorize,
            cluster: options.cluster.clone(),
            node_id: options.node_id,
            snapshot_bytes_max: options.snapshot_bytes_max,
            majority,
            store,
            guard,
        })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Checks the caller and the route, and decodes the message.
    async fn accept<Q: DeserializeOwned>(&self, request: Request<RaftRequest>, caller: Caller) -> Result<Q, Status> {
        let message = self.authorized(request)?;
        self.meant_for_us(message.route.as_ref(), caller).await?;
        decode(&message.payload)
    }

    /// Accepts a candidate's question. A node without a log only votes for a cluster that is being
    /// made. It may have had a log before, and may have acknowledged entries that the candidate lacks.
    async fn accept_vote(&self, request: Request<RaftRequest>) -> Result<VoteRequest<Types<R>>, Status> {
        let asked: VoteRequest<Types<R>> = self.accept(request, Caller::Other).await?;
        // Such a candidate would not get the vote anyway. The refusal tells it why no leader calls it any more.
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let missed_the_change = asked.last_log_id.is_some() && asked.last_log_id < *members.log_id();
        if missed_the_change && members.get_node(&asked.vote.leader_id.voted_for).is_none() {
            return Err(PeerGuard::refuse_removed());
        }
        if self.store.is_empty() && asked.last_log_id.is_some_and(|last| last.index() > 0) {
            return Err(Status::failed_precondition("a node without a log has no vote in a cluster that has one"));
        }
        Ok(asked)
    }

    fn authorized<T>(&self, request: Request<T>) -> Result<T, Status> {
        let (metadata, extensions, message) = request.into_parts();
        (self.authorize)(&Request::from_parts(metadata, extensions, ()))?;
        Ok(message)
    }

    async fn meant_for_us(&self, route: Option<&RaftRoute>, caller: Caller) -> Result<(), Status> {
        let route = route.ok_or_else(|| Status::invalid_argument("no route"))?;
        if route.format != FORMAT {
            let text = format!("raft format {}, this node speaks {FORMAT}", route.format);
            return Err(Status::failed_precondition(text));
        }
        if route.cluster != self.cluster || member_number(route.to) != member_number(self.node_id) {
            let text = format!(
                "meant for node {} of {:?}, this is node {} of {:?}",
                member_number(route.to),
                route.cluster,
                member_number(self.node_id),
                self.cluster
            );
            return Err(Status::failed_precondition(text));
        }
        self.guard.admit(route, caller).await
    }

    fn reply<T: Serialize>(&self, response: &T) -> Result<Response<RaftReply>, Status> {
        let payload = encode(response).into();
        Ok(Response::new(RaftReply { payload, answered_ms: self.majority.now_ms(), disk: self.guard.disk() }))
    }
}

#[tonic::async_trait]
impl<A: Application, R: AsyncRuntime> RaftPeer for Receiver<A, R> {
    async fn append(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let RaftRequest { majority_ago_ms, answered_ms, .. } = *request.get_ref();
        let request: AppendEntriesRequest<Types<R>> = self.accept(request, Caller::Leader).await?;
        let committed = request.leader_commit.map_or(0, |last| last.index());
        let response = self.raft.append_entries(request).await.map_err(gone)?;
        // A sender that is refused was deposed, and its knowledge of a majority is outdated.
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            self.majority.heard(committed, majority_ago_ms, answered_ms);
        }
        self.reply(&response)
    }

    async fn vote(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept_vote(request).await?;
        self.reply(&self.raft.vote(request).await.map_err(gone)?)
    }

    async fn pre_vote(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept_vote(request).await?;
        self.reply(&self.raft.pre_vote(request).await.map_err(gone)?)
    }

    async fn transfer_leader(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = self.accept(request, Caller::Other).await?;
        self.reply(&self.raft.handle_transfer_leader(request).await.map_err(gone)?)
    }

    async fn snapshot(&self, request: Request<Streaming<RaftSnapshotPart>>) -> Result<Response<RaftReply>, Status> {
        let mut parts = self.authorized(request)?;
        let Some(RaftSnapshotPart { part: Some(Part::Begin(begin)) }) = parts.next().await.transpose()? else {
            return Err(Status::invalid_argument("a snapshot without a beginning"));
        };
        self.meant_for_us(begin.route.as_ref(), Caller::Leader).await?;
        if begin.bytes > self.snapshot_bytes_max {
            let text = format!("a snapshot of {} bytes; the limit is {}", begin.bytes, self.snapshot_bytes_max);
            return Err(Status::resource_exhausted(text));
        }
        let vote = decode(&begin.vote)?;
        let meta = decode(&begin.meta)?;
        let snapshot = receive(begin.bytes, parts).await?;
        self.reply(&self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(gone)?)
    }
}

/// Collects a snapshot that was announced with `length` bytes.
async fn receive(length: u64, parts: impl Stream<Item = Result<RaftSnapshotPart, Status>>) -> Result<Bytes, Status> {
    let mut snapshot = Vec::new();
    let mut parts = pin!(parts);
    while let Some(part) = parts.next().await {
        let Some(Part::Data(data)) = part?.part else {
            return Err(Status::invalid_argument("a second beginning of a snapshot"));
        };
        snapshot.extend_from_slice(&data);
        if snapshot.len() as u64 > length {
            return Err(Status::invalid_argument("a snapshot longer than it said"));
        }
    }
    if (snapshot.len() as u64) < length {
        return Err(Status::invalid_argument("a snapshot shorter than it said"));
    }
    Ok(Bytes::from(snapshot))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    crate::encoding::decode(bytes).map_err(|e| Status::invalid_argument(format!("raft payload: {e}")))
}

/// openraft has stopped. The peer tries again later.
fn gone(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
