//! Log file corruption tests: the node either refuses to open, or has every acknowledged entry.

use std::{fs, path::Path, time::Duration};

use baton_log::{RaftLog, RaftLogError, StorageOptions};

use crate::ledger::RecordingRaftApplication;
use crate::single_node::{initialize_alone, open_alone};

const TIMEOUT: Duration = Duration::from_secs(30);
const PAGE: usize = 4096;
const ENTRIES: u32 = 40;

async fn open(path: &Path) -> Result<RaftLog<RecordingRaftApplication>, RaftLogError> {
    open_alone(StorageOptions::file(path), RecordingRaftApplication::default()).await
}

/// Writes a log with entries of a few hundred bytes each, and closes it cleanly. Returns the acknowledged payloads.
async fn write_log(path: &Path) -> Vec<Vec<u8>> {
    let log = open(path).await.expect("a new node opens");
    initialize_alone(&log).await;
    let mut acknowledged = Vec::new();
    for number in 0..ENTRIES {
        let payload = format!("{number} {}", "x".repeat(300)).into_bytes();
        log.propose(payload.clone(), TIMEOUT).await.expect("committed");
        acknowledged.push(payload);
    }
    log.shutdown().await;
    acknowledged
}

/// Opens the log file and returns whether it was accepted. An accepted file must contain every acknowledged entry, and
/// a refused file must be reported as corrupt.
async fn has_all_or_is_refused(path: &Path, acknowledged: &[Vec<u8>], case: &str) -> bool {
    match open(path).await {
        Err(RaftLogError::Corrupt(_)) => false,
        Err(other) => panic!("{case}: not reported as corruption: {other}"),
        Ok(log) => {
            // A single node becomes leader immediately, and applies its whole log.
            let led =
                tokio::time::timeout(TIMEOUT, async { log.leadership().wait_for(|l| l.ready).await.map(drop) }).await;
            led.expect("the node becomes leader in time").expect("the node keeps running");
            let lines = log.with(|ledger| ledger.lines.clone());
            let lines: Vec<Vec<u8>> = lines.into_iter().map(|(_, line)| line).collect();
            assert!(lines == acknowledged, "{case}: {} of {} entries, or others", lines.len(), acknowledged.len());
            log.shutdown().await;
            true
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bit_flip_in_log_file_is_detected_or_loses_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let (good, bad) = (directory.path().join("good.redb"), directory.path().join("log.redb"));
    let acknowledged = write_log(&good).await;
    let bytes = fs::read(&good).expect("a file");
    let used: Vec<usize> =
        (0..bytes.len() / PAGE).filter(|page| bytes[page * PAGE..][..PAGE].iter().any(|byte| *byte != 0)).collect();
    let (mut refused, mut harmless) = (0, 0);
    for page in used {
        let at = (0..PAGE).rev().map(|at| page * PAGE + at).find(|at| bytes[*at] != 0).expect("a used page");
        for at in [page * PAGE, page * PAGE + PAGE / 2, at] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            fs::write(&bad, flipped).expect("written");
            let case = format!("byte {at} of page {page}");
            if has_all_or_is_refused(&bad, &acknowledged, &case).await {
                harmless += 1;
                continue;
            }
            refused += 1;
            // The next start must refuse the file too.
            assert!(
                !has_all_or_is_refused(&bad, &acknowledged, &format!("{case}, again")).await,
                "{case}: accepted on the second attempt"
            );
        }
    }
    eprintln!("{refused} refused, {harmless} harmless");
    assert!(refused > 0 && harmless > 0, "{refused} refused, {harmless} harmless");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_log_file_is_refused_unless_all_entries_survive() {
    let directory = tempfile::tempdir().expect("a directory");
    let (good, bad) = (directory.path().join("good.redb"), directory.path().join("log.redb"));
    let acknowledged = write_log(&good).await;
    let bytes = fs::read(&good).expect("a file");
    for part in 1..16 {
        let length = bytes.len() * part / 16;
        fs::write(&bad, &bytes[..length]).expect("written");
        has_all_or_is_refused(&bad, &acknowledged, &format!("{length} of {} bytes", bytes.len())).await;
    }
}
