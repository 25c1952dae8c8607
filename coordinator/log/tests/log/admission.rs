//! Tests of caller authorization and route checks in the Raft peer service.

use std::collections::BTreeMap;
use std::sync::Arc;

use baton_log::{PeerQuarantineReason, RaftLog, RaftOptions, StorageOptions, node_id};
use baton_proto::v1::raft_peer_client::RaftPeerClient;
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftRequest, RaftRoute, RaftSnapshotBegin, RaftSnapshotPart};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Status};

use crate::ledger::RecordingRaftApplication;
use crate::single_node::{initialize_alone, no_peers};

/// Starts a node that authorizes callers by a metadata token, in place of a certificate.
async fn start_node() -> (RaftLog<RecordingRaftApplication>, RaftPeerClient<Channel>) {
    let options = RaftOptions { snapshot_bytes_max: 1_000, ..RaftOptions::new(1, "c1") };
    let storage = StorageOptions::backend(redb::backends::InMemoryBackend::new());
    let log =
        RaftLog::open(options, storage, RecordingRaftApplication::default(), no_peers).await.expect("a new node opens");
    let service = log.raft_service(Arc::new(|request: &Request<()>| match request.metadata().contains_key("word") {
        true => Ok(()),
        false => Err(Status::permission_denied("not a coordinator")),
    }));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
    let client = RaftPeerClient::connect(format!("http://{address}")).await.expect("the client connects");
    (log, client)
}

fn route() -> RaftRoute {
    RaftRoute { format: 1, cluster: "baton".to_owned(), from: 2, to: 1, ..RaftRoute::default() }
}

fn with_token<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("word", "please".parse().expect("ascii"));
    request
}

fn begin(route: RaftRoute, bytes: u64) -> RaftSnapshotPart {
    let begin = RaftSnapshotBegin { route: Some(route), bytes, ..RaftSnapshotBegin::default() };
    RaftSnapshotPart { part: Some(Part::Begin(begin)) }
}

#[tokio::test]
async fn unauthorized_caller_is_denied_on_every_raft_method() {
    let (log, mut client) = start_node().await;
    let message = || Request::new(RaftRequest { route: Some(route()), ..RaftRequest::default() });
    let responses = [
        client.append(message()).await.map(|_| ()),
        client.vote(message()).await.map(|_| ()),
        client.pre_vote(message()).await.map(|_| ()),
        client.transfer_leader(message()).await.map(|_| ()),
        client.snapshot(tokio_stream::iter([begin(route(), 0)])).await.map(|_| ()),
    ];
    for response in responses {
        assert_eq!(response.map_err(|s| s.code()), Err(Code::PermissionDenied));
    }
    log.shutdown().await;
}

#[tokio::test]
async fn raft_request_with_wrong_node_cluster_or_format_is_refused() {
    let (log, mut client) = start_node().await;
    let routes = [
        RaftRoute { to: 3, ..route() },
        RaftRoute { cluster: "another".to_owned(), ..route() },
        RaftRoute { format: 2, ..route() },
    ];
    for route in routes {
        let message = RaftRequest { route: Some(route.clone()), ..RaftRequest::default() };
        let response = client.append(with_token(message)).await.map(|_| ());
        assert_eq!(response.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{route:?}");
        let response = client.snapshot(with_token(tokio_stream::iter([begin(route.clone(), 0)]))).await.map(|_| ());
        assert_eq!(response.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{route:?}");
    }
    log.shutdown().await;
}

#[tokio::test]
async fn malformed_raft_request_is_refused_without_stopping_node() {
    let (log, mut client) = start_node().await;
    let garbage = RaftRequest { route: Some(route()), payload: vec![0xff; 40].into(), ..RaftRequest::default() };
    let response = client.append(with_token(garbage)).await.map(|_| ());
    assert_eq!(response.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let nothing = client.append(with_token(RaftRequest::default())).await.map(|_| ());
    assert_eq!(nothing.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let headless = client.snapshot(with_token(tokio_stream::iter([]))).await.map(|_| ());
    assert_eq!(headless.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let enormous = client.snapshot(with_token(tokio_stream::iter([begin(route(), 1_001)]))).await.map(|_| ());
    assert_eq!(enormous.map_err(|s| s.code()), Err(Code::ResourceExhausted));
    assert_eq!(log.status().failure, None);
    log.shutdown().await;
}

#[tokio::test]
async fn raft_request_for_replaced_disk_or_foreign_cluster_is_refused() {
    let (log, mut client) = start_node().await;
    let mut code = async |route: RaftRoute| {
        let message = RaftRequest { route: Some(route), ..RaftRequest::default() };
        client.append(with_token(message)).await.expect_err("the payload is empty").code()
    };
    let id = |byte: u8| Bytes::from(vec![byte; 16]);
    let of = |disk: u8, lineage: u8| RaftRoute { from_disk: id(disk), lineage: id(lineage), ..route() };
    // `InvalidArgument` shows that the call passed the routing checks and failed only on its empty payload.
    assert_eq!(code(of(1, 1)).await, Code::InvalidArgument);
    assert_eq!(code(of(2, 2)).await, Code::InvalidArgument, "nothing is in the log yet");
    assert_eq!(code(RaftRoute { to: node_id::generate(1), ..route() }).await, Code::FailedPrecondition);
    assert_eq!(*log.quarantined().borrow(), BTreeMap::from([(1, PeerQuarantineReason::DiskReplaced)]));
    initialize_alone(&log).await;
    assert_eq!(code(of(2, 2)).await, Code::FailedPrecondition, "the node now has its own lineage");
    assert_eq!(code(route()).await, Code::InvalidArgument, "an older version sends no disk id or lineage");
    log.shutdown().await;
}

#[tokio::test]
async fn node_with_empty_log_votes_only_during_bootstrap() {
    let (log, mut client) = start_node().await;
    // Builds a vote request from node 2 in term 7, with the leadership transfer flag unset. `last` is the encoded id of
    // the candidate's last log entry. See `src/golden` for the encoding.
    let vote_request = |last: &[u8]| {
        let payload = [&[7, 1, 2, 0][..], last, &[0]].concat().into();
        with_token(RaftRequest { route: Some(route()), payload, ..RaftRequest::default() })
    };
    for last in [&[1, 7, 0xac, 2][..], &[1, 7, 1]] {
        let response = client.vote(vote_request(last)).await.map(drop);
        assert_eq!(response.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{last:?}");
        let response = client.pre_vote(vote_request(last)).await.map(drop);
        assert_eq!(response.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{last:?}");
    }
    client.vote(vote_request(&[1, 0, 0])).await.expect("a bootstrap vote is accepted");
    log.shutdown().await;
}
