//! The simulated network: byte pipes between processes, with latency, one-way partitions, resets and powered-off
//! machines.
//!
//! As with TCP, bytes are ordered within a connection but not across connections. A partitioned link buffers traffic
//! until it heals, possibly long after the sender has died. Latency depends on the seed, the connection and the tick.
//! It never depends on payload size, because the TLS keys make that size vary between runs.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
};

use async_trait::async_trait;
use baton_platform::{
    address::HostPort,
    dial::{BoxedByteStream, Dialer},
    listen::ConnectionListener,
};
use tokio::sync::oneshot;

use crate::{incarnation::SimulatedProcessInstance, random_streams::NamedRandomStream};

mod connection;

use connection::SimulatedConnection;

/// The index of a node in the network.
pub type NetworkNodeIndex = usize;

/// Minimum latency in ticks, within a site and between sites.
const SAME_SITE_LATENCY: u64 = 1;
const CROSS_SITE_LATENCY: u64 = 2;

/// A handle to the simulated network. All clones refer to the same network.
#[derive(Clone)]
pub struct SimulatedNetwork(Arc<Mutex<NetworkState>>);

struct NetworkState {
    seed: u64,
    tick: u64,
    nodes: Vec<NetworkNode>,
    links: BTreeMap<(NetworkNodeIndex, NetworkNodeIndex), NetworkLink>,
    pipes: BTreeMap<u64, BytePipe>,
    next_pipe: u64,
    events: BTreeMap<u64, VecDeque<SimulatedNetworkEvent>>,
    /// Connection attempts that never get a response. They hang until the caller times out.
    lost: Vec<ConnectReplySender>,
    delivered: u64,
}

struct NetworkNode {
    name: String,
    site: String,
    /// Whether the node's machine is powered on.
    powered: bool,
    listener: Option<SimulatedListenerState>,
}

struct SimulatedListenerState {
    life: Arc<SimulatedProcessInstance>,
    queue: VecDeque<(SimulatedConnection, SocketAddr)>,
    waker: Option<Waker>,
}

#[derive(Default)]
struct NetworkLink {
    cut: bool,
    slow: u64,
    held: Vec<SimulatedNetworkEvent>,
}

/// One direction of a connection.
struct BytePipe {
    from: NetworkNodeIndex,
    to: NetworkNodeIndex,
    reverse: u64,
    arrived: VecDeque<u8>,
    ended: Option<ConnectionCloseReason>,
    reader: Option<Waker>,
    /// The process that reads from this pipe.
    life: Arc<SimulatedProcessInstance>,
    reader_gone: bool,
    last_due: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionCloseReason {
    Eof,
    Reset,
}

type ConnectReplySender = oneshot::Sender<io::Result<SimulatedConnection>>;

enum SimulatedNetworkEvent {
    Bytes {
        pipe: u64,
        bytes: Vec<u8>,
    },
    End {
        pipe: u64,
        end: ConnectionCloseReason,
    },
    Connect {
        from: NetworkNodeIndex,
        to: NetworkNodeIndex,
        life: Arc<SimulatedProcessInstance>,
        reply: ConnectReplySender,
    },
    ConnectResult {
        from: NetworkNodeIndex,
        to: NetworkNodeIndex,
        reply: ConnectReplySender,
        answer: io::Result<SimulatedConnection>,
    },
}

impl SimulatedNetwork {
    pub fn new(seed: u64, nodes: &[(&str, &str)]) -> Self {
        let entry = |(name, site): &(&str, &str)| NetworkNode {
            name: (*name).to_owned(),
            site: (*site).to_owned(),
            powered: true,
            listener: None,
        };
        Self(Arc::new(Mutex::new(NetworkState {
            seed,
            tick: 0,
            nodes: nodes.iter().map(entry).collect(),
            links: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next_pipe: 0,
            events: BTreeMap::new(),
            lost: Vec::new(),
            delivered: 0,
        })))
    }

    /// Returns the dialer for a process's outgoing connections.
    pub fn dialler(&self, node: NetworkNodeIndex, life: &Arc<SimulatedProcessInstance>) -> Arc<dyn Dialer> {
        Arc::new(SimulatedDialer { network: self.clone(), node, life: life.clone() })
    }

    /// Starts accepting connections for this process.
    pub fn listen(&self, node: NetworkNodeIndex, life: &Arc<SimulatedProcessInstance>) -> SimulatedListener {
        let listener = SimulatedListenerState { life: life.clone(), queue: VecDeque::new(), waker: None };
        self.lock().nodes[node].listener = Some(listener);
        SimulatedListener { network: self.clone(), node }
    }

    /// Delivers the events due at this tick and returns their count.
    pub fn deliver(&self, tick: u64) -> u64 {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        state.tick = tick;
        let before = state.delivered;
        while let Some(due) = state.events.first_entry().filter(|due| *due.key() <= tick) {
            for event in due.remove() {
                state.arrive(event, &mut wakers);
            }
        }
        let events = state.delivered - before;
        // Release the lock before waking tasks, because a waker may call back into the simulated network.
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        events
    }

    /// Partitions or heals the link from `from` to `to`. Traffic is buffered while it is partitioned.
    pub fn cut(&self, from: NetworkNodeIndex, to: NetworkNodeIndex, cut: bool) {
        let mut state = self.lock();
        let link = state.links.entry((from, to)).or_default();
        link.cut = cut;
        if !cut {
            let held = std::mem::take(&mut link.held);
            for event in held {
                let due = state.due(from, to, event.pipe());
                state.schedule(due, event);
            }
        }
    }

    pub fn slow(&self, from: NetworkNodeIndex, to: NetworkNodeIndex, ticks: u64) {
        self.lock().links.entry((from, to)).or_default().slow = ticks;
    }

    /// Resets all connections between two nodes. If the nodes are partitioned, the reset arrives only after the
    /// partition heals.
    pub fn reset(&self, a: NetworkNodeIndex, b: NetworkNodeIndex) {
        let mut state = self.lock();
        let between: Vec<u64> = state
            .pipes
            .iter()
            .filter(|(_, p)| (p.from, p.to) == (a, b) || (p.from, p.to) == (b, a))
            .map(|(id, _)| *id)
            .collect();
        for pipe in between {
            state.end(pipe, ConnectionCloseReason::Reset);
        }
    }

    /// Closes the listener and connections of a process that has exited. If `notify_peers` is set, the machine is still
    /// up, so the peers receive connection resets.
    pub fn on_process_exit(&self, node: NetworkNodeIndex, life: &Arc<SimulatedProcessInstance>, notify_peers: bool) {
        let mut state = self.lock();
        state.nodes[node].listener = None;
        let own: Vec<(u64, u64)> = state
            .pipes
            .iter()
            .filter(|(_, pipe)| Arc::ptr_eq(&pipe.life, life))
            .map(|(id, pipe)| (*id, pipe.reverse))
            .collect();
        for (own, reverse) in own {
            if let Some(pipe) = state.pipes.get_mut(&own) {
                pipe.reader_gone = true;
            }
            if notify_peers {
                state.end(reverse, ConnectionCloseReason::Reset);
            }
        }
    }

    pub fn power(&self, node: NetworkNodeIndex, powered: bool) {
        self.lock().nodes[node].powered = powered;
    }

    pub fn site(&self, node: NetworkNodeIndex) -> String {
        self.lock().nodes[node].site.clone()
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SimulatedNetworkEvent {
    fn pipe(&self) -> Option<u64> {
        match self {
            SimulatedNetworkEvent::Bytes { pipe, .. } | SimulatedNetworkEvent::End { pipe, .. } => Some(*pipe),
            SimulatedNetworkEvent::Connect { .. } | SimulatedNetworkEvent::ConnectResult { .. } => None,
        }
    }
}

impl NetworkState {
    fn latency(&self, from: NetworkNodeIndex, to: NetworkNodeIndex, salt: u64) -> u64 {
        let near = self.nodes[from].site == self.nodes[to].site;
        let slow = self.links.get(&(from, to)).map_or(0, |link| link.slow);
        let mut rng = NamedRandomStream::of(self.seed ^ salt.rotate_left(17) ^ self.tick.rotate_left(40), &["delay"]);
        let jitter = if rng.one_in(40) { rng.up_to(12) } else { rng.up_to(1) };
        (if near { SAME_SITE_LATENCY } else { CROSS_SITE_LATENCY })
            + jitter
            + if slow > 0 { rng.between(slow / 2, slow) } else { 0 }
    }

    /// The arrival tick for data sent now. Never earlier than data sent previously on the same pipe.
    fn due(&mut self, from: NetworkNodeIndex, to: NetworkNodeIndex, pipe: Option<u64>) -> u64 {
        let mut due = self.tick + self.latency(from, to, pipe.unwrap_or(u64::MAX));
        if let Some(pipe) = pipe.and_then(|pipe| self.pipes.get_mut(&pipe)) {
            due = due.max(pipe.last_due);
            pipe.last_due = due;
        }
        due
    }

    fn schedule(&mut self, due: u64, event: SimulatedNetworkEvent) {
        self.events.entry(due).or_default().push_back(event);
    }

    fn send(&mut self, pipe: u64, bytes: &[u8]) {
        let Some((from, to)) = self.pipes.get(&pipe).map(|pipe| (pipe.from, pipe.to)) else { return };
        let due = self.due(from, to, Some(pipe));
        self.schedule(due, SimulatedNetworkEvent::Bytes { pipe, bytes: bytes.to_vec() });
    }

    fn end(&mut self, pipe: u64, end: ConnectionCloseReason) {
        let Some((from, to)) = self.pipes.get(&pipe).map(|pipe| (pipe.from, pipe.to)) else { return };
        let due = self.due(from, to, Some(pipe));
        self.schedule(due, SimulatedNetworkEvent::End { pipe, end });
    }

    fn path(&self, event: &SimulatedNetworkEvent) -> Option<(NetworkNodeIndex, NetworkNodeIndex)> {
        match event {
            SimulatedNetworkEvent::Bytes { pipe, .. } | SimulatedNetworkEvent::End { pipe, .. } => {
                self.pipes.get(pipe).map(|pipe| (pipe.from, pipe.to))
            }
            SimulatedNetworkEvent::Connect { from, to, .. } | SimulatedNetworkEvent::ConnectResult { from, to, .. } => {
                Some((*from, *to))
            }
        }
    }

    fn arrive(&mut self, event: SimulatedNetworkEvent, wakers: &mut Vec<Waker>) {
        let Some((from, to)) = self.path(&event) else { return };
        if let Some(link) = self.links.get_mut(&(from, to))
            && link.cut
        {
            link.held.push(event);
            return;
        }
        self.delivered += 1;
        match event {
            SimulatedNetworkEvent::Connect { from, to, life, reply } => self.call(from, to, &life, reply, wakers),
            SimulatedNetworkEvent::ConnectResult { reply, answer: result, .. } => {
                // If the caller has stopped waiting for the new connection, close the connection.
                if let Err(Ok(connection)) = reply.send(result) {
                    let (out, back) = connection.ends();
                    if let Some(back) = self.pipes.get_mut(&back) {
                        back.reader_gone = true;
                    }
                    self.end(out, ConnectionCloseReason::Eof);
                }
            }
            _ if !self.nodes[to].powered => {}
            SimulatedNetworkEvent::Bytes { pipe, bytes } => {
                let pipe = self.pipes.get_mut(&pipe).expect("its path was found above");
                if pipe.reader_gone || pipe.life.is_dead() {
                    let reverse = pipe.reverse;
                    self.end(reverse, ConnectionCloseReason::Reset);
                } else if pipe.ended != Some(ConnectionCloseReason::Reset) {
                    pipe.arrived.extend(bytes);
                    wakers.extend(pipe.reader.take());
                }
            }
            SimulatedNetworkEvent::End { pipe: id, end } => {
                let pipe = self.pipes.get_mut(&id).expect("its path was found above");
                if pipe.ended != Some(ConnectionCloseReason::Reset) {
                    pipe.ended = Some(end);
                    wakers.extend(pipe.reader.take());
                }
                if pipe.reader_gone && end == ConnectionCloseReason::Eof {
                    self.forget(id);
                }
            }
        }
    }

    fn call(
        &mut self,
        from: NetworkNodeIndex,
        to: NetworkNodeIndex,
        life: &Arc<SimulatedProcessInstance>,
        reply: ConnectReplySender,
        wakers: &mut Vec<Waker>,
    ) {
        if !self.nodes[to].powered {
            self.lost.push(reply);
            return;
        }
        let due = self.due(to, from, None);
        let listening = self.nodes[to]
            .listener
            .as_ref()
            .filter(|listener| !listener.life.is_dead())
            .map(|listener| listener.life.clone());
        let Some(callee) = listening else {
            let result = Err(io::ErrorKind::ConnectionRefused.into());
            self.schedule(due, SimulatedNetworkEvent::ConnectResult { from: to, to: from, reply, answer: result });
            return;
        };
        let (forward, back) = (self.next_pipe, self.next_pipe + 1);
        self.next_pipe += 2;
        let pipe = |from, to, reverse, life: &Arc<SimulatedProcessInstance>| BytePipe {
            from,
            to,
            reverse,
            arrived: VecDeque::new(),
            ended: None,
            reader: None,
            life: life.clone(),
            reader_gone: false,
            last_due: 0,
        };
        self.pipes.insert(forward, pipe(from, to, back, &callee));
        self.pipes.insert(back, pipe(to, from, forward, life));
        let peer = address_of(from, 1_000 + u16::try_from(forward % 60_000).unwrap_or(0));
        let theirs = SimulatedConnection::half(back, forward, callee);
        let ours = SimulatedConnection::half(forward, back, life.clone());
        if let Some(listener) = &mut self.nodes[to].listener {
            listener.queue.push_back((theirs, peer));
            wakers.extend(listener.waker.take());
        }
        self.schedule(due, SimulatedNetworkEvent::ConnectResult { from: to, to: from, reply, answer: Ok(ours) });
    }

    /// Removes a connection once neither end is reading from it any more.
    fn forget(&mut self, pipe: u64) {
        if let Some(reverse) = self.pipes.get(&pipe).map(|pipe| pipe.reverse)
            && self.pipes.get(&reverse).is_some_and(|reverse| reverse.reader_gone)
        {
            self.pipes.remove(&pipe);
            self.pipes.remove(&reverse);
        }
    }
}

fn address_of(node: NetworkNodeIndex, port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(node + 1).unwrap_or(u8::MAX)], port))
}

struct SimulatedDialer {
    network: SimulatedNetwork,
    node: NetworkNodeIndex,
    life: Arc<SimulatedProcessInstance>,
}

#[async_trait]
impl Dialer for SimulatedDialer {
    async fn dial(&self, address: &HostPort) -> io::Result<BoxedByteStream> {
        let result = {
            let mut state = self.network.lock();
            let to = state.nodes.iter().position(|entry| entry.name == address.host());
            let to = to.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no such host: {address}")))?;
            let (reply, result) = oneshot::channel();
            let due = state.due(self.node, to, None);
            let (from, life) = (self.node, self.life.clone());
            state.schedule(due, SimulatedNetworkEvent::Connect { from, to, life, reply });
            result
        };
        let connection = result.await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionReset))??;
        Ok(Box::new(connection.over(self.network.clone())))
    }
}

pub struct SimulatedListener {
    network: SimulatedNetwork,
    node: NetworkNodeIndex,
}

#[async_trait]
impl ConnectionListener for SimulatedListener {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        let network = self.network.clone();
        std::future::poll_fn(|context| {
            let mut state = network.lock();
            let Some(listener) = &mut state.nodes[self.node].listener else { return Poll::Pending };
            match listener.queue.pop_front() {
                Some((connection, peer)) => {
                    let io: BoxedByteStream = Box::new(connection.over(network.clone()));
                    Poll::Ready(Ok((io, peer)))
                }
                None => {
                    listener.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address_of(self.node, 7400))
    }
}
