//! Measures this host's free memory, CPU load and free disk space.
//!
//! Agent heartbeats report memory and load, so reading them must never block. Disk space is read for one path at a
//! time. The `sysinfo` crate would query every disk, and a network share among them may hang.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use baton_model::host_resources::HostResources;
use parking_lot::Mutex;
use sysinfo::{MemoryRefreshKind, System};

use super::blocking::BlockingCallHandle;

#[cfg_attr(unix, path = "resources/unix.rs")]
#[cfg_attr(windows, path = "resources/windows.rs")]
mod system;

pub use system::{OPEN_FILES_REMEDY, READ_LOAD_REMEDY};

/// How often memory and load are read again. This matches the interval at which the kernel computes the load average.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// A shared, cached reader of this host's memory and CPU load. The default value reports nothing, which suits a
/// simulated host.
#[derive(Clone, Default)]
pub struct HostResourceGauge(Option<Arc<Mutex<ResourceSampler>>>);

struct ResourceSampler {
    system: System,
    load: system::CpuLoadReader,
    last: Option<(Instant, HostResources)>,
}

impl HostResourceGauge {
    pub fn of_this_host() -> Self {
        let reading = |system: System| ResourceSampler { system, load: Default::default(), last: None };
        Self(system::gauge().map(|system| Arc::new(Mutex::new(reading(system)))))
    }

    /// The current values, at most a few seconds old. `None` if the host does not provide them.
    pub fn read(&self) -> Option<HostResources> {
        let mut reading = self.0.as_ref()?.lock();
        if let Some((at, resources)) = reading.last
            && at.elapsed() < REFRESH_INTERVAL
        {
            return Some(resources);
        }
        let resources = reading.sample()?;
        reading.last = Some((Instant::now(), resources));
        Some(resources)
    }
}

impl ResourceSampler {
    fn sample(&mut self) -> Option<HostResources> {
        self.system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        let (memory_bytes, processors) = (self.system.total_memory(), system::processors(&self.system));
        let load = self.load.read()?;
        let is_valid = memory_bytes > 0 && processors > 0;
        is_valid.then(|| HostResources {
            memory_bytes,
            memory_free_bytes: self.system.available_memory(),
            processors: u32::try_from(processors).unwrap_or(u32::MAX),
            load,
        })
    }
}

/// The total and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub bytes: u64,
    /// Space available to non-root users, excluding the reserved blocks.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Reads the disk space of the file system that contains `path`. This may hang, so it must run on its own thread.
    pub fn of(path: &Path, call: &BlockingCallHandle) -> io::Result<Self> {
        call.enter(path)?;
        system::disk(path)
    }
}

/// Whether an error message says that the agent or the host has run out of file descriptors. The text is matched
/// because some libraries do not expose the OS error code.
pub fn is_out_of_files(message: &str) -> bool {
    system::OUT_OF_FILES_ERRORS.iter().any(|code| message.contains(&format!("(os error {code})")))
}
