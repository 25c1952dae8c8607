//! The ordered event trace of a simulation, for debugging and for comparing two executions.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{entropy, random_streams::NamedRandomStream};

/// Number of trailing lines retained to explain a failure without `--trace`.
const TAIL_LINES: usize = 60;

/// The event trace of a simulation. All clones write to the same trace.
#[derive(Clone, Default)]
pub struct SimulationTrace(Arc<Mutex<TraceBuffer>>);

#[derive(Default)]
struct TraceBuffer {
    /// Whether lines are printed as they are recorded.
    verbose: bool,
    lines: u64,
    digest: u64,
    last: VecDeque<String>,
}

impl SimulationTrace {
    pub fn enable_printing(&self) {
        self.lock().verbose = true;
    }

    pub fn is_printing(&self) -> bool {
        self.lock().verbose
    }

    pub fn record(&self, source: &str, message: impl AsRef<str>) {
        let us = entropy::now_us();
        let line = format!("{:>5}.{:02} {source:<8} {}", us / 1_000_000, us % 1_000_000 / 10_000, message.as_ref());
        let mut buffer = self.lock();
        buffer.lines += 1;
        buffer.digest = NamedRandomStream::of(buffer.digest, &[&line]).next_u64();
        if buffer.verbose {
            println!("{line}");
        }
        if buffer.last.len() == TAIL_LINES {
            buffer.last.pop_front();
        }
        buffer.last.push_back(line);
    }

    /// The number of lines so far, and a digest of all of them.
    pub fn digest(&self) -> (u64, u64) {
        let buffer = self.lock();
        (buffer.lines, buffer.digest)
    }

    pub fn last_lines(&self) -> Vec<String> {
        self.lock().last.iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, TraceBuffer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
