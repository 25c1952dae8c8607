//! Reads entries from the in-memory tail, and older ones from disk. The result never has gaps.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use openraft::entry::RaftEntry;
use openraft::{AsyncRuntime, LogIdOptionExt, RaftLogReader};
use redb::{ReadableDatabase, ReadableTable as _};

use super::tail::approximate_size;
use super::{ENTRIES, LogStore};
use crate::encoding::decode;
use crate::raft::{RaftLogEntry, RaftTypes, Vote};

/// Maximum bytes of entries in one append to a follower, unless a single entry is larger.
const APPEND_BYTES: usize = 1024 * 1024;

impl<R: AsyncRuntime> RaftLogReader<RaftTypes<R>> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftLogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(i) => i + 1,
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftLogEntry>> {
        self.read(start..end, APPEND_BYTES)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cache().vote)
    }
}

impl LogStore {
    /// Reads entries from the start of `range` until about `bytes_max` bytes are collected. Returns at least one entry
    /// if the range contains any.
    pub(super) fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<RaftLogEntry>> {
        let (on_disk, in_memory) = {
            let memory = self.cache();
            let start = range.start.max(memory.purged.next_index());
            let end = range.end.min(memory.last.next_index());
            if start >= end {
                return Ok(Vec::new());
            }
            // Compute the on-disk range and copy the cached entries under one lock. Any entry missing from the cache at
            // that moment is already on disk.
            (start..end.min(memory.tail.start()), take_up_to_bytes(memory.tail.read(start..end), bytes_max))
        };
        if on_disk.is_empty() {
            return Ok(in_memory);
        }
        let mut entries = self.read_disk(on_disk.clone(), bytes_max)?;
        // If the disk returned no entries, the log starts within the cached entries. Treat the on-disk range as fully
        // read.
        let reached = entries.last().map_or(on_disk.end, |last| last.index() + 1);
        if reached == on_disk.end {
            // Append the cached entries only if they directly follow those read from disk. Exceeding `bytes_max` is
            // harmless, but a gap is not.
            entries.extend(in_memory);
        } else if bytes_max == usize::MAX {
            // The entries were purged during the read. This should not happen, because openraft does not purge entries
            // that it is about to read.
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("log entries {on_disk:?} were purged during the read"),
            ));
        }
        Ok(entries)
    }

    fn read_disk(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<RaftLogEntry>> {
        self.shared.with_database(|database| {
            let transaction = database.begin_read()?;
            let table = transaction.open_table(ENTRIES)?;
            let mut entries = Vec::new();
            let mut bytes = 0;
            for row in table.range(range)? {
                let entry: RaftLogEntry = decode(row?.1.value()).map_err(redb::Error::Io)?;
                bytes += approximate_size(&entry);
                if bytes > bytes_max && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
            }
            Ok(entries)
        })
    }
}

/// Copies entries until their total size would exceed `bytes_max`. The first entry is always copied.
fn take_up_to_bytes<'a>(entries: impl Iterator<Item = &'a RaftLogEntry>, bytes_max: usize) -> Vec<RaftLogEntry> {
    let mut bytes = 0;
    let mut filled = Vec::new();
    for entry in entries {
        bytes += approximate_size(entry);
        if bytes > bytes_max && !filled.is_empty() {
            break;
        }
        filled.push(entry.clone());
    }
    filled
}
