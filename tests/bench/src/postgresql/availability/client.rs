//! The writing clients. Unlike the lab's, they reconnect without TCP's backoff, which would round outages up to seconds.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_lab::postgresql::PostgresServer;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use crate::postgresql::until;

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const NEW_CLIENT_INTERVAL: Duration = Duration::from_millis(50);
const NEW_CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
const INSERT: &str = "INSERT INTO commits DEFAULT VALUES RETURNING key";

#[derive(Debug, Clone, Copy)]
pub enum ClientKind {
    /// One client per endpoint keeps its connection for as long as that works.
    Established,
    /// Each client connects and commits once. It starts even if earlier ones hang.
    New,
}

impl ClientKind {
    /// A shorter interval between two commits is no outage.
    fn gap_min(self) -> Duration {
        match self {
            Self::Established => Duration::from_millis(500),
            // PgBouncer can let one client through, and then block the next ones again.
            Self::New => NEW_CLIENT_INTERVAL * 4,
        }
    }
}

/// The time and the key of each acknowledged commit, oldest first.
type Commits = Vec<(Instant, String)>;

/// Writes to every endpoint until it is dropped.
pub struct CommitRecorder {
    commits: Arc<Mutex<Commits>>,
    kind: ClientKind,
    _writers: JoinSet<()>,
}

impl CommitRecorder {
    pub async fn start(primary: &PostgresServer, endpoints: Vec<PostgresServer>, kind: ClientKind) -> Result<Self> {
        // A sequence could repeat the key of a lost commit.
        let create = primary.run("CREATE TABLE IF NOT EXISTS commits (key text DEFAULT gen_random_uuid())");
        timeout(super::RECOVERY_TIMEOUT, create).await??;

        let commits = Arc::new(Mutex::new(Commits::new()));
        let mut writers = JoinSet::new();
        for endpoint in endpoints {
            match kind {
                ClientKind::Established => writers.spawn(write_forever(endpoint, commits.clone())),
                ClientKind::New => writers.spawn(start_clients_forever(endpoint, commits.clone())),
            };
        }

        let recorder = Self { commits, kind, _writers: writers };
        recorder.wait_for_commit(super::RECOVERY_TIMEOUT).await?;
        Ok(recorder)
    }

    pub async fn wait_for_commit(&self, limit: Duration) -> Result<()> {
        // The next acknowledgement may already be on its way.
        let count = lock(&self.commits).len() + 1;
        until(limit, "commit", async || Ok(lock(&self.commits).len() > count)).await
    }

    /// The intervals without commits, relative to `origin`. The last one may not have ended yet. The longest is always
    /// included, because a switchover can be shorter than any threshold.
    pub fn gaps_since(&self, origin: Instant) -> Vec<Range<Duration>> {
        let mut times: Vec<_> =
            lock(&self.commits).iter().map(|(at, _)| at.saturating_duration_since(origin)).collect();
        times.push(origin.elapsed());

        let gaps = times.windows(2).map(|pair| pair[0]..pair[1]);
        let longest = gaps.clone().map(|gap| gap.end - gap.start).max().unwrap_or_default();
        gaps.filter(|gap| gap.end - gap.start >= self.kind.gap_min().min(longest)).collect()
    }

    /// Counts the acknowledged commits that the primary lacks.
    pub async fn count_lost(&self, primary: &PostgresServer) -> Result<usize> {
        let acknowledged = lock(&self.commits).clone();
        let rows = primary.client().await?.query_typed("SELECT key FROM commits", &[]).await?;
        let present: BTreeSet<String> = rows.iter().map(|row| row.get(0)).collect();
        Ok(acknowledged.iter().filter(|(_, key)| !present.contains(key)).count())
    }
}

fn lock(commits: &Mutex<Commits>) -> MutexGuard<'_, Commits> {
    commits.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn start_clients_forever(endpoint: PostgresServer, commits: Arc<Mutex<Commits>>) {
    let mut clients = JoinSet::new();
    let mut ticks = interval(NEW_CLIENT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        clients.spawn(timeout(NEW_CLIENT_TIMEOUT, write_once(endpoint.clone(), commits.clone())));
        // A failure shows as a gap between commits.
        while clients.try_join_next().is_some() {}
    }
}

async fn write_once(endpoint: PostgresServer, commits: Arc<Mutex<Commits>>) -> Result<()> {
    let rows = endpoint.client().await?.query_typed(INSERT, &[]).await?;
    lock(&commits).push((Instant::now(), rows[0].get(0)));
    Ok(())
}

async fn write_forever(endpoint: PostgresServer, commits: Arc<Mutex<Commits>>) {
    loop {
        // A failure shows as a gap between commits.
        let _ = write_until_disconnected(&endpoint, &commits).await;
        sleep(WRITE_INTERVAL).await;
    }
}

async fn write_until_disconnected(endpoint: &PostgresServer, commits: &Mutex<Commits>) -> Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect((endpoint.address.as_str(), endpoint.port))).await??;
    let client = timeout(RESPONSE_TIMEOUT, endpoint.client()).await??;
    // Otherwise the refused writes would flood a standby's log.
    timeout(RESPONSE_TIMEOUT, client.batch_execute("SET log_min_messages = fatal")).await??;

    while !client.is_closed() {
        if let Ok(rows) = timeout(RESPONSE_TIMEOUT, client.query_typed(INSERT, &[])).await? {
            lock(commits).push((Instant::now(), rows[0].get(0)));
        }
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}
