//! Runs CPU-heavy work, such as parsing files or building plans and views, off the async threads that handle heartbeats
//! and leases. Concurrency is limited, so that many requests cannot starve the cluster of CPU and memory.
//!
//! This work must not hold the state lock, because that would block the log.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::block_in_place,
};

/// Maximum number of concurrent jobs. Others wait in a queue.
const CONCURRENT_JOBS_MAX: usize = 2;

static PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_JOBS_MAX);

/// Runs the work once fewer than `CONCURRENT_JOBS_MAX` jobs are running. If the caller is cancelled while waiting, the
/// work does not run.
pub async fn run_queued<T>(work: impl FnOnce() -> T) -> T {
    let _permit = match is_multi_threaded() {
        true => Some(PERMITS.acquire().await.expect("the semaphore is never closed")),
        false => None,
    };
    run_now(work)
}

/// Runs the work immediately, bypassing the queue, so that a failover never waits behind read-only requests.
pub fn run_now<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(test)]
    let work = || {
        tests::run_hook();
        work()
    };
    if is_multi_threaded() { block_in_place(work) } else { work() }
}

/// Whether the runtime has several threads. A simulation has only one, and its clock stands still during blocking work.
fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;

    thread_local! {
        static MEANWHILE: RefCell<Option<Box<dyn Fn()>>> = const { RefCell::new(None) };
    }

    /// Installs a hook that runs during every later blocking job on this thread.
    pub fn set_hook(hook: impl Fn() + 'static) {
        MEANWHILE.set(Some(Box::new(hook)));
    }

    pub(super) fn run_hook() {
        MEANWHILE.with_borrow(|hook| hook.iter().for_each(|hook| hook()));
    }
}
