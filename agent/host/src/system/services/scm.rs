//! Controls services through the Windows Service Control Manager (SCM).
//!
//! The SCM may report "stopped" before the process has exited, so the agent keeps watching the process after a stop.
//!
//! A stop has two side effects, which are recorded first and reverted by the next start. Dependent services are
//! stopped, if the agent's policy allows each of them. A service that its recovery actions may restart is disabled.
//!
//! The agent refuses to control a service that a Windows failover cluster manages, because the cluster would restart or
//! move it.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_model::outcome::Fault;
use parking_lot::Mutex;

use super::{
    ManagedServiceState, ServiceManager, ServiceStartOutcome, ServiceStateChangeStream, untracked_processes_error,
};
use crate::{
    action::{ActionContext, ActionFailure},
    system::{
        blocking::{BlockingCallHandle, run_blocking_call},
        processes::{self, ProcessHandle, ProcessInfo, Signal},
    },
};

pub mod api;
pub mod rules;
mod side_effects;

use api::{ScmApi, ScmError, ScmErrorKind, ScmExit, ScmServiceState, ScmServiceStatus, ScmStopRecord};

/// Poll interval while a service starts or stops.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_LOG_REMEDY: &str = "Check the service's log on the host, then retry the step.";

/// The Windows Service Control Manager as a `ServiceManager`.
pub struct Scm {
    api: Arc<dyn ScmApi>,
    /// The processes that must exit before the stop is complete.
    stopped_processes: Mutex<Vec<ProcessInfo>>,
}

fn scm_fault(name: &str, error: &ScmError) -> Fault {
    let remedy = match error.kind {
        ScmErrorKind::Disabled => "The service is disabled. Change its startup type on the host.",
        _ => "Check the service and the agent's permissions for it on the host, then retry the step.",
    };
    Fault::new(
        btn::SCM_REFUSED,
        format!("the Windows service manager rejected the request for {name}: {error}"),
        remedy,
    )
}

impl Scm {
    pub fn new(api: Arc<dyn ScmApi>) -> Self {
        Self { api, stopped_processes: Mutex::default() }
    }

    /// Returns a warning for each way in which Windows starts the service without a request from the agent.
    pub async fn automatic_starts(&self, name: &str, context: &ActionContext) -> Result<Vec<Fault>, Fault> {
        let warnings = self.call(name, context, |api, name| {
            let start_type_of = |dependent: String| api.config(&dependent).map(|config| (dependent, config.start_type));
            let dependents: io::Result<Vec<_>> = api.dependents(name)?.into_iter().map(start_type_of).collect();
            Ok(rules::automatic_starts(name, api.config(name)?, &dependents?))
        });
        Ok(warnings.await?.unwrap_or_default())
    }

    /// Calls the SCM on a separate thread, because a hung service can block the call. Returns `None` if the service does
    /// not exist.
    async fn call<T: Send + 'static>(
        &self,
        name: &str,
        context: &ActionContext,
        call: impl FnOnce(&dyn ScmApi, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, Fault> {
        let (api, service) = (self.api.clone(), name.to_owned());
        let response = run_blocking_call(context.lookup_timeout(), move |blocking: &BlockingCallHandle| {
            blocking.enter(format!("services/{service}").as_ref())?;
            call(api.as_ref(), &service)
        });
        match response.await?.map_err(ScmError::from) {
            Ok(value) => Ok(Some(value)),
            Err(ScmError { kind: ScmErrorKind::DoesNotExist | ScmErrorKind::MarkedForDeletion, .. }) => Ok(None),
            Err(error) => Err(scm_fault(name, &error)),
        }
    }

    /// Asks the SCM to start or stop a service. The SCM may block for up to 30 seconds while it waits for the service,
    /// so the call is limited only by the task's timeout. If the task times out, this returns `Ok`, and the caller
    /// reports the service's last state.
    async fn request_control(
        &self,
        name: &str,
        context: &ActionContext,
        request: fn(&dyn ScmApi, &str) -> io::Result<()>,
    ) -> Result<Result<(), ScmError>, Fault> {
        let (api, name) = (self.api.clone(), name.to_owned());
        let response = run_blocking_call(context.lookup_timeout(), move |blocking: &BlockingCallHandle| {
            blocking.enter(format!("services/{name}").as_ref())?;
            blocking.leave();
            request(api.as_ref(), &name)
        });
        tokio::select! {
            result = response => Ok(result?.map_err(ScmError::from)),
            () = context.cancelled() => Ok(Ok(())),
        }
    }

    async fn status(&self, name: &str, context: &ActionContext) -> Result<Option<ScmServiceStatus>, Fault> {
        self.call(name, context, |api, name| api.status(name)).await
    }

    /// Fails if a Windows failover cluster manages the service.
    async fn ensure_not_clustered(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let resource = self.call(name, context, |api, name| api.cluster_resource(name)).await?;
        let Some(resource) = resource.flatten() else { return Ok(()) };
        let message = format!(
            "service {name} is managed by a failover cluster as resource {resource:?}; the cluster would undo the change."
        );
        let remedy = "Use exec.powershell with Stop-ClusterResource or Start-ClusterResource.";
        Err(Fault::new(btn::CLUSTERED_SERVICE, message, remedy))
    }

    /// Repeats the stop request until the service accepts it, then waits until the service has stopped.
    async fn stop_one(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let mut is_accepted = false;
        let mut rejection: Option<ScmError> = None;
        while let Some(status) = self.status(name, context).await? {
            if status.state == ScmServiceState::Stopped {
                return self.prevent_restart(name, status.exit, context).await;
            }
            if let Some(error) = rejection.take().filter(|error| !rules::may_accept_stop_later(error.kind, &status)) {
                return Err(scm_fault(name, &error));
            }
            self.watch_process(&status);
            if !is_accepted && status.state != ScmServiceState::Stopping {
                match self.request_control(name, context, |api, name| api.stop(name)).await? {
                    Ok(()) | Err(ScmError { kind: ScmErrorKind::NotActive, .. }) => {
                        is_accepted = true;
                        continue;
                    }
                    Err(error) => rejection = Some(error),
                }
            }
            if !context.sleep(POLL_INTERVAL).await {
                let state = rules::state_of(&status);
                let message = format!("service {name} did not stop in time; last state: {}.", state.text());
                return Err(Fault::new(btn::SERVICE_NOT_STOPPED, message, CHECK_LOG_REMEDY));
            }
        }
        Ok(())
    }

    /// Remembers the service's process for [`ServiceManager::leftover_processes`]. A shared process outlives the service.
    fn watch_process(&self, status: &ScmServiceStatus) {
        let mut watched = self.stopped_processes.lock();
        let is_new = |pid: &i32| status.has_own_process && watched.iter().all(|process| process.pid != *pid);
        let process = status.pid.filter(is_new).and_then(processes::read_process);
        watched.extend(process);
    }

    async fn start_one(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        self.restore_start_type(name, context).await?;
        loop {
            match self.request_control(name, context, |api, name| api.start(name)).await? {
                Ok(()) => break,
                Err(ScmError { kind: ScmErrorKind::AlreadyRunning, .. }) => {
                    // The SCM also returns "already running" for a service that is still stopping.
                    let state = self.status(name, context).await?.map(|status| status.state);
                    if !matches!(state, Some(ScmServiceState::Stopping | ScmServiceState::Stopped)) {
                        break;
                    }
                }
                Err(error) => return Err(scm_fault(name, &error)),
            }
            if !context.sleep(POLL_INTERVAL).await {
                break;
            }
        }
        loop {
            let state = self.state(name, context).await?;
            let message = match &state {
                ManagedServiceState::Stopped(state) => format!("service {name} stopped again after starting: {state}."),
                ManagedServiceState::Transitioning(_) if context.sleep(POLL_INTERVAL).await => continue,
                ManagedServiceState::Transitioning(state) => {
                    format!("service {name} did not start in time; last state: {state}.")
                }
                _ => return Ok(()),
            };
            return Err(Fault::new(btn::SERVICE_NOT_STARTED, message, CHECK_LOG_REMEDY));
        }
    }
}

#[async_trait]
impl ServiceManager for Scm {
    async fn state(&self, name: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        let missing = || ManagedServiceState::Missing(format!("service {name} does not exist"));
        Ok(self.status(name, context).await?.as_ref().map_or_else(missing, rules::state_of))
    }

    async fn state_with_certainty(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<(ManagedServiceState, bool), Fault> {
        Ok((self.state(name, context).await?, true))
    }

    async fn start(&self, name: &str, context: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure> {
        self.ensure_not_clustered(name, context).await?;
        self.start_one(name, context).await?;
        Ok(ServiceStartOutcome::LongRunning)
    }

    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure> {
        self.ensure_not_clustered(name, context).await?;
        let dependents = self.stop_dependents(name, context).await?;
        self.stop_one(name, context).await?;
        let mut notes = Vec::new();
        if !dependents.is_empty() {
            notes.push(format!("also stopped its dependent services {}", dependents.join(", ")));
        }
        if self.stop_record(name, context).await?.start_type.is_some() {
            notes.push("disabled it until the next service.start, so that Windows does not restart it".to_owned());
        }
        Ok((!notes.is_empty()).then(|| notes.join("; ")))
    }

    async fn stop_side_effects(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        let ScmStopRecord { dependents, start_type } = self.stop_record(name, context).await?;
        Ok(match (dependents.is_empty(), start_type) {
            (false, _) => Some(format!("start its dependent services {}", dependents.join(", "))),
            (true, Some(_)) => Some("restore its start type".to_owned()),
            (true, None) => None,
        })
    }

    async fn revert_stop_side_effects(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        self.restore_start_type(name, context).await?;
        self.start_dependents(name, context).await
    }

    async fn may_restart(&self, name: &str, context: &ActionContext) -> Result<bool, Fault> {
        let may_restart = self.call(name, context, |api, name| {
            let exit = api.status(name)?.exit;
            Ok(exit != ScmExit::Clean && rules::may_restart_after(&exit, api.config(name)?))
        });
        Ok(may_restart.await?.unwrap_or(false))
    }

    async fn leftover_processes(&self, _: &str, _: &ActionContext) -> Result<Vec<String>, Fault> {
        let stopped_processes = self.stopped_processes.lock();
        Ok(stopped_processes.iter().filter(|process| process.is_alive()).map(ProcessInfo::to_string).collect())
    }

    /// Kills the service's process, unless other services share it.
    async fn kill(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let Some(status) = self.status(name, context).await? else { return Ok(()) };
        let Some(process) = status.pid.and_then(processes::read_process) else {
            return self.prevent_restart(name, status.exit, context).await;
        };
        // Windows takes a kill for a crash. Kill the process even if the service cannot be disabled.
        let prevented = self.prevent_restart(name, ScmExit::Crashed, context).await;
        if !status.has_own_process {
            return Err(untracked_processes_error(name));
        }
        let killed = ProcessHandle::open(&process)
            .and_then(|handle| handle.map_or(Ok(()), |handle| handle.signal(Signal::KILL)));
        killed.map_err(|error| {
            let message = format!("cannot terminate {process}, the process of {name}: {error}");
            let remedy = "Grant the agent's user permission to terminate it, or terminate it manually.";
            Fault::new(btn::SCM_REFUSED, message, remedy)
        })?;
        prevented
    }

    async fn changes(&self, name: &str, _: &ActionContext) -> Result<Option<ServiceStateChangeStream>, Fault> {
        Ok(self.api.changes(name))
    }
}

#[cfg(test)]
mod test_support;
#[cfg(test)]
mod tests;
