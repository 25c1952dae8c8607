//! An in-process test cluster. Each node has its own tokio runtime, disk, and real gRPC server on loopback. Dropping
//! the runtime aborts all of the node's tasks, like killing a process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr, TcpListener as Listener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use baton_log::{
    CommittedProposal, LeadershipState, PeerConnector, ProposeError, RaftLog, RaftNode, RaftOptions, StorageOptions,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};

use crate::disk::SimulatedDisk;
use crate::ledger::RecordingRaftApplication;

/// Sets long election timeouts, so that the leader stays even if a node gets no CPU for a second.
pub fn long_election_timeouts(options: &mut RaftOptions) {
    (options.election_min_ms, options.election_max_ms, options.read_deadline_ms) = (5_000, 10_000, 20_000);
}

/// Timeout for all waits; reached only if a test fails.
pub const TIMEOUT: Duration = Duration::from_secs(30);

pub enum TestNodeStorage {
    File(PathBuf),
    Disk(SimulatedDisk),
}

pub struct TestNode {
    pub id: u64,
    pub node: RaftNode,
    pub location: TestNodeStorage,
    pub options: RaftOptions,
    /// The addresses that this node uses for its peers. If a peer is not listed, its address from the Raft membership
    /// is used.
    pub address_book: PeerAddressBook,
    runtime: Option<Runtime>,
    log: Option<RaftLog<RecordingRaftApplication>>,
}

pub struct TestCluster {
    pub members: Vec<TestNode>,
    _directory: TempDir,
}

impl TestNode {
    fn new(id: u64, location: TestNodeStorage, options: impl Fn(&mut RaftOptions)) -> Self {
        let address = free_address();
        let mut chosen = RaftOptions::new(id, format!("c{id}"));
        options(&mut chosen);
        Self {
            id,
            node: RaftNode { name: format!("c{id}"), address },
            location,
            options: chosen,
            address_book: PeerAddressBook::default(),
            runtime: None,
            log: None,
        }
    }

    pub fn log(&self) -> &RaftLog<RecordingRaftApplication> {
        self.log.as_ref().expect("the node runs")
    }

    /// Restarts the node with an empty disk, and so with a new id. Returns the old disk.
    pub fn lose_disk(&mut self) -> TestNodeStorage {
        self.kill();
        self.id = baton_log::node_id::generate(baton_log::node_id::member_number(self.id));
        self.options.node_id = self.id;
        let old = std::mem::replace(&mut self.location, TestNodeStorage::Disk(SimulatedDisk::default()));
        self.start();
        old
    }

    pub fn is_running(&self) -> bool {
        self.log.is_some()
    }

    pub fn start(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .thread_name(&self.node.name)
            .build()
            .expect("a runtime");
        let deadline = Instant::now() + TIMEOUT;
        let log = loop {
            let storage = match &self.location {
                TestNodeStorage::File(path) => StorageOptions::file(path),
                TestNodeStorage::Disk(disk) => StorageOptions::backend(disk.open()),
            };
            let opened = runtime.block_on(RaftLog::open(
                self.options.clone(),
                storage,
                RecordingRaftApplication::default(),
                self.address_book.clone(),
            ));
            match opened {
                Ok(log) => break log,
                // A node that was just killed may not have released its file yet.
                Err(e) if Instant::now() < deadline && e.to_string().contains("already open") => {
                    std::thread::yield_now();
                }
                Err(e) => panic!("{} does not open: {e}", self.node.name),
            }
        };
        let service = log.raft_service(Arc::new(|_| Ok(())));
        let address: SocketAddr = self.node.address.parse().expect("an address");
        let listener = runtime.block_on(async {
            loop {
                match TcpListener::bind(address).await {
                    Ok(listener) => break listener,
                    Err(_) if Instant::now() < deadline => tokio::task::yield_now().await,
                    Err(e) => panic!("bind {address}: {e}"),
                }
            }
        });
        runtime.spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
        self.runtime = Some(runtime);
        self.log = Some(log);
    }

    /// Simulates a power cut: no leadership transfer, no cleanup, and unsynced writes are lost.
    pub fn kill(&mut self) {
        if let TestNodeStorage::Disk(disk) = &self.location {
            disk.cut_power(|| false);
        }
        self.log = None;
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    /// Stops the node gracefully.
    pub fn stop(&mut self) {
        let log = self.log.take().expect("the node runs");
        let runtime = self.runtime.take().expect("the node runs");
        runtime.block_on(log.shutdown());
        runtime.shutdown_background();
    }
}

/// Returns a free port on a loopback IP address derived from this process's id. No other process allocates ports on
/// that IP address, so a node can keep the port across restarts. Linux could choose the port of a stopped node again.
fn free_address() -> String {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(20_000);
    let [.., high, low] = std::process::id().to_be_bytes();
    let bind = |_| Listener::bind((Ipv4Addr::new(127, 230, high, low), NEXT_PORT.fetch_add(1, Ordering::Relaxed))).ok();
    let listener = (0..100).find_map(bind).expect("a free port");
    listener.local_addr().expect("bound").to_string()
}

/// Maps node ids to addresses for one test node, and can block calls to chosen peers. Clones share state.
#[derive(Clone, Default)]
pub struct PeerAddressBook {
    nodes: Arc<Mutex<BTreeMap<u64, RaftNode>>>,
    /// The ids of the peers to which all calls fail, to simulate a network partition.
    blocked: Arc<Mutex<BTreeSet<u64>>>,
}

impl PeerAddressBook {
    pub fn write(&self, nodes: BTreeMap<u64, RaftNode>) {
        *self.nodes.lock().expect("no panic") = nodes;
    }

    /// Makes every further call to this node fail.
    pub fn block(&self, id: u64) {
        self.blocked.lock().expect("no panic").insert(id);
    }
}

impl PeerConnector for PeerAddressBook {
    fn channel(&self, _: u64, node: &RaftNode) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).map_err(|e| e.to_string())?;
        Ok(endpoint.connect_timeout(Duration::from_millis(500)).tcp_nodelay(true).connect_lazy())
    }

    fn candidate_addresses(&self, id: u64, node: &RaftNode) -> Vec<RaftNode> {
        if self.blocked.lock().expect("no panic").contains(&id) {
            return vec![RaftNode { address: "not an address".to_owned(), ..node.clone() }];
        }
        self.nodes.lock().expect("no panic").get(&id).into_iter().chain([node]).cloned().collect()
    }
}

impl TestCluster {
    /// Starts and initializes a cluster of `n` nodes that store their logs in files.
    pub fn on_files(n: u64, options: impl Fn(&mut RaftOptions)) -> Self {
        Self::start(n, false, options)
    }

    /// Starts and initializes a cluster of `n` nodes on simulated disks that lose unsynced writes.
    pub fn on_disks(n: u64, options: impl Fn(&mut RaftOptions)) -> Self {
        Self::start(n, true, options)
    }

    fn start(n: u64, disks: bool, options: impl Fn(&mut RaftOptions)) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let members = (1..=n).map(|id| {
            let location = match disks {
                true => TestNodeStorage::Disk(SimulatedDisk::default()),
                false => TestNodeStorage::File(directory.path().join(format!("{id}.redb"))),
            };
            TestNode::new(id, location, &options)
        });
        let mut cluster = Self { members: members.collect(), _directory: directory };

        cluster.start_all();
        let members: BTreeMap<u64, RaftNode> = cluster.members.iter().map(|m| (m.id, m.node.clone())).collect();
        block_on(cluster.members[0].log().initialize(members)).expect("the cluster is initialized");
        cluster
    }

    /// Starts an additional node that has not joined the Raft cluster yet.
    pub fn add(&mut self, id: u64) -> &mut TestNode {
        let mut member = TestNode::new(id, TestNodeStorage::Disk(SimulatedDisk::default()), |_| {});
        member.start();
        self.members.push(member);
        self.members.last_mut().expect("just added")
    }

    /// Stops these nodes, starts them at other addresses, and gives all nodes the new addresses.
    pub fn change_addresses(&mut self, ids: &[u64]) {
        for id in ids {
            let member = self.member_mut(*id);
            member.stop();
            member.node.address = free_address();
        }
        let nodes: BTreeMap<u64, RaftNode> = self.members.iter().map(|m| (m.id, m.node.clone())).collect();
        self.members.iter().for_each(|member| member.address_book.write(nodes.clone()));
        ids.iter().for_each(|id| self.member_mut(*id).start());
    }

    pub fn start_all(&mut self) {
        for member in &mut self.members {
            member.start();
        }
    }

    pub fn member(&self, id: u64) -> &TestNode {
        self.members.iter().find(|m| m.id == id).expect("a member")
    }

    pub fn member_mut(&mut self, id: u64) -> &mut TestNode {
        self.members.iter_mut().find(|m| m.id == id).expect("a member")
    }

    pub fn running(&self) -> impl Iterator<Item = &TestNode> {
        self.members.iter().filter(|m| m.is_running())
    }

    /// Waits until a node is leader and has applied all entries from earlier terms, and returns that node.
    pub fn leader(&self) -> &TestNode {
        retry("a leader is ready", || {
            let states = self.running().map(|m| (m.log().leadership().borrow().clone(), m));
            // Take the newest leader, because a deposed leader may still consider itself the leader.
            let newest = states.filter(|(l, _)| l.ready).max_by_key(|(l, _)| l.term);
            newest.map(|(_, member)| member).ok_or("no leader")
        })
    }

    pub fn followers(&self) -> Vec<&TestNode> {
        let leader = self.leader().id;
        self.running().filter(|m| m.id != leader).collect()
    }

    /// Returns the leader after a linearizable read barrier.
    pub fn read(&self) -> &TestNode {
        retry("a read succeeds", || {
            let leader = self.leader();
            block_on(leader.log().read_index()).map(|_| leader)
        })
    }

    /// Proposes to the current leader until the proposal is acknowledged. It may be committed more than once.
    pub fn propose(&self, payload: &[u8]) -> CommittedProposal {
        retry("the proposal is acknowledged", || propose(self.leader().log(), payload))
    }
}

pub fn propose(log: &RaftLog<RecordingRaftApplication>, payload: &[u8]) -> Result<CommittedProposal, ProposeError> {
    block_on(log.propose(payload.to_vec(), Duration::from_secs(5)))
}

/// Waits until the node's state satisfies `condition`.
pub fn wait_applied(
    log: &RaftLog<RecordingRaftApplication>,
    description: &str,
    condition: impl Fn(&RecordingRaftApplication) -> bool,
) {
    let mut applied = log.applied();
    let wait = async {
        loop {
            applied.borrow_and_update();
            if log.with(&condition) {
                return;
            }
            applied.changed().await.expect("the node runs");
        }
    };
    block_on(async { tokio::time::timeout(TIMEOUT, wait).await }).unwrap_or_else(|_| panic!("never: {description}"));
}

/// Waits until the node sees a leadership that satisfies `condition`.
pub fn wait_leadership(
    log: &RaftLog<RecordingRaftApplication>,
    description: &str,
    condition: impl Fn(&LeadershipState) -> bool,
) -> LeadershipState {
    let mut leadership = log.leadership();
    let wait = async { leadership.wait_for(|l| condition(l)).await.map(|l| l.clone()) };
    let outcome = block_on(async { tokio::time::timeout(TIMEOUT, wait).await });
    outcome.unwrap_or_else(|_| panic!("never: {description}")).expect("the node runs")
}

/// Repeats `attempt` until it succeeds.
#[track_caller]
pub fn retry<T, E: Debug>(description: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "never: {description}: {error:?}"),
        }
        std::thread::yield_now();
    }
}

/// Runs a test future on a runtime that belongs to no node.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(future)
}
