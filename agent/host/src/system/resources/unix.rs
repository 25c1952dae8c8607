//! Memory, load and disks as Linux reports them.

use std::{io, path::Path};

use rustix::io::Errno;
use sysinfo::{CpuRefreshKind, RefreshKind, System};

use super::DiskSpace;

/// The OS error codes for too many open files, per process and system-wide.
pub const OUT_OF_FILES_ERRORS: [i32; 2] = [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];
/// The advice inserted into a "too many open files" error message.
pub const OPEN_FILES_REMEDY: &str = "raise LimitNOFILE in the agent's systemd unit";
/// Remedy for a failure to read memory and load.
pub const READ_LOAD_REMEDY: &str = "Check that the agent can read /proc/meminfo, /proc/stat and /proc/loadavg.";

/// Creates the `sysinfo` handle that is used to read memory and the number of processors.
pub fn gauge() -> Option<System> {
    System::new_with_specifics(RefreshKind::nothing().with_cpu(CpuRefreshKind::nothing())).ok()
}

pub fn processors(gauge: &System) -> usize {
    gauge.cpus().len()
}

#[derive(Default)]
pub struct CpuLoadReader;

impl CpuLoadReader {
    /// Returns the one-minute load average.
    pub fn read(&mut self) -> Option<f64> {
        System::load_average().ok().map(|load| load.one)
    }
}

pub fn disk(path: &Path) -> io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
    })
}
