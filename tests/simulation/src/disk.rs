//! An in-memory disk that loses unsynced writes on a simulated power cut.
//!
//! At the cut, any subset of the unsynced writes may survive, and some may be torn at a sector boundary. Synced data
//! always survives.

use std::{
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use redb::StorageBackend;

use crate::{incarnation::SimulatedProcessInstance, random_streams::NamedRandomStream};

const SECTOR: usize = 512;

/// A simulated disk. All clones refer to the same disk.
#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<DiskState>>);

#[derive(Default)]
struct DiskState {
    durable: Vec<u8>,
    live: Vec<u8>,
    unsynced: Vec<UnsyncedDiskWrite>,
    syncs: u64,
    die_at_sync: Option<u64>,
    /// How long each sync takes.
    slow_ms: u64,
}

enum UnsyncedDiskWrite {
    Data(usize, Vec<u8>),
    Length(usize),
}

impl SimulatedDisk {
    /// Opens the disk's only file on behalf of a simulated process.
    pub fn open(&self, life: &Arc<SimulatedProcessInstance>) -> SimulatedDiskFile {
        SimulatedDiskFile { life: life.clone(), disk: self.clone() }
    }

    /// Cuts the power. A random subset of the unsynced writes survives, some only partially.
    pub fn cut_power(&self, rng: &mut NamedRandomStream) {
        let mut state = self.lock();
        let survival = rng.up_to(4);
        for write in std::mem::take(&mut state.unsynced) {
            let torn = rng.one_in(8);
            if survival == 0 || rng.up_to(4) > survival {
                continue;
            }
            match write {
                UnsyncedDiskWrite::Data(offset, mut data) if torn && data.len() > SECTOR => {
                    let sectors = (data.len() / SECTOR) as u64;
                    data.truncate(SECTOR * rng.up_to(sectors) as usize);
                    UnsyncedDiskWrite::Data(offset, data).apply_to(&mut state.durable);
                }
                whole => whole.apply_to(&mut state.durable),
            }
        }
        // Discard a half-created redb database. It lacks the magic number, which redb writes last. In production, Baton
        // never sees such a file, because it creates a database under another name and renames it when it is complete.
        if !state.durable.starts_with(b"redb") {
            state.durable.clear();
        }
        state.live = state.durable.clone();
        state.die_at_sync = None;
    }

    /// Handles a process exit without a power cut: all writes are preserved.
    pub fn keep_writes(&self) {
        let mut state = self.lock();
        state.die_at_sync = None;
    }

    /// Schedules a crash: the process that has the file open is killed at its `n`th sync from now, before that sync
    /// takes effect.
    pub fn die_at_sync(&self, n: u64) {
        let mut state = self.lock();
        state.die_at_sync = Some(state.syncs + n);
    }

    /// Returns the number of the disk sync at which the process will be killed, counted from the start of the
    /// simulation.
    pub fn dies_at(&self) -> Option<u64> {
        self.lock().die_at_sync
    }

    pub fn die_at(&self, sync: Option<u64>) {
        self.lock().die_at_sync = sync;
    }

    /// Returns the file's content, including unsynced writes.
    pub fn content(&self) -> Vec<u8> {
        self.lock().live.clone()
    }

    /// Replaces the file's content durably.
    pub fn replace(&self, content: Vec<u8>) {
        let mut state = self.lock();
        state.unsynced.clear();
        (state.durable, state.live) = (content.clone(), content);
    }

    pub fn set_sync_delay(&self, ms: u64) {
        self.lock().slow_ms = ms;
    }

    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UnsyncedDiskWrite {
    fn apply_to(&self, image: &mut Vec<u8>) {
        match self {
            UnsyncedDiskWrite::Length(length) => image.resize(*length, 0),
            UnsyncedDiskWrite::Data(offset, data) => {
                if image.len() < offset + data.len() {
                    image.resize(offset + data.len(), 0);
                }
                image[*offset..offset + data.len()].copy_from_slice(data);
            }
        }
    }
}

/// An open file on a simulated disk.
pub struct SimulatedDiskFile {
    disk: SimulatedDisk,
    life: Arc<SimulatedProcessInstance>,
}

impl fmt::Debug for SimulatedDiskFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiskFile")
    }
}

impl SimulatedDiskFile {
    fn lock_state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        if self.life.is_dead() {
            return Err(io::Error::other("the process has exited"));
        }
        Ok(self.disk.lock())
    }

    fn write(&self, write: UnsyncedDiskWrite) -> io::Result<()> {
        let mut state = self.lock_state()?;
        write.apply_to(&mut state.live);
        state.unsynced.push(write);
        Ok(())
    }
}

impl StorageBackend for SimulatedDiskFile {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.lock_state()?.live.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let state = self.lock_state()?;
        let range = offset as usize..offset as usize + out.len();
        out.copy_from_slice(state.live.get(range).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        Ok(self.write(UnsyncedDiskWrite::Length(len as usize))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        Ok(self.write(UnsyncedDiskWrite::Data(offset as usize, data.to_vec()))?)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let mut state = self.lock_state()?;
        state.syncs += 1;
        if state.die_at_sync == Some(state.syncs) {
            drop(state);
            self.life.kill();
            return Err(io::Error::other("simulated power loss").into());
        }
        self.life.stall(state.slow_ms);
        for write in std::mem::take(&mut state.unsynced) {
            write.apply_to(&mut state.durable);
        }
        Ok(())
    }
}
