//! In-memory cache of the latest log entries.
//!
//! Entries that are not durable yet exist only here, so they are never evicted. Durable ones are evicted oldest first
//! when the cache exceeds its size limit. The cache has no gaps, and always reaches the end of the log.

use std::collections::VecDeque;
use std::ops::Range;

use openraft::entry::RaftEntry;

use crate::raft::{EntryPayload, RaftLogEntry};

pub(super) struct RecentLogEntryCache {
    /// Index of the first cached entry, or the end of the log if the cache is empty.
    start: u64,
    entries: VecDeque<RaftLogEntry>,
    bytes: usize,
    bytes_max: usize,
}

impl RecentLogEntryCache {
    /// Creates an empty cache for a log whose entries are all on disk and end before index `end`.
    pub(super) fn new(end: u64, bytes_max: usize) -> Self {
        Self { start: end, entries: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn start(&self) -> u64 {
        self.start
    }

    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    pub(super) fn push(&mut self, entries: &[RaftLogEntry]) {
        let Some(first) = entries.first() else { return };
        if self.entries.is_empty() {
            // The first entry of a log, or the first one after a snapshot, may have any index.
            self.start = first.index();
        }
        assert_eq!(first.index(), self.end(), "openraft appends without gaps");
        for entry in entries {
            self.bytes += approximate_size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// The cached entries of `range`, in order.
    pub(super) fn read(&self, range: Range<u64>) -> impl Iterator<Item = &RaftLogEntry> {
        let from = range.start.saturating_sub(self.start).min(self.entries.len() as u64) as usize;
        let to = range.end.saturating_sub(self.start).min(self.entries.len() as u64) as usize;
        self.entries.range(from..to.max(from))
    }

    /// Removes entries from `end` onwards.
    pub(super) fn truncate(&mut self, end: u64) {
        while self.end() > end {
            match self.entries.pop_back() {
                Some(entry) => self.bytes -= approximate_size(&entry),
                None => {
                    self.start = end;
                    break;
                }
            }
        }
    }

    /// Removes entries up to and including `index`.
    pub(super) fn purge(&mut self, index: u64) {
        while self.start <= index {
            match self.entries.pop_front() {
                Some(entry) => {
                    self.bytes -= approximate_size(&entry);
                    self.start += 1;
                }
                None => self.start = index + 1,
            }
        }
    }

    /// Evicts the oldest entries while the cache exceeds its size limit. Only entries below `durable_end` are evicted,
    /// because only those are on disk.
    pub(super) fn evict(&mut self, durable_end: u64) {
        while self.bytes > self.bytes_max && self.start < durable_end {
            let Some(entry) = self.entries.pop_front() else { break };
            self.bytes -= approximate_size(&entry);
            self.start += 1;
        }
    }
}

/// Approximate memory size of an entry.
pub(super) fn approximate_size(entry: &RaftLogEntry) -> usize {
    const OVERHEAD: usize = 128;
    match &entry.payload {
        EntryPayload::Normal(payload) => OVERHEAD + payload.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => OVERHEAD,
    }
}
