//! The fencing supervisor: stops primary-only components that must not run on this host, even without a network, and
//! monitors the health of all components.
//!
//! It receives no commands from the coordinators, and acts only on the stored role assignments and the clock. It has
//! its own thread, so a slow disk or task cannot delay fencing when a lease expires. It never starts anything.

use std::{collections::HashMap, sync::Arc, thread, time::Duration};

use baton_model::{assignment::AssignedComponent, ids::HostName};
use baton_platform::{clock::Clock, random::RandomSource};
use tokio::{
    runtime::{self, Handle},
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    assignments::shortest_stop,
    executor,
    fencing::{start_permits::StartPermitFiles, watchdog::Watchdog},
    host_state::{ComponentKey, ComponentSupervisorAction, DesiredWatchdogState, HostState, WatchdogStatus},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

mod recorder;
mod kill;
mod health;
mod events;
mod vm_pause;
mod component;

use component::ComponentSupervisor;
use recorder::ComponentStopRecorder;

/// Maximum interval between lease expiry checks, if any group on this host has a lease.
const TICK: Duration = Duration::from_millis(100);
/// Minimum sleep, which avoids a busy loop just before a deadline.
const TICK_MIN: Duration = Duration::from_millis(1);
/// Tick interval if no group on this host has a lease.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// Maximum number of supervisor events queued for the journal.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// Worker threads for the component supervisors. The lease timer has its own thread, so a blocked worker cannot delay
/// it.
const THREADS: usize = 4;

/// Dependencies of the fencing supervisor.
pub struct FencingSupervisorOptions {
    pub host_name: HostName,
    pub performer: ActionRunner,
    pub clock: Arc<dyn Clock>,
    pub executor: executor::ExecutorHandle,
    /// The permit files that allow systemd to start components. `None` if no systemd unit can require a permit.
    pub permits: Option<StartPermitFiles>,
    pub random: RandomSource,
    pub watchdog: Watchdog,
}

/// State of the fencing supervisor, owned by its thread.
struct FencingSupervisor {
    options: FencingSupervisorOptions,
    host_state: SharedHostState,
    components: HashMap<ComponentKey, SupervisedComponent>,
    tasks: JoinSet<()>,
    /// Runtime for the component supervisors. It is separate from this loop, so that no component delays the lease
    /// timer.
    component_runtime: Handle,
    journal: mpsc::Sender<executor::ExecutorRequest>,
    watchdog_status: WatchdogStatus,
}

struct SupervisedComponent {
    watched: AssignedComponent,
    input: watch::Sender<ComponentSupervisorInput>,
    task: tokio::task::AbortHandle,
}

/// The desired state that is sent to a component's supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ComponentSupervisorInput {
    duty: ComponentSupervisorAction,
    /// How many times the component has gone from "must be stopped" to "may run". An increase tells the component's
    /// supervisor that the component may have been started since it was last seen stopped.
    allowed_count: u64,
}

impl ComponentSupervisorInput {
    fn new(supervisor_action: ComponentSupervisorAction) -> Self {
        Self { duty: supervisor_action, allowed_count: 0 }
    }

    /// Stores the action that the component's supervisor must perform, and returns whether it changed.
    fn update(&mut self, supervisor_action: ComponentSupervisorAction) -> bool {
        let is_new = self.duty != supervisor_action;
        self.allowed_count += u64::from(is_new && matches!(supervisor_action, ComponentSupervisorAction::Probe(_)));
        self.duty = supervisor_action;
        is_new
    }
}

/// Starts the fencing supervisor on dedicated threads. It runs until the `stop` token is cancelled, and cancels that
/// token itself if it fails.
///
/// If a component is still stopping at shutdown, the next agent process resumes stopping it.
pub fn start(
    options: FencingSupervisorOptions,
    host_state: SharedHostState,
    stop: CancellationToken,
) -> std::io::Result<thread::JoinHandle<()>> {
    let component_supervisors =
        runtime::Builder::new_multi_thread().worker_threads(THREADS).thread_name("sentry").enable_all().build()?;
    let pauses = component_supervisors.spawn(vm_pause::watch(host_state.clone(), options.clock.clone(), stop.clone()));
    let clock = runtime::Builder::new_current_thread().enable_time().build()?;
    thread::Builder::new().name("guard".to_owned()).spawn(move || {
        let _ended = stop.clone().drop_guard();
        clock.block_on(async {
            tokio::select! {
                () = run_on(options, host_state, stop, component_supervisors.handle().clone()) => {}
                Err(error) = pauses => tracing::error!(%error, "the host pause detector has failed"),
            }
        });
        component_supervisors.shutdown_background();
    })
}

/// Runs the supervisor on the current runtime, for simulations: a separate thread would not use simulated time.
pub async fn run(options: FencingSupervisorOptions, host_state: SharedHostState, stop: CancellationToken) {
    run_on(options, host_state, stop, Handle::current()).await;
}

async fn run_on(
    options: FencingSupervisorOptions,
    host_state: SharedHostState,
    stop: CancellationToken,
    component_runtime: Handle,
) {
    let (journal, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    component_runtime.spawn(forward_events(events, options.executor.clone()));
    let (component_supervisors, tasks, watchdog_status) = (HashMap::new(), JoinSet::new(), WatchdogStatus::default());
    let supervisor = FencingSupervisor {
        options,
        host_state,
        components: component_supervisors,
        tasks,
        component_runtime,
        journal,
        watchdog_status,
    };
    supervisor.run(stop).await;
}

/// Waits until no group that uses a lease has a primary-only component that may still be running on this host.
pub async fn wait_until_fenced(host_state: &SharedHostState) {
    while host_state.watchdog_demand() != DesiredWatchdogState::Off {
        tokio::time::sleep(TICK).await;
    }
}

impl FencingSupervisor {
    async fn run(mut self, stop: CancellationToken) {
        loop {
            let now_ms = self.host_state.tick();
            self.reconcile();
            let demand = self.host_state.watchdog_demand();
            self.options.watchdog.update(demand, now_ms);
            if demand == DesiredWatchdogState::Off {
                let within = self.host_state.read(|state, _| shortest_stop(&state.assigned().list));
                self.options.watchdog.preflight(within, now_ms);
            }
            let watchdog_status = self.options.watchdog.status();
            if watchdog_status != self.watchdog_status {
                self.host_state.set_watchdog_status(watchdog_status.clone());
                self.watchdog_status = watchdog_status;
            }
            let wait = self.next_tick_delay(now_ms);
            tokio::select! {
                () = stop.cancelled() => return self.options.watchdog.shut_down(self.host_state.watchdog_demand()),
                () = self.host_state.woken() => {}
                Some(ended) = self.tasks.join_next() => {
                    if let Err(error) = ended && error.is_panic() {
                        tracing::error!(%error, "a component supervisor panicked; restarting it");
                    }
                }
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    fn next_tick_delay(&self, now_ms: u64) -> Duration {
        if self.host_state.shortest_lease().is_none() {
            return IDLE_TICK;
        }
        let end = self
            .host_state
            .next_lease_expiry(now_ms)
            .map(|end_ms| Duration::from_millis(end_ms.saturating_sub(now_ms)));
        end.unwrap_or(TICK).clamp(TICK_MIN, TICK)
    }

    /// Ensures that each component has exactly one supervisor task, and sends that task the action it must currently
    /// perform.
    fn reconcile(&mut self) {
        // Take the lock once to read both the components that must stop and those that may start. With two separate
        // reads, a component could be permitted to start while it is being stopped.
        let of = |state: &HostState, now_ms| (state.supervisor_actions(now_ms), state.permissions(now_ms));
        let (supervisor_actions, permissions) = self.host_state.read(of);
        if let Some(permits) = &self.options.permits {
            permits.sync_files(&permissions);
        }
        let mut supervisor_actions: HashMap<ComponentKey, (AssignedComponent, ComponentSupervisorAction)> =
            supervisor_actions
                .into_iter()
                .map(|(key, watched, supervisor_action)| (key, (watched, supervisor_action)))
                .collect();
        self.components.retain(|key, supervised| {
            let is_unchanged = supervisor_actions.get(key).is_some_and(|(watched, _)| *watched == supervised.watched);
            let is_unchanged = is_unchanged && !supervised.task.is_finished();
            if is_unchanged && let Some((_, supervisor_action)) = supervisor_actions.remove(key) {
                if let Some(event) = events::of_lease_expiry(key, supervised.input.borrow().duty, supervisor_action) {
                    crate::system::event_log::report(event);
                }
                supervised.input.send_if_modified(|input| input.update(supervisor_action));
            } else {
                supervised.task.abort();
            }
            is_unchanged
        });
        for (key, (watched, supervisor_action)) in supervisor_actions {
            let (input, receiver) = watch::channel(ComponentSupervisorInput::new(supervisor_action));
            let recorder = ComponentStopRecorder {
                key: key.clone(),
                host: self.options.host_name.clone(),
                clock: self.options.clock.clone(),
                journal: self.journal.clone(),
                open: None,
            };
            let mut performer = self.options.performer.clone();
            performer.host.group_directory = Some(self.options.executor.directories().group_directory(&key.0));
            let component_supervisor = ComponentSupervisor::new(
                recorder,
                watched.clone(),
                performer,
                self.host_state.clone(),
                self.options.random.clone(),
            );
            let task = self.tasks.spawn_on(component_supervisor.run(receiver), &self.component_runtime);
            self.components.insert(key, SupervisedComponent { watched, input, task });
        }
    }
}

/// Forwards supervisor events to the executor, in order.
async fn forward_events(mut events: mpsc::Receiver<executor::ExecutorRequest>, executor: executor::ExecutorHandle) {
    while let Some(request) = events.recv().await {
        if !executor.send(request).await {
            return;
        }
    }
}
