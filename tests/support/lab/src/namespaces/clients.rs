//! Test clients that write continuously to the primary-only test service. Each host has a local client, which no
//! network partition affects. One outside client writes to whichever host responds.
//!
//! Each client is a thread in its node's network namespace. It records only acknowledged writes, and does not ask Baton
//! which host is primary.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result};

use super::{
    checker::WriteAcknowledgedByTestService,
    component,
    network::{self, HOSTS, LinuxNamespaceNetwork, OUTSIDE, address},
};

const PAUSE: Duration = Duration::from_millis(5);
const IO_TIMEOUT: Duration = Duration::from_millis(200);

/// All write clients of the network namespace test environment. Dropping this value stops them.
pub struct ContinuousWriteClients {
    acks: Arc<Mutex<Vec<WriteAcknowledgedByTestService>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl ContinuousWriteClients {
    pub fn start(network: &LinuxNamespaceNetwork) -> Result<Self> {
        let mut clients = Self { acks: Arc::default(), stop: Arc::default(), threads: Vec::new() };
        for host in HOSTS {
            clients.add(network, host, vec![Ipv4Addr::LOCALHOST])?;
        }
        clients.add(network, OUTSIDE, HOSTS.map(address).to_vec())?;
        Ok(clients)
    }

    fn add(&mut self, network: &LinuxNamespaceNetwork, node: &str, targets: Vec<Ipv4Addr>) -> Result<()> {
        let file = network.file(node);
        let namespace = File::open(&file).with_context(|| format!("open {}", file.display()))?;
        let (acks, stop) = (Arc::clone(&self.acks), Arc::clone(&self.stop));
        self.threads.push(thread::spawn(move || {
            network::enter(&namespace);
            let mut targets = targets.iter().cycle();
            while !stop.load(Ordering::Relaxed) {
                let target = targets.next().expect("the target list is not empty");
                drop(write_to(SocketAddr::from((*target, component::PORT)), &acks, &stop));
                thread::sleep(PAUSE);
            }
        }));
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<WriteAcknowledgedByTestService>> {
        self.acks.lock().expect("the mutex is not poisoned")
    }

    /// All acknowledged writes.
    pub fn acks(&self) -> Vec<WriteAcknowledgedByTestService> {
        self.lock().clone()
    }

    /// Returns the writes acknowledged at or after `at_ns`.
    pub fn acks_since(&self, at_ns: u64) -> Vec<WriteAcknowledgedByTestService> {
        self.lock().iter().filter(|ack| ack.at_ns >= at_ns).cloned().collect()
    }

    /// How many writes this host has acknowledged in this epoch.
    pub fn count_acks(&self, host: &str, epoch: u64) -> usize {
        self.lock().iter().rev().filter(|ack| ack.host == host && ack.epoch == epoch).count()
    }
}

impl Drop for ContinuousWriteClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

/// Sends writes to `target` and records the acknowledgements, until an error occurs or `stop` is set.
fn write_to(target: SocketAddr, acks: &Mutex<Vec<WriteAcknowledgedByTestService>>, stop: &AtomicBool) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&target, IO_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut responses = BufReader::new(stream.try_clone()?);
    let mut line = String::new();
    while !stop.load(Ordering::Relaxed) {
        stream.write_all(b"write\n")?;
        line.clear();
        responses.read_line(&mut line)?;
        let mut fields = line.split_whitespace();
        let host = fields.next().context("empty response")?.to_owned();
        let epoch = fields.next().context("no epoch")?.parse()?;
        let at_ns = fields.next().context("no time")?.parse()?;
        acks.lock().expect("the mutex is not poisoned").push(WriteAcknowledgedByTestService { host, epoch, at_ns });
        thread::sleep(PAUSE);
    }
    Ok(())
}
