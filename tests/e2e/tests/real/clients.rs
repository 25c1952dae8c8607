//! External clients that write continuously to both hosts, without knowing which is primary.

use std::{
    fs::File,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
};

use anyhow::{Context as _, Result};
use baton_lab::namespaces::{
    LinuxNamespaceNetwork,
    component::now_ns,
    network::{self, HOSTS, OUTSIDE, address},
};

use crate::{
    record::AcknowledgedWrite,
    service::{PackagedService, WRITE_INTERVAL},
};

/// All writing clients of a test environment. They stop on drop.
#[derive(Default)]
pub struct WritingClients {
    writes: Arc<Mutex<Vec<AcknowledgedWrite>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl WritingClients {
    /// Starts clients that write to this service, one for each host.
    pub fn start(&mut self, network: &LinuxNamespaceNetwork, service: &PackagedService) -> Result<()> {
        for host in HOSTS {
            let file = network.file(OUTSIDE);
            let namespace = File::open(&file).with_context(|| format!("open {}", file.display()))?;
            let (name, protocol) = (service.name, service.protocol);
            let (writes, stop) = (Arc::clone(&self.writes), Arc::clone(&self.stop));
            self.threads.push(thread::spawn(move || {
                network::enter(&namespace);
                let keep_running = || !stop.load(Ordering::Relaxed);
                let on_acknowledged = |started_ns| {
                    let write = AcknowledgedWrite { service: name, host, begun_ns: started_ns, ended_ns: now_ns() };
                    writes.lock().expect("the mutex is not poisoned").push(write);
                    keep_running()
                };
                while keep_running() {
                    // Ignore the error. Only acknowledged writes are recorded, so it does not matter why a write
                    // failed.
                    drop(protocol.write(address(host), &on_acknowledged));
                    thread::sleep(WRITE_INTERVAL);
                }
            }));
        }
        Ok(())
    }

    /// All acknowledged writes.
    pub fn writes(&self) -> Vec<AcknowledgedWrite> {
        self.writes.lock().expect("the mutex is not poisoned").clone()
    }
}

impl Drop for WritingClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}
