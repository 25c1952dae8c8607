//! Lets concurrent searches share one scan of the process table.
//!
//! A search uses only a scan that began after it, because an older scan could miss a process that has just started.
//! Runtimes share no scans, so that fencing never waits for the executor's thread.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use parking_lot::Mutex;
use tokio::runtime;

use super::{ProcessInfo, protected_pids, read_all, scan_processes, table};
use crate::system::blocking::{BlockingCallError, BlockingCallHandle};

/// The start time and result of a scan. It is locked during the next scan, and freed when no search waits.
type LatestScan = tokio::sync::Mutex<Option<(Instant, Arc<[ProcessInfo]>)>>;

fn latest_scan() -> Arc<LatestScan> {
    static SCANS: Mutex<Vec<(runtime::Id, Weak<LatestScan>)>> = Mutex::new(Vec::new());
    let (runtime, mut scans) = (runtime::Handle::current().id(), SCANS.lock());
    scans.retain(|(_, scan)| scan.strong_count() > 0);
    scans.iter().filter(|(owner, _)| *owner == runtime).find_map(|(_, scan)| scan.upgrade()).unwrap_or_else(|| {
        let scan = Arc::default();
        scans.push((runtime, Arc::downgrade(&scan)));
        scan
    })
}

/// Reads all processes except the agent, its ancestors and pid 1.
pub(super) async fn read_process_table() -> Result<Arc<[ProcessInfo]>, BlockingCallError> {
    let (requested, latest) = (Instant::now(), latest_scan());
    let mut latest = latest.lock().await;
    if let Some((_, processes)) = latest.as_ref().filter(|(started, _)| *started > requested) {
        return Ok(processes.clone());
    }
    let started = Instant::now();
    let scan = |call: &BlockingCallHandle| {
        let protected = protected_pids();
        read_all(table::pids()?.into_iter().filter(|pid| !protected.contains(pid)), &|path| call.enter(path))
    };
    Ok(latest.insert((started, scan_processes(scan).await?.into())).1.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_searches_share_a_scan_that_begins_after_them() {
        let latest = latest_scan();
        let earlier = read_process_table().await.expect("a scan");
        let running_scan = latest.lock().await;
        let (first, second, ()) =
            tokio::join!(biased; read_process_table(), read_process_table(), async { drop(running_scan) });
        let (first, second) = (first.expect("a scan"), second.expect("a scan"));
        assert!(Arc::ptr_eq(&first, &second) && !Arc::ptr_eq(&first, &earlier));
    }
}
