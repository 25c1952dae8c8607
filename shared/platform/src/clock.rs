//! Injectable clocks, so that tests and simulations control time.
//!
//! Decision logic never reads a clock. It takes milliseconds as a parameter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::os;

/// A machine's clocks. Values from different clocks must not be compared.
pub trait Clock: Send + Sync + 'static {
    /// Wall clock time in Unix milliseconds, for display. It can jump in either direction, so never use it to measure
    /// durations.
    fn now_unix_ms(&self) -> u64;

    /// Monotonic milliseconds since an arbitrary point in this process. Used for deadlines.
    fn monotonic_ms(&self) -> u64;

    /// Monotonic milliseconds since boot, including time in suspend. Used for leases, which keep expiring while the
    /// machine is suspended.
    fn boot_ms(&self) -> u64;

    /// The hardware clock (RTC) in milliseconds, or `None` if there is none. It keeps running while a hypervisor pauses
    /// the machine. It has one-second resolution, can be set, may be hours off, and is slow to read.
    fn hardware_ms(&self) -> Option<u64> {
        None
    }
}

/// The real system clocks.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    // Use tokio's `Instant` instead of std's. They agree in production, but tokio's also follows paused or simulated
    // time in tests.
    started: tokio::time::Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts at 0.
    pub fn new() -> Self {
        Self { started: tokio::time::Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn now_unix_ms(&self) -> u64 {
        // Return 0 if the system clock is set before 1970, because an obviously wrong timestamp is better than a crash.
        SystemTime::now().duration_since(UNIX_EPOCH).map(|since| since.as_millis() as u64).unwrap_or_default()
    }

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn boot_ms(&self) -> u64 {
        os::boot_ms()
    }

    fn hardware_ms(&self) -> Option<u64> {
        os::hardware_ms()
    }
}

/// A test clock that only advances when told to. Clones share the same time.
#[derive(Debug, Clone, Default)]
pub struct ManualClock {
    times: Arc<ManualClockState>,
}

#[derive(Debug, Default)]
struct ManualClockState {
    unix_ms: AtomicU64,
    monotonic_ms: AtomicU64,
}

impl ManualClock {
    /// Creates a clock at this wall time, with monotonic time 0.
    pub fn at_unix_ms(unix_ms: u64) -> Self {
        let clock = Self::default();
        clock.set_unix_ms(unix_ms);
        clock
    }

    /// Advances both the wall clock and the monotonic clock.
    pub fn advance_ms(&self, by_ms: u64) {
        self.times.unix_ms.fetch_add(by_ms, Ordering::SeqCst);
        self.times.monotonic_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// Sets only the wall clock, as an administrator or NTP would.
    pub fn set_unix_ms(&self, unix_ms: u64) {
        self.times.unix_ms.store(unix_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now_unix_ms(&self) -> u64 {
        self.times.unix_ms.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> u64 {
        self.times.monotonic_ms.load(Ordering::SeqCst)
    }

    fn boot_ms(&self) -> u64 {
        self.monotonic_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_wall_clock_back_leaves_monotonic_clock_unchanged() {
        let clock = ManualClock::at_unix_ms(10_000);
        let other = clock.clone();
        clock.advance_ms(500);
        assert_eq!((other.now_unix_ms(), other.monotonic_ms()), (10_500, 500));
        clock.set_unix_ms(1);
        assert_eq!((other.now_unix_ms(), other.monotonic_ms()), (1, 500));
    }

    #[test]
    fn system_clock_is_plausible_and_monotonic() {
        let clock = SystemClock::new();
        assert!(clock.now_unix_ms() > 1_600_000_000_000);
        let first = clock.monotonic_ms();
        assert!(clock.monotonic_ms() >= first);
        let first = clock.boot_ms();
        assert!(first > 0 && clock.boot_ms() >= first);
    }
}
