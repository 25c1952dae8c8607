//! Limits how many test environments run at once. The limit is either fixed or based on machine load.
//!
//! An environment mostly waits for an election or a server restart, so running too few leaves the CPUs idle. Running
//! too many delays the injected process kills, and their test cases must then be repeated. A new environment therefore
//! starts only while CPU time and memory are available. Environments start one at a time, because the load of a new one
//! takes a while to show.

use std::{
    fs,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::work_directory::available_kib;

/// The maximum number of concurrent test environments per CPU.
const MAX_ENVIRONMENTS_PER_CPU: usize = 4;
/// No new test environment starts while CPU utilization is above this fraction.
const BUSY_MAX: f64 = 0.75;
/// The free memory required to start another test environment, including its in-memory files.
const MEMORY_KIB: u64 = 3 * 1024 * 1024;
/// How long the machine's load is measured before another test environment starts.
const LOAD_SAMPLE_PERIOD: Duration = Duration::from_secs(3);

/// Admits test environments up to a fixed or load-based limit.
#[derive(Debug)]
pub struct TestEnvironmentLimiter {
    limit: usize,
    checks_load: bool,
    active: AtomicUsize,
    /// Ensures that only one test environment is starting at a time.
    admission_lock: Mutex<()>,
}

/// A permit to run one test environment, released on drop.
#[derive(Debug)]
pub struct TestEnvironmentPermit<'a>(&'a TestEnvironmentLimiter);

impl Drop for TestEnvironmentPermit<'_> {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

impl TestEnvironmentLimiter {
    /// Uses `jobs` as a fixed limit. If it is `None`, the limit depends on machine load.
    pub fn new(jobs: Option<usize>) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let limit = jobs.unwrap_or(MAX_ENVIRONMENTS_PER_CPU * processors).max(1);
        Self { limit, checks_load: jobs.is_none(), active: AtomicUsize::new(0), admission_lock: Mutex::new(()) }
    }

    /// Returns the maximum number of concurrent test environments.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Waits until another test environment may start. Returns `None` if no work is left.
    pub fn acquire(&self, is_done: impl Fn() -> bool) -> Option<TestEnvironmentPermit<'_>> {
        let _guard = self.admission_lock.lock().unwrap_or_else(PoisonError::into_inner);
        while !is_done() {
            if !self.checks_load
                || self.active.load(Ordering::Relaxed) == 0
                || has_spare_capacity(&MachineLoad::measure(LOAD_SAMPLE_PERIOD))
            {
                self.active.fetch_add(1, Ordering::Relaxed);
                return Some(TestEnvironmentPermit(self));
            }
        }
        None
    }
}

/// CPU and memory usage over a sampling period.
#[derive(Debug, Clone, Copy, PartialEq)]
struct MachineLoad {
    /// CPU utilization, from 0 to 1.
    busy: f64,
    available_kib: u64,
}

impl MachineLoad {
    /// Blocks for the sampling period. If the figures cannot be read, the machine counts as fully loaded.
    fn measure(period: Duration) -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let before = CpuTicks::parse(&read("/proc/stat"));
        std::thread::sleep(period);
        let busy =
            before.zip(CpuTicks::parse(&read("/proc/stat"))).map_or(1.0, |(before, now)| now.busy_since(&before));
        Self { busy, available_kib: available_kib(&read("/proc/meminfo")).unwrap_or(0) }
    }
}

fn has_spare_capacity(load: &MachineLoad) -> bool {
    load.busy < BUSY_MAX && load.available_kib > MEMORY_KIB
}

/// The time of all CPUs since boot, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CpuTicks {
    all: u64,
    idle: u64,
}

impl CpuTicks {
    /// Parses the first line of /proc/stat: `cpu  user nice system idle iowait irq softirq steal …`. Guest time is
    /// already included in `user`.
    fn parse(stat: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> =
            stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8).map(|one| one.parse().ok()).collect();
        let numbers = numbers.filter(|numbers| numbers.len() >= 5)?;
        Some(Self { all: numbers.iter().sum(), idle: numbers[3] + numbers[4] })
    }

    fn busy_since(&self, before: &Self) -> f64 {
        let all = self.all.saturating_sub(before.all);
        let idle = self.idle.saturating_sub(before.idle);
        if all == 0 { 1.0 } else { 1.0 - idle as f64 / all as f64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_utilization_is_non_idle_share_of_ticks() {
        let before = CpuTicks::parse("cpu  100 0 100 700 100 0 0 0 50 0\ncpu0 1 2 3\n").unwrap();
        let now = CpuTicks::parse("cpu  400 0 200 800 100 0 0 0 90 0\n").unwrap();
        assert_eq!(before, CpuTicks { all: 1_000, idle: 800 });
        assert!((now.busy_since(&before) - 0.8).abs() < 1e-9);
        assert!((now.busy_since(&now) - 1.0).abs() < 1e-9, "no time has passed");
        for nothing in ["", "intr 1", "cpu  1 2 x 4 5", "cpu  1 2"] {
            assert_eq!(CpuTicks::parse(nothing), None, "{nothing}");
        }
    }

    #[test]
    fn new_test_environment_requires_spare_cpu_and_memory() {
        let load = |busy, gib: u64| MachineLoad { busy, available_kib: gib * 1024 * 1024 };
        assert!(has_spare_capacity(&load(0.5, 8)));
        assert!(!has_spare_capacity(&load(0.9, 8)) && !has_spare_capacity(&load(0.5, 2)));
    }

    #[test]
    fn concurrency_limiter_grants_no_permit_once_all_work_is_done() {
        let gate = TestEnvironmentLimiter::new(Some(2));
        assert_eq!(gate.limit(), 2);
        let permits = [gate.acquire(|| false), gate.acquire(|| false)];
        assert!(permits.iter().all(Option::is_some) && gate.active.load(Ordering::Relaxed) == 2);
        drop(permits);
        assert_eq!(gate.active.load(Ordering::Relaxed), 0);
        assert!(gate.acquire(|| true).is_none());
        assert!(
            TestEnvironmentLimiter::new(Some(0)).limit() == 1
                && TestEnvironmentLimiter::new(None).limit() >= MAX_ENVIRONMENTS_PER_CPU
        );
        // The first test environment is admitted without checking the machine's load.
        assert!(TestEnvironmentLimiter::new(None).acquire(|| false).is_some());
    }
}
