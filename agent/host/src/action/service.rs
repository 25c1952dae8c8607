//! `service.*`: starts, stops and checks services. After each request the action waits for the desired state, then for
//! readiness. An unknown state never counts as stopped. `host/services.rs` talks to the service managers.

use std::{fs, path::PathBuf, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::{
        service::{
            ServiceManagerSpec, ServiceReadiness, ServiceRestartParams, ServiceRunningParams, ServiceStartParams,
            ServiceStopParams, ServiceStoppedParams,
        },
        wait::ReadinessProbe,
    },
    outcome::{DryRunObservation, Fault},
    passwords,
};
use tokio::time::Instant;

use super::{
    ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction, PollBackoff,
    process::AMBIGUOUS_PROCESS_REMEDY,
    wait::{http, probe},
};
use crate::system::{
    paths,
    services::{self, ManagedServiceState, ServiceManager, ServiceStartOutcome},
};

pub mod reload;

/// Interval between polls of a service's state while it starts. While it stops, the interval starts shorter and grows
/// to this value.
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A started service must stay up this long, because many fail just after reporting a successful start.
const MIN_UPTIME: Duration = Duration::from_millis(300);
/// Subdirectory of the run directory that holds a marker file for each service with a stop in progress.
const STOP_MARKER_DIRECTORY: &str = "stopping";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DesiredServiceState {
    Running,
    Stopped,
    Restarted,
}

/// Implements the `service.*` actions, except `service.reload`.
struct ServiceAction {
    name: String,
    manager: ServiceManagerSpec,
    ready: Option<ServiceReadiness>,
    desired: DesiredServiceState,
    /// Whether the action only checks the service's state and never changes it.
    is_check_only: bool,
}

impl BindAction for ServiceStartParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        validate_and_build(&self.name, &self.manager, self.ready.as_ref(), DesiredServiceState::Running, false)
    }
}

impl BindAction for ServiceStopParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        validate_and_build(&self.name, &self.manager, None, DesiredServiceState::Stopped, false)
    }
}

impl BindAction for ServiceRestartParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        validate_and_build(&self.name, &self.manager, self.ready.as_ref(), DesiredServiceState::Restarted, false)
    }
}

impl BindAction for ServiceRunningParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        validate_and_build(&self.name, &self.manager, self.ready.as_ref(), DesiredServiceState::Running, true)
    }
}

impl BindAction for ServiceStoppedParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        validate_and_build(&self.name, &self.manager, None, DesiredServiceState::Stopped, true)
    }
}

fn validate_and_build(
    name: &str,
    manager: &ServiceManagerSpec,
    ready: Option<&ServiceReadiness>,
    desired: DesiredServiceState,
    check: bool,
) -> Result<Box<dyn HostAction>, Fault> {
    Ok(Box::new(validate(name, manager, ready, desired, check)?))
}

fn validate(
    name: &str,
    manager: &ServiceManagerSpec,
    ready: Option<&ServiceReadiness>,
    desired: DesiredServiceState,
    check: bool,
) -> Result<ServiceAction, Fault> {
    let others = ready.into_iter().flat_map(|ready| ready.services.iter().map(String::as_str));
    if let Some(name) = std::iter::once(name).chain(others).find(|name| is_invalid_service_name(name)) {
        return Err(Fault::new(
            btn::INVALID_SERVICE_NAME,
            format!("{name:?} is not a valid service name."),
            "Use the name of the systemd unit or init script, without a path.",
        ));
    }
    if let ServiceManagerSpec::Commands { start, stop, status } = manager {
        // With `manager.commands`, the step can query only its own service. It therefore cannot check the other
        // services listed in `ready.services`.
        if ready.is_some_and(|ready| !ready.services.is_empty()) {
            return Err(Fault::new(
                btn::INVALID_SERVICE_NAME,
                format!(
                    "service {name}: \"ready.services\" cannot be used with \"manager.commands\", because \
                     custom commands cannot query other services by name."
                ),
                "Set \"ready.probe\" to a command that exits 0 when all of the services are running.",
            ));
        }
        for command in [start, stop, status] {
            super::exec::check_argv(name, &command.argv)?;
        }
    }
    match ready.and_then(|ready| ready.probe.as_ref()) {
        Some(ReadinessProbe::Http(wanted)) => http::check(wanted)?,
        Some(ReadinessProbe::Command(command)) => super::exec::check_argv(name, &command.argv)?,
        Some(ReadinessProbe::Tcp(_)) | None => {}
    }
    Ok(ServiceAction {
        name: name.to_owned(),
        manager: manager.clone(),
        ready: ready.cloned(),
        desired,
        is_check_only: check,
    })
}

fn is_invalid_service_name(name: &str) -> bool {
    name.is_empty() || name.starts_with(['-', '.']) || name.contains(['/', '\0', '\n'])
}

impl ServiceAction {
    async fn service_manager(&self, context: &ActionContext) -> Result<Box<dyn ServiceManager>, Fault> {
        services::manager(&self.manager, context).await
    }

    /// Returns why the service is not ready, or `None` if it is ready. Either a service listed in `ready.services` is
    /// down, or the readiness probe did not pass.
    async fn not_ready_reason(&self, manager: &dyn ServiceManager, context: &ActionContext) -> Option<String> {
        let ready = self.ready.as_ref()?;
        let mut down = Vec::new();
        for name in &ready.services {
            match manager.state(name, context).await {
                Ok(ManagedServiceState::Running(_)) => {}
                Ok(state) => down.push(format!("{name} is {}", state.text())),
                Err(fault) => down.push(format!("{name}: {}", fault.message)),
            }
        }
        if !down.is_empty() {
            return Some(down.join("; "));
        }
        match probe::run_probe(ready.probe.as_ref()?, context).await {
            probe::ProbeOutcome::Passed(_) => None,
            probe::ProbeOutcome::Refused(detail)
            | probe::ProbeOutcome::NotYet(detail)
            | probe::ProbeOutcome::NotRun(detail) => Some(detail),
        }
    }

    /// Finds a process of the service that is running although its manager reports it stopped.
    async fn find_stray_process(&self, context: &ActionContext) -> Option<String> {
        context.host().stray_process_detector.as_ref()?.find_stray(&self.name).await
    }

    fn not_found_fault(&self, detail: &str) -> Fault {
        Fault::new(
            btn::NO_SUCH_SERVICE,
            format!("service {} was not found: {detail}.", self.name),
            "Correct the name, or install the service.",
        )
    }

    fn timeout_failure(&self, verb: &str, code: &str, detail: &str) -> ActionFailure {
        ActionFailure::Failed(Fault::new(
            code,
            format!("service {} did not {verb} in time; last state: {detail}.", self.name),
            "Check the service's log on the host, then retry the step, or increase its timeout.",
        ))
    }

    /// Starts the service unless it is running, and waits until it is ready. Returns a note for the operator if there is
    /// one. After a failure, the task's output ends with the service's own messages.
    async fn bring_up(
        &self,
        is_running: bool,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<Option<String>, ActionFailure> {
        let result = async {
            let remark = if is_running { None } else { self.start(manager, context).await? };
            let remark = manager.revert_stop_side_effects(&self.name, context).await?.or(remark);
            self.wait_until_ready(manager, context).await.map(|()| remark)
        };
        let result = result.await;
        // A cancelled task must end at once, because a failover may be waiting for it.
        if result.is_err() && !context.is_cancelled() {
            match manager.last_messages(&self.name, context).await {
                Ok(messages) => {
                    messages.iter().for_each(|message| context.output().line(passwords::mask_script(message)))
                }
                Err(fault) => context.output().line(fault.message),
            }
        }
        result
    }

    /// Starts the service. Returns a note for the operator if no process keeps running, as with a one-shot service.
    async fn start(
        &self,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<Option<String>, ActionFailure> {
        context.progress(format!("starting {}", self.name), None);
        let is_confirmed = match manager.start(&self.name, context).await? {
            ServiceStartOutcome::Completed(how) => return Ok(Some(how)),
            ServiceStartOutcome::Started => true,
            ServiceStartOutcome::LongRunning => false,
        };
        let mut since: Option<Instant> = None;
        loop {
            let state = manager.state(&self.name, context).await?;
            match &state {
                ManagedServiceState::Running(_) => {
                    if since.get_or_insert_with(Instant::now).elapsed() >= MIN_UPTIME {
                        return Ok(None);
                    }
                }
                ManagedServiceState::Exited(detail) => {
                    return Ok(Some(format!("it is {detail} and has no running process")));
                }
                ManagedServiceState::Untracked(detail) => {
                    return Ok(Some(format!("it is {detail}; cannot determine whether it is running")));
                }
                // The service started and then exited, so waiting longer is pointless.
                ManagedServiceState::Stopped(detail) if is_confirmed || since.is_some() => {
                    let message = format!("service {} exited immediately after it was started: {detail}.", self.name);
                    let remedy = "Check the service's log on the host, then retry the step.";
                    return Err(ActionFailure::Failed(Fault::new(btn::SERVICE_NOT_STARTED, message, remedy)));
                }
                ManagedServiceState::Missing(detail) => return Err(self.not_found_fault(detail).into()),
                ManagedServiceState::Stopped(_)
                | ManagedServiceState::Transitioning(_)
                | ManagedServiceState::Unknown(_) => since = None,
            }
            if !context.sleep(STATE_POLL_INTERVAL).await {
                return Err(self.timeout_failure("start", btn::SERVICE_NOT_STARTED, state.text()));
            }
        }
    }

    /// Stops the service. Returns an optional note for the operator.
    async fn stop(
        &self,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<Option<String>, ActionFailure> {
        context.progress(format!("stopping {}", self.name), None);
        let remark = manager.stop(&self.name, context).await?;
        let mut backoff = PollBackoff::up_to(STATE_POLL_INTERVAL);
        loop {
            let state = manager.state(&self.name, context).await?;
            let detail = match &state {
                ManagedServiceState::Stopped(_) | ManagedServiceState::Missing(_) => {
                    match manager.leftover_processes(&self.name, context).await {
                        Ok(leftovers) if leftovers.is_empty() => return Ok(remark),
                        Ok(leftovers) => format!("{}, but it left {} running", state.text(), leftovers.join(", ")),
                        Err(fault) => {
                            format!("{}, but the check for leftover processes failed: {}", state.text(), fault.message)
                        }
                    }
                }
                other => other.text().to_owned(),
            };
            if !backoff.pause(context).await {
                return Err(self.timeout_failure("stop", btn::SERVICE_NOT_STOPPED, &detail));
            }
        }
    }

    /// Returns the path of the marker file that exists while the current run is stopping this service. Returns `None`
    /// in a dry run.
    fn stop_marker_path(&self, context: &ActionContext) -> Option<PathBuf> {
        Some(context.run_directory()?.join(STOP_MARKER_DIRECTORY).join(&*paths::directory_name(&self.name)))
    }

    fn mark_stop(&self, context: &ActionContext) {
        let Some(marker) = self.stop_marker_path(context) else { return };
        let directory = marker.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = directory.and_then(|()| fs::write(&marker, "")) {
            tracing::warn!(service = %self.name, %error, "cannot write the stop marker; an abort may treat the service as still running");
        }
    }

    fn unmark_stop(&self, context: &ActionContext) {
        // Ignore a failure to remove the marker file. If the file remains and the run is aborted, the undo step merely
        // stops the service once more before starting it.
        let _ = self.stop_marker_path(context).map(fs::remove_file);
    }

    /// Whether this task undoes an interrupted `service.stop` and the service may still be shutting down. An init
    /// script reports such a service as running. With systemd the problem does not arise, because it shows that a stop
    /// is pending.
    async fn has_interrupted_stop(
        &self,
        state: &ManagedServiceState,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<bool, Fault> {
        let starts = self.desired == DesiredServiceState::Running
            && !self.is_check_only
            && matches!(state, ManagedServiceState::Running(_));
        if !starts || !context.is_undo() || !self.stop_marker_path(context).is_some_and(|marker| marker.exists()) {
            return Ok(false);
        }
        let (_, is_known) = manager.state_with_certainty(&self.name, context).await?;
        Ok(!is_known)
    }

    /// Completes an interrupted stop, and returns the resulting state. A service that cannot be stopped keeps running.
    async fn complete_stop(
        &self,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<ManagedServiceState, Fault> {
        let stopped = tokio::time::timeout(context.time_left() / 2, self.stop(manager, context)).await;
        if let Ok(Err(failure)) = stopped {
            context.output().line(format!("cannot complete the interrupted stop: {failure}"));
        }
        manager.state(&self.name, context).await
    }

    /// Checks the service's state without changing it. If the service is running and `ready.within` is set, waits that
    /// long for it to become ready. After one successful readiness probe the service is not probed again, because a
    /// briefly busy service could fail a second probe.
    async fn verify(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let manager = self.service_manager(context).await?;
        let state = manager.state(&self.name, context).await?;
        let unchanged = |note: String| ActionSuccess { changed: Some(false), ..ActionSuccess::new(note) };
        if let ManagedServiceState::Running(detail) = &state
            && self.ready.as_ref().is_some_and(|ready| ready.within.is_some())
        {
            self.wait_until_ready(manager.as_ref(), context).await?;
            return Ok(unchanged(format!("{} is {detail}", self.name)));
        }
        match self.compare_state(state, manager.as_ref(), context).await? {
            DryRunObservation::InPlace { note } => Ok(unchanged(note)),
            DryRunObservation::Differs { change } => Err(ActionFailure::Failed(Fault::new(
                btn::WRONG_SERVICE_STATE,
                format!("service {} is not in the expected state; required action: {change}.", self.name),
                "Bring the service into the expected state, then retry the step.",
            ))),
            DryRunObservation::CannotTell { why: reason } => {
                let remedy = "Check the service manually on the host.";
                Err(ActionFailure::Failed(Fault::new(
                    btn::SERVICE_STATE_UNKNOWN,
                    format!("cannot determine the state of the service: {reason}."),
                    remedy,
                )))
            }
        }
    }

    /// Waits for the readiness probe to pass while the service is running.
    async fn wait_until_ready(
        &self,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<(), ActionFailure> {
        let Some(ready) = &self.ready else { return Ok(()) };
        let end = Instant::now() + ready.within().to_std();
        let mut last_reported = String::new();
        loop {
            let Some(detail) = self.not_ready_reason(manager, context).await else { return Ok(()) };
            if detail != last_reported {
                context.progress(format!("{} is running but not ready yet: {detail}", self.name), None);
                last_reported.clone_from(&detail);
            }
            if let ManagedServiceState::Stopped(state) = manager.state(&self.name, context).await? {
                let message = format!(
                    "service {} exited before it was ready: {state}; last readiness check: {detail}.",
                    self.name
                );
                let remedy = "Check the service's log on the host, then retry the step.";
                return Err(ActionFailure::Failed(Fault::new(btn::SERVICE_NOT_READY, message, remedy)));
            }
            let timed_out = tokio::select! {
                () = context.cancelled() => true,
                () = tokio::time::sleep_until(end) => true,
                () = tokio::time::sleep(READINESS_POLL_INTERVAL) => false,
            };
            if timed_out {
                let message = format!(
                    "service {} is running but was not ready within {}; last readiness check: {detail}.",
                    self.name,
                    ready.within()
                );
                let remedy = "Check the service's log on the host. If the service needs more time, increase \
                 \"ready.within\" in the step.";
                return Err(ActionFailure::Failed(Fault::new(btn::SERVICE_NOT_READY, message, remedy)));
            }
        }
    }

    /// Compares the service's state with the desired state.
    async fn compare_state(
        &self,
        state: ManagedServiceState,
        manager: &dyn ServiceManager,
        context: &ActionContext,
    ) -> Result<DryRunObservation, Fault> {
        let name = &self.name;
        if self.desired == DesiredServiceState::Restarted {
            if let ManagedServiceState::Missing(detail) = &state {
                return Err(self.not_found_fault(detail));
            }
            let reason = format!("cannot determine whether {name} was restarted; it is {}", state.text());
            return Ok(DryRunObservation::CannotTell { why: reason });
        }
        Ok(match (self.desired, state) {
            (DesiredServiceState::Running, ManagedServiceState::Running(_))
                if !self.is_check_only
                    && let Some(change) = manager.stop_side_effects(name, context).await? =>
            {
                DryRunObservation::Differs { change: format!("{name} is running; {change}") }
            }
            (DesiredServiceState::Stopped, ManagedServiceState::Stopped(detail))
                if manager.may_restart(name, context).await? =>
            {
                let change = format!("stop {name}: it is {detail}, but its service manager may restart it");
                DryRunObservation::Differs { change }
            }
            (_, ManagedServiceState::Unknown(detail)) => {
                DryRunObservation::CannotTell { why: format!("the state of {name} is unknown: {detail}") }
            }
            (DesiredServiceState::Running, ManagedServiceState::Running(detail)) => {
                match self.not_ready_reason(manager, context).await {
                    None => DryRunObservation::InPlace { note: format!("{name} is {detail}") },
                    Some(unready) => DryRunObservation::Differs {
                        change: format!("{name} is running; wait until it is ready: {unready}"),
                    },
                }
            }
            // The service already ran and exited without leaving a process, as a one-shot service does. Treat it as
            // started, although Baton cannot check whether it works.
            (DesiredServiceState::Running, ManagedServiceState::Exited(detail)) if !self.is_check_only => {
                DryRunObservation::InPlace {
                    note: format!("{name} is {detail}: it was started and has no running process"),
                }
            }
            (DesiredServiceState::Running, ManagedServiceState::Untracked(detail)) if !self.is_check_only => {
                DryRunObservation::CannotTell {
                    why: format!(
                        "{name} is {detail}; cannot determine whether it is running, so its start script will be run"
                    ),
                }
            }
            (
                DesiredServiceState::Running,
                ManagedServiceState::Exited(detail) | ManagedServiceState::Untracked(detail),
            ) => DryRunObservation::CannotTell {
                why: format!(
                    "{name} is {detail} and has no running process: check the unit that owns the process, or \
                     use process.running"
                ),
            },
            (DesiredServiceState::Running, ManagedServiceState::Missing(detail)) => {
                return Err(self.not_found_fault(&detail));
            }
            (DesiredServiceState::Running, state) => {
                // Note in the dry run's output if systemd would currently refuse to start the service on this host.
                // This is not an error: by the time the step runs, the host may be the primary and be allowed to start
                // the service.
                let denial_reason = manager.start_denial_reason(name, context).await.ok().flatten();
                let until = denial_reason.map(|reason| {
                    format!("; systemd starts it only on a host where it is allowed to run, and currently {reason}")
                });
                let change = format!("start {name}: it is {}{}", state.text(), until.unwrap_or_default());
                DryRunObservation::Differs { change }
            }
            (_, ManagedServiceState::Stopped(detail)) => match manager.leftover_processes(name, context).await {
                Ok(leftovers) if leftovers.is_empty() => match self.find_stray_process(context).await {
                    None => DryRunObservation::InPlace { note: format!("{name} is {detail}") },
                    Some(process) => {
                        let remedy = AMBIGUOUS_PROCESS_REMEDY.trim_end_matches('.');
                        DryRunObservation::Differs {
                            change: format!("stop {name}: it is {detail}, but {process}. {remedy}"),
                        }
                    }
                },
                Ok(leftovers) => DryRunObservation::Differs {
                    change: format!("stop {name}: it is {detail}, but {} is still running", leftovers.join(", ")),
                },
                Err(fault) => DryRunObservation::CannotTell {
                    why: format!("{name} is {detail}, but the check for leftover processes failed: {}", fault.message),
                },
            },
            // Fail if the service does not exist, so that a misspelt name is not mistaken for a stopped service.
            (_, ManagedServiceState::Missing(detail)) => return Err(self.not_found_fault(&detail)),
            (_, state) => DryRunObservation::Differs { change: format!("stop {name}: it is {}", state.text()) },
        })
    }
}

#[async_trait]
impl HostAction for ServiceAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let manager = self.service_manager(context).await?;
        let state = manager.state(&self.name, context).await?;
        if self.has_interrupted_stop(&state, manager.as_ref(), context).await? {
            let change = format!("start {}: its interrupted stop will be completed first", self.name);
            return Ok(DryRunObservation::Differs { change });
        }
        self.compare_state(state, manager.as_ref(), context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        if self.is_check_only {
            return self.verify(context).await;
        }
        let manager = self.service_manager(context).await?;
        let state = manager.state(&self.name, context).await?;
        if let ManagedServiceState::Missing(detail) = &state {
            return Err(self.not_found_fault(detail).into());
        }
        let started = Instant::now();
        let (summary, remark) = match self.desired {
            DesiredServiceState::Running => {
                let state = match self.has_interrupted_stop(&state, manager.as_ref(), context).await? {
                    true => self.complete_stop(manager.as_ref(), context).await?,
                    false => state,
                };
                self.unmark_stop(context);
                let was_running = matches!(state, ManagedServiceState::Running(_) | ManagedServiceState::Exited(_));
                let remark = self.bring_up(was_running, manager.as_ref(), context).await?;
                (
                    if was_running {
                        format!("{} was already running", self.name)
                    } else {
                        format!("started {}", self.name)
                    },
                    remark,
                )
            }
            DesiredServiceState::Stopped => {
                self.mark_stop(context);
                let remark = self.stop(manager.as_ref(), context).await?;
                self.unmark_stop(context);
                (format!("stopped {}", self.name), remark)
            }
            DesiredServiceState::Restarted => {
                self.stop(manager.as_ref(), context).await?;
                (format!("restarted {}", self.name), self.bring_up(false, manager.as_ref(), context).await?)
            }
        };
        let remark = remark.map(|remark| format!(": {remark}")).unwrap_or_default();
        Ok(ActionSuccess::new(format!("{summary} in {:.1}s{remark}", started.elapsed().as_secs_f64())))
    }

    /// Starting and stopping a service are idempotent. Restarting it is not.
    fn repeatable(&self) -> bool {
        self.desired != DesiredServiceState::Restarted
    }

    /// A repeated start or stop has no effect on a service that is already in that state.
    fn repeatable_without_check(&self) -> bool {
        self.repeatable()
    }
}

#[cfg(test)]
mod tests;
