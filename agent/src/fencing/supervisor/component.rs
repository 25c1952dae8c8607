//! Supervises one component: probes it while it may run, and stops it when it must not.
//!
//! Each component has its own supervisor, so an unresponsive component does not delay the others. A new instruction
//! from the fencing supervisor takes effect immediately, but a stop that is in progress is completed first.

use std::{sync::Arc, time::Duration};

use baton_agent_postgresql::pg::{CommitMonitor, WalEndRecorder};
use baton_model::{
    action::Action,
    assignment::{AssignedComponent, ComponentHealth},
    group::{ComponentProbe, jitter},
    outcome::{DryRunObservation, Fault},
};
use baton_platform::random::RandomSource;
use tokio::{sync::watch, time::Instant};

use super::{ComponentSupervisorInput, health::ProbeFailureCounter, recorder::ComponentStopRecorder};
use crate::{
    action::HostAction,
    assignments::server_of,
    host_state::{ComponentStopReason, ComponentSupervisorAction, RequiredComponentStop},
    policy::Policy,
    probe::{HealthProbe, ProbeResult},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

mod evidence;
mod shared_units;
mod graceful_stop;
mod stop_timeout;
mod stop_preflight;
mod running_check;

use stop_preflight::StopPreflightCache;
use stop_timeout::wait_for_stop_timeout;

/// Maximum probe interval for a component that must stay stopped. It overrides a longer configured interval.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Timeout for checking whether a component is running after the host's lease has expired. If the check takes longer,
/// the component is stopped anyway.
const EXPIRED_LEASE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for a component to exit after it was stopped or killed. After that, the stop counts as failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval while waiting for a component to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between probes, however often they are triggered.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the probe of a healthy, non-exclusive component waits after a role change. Nothing depends on its result,
/// and it would take CPU time from the promotion.
const ROLE_CHANGE_PROBE_DELAY: Duration = Duration::from_millis(500);
/// Maximum length of a component's status text, in characters.
const MAX_STATUS_CHARS: usize = 300;

pub(super) struct ComponentSupervisor {
    recorder: ComponentStopRecorder,
    watched: AssignedComponent,
    performer: ActionRunner,
    host_state: SharedHostState,
    random: RandomSource,
    probe: Result<HealthProbe, Fault>,
    health_counter: ProbeFailureCounter,
    /// Runs while this host's PostgreSQL server is the primary.
    commit_monitor: Option<CommitMonitor>,
    /// Runs while it must not be.
    wal_end_recorder: Option<WalEndRecorder>,
    unverified_stop: Option<UnverifiedComponentStop>,
    /// When the pending stop became required. Cleared once the component is seen stopped.
    stop_required_since_ms: Option<u64>,
    /// Whether the health probe saw the component running, although the stop action's own check reported it as stopped.
    /// While this is set, neither a successful stop action nor a probe timeout proves that the component has stopped.
    probe_disagrees: bool,
    /// The last value seen of [`ComponentSupervisorInput::allowed_count`], which counts how often the component has
    /// been allowed to run again after a stop.
    allowed: u64,
    /// Why the last health probe was inconclusive. The preflight check of the stop action uses this, because a server
    /// that rejects the probe may also reject the stop command.
    probe_error: Option<String>,
    /// Whether the last probe passed, and no stop has been required since.
    was_healthy: bool,
    preflight: StopPreflightCache,
    /// The policy that the probe was last checked against.
    checked_policy: Option<Arc<Policy>>,
    /// The version (cluster generation, Raft log index) of the role assignments from which the list of other groups'
    /// systemd units was last built.
    shared_units_version: Option<(u64, u64)>,
}

/// Records that a stop action succeeded, although that action cannot check whether the component has exited.
#[derive(Clone, Copy)]
struct UnverifiedComponentStop {
    index: u64,
    /// Whether the health probe has seen the component running since the stop action succeeded. If so, a probe timeout
    /// does not prove that the component has stopped.
    seen_running_since: bool,
}

/// Observed state of a component that must not run.
enum ComponentRunningState {
    Stopped(String),
    Running(String),
    /// It is unknown whether the component is running. The stop action is idempotent, so it can be run anyway.
    Unknown(String),
    /// The health probe gets no response, so the component may be hung. The stop action's check says that the component
    /// is stopped. That check is not trusted, because it said the same earlier while the probe saw the component
    /// running.
    Unresponsive(String),
}

impl ComponentSupervisor {
    pub fn new(
        recorder: ComponentStopRecorder,
        watched: AssignedComponent,
        mut performer: ActionRunner,
        host_state: SharedHostState,
        random: RandomSource,
    ) -> Self {
        // Disable the stop action's search for stray processes. That search uses the health probe's process selector,
        // which may also match processes of another service.
        performer.host.stray_process_detector = None;
        let probe = watched.probe.as_ref().map_err(Fault::clone).and_then(HealthProbe::new);
        let count = ProbeFailureCounter::new(watched.checks);
        Self {
            recorder,
            watched,
            performer,
            host_state,
            random,
            probe,
            health_counter: count,
            commit_monitor: None,
            wal_end_recorder: None,
            unverified_stop: None,
            stop_required_since_ms: None,
            probe_disagrees: false,
            allowed: 0,
            probe_error: None,
            was_healthy: false,
            preflight: StopPreflightCache::default(),
            checked_policy: None,
            shared_units_version: None,
        }
    }

    /// Supervises the component until the fencing supervisor closes the input channel.
    pub async fn run(mut self, mut inputs: watch::Receiver<ComponentSupervisorInput>) {
        loop {
            let input = *inputs.borrow_and_update();
            if input.allowed_count != self.allowed {
                // Since the last iteration, the component was allowed to run for a time and may have been started.
                // Discard everything known about its earlier stop.
                self.allowed = input.allowed_count;
                (self.unverified_stop, self.stop_required_since_ms, self.probe_disagrees) = (None, None, false);
            }
            self.refresh_shared_units();
            self.check_probe_against_policy();
            let started = Instant::now();
            let task_running = self.host_state.watch_task_running();
            let pause = match input.duty {
                ComponentSupervisorAction::Probe(_) => {
                    let pause = tokio::select! {
                        biased;
                        changed = inputs.changed() => if changed.is_ok() { continue } else { return },
                        probe_result = self.probe_as_primary() => self.record_probe_result(probe_result),
                    };
                    tokio::select! {
                        biased;
                        changed = inputs.changed() => if changed.is_ok() { continue } else { return },
                        () = self.run_preflight() => pause,
                    }
                }
                ComponentSupervisorAction::Stop(stopping) => self.enforce_stop(&stopping, &inputs).await,
            };

            // A task may have repaired the component, and status recommends a failover until a probe shows that. Before
            // the component has failed, more probes would only make it fail sooner.
            let awaits_repair = matches!(input.duty, ComponentSupervisorAction::Probe(_))
                && (self.health_counter.has_failed() || self.awaits_start());
            tokio::select! {
                () = tasks_ended(task_running), if awaits_repair => {}
                changed = inputs.changed() => match changed {
                    Err(_) => return,
                    Ok(()) if self.watched.exclusive || self.health_counter.has_failures() => {}
                    Ok(()) => tokio::time::sleep(pause.min(ROLE_CHANGE_PROBE_DELAY)).await,
                },
                () = tokio::time::sleep(pause) => {}
                () = probe_triggered(&mut self.probe, started) => {}
            }
        }
    }

    async fn run_probe(&mut self) -> ProbeResult {
        let probe_result = self.probe_with_timeout(self.watched.timeout.to_std()).await;
        probe_result.unwrap_or_else(|| ProbeResult::Unhealthy(format!("no answer within {}", self.watched.timeout)))
    }

    /// Probes the component on the primary's host. A PostgreSQL server passes the ordinary probe if it is read-only or
    /// its commits hang, so this checks for both.
    async fn probe_as_primary(&mut self) -> ProbeResult {
        self.wal_end_recorder = None;
        let probe_result = self.probe_with_evidence().await;
        let is_running = self.watched.exclusive && matches!(probe_result, ProbeResult::Healthy(_));
        let is_withdrawn =
            self.host_state.read(|state, now_ms| state.is_role_confirmed(&self.recorder.key.0, now_ms)) == Some(false);
        if is_running
            && !is_withdrawn
            && let Ok(probe) = &mut self.probe
        {
            match probe.announce(&self.performer.context(self.watched.timeout.to_std())).await {
                Ok(Some(conflict)) => return ProbeResult::Unhealthy(conflict),
                Ok(None) => {}
                Err(fault) => tracing::warn!(component = %self.watched.component, "{fault}"),
            }
        }
        let Some(server) = server_of(&self.watched).filter(|_| is_running) else { return probe_result };
        // A simulated host has no disk.
        if self.performer.host.simulator.is_none() {
            if self.is_stuck_in_agent_shutdown(&server).await {
                return ProbeResult::Transitioning(format!("{} is shutting down", server.name()));
            }
            let monitor =
                self.commit_monitor.get_or_insert_with(|| CommitMonitor::start(server, self.performer.clone()));
            if let Some(stall) = monitor.stall() {
                return ProbeResult::Unhealthy(stall);
            }
        }
        let Ok((_, host_action)) = self.prepare_stop_action().await else { return probe_result };
        match self.performer.observe(host_action.as_ref(), self.watched.timeout.to_std()).await {
            // Use the dry run of `pg.stop` as a writability check: it reports nothing to do only if the PostgreSQL
            // server is not writable. On a primary, that means unhealthy.
            Ok(DryRunObservation::InPlace { note }) => ProbeResult::Unhealthy(note),
            Ok(DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. }) | Err(_) => probe_result,
        }
    }

    async fn probe_with_timeout(&mut self, timeout: Duration) -> Option<ProbeResult> {
        let context = self.performer.context(timeout);
        let probe_result = match &mut self.probe {
            Ok(probe) => tokio::time::timeout(timeout, probe.check(&context)).await.ok(),
            Err(fault) => Some(ProbeResult::Unknown(fault.to_string())),
        };
        match &probe_result {
            Some(ProbeResult::Healthy(_) | ProbeResult::Transitioning(_)) => self.mark_seen_running(),
            Some(ProbeResult::Died(_) | ProbeResult::Stopped(_)) => self.probe_disagrees = false,
            // The probe failed outright, so it no longer contradicts a stop action that reports the component as
            // stopped. A probe that only timed out proves nothing.
            Some(ProbeResult::Unhealthy(_)) if !context.is_overdue() => self.probe_disagrees = false,
            Some(ProbeResult::Unhealthy(_) | ProbeResult::Unknown(_)) | None => {}
        }
        probe_result
    }

    fn record_probe_result(&mut self, probe_result: ProbeResult) -> Duration {
        // The component is now allowed to run on this host, so abandon any pending stop.
        self.recorder.record_abandoned();
        self.probe_error = match &probe_result {
            ProbeResult::Unknown(reason) => Some(reason.clone()),
            _ => None,
        };
        let was_down = self.health_counter.has_failures();
        let health = self.health_counter.record(&probe_result);
        self.was_healthy = health == ComponentHealth::Healthy;
        if was_down && health == ComponentHealth::Healthy {
            // The component has recovered, so it may have been restarted. The stop action may not find the new process,
            // so repeat the preflight check of whether the component can be stopped.
            self.preflight = StopPreflightCache::default();
        }
        self.host_state
            .record_repairable(&self.recorder.key, self.probe.as_ref().is_ok_and(HealthProbe::is_repairable));
        self.report_health(health, probe_result.text(), None);
        self.probe_interval()
    }

    /// Makes sure that a component that must not run is stopped.
    async fn enforce_stop(
        &mut self,
        stopping: &RequiredComponentStop,
        inputs: &watch::Receiver<ComponentSupervisorInput>,
    ) -> Duration {
        let was_healthy = std::mem::take(&mut self.was_healthy);
        (self.health_counter, self.preflight) =
            (ProbeFailureCounter::new(self.watched.checks), StopPreflightCache::default());
        self.commit_monitor = None;
        if self.wal_end_recorder.is_none() && self.performer.host.simulator.is_none() {
            let server = server_of(&self.watched);
            self.wal_end_recorder = server.map(|server| WalEndRecorder::start(server, self.performer.clone()));
        }
        let now_ms = self.host_state.now_ms();
        let since_ms = *self.stop_required_since_ms.get_or_insert(now_ms);
        let action = self.prepare_stop_action().await;
        let state = match &action {
            Ok((action, host_action)) => tokio::select! {
                biased;
                () = duty_changed(inputs) => return self.abandon_stop(),
                state = self.check_running_state(stopping, action, host_action.as_ref()) => state,
            },
            Err(fault) => Err(fault.clone()),
        };
        if !matches!(state, Ok(ComponentRunningState::Stopped(_)))
            && let Some(fault) = self.shared_unit_conflict(stopping.reason)
        {
            return self.skip_stop(&fault);
        }
        // Only administrators can write there. That is worth neither an alert nor killing a replica.
        if let (Ok(ComponentRunningState::Running(_)), Ok((action, host_action))) = (&state, &action)
            && stopping.reason == ComponentStopReason::Standby
            && self.is_read_only_mysql_server().await
        {
            return match self.stop_gracefully(stopping, action, host_action.as_ref(), inputs).await {
                Ok(summary) => {
                    tracing::info!(component = %self.watched.component, "{summary}");
                    self.mark_stopped(stopping, &summary)
                }
                Err(fault) => {
                    tracing::warn!(component = %self.watched.component, "{fault}");
                    self.skip_stop(&fault)
                }
            };
        }
        if matches!(state, Ok(ComponentRunningState::Running(_)))
            && let Some(pause) = self.spare_if_only_file_forbids()
        {
            return pause;
        }
        if matches!(state, Ok(ComponentRunningState::Running(_))) && self.spare_if_last_server().await {
            return EXIT_TIMEOUT;
        }
        self.record_agent_stop(stopping, state.as_ref().ok(), was_healthy);

        let is_running = match state {
            Ok(ComponentRunningState::Stopped(note)) => return self.mark_stopped(stopping, &note),
            Ok(ComponentRunningState::Running(change)) => {
                let remedy = if self.probe_disagrees { self.stray_process_remedy() } else { "Stopping it." };
                self.report_health(ComponentHealth::Intruding, &format!("{change}. {remedy}"), None);
                self.recorder.record_stop_started(stopping).await;
                true
            }
            // It is unknown whether the component is running, so stop it to be safe. Do not record the stop as an agent
            // intervention, because the component was not seen running.
            Ok(ComponentRunningState::Unknown(reason)) => {
                self.report_health(ComponentHealth::Unknown, &format!("{reason}; stopping it as a precaution"), None);
                false
            }
            // The component may be hung. Running the stop action would not help, because that action finds nothing to
            // stop.
            Ok(ComponentRunningState::Unresponsive(reason)) => {
                self.report_health(ComponentHealth::Unknown, &reason, None);
                return self.probe_interval().min(RETRY_MAX);
            }
            // The configured stop action is missing or cannot be used. Fall back on the health probe to find out
            // whether the component is running.
            Err(fault) => return self.handle_unusable_stop(stopping, fault, inputs).await,
        };
        let (action, host_action) = action.expect("the check above used this action");
        if is_changed(inputs) {
            return self.abandon_stop();
        }
        // A database that does not respond may be writable on a host that must give up the role. On a standby it may
        // only be busy, and would lose its relay log.
        let may_be_running = is_running || stopping.reason != ComponentStopReason::Standby;
        let kill_target = self.kill_target().filter(|target| may_be_running || !target.needs_login());
        let is_overdue = self.is_stop_overdue(stopping);
        // If the kill fails too, retry the graceful stop.
        if let Some(kill_target) =
            kill_target.as_ref().filter(|target| is_overdue && (is_running || target.needs_login()))
            && let Ok(summary) = self.kill(stopping, kill_target, Some(host_action.as_ref())).await
        {
            return self.mark_stopped(stopping, &summary).min(EXIT_TIMEOUT);
        }
        let (host_state, key) = (self.host_state.clone(), self.recorder.key.clone());
        let stop_timed_out = async {
            match kill_target.as_ref().filter(|_| !is_overdue) {
                Some(kill_target) => {
                    wait_for_stop_timeout(&host_state, &key, stopping, since_ms, inputs).await;
                    kill_target
                }
                None => std::future::pending().await,
            }
        };
        let stopped = tokio::select! {
            biased;
            stopped = self.stop_gracefully(stopping, &action, host_action.as_ref(), inputs) => stopped,
            kill_target = stop_timed_out => self.kill(stopping, kill_target, Some(host_action.as_ref())).await,
        };
        match stopped {
            // The component was stopped. Probe it again soon, because something may restart it automatically.
            Ok(summary) if is_running => self.mark_stopped(stopping, &self.add_ways_out(summary)).min(EXIT_TIMEOUT),
            Ok(summary) => self.mark_stopped(stopping, &summary),
            Err(_) if is_changed(inputs) => self.abandon_stop(),
            // The stop failed, but the component was never seen running. It may not be installed.
            Err(fault) if !is_running => self.handle_unusable_stop(stopping, fault, inputs).await,
            Err(fault) => {
                self.report_health(ComponentHealth::Intruding, &fault.to_string(), None);
                self.recorder.record_stop_started(stopping).await;
                self.record_stop_failure(stopping, &fault, is_overdue)
            }
        }
    }

    /// Abandons the stop because the component has been allowed to run again in the meantime. A runbook step may
    /// already have restarted it.
    fn abandon_stop(&mut self) -> Duration {
        self.unverified_stop = None;
        Duration::ZERO
    }

    async fn prepare_stop_action(&mut self) -> Result<(Action, Box<dyn HostAction>), Fault> {
        let Some(stop) = &self.watched.stop else {
            let message = format!("component {} has no stop action", self.watched.component);
            return Err(Fault::new(btn::NO_STOP_ACTION, message, "Add \"stop\" to the component in the group file."));
        };
        let action = Action::parse(&stop.action, &stop.params).map_err(|error| {
            Fault::new(
                btn::ORDER_NOT_UNDERSTOOD,
                error.to_string(),
                "Install the same version on agents and coordinators.",
            )
        })?;
        let host_action = self.performer.prepare(&action, EXPIRED_LEASE_CHECK_TIMEOUT).await?;
        Ok((action, host_action))
    }

    async fn check_running_state(
        &mut self,
        stopping: &RequiredComponentStop,
        action: &Action,
        host_action: &dyn HostAction,
    ) -> Result<ComponentRunningState, Fault> {
        let timeout = match stopping.reason {
            ComponentStopReason::LeaseExpired => self.watched.timeout.to_std().min(EXPIRED_LEASE_CHECK_TIMEOUT),
            ComponentStopReason::Standby
            | ComponentStopReason::Yielding
            | ComponentStopReason::AgentShutdown
            | ComponentStopReason::Unconfirmed
            | ComponentStopReason::GateBypassed => self.watched.timeout.to_std(),
        };
        let reason = match self.observe(host_action, timeout).await {
            Ok(DryRunObservation::InPlace { note }) => return Ok(ComponentRunningState::Stopped(note)),
            Ok(DryRunObservation::Differs { change }) => {
                self.mark_seen_running();
                return Ok(ComponentRunningState::Running(change));
            }
            Ok(DryRunObservation::CannotTell { why: reason }) => reason,
            // If the stop action cannot check the component's state, stop the component anyway.
            Err(fault) => fault.to_string(),
        };
        // If the lease has expired, give the probe only a short timeout, so that it cannot delay the stop. The
        // exception is when the stop action has already run and the component has not been seen running since. The
        // probe then gets its full timeout.
        let unverified_stop = self.unverified_stop.filter(|unverified_stop| unverified_stop.index == stopping.index);
        let use_short_timeout = stopping.reason == ComponentStopReason::LeaseExpired
            && unverified_stop.is_none_or(|unverified_stop| unverified_stop.seen_running_since);
        let probe_result = if use_short_timeout {
            let none = || ProbeResult::Unknown(format!("no answer within {timeout:?}"));
            self.probe_with_timeout(timeout).await.unwrap_or_else(none)
        } else {
            self.run_probe().await
        };
        match probe_result {
            ProbeResult::Transitioning(detail) if unverified_stop.is_some() && !host_action.repeatable() => {
                let message =
                    format!("component {} was stopped but has not exited yet: {detail}", self.watched.component);
                Err(Fault::new(btn::COMPONENT_NOT_STOPPED, message, "Check on the host what keeps it from stopping."))
            }
            ProbeResult::Healthy(detail) | ProbeResult::Transitioning(detail) => {
                Ok(ComponentRunningState::Running(detail))
            }
            ProbeResult::Stopped(detail) => Ok(ComponentRunningState::Stopped(detail)),
            ProbeResult::Died(detail) | ProbeResult::Unhealthy(detail)
                if self.only_container_processes_remain(action) =>
            {
                Ok(ComponentRunningState::Stopped(detail))
            }
            _ if self.probe_disagrees => Ok(ComponentRunningState::Unresponsive(reason)),
            ProbeResult::Died(detail) if unverified_stop.is_some() => {
                Ok(ComponentRunningState::Stopped(format!("it was stopped, and {detail}")))
            }
            ProbeResult::Unhealthy(detail)
                if unverified_stop.is_some_and(|unverified_stop| !unverified_stop.seen_running_since) =>
            {
                Ok(ComponentRunningState::Stopped(format!("it was stopped, and {detail}")))
            }
            ProbeResult::Unhealthy(_) | ProbeResult::Died(_) | ProbeResult::Unknown(_) if host_action.repeatable() => {
                Ok(ComponentRunningState::Unknown(reason))
            }
            ProbeResult::Unhealthy(_) | ProbeResult::Died(_) | ProbeResult::Unknown(_) => {
                let message = format!(
                    "cannot determine whether component {0} is running, because its stop action {1} cannot \
                     check this: {reason}",
                    self.watched.component,
                    action.name()
                );
                Err(Fault::new(
                    btn::COMPONENT_STATE_UNKNOWN,
                    message,
                    "Add an \"unless\" or \"creates\" check to the component's stop action in the group file.",
                ))
            }
        }
    }

    /// Whether the component is down, although its process selector still matches processes in containers.
    ///
    /// The stop action would mistake those processes for the component. The health probe can rule them out, because it
    /// saw them running alongside the component.
    fn only_container_processes_remain(&self, action: &Action) -> bool {
        let (Action::ProcessStop(stop), Ok(ComponentProbe::Process(selector))) = (action, &self.watched.probe) else {
            return false;
        };
        let has_same_selector = stop.watchdogs.is_empty() && stop.selector() == *selector;
        has_same_selector && self.probe.as_ref().is_ok_and(HealthProbe::is_down_despite_container_match)
    }

    fn mark_seen_running(&mut self) {
        self.unverified_stop = self
            .unverified_stop
            .map(|unverified_stop| UnverifiedComponentStop { seen_running_since: true, ..unverified_stop });
    }

    fn mark_stopped(&mut self, stopping: &RequiredComponentStop, note: &str) -> Duration {
        self.unverified_stop = self
            .unverified_stop
            .map(|unverified_stop| UnverifiedComponentStop { seen_running_since: false, ..unverified_stop });
        self.stop_required_since_ms = None;
        self.recorder.record_stopped(note);
        self.host_state.set_preflight_result(&self.recorder.key, None);
        self.report_health(ComponentHealth::Stopped, note, Some(stopping.index));
        // Cap the probe interval, because a component that must stay stopped may be restarted at any time.
        self.probe_interval().min(RETRY_MAX)
    }

    async fn handle_unusable_stop(
        &mut self,
        stopping: &RequiredComponentStop,
        fault: Fault,
        inputs: &watch::Receiver<ComponentSupervisorInput>,
    ) -> Duration {
        let probe_result = tokio::select! {
            biased;
            () = duty_changed(inputs) => return self.abandon_stop(),
            probe_result = self.run_probe() => probe_result,
        };
        let detail = match probe_result {
            ProbeResult::Died(detail)
                if self.unverified_stop.is_some_and(|unverified_stop| unverified_stop.index == stopping.index) =>
            {
                return self.mark_stopped(stopping, &format!("it was stopped, and {detail}"));
            }
            ProbeResult::Stopped(detail) => return self.mark_stopped(stopping, &detail),
            ProbeResult::Healthy(detail) | ProbeResult::Transitioning(detail) => detail,
            ProbeResult::Unhealthy(_) | ProbeResult::Died(_) | ProbeResult::Unknown(_) => {
                return self.skip_stop(&fault);
            }
        };
        if self.is_read_only_server().await {
            self.record_agreement_with_file();
            return self.skip_stop(&fault);
        }
        if let Some(pause) = self.spare_if_only_file_forbids() {
            return pause;
        }
        self.report_health(ComponentHealth::Intruding, &format!("{detail}; {fault}"), None);
        self.recorder.record_stop_started(stopping).await;
        let is_overdue = self.is_stop_overdue(stopping);
        if let Some(kill_target) = self.kill_target().filter(|_| is_overdue && !is_changed(inputs))
            && let Ok(summary) = self.kill(stopping, &kill_target, None).await
        {
            return self.mark_stopped(stopping, &summary).min(EXIT_TIMEOUT);
        }
        self.record_stop_failure(stopping, &fault, is_overdue)
    }

    fn report_health(&self, health: ComponentHealth, detail: &str, stopped_under: Option<u64>) {
        let line: String =
            detail.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_STATUS_CHARS).collect();
        self.host_state.record_health(&self.recorder.key, health, line.trim().to_owned(), stopped_under);
    }

    /// Adds jitter, so that the agents of a site do not all probe at the same time.
    fn probe_interval(&self) -> Duration {
        let every = self.watched.every;
        Duration::from_millis(every.0 + self.random.up_to(jitter(every)))
    }
}

/// Completes when the fencing supervisor sends a new action for this component.
async fn duty_changed(inputs: &watch::Receiver<ComponentSupervisorInput>) {
    // A closed channel also counts as a change, so ignore the error.
    let _ = inputs.clone().changed().await;
}

/// Completes when the host has run a task since the subscription, and runs none now.
async fn tasks_ended(mut task_running: watch::Receiver<bool>) {
    while task_running.changed().await.is_ok() && *task_running.borrow_and_update() {}
}

fn is_changed(inputs: &watch::Receiver<ComponentSupervisorInput>) -> bool {
    inputs.has_changed().unwrap_or(true)
}

/// Completes when the probe requests an early check, but no sooner than `MIN_PROBE_INTERVAL` after `started`.
async fn probe_triggered(probe: &mut Result<HealthProbe, Fault>, started: Instant) {
    match probe {
        Ok(probe) => probe.changed().await,
        Err(_) => std::future::pending().await,
    }
    tokio::time::sleep_until(started + MIN_PROBE_INTERVAL).await;
}

#[cfg(test)]
mod tests;
