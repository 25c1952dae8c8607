//! Tracks one simulated process from its start to its exit or crash.
//!
//! The simulated disk, network and hosts first check that the calling process is alive. A dead process cannot write,
//! send or change anything, not even from a destructor, because a real power loss runs no destructors.

use std::{
    cell::RefCell,
    panic,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

#[derive(Debug)]
pub struct SimulatedProcessInstance {
    pub name: String,
    dead: AtomicBool,
    /// The milliseconds for which the process must still stall because of a slow disk.
    stall_ms: AtomicU64,
    /// Panic messages, excluding the deliberate panics used to kill the process.
    panicked: Mutex<Vec<String>>,
}

impl SimulatedProcessInstance {
    pub fn start(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            dead: AtomicBool::new(false),
            stall_ms: AtomicU64::new(0),
            panicked: Mutex::default(),
        })
    }

    pub fn is_dead(&self) -> bool {
        self.dead.load(Ordering::SeqCst)
    }

    pub fn kill(&self) {
        self.dead.store(true, Ordering::SeqCst);
    }

    /// Kills the process from within. Does not return.
    pub fn abort_now(&self) -> ! {
        self.kill();
        panic::panic_any(SimulatedKillPanic)
    }

    pub fn stall(&self, ms: u64) {
        self.stall_ms.fetch_add(ms, Ordering::SeqCst);
    }

    pub fn take_stall(&self) -> u64 {
        self.stall_ms.swap(0, Ordering::SeqCst)
    }

    pub fn take_panics(&self) -> Vec<String> {
        std::mem::take(&mut *self.panicked.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The panic payload that kills a simulated process in the middle of its work.
struct SimulatedKillPanic;

thread_local! {
    static CURRENT: RefCell<Option<Arc<SimulatedProcessInstance>>> = const { RefCell::new(None) };
}

/// The currently running simulated process, or `None` while the simulator itself runs.
pub fn current() -> Option<Arc<SimulatedProcessInstance>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Runs a closure as the given process.
pub fn run_as<T>(life: &Arc<SimulatedProcessInstance>, run: impl FnOnce() -> T) -> T {
    let before = CURRENT.with_borrow_mut(|current| current.replace(life.clone()));
    let result = run();
    CURRENT.with_borrow_mut(|current| *current = before);
    result
}

/// Installs a hook that records panics of simulated processes for the invariant checks, instead of printing them.
pub fn install_panic_hook() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| match current() {
        Some(life) => {
            if !life.is_dead() {
                life.panicked.lock().unwrap_or_else(PoisonError::into_inner).push(info.to_string());
            }
        }
        None => usual(info),
    }));
}
