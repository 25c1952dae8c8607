//! A client that keeps offering orders to every MariaDB or MySQL server, and records which server acknowledged each.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use super::MariaDbServer;

/// The pause between two rounds of writes. Each write starts a client process.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Writes to all servers in turn, one order at a time. Dropping this stops the writes.
pub struct MariaDbWriteClients {
    acknowledged: Arc<Mutex<Vec<(usize, String)>>>,
    /// Held during each round of writes.
    round: Arc<Mutex<()>>,
    _stop: mpsc::Sender<()>,
}

impl MariaDbWriteClients {
    pub fn start(servers: &[MariaDbServer]) -> Self {
        let targets: Vec<_> = servers.iter().map(MariaDbServer::order_client).collect();
        let (stop, stopped) = mpsc::channel();
        let clients = Self { acknowledged: Arc::default(), round: Arc::default(), _stop: stop };
        let (acknowledged, round) = (Arc::clone(&clients.acknowledged), Arc::clone(&clients.round));
        thread::spawn(move || {
            for number in
                (1u64..).take_while(|_| stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout))
            {
                let _round = lock(&round);
                for (server, target) in targets.iter().enumerate() {
                    let note = format!("order {number} on server {server}");
                    match target.insert(&note) {
                        Ok(true) => lock(&acknowledged).push((server, note)),
                        Ok(false) => {}
                        Err(error) => eprintln!("cannot write to server {server}: {error:#}"),
                    }
                }
            }
        });
        clients
    }

    /// Returns the server index and the note of each acknowledged order, oldest first.
    pub fn acknowledged(&self) -> Vec<(usize, String)> {
        lock(&self.acknowledged).clone()
    }

    /// Waits for the write in progress, and sends no other until the guard is dropped.
    pub fn pause(&self) -> MutexGuard<'_, ()> {
        lock(&self.round)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
