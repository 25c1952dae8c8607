//! A simulated process: its own runtime, on which time advances only under the simulator's control.
//!
//! The simulator kills it, pauses it and skews its clock through that runtime. It runs the real, unmodified product
//! code.

use std::{future::Future, sync::Arc, time::Duration};

use tokio::{runtime::Runtime, time::Instant};

use crate::incarnation::{self, SimulatedProcessInstance};

pub struct SimulatedProcess {
    pub incarnation: Arc<SimulatedProcessInstance>,
    runtime: Option<Runtime>,
    started: Instant,
    uptime: Duration,
    /// Remaining pause time, in milliseconds of its machine's clock.
    pub stalled_ms: u64,
}

impl SimulatedProcess {
    /// `begin` creates the program's future. It is called inside the runtime, where the clock is available.
    pub fn start<F>(life: Arc<SimulatedProcessInstance>, begin: impl FnOnce() -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs only memory");
        let started = incarnation::run_as(&life, || {
            runtime.block_on(async {
                let started = Instant::now();
                tokio::spawn(begin());
                started
            })
        });
        Self { incarnation: life, runtime: Some(runtime), started, uptime: Duration::ZERO, stalled_ms: 0 }
    }

    /// Advances the process by `ms`. After a pause, all missed time elapses at once.
    pub fn advance(&mut self, ms: u64) {
        self.uptime += Duration::from_millis(ms);
        let Some(runtime) = &self.runtime else { return };
        if self.stalled_ms > 0 {
            self.stalled_ms = self.stalled_ms.saturating_sub(ms);
            return;
        }
        let until = self.started + self.uptime;
        incarnation::run_as(&self.incarnation, || {
            runtime.block_on(async {
                let behind = until.saturating_duration_since(Instant::now());
                if behind > Duration::from_millis(2 * ms) {
                    tokio::time::advance(behind - Duration::from_millis(ms)).await;
                }
                tokio::time::sleep_until(until).await;
            });
        });
        self.stalled_ms += self.incarnation.take_stall();
    }
}

impl Drop for SimulatedProcess {
    /// Kills the process. Its destructors have no observable effect.
    fn drop(&mut self) {
        self.incarnation.kill();
        if let Some(runtime) = self.runtime.take() {
            incarnation::run_as(&self.incarnation, || runtime.shutdown_background());
        }
    }
}
