//! The guard: stops exclusive components where they must not run, with or without a network, and watches the health of
//! all components.
//!
//! Nobody orders it. It acts on the assignments on this host's disk and on the clock. It has a thread of its own, so
//! that a slow disk or a slow task cannot delay the stop when a lease expires. It never starts anything.

use std::{collections::HashMap, sync::Arc, thread, time::Duration};

use baton_model::{assignment::Watched, ids::HostName};
use baton_platform::{clock::Clock, random::Random};
use tokio::{
    runtime::{self, Handle},
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    assignments::shortest_stop,
    executor,
    host_state::{Backing, Duty, HostState, Key, WatchdogDemand},
    performer::Performer,
    permits::PermitFiles,
    shared_state::SharedHostState,
    watchdog::Watchdog,
};

mod recorder;
mod force;
mod health;
mod pauses;
mod component;

use component::ComponentGuard;
use recorder::Recorder;

/// The longest pause between two looks at the clock, if a group here has a lease.
const TICK: Duration = Duration::from_millis(100);
/// The shortest pause. Without it, a moment that has not quite come would be awaited in a busy loop.
const TICK_MIN: Duration = Duration::from_millis(1);
/// The pause if no group here has a lease.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// At most so many events of the guard wait for the journal.
const ACCOUNTS_MAX: usize = 1024;
/// Threads for the guards of the components. If one blocks after all, the clock's own thread goes on.
const THREADS: usize = 4;

/// What the guard needs.
pub struct Options {
    pub host_name: HostName,
    pub performer: Performer,
    pub clock: Arc<dyn Clock>,
    pub executor: executor::Handle,
    /// The files that permit systemd to start components. None if no unit can require one.
    pub permits: Option<PermitFiles>,
    pub random: Random,
    pub watchdog: Watchdog,
}

/// The guard's state, owned by its thread. See the module.
struct Guard {
    options: Options,
    host_state: SharedHostState,
    component_guards: HashMap<Key, Watching>,
    tasks: JoinSet<()>,
    /// Where the components' guards run: not on this loop's thread, so that no component delays the clock.
    component_guards_on: Handle,
    journal: mpsc::Sender<executor::Request>,
    backing: Backing,
}

struct Watching {
    watched: Watched,
    told: watch::Sender<Told>,
    task: tokio::task::AbortHandle,
}

/// What the guard of a component acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Told {
    duty: Duty,
    /// How often the component has been allowed to run. If this has risen, the component may have been started again
    /// since, even if it must not run now.
    allowed: u64,
}

impl Told {
    fn new(duty: Duty) -> Self {
        Self { duty, allowed: 0 }
    }

    /// Whether the duty has changed.
    fn take(&mut self, duty: Duty) -> bool {
        let is_new = self.duty != duty;
        self.allowed += u64::from(is_new && matches!(duty, Duty::Ask(_)));
        self.duty = duty;
        is_new
    }
}

/// Starts the guard on threads of its own. It ends with the token. A stop that has not finished is taken up when the
/// agent starts again. If the guard fails, it cancels the token itself.
pub fn start(
    options: Options,
    host_state: SharedHostState,
    stop: CancellationToken,
) -> std::io::Result<thread::JoinHandle<()>> {
    let component_guards =
        runtime::Builder::new_multi_thread().worker_threads(THREADS).thread_name("sentry").enable_all().build()?;
    let pauses = component_guards.spawn(pauses::watch(host_state.clone(), options.clock.clone(), stop.clone()));
    let clock = runtime::Builder::new_current_thread().enable_time().build()?;
    thread::Builder::new().name("guard".to_owned()).spawn(move || {
        let _ended = stop.clone().drop_guard();
        clock.block_on(async {
            tokio::select! {
                () = run_on(options, host_state, stop, component_guards.handle().clone()) => {}
                Err(error) = pauses => tracing::error!(%error, "pauses of this machine are no longer detected"),
            }
        });
        component_guards.shutdown_background();
    })
}

/// The same on the present runtime, for a simulation: a thread would be outside its simulated time.
pub async fn run(options: Options, host_state: SharedHostState, stop: CancellationToken) {
    run_on(options, host_state, stop, Handle::current()).await;
}

async fn run_on(options: Options, host_state: SharedHostState, stop: CancellationToken, component_guards_on: Handle) {
    let (journal, accounts) = mpsc::channel(ACCOUNTS_MAX);
    component_guards_on.spawn(forward(accounts, options.executor.clone()));
    let (component_guards, tasks, backing) = (HashMap::new(), JoinSet::new(), Backing::default());
    let guard = Guard { options, host_state, component_guards, tasks, component_guards_on, journal, backing };
    guard.run(stop).await;
}

/// Waits until this host runs nothing that a lease's end would have to stop.
pub async fn until_harmless(host_state: &SharedHostState) {
    while host_state.watchdog_demand() != WatchdogDemand::Off {
        tokio::time::sleep(TICK).await;
    }
}

impl Guard {
    async fn run(mut self, stop: CancellationToken) {
        loop {
            let now_ms = self.host_state.tick();
            self.reconcile();
            let demand = self.host_state.watchdog_demand();
            self.options.watchdog.keep(demand, now_ms);
            if demand == WatchdogDemand::Off {
                let within = self.host_state.read(|state, _| shortest_stop(&state.assigned().list));
                self.options.watchdog.try_out(within, now_ms);
            }
            let backing = self.options.watchdog.backing();
            if backing != self.backing {
                self.host_state.backed(backing.clone());
                self.backing = backing;
            }
            let wait = self.wait(now_ms);
            tokio::select! {
                () = stop.cancelled() => return self.options.watchdog.leave(self.host_state.watchdog_demand()),
                () = self.host_state.woken() => {}
                Some(ended) = self.tasks.join_next() => {
                    if let Err(error) = ended && error.is_panic() {
                        tracing::error!(%error, "the guard of a component broke; it begins anew");
                    }
                }
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    fn wait(&self, now_ms: u64) -> Duration {
        if self.host_state.shortest().is_none() {
            return IDLE_TICK;
        }
        let end = self.host_state.next_end(now_ms).map(|end_ms| Duration::from_millis(end_ms.saturating_sub(now_ms)));
        end.unwrap_or(TICK).clamp(TICK_MIN, TICK)
    }

    /// Makes sure that each component has one guard, with its present duty.
    fn reconcile(&mut self) {
        // Both are read together, so that no component is permitted to start while it is about to be stopped.
        let of = |state: &HostState, now_ms| (state.duties(now_ms), state.permissions(now_ms));
        let (duties, permissions) = self.host_state.read(of);
        if let Some(permits) = &self.options.permits {
            permits.keep(&permissions);
        }
        let mut duties: HashMap<Key, (Watched, Duty)> =
            duties.into_iter().map(|(key, watched, duty)| (key, (watched, duty))).collect();
        self.component_guards.retain(|key, watching| {
            let stays = duties.get(key).is_some_and(|(watched, _)| *watched == watching.watched);
            let stays = stays && !watching.task.is_finished();
            if stays && let Some((_, duty)) = duties.remove(key) {
                watching.told.send_if_modified(|told| told.take(duty));
            } else {
                watching.task.abort();
            }
            stays
        });
        for (key, (watched, duty)) in duties {
            let (told, receiver) = watch::channel(Told::new(duty));
            let recorder = Recorder {
                key: key.clone(),
                host: self.options.host_name.clone(),
                clock: self.options.clock.clone(),
                journal: self.journal.clone(),
                open: None,
            };
            let component_guard = ComponentGuard::new(
                recorder,
                watched.clone(),
                self.options.performer.clone(),
                self.host_state.clone(),
                self.options.random.clone(),
            );
            let task = self.tasks.spawn_on(component_guard.run(receiver), &self.component_guards_on);
            self.component_guards.insert(key, Watching { watched, told, task });
        }
    }
}

/// Passes the guard's events to the executor, in order.
async fn forward(mut accounts: mpsc::Receiver<executor::Request>, executor: executor::Handle) {
    while let Some(request) = accounts.recv().await {
        if !executor.send(request).await {
            return;
        }
    }
}
