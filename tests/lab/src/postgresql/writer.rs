//! Clients that write all the time to any server that accepts writes, and record what was acknowledged, when, and by
//! which server.
//!
//! The outage of a move is measured here: it lasts from the last acknowledgement of one server to the first one of
//! another. All acknowledged writes must still exist afterwards.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tokio::task::JoinHandle;
use tokio_postgres::types::ToSql;

use super::Server;

/// The pause between two attempts at one server.
const EVERY: Duration = Duration::from_millis(5);
/// A commit that takes longer is given up, and counts as not acknowledged.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub struct Acknowledged {
    /// When the client sent the write.
    pub begun: Instant,
    pub at: Instant,
    /// The server's index in the list.
    pub server: usize,
    pub number: i64,
}

/// When this is dropped, its clients stop.
pub struct Writer {
    servers: Vec<Server>,
    known: Arc<Mutex<Vec<Acknowledged>>>,
    clients: Vec<JoinHandle<()>>,
}

/// How the clients saw a move.
#[derive(Debug, Clone, Copy)]
pub struct Outage {
    pub lasted: Duration,
    /// How many writes the old server acknowledged after the new one had begun. Then two servers accepted writes.
    pub overlapping: usize,
}

impl Writer {
    /// Creates the table `writes` on `servers[primary]`, and starts the clients.
    pub async fn start(servers: &[Server], primary: usize) -> Result<Self> {
        servers[primary].run("CREATE TABLE IF NOT EXISTS writes (number bigint PRIMARY KEY, server int)").await?;
        let client = servers[primary].client().await?;
        let last: i64 = client.query_one("SELECT coalesce(max(number), 0) FROM writes", &[]).await?.get(0);
        let (known, next) = (Arc::default(), Arc::new(AtomicI64::new(last + 1)));
        let clients = servers.iter().cloned().enumerate();
        let clients =
            clients.map(|(place, server)| tokio::spawn(write(place, server, next.clone(), Arc::clone(&known))));
        Ok(Self { servers: servers.to_vec(), clients: clients.collect(), known })
    }

    fn known(&self) -> Vec<Acknowledged> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn acknowledged(&self) -> usize {
        self.known().len()
    }

    /// Waits until this server acknowledges a write after `since`.
    pub async fn served_by(&self, server: usize, since: Instant, within: Duration) -> Result<()> {
        let end = Instant::now() + within;
        while !self.known().iter().any(|one| one.server == server && one.at > since) {
            let last = self.known().last().map_or("nobody".to_owned(), |one| self.servers[one.server].name.clone());
            ensure!(
                Instant::now() < end,
                "{} acknowledged nothing within {within:?}; the last to do so was {last}; {}",
                self.servers[server].name,
                self.servers[server].last_words()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// The time from the last acknowledgement of `old` to the first one of `new` after `since`.
    pub fn outage(&self, old: usize, new: usize, since: Instant) -> Result<Outage> {
        let known = self.known();
        let first = known.iter().find(|one| one.server == new && one.at > since).map(|one| one.at);
        let first = first.ok_or_else(|| anyhow::anyhow!("{} has acknowledged nothing", self.servers[new].name))?;
        let of_old = || known.iter().filter(|one| one.server == old);
        let last = of_old().map(|one| one.at).filter(|at| *at <= first).max();
        let last = last.ok_or_else(|| anyhow::anyhow!("{} had acknowledged nothing before", self.servers[old].name))?;
        let overlapping = of_old().filter(|one| one.at > first).count();
        Ok(Outage { lasted: first - last, overlapping })
    }

    /// The time in which no server accepted writes because of an accident that was over at `since`: from the last
    /// acknowledgement before it to the first write that was begun and acknowledged afterwards. That may be by the same
    /// server, started again. `None` if there is no such write yet.
    pub fn interruption(&self, since: Instant) -> Option<Outage> {
        let known = self.known();
        let first = known.iter().filter(|one| one.begun > since).min_by_key(|one| one.at)?;
        let last = known.iter().map(|one| one.at).filter(|at| *at < first.at).max()?;
        let overlapping = known.iter().filter(|one| one.server != first.server && one.begun > first.at).count();
        Some(Outage { lasted: first.at - last, overlapping })
    }

    /// The writes that this server has acknowledged.
    pub fn taken_by(&self, server: usize) -> BTreeSet<i64> {
        self.known().iter().filter(|one| one.server == server).map(|one| one.number).collect()
    }

    /// When the first of these writes was acknowledged.
    pub fn first_of(&self, numbers: &BTreeSet<i64>) -> Option<Instant> {
        self.known().iter().filter(|one| numbers.contains(&one.number)).map(|one| one.at).min()
    }

    /// Writes that were acknowledged and are missing.
    pub async fn lost(&self, primary: usize) -> Result<Vec<i64>> {
        let rows = self.servers[primary].client().await?.query("SELECT number FROM writes", &[]).await?;
        let there: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
        // The record is read after the table, so its newest writes may not have been in the table yet.
        let newest = there.last().copied().unwrap_or_default();
        let known = self.known();
        Ok(known.iter().map(|one| one.number).filter(|number| *number <= newest && !there.contains(number)).collect())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.clients.iter().for_each(JoinHandle::abort);
    }
}

/// Writes for ever. A server that is down, or accepts no writes, is tried again.
async fn write(place: usize, server: Server, next: Arc<AtomicI64>, known: Arc<Mutex<Vec<Acknowledged>>>) {
    loop {
        tokio::time::sleep(EVERY).await;
        let Ok(Ok(client)) = tokio::time::timeout(PATIENCE, server.client()).await else { continue };
        let preparing = client.prepare("INSERT INTO writes VALUES ($1, $2)");
        let Ok(Ok(insert)) = tokio::time::timeout(PATIENCE, preparing).await else { continue };
        while !client.is_closed() {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let of = place as i32;
            let values: [&(dyn ToSql + Sync); 2] = [&number, &of];
            let begun = Instant::now();
            let writing = client.execute(&insert, &values);
            match tokio::time::timeout(PATIENCE, writing).await {
                Ok(Ok(_)) => {
                    let acknowledged = Acknowledged { begun, at: Instant::now(), server: place, number };
                    known.lock().unwrap_or_else(PoisonError::into_inner).push(acknowledged);
                }
                // The server is still a standby.
                Ok(Err(_)) => {}
                Err(_) => break,
            }
            tokio::time::sleep(EVERY).await;
        }
    }
}
