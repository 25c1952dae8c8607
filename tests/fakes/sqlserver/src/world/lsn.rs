//! Log sequence numbers (LSNs), and how SQL Server displays them.
//!
//! SQL Server displays LSNs in two notations, which cannot be compared with each other. Some LSNs identify a log block
//! and are padded with zeros: the hardened (written to disk), sent, received, end-of-log and recovery LSNs. Others
//! identify a single log record: the redone and commit LSNs.
//!
//! The simulation uses one notation internally.

use serde::{Deserialize, Serialize};

/// A position in the transaction log, counted in 512-byte blocks. It points just past the end of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lsn(pub u64);

/// The number of 512-byte blocks in a virtual log file, which is a segment of SQL Server's transaction log.
const VIRTUAL_LOG_BLOCKS: u64 = 100_000;
/// The sequence number of a new database's first virtual log file, as seen on real servers.
const FIRST_VIRTUAL_LOG: u64 = 34;

impl Lsn {
    /// Where a database's log begins.
    pub const START: Lsn = Lsn(16);

    /// Returns this position as a log block id, in SQL Server's `numeric(25,0)` LSN format.
    pub fn block(self) -> i128 {
        let sequence = i128::from(FIRST_VIRTUAL_LOG + self.0 / VIRTUAL_LOG_BLOCKS);
        let block = i128::from(self.0 % VIRTUAL_LOG_BLOCKS) * 8;
        sequence * 1_000_000_000_000_000 + block * 100_000 + 1
    }

    /// The `numeric(25,0)` LSN of the last record before this position.
    pub fn record(self) -> i128 {
        Lsn(self.0.saturating_sub(1)).block() + 2
    }

    /// Converts a log block id in SQL Server's `numeric(25,0)` format to an `Lsn`. This is the inverse of
    /// [`Lsn::block`].
    pub fn of_block(number: i128) -> Option<Lsn> {
        let sequence = u64::try_from(number / 1_000_000_000_000_000).ok()?;
        let block = u64::try_from(number % 1_000_000_000_000_000 / 100_000).ok()?;
        Some(Lsn(sequence.checked_sub(FIRST_VIRTUAL_LOG)? * VIRTUAL_LOG_BLOCKS + block / 8))
    }

    /// The distance from an earlier LSN, in KB.
    pub fn kilobytes_since(self, earlier: Lsn) -> i64 {
        i64::try_from(self.0.saturating_sub(earlier.0).div_ceil(2)).unwrap_or(i64::MAX)
    }

    pub fn after(self, blocks: u64) -> Lsn {
        Lsn(self.0 + blocks)
    }
}
