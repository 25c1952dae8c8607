//! A simulated process, which runs Baton's real, unmodified code on its own Tokio runtime.
//!
//! Time on that runtime advances only when the simulator says so. The simulator also uses the runtime to kill the
//! process, pause it and skew its clock.

use std::{future::Future, sync::Arc, time::Duration};

use tokio::{runtime::Runtime, time::Instant};

use crate::incarnation::{self, SimulatedProcessInstance};

pub struct SimulatedProcess {
    pub incarnation: Arc<SimulatedProcessInstance>,
    runtime: Option<Runtime>,
    started: Instant,
    uptime: Duration,
    /// How much longer the process stays paused, in milliseconds of its machine's clock.
    pub stalled_ms: u64,
}

impl SimulatedProcess {
    /// Starts a simulated process. `begin` creates the future that the process runs. `begin` is called inside the new
    /// runtime, so it can read that runtime's clock.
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

    /// Runs the process for `ms` milliseconds of simulated time. If the process was paused, all the time that it missed
    /// elapses at once.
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
    /// Kills the process before shutting down its runtime, so that its destructors cannot affect the simulation.
    fn drop(&mut self) {
        self.incarnation.kill();
        if let Some(runtime) = self.runtime.take() {
            incarnation::run_as(&self.incarnation, || runtime.shutdown_background());
        }
    }
}
