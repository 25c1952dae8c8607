//! Clients that keep offering orders to every MariaDB or MySQL server, and record which server acknowledged each.

use std::{
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use super::MariaDbServer;

/// The pause between two writes to one server. Each write starts a client process.
const WRITE_INTERVAL: Duration = Duration::from_millis(150);

#[derive(Debug, Clone)]
pub struct AcknowledgedOrder {
    pub server: usize,
    pub note: String,
    pub sent: Instant,
    pub acknowledged: Instant,
}

/// One client for each server, so that a write that hangs holds up no other. Dropping this stops the writes.
pub struct MariaDbWriteClients {
    orders: Arc<Mutex<Vec<AcknowledgedOrder>>>,
    /// Shared during each write.
    writing: Arc<RwLock<()>>,
    stops: Vec<mpsc::Sender<()>>,
}

impl MariaDbWriteClients {
    pub fn start(servers: &[MariaDbServer]) -> Self {
        let mut clients = Self { orders: Arc::default(), writing: Arc::default(), stops: Vec::new() };
        for (server, target) in servers.iter().map(MariaDbServer::order_client).enumerate() {
            let (stop, stopped) = mpsc::channel();
            clients.stops.push(stop);
            let (orders, writing) = (Arc::clone(&clients.orders), Arc::clone(&clients.writing));
            thread::spawn(move || {
                let goes_on = |_: &u64| stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout);
                for number in (1u64..).take_while(goes_on) {
                    let _writing = writing.read().unwrap_or_else(PoisonError::into_inner);
                    let (note, sent) = (format!("order {number} on server {server}"), Instant::now());
                    match target.insert(&note) {
                        Ok(true) => {
                            let order = AcknowledgedOrder { server, note, sent, acknowledged: Instant::now() };
                            orders.lock().unwrap_or_else(PoisonError::into_inner).push(order);
                        }
                        Ok(false) => {}
                        Err(error) => eprintln!("cannot write to server {server}: {error:#}"),
                    }
                }
            });
        }
        clients
    }

    /// Returns the acknowledged orders, oldest first.
    pub fn orders(&self) -> Vec<AcknowledgedOrder> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the server index and the note of each acknowledged order, oldest first.
    pub fn acknowledged(&self) -> Vec<(usize, String)> {
        self.orders().into_iter().map(|order| (order.server, order.note)).collect()
    }

    /// Waits for the writes in progress, and sends no other until the guard is dropped.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.writing.write().unwrap_or_else(PoisonError::into_inner)
    }
}
