//! Detects lost rows. Test clients write continuously, and record every acknowledged commit in a file called the commit
//! ledger. The ledger is later compared with a server's rows.
//!
//! A commit is recorded only after its acknowledgement. An unacknowledged commit never counts as lost.

pub mod comparison;
pub mod writer;

pub use comparison::{CommitLedgerComparison, WriteOutage, compare, outages};
pub use writer::{LedgerWriter, LedgerWriterConfig, PrimaryEndpointResolver};

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use serde::{Deserialize, Serialize};

/// The table to which a test client wrote a row. Clients alternate between two tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TestWriteTargetTable {
    /// The table whose keys are chosen by the writing client.
    LedgerEntry,
    /// The table whose keys come from a database sequence, which can repeat a value after a failover.
    LedgerSession,
}

/// The outcome of a commit, as seen by the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitOutcome {
    /// The server acknowledged the commit. If the row is missing later, it was lost.
    Acknowledged,
    /// COMMIT was sent, but no response arrived. The row may or may not exist.
    Unknown,
}

/// One commit recorded in the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitLedgerEntry {
    /// The name of the replicated database in the writing client's configuration, such as `sp/fdb`.
    pub place: String,
    /// The name of the client that wrote the row.
    pub writer: String,
    /// The number of this write attempt. Each client numbers its own attempts, so the pair (`writer`, `number`) is
    /// unique.
    pub number: i64,
    pub table: TestWriteTargetTable,
    /// The key that the database sequence generated. Set only for rows in [`TestWriteTargetTable::LedgerSession`].
    pub id: Option<i64>,
    pub payload: String,
    /// The server that the row was written to.
    pub server: SocketAddr,
    /// When the response arrived, in Unix milliseconds.
    pub at_ms: i64,
    pub outcome: CommitOutcome,
}

/// A file with one JSON line per commit. Clones share the file.
///
/// It is not fsynced, because it must survive only a process crash, not a machine crash.
#[derive(Debug, Clone)]
pub struct CommitLedger {
    path: PathBuf,
    file: Arc<Mutex<File>>,
}

/// An error in reading or writing the commit ledger.
#[derive(Debug, thiserror::Error)]
pub enum CommitLedgerError {
    /// A file operation failed.
    #[error("cannot {verb} commit ledger {}: {source}", path.display())]
    File { verb: &'static str, path: PathBuf, source: io::Error },
    /// A line is not a valid entry.
    #[error("invalid commit ledger entry at {}:{line}: {source}", path.display())]
    Line { path: PathBuf, line: usize, source: serde_json::Error },
}

impl CommitLedger {
    /// Opens a ledger, appending to it if it exists.
    pub fn open(path: &Path) -> Result<Self, CommitLedgerError> {
        let file = OpenOptions::new().create(true).append(true).open(path);
        let file = file.map_err(|source| CommitLedgerError::File { verb: "open", path: path.to_owned(), source })?;
        Ok(Self { path: path.to_owned(), file: Arc::new(Mutex::new(file)) })
    }

    /// Appends a commit. A single write keeps the lines of concurrent writers from interleaving.
    pub fn add(&self, entry: &CommitLedgerEntry) -> Result<(), CommitLedgerError> {
        let mut line = serde_json::to_string(entry).expect("a ledger entry always serializes");
        line.push('\n');
        let mut file = self.file.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        file.write_all(line.as_bytes()).map_err(|source| CommitLedgerError::File {
            verb: "append to",
            path: self.path.clone(),
            source,
        })
    }

    /// Reads all entries recorded so far.
    pub fn entries(&self) -> Result<Vec<CommitLedgerEntry>, CommitLedgerError> {
        let text = std::fs::read_to_string(&self.path);
        let text = text.map_err(|source| CommitLedgerError::File { verb: "read", path: self.path.clone(), source })?;
        // Ignore a last line without a newline: it was truncated when the writer was killed.
        let complete_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n')).enumerate();
        complete_lines
            .map(|(number, line)| {
                let read = serde_json::from_str(line);
                read.map_err(|source| CommitLedgerError::Line { path: self.path.clone(), line: number + 1, source })
            })
            .collect()
    }
}
