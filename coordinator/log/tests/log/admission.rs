//! The callers that the peer service accepts, and the calls that it takes to be for this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use baton_log::{Estranged, Log, Node, Options, Storage, node_id};
use baton_proto::v1::raft_peer_client::RaftPeerClient;
use baton_proto::v1::raft_snapshot_part::Part;
use baton_proto::v1::{RaftRequest, RaftRoute, RaftSnapshotBegin, RaftSnapshotPart};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Status};

use crate::ledger::Ledger;

/// A node that accepts whoever sends the right word, as the coordinator accepts whoever has the
/// right certificate.
async fn node() -> (Log<Ledger>, RaftPeerClient<Channel>) {
    let options = Options { snapshot_bytes_max: 1_000, ..Options::new(1, "c1") };
    let storage = Storage::backend(redb::backends::InMemoryBackend::new());
    let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
    let log = Log::open(options, storage, Ledger::default(), nobody).await.expect("a new node opens");
    let service = log.raft_service(Arc::new(|request: &Request<()>| match request.metadata().contains_key("word") {
        true => Ok(()),
        false => Err(Status::permission_denied("not a coordinator")),
    }));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
    let client = RaftPeerClient::connect(format!("http://{address}")).await.expect("it listens");
    (log, client)
}

fn route() -> RaftRoute {
    RaftRoute { format: 1, cluster: "baton".to_owned(), from: 2, to: 1, ..RaftRoute::default() }
}

fn with_word<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("word", "please".parse().expect("ascii"));
    request
}

fn begin(route: RaftRoute, bytes: u64) -> RaftSnapshotPart {
    let begin = RaftSnapshotBegin { route: Some(route), bytes, ..RaftSnapshotBegin::default() };
    RaftSnapshotPart { part: Some(Part::Begin(begin)) }
}

#[tokio::test]
async fn who_is_not_let_in_reaches_no_method() {
    let (log, mut client) = node().await;
    let message = || Request::new(RaftRequest { route: Some(route()), ..RaftRequest::default() });
    let answers = [
        client.append(message()).await.map(|_| ()),
        client.vote(message()).await.map(|_| ()),
        client.pre_vote(message()).await.map(|_| ()),
        client.transfer_leader(message()).await.map(|_| ()),
        client.snapshot(tokio_stream::iter([begin(route(), 0)])).await.map(|_| ()),
    ];
    for answer in answers {
        assert_eq!(answer.map_err(|s| s.code()), Err(Code::PermissionDenied));
    }
    log.shutdown().await;
}

#[tokio::test]
async fn what_is_meant_for_another_node_cluster_or_format_is_refused() {
    let (log, mut client) = node().await;
    let routes = [
        RaftRoute { to: 3, ..route() },
        RaftRoute { cluster: "another".to_owned(), ..route() },
        RaftRoute { format: 2, ..route() },
    ];
    for route in routes {
        let message = RaftRequest { route: Some(route.clone()), ..RaftRequest::default() };
        let answer = client.append(with_word(message)).await.map(|_| ());
        assert_eq!(answer.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{route:?}");
        let answer = client.snapshot(with_word(tokio_stream::iter([begin(route.clone(), 0)]))).await.map(|_| ());
        assert_eq!(answer.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{route:?}");
    }
    log.shutdown().await;
}

#[tokio::test]
async fn what_makes_no_sense_is_refused_and_the_node_lives_on() {
    let (log, mut client) = node().await;
    let garbage = RaftRequest { route: Some(route()), payload: vec![0xff; 40].into(), ..RaftRequest::default() };
    let answer = client.append(with_word(garbage)).await.map(|_| ());
    assert_eq!(answer.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let nothing = client.append(with_word(RaftRequest::default())).await.map(|_| ());
    assert_eq!(nothing.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let headless = client.snapshot(with_word(tokio_stream::iter([]))).await.map(|_| ());
    assert_eq!(headless.map_err(|s| s.code()), Err(Code::InvalidArgument));
    let enormous = client.snapshot(with_word(tokio_stream::iter([begin(route(), 1_001)]))).await.map(|_| ());
    assert_eq!(enormous.map_err(|s| s.code()), Err(Code::ResourceExhausted));
    assert_eq!(log.status().failure, None);
    log.shutdown().await;
}

#[tokio::test]
async fn calls_for_a_lost_disk_or_from_another_cluster_are_refused() {
    let (log, mut client) = node().await;
    let mut code = async |route: RaftRoute| {
        let message = RaftRequest { route: Some(route), ..RaftRequest::default() };
        client.append(with_word(message)).await.expect_err("there is nothing in it").code()
    };
    let id = |byte: u8| Bytes::from(vec![byte; 16]);
    let of = |disk: u8, lineage: u8| RaftRoute { from_disk: id(disk), lineage: id(lineage), ..route() };
    // The call is accepted, but its payload cannot be decoded.
    assert_eq!(code(of(1, 1)).await, Code::InvalidArgument);
    assert_eq!(code(of(2, 2)).await, Code::InvalidArgument, "nothing is in the log yet");
    assert_eq!(code(RaftRoute { to: node_id::generate(1), ..route() }).await, Code::FailedPrecondition);
    assert_eq!(*log.estranged().borrow(), BTreeMap::from([(1, Estranged::Disk)]));
    let members = [(1, Node { name: "c1".to_owned(), address: "nowhere:1".to_owned() })];
    log.initialize(members.into()).await.expect("a new cluster");
    log.leadership().wait_for(|l| l.ready).await.expect("it leads");
    assert_eq!(code(of(2, 2)).await, Code::FailedPrecondition, "it has a history of its own now");
    assert_eq!(code(route()).await, Code::InvalidArgument, "an older version says neither");
    log.shutdown().await;
}

#[tokio::test]
async fn a_node_without_a_log_votes_for_nobody_who_has_more_than_a_new_cluster() {
    let (log, mut client) = node().await;
    // A vote of node 2 in term 7, its last entry, and no transfer, in the form of src/golden.
    let asks = |last: &[u8]| {
        let payload = [&[7, 1, 2, 0][..], last, &[0]].concat().into();
        with_word(RaftRequest { route: Some(route()), payload, ..RaftRequest::default() })
    };
    for last in [&[1, 7, 0xac, 2][..], &[1, 7, 1]] {
        let answer = client.vote(asks(last)).await.map(drop);
        assert_eq!(answer.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{last:?}");
        let answer = client.pre_vote(asks(last)).await.map(drop);
        assert_eq!(answer.map_err(|s| s.code()), Err(Code::FailedPrecondition), "{last:?}");
    }
    client.vote(asks(&[1, 0, 0])).await.expect("a cluster is being made");
    log.shutdown().await;
}
