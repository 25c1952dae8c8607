//! The state directory that all instances of a simulation share. It holds the state file and its lock. It also holds
//! one file per process, which shows whether that process is alive. No other code touches these files.
//!
//! Every change requires the lock. The new state is written to a temporary file and renamed, so a killed process never
//! leaves a partial file. After taking the lock, a process always reads the state file, but decodes it only if it
//! differs from the cached copy.

use crate::world::{InstanceProcessState, ProcessStates, SimulationState};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

#[derive(Debug, thiserror::Error)]
pub enum SimulationStateError {
    #[error("cannot {operation} {}: {source}", path.display())]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("{} does not contain valid simulator state: {source}", path.display())]
    Unreadable { path: PathBuf, source: postcard::DeserializerError<postcard::UnexpectedEnd, Infallible> },
    #[error("cannot serialize the simulator state for {}: {source}", path.display())]
    Unwritable { path: PathBuf, source: postcard::SerializerError<Infallible, Infallible> },
    #[error("{} was written by a different simulator version", path.display())]
    Version { path: PathBuf },
    #[error("{} already contains simulator state", path.display())]
    Exists { path: PathBuf },
    #[error("instance {name} is already running in {}", path.display())]
    Running { name: String, path: PathBuf },
}

/// The first bytes of the simulator's state file. Change them whenever the file format changes.
const MAGIC: [u8; 8] = *b"BSQLW\x00\x00\x03";
/// File offset of the eight-byte simulation clock. The rest of the state follows it.
const CLOCK_OFFSET: u64 = 8;

#[derive(Debug, Clone)]
pub struct SimulationStateDirectory {
    path: PathBuf,
}

/// Exclusive lock on the simulation state, released on drop.
pub struct SimulationLockGuard {
    _lock: File,
}

/// A locked file that shows that an instance process is alive. The lock is released when the process exits.
pub struct ProcessLivenessFile {
    file: File,
}

impl ProcessLivenessFile {
    /// Updates the file's modification time to show that the process is not hung.
    pub fn heartbeat(&self) {
        let _ = self.file.set_modified(SystemTime::now());
    }
}

impl SimulationStateDirectory {
    pub fn new(path: impl Into<PathBuf>) -> SimulationStateDirectory {
        SimulationStateDirectory { path: path.into() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SimulationStateError {
        let path = path.to_owned();
        move |source| SimulationStateError::File { operation, path, source }
    }

    /// Creates the directory with the initial simulation state.
    pub fn create(&self, world: &SimulationState) -> Result<(), SimulationStateError> {
        for directory in [self.path.clone(), self.file("alive"), self.file("statements")] {
            std::fs::create_dir_all(&directory).map_err(Self::io_error("create", &directory))?;
        }
        let _lock = self.lock()?;
        if self.file("world").exists() {
            return Err(SimulationStateError::Exists { path: self.path.clone() });
        }
        self.save(world)
    }

    /// Acquires the exclusive lock on the simulation state, blocking if necessary. Other processes hold it only
    /// briefly.
    pub fn lock(&self) -> Result<SimulationLockGuard, SimulationStateError> {
        let path = self.file("world.lock");
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(Self::io_error("open", &path))?;
        lock.lock().map_err(Self::io_error("lock", &path))?;
        Ok(SimulationLockGuard { _lock: lock })
    }

    /// Reads the state file. Returns its raw bytes, without the header and clock, together with the decoded state.
    pub fn load(&self) -> Result<(Vec<u8>, SimulationState), SimulationStateError> {
        self.reload(None)
    }

    /// Like [`SimulationStateDirectory::load`], but reuses the state that the process last loaded or wrote if the file is unchanged.
    pub fn reload(
        &self,
        cached: Option<(Vec<u8>, SimulationState)>,
    ) -> Result<(Vec<u8>, SimulationState), SimulationStateError> {
        let path = self.file("world");
        let (mut magic, mut clock, mut bytes) = ([0; 8], [0; 8], Vec::new());
        File::open(&path)
            .and_then(|mut file| {
                file.read_exact(&mut magic)?;
                file.read_exact(&mut clock)?;
                file.read_to_end(&mut bytes)
            })
            .map_err(Self::io_error("read", &path))?;
        if magic != MAGIC {
            return Err(SimulationStateError::Version { path });
        }
        let mut world = match cached {
            Some((before, world)) if before == bytes => world,
            cached => {
                let mut world: SimulationState =
                    postcard::from_bytes(&bytes).map_err(|source| SimulationStateError::Unreadable { path, source })?;
                if let Some((_, cached)) = cached {
                    world.share_logs(&cached);
                }
                world
            }
        };
        world.clock = i64::from_le_bytes(clock);
        Ok((bytes, world))
    }

    pub fn save(&self, world: &SimulationState) -> Result<(), SimulationStateError> {
        self.update(&[], world).map(drop)
    }

    /// Saves the simulation state and returns its encoded bytes. `before` holds the encoded bytes as they were loaded.
    /// If only the clock has changed since then, only the clock is written.
    ///
    /// There is no fsync, because the state has to survive only process crashes.
    pub fn update(&self, before: &[u8], world: &SimulationState) -> Result<Vec<u8>, SimulationStateError> {
        let path = self.file("world");
        let bytes = match postcard::to_vec(world) {
            Ok(bytes) => bytes,
            Err(source) => return Err(SimulationStateError::Unwritable { path, source }),
        };
        let clock = world.clock.to_le_bytes();
        if bytes == before {
            // Only the clock has changed, so overwrite it in place. This is safe, because killing the process cannot
            // leave an eight-byte write half done.
            let written =
                OpenOptions::new().write(true).open(&path).and_then(|file| file.write_all_at(&clock, CLOCK_OFFSET));
            written.map_err(Self::io_error("write", &path))?;
            return Ok(bytes);
        }
        let temp_path = self.file("world.new");
        File::create(&temp_path)
            .and_then(|mut file| {
                file.write_all(&MAGIC)?;
                file.write_all(&clock)?;
                file.write_all(&bytes)
            })
            .map_err(Self::io_error("write", &temp_path))?;
        std::fs::rename(&temp_path, &path).map_err(Self::io_error("rename", &path))?;
        Ok(bytes)
    }

    fn liveness_path(&self, instance: &str) -> PathBuf {
        self.file("alive").join(instance.replace(['\\', '/'], "$"))
    }

    /// Registers this process as the running instance by locking its liveness file.
    pub fn register_instance(&self, instance: &str) -> Result<ProcessLivenessFile, SimulationStateError> {
        let path = self.liveness_path(instance);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(Self::io_error("open", &path))?;
        // Retry, because another process may hold the lock briefly while it checks whether this instance is alive.
        for _ in 0..200 {
            if file.try_lock().is_ok() {
                let liveness = ProcessLivenessFile { file };
                liveness.heartbeat();
                return Ok(liveness);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(SimulationStateError::Running { name: instance.to_owned(), path: self.path.clone() })
    }

    /// Returns the state of each instance's process, such as running or dead. `own` names the caller's instance, which
    /// always counts as running.
    pub fn alive(&self, world: &SimulationState, own: Option<&str>) -> ProcessStates {
        let hung_after = Duration::from_millis(u64::try_from(world.options.hung_after_ms).unwrap_or(3000));
        let mut alive = BTreeMap::new();
        for (name, server) in &world.servers {
            let life = if Some(name.as_str()) == own || !server.begun {
                InstanceProcessState::Running
            } else {
                self.process_state(name, hung_after)
            };
            alive.insert(name.clone(), life);
        }
        alive
    }

    fn process_state(&self, instance: &str, hung_after: Duration) -> InstanceProcessState {
        let Ok(file) = File::open(self.liveness_path(instance)) else { return InstanceProcessState::Dead };
        if file.try_lock_shared().is_ok() {
            return InstanceProcessState::Dead;
        }
        let idle = file.metadata().and_then(|metadata| metadata.modified()).ok().and_then(|at| at.elapsed().ok());
        if idle.is_some_and(|idle| idle > hung_after) {
            InstanceProcessState::Hung
        } else {
            InstanceProcessState::Running
        }
    }

    /// Appends a line to an instance's statement log, and to the file in `BATON_SQL_STATEMENTS` if that is set.
    pub fn record_statement(&self, instance: &str, line: &str) -> Result<(), SimulationStateError> {
        let collected = std::env::var_os("BATON_SQL_STATEMENTS").map(PathBuf::from);
        for path in std::iter::once(self.statement_log(instance)).chain(collected) {
            let mut file =
                OpenOptions::new().create(true).append(true).open(&path).map_err(Self::io_error("open", &path))?;
            file.write_all(line.as_bytes()).map_err(Self::io_error("write", &path))?;
        }
        Ok(())
    }

    pub fn statement_log(&self, instance: &str) -> PathBuf {
        self.file("statements").join(format!("{}.jsonl", instance.replace(['\\', '/'], "$")))
    }
}
