//! A client that continuously writes numbered rows to whichever instance is writable. It records acknowledgements, so
//! that lost writes can be found afterwards.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_sqlserver::{control::SqlServerSimulationController, interface::SqlValue};
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{SqlServerEndpoint, SqlServerSession};
use crate::machine::availability::outage;

/// The table that the writer inserts into; see [`prepare`].
pub const TABLE: &str = "ledger_entry";
/// The timeout for one write. After it expires, the writer drops its connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of each write, by row number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SqlServerWriteOutcomes {
    /// The server acknowledged the commit.
    pub acknowledged: BTreeSet<i64>,
    /// The write was sent but got no response. The row may exist.
    pub unknown: BTreeSet<i64>,
    /// When each acknowledgement came.
    pub ack_times: Vec<Instant>,
}

/// A running test client that continuously inserts rows into SQL Server. It stops shortly after it is dropped.
#[derive(Debug)]
pub struct SqlServerWriter {
    stop: CancellationToken,
    record: Arc<Mutex<SqlServerWriteOutcomes>>,
    task: JoinHandle<()>,
}

/// Creates the table that the test writer inserts into, on the primary.
pub async fn prepare(primary: &SqlServerEndpoint) -> Result<()> {
    let mut session = primary.connect().await?;
    session
        .run(&format!("CREATE TABLE dbo.{TABLE} (number bigint NOT NULL PRIMARY KEY, payload nvarchar(100) NOT NULL)"))
        .await
}

impl SqlServerWriter {
    /// Starts writing. The instances of `any_of` are tried in turn until one accepts a write.
    pub fn start(any_of: Vec<SqlServerEndpoint>, pause: Duration) -> Self {
        Self::start_after(any_of, pause, 0)
    }

    /// Like [`Self::start`], but the row numbers start after `last`. Use this to continue where an earlier client
    /// stopped.
    pub fn start_after(any_of: Vec<SqlServerEndpoint>, pause: Duration, last: i64) -> Self {
        let (stop, record) = (CancellationToken::new(), Arc::new(Mutex::new(SqlServerWriteOutcomes::default())));
        let task = tokio::spawn(write_loop(any_of, pause, last, stop.clone(), Arc::clone(&record)));
        Self { stop, record, task }
    }

    /// The outcomes of all writes so far.
    pub fn record(&self) -> SqlServerWriteOutcomes {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, SqlServerWriteOutcomes> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the longest gap between two acknowledgements. Only gaps that ended after `since` count.
    pub fn outage(&self, since: Instant) -> Duration {
        outage(&self.lock().ack_times, since)
    }

    /// Waits until the given number of further writes is acknowledged.
    pub async fn wait_for_writes(&self, more: usize, timeout: Duration) -> Result<()> {
        let (started, before) = (Instant::now(), self.lock().acknowledged.len());
        while self.lock().acknowledged.len() < before + more {
            ensure!(started.elapsed() < timeout, "fewer than {more} writes were acknowledged within {timeout:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Stops after the current write and returns the outcomes of all writes.
    pub async fn stop(mut self) -> SqlServerWriteOutcomes {
        self.stop.cancel();
        // Ignore the task's result. The outcomes recorded so far are valid however it ended.
        drop((&mut self.task).await);
        self.record()
    }
}

impl Drop for SqlServerWriter {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Returns the numbers of the test rows that are durable in an instance's transaction log. Reads the simulator's state
/// directly, without SQL.
pub fn hardened(control: &SqlServerSimulationController, instance: &str, database: &str) -> Result<BTreeSet<i64>> {
    let rows = control.rows(instance, database, TABLE)?;
    Ok(rows
        .iter()
        .filter_map(|row| match row.first()? {
            SqlValue::BigInt(number) => Some(*number),
            SqlValue::Int(number) => Some(i64::from(*number)),
            _ => None,
        })
        .collect())
}

async fn write_loop(
    any_of: Vec<SqlServerEndpoint>,
    pause: Duration,
    last: i64,
    stop: CancellationToken,
    record: Arc<Mutex<SqlServerWriteOutcomes>>,
) {
    let mut session: Option<SqlServerSession> = None;
    let mut number = last;
    while !stop.is_cancelled() {
        let mut open = match session.take() {
            Some(open) => open,
            None => match connect(&any_of).await {
                Some(open) => open,
                None => {
                    tokio::time::sleep(pause).await;
                    continue;
                }
            },
        };
        number += 1;
        let sql = format!("INSERT INTO dbo.{TABLE} (number, payload) VALUES ({number}, N'row {number}')");
        let written = timeout(WRITE_TIMEOUT, open.run(&sql)).await;
        // Only a successful response counts as acknowledged. An error leaves the outcome unknown, because it may have
        // occurred after the commit.
        let acknowledged = matches!(written, Ok(Ok(())));
        session = acknowledged.then_some(open);
        {
            let mut record = record.lock().unwrap_or_else(PoisonError::into_inner);
            if acknowledged {
                record.acknowledged.insert(number);
                record.ack_times.push(Instant::now());
            } else {
                record.unknown.insert(number);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

async fn connect(any_of: &[SqlServerEndpoint]) -> Option<SqlServerSession> {
    for endpoint in any_of {
        if let Ok(Ok(true)) = timeout(CONNECT_TIMEOUT, endpoint.is_writable()).await
            && let Ok(Ok(session)) = timeout(CONNECT_TIMEOUT, endpoint.connect()).await
        {
            return Some(session);
        }
    }
    None
}
