//! Durable snapshots, in the same file as the log.
//!
//! A snapshot is written in parts of a megabyte, each with its own commit. So entries can be written in
//! between, and a large state does not cause an election. A last small commit makes it the current
//! snapshot and removes the previous one. openraft waits for that commit before it purges the log.

use std::io;

use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable as _};

use super::committer::LogStoreChange;
use super::{LogStore, SNAPSHOT_PARTS};
use crate::encoding::decode;
use crate::raft::SnapshotMeta;

const PART_BYTES: usize = 1024 * 1024;

/// The stored metadata of the current snapshot. The snapshot's data is stored separately, in parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredSnapshotMetadata {
    /// The generation number under which this snapshot's parts are stored.
    pub(crate) generation: u64,
    pub(crate) meta: SnapshotMeta,
    pub(crate) parts: u32,
    pub(crate) bytes: u64,
}

impl LogStore {
    /// Makes this the current snapshot, unless the existing one is at least as recent. Durable on return.
    pub(crate) async fn save_snapshot(&self, meta: &SnapshotMeta, snapshot: &Bytes) -> io::Result<()> {
        let generation = {
            let mut memory = self.cache();
            if memory.snapshot.as_ref().is_some_and(|s| s.meta.last_log_id >= meta.last_log_id) {
                return Ok(());
            }
            let generation = memory.next_generation;
            memory.next_generation += 1;
            generation
        };
        let mut parts = 0;
        let mut rest = snapshot.clone();
        while !rest.is_empty() {
            let bytes = rest.split_to(rest.len().min(PART_BYTES));
            self.write(LogStoreChange::SnapshotPart { generation, part: parts, bytes }).await?;
            parts += 1;
        }
        let record = StoredSnapshotMetadata { generation, meta: meta.clone(), parts, bytes: snapshot.len() as u64 };
        self.write(LogStoreChange::Snapshot(record)).await
    }

    /// Reads the current snapshot from disk, if there is one.
    pub(crate) fn load_snapshot(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let found = self.shared.with_database(|database| {
            let transaction = database.begin_read()?;
            // Read the snapshot's metadata and data in one transaction, because a newer snapshot may be replacing them.
            let metadata = transaction.open_table(super::METADATA)?;
            let Some(value) = metadata.get(super::SNAPSHOT)? else { return Ok(None) };
            let record: StoredSnapshotMetadata = decode(value.value()).map_err(redb::Error::Io)?;
            let parts = transaction.open_table(SNAPSHOT_PARTS)?;
            let mut bytes = Vec::with_capacity(record.bytes as usize);
            for part in parts.range((record.generation, 0)..(record.generation, record.parts))? {
                bytes.extend_from_slice(part?.1.value());
            }
            Ok(Some((record, bytes)))
        })?;
        let Some((record, bytes)) = found else { return Ok(None) };
        if bytes.len() as u64 != record.bytes {
            let text = format!("the snapshot should have {} bytes, but has {}", record.bytes, bytes.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(Some((record.meta, Bytes::from(bytes))))
    }
}
