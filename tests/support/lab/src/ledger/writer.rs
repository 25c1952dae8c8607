//! A test client that writes continuously to the current primary and records each commit in the commit ledger.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{task::JoinHandle, time::timeout};
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::{CommitLedger, CommitLedgerEntry, CommitLedgerError, CommitOutcome, TestWriteTargetTable};
use crate::horizon::PostgresEndpoint;

/// The timeout for one write. After it expires, the client drops its connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A function that returns the current primary. The client calls it before every write, and waits if it returns `None`.
pub type PrimaryEndpointResolver = Arc<dyn Fn() -> Option<PostgresEndpoint> + Send + Sync>;

/// A resolver that always returns `endpoint`.
pub fn fixed(endpoint: PostgresEndpoint) -> PrimaryEndpointResolver {
    Arc::new(move || Some(endpoint.clone()))
}

/// A resolver that reads the primary's address (`127.0.11.1:5432`) from a file, and takes the other parameters from
/// `endpoint`. A missing or empty file means no primary.
pub fn in_file(path: &Path, endpoint: PostgresEndpoint) -> PrimaryEndpointResolver {
    let path: PathBuf = path.to_owned();
    Arc::new(move || {
        let address: SocketAddr = std::fs::read_to_string(&path).ok()?.trim().parse().ok()?;
        Some(PostgresEndpoint { address, ..endpoint.clone() })
    })
}

/// The configuration of a test client that writes rows and records its commits in the commit ledger.
#[derive(Clone)]
pub struct LedgerWriterConfig {
    /// The name of the replicated database in the ledger, such as `sp/fdb`.
    pub place: String,
    /// The writer's name, which must be unique.
    pub writer: String,
    pub primary: PrimaryEndpointResolver,
    /// The pause between two writes.
    pub pause: Duration,
}

/// A snapshot of a writer's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteCountsSnapshot {
    /// Commits that a server acknowledged.
    pub acknowledged: u64,
    /// Commits that got no response.
    pub unknown: u64,
    /// Writes that definitely failed: they were rejected, or there was no connection.
    pub failed: u64,
}

#[derive(Debug, Default)]
struct AtomicWriteCounters {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    failed: AtomicU64,
}

/// A running test client that writes rows and records its commits in the commit ledger. Dropping it stops the client.
#[derive(Debug)]
pub struct LedgerWriter {
    stop: CancellationToken,
    counters: Arc<AtomicWriteCounters>,
    task: JoinHandle<Result<(), CommitLedgerError>>,
}

impl LedgerWriter {
    /// Spawns the background task that writes rows until the writer is stopped.
    pub fn start(ledger: &CommitLedger, target: LedgerWriterConfig) -> Self {
        let (stop, counters) = (CancellationToken::new(), Arc::new(AtomicWriteCounters::default()));
        let task = tokio::spawn(write_loop(ledger.clone(), target, stop.clone(), counters.clone()));
        Self { stop, counters, task }
    }

    /// Returns the current counts.
    pub fn counts(&self) -> WriteCountsSnapshot {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let AtomicWriteCounters { acknowledged, unknown, failed } = &*self.counters;
        WriteCountsSnapshot { acknowledged: read(acknowledged), unknown: read(unknown), failed: read(failed) }
    }

    /// Stops after the current write, and returns the final counts.
    pub async fn stop(mut self) -> Result<WriteCountsSnapshot, CommitLedgerError> {
        self.stop.cancel();
        let result = (&mut self.task).await;
        result.expect("the writer task is never aborted and does not panic")?;
        Ok(self.counts())
    }
}

impl Drop for LedgerWriter {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn write_loop(
    ledger: CommitLedger,
    target: LedgerWriterConfig,
    stop: CancellationToken,
    counters: Arc<AtomicWriteCounters>,
) -> Result<(), CommitLedgerError> {
    let mut connected: Option<(PostgresEndpoint, Client)> = None;
    let mut number: i64 = 0;
    while !stop.is_cancelled() {
        let Some(primary) = (target.primary)() else {
            connected = None;
            pause(&stop, target.pause).await;
            continue;
        };
        if connected.as_ref().is_none_or(|(to, client)| *to != primary || client.is_closed()) {
            connected = primary.connect_within(CONNECT_TIMEOUT).await.ok().map(|client| (primary, client));
        }
        let Some((endpoint, client)) = &mut connected else {
            counters.failed.fetch_add(1, Ordering::Relaxed);
            pause(&stop, target.pause).await;
            continue;
        };
        // Every attempt gets its own number, so that each row identifies one attempt.
        number += 1;
        let table =
            if number % 2 == 0 { TestWriteTargetTable::LedgerSession } else { TestWriteTargetTable::LedgerEntry };
        let payload = format!("{} {number} {:08x}", target.writer, rand::random::<u32>());
        let mut id = None;
        let written = write(client, table, &target.writer, number, &payload, &mut id).await;
        let (counter, outcome) = match written {
            LedgerWriteOutcome::Acknowledged => (&counters.acknowledged, Some(CommitOutcome::Acknowledged)),
            LedgerWriteOutcome::Unknown => (&counters.unknown, Some(CommitOutcome::Unknown)),
            LedgerWriteOutcome::Failed => (&counters.failed, None),
        };
        if let Some(outcome) = outcome {
            let (place, writer) = (target.place.clone(), target.writer.clone());
            let (server, at_ms) = (endpoint.address, jiff::Timestamp::now().as_millisecond());
            ledger.add(&CommitLedgerEntry { place, writer, number, table, id, payload, server, at_ms, outcome })?;
        }
        // Increment the counter only after appending to the ledger, so that a test that waits for the count also finds
        // the ledger entry.
        counter.fetch_add(1, Ordering::Relaxed);
        if written != LedgerWriteOutcome::Acknowledged {
            connected = None;
        }
        pause(&stop, target.pause).await;
    }
    Ok(())
}

async fn pause(stop: &CancellationToken, pause: Duration) {
    drop(timeout(pause, stop.cancelled()).await);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LedgerWriteOutcome {
    Acknowledged,
    Unknown,
    Failed,
}

/// Writes in a transaction with an explicit COMMIT, so that any failure before the COMMIT is a definite failure.
async fn write(
    client: &mut Client,
    table: TestWriteTargetTable,
    writer: &str,
    number: i64,
    payload: &str,
    id: &mut Option<i64>,
) -> LedgerWriteOutcome {
    let inserted = timeout(WRITE_TIMEOUT, async {
        let transaction = client.transaction().await?;
        match table {
            TestWriteTargetTable::LedgerEntry => {
                let sql = "insert into ledger_entry(writer, number, payload) values ($1, $2, $3)";
                transaction.execute(sql, &[&writer, &number, &payload]).await?;
            }
            TestWriteTargetTable::LedgerSession => {
                let sql = "insert into ledger_session(writer, number, payload) values ($1, $2, $3) returning id";
                *id = Some(transaction.query_one(sql, &[&writer, &number, &payload]).await?.get(0));
            }
        }
        Ok::<_, tokio_postgres::Error>(transaction)
    });
    let Ok(Ok(transaction)) = inserted.await else { return LedgerWriteOutcome::Failed };
    match timeout(WRITE_TIMEOUT, transaction.commit()).await {
        Ok(Ok(())) => LedgerWriteOutcome::Acknowledged,
        // The server rejected the commit, so nothing was committed. During a shutdown (SQLSTATE 57P) the outcome is
        // unknown instead.
        Ok(Err(error)) if error.code().is_some_and(|code| !code.code().starts_with("57P")) => {
            LedgerWriteOutcome::Failed
        }
        Ok(Err(_)) | Err(_) => LedgerWriteOutcome::Unknown,
    }
}
