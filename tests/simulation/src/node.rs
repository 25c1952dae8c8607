//! A simulated node: its machine with clocks and power, its disk, and its current process.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use baton_agent::executor::failpoints::{Failpoint, FailpointHook};
use baton_platform::tls::ReloadableTlsIdentity;

use crate::{
    clock::{MachineClock, WallClockOffset},
    disk::SimulatedDisk,
    incarnation::SimulatedProcessInstance,
    process::SimulatedProcess,
    simulator::TICK_MS,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimulatedNodeKind {
    Coordinator,
    Agent,
    Operator,
}

pub struct SimulatedNode {
    pub name: String,
    pub kind: SimulatedNodeKind,
    pub node: usize,
    pub tls: Arc<ReloadableTlsIdentity>,
    pub disk: SimulatedDisk,
    pub process: Option<SimulatedProcess>,
    /// Receives the exit reason if the node's process exits without being killed.
    pub ended: ProcessExitReasonSlot,
    /// The tick at which a stopped process or machine restarts.
    pub up_at: Option<u64>,
    pub points: Arc<CrashPointTrigger>,
    /// How many ticks the machine stays powered off after an injected crash. If `None`, the crash kills only the
    /// process and the machine stays up.
    pub cut: Option<u64>,
    pub starts: u64,
    pub machine: SimulatedMachine,
}

/// The clocks and power state of a simulated machine.
#[derive(Default)]
pub struct SimulatedMachine {
    pub powered: bool,
    /// The machine is paused, including its clocks.
    pub paused: bool,
    pub has_watchdog: bool,
    pub offset: WallClockOffset,
    ppm: i64,
    carry: i64,
    /// The milliseconds since the machine booted, by its own clock. The next field, `lived_ms`, is the milliseconds
    /// since the simulation started.
    pub boot_ms: u64,
    pub lived_ms: u64,
    pub boots: u64,
    /// The value of the `boots` counter when an agent last ran on this machine. If the counter differs now, the machine
    /// has rebooted since.
    pub ran_in: Option<u64>,
}

impl SimulatedMachine {
    /// Creates a powered-on machine.
    pub fn running(has_watchdog: bool) -> Self {
        Self { powered: true, has_watchdog, ..Self::default() }
    }

    pub fn drift(&mut self, ppm: i64) {
        self.ppm = ppm;
    }

    /// Advances one tick. Returns the elapsed milliseconds on the machine's own clock.
    pub fn advance(&mut self) -> u64 {
        self.carry += self.ppm * TICK_MS as i64;
        let extra = self.carry / 1_000_000;
        self.carry -= extra * 1_000_000;
        let ms = TICK_MS.saturating_add_signed(extra);
        self.boot_ms += ms;
        self.lived_ms += ms;
        ms
    }

    /// Returns the clocks for a process that is being started. Call this inside that process's Tokio runtime.
    pub fn clock(&self) -> MachineClock {
        MachineClock {
            offset: self.offset.clone(),
            boot_ms: self.boot_ms,
            lived_ms: self.lived_ms,
            started: tokio::time::Instant::now(),
        }
    }
}

/// Holds the reason why a simulated process exited without being killed. All clones share the same value.
#[derive(Clone, Default)]
pub struct ProcessExitReasonSlot(Arc<Mutex<Option<String>>>);

impl ProcessExitReasonSlot {
    pub fn record(&self, result: Result<(), String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(result.err().unwrap_or_else(|| "exited normally".to_owned()));
    }

    pub fn take(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Kills a simulated agent when it reaches a chosen failpoint.
#[derive(Default)]
pub struct CrashPointTrigger {
    next: Mutex<Option<(Failpoint, u64, Arc<SimulatedProcessInstance>)>>,
    hit: AtomicBool,
}

pub const POINTS: [Failpoint; 6] = [
    Failpoint::Received,
    Failpoint::BeforeStarted,
    Failpoint::Started,
    Failpoint::Acted,
    Failpoint::BeforeFinished,
    Failpoint::Finished,
];

impl CrashPointTrigger {
    /// Arms the trigger to kill the agent at `point`, after letting it pass that point `n` times.
    pub fn arm(&self, point: Failpoint, n: u64, life: &Arc<SimulatedProcessInstance>) {
        *self.lock() = Some((point, n, life.clone()));
    }

    pub fn disarm(&self) {
        *self.lock() = None;
    }

    pub fn was_hit(&self) -> bool {
        self.hit.swap(false, Ordering::SeqCst)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(Failpoint, u64, Arc<SimulatedProcessInstance>)>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FailpointHook for CrashPointTrigger {
    fn at(&self, point: Failpoint) {
        let life = {
            let mut next = self.lock();
            match next.as_mut() {
                Some((wanted, n, _)) if *wanted == point && *n > 0 => {
                    *n -= 1;
                    return;
                }
                Some((wanted, _, _)) if *wanted == point => next.take().map(|(_, _, life)| life),
                _ => return,
            }
        };
        if let Some(life) = life.filter(|life| !life.is_dead()) {
            self.hit.store(true, Ordering::SeqCst);
            life.abort_now();
        }
    }
}
