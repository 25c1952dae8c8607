//! Clients that keep offering orders to every MariaDB or MySQL server, and record which server acknowledged each.

use std::{
    io::{self, BufRead as _, BufReader, Lines, PipeReader, Write as _},
    process::{Child, Stdio},
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use super::{MariaDbServer, OrderClient};

/// The pause between two writes to one server.
const WRITE_INTERVAL: Duration = Duration::from_millis(150);
const READ_ONLY_ERROR: &str = "ERROR 1290 ";

#[derive(Debug, Clone)]
pub struct AcknowledgedOrder {
    pub server: usize,
    pub note: String,
    pub sent: Instant,
    pub acknowledged: Instant,
}

/// A connection that stays open while the server is read-only, like that of a pool.
struct OrderSession {
    client: Child,
    output: Lines<BufReader<PipeReader>>,
}

impl OrderSession {
    fn open(target: &OrderClient) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let mut client = target.session();
        client.args(["--force", "--unbuffered", "--skip-reconnect", "--delimiter=//"]);
        let client = client.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        Ok(Self { client, output: BufReader::new(reader).lines() })
    }

    /// Returns whether the server acknowledged the order, or `None` if the session is of no further use.
    fn insert(&mut self, note: &str) -> Option<bool> {
        let input = self.client.stdin.as_mut()?;
        writeln!(input, "INSERT INTO shop.orders (note) VALUES ('{note}'); SELECT 1//").ok()?;
        let response =
            self.output.by_ref().map_while(Result::ok).find(|line| line == "1" || line.starts_with("ERROR"))?;
        if response == "1" { Some(true) } else { response.starts_with(READ_ONLY_ERROR).then_some(false) }
    }
}

impl Drop for OrderSession {
    fn drop(&mut self) {
        if let Err(error) = self.client.kill().and_then(|()| self.client.wait()) {
            eprintln!("cannot end the database client: {error}");
        }
    }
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
                let mut session = None;
                for number in (1u64..).take_while(goes_on) {
                    let _writing = writing.read().unwrap_or_else(PoisonError::into_inner);
                    let (note, sent) = (format!("order {number} on server {server}"), Instant::now());
                    let mut own = match session.take().map_or_else(|| OrderSession::open(&target), Ok) {
                        Ok(own) => own,
                        Err(error) => {
                            eprintln!("cannot start a client of server {server}: {error}");
                            continue;
                        }
                    };
                    let Some(is_acknowledged) = own.insert(&note) else { continue };
                    if is_acknowledged {
                        let order = AcknowledgedOrder { server, note, sent, acknowledged: Instant::now() };
                        orders.lock().unwrap_or_else(PoisonError::into_inner).push(order);
                    }
                    session = Some(own);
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
