//! Detects a primary whose commits hang although it responds, as on a frozen disk.
//!
//! A regular commit would make an idle server archive a WAL segment at every `archive_timeout`, and would miss a frozen
//! data disk. So the monitor writes to both disks itself, and commits only when WAL is waiting to be flushed. Only a
//! write that never returns counts, and a server that fails every login: another error, a refused login or a lock cannot
//! cause a failover.

use std::{convert::Infallible, io, path::Path, time::Duration};

use baton_agent_host::{runner::ActionRunner, system::files::touch_directory};
use baton_model::{action::pg::PgServer, outcome::Fault};
use baton_platform::atomic_file::fsync_path;
use tokio::{sync::watch, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{heartbeat::commit_heartbeat, server::open_session, stop::find_even_if_damaged};
use crate::{postgres::PgSession, postmaster::LocalPgServer};

const POLL_INTERVAL: Duration = Duration::from_millis(2500);
/// A write counts as hung after this many polls. Counting polls, not time, ignores a pause of the whole host.
const HUNG_AFTER_POLLS: u32 = 10;
/// Logins count as failing after this many polls in a row.
const LOGINS_FAIL_AFTER_POLLS: u32 = 3;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The commit must not time out by itself, because only its return shows that the server works again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(86_400);
/// After a segment switch, the insert position is ahead of the flush position by this page header.
const SEGMENT_HEADER_BYTES: i64 = 40;
const POSITION_QUERY: &str = "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8,
    (pg_current_wal_insert_lsn() - '0/0')::int8";

/// Monitors a primary until it is dropped.
pub struct CommitMonitor {
    stall: watch::Receiver<Option<String>>,
    _task: AbortOnDropHandle<Infallible>,
}

impl CommitMonitor {
    pub fn start(server: PgServer, runner: ActionRunner) -> Self {
        let (sender, stall) = watch::channel(None);
        let task = tokio::spawn(CommitMonitorTask { server, runner, stall: sender }.run());
        Self { stall, _task: AbortOnDropHandle::new(task) }
    }

    /// Says why commits hang, if they do.
    pub fn stall(&self) -> Option<String> {
        self.stall.borrow().clone()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WalPosition {
    flushed: i64,
    inserted: i64,
}

/// How long a write may take on a server that works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    /// It only reaches the cache, so it returns at once on a slow disk too.
    Cached,
    /// It waits for the disk, and may take any time while the server still flushes WAL.
    Durable,
}

struct CommitMonitorTask {
    server: PgServer,
    runner: ActionRunner,
    stall: watch::Sender<Option<String>>,
}

impl CommitMonitorTask {
    async fn run(self) -> Infallible {
        let mut previous = None;
        loop {
            sleep(POLL_INTERVAL).await;
            previous = self.check(previous).await.unwrap_or_else(|fault| {
                tracing::debug!(%fault, "cannot check whether commits succeed");
                None
            });
        }
    }

    /// Performs one round of writes, and returns the WAL position for the next.
    async fn check(&self, previous: Option<WalPosition>) -> Result<Option<WalPosition>, Fault> {
        self.runner.policy.load().check_postgres(self.server.name())?;
        let data = LocalPgServer::find_directory(&self.server, QUERY_TIMEOUT).await?.data;
        let disks = [("data", data.clone()), ("WAL", data.join("pg_wal"))];
        for (disk, path) in &disks {
            let subject = format!("a write to the {disk} disk");
            self.wait_for(WriteKind::Cached, &subject, write_to(path, touch_directory)).await;
        }
        let position = self.read_position().await;
        if position.is_none() {
            self.wait_for_logins().await;
        }
        if has_advanced(previous, position) {
            return Ok(position);
        }
        for (disk, path) in &disks {
            let sync = write_to(path, fsync_path);
            self.wait_for(WriteKind::Durable, &format!("an fsync on the {disk} disk"), sync).await;
        }
        if previous.is_some_and(|earlier| earlier.inserted - earlier.flushed > SEGMENT_HEADER_BYTES) {
            let session = self.connect(COMMIT_TIMEOUT).await?;
            self.wait_for(WriteKind::Durable, "a commit to the WAL disk", commit_heartbeat(&session)).await?;
        }
        Ok(position)
    }

    /// Waits for a write, and reports a stall while it hangs.
    async fn wait_for<T>(&self, kind: WriteKind, subject: &str, write: impl Future<Output = T>) -> T {
        let count_polls = async {
            let (mut polls, mut previous) = (0, None);
            loop {
                let (position, ()) = tokio::join!(self.read_position_during(kind), sleep(POLL_INTERVAL));
                polls = if has_advanced(previous, position) { 0 } else { polls + 1 };
                previous = position.or(previous);
                let limit = POLL_INTERVAL * HUNG_AFTER_POLLS;
                let stall = || format!("commits hang: {subject} has not returned for {limit:?}");
                self.stall.send_replace((polls >= HUNG_AFTER_POLLS).then(stall));
            }
        };
        let result = tokio::select! {
            result = write => result,
            never = count_polls => never,
        };
        self.stall.send_replace(None);
        result
    }

    /// Reports a stall while the server fails every login. `pg_isready` takes that for a response.
    async fn wait_for_logins(&self) {
        let mut polls = 0;
        while let Err(fault) = self.connect(QUERY_TIMEOUT).await
            && fault.code == btn::PG_LOGINS_FAIL
        {
            polls += 1;
            self.stall.send_replace((polls >= LOGINS_FAIL_AFTER_POLLS).then_some(fault.message));
            sleep(POLL_INTERVAL).await;
        }
        self.stall.send_replace(None);
    }

    /// Most writes return within the pause, and then need no session.
    async fn read_position_during(&self, kind: WriteKind) -> Option<WalPosition> {
        sleep(POLL_INTERVAL - QUERY_TIMEOUT).await;
        match kind {
            WriteKind::Cached => None,
            WriteKind::Durable => self.read_position().await,
        }
    }

    async fn read_position(&self) -> Option<WalPosition> {
        let read = async {
            let row = self.connect(QUERY_TIMEOUT).await?.row(POSITION_QUERY, &[]).await?;
            Ok::<_, Fault>(WalPosition { flushed: row.get(0), inserted: row.get(1) })
        };
        let position = tokio::time::timeout(QUERY_TIMEOUT, read).await.ok()?;
        position.inspect_err(|fault| tracing::debug!(%fault, "cannot read the WAL position")).ok()
    }

    async fn connect(&self, timeout: Duration) -> Result<PgSession, Fault> {
        let context = self.runner.context(timeout);
        let (server, status) = find_even_if_damaged(&self.server, &context).await?;
        open_session(&server, &status, &context).await
    }
}

fn has_advanced(previous: Option<WalPosition>, current: Option<WalPosition>) -> bool {
    previous.zip(current).is_some_and(|(previous, current)| previous.flushed != current.flushed)
}

/// Returns when the write does, however long that takes.
async fn write_to(path: &Path, write: fn(&Path) -> io::Result<()>) {
    let target = path.to_owned();
    let written = tokio::task::spawn_blocking(move || write(&target)).await;
    if let Err(error) = written.map_err(io::Error::other).flatten() {
        tracing::debug!(%error, path = %path.display(), "cannot write to the server's disk");
    }
}
