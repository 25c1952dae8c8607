//! A simulated machine's clocks. They count local time, which drifts, jumps and resets on reboot.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use baton_platform::clock::Clock;
use tokio::time::Instant;

use crate::entropy::BEGIN_UNIX_MS;

/// The offset of a machine's wall clock from true simulated time. All clones share the same offset.
#[derive(Debug, Clone, Default)]
pub struct WallClockOffset(Arc<AtomicI64>);

impl WallClockOffset {
    pub fn set_ms(&self, ms: i64) {
        self.0.store(ms, Ordering::SeqCst);
    }
}

/// A simulated machine's clocks, as seen by one process. Create and read this value inside that process's Tokio
/// runtime.
#[derive(Debug, Clone)]
pub struct MachineClock {
    pub offset: WallClockOffset,
    /// The machine's uptime when this process started, in milliseconds of the machine's own clock. The next field,
    /// `lived_ms`, is the same moment measured from the start of the simulation.
    pub boot_ms: u64,
    pub lived_ms: u64,
    pub started: Instant,
}

impl MachineClock {
    fn elapsed_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

impl Clock for MachineClock {
    fn now_unix_ms(&self) -> u64 {
        (BEGIN_UNIX_MS + self.lived_ms + self.elapsed_ms()).saturating_add_signed(self.offset.0.load(Ordering::SeqCst))
    }

    fn monotonic_ms(&self) -> u64 {
        self.elapsed_ms()
    }

    fn boot_ms(&self) -> u64 {
        self.boot_ms + self.elapsed_ms()
    }
}
