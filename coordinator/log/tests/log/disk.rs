//! A disk in memory that loses what was not synced, as a power cut does.
//!
//! Killing a process does not test fsync, because the page cache survives. This disk does test it:
//! when the power is cut, any part of the unsynced writes may have reached the disk, in any order.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redb::StorageBackend;

/// A simulated disk. Clones share the same contents.
#[derive(Debug, Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<SimulatedDiskState>>);

#[derive(Debug, Default)]
struct SimulatedDiskState {
    durable: Vec<u8>,
    live: Vec<u8>,
    unsynced: Vec<UnsyncedWrite>,
    syncs: u64,
    cut_at_sync: Option<u64>,
    /// The simulated duration of each fsync.
    sync_latency: Duration,
    /// Incremented on every power cut and every open, to invalidate earlier file handles.
    openings: u64,
}

#[derive(Debug, Clone)]
enum UnsyncedWrite {
    Data(usize, Vec<u8>),
    Length(usize),
}

impl SimulatedDisk {
    /// Opens the simulated file as a new process would. Handles opened earlier can no longer write, as if their process
    /// had been killed. Data that was written through them remains, even if it was not synced.
    pub fn open(&self) -> SimulatedDiskFile {
        let mut state = self.lock();
        state.openings += 1;
        SimulatedDiskFile { opening: state.openings, disk: self.clone() }
    }

    /// Cuts the power, which invalidates all open handles. The callback picks the unsynced writes that survive.
    pub fn cut_power(&self, survives: impl FnMut() -> bool) {
        self.lock().cut_power(survives);
    }

    /// Cuts the power during the `n`th sync from now, so that this sync does not complete.
    #[allow(dead_code, reason = "not every test that includes this file plans its cut")]
    pub fn cut_at_sync(&self, n: u64) {
        let mut state = self.lock();
        state.cut_at_sync = Some(state.syncs + n);
    }

    /// Returns the bytes that are durable on the simulated disk, excluding unsynced writes.
    #[allow(dead_code, reason = "not every test that includes this file looks at it")]
    pub fn content(&self) -> Vec<u8> {
        self.lock().durable.clone()
    }

    /// Copies the durable contents to a new disk, like a VM snapshot.
    #[allow(dead_code, reason = "not every test that includes this file puts a disk back")]
    pub fn copy(&self) -> Self {
        let durable = self.content();
        Self(Arc::new(Mutex::new(SimulatedDiskState {
            live: durable.clone(),
            durable,
            ..SimulatedDiskState::default()
        })))
    }

    #[allow(dead_code, reason = "not every test that includes this file counts")]
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    #[allow(dead_code, reason = "not every test that includes this file has a slow disk")]
    pub fn slow_down(&self, latency: Duration) {
        self.lock().sync_latency = latency;
    }

    fn lock(&self) -> MutexGuard<'_, SimulatedDiskState> {
        self.0.lock().expect("no test panics while it holds the disk")
    }
}

impl SimulatedDiskState {
    fn cut_power(&mut self, mut survives: impl FnMut() -> bool) {
        self.openings += 1;
        for write in std::mem::take(&mut self.unsynced) {
            if survives() {
                write.apply_to(&mut self.durable);
            }
        }
        self.live = self.durable.clone();
        self.cut_at_sync = None;
    }
}

impl UnsyncedWrite {
    fn apply_to(&self, image: &mut Vec<u8>) {
        match self {
            UnsyncedWrite::Length(length) => image.resize(*length, 0),
            UnsyncedWrite::Data(offset, data) => {
                if image.len() < offset + data.len() {
                    image.resize(offset + data.len(), 0);
                }
                image[*offset..offset + data.len()].copy_from_slice(data);
            }
        }
    }
}

/// An open handle to the simulated disk.
#[derive(Debug)]
pub struct SimulatedDiskFile {
    disk: SimulatedDisk,
    opening: u64,
}

impl SimulatedDiskFile {
    fn lock_state(&self) -> io::Result<MutexGuard<'_, SimulatedDiskState>> {
        let state = self.disk.lock();
        match state.openings == self.opening {
            true => Ok(state),
            false => Err(io::Error::other("the power is gone")),
        }
    }

    fn write(&self, write: UnsyncedWrite) -> io::Result<()> {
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
        Ok(self.write(UnsyncedWrite::Length(len as usize))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        Ok(self.write(UnsyncedWrite::Data(offset as usize, data.to_vec()))?)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let latency = self.lock_state()?.sync_latency;
        if !latency.is_zero() {
            std::thread::sleep(latency);
        }
        let mut state = self.lock_state()?;
        state.syncs += 1;
        if state.cut_at_sync == Some(state.syncs) {
            state.cut_power(|| false);
            return Err(io::Error::other("the power is gone").into());
        }
        for write in std::mem::take(&mut state.unsynced) {
            write.apply_to(&mut state.durable);
        }
        Ok(())
    }
}
