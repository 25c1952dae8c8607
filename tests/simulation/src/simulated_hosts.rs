//! The simulated hosts: which services run where, the database contents, and every change made so far.
//!
//! This is the ground truth against which the invariants check Baton. It is independent of Baton's plans, journals and
//! leases.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_model::ids::TaskId;
use tokio::sync::Notify;

use crate::{incarnation::SimulatedProcessInstance, random_streams::NamedRandomStream, trace::SimulationTrace};

mod host_faults;

pub use host_faults::ServiceStopFault;

/// The true state of all simulated hosts. All clones refer to the same hosts.
#[derive(Clone)]
pub struct SimulatedHosts(Arc<Mutex<SimulatedHostsState>>);

struct SimulatedHostsState {
    seed: u64,
    tick: u64,
    /// Whether fault injection is off, so that jobs no longer fail, hang or run slowly.
    faults_disabled: bool,
    hosts: BTreeMap<String, SimulatedHostState>,
    next_job: u64,
    effects: Vec<RecordedHostChange>,
    trace: SimulationTrace,
}

#[derive(Default)]
struct SimulatedHostState {
    running: BTreeMap<String, bool>,
    /// The tick at which each service last started or stopped.
    changed_at: BTreeMap<String, u64>,
    marks: BTreeMap<String, u64>,
    jobs: Vec<SimulatedHostJob>,
    /// The watchdog resets the host at this tick.
    resets_at: Option<u64>,
    stop_faults: BTreeMap<String, ServiceStopFault>,
    /// For each service, the next time that it will start or stop on its own, without the agent. The value is the tick,
    /// and `true` for a start or `false` for a stop.
    scheduled_changes: BTreeMap<String, (u64, bool)>,
    /// Whether the host starts its primary-only services without asking the agent for permission.
    lacks_start_condition: bool,
    is_paused: bool,
}

impl SimulatedHostState {
    fn runs(&self, service: &str) -> bool {
        self.running.get(service) == Some(&true)
    }

    fn set(&mut self, service: &str, runs: bool, tick: u64) {
        self.scheduled_changes.remove(service);
        if self.running.insert(service.to_owned(), runs).unwrap_or(false) != runs {
            self.changed_at.insert(service.to_owned(), tick);
        }
    }

    /// Fails every start or stop of this service that has not taken effect yet. A service handles one job at a time, so
    /// a new job replaces older ones.
    fn supersede_jobs(&mut self, service: &str, tick: u64) {
        for job in self.jobs.iter_mut().filter(|job| job.work.service() == Some(service)) {
            if job.happens_at.take().is_some() {
                job.outcome = SimulatedJobOutcome::Failed;
            }
            job.ends_at = Some(tick + 1);
        }
    }
}

/// The events on the hosts during one tick.
#[derive(Debug, Default)]
pub struct HostTickEvents {
    pub effects: Vec<RecordedHostChange>,
    /// Hosts that were reset by their watchdogs.
    pub resets: Vec<String>,
    /// The hosts on which a service started by itself, outside any runbook run.
    pub unordered_starts: Vec<String>,
}

/// The change that a job makes on its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostOperation {
    Start(String),
    Stop(String),
    /// A database insert. It is rolled back if the agent process that started it dies.
    Insert(String),
    /// An external command. It keeps running if the agent process that started it dies, until something kills it.
    Once(String),
}

/// The outcome of an operation on a simulated host, as the agent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimulatedJobOutcome {
    Done,
    /// The job certainly had no effect.
    Failed,
    /// The caller cannot determine whether the job took effect.
    Unclear,
}

struct SimulatedHostJob {
    id: u64,
    work: HostOperation,
    task: Option<TaskId>,
    life: Arc<SimulatedProcessInstance>,
    /// The tick at which the job takes effect. `None` if it already has, or never will.
    happens_at: Option<u64>,
    ends_at: Option<u64>,
    outcome: SimulatedJobOutcome,
    result: Arc<Mutex<Option<SimulatedJobOutcome>>>,
    notify: Arc<Notify>,
}

/// A handle for awaiting a job's outcome.
pub struct HostJobHandle {
    pub id: u64,
    result: Arc<Mutex<Option<SimulatedJobOutcome>>>,
    notify: Arc<Notify>,
}

/// A change that happened on a host.
#[derive(Debug, Clone)]
pub struct RecordedHostChange {
    pub tick: u64,
    pub host: String,
    pub work: HostOperation,
    /// The task that caused the change, or `None` if no task did.
    pub task: Option<TaskId>,
}

impl HostOperation {
    fn service(&self) -> Option<&str> {
        match self {
            HostOperation::Start(name) | HostOperation::Stop(name) => Some(name),
            HostOperation::Insert(_) | HostOperation::Once(_) => None,
        }
    }

    fn describe(&self) -> String {
        match self {
            HostOperation::Start(name) => format!("{name} runs"),
            HostOperation::Stop(name) => format!("{name} does not run"),
            HostOperation::Insert(key) => format!("inserted {key}"),
            HostOperation::Once(key) => format!("did {key}"),
        }
    }
}

impl HostJobHandle {
    pub async fn wait(&self) -> SimulatedJobOutcome {
        loop {
            let notified = self.notify.notified();
            if let Some(ending) = *self.result.lock().unwrap_or_else(PoisonError::into_inner) {
                return ending;
            }
            notified.await;
        }
    }
}

impl SimulatedHosts {
    pub fn new(seed: u64, hosts: &[&str], trace: SimulationTrace) -> Self {
        let hosts = hosts.iter().map(|host| ((*host).to_owned(), SimulatedHostState::default())).collect();
        Self(Arc::new(Mutex::new(SimulatedHostsState {
            seed,
            tick: 0,
            faults_disabled: false,
            hosts,
            next_job: 0,
            effects: Vec::new(),
            trace,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, SimulatedHostsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn disable_faults(&self) {
        let mut state = self.lock();
        state.faults_disabled = true;
        // Make every hung job finish in the next tick.
        let tick = state.tick;
        for host in state.hosts.values_mut() {
            host.stop_faults.clear();
            host.scheduled_changes.clear();
            host.lacks_start_condition = false;
            for job in &mut host.jobs {
                job.ends_at = job.ends_at.or(Some(tick + 1));
            }
        }
    }

    pub fn are_faults_disabled(&self) -> bool {
        self.lock().faults_disabled
    }

    pub fn tick(&self) -> u64 {
        self.lock().tick
    }

    /// Returns the random stream for one decision in the current tick. `names` identifies the decision.
    pub fn rng(&self, names: &[&str]) -> NamedRandomStream {
        let state = self.lock();
        NamedRandomStream::of(state.seed ^ state.tick.rotate_left(32), names)
    }

    /// Advances all hosts by one tick.
    pub fn step(&self, tick: u64) -> HostTickEvents {
        let mut state = self.lock();
        let state = &mut *state;
        state.tick = tick;
        let mut events = HostTickEvents::default();
        for (name, host) in &mut state.hosts {
            if host.is_paused {
                host.postpone_events();
                continue;
            }
            if host.resets_at.is_some_and(|at| at <= tick) {
                host.resets_at = None;
                events.resets.push(name.clone());
            }
            for (service, runs) in host.apply_scheduled_changes(tick) {
                let how = if runs { "started without a run" } else { "exited long after its stop" };
                state.trace.record(name, format!("{service} {how}"));
                if runs {
                    events.unordered_starts.push(name.clone());
                }
            }
            for mut job in std::mem::take(&mut host.jobs) {
                let rolled_back = matches!(job.work, HostOperation::Insert(_)) && job.life.is_dead();
                if rolled_back {
                    continue;
                }
                if job.happens_at.is_some_and(|at| at <= tick) {
                    job.happens_at = None;
                    match &job.work {
                        HostOperation::Start(service) => host.set(service, true, tick),
                        HostOperation::Stop(service) => host.stop(service, tick),
                        HostOperation::Insert(key) | HostOperation::Once(key) => {
                            *host.marks.entry(key.clone()).or_default() += 1
                        }
                    }
                    let effect =
                        RecordedHostChange { tick, host: name.clone(), work: job.work.clone(), task: job.task.clone() };
                    let by = effect
                        .task
                        .as_ref()
                        .map_or_else(|| "without an order".to_owned(), |task| format!("for {task}"));
                    state.trace.record(name, format!("{} {by}", effect.work.describe()));
                    events.effects.push(effect);
                }
                if job.ends_at.is_some_and(|at| at <= tick) {
                    *job.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(job.outcome);
                    job.notify.notify_waiters();
                } else {
                    host.jobs.push(job);
                }
            }
        }
        state.effects.extend(events.effects.iter().cloned());
        events
    }

    /// Starts a job on a host, with a random duration and random failures. Jobs do not fail once faults are disabled.
    pub fn start_job(
        &self,
        host: &str,
        work: HostOperation,
        task: Option<TaskId>,
        life: &Arc<SimulatedProcessInstance>,
    ) -> HostJobHandle {
        let mut state = self.lock();
        let (tick, calm) = (state.tick, state.faults_disabled);
        let named = task.as_ref().map_or_else(String::new, ToString::to_string);
        let mut rng =
            NamedRandomStream::of(state.seed ^ tick.rotate_left(32), &["job", host, &named, &work.describe()]);
        let duration = match rng.up_to(9) {
            0..=5 => rng.between(1, 10),
            6..=8 => rng.between(5, 60),
            _ if task.is_some() && !calm => rng.between(50, 400),
            _ => rng.between(5, 80),
        };
        let mut happens_at = Some(tick + duration);
        let mut ends_at = Some(tick + duration + rng.up_to(duration));
        let mut ending = SimulatedJobOutcome::Done;
        if !calm {
            match rng.up_to(99) {
                0..=4 => (happens_at, ending) = (None, SimulatedJobOutcome::Failed),
                5..=7 if task.is_some() => ending = SimulatedJobOutcome::Unclear,
                8..=9 if task.is_some() => (happens_at, ending) = (None, SimulatedJobOutcome::Unclear),
                10..=11 if task.is_some() => (ends_at, ending) = (None, SimulatedJobOutcome::Unclear),
                12 if task.is_some() => (happens_at, ends_at, ending) = (None, None, SimulatedJobOutcome::Unclear),
                _ => {}
            }
        }
        let (result, notify) = (Arc::default(), Arc::new(Notify::new()));
        let id = state.next_job;
        state.next_job += 1;
        let waiting = HostJobHandle { id, result: Arc::clone(&result), notify: notify.clone() };
        let host = state.hosts.get_mut(host).expect("the host exists");
        if let Some(service) = work.service() {
            host.supersede_jobs(service, tick);
        }
        if let HostOperation::Stop(service) = &work
            && task.is_none()
        {
            match host.stop_faults.get(service) {
                Some(ServiceStopFault::Hangs) => {
                    let end = Some(tick + host_faults::HUNG_STOP_TICKS);
                    (happens_at, ends_at, ending) = (end, end, SimulatedJobOutcome::Done);
                }
                Some(ServiceStopFault::EndsEarly) => {
                    host.scheduled_changes.entry(service.clone()).or_insert((tick + host_faults::LINGER_TICKS, false));
                    (happens_at, ending) = (None, SimulatedJobOutcome::Done);
                }
                Some(ServiceStopFault::ComesBack) | None => {}
            }
        }
        host.jobs.push(SimulatedHostJob {
            id,
            work,
            task,
            life: life.clone(),
            happens_at,
            ends_at,
            outcome: ending,
            result,
            notify,
        });
        waiting
    }

    /// Cancels a job. If it has not taken effect yet, it never will.
    pub fn cancel_job(&self, host: &str, id: u64) {
        if let Some(host) = self.lock().hosts.get_mut(host) {
            host.jobs.retain(|job| job.id != id);
        }
    }

    /// Kills the commands that an earlier agent process left running for this task.
    pub fn kill_orphans(&self, host: &str, task: &TaskId, life: &Arc<SimulatedProcessInstance>) {
        if let Some(host) = self.lock().hosts.get_mut(host) {
            host.jobs.retain(|job| {
                !matches!(job.work, HostOperation::Once(_))
                    || job.task.as_ref() != Some(task)
                    || Arc::ptr_eq(&job.life, life)
            });
        }
    }

    pub fn runs(&self, host: &str, service: &str) -> bool {
        self.lock().hosts.get(host).is_some_and(|host| host.runs(service))
    }

    /// Whether a start or stop of the service is in progress.
    pub fn is_changing(&self, host: &str, service: &str) -> bool {
        self.lock().hosts.get(host).is_some_and(|host| {
            host.jobs.iter().any(|job| job.work.service() == Some(service) && job.happens_at.is_some())
        })
    }

    pub fn set_running(&self, host: &str, service: &str, runs: bool) {
        let mut state = self.lock();
        let tick = state.tick;
        if let Some(host) = state.hosts.get_mut(host) {
            host.set(service, runs, tick);
        }
    }

    /// Whether the service was running (or stopped, if `runs` is false) at any time since the tick `since`.
    pub fn has_been(&self, host: &str, service: &str, runs: bool, since: u64) -> bool {
        self.lock().hosts.get(host).is_some_and(|host| {
            host.runs(service) == runs || host.changed_at.get(service).is_some_and(|turned| *turned >= since)
        })
    }

    pub fn is_marked(&self, host: &str, key: &str) -> bool {
        self.lock().hosts.get(host).is_some_and(|host| host.marks.contains_key(key))
    }

    /// Cuts the host's power. Its services stop, and its databases keep their data.
    pub fn power_off(&self, host: &str) {
        let mut state = self.lock();
        let tick = state.tick;
        if let Some(host) = state.hosts.get_mut(host) {
            let services: Vec<String> = host.running.keys().cloned().collect();
            services.iter().for_each(|service| host.set(service, false, tick));
            host.jobs.clear();
            host.scheduled_changes.clear();
            (host.resets_at, host.is_paused) = (None, false);
        }
    }

    /// Arms the watchdog to reset the host after `ticks`. `None` disarms it.
    pub fn set_watchdog(&self, host: &str, ticks: Option<u64>) {
        let mut state = self.lock();
        let at = ticks.map(|ticks| state.tick + ticks);
        if let Some(host) = state.hosts.get_mut(host) {
            host.resets_at = at;
        }
    }

    /// Returns how many transactions and commands have taken effect for a task.
    pub fn effect_count(&self, task: &TaskId) -> usize {
        let counted =
            |effect: &&RecordedHostChange| matches!(effect.work, HostOperation::Insert(_) | HostOperation::Once(_));
        self.lock().effects.iter().filter(counted).filter(|effect| effect.task.as_ref() == Some(task)).count()
    }

    pub fn effects(&self) -> Vec<RecordedHostChange> {
        self.lock().effects.clone()
    }
}
