//! Memory, load and disks as Windows reports them.

use std::{io, os::windows::ffi::OsStrExt, path::Path, ptr};

use sysinfo::System;
use windows_sys::Win32::{
    Foundation::FILETIME, Storage::FileSystem::GetDiskFreeSpaceExW, System::Threading::GetSystemTimes,
};

use super::DiskSpace;

/// The errors for too many open files and for too many sockets.
pub const OUT_OF_FILES_ERRORS: [i32; 2] = [4, 10_024];
/// The advice inserted into a "too many open files" error message.
pub const OPEN_FILES_REMEDY: &str = "find the program on this host that holds them, and restart it";
/// Remedy for a failure to read memory and load.
pub const READ_LOAD_REMEDY: &str = "Restart the agent, then retry the step.";

/// Creates the `sysinfo` handle that is used to read memory. It is not used for processors, because `sysinfo` reads
/// those from performance counters, which some hosts disable.
pub fn gauge() -> Option<System> {
    System::new().ok()
}

pub fn processors(_: &System) -> usize {
    std::thread::available_parallelism().map_or(0, usize::from)
}

/// Computes CPU load on Windows. It stores the idle and total CPU time since boot, as of the previous read.
#[derive(Default)]
pub struct CpuLoadReader((u64, u64));

impl CpuLoadReader {
    /// Returns the average number of busy processors since the last call. Unlike the Linux load average, it does not
    /// count processes that are waiting for a processor.
    pub fn read(&mut self) -> Option<f64> {
        let mut times = [FILETIME::default(); 3];
        let [idle, kernel, user] = &mut times;
        // SAFETY: the output pointers are valid.
        if unsafe { GetSystemTimes(idle, kernel, user) } == 0 {
            return None;
        }
        let [idle, kernel, user] =
            times.map(|time| u64::from(time.dwHighDateTime) << 32 | u64::from(time.dwLowDateTime));
        // The kernel's time includes the idle time.
        let before = std::mem::replace(&mut self.0, (idle, kernel + user));
        let (idle, all) = (idle - before.0, kernel + user - before.1);
        let busy = all.saturating_sub(idle) as f64 / all.max(1) as f64;
        Some(busy * std::thread::available_parallelism().map_or(1, usize::from) as f64)
    }
}

pub fn disk(path: &Path) -> io::Result<DiskSpace> {
    // `GetDiskFreeSpaceExW` accepts only directories, so use a file's parent directory.
    let directory = if path.is_file() { path.parent().unwrap_or(path) } else { path };
    // `join("")` appends a trailing separator, which Windows requires for the path of a network share.
    let name: Vec<u16> = directory.join("").as_os_str().encode_wide().chain([0]).collect();
    let mut disk = DiskSpace { bytes: 0, free_bytes: 0 };
    // SAFETY: the name is NUL-terminated and the output pointers are valid.
    let result = unsafe { GetDiskFreeSpaceExW(name.as_ptr(), &mut disk.free_bytes, &mut disk.bytes, ptr::null_mut()) };
    if result != 0 { Ok(disk) } else { Err(io::Error::last_os_error()) }
}
