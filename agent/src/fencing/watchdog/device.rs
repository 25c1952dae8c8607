//! The Linux watchdog device: open, set the timeout, feed, disarm.
//!
//! Drivers differ in each of these: some adjust the requested timeout, some are held by another process, and some
//! cannot be disarmed. [`WatchdogDevice`] is the interface that the agent needs; the tests mock all of these behaviors.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, OpenOptionsExt},
    },
    path::Path,
};

use baton_model::time::TimeSpan;

use super::{WatchdogDevice, WatchdogOptions};

const KEEPALIVE: &[u8] = b"\0";
/// Writing this before closing disarms the watchdog, if the driver supports it.
const MAGIC_CLOSE: &[u8] = b"V";
/// The ioctl that reads `struct watchdog_info`, which holds two numbers and the driver's name. Defined in
/// linux/watchdog.h as `_IOR('W', 0, struct watchdog_info)`.
const WDIOC_GETSUPPORT: libc::Ioctl = 0x8028_5700_u32 as libc::Ioctl;
const INFO_BYTES: usize = 40;
const NAME_OFFSET: usize = 8;
/// Option flags from linux/watchdog.h.
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const WDIOF_ALARMONLY: u32 = 0x0400;
/// The ioctls that set and read the timeout. Defined in linux/watchdog.h as `_IOWR('W', 6, int)` and `_IOR('W', 7,
/// int)`.
const WDIOC_SETTIMEOUT: libc::Ioctl = 0xC004_5706_u32 as libc::Ioctl;
const WDIOC_GETTIMEOUT: libc::Ioctl = 0x8004_5707_u32 as libc::Ioctl;

/// Returns the invalid configuration key and the reason, if any.
pub fn validate_options(options: &WatchdogOptions) -> Option<(&'static str, &'static str)> {
    (!options.device.is_absolute()).then_some(("watchdog.device", "must be an absolute path"))
}

pub fn open(path: &Path) -> io::Result<Box<dyn WatchdogDevice>> {
    Ok(Box::new(KernelWatchdog::open(path)?))
}

/// A kernel watchdog device, or a FIFO that stands in for one.
pub struct KernelWatchdog {
    file: File,
    supports_timeout: bool,
    nowayout: bool,
    limitation: Option<&'static str>,
}

impl KernelWatchdog {
    pub fn open(path: &Path) -> io::Result<Self> {
        let kind = std::fs::metadata(path)?.file_type();
        if !kind.is_char_device() && !kind.is_fifo() {
            // Writing to the device path while no watchdog driver is loaded creates a regular file there.
            return Err(io::Error::other("the watchdog path is a regular file, not a device; remove the file"));
        }
        // `O_NONBLOCK` makes opening a FIFO without a reader fail instead of blocking.
        let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
        let file = OpenOptions::new().write(true).custom_flags(flags).open(path).map_err(|error| {
            match error.raw_os_error() {
                Some(libc::EBUSY) => {
                    io::Error::other("another program holds it (RuntimeWatchdogSec of systemd, or sbd)")
                }
                _ => error,
            }
        })?;
        let mut device = Self {
            file,
            supports_timeout: kind.is_char_device(),
            nowayout: is_nowayout_device(path),
            limitation: None,
        };
        device.limitation = device
            .info()
            .and_then(|[a, b, c, d, ..]| driver_limitation(u32::from_ne_bytes([a, b, c, d]), device.nowayout));
        Ok(device)
    }

    /// Returns the driver's `watchdog_info`: option flags first, name last.
    fn info(&self) -> Option<[u8; INFO_BYTES]> {
        let mut info = [0_u8; INFO_BYTES];
        // SAFETY: the descriptor is open, and the ioctl writes at most `INFO_BYTES` bytes, the size of `info`.
        let done = unsafe { libc::ioctl(self.file.as_raw_fd(), WDIOC_GETSUPPORT, info.as_mut_ptr()) };
        (done == 0).then_some(info)
    }

    /// The driver's name, or an empty string if it does not report one.
    fn driver(&self) -> String {
        let info = self.info().unwrap_or([0; INFO_BYTES]);
        let name = info[NAME_OFFSET..].split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }

    fn call(&self, request: libc::Ioctl, mut seconds: libc::c_int) -> io::Result<libc::c_int> {
        // SAFETY: the descriptor is open, and both requests read or write one int.
        let done = unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw mut seconds) };
        if done == 0 { Ok(seconds) } else { Err(io::Error::last_os_error()) }
    }
}

impl WatchdogDevice for KernelWatchdog {
    /// Rounds the timeout down to whole seconds, because an earlier reset is safe.
    fn set_timeout(&mut self, requested: TimeSpan) -> io::Result<TimeSpan> {
        if !self.supports_timeout {
            return Ok(requested);
        }
        let seconds = libc::c_int::try_from((requested.0 / 1_000).max(1)).unwrap_or(libc::c_int::MAX);
        let set = self.call(WDIOC_SETTIMEOUT, seconds);
        // Read back the timeout in effect, because the driver may have rejected the new one. If reading fails, use the
        // value that `WDIOC_SETTIMEOUT` returned.
        let known = self.call(WDIOC_GETTIMEOUT, 0).or(set)?;
        Ok(TimeSpan::from_secs(u64::try_from(known).unwrap_or(0)))
    }

    fn feed(&mut self) -> io::Result<()> {
        match self.file.write(KEEPALIVE) {
            // The FIFO is full, so its reader already has unread keepalives.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            written => written.map(drop),
        }
    }

    fn disarm(&mut self) -> io::Result<()> {
        self.file.write(MAGIC_CLOSE).map(drop)
    }

    fn is_nowayout(&self) -> bool {
        self.nowayout
    }

    /// Returns true for Intel's iTCO watchdog. It resets the host only when its timeout expires for the second time,
    /// although some firmware resets on the first.
    ///
    /// This does not depend on the kernel version. Linux 5.14 compensated for the second timeout, but the change was
    /// reverted ("Revert watchdog: iTCO_wdt: Account for rebooting on second timeout", 2021).
    fn may_expire_twice(&self) -> bool {
        self.supports_timeout && self.driver() == "iTCO_wdt"
    }

    fn limitation(&self) -> Option<&'static str> {
        self.limitation
    }
}

/// Explains why a driver with these flags would not reset the host after the agent dies. The kernel disarms a driver
/// without "magic close" support as soon as the process that holds the device exits.
pub(super) fn driver_limitation(flags: u32, nowayout: bool) -> Option<&'static str> {
    if flags & WDIOF_ALARMONLY != 0 {
        Some("its driver only raises an alarm, and never resets the host")
    } else if flags & WDIOF_MAGICCLOSE == 0 && !nowayout {
        Some("its driver disarms it when the agent dies")
    } else {
        None
    }
}

/// Whether the path is a device that cannot be disarmed once opened.
pub(super) fn is_nowayout_device(path: &Path) -> bool {
    let is_device = std::fs::metadata(path).is_ok_and(|found| found.file_type().is_char_device());
    is_device && has_nowayout(path, Path::new("/sys"))
}

/// Whether the driver was built or loaded with `nowayout`, which means that it cannot be disarmed. Returns true if this
/// is unknown, because closing such a device would reset the host. `sys` is the sysfs root.
pub(super) fn has_nowayout(device: &Path, sys: &Path) -> bool {
    let real = device.canonicalize().unwrap_or_else(|_| device.to_owned());
    let name = real.file_name().and_then(|name| name.to_str()).unwrap_or("watchdog");
    let read = |path: &str| std::fs::read_to_string(sys.join(path)).ok();
    let value = match name {
        // `/dev/watchdog` is normally an alias for `watchdog0`. It can also belong to a driver such as IPMI, which does
        // not appear under `/sys/class/watchdog`.
        "watchdog" => {
            read("class/watchdog/watchdog0/nowayout").or_else(|| read("module/ipmi_watchdog/parameters/nowayout"))
        }
        name => read(&format!("class/watchdog/{name}/nowayout")),
    };
    value.is_none_or(|value| !matches!(value.trim(), "0" | "N"))
}
