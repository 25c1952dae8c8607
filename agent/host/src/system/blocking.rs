//! Runs blocking calls that may never return, such as I/O on a dead network share, a directory service lookup, or
//! inspecting a process that is stuck in the kernel.
//!
//! A system call cannot be timed out, so each call gets its own thread. Heartbeats, lease renewals and fencing keep
//! running meanwhile. The caller waits as long as the call makes progress. A hung call keeps its thread until the
//! kernel releases it. Later calls to the same path fail immediately, so a dead share ties up only a few threads.
//!
//! The agent's state directory is not accessed through this module, because an agent that cannot write its journal must
//! not act.

use std::{
    any::Any,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use baton_model::outcome::Fault;
use futures::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use tokio::{runtime, sync::oneshot, time::timeout};

use super::resources;

mod workers;

/// The default time that a blocking call may spend on one path without progress before it counts as hung.
pub const IO_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum that [`io_timeout`] returns. On a busy host any operation may take this long.
const IO_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum number of threads for blocking calls in one async runtime. Further calls fail with
/// [`BlockingCallError::TooManyCalls`]. Normal operation needs fewer threads. The limit keeps hung calls from runbook
/// tasks from using up the resources that fencing needs.
const CALLS_MAX: usize = 256;
/// Maximum number of calls that [`detect_hung_paths`] runs concurrently. It is below [`CALLS_MAX`], so that threads
/// remain for other calls.
const CONCURRENCY_MAX: usize = 64;
/// Interval between checks for whether another call has finished with a file.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Files are read in chunks of this size. A read counts as hung only if no new chunk arrives.
const READ_CHUNK_BYTES: u64 = 1 << 20;
/// Maximum buffer size to preallocate for a file.
const PREALLOCATE_BYTES_MAX: u64 = 64 << 20;

/// All blocking calls in progress.
static CALLS: Mutex<Vec<RunningBlockingCall>> = Mutex::new(Vec::new());
static NEXT_CALL_ID: AtomicU64 = AtomicU64::new(0);

struct RunningBlockingCall {
    id: u64,
    runtime: runtime::Id,
    /// The path being read or written, or `None` while the call only computes.
    path: Option<PathBuf>,
    /// When the call started accessing its current path, or last made progress on it.
    since: Instant,
    /// Whether the call is writing to the path.
    writes: bool,
    /// Whether the call holds a large file in memory.
    is_large: bool,
    /// Whether the caller has stopped waiting.
    abandoned: bool,
}

impl RunningBlockingCall {
    fn is_hung(&self, stall_timeout: Duration) -> bool {
        self.path.is_some() && !self.writes && self.since.elapsed() >= stall_timeout
    }
}

fn calls() -> MutexGuard<'static, Vec<RunningBlockingCall>> {
    CALLS.lock()
}

/// Why a blocking call produced no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlockingCallError {
    #[error("timed out accessing {}", .0.display())]
    Hung(PathBuf),
    #[error("limit reached: {} file, account and process lookups on this host are hung or in progress", CALLS_MAX)]
    TooManyCalls,
    #[error("cannot start a thread: {0}")]
    NoThread(String),
    #[error("cannot read this host's process table: {0}")]
    Processes(String),
}

impl From<BlockingCallError> for Fault {
    fn from(error: BlockingCallError) -> Self {
        let message = error.to_string();
        match error {
            BlockingCallError::Hung(_) => Fault::new(btn::SYSTEM_CALL_BLOCKED, message, HUNG_PATH_REMEDY),
            BlockingCallError::TooManyCalls | BlockingCallError::NoThread(_) => {
                let remedy =
                    "Check which network share or directory service is not responding on the host, then retry.";
                Fault::new(btn::TOO_MANY_BLOCKED_CALLS, message, remedy)
            }
            BlockingCallError::Processes(_) => {
                let remedy = format!("If too many files are open, {}. Then retry.", resources::OPEN_FILES_REMEDY);
                Fault::new(btn::TOO_MANY_BLOCKED_CALLS, message, remedy)
            }
        }
    }
}

const HUNG_PATH_REMEDY: &str =
    "Check on the host whether the file server is responding. Restore it or unmount the share, then retry.";

/// Converts an I/O timeout, which indicates a hung path, to a user-facing error. Returns `None` for any other I/O
/// error.
pub fn hung_path_fault(error: &io::Error, message: &str) -> Option<Fault> {
    (error.kind() == io::ErrorKind::TimedOut).then(|| Fault::new(btn::SYSTEM_CALL_BLOCKED, message, HUNG_PATH_REMEDY))
}

/// Returns how long an I/O call may make no progress before it counts as hung. `time` is the caller's remaining time.
/// The result is about a third of that, so that the rest remains for later work.
pub fn io_timeout(time: Duration) -> Duration {
    (time / 3).clamp(IO_TIMEOUT_MIN, IO_TIMEOUT)
}

/// Runs a blocking call on its own thread, with no total time limit. The call must report each path to
/// [`BlockingCallHandle::enter`] before it accesses the path. This function fails if the call then makes no progress on
/// that path for `stall_timeout`.
///
/// Once this future has been dropped or has timed out, the call gets an error the next time it calls `enter`.
pub async fn run_blocking_call<T: Send + 'static>(
    stall_timeout: Duration,
    call: impl FnOnce(&BlockingCallHandle) -> T + Send + 'static,
) -> Result<T, BlockingCallError> {
    run_with(workers::start, stall_timeout, call).await
}

/// Like [`run_blocking_call`], for a caller that reports a hung call like any other I/O error.
pub async fn run_blocking_io<T: Send + 'static>(
    stall_timeout: Duration,
    call: impl FnOnce(&BlockingCallHandle) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run_blocking_call(stall_timeout, call).await.map_err(io::Error::other)?
}

/// Like [`run_blocking_call`], on a thread that is not reused. For calls that change the thread, such as its user.
pub async fn run_on_new_thread<T: Send + 'static>(
    stall_timeout: Duration,
    call: impl FnOnce(&BlockingCallHandle) -> T + Send + 'static,
) -> Result<T, BlockingCallError> {
    run_with(workers::start_on_new_thread, stall_timeout, call).await
}

/// Like [`run_blocking_call`], but restarts the call each time it hangs on a path. On the next attempt,
/// [`BlockingCallHandle::enter`] fails for that path, so the call can skip it.
pub async fn run_skipping_hung_paths<T: Send + 'static>(
    stall_timeout: Duration,
    call: impl Fn(&BlockingCallHandle) -> T + Clone + Send + 'static,
) -> Result<T, BlockingCallError> {
    loop {
        match run_blocking_call(stall_timeout, call.clone()).await {
            // The hung attempt stays in `CALLS`, so the next attempt knows to skip that path.
            Err(BlockingCallError::Hung(_)) => {}
            result => return result,
        }
    }
}

/// Finds the paths that hang, by running `call` on all items of `list`. The calls run concurrently, so finding many
/// hung paths takes about as long as finding one. Later calls to those paths fail immediately.
pub async fn detect_hung_paths<T: Send + 'static>(
    stall_timeout: Duration,
    list: Vec<T>,
    call: impl Fn(&BlockingCallHandle, T) + Clone + Send + 'static,
) {
    let pending = list.into_iter().map(move |item| {
        let call = call.clone();
        run_blocking_call(stall_timeout, move |own: &BlockingCallHandle| call(own, item))
    });
    let mut result = stream::iter(pending).buffer_unordered(CONCURRENCY_MAX);
    while result.next().await.is_some() {}
}

/// Like [`run_blocking_call`], but keeps the thread alive until the sender of `until` is dropped.
pub async fn run_and_keep_thread<T: Send + 'static>(
    stall_timeout: Duration,
    until: mpsc::Receiver<()>,
    call: impl FnOnce(&BlockingCallHandle) -> T + Send + 'static,
) -> Result<T, BlockingCallError> {
    let start = |job: workers::Job| {
        workers::start(Box::new(move || {
            job();
            let _ = until.recv();
        }))
    };
    run_with(start, stall_timeout, call).await
}

async fn run_with<T: Send + 'static>(
    start: impl FnOnce(workers::Job) -> io::Result<()>,
    stall_timeout: Duration,
    call: impl FnOnce(&BlockingCallHandle) -> T + Send + 'static,
) -> Result<T, BlockingCallError> {
    let result = run_boxed(start, stall_timeout, Box::new(move |handle| Box::new(call(handle)))).await?;
    Ok(*result.downcast().expect("the call returns this type"))
}

type BoxedCall = Box<dyn FnOnce(&BlockingCallHandle) -> Box<dyn Any + Send> + Send>;

/// Not generic over the call, so that the binary does not contain a copy for each of the many callers.
async fn run_boxed(
    start: impl FnOnce(workers::Job) -> io::Result<()>,
    stall_timeout: Duration,
    call: BoxedCall,
) -> Result<Box<dyn Any + Send>, BlockingCallError> {
    let waiter = BlockingCallRegistration::begin()?;
    let own = BlockingCallHandle { id: waiter.0, stall_timeout };
    let (sender, mut receiver) = oneshot::channel();
    let thread = start(Box::new(move || {
        let result = call(&own);
        // Remove this call from the registry before sending its result. Otherwise the caller's next call could see this
        // one as still accessing its path.
        drop(own);
        let _ = sender.send(result);
    }));
    thread.map_err(|error| BlockingCallError::NoThread(error.to_string()))?;
    loop {
        match timeout(waiter.left(stall_timeout), &mut receiver).await {
            Ok(result) => return Ok(result.expect("a panicking call has already printed its message")),
            Err(_) => {
                if let Some(target) = waiter.hung_path(stall_timeout) {
                    return Err(BlockingCallError::Hung(target));
                }
            }
        }
    }
}

/// Reads a file that may be on a network share.
pub async fn read(path: &Path) -> io::Result<Vec<u8>> {
    let path = path.to_owned();
    run_blocking_call(IO_TIMEOUT, move |call| call.read(&path))
        .await
        .map_err(|error| io::Error::new(io::ErrorKind::TimedOut, error))?
}

/// The caller's handle to a blocking call. Dropping it marks the call as abandoned.
struct BlockingCallRegistration(u64);

impl BlockingCallRegistration {
    fn begin() -> Result<Self, BlockingCallError> {
        let runtime = runtime::Handle::current().id();
        let mut calls = calls();
        if calls.iter().filter(|call| call.runtime == runtime).count() >= CALLS_MAX {
            return Err(BlockingCallError::TooManyCalls);
        }
        let id = NEXT_CALL_ID.fetch_add(1, Ordering::Relaxed);
        let since = Instant::now();
        calls.push(RunningBlockingCall {
            id,
            runtime,
            path: None,
            since,
            writes: false,
            is_large: false,
            abandoned: false,
        });
        Ok(Self(id))
    }

    /// Time until the call counts as hung, if it makes no progress.
    fn left(&self, stall_timeout: Duration) -> Duration {
        let calls = calls();
        match calls.iter().find(|call| call.id == self.0 && call.path.is_some() && !call.writes) {
            Some(call) => stall_timeout.saturating_sub(call.since.elapsed()),
            None => stall_timeout,
        }
    }

    fn hung_path(&self, stall_timeout: Duration) -> Option<PathBuf> {
        calls().iter().find(|call| call.id == self.0 && call.is_hung(stall_timeout)).and_then(|call| call.path.clone())
    }
}

impl Drop for BlockingCallRegistration {
    fn drop(&mut self) {
        if let Some(call) = calls().iter_mut().find(|call| call.id == self.0) {
            call.abandoned = true;
        }
    }
}

/// The handle through which a blocking call reports its progress. Only the call's own thread uses it.
pub struct BlockingCallHandle {
    id: u64,
    stall_timeout: Duration,
}

impl BlockingCallHandle {
    /// Records that the call is about to access `target`, or has made progress on it.
    ///
    /// Fails with `TimedOut` if another call has been stuck on the same path for at least this call's `stall_timeout`.
    /// Fails with a different error if the caller is no longer waiting for this call's result.
    pub fn enter(&self, target: &Path) -> io::Result<()> {
        self.enter_path(target, false)
    }

    /// Records that the call is about to write to `target`. Unlike reads, writes never time out. Calls that read the
    /// same path wait for the write, so that they never see a partly written file.
    pub fn write(&self, target: &Path) -> io::Result<()> {
        self.enter_path(target, true)
    }

    /// Records that the call is no longer accessing any path.
    pub fn leave(&self) {
        if let Some(own) = calls().iter_mut().find(|call| call.id == self.id) {
            own.path = None;
            own.writes = false;
        }
    }

    /// Waits until no other call holds a large file in memory, to limit memory use. Abandoned calls do not count.
    pub fn acquire_large_file_slot(&self) -> io::Result<()> {
        self.leave();
        loop {
            let mut calls = calls();
            let taken = calls.iter().any(|call| call.id != self.id && call.is_large && !call.abandoned);
            let own = active_entry(&mut calls, self.id)?;
            if !taken {
                own.is_large = true;
                return Ok(());
            }
            drop(calls);
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Reads a file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.enter(path)?;
        let mut file = File::open(path)?;
        let capacity = file.metadata()?.len().min(PREALLOCATE_BYTES_MAX) as usize;
        let mut bytes = Vec::with_capacity(capacity);
        while (&mut file).take(READ_CHUNK_BYTES).read_to_end(&mut bytes)? > 0 {
            self.enter(path)?;
        }
        Ok(bytes)
    }

    fn enter_path(&self, target: &Path, writes: bool) -> io::Result<()> {
        let started = Instant::now();
        loop {
            let mut calls = calls();
            let (mut is_being_written, mut hung_at) = (false, None);
            for other in calls.iter().filter(|call| call.id != self.id) {
                let Some(at) = other.path.as_deref() else { continue };
                is_being_written |= other.writes && at == target;
                if target.starts_with(at) && other.is_hung(self.stall_timeout) {
                    hung_at = Some(at.to_owned());
                }
            }
            if is_being_written && started.elapsed() >= self.stall_timeout {
                hung_at = Some(target.to_owned());
            }
            let own = active_entry(&mut calls, self.id)?;
            if let Some(at) = hung_at {
                own.path = None;
                return Err(io::Error::new(io::ErrorKind::TimedOut, BlockingCallError::Hung(at)));
            }
            own.path = Some(target.to_owned());
            own.since = if is_being_written { started } else { Instant::now() };
            own.writes = writes && !is_being_written;
            if !is_being_written {
                return Ok(());
            }
            drop(calls);
            thread::sleep(POLL_INTERVAL);
        }
    }
}

fn active_entry(calls: &mut [RunningBlockingCall], id: u64) -> io::Result<&mut RunningBlockingCall> {
    let own = calls.iter_mut().find(|call| call.id == id).expect("a call stays registered until its handle is dropped");
    if own.abandoned { Err(io::Error::other("the caller has stopped waiting for this call")) } else { Ok(own) }
}

impl Drop for BlockingCallHandle {
    fn drop(&mut self) {
        calls().retain(|call| call.id != self.id);
    }
}

#[cfg(test)]
mod tests;
