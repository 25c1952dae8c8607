//! A cluster in one process. Each node has its own tokio runtime, its own disk, and a real gRPC server on
//! loopback. If its runtime is dropped, every task of the node ends where it is, as when a process is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener as Listener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use baton_log::{Leadership, Log, Node, Options, PeerConnector, ProposeError, Proposed, Storage};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};

use crate::disk::Disk;
use crate::ledger::Ledger;

/// Keeps the leader even if a node gets no processor for a second, because no node starts an election so soon.
pub fn steady(options: &mut Options) {
    (options.election_min_ms, options.election_max_ms, options.read_deadline_ms) = (5_000, 10_000, 20_000);
}

/// Nothing here takes this long, unless it never happens.
pub const LONG: Duration = Duration::from_secs(30);

pub enum Place {
    File(PathBuf),
    Disk(Disk),
}

pub struct Member {
    pub id: u64,
    pub node: Node,
    pub place: Place,
    pub options: Options,
    /// The addresses that the node gets for the others. Without one, the log's address is used.
    pub book: Book,
    runtime: Option<Runtime>,
    log: Option<Log<Ledger>>,
}

pub struct Cluster {
    pub members: Vec<Member>,
    _directory: TempDir,
}

impl Member {
    fn new(id: u64, place: Place, options: impl Fn(&mut Options)) -> Self {
        let address = free_address();
        let mut chosen = Options::new(id, format!("c{id}"));
        options(&mut chosen);
        Self {
            id,
            node: Node { name: format!("c{id}"), address },
            place,
            options: chosen,
            book: Book::default(),
            runtime: None,
            log: None,
        }
    }

    pub fn log(&self) -> &Log<Ledger> {
        self.log.as_ref().expect("the node runs")
    }

    /// Restarts the node with an empty disk, and so with a new id. Returns the old disk.
    pub fn lose_disk(&mut self) -> Place {
        self.kill();
        self.id = baton_log::node_id::generate(baton_log::node_id::member_number(self.id));
        self.options.node_id = self.id;
        let old = std::mem::replace(&mut self.place, Place::Disk(Disk::default()));
        self.start();
        old
    }

    pub fn runs(&self) -> bool {
        self.log.is_some()
    }

    pub fn start(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .thread_name(&self.node.name)
            .build()
            .expect("a runtime");
        let deadline = Instant::now() + LONG;
        let log = loop {
            let storage = match &self.place {
                Place::File(path) => Storage::file(path),
                Place::Disk(disk) => Storage::backend(disk.open()),
            };
            let opened =
                runtime.block_on(Log::open(self.options.clone(), storage, Ledger::default(), self.book.clone()));
            match opened {
                Ok(log) => break log,
                // A node that was just stopped hard may still be letting go of its file.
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

    /// Stops the node as a power cut does: nothing is handed over or finished, and unsynced writes are lost.
    pub fn kill(&mut self) {
        if let Place::Disk(disk) = &self.place {
            disk.cut(|| false);
        }
        self.log = None;
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    /// Stops the node as a service manager does.
    pub fn stop(&mut self) {
        let log = self.log.take().expect("the node runs");
        let runtime = self.runtime.take().expect("the node runs");
        runtime.block_on(log.shutdown());
        runtime.shutdown_background();
    }
}

/// An address that the node keeps over its restarts. No other process looks for free ports on it.
fn free_address() -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    let listener = Listener::bind((Ipv4Addr::new(127, 230, high, low.clamp(1, 254)), 0)).expect("a free port");
    listener.local_addr().expect("bound").to_string()
}

/// The addresses of nodes. Clones share them.
#[derive(Clone, Default)]
pub struct Book {
    nodes: Arc<Mutex<BTreeMap<u64, Node>>>,
    /// The nodes that cannot be called.
    blocked: Arc<Mutex<BTreeSet<u64>>>,
}

impl Book {
    pub fn write(&self, nodes: BTreeMap<u64, Node>) {
        *self.nodes.lock().expect("no panic") = nodes;
    }

    /// Makes every further call to this node fail.
    pub fn block(&self, id: u64) {
        self.blocked.lock().expect("no panic").insert(id);
    }
}

impl PeerConnector for Book {
    fn channel(&self, _: u64, node: &Node) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).map_err(|e| e.to_string())?;
        Ok(endpoint.connect_timeout(Duration::from_millis(500)).tcp_nodelay(true).connect_lazy())
    }

    fn places(&self, id: u64, node: &Node) -> Vec<Node> {
        if self.blocked.lock().expect("no panic").contains(&id) {
            return vec![Node { address: "not an address".to_owned(), ..node.clone() }];
        }
        self.nodes.lock().expect("no panic").get(&id).into_iter().chain([node]).cloned().collect()
    }
}

impl Cluster {
    /// Members on files, started and initialized.
    pub fn of(n: u64, options: impl Fn(&mut Options)) -> Self {
        let mut cluster = Self::prepare(n, false, options);
        cluster.start_all();
        cluster.initialize();
        cluster
    }

    /// Members on disks that lose what was not synced, started and initialized.
    pub fn on_disks(n: u64, options: impl Fn(&mut Options)) -> Self {
        let mut cluster = Self::prepare(n, true, options);
        cluster.start_all();
        cluster.initialize();
        cluster
    }

    fn prepare(n: u64, disks: bool, options: impl Fn(&mut Options)) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let members = (1..=n).map(|id| {
            let place = match disks {
                true => Place::Disk(Disk::default()),
                false => Place::File(directory.path().join(format!("{id}.redb"))),
            };
            Member::new(id, place, &options)
        });
        Self { members: members.collect(), _directory: directory }
    }

    /// Starts one more node, which belongs to no cluster yet.
    pub fn add(&mut self, id: u64) -> &mut Member {
        let mut member = Member::new(id, Place::Disk(Disk::default()), |_| {});
        member.start();
        self.members.push(member);
        self.members.last_mut().expect("just added")
    }

    /// Stops these nodes, starts them at other addresses, and gives all nodes the new addresses.
    pub fn renumber(&mut self, ids: &[u64]) {
        for id in ids {
            let member = self.member_mut(*id);
            member.stop();
            member.node.address = free_address();
        }
        let nodes: BTreeMap<u64, Node> = self.members.iter().map(|m| (m.id, m.node.clone())).collect();
        self.members.iter().for_each(|member| member.book.write(nodes.clone()));
        ids.iter().for_each(|id| self.member_mut(*id).start());
    }

    pub fn start_all(&mut self) {
        for member in &mut self.members {
            member.start();
        }
    }

    fn initialize(&self) {
        let members: BTreeMap<u64, Node> = self.members.iter().map(|m| (m.id, m.node.clone())).collect();
        block_on(self.members[0].log().initialize(members)).expect("the cluster is initialized");
    }

    pub fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|m| m.id == id).expect("a member")
    }

    pub fn member_mut(&mut self, id: u64) -> &mut Member {
        self.members.iter_mut().find(|m| m.id == id).expect("a member")
    }

    pub fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| m.runs())
    }

    /// Waits for a leader that is ready.
    pub fn leader(&self) -> &Member {
        let deadline = Instant::now() + LONG;
        loop {
            let mut ready: Vec<(u64, &Member)> = self
                .running()
                .map(|m| (m.log().leadership().borrow().clone(), m))
                .filter(|(l, _)| l.ready)
                .map(|(l, m)| (l.term, m))
                .collect();
            // A deposed leader may not know yet that it was deposed.
            ready.sort_by_key(|(term, _)| *term);
            if let Some((_, member)) = ready.pop() {
                return member;
            }
            assert!(Instant::now() < deadline, "no leader");
            std::thread::yield_now();
        }
    }

    pub fn followers(&self) -> Vec<&Member> {
        let leader = self.leader().id;
        self.running().filter(|m| m.id != leader).collect()
    }

    /// The leader, once its state shows everything that was acknowledged until now.
    pub fn read(&self) -> &Member {
        let deadline = Instant::now() + LONG;
        loop {
            let leader = self.leader();
            match block_on(leader.log().read_index()) {
                Ok(_) => return leader,
                Err(e) => assert!(Instant::now() < deadline, "never read: {e}"),
            }
        }
    }

    /// Proposes to the present leader until the proposal is acknowledged. It may be committed more than once.
    pub fn propose(&self, payload: &[u8]) -> Proposed {
        let deadline = Instant::now() + LONG;
        loop {
            match propose(self.leader().log(), payload) {
                Ok(proposed) => return proposed,
                Err(e) => assert!(Instant::now() < deadline, "never acknowledged: {e}"),
            }
        }
    }
}

pub fn propose(log: &Log<Ledger>, payload: &[u8]) -> Result<Proposed, ProposeError> {
    block_on(log.propose(payload.to_vec(), Duration::from_secs(5)))
}

/// Waits until the node's state satisfies `condition`.
pub fn wait_applied(log: &Log<Ledger>, what: &str, condition: impl Fn(&Ledger) -> bool) {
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
    block_on(async { tokio::time::timeout(LONG, wait).await }).unwrap_or_else(|_| panic!("never: {what}"));
}

/// Waits until the node sees a leadership that satisfies `condition`.
pub fn wait_leadership(log: &Log<Ledger>, what: &str, condition: impl Fn(&Leadership) -> bool) -> Leadership {
    let mut leadership = log.leadership();
    let wait = async { leadership.wait_for(|l| condition(l)).await.map(|l| l.clone()) };
    let seen = block_on(async { tokio::time::timeout(LONG, wait).await });
    seen.unwrap_or_else(|_| panic!("never: {what}")).expect("the node runs")
}

/// Runs a future of a test, outside of every node.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(future)
}
