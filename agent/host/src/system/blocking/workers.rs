//! Reuses the threads of blocking calls, because starting a thread costs more than most calls.
//!
//! tokio's blocking pool does not fit: its runtime would wait for a hung call at shutdown.

use std::{
    io,
    sync::mpsc,
    thread::{self, ThreadId},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime;

const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Job = Box<dyn FnOnce() + Send>;

struct IdleWorker {
    /// A worker serves only the runtime that started it, whose namespaces it has inherited.
    runtime: runtime::Id,
    thread: ThreadId,
    jobs: mpsc::Sender<Job>,
}

fn idle_workers() -> MutexGuard<'static, Vec<IdleWorker>> {
    static IDLE: Mutex<Vec<IdleWorker>> = Mutex::new(Vec::new());
    IDLE.lock()
}

/// Starts the job at once, on an idle thread if there is one.
pub(super) fn start(job: Job) -> io::Result<()> {
    let runtime = runtime::Handle::current().id();
    let mut idle = idle_workers();
    // Take the most recently used worker, so that the others time out.
    let worker = idle.iter().rposition(|worker| worker.runtime == runtime).map(|index| idle.remove(index));
    drop(idle);
    match worker {
        Some(worker) => worker.jobs.send(job).map_err(|_| io::Error::other("an idle thread has exited")),
        None => start_on_new_thread(move || serve(runtime, job)),
    }
}

pub(super) fn start_on_new_thread(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("call".to_owned()).spawn(job).map(drop)
}

fn serve(runtime: runtime::Id, first: Job) {
    let (thread, mut next) = (thread::current().id(), Some(first));
    while let Some(job) = next {
        job();
        let (jobs, receiver) = mpsc::channel();
        idle_workers().push(IdleWorker { runtime, thread, jobs });
        next = receiver.recv_timeout(IDLE_TIMEOUT).ok().or_else(|| {
            // This closes the channel, unless a caller has just taken this worker.
            idle_workers().retain(|worker| worker.thread != thread);
            receiver.recv().ok()
        });
    }
}
