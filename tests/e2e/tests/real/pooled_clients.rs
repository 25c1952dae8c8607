//! Clients that write continuously through PgBouncer, and record each acknowledged write and each error.

use std::{
    fs::File,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_lab::namespaces::network;
use baton_test_kit::poll::poll_until;
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::{Config, NoTls};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// How many transactions each client runs on one connection. One client reconnects for every write, one sometimes, and
/// one only after an error.
const WRITES_PER_CONNECTION: [usize; 3] = [1, 25, usize::MAX];

/// What the clients have seen.
#[derive(Debug, Default)]
pub struct ClientHistory {
    /// The ids of the acknowledged writes, by client.
    pub acknowledged: [Vec<i64>; WRITES_PER_CONNECTION.len()],
    pub errors: Vec<String>,
    pub slowest_write: Duration,
}

/// The clients stop on drop. They have no timeouts, so a connection that hangs fails the test.
pub struct PooledClients {
    history: Arc<Mutex<ClientHistory>>,
    _runtime: Runtime,
}

impl PooledClients {
    /// Starts the clients in a network namespace. They insert into the table `written`.
    pub fn start(namespace: File, config: &Config) -> Result<Self> {
        let enter = move || network::enter(&namespace);
        let runtime = Builder::new_multi_thread().worker_threads(1).on_thread_start(enter).enable_all().build()?;
        let (history, next_id) = (Arc::new(Mutex::default()), Arc::new(AtomicI64::new(0)));
        for client in 0..WRITES_PER_CONNECTION.len() {
            let (config, history, next_id) = (config.clone(), Arc::clone(&history), Arc::clone(&next_id));
            runtime.spawn(async move {
                loop {
                    if let Err(error) = write_on_one_connection(client, &config, &history, &next_id).await {
                        lock(&history).errors.push(format!("client {client}: {error:#}"));
                        tokio::time::sleep(WRITE_INTERVAL).await;
                    }
                }
            });
        }
        Ok(Self { history, _runtime: runtime })
    }

    pub fn history(&self) -> MutexGuard<'_, ClientHistory> {
        lock(&self.history)
    }

    /// Waits until every client has had several more writes acknowledged.
    pub fn wait_for_writes(&self, timeout: Duration) -> Result<()> {
        let counts = || self.history().acknowledged.each_ref().map(Vec::len);
        let before = counts();
        poll_until(timeout, "new writes by every client", || {
            let now = counts();
            let has_written = now.iter().zip(before).all(|(now, before)| *now >= before + 5);
            ensure!(
                has_written,
                "{before:?} writes before, {now:?} now; last error: {:?}",
                self.history().errors.last()
            );
            Ok(())
        })
    }
}

fn lock(history: &Mutex<ClientHistory>) -> MutexGuard<'_, ClientHistory> {
    history.lock().expect("the mutex is not poisoned")
}

async fn write_on_one_connection(
    client: usize,
    config: &Config,
    history: &Mutex<ClientHistory>,
    next_id: &AtomicI64,
) -> Result<()> {
    let (session, connection) = config.connect(NoTls).await?;
    // If the connection fails, the next statement returns an error.
    tokio::spawn(connection);
    for _ in 0..WRITES_PER_CONNECTION[client] {
        let (id, started) = (next_id.fetch_add(1, Ordering::Relaxed), Instant::now());
        // The transaction stays open between its statements, so that a move usually begins in the middle of one.
        session.batch_execute(&format!("BEGIN; INSERT INTO written VALUES ({id})")).await?;
        tokio::time::sleep(WRITE_INTERVAL).await;
        session.batch_execute("COMMIT").await?;
        let mut history = lock(history);
        history.acknowledged[client].push(id);
        history.slowest_write = history.slowest_write.max(started.elapsed());
    }
    Ok(())
}
