//! The journal: the agent's durable state. A commit returns only after fsync, so a power loss never loses state that
//! the agent has acted on.
//!
//! The agent exits if the journal cannot be written, because an unrecorded action could run twice.

use std::{
    fs,
    io::ErrorKind,
    panic::{AssertUnwindSafe, UnwindSafe, catch_unwind},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use redb::{
    Database, DatabaseError, ReadOnlyDatabase, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
    backends::InMemoryBackend,
};

use baton_platform::{atomic_file, clock::Clock, missing_files::remove_if_found, os};

use crate::{
    lease,
    ledger::{JournalChange, JournalContents},
};

mod tables;

/// The file's name in the agent's state directory.
pub const FILE: &str = "journal.redb";

const META: TableDefinition<&str, u64> = TableDefinition::new("meta");
const LEADER: TableDefinition<&str, &[u8]> = TableDefinition::new("ruler");
const RUN_FENCE_MARKS: TableDefinition<&str, u64> = TableDefinition::new("marks");
const RAISED: TableDefinition<&str, u64> = TableDefinition::new("raised");
const FLOORS: TableDefinition<&str, u64> = TableDefinition::new("floors");
/// The table of tasks. Its key is the task id as JSON, because the id's display form could be ambiguous.
const TASKS: TableDefinition<&str, &[u8]> = TableDefinition::new("tasks");
/// The table that stores this host's role assignments, and the time at which the host began waiting for its first lease
/// renewal.
const ASSIGNED: TableDefinition<&str, &[u8]> = TableDefinition::new("assigned");
/// The table of component stops that the agent has begun on its own initiative, keyed by (group, component) as JSON.
const PENDING_INTERVENTIONS: TableDefinition<&str, &[u8]> = TableDefinition::new("undertaken");
const INTERVENTIONS: TableDefinition<u64, &[u8]> = TableDefinition::new("deeds");
/// The key under which the `ASSIGNED` table stores when the host began waiting for its first lease renewal.
const WAITING: &str = "waiting";
/// The key in the `META` table that stores the highest sequence number of an intervention (a component stop initiated
/// by the agent).
const INTERVENTION_LAST: &str = "deed_last";
/// A key in META, set when the file was corrupt and redb rolled back to an earlier commit.
const DAMAGED: &str = "damaged";

/// The journal's schema version. Version 2 added the tables used for fencing. An agent that supports only version 1
/// would not stop components that must not run.
pub const SCHEMA: u64 = 2;
/// The size of the database cache. It is small because the journal's contents are held in memory anyway.
const CACHE_BYTES: usize = 1 << 20;
/// How long to wait for another process to release the file lock, and the retry interval.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// An error opening, reading or writing the journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(
        "BTN-0451 cannot access the journal: {0}. The agent cannot run without it. Check that the disk is \
         healthy and not full, that the file is writable, and that no other agent has it open; then restart \
         the agent"
    )]
    Database(Box<redb::Error>),
    #[error(
        "BTN-0454 the journal is corrupt: {0}. The agent will not use or repair it. Keep the file, and \
         follow \"An agent's journal is lost\" in docs/how-to/disaster-recovery.md"
    )]
    Damaged(String),
    #[error(
        "BTN-0452 the journal has schema version {found}, but this agent supports version {SCHEMA}. Install \
         the agent version that wrote it, or a newer one"
    )]
    Schema { found: u64 },
    #[error("BTN-0453 cannot parse journal entry {key}: {reason}")]
    InvalidEntry { key: String, reason: String },
}

impl<E: Into<redb::Error>> From<E> for JournalError {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::Corrupted(what) => Self::Damaged(what),
            redb::Error::Io(io) if matches!(io.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
                Self::Damaged(io.to_string())
            }
            other => Self::Database(Box::new(other)),
        }
    }
}

/// The journal database and its in-memory copy.
pub struct Journal {
    database: Database,
    ledger: JournalContents,
    /// Changes that have been applied to the in-memory state but not yet written to disk.
    buffered: Vec<JournalChange>,
}

impl Journal {
    /// Opens or creates the journal. Waits for the file lock, because a child process forked by the previous agent
    /// holds the lock until it calls exec.
    pub fn open(path: &Path) -> Result<Self, JournalError> {
        Self::open_with_timeout(path, LOCK_TIMEOUT)
    }

    fn open_with_timeout(path: &Path, timeout: Duration) -> Result<Self, JournalError> {
        create(path)?;
        // redb would initialize an empty file, and the agent would forget which tasks it has run.
        if fs::metadata(path)?.len() == 0 {
            return Err(JournalError::Damaged("the file is empty".to_owned()));
        }
        let started = Instant::now();
        loop {
            match catch_corruption(|| Database::builder().set_cache_size(CACHE_BYTES).create(path))? {
                Err(DatabaseError::DatabaseAlreadyOpen) if started.elapsed() < timeout => {
                    thread::sleep(LOCK_RETRY_INTERVAL)
                }
                opened => return Self::from_database(opened?),
            }
        }
    }
    /// Opens the journal on any storage backend, such as a simulated disk.
    pub fn open_backend(backend: impl StorageBackend) -> Result<Self, JournalError> {
        let mut builder = Database::builder();
        Self::from_database(builder.set_cache_size(CACHE_BYTES).create_with_backend(backend)?)
    }

    fn from_database(mut database: Database) -> Result<Self, JournalError> {
        verify_checksums(&mut database)?;
        let write = database.begin_write()?;
        {
            let mut meta = write.open_table(META)?;
            let found = meta.get("schema")?.map(|value| value.value());
            match found {
                // Upgrading from schema version 1 needs no migration, because version 2 only adds empty tables.
                None | Some(1) => drop(meta.insert("schema", SCHEMA)?),
                Some(SCHEMA) => {}
                Some(found) => return Err(JournalError::Schema { found }),
            }
            write.open_table(LEADER)?;
            write.open_table(RUN_FENCE_MARKS)?;
            write.open_table(RAISED)?;
            write.open_table(FLOORS)?;
            write.open_table(TASKS)?;
            write.open_table(ASSIGNED)?;
            write.open_table(PENDING_INTERVENTIONS)?;
            write.open_table(INTERVENTIONS)?;
        }
        write.commit()?;
        let ledger = tables::read(&database)?;
        Ok(Self { database, ledger, buffered: Vec::new() })
    }

    /// Called at startup. If the host is a primary that needs a lease, records when it began waiting for its first
    /// lease renewal. `boot_id_file` holds the kernel boot id from the agent's previous start.
    pub fn begin_waiting(&mut self, clock: &dyn Clock, boot_id_file: &Path) -> Result<(), JournalError> {
        let boot_id = os::boot_id();
        // If the file is lost or unreadable, this counts as a new boot, which is the safer assumption.
        let rebooted = std::fs::read_to_string(boot_id_file).unwrap_or_default() != boot_id;
        self.begin_waiting_on(boot_id.trim(), rebooted, clock.boot_ms())?;

        // Only now, so that a crash cannot hide the reboot from the next process.
        if rebooted && let Err(error) = std::fs::write(boot_id_file, &boot_id) {
            tracing::warn!(%error, file = %boot_id_file.display(), "cannot save the boot id; the next agent start will be treated as a reboot");
        }
        Ok(())
    }

    /// Like `begin_waiting`, with an explicit boot id.
    pub fn begin_waiting_on(&mut self, boot_id: &str, rebooted: bool, now_ms: u64) -> Result<(), JournalError> {
        if rebooted && self.ledger.assigned.list.iter().any(|assignment| assignment.is_lease_suspended()) {
            self.commit(vec![JournalChange::Assignments(self.ledger.assigned.after_reboot().into())])?;
        }

        let waiting = lease::first_renewal_wait(self.ledger.waiting.as_ref(), boot_id, rebooted, now_ms);
        let desired = self.ledger.assigned.list.iter().any(lease::is_leased).then_some(waiting);
        if desired == self.ledger.waiting {
            return Ok(());
        }
        self.commit(vec![JournalChange::Waiting(desired)])
    }

    pub fn ledger(&self) -> &JournalContents {
        &self.ledger
    }

    /// Writes the changes atomically, waits for fsync, and then updates the in-memory state. Buffered changes are
    /// written too, because the caller may have left out changes that they already made.
    pub fn commit(&mut self, changes: Vec<JournalChange>) -> Result<(), JournalError> {
        if changes.is_empty() { self.flush() } else { self.write(&changes) }
    }

    /// Buffers changes that are safe to lose in a crash. They apply to the in-memory state immediately, and are written
    /// to disk with the next commit.
    pub fn buffer(&mut self, changes: Vec<JournalChange>) {
        changes.iter().for_each(|change| self.ledger.apply(change.clone()));
        self.buffered.extend(changes);
    }

    /// Writes any buffered changes to disk.
    pub fn flush(&mut self) -> Result<(), JournalError> {
        if self.buffered.is_empty() { Ok(()) } else { self.write(&[]) }
    }

    fn write(&mut self, changes: &[JournalChange]) -> Result<(), JournalError> {
        let mut next = self.ledger.clone();
        changes.iter().for_each(|change| next.apply(change.clone()));
        // Entries that are no longer needed are deleted in the same transaction, so the journal does not grow.
        let prunable = next.prunable_entries();
        prunable.iter().for_each(|change| next.apply(change.clone()));

        // redb's default is durable: the commit returns after the fsync.
        let write = self.database.begin_write()?;
        for change in self.buffered.iter().chain(changes).chain(&prunable) {
            tables::write(&write, change)?;
        }
        write.commit()?;
        self.buffered.clear();
        self.ledger = next;
        Ok(())
    }
}

/// Creates the journal file if it does not exist. redb rejects a partially created file, so it is built under a
/// temporary name and linked into place. Otherwise a power loss could leave a file that looks corrupt.
fn create(path: &Path) -> Result<(), JournalError> {
    let temp_path = path.with_extension("creating");
    // Remove the temporary file that an interrupted earlier attempt may have left behind.
    remove_if_found(&temp_path)?;
    if !path.exists() {
        drop(Database::create(&temp_path)?);
        // Use a hard link, which fails if the journal exists. A rename could overwrite a journal that another agent has
        // just created.
        match fs::hard_link(&temp_path, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
        remove_if_found(&temp_path)?;
    }
    // Sync the directory even if the file existed: its creator may have been killed before doing so.
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    atomic_file::fsync_path(directory)?;
    Ok(())
}

/// Whether an agent process has this journal open. The check briefly locks the file, which can delay an agent that is
/// just starting.
pub fn is_open(path: &Path) -> bool {
    matches!(catch_corruption(|| ReadOnlyDatabase::open(path)), Ok(Err(DatabaseError::DatabaseAlreadyOpen)))
}

/// Reads a journal that a running agent has locked, by opening a copy in memory as if after a crash.
pub fn read_copy(path: &Path) -> Result<JournalContents, JournalError> {
    let bytes = fs::read(path)?;
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, &bytes)?;
    catch_corruption(AssertUnwindSafe(|| Ok(Journal::open_backend(copy)?.ledger)))?
}

/// When redb opens a file, it parses its allocator state without verifying checksums, and may panic if that is corrupt.
fn catch_corruption<T>(open: impl FnOnce() -> T + UnwindSafe) -> Result<T, JournalError> {
    catch_unwind(open).map_err(|_| JournalError::Damaged("invalid database metadata".to_owned()))
}

/// Verifies the checksum of every page, because a lost journal entry could make a task run twice. On its own, redb
/// verifies checksums only after a crash.
fn verify_checksums(database: &mut Database) -> Result<(), JournalError> {
    if !database.check_integrity()? {
        // redb found corruption and rolled back to an earlier commit. Mark the journal as damaged, so that the next
        // agent start does not mistake the older data for the latest state.
        let write = database.begin_write()?;
        write.open_table(META)?.insert(DAMAGED, 1)?;
        write.commit()?;
    }
    let read = database.begin_read()?;
    let marked = match read.open_table(META) {
        Ok(meta) => meta.get(DAMAGED)?.is_some(),
        Err(redb::TableError::TableDoesNotExist(_)) => false,
        Err(error) => return Err(error.into()),
    };
    if marked { Err(JournalError::Damaged("checksum mismatch in the latest commits".to_owned())) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
