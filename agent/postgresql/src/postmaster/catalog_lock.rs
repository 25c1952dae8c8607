//! Remembers that a lock on a system catalog keeps a server from being queried.
//!
//! `VACUUM FULL` and `REINDEX` keep such a lock while their commit waits for a lost standby. A standby keeps a replayed
//! one until it replays the commit, or is promoted. Such a server is therefore handled through its files and processes.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use baton_agent_host::system::processes::ProcessInfo;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{LocalPgServer, LocalPgServerStatus, Lsn};

/// A lock counts as released if no sample has met it for this long.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// By data directory: when a sample first and last met the lock.
static LOCKS: Mutex<BTreeMap<PathBuf, (Instant, Instant)>> = Mutex::new(BTreeMap::new());

impl LocalPgServer {
    pub fn note_catalog_lock(&self) {
        let now = Instant::now();
        let since = self.catalog_locked_since().unwrap_or(now);
        LOCKS.lock().insert(self.data.clone(), (since, now));
    }

    pub fn forget_catalog_lock(&self) {
        LOCKS.lock().remove(&self.data);
    }

    pub fn catalog_locked_since(&self) -> Option<Instant> {
        let (since, last) = *LOCKS.lock().get(&self.data)?;
        (last.elapsed() < REMEMBERED_FOR).then_some(since)
    }
}

/// These read the activity at the end of a backend's title, which needs `update_process_title`.
impl LocalPgServerStatus {
    /// The backends whose commit waits for a synchronous standby, each with the LSN that it waits for.
    pub fn waiting_commits(&self) -> Vec<(i32, Lsn)> {
        let parse = |process: &ProcessInfo| {
            let lsn = process.command_line().trim_end().rsplit_once(" waiting for ")?.1.parse().ok()?;
            Some((process.pid, lsn))
        };
        self.processes.iter().filter_map(parse).collect()
    }

    /// How far each streaming WAL sender has sent the WAL, by PID.
    pub fn sender_positions(&self) -> BTreeMap<i32, Lsn> {
        let parse = |process: &ProcessInfo| {
            let sent: Lsn = process.command_line().trim_end().rsplit_once(" streaming ")?.1.parse().ok()?;
            Some((process.pid, sent))
        };
        self.processes.iter().filter_map(parse).collect()
    }

    /// The backends whose login waits for a lock.
    pub fn waiting_logins(&self) -> impl Iterator<Item = &ProcessInfo> {
        self.processes.iter().filter(|process| {
            let title = process.command_line();
            [" startup waiting", " authentication waiting"].iter().any(|end| title.trim_end().ends_with(end))
        })
    }
}
