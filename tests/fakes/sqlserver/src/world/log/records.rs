//! Stores the transaction log records of one recovery fork, ordered by end LSN.
//!
//! The simulation state is read and written many times a second, and in a long simulation it consists mostly of log
//! records. To keep this fast, all but the newest records are stored in immutable chunks. A chunk is encoded once, by
//! the process that creates it. Other processes copy its bytes, and decode them only when they first need a record.

use super::TransactionLogRecord;
use crate::world::lsn::Lsn;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// Number of records per chunk.
const CHUNK_RECORDS: usize = 64;
/// The number of recent chunks that are never compacted. Compaction removes records that change no table, but a recent
/// one may be needed to find the last commit.
const UNCOMPACTED_CHUNKS: usize = 8;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LogRecordsOfRecoveryFork {
    runs: Vec<Arc<LogRecordChunk>>,
    newest: Vec<TransactionLogRecord>,
}

struct LogRecordChunk {
    /// The postcard-encoded records.
    bytes: Vec<u8>,
    records: OnceLock<Vec<TransactionLogRecord>>,
}

impl LogRecordChunk {
    fn of(records: Vec<TransactionLogRecord>) -> LogRecordChunk {
        let bytes = postcard::to_vec(&records).expect("encoding records into memory cannot fail");
        LogRecordChunk { bytes, records: OnceLock::from(records) }
    }

    fn records(&self) -> &[TransactionLogRecord] {
        self.records
            .get_or_init(|| postcard::from_bytes(&self.bytes).expect("a chunk contains validly encoded records"))
    }
}

impl Serialize for LogRecordChunk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for LogRecordChunk {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LogRecordChunk, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?.to_vec();
        Ok(LogRecordChunk { bytes, records: OnceLock::new() })
    }
}

/// Returns the last record that satisfies `predicate`, using binary search. All matching records must precede all other
/// records.
fn last_of(
    records: &[TransactionLogRecord],
    predicate: impl Fn(&TransactionLogRecord) -> bool,
) -> Option<&TransactionLogRecord> {
    records.partition_point(predicate).checked_sub(1).map(|last| &records[last])
}

impl LogRecordsOfRecoveryFork {
    pub fn iter(&self) -> impl Iterator<Item = &TransactionLogRecord> {
        self.runs.iter().flat_map(|chunk| chunk.records()).chain(&self.newest)
    }

    pub fn last(&self) -> Option<&TransactionLogRecord> {
        self.newest.last().or_else(|| self.runs.last()?.records().last())
    }

    /// Returns the last record that satisfies `predicate`. The predicate must be true for all earlier records and false
    /// for all later ones.
    pub fn last_where(&self, predicate: impl Fn(&TransactionLogRecord) -> bool) -> Option<&TransactionLogRecord> {
        last_of(&self.newest, &predicate).or_else(|| {
            let begun = self.runs.partition_point(|chunk| chunk.records().first().is_some_and(&predicate));
            last_of(self.runs[..begun].last()?.records(), &predicate)
        })
    }

    /// Adds a record that ends after all others.
    pub fn push(&mut self, record: TransactionLogRecord) {
        self.newest.push(record);
    }

    /// Adds the records of `others` that are missing here.
    pub fn merge(&mut self, others: &LogRecordsOfRecoveryFork) {
        let contains = |end: Lsn| self.last_where(|entry| entry.end <= end).is_some_and(|entry| entry.end == end);
        let missing: Vec<TransactionLogRecord> = others.iter().filter(|entry| !contains(entry.end)).cloned().collect();
        let Some(first) = missing.first() else { return };
        if self.last().is_none_or(|last| last.end < first.end) {
            self.newest.extend(missing);
            return;
        }
        let mut all: Vec<TransactionLogRecord> = self.iter().cloned().chain(missing).collect();
        all.sort_by_key(|record| record.end);
        *self = all.into_iter().collect();
    }

    /// Whether enough new records have accumulated to seal another chunk.
    pub fn can_seal_chunk(&self) -> bool {
        self.newest.len() >= 2 * CHUNK_RECORDS
    }

    /// Moves accumulated log records into a new immutable chunk. Then removes the records that change no table from one
    /// old chunk, if that chunk ends before `needed`, the oldest LSN that a database copy still needs.
    pub fn seal_chunk(&mut self, needed: Lsn) {
        let rest = self.newest.split_off(self.newest.len().saturating_sub(CHUNK_RECORDS));
        let full = std::mem::replace(&mut self.newest, rest);
        self.runs.push(Arc::new(LogRecordChunk::of(full)));
        let Some(old) = self.runs.len().checked_sub(UNCOMPACTED_CHUNKS + 1) else { return };
        let records = self.runs[old].records();
        if records.last().is_none_or(|last| last.end >= needed) {
            return;
        }
        let retained: Vec<TransactionLogRecord> =
            records.iter().filter(|record| !record.changes.is_empty()).cloned().collect();
        if retained.is_empty() {
            self.runs.remove(old);
        } else if retained.len() < records.len() {
            self.runs[old] = Arc::new(LogRecordChunk::of(retained));
        }
    }

    /// Replaces each chunk with the identical chunk of `cached`, an earlier snapshot of these records. This avoids
    /// decoding again the chunks that `cached` has already decoded.
    pub fn share(&mut self, cached: &LogRecordsOfRecoveryFork) {
        let mut cached = cached.runs.as_slice();
        for chunk in &mut self.runs {
            if let Some(at) = cached.iter().position(|entry| entry.bytes == chunk.bytes) {
                *chunk = Arc::clone(&cached[at]);
                cached = &cached[at + 1..];
            }
        }
    }
}

impl FromIterator<TransactionLogRecord> for LogRecordsOfRecoveryFork {
    fn from_iter<I: IntoIterator<Item = TransactionLogRecord>>(records: I) -> LogRecordsOfRecoveryFork {
        LogRecordsOfRecoveryFork { runs: Vec::new(), newest: records.into_iter().collect() }
    }
}

/// Compares the records, regardless of how they are chunked.
impl PartialEq for LogRecordsOfRecoveryFork {
    fn eq(&self, other: &LogRecordsOfRecoveryFork) -> bool {
        self.iter().eq(other.iter())
    }
}

impl fmt::Debug for LogRecordsOfRecoveryFork {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.iter()).finish()
    }
}
