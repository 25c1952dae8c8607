//! Controls services through the Windows Service Control Manager (SCM).
//!
//! The SCM may report a dead service as running, so the agent also checks that the service's process is alive. The SCM
//! may also report "stopped" before the process has exited, so the agent keeps watching the process after a stop.
//!
//! Dependent services are stopped first, if the agent's policy allows each of them. They are started again when the
//! service starts. The agent refuses to control a service that a Windows failover cluster manages, because the cluster
//! would restart or move it.

mod cluster;
pub mod scm_api;

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use baton_model::outcome::Fault;
use windows_sys::Win32::{
    Foundation::{
        ERROR_SERVICE_ALREADY_RUNNING, ERROR_SERVICE_CANNOT_ACCEPT_CTRL, ERROR_SERVICE_DISABLED,
        ERROR_SERVICE_DOES_NOT_EXIST, ERROR_SERVICE_MARKED_FOR_DELETE, ERROR_SERVICE_NOT_ACTIVE,
        ERROR_SERVICE_SPECIFIC_ERROR,
    },
    System::Services::{
        SERVICE_PAUSED, SERVICE_RUNNING, SERVICE_START_PENDING, SERVICE_STATUS_PROCESS, SERVICE_STOP_PENDING,
        SERVICE_STOPPED, SERVICE_WIN32_OWN_PROCESS,
    },
};

use super::{ManagedServiceState, ServiceManager, ServiceStartOutcome, untracked_processes_error};
use crate::{
    action::{ActionContext, ActionFailure},
    host::{
        blocking::{BlockingCallHandle, run_blocking_call},
        processes::{self, ProcessHandle, ProcessInfo, Signal},
    },
};

pub use scm_api::service_of;

/// Poll interval while a service starts or stops.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval for watching a service's state.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a status query. The SCM responds at once or hangs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The Windows Service Control Manager as a `ServiceManager`.
#[derive(Default)]
pub struct Scm {
    /// The processes of the services that were stopped.
    stopped_processes: Mutex<Vec<ProcessInfo>>,
    /// The dependent services that were stopped along with the requested service, in the order they were stopped.
    stopped_dependents: Mutex<Vec<String>>,
}

/// An error returned by the Windows Service Control Manager.
struct ScmError {
    code: u32,
    text: String,
}

impl From<std::io::Error> for ScmError {
    fn from(error: std::io::Error) -> Self {
        Self { code: error.raw_os_error().map_or(0, i32::cast_unsigned), text: error.to_string() }
    }
}

/// Calls the Service Control Manager on a separate thread, because a hung service can block the call.
async fn call_scm<T: Send + 'static>(
    name: &str,
    context: &ActionContext,
    call: impl FnOnce(&str) -> std::io::Result<T> + Send + 'static,
) -> Result<Result<T, ScmError>, Fault> {
    let name = name.to_owned();
    let response = run_blocking_call(context.lookup_timeout(), move |blocking: &BlockingCallHandle| {
        blocking.enter(format!("services/{name}").as_ref())?;
        call(&name)
    });
    Ok(response.await?.map_err(ScmError::from))
}

/// Asks the SCM to start or stop a service. The SCM may block for up to 30 seconds while it waits for the service, so
/// the call is limited only by the task's timeout. If the task times out, this returns `Ok`, and the caller reports the
/// service's last state.
async fn request_control(
    name: &str,
    context: &ActionContext,
    request: fn(&str) -> std::io::Result<()>,
) -> Result<Result<(), ScmError>, Fault> {
    let name = name.to_owned();
    let response = run_blocking_call(context.lookup_timeout(), move |blocking: &BlockingCallHandle| {
        blocking.enter(format!("services/{name}").as_ref())?;
        blocking.leave();
        request(&name)
    });
    tokio::select! {
        result = response => Ok(result?.map_err(ScmError::from)),
        () = context.cancelled() => Ok(Ok(())),
    }
}

fn scm_fault(name: &str, error: &ScmError) -> Fault {
    let remedy = match error.code {
        ERROR_SERVICE_DISABLED => "The service is disabled. Change its startup type on the host.",
        _ => "Check the service and the agent's permissions for it on the host, then retry the step.",
    };
    Fault::new(
        "BTN-0564",
        format!("the Windows service manager rejected the request for {name}: {}", error.text),
        remedy,
    )
}

/// Formats a service's exit reason as a message suffix.
fn exit_suffix(status: &SERVICE_STATUS_PROCESS) -> String {
    match (status.dwWin32ExitCode, status.dwServiceSpecificExitCode) {
        (0, _) => String::new(),
        // Code 1077 means that the service has not been started since the last boot.
        (1077, _) => String::new(),
        (ERROR_SERVICE_SPECIFIC_ERROR, code) => format!(", service-specific exit code {code}"),
        (code, _) => format!(", {}", std::io::Error::from_raw_os_error(code.cast_signed())),
    }
}

fn state_of(status: &SERVICE_STATUS_PROCESS) -> ManagedServiceState {
    let pid = status.dwProcessId.cast_signed();
    let is_dead = pid != 0 && processes::is_gone(pid);
    match status.dwCurrentState {
        SERVICE_STOPPED => ManagedServiceState::Stopped(format!("stopped{}", exit_suffix(status))),
        _ if is_dead => ManagedServiceState::Stopped(format!("reported as running, but its process {pid} has exited")),
        SERVICE_RUNNING => ManagedServiceState::Running("running".to_owned()),
        SERVICE_PAUSED => ManagedServiceState::Unknown("paused: the process is running but may be idle".to_owned()),
        pending => {
            let transition = if pending == SERVICE_START_PENDING { "starting" } else { "changing state" };
            ManagedServiceState::Transitioning(format!("{transition} (checkpoint {})", status.dwCheckPoint))
        }
    }
}

impl Scm {
    async fn status(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<Result<SERVICE_STATUS_PROCESS, ManagedServiceState>, Fault> {
        match call_scm(name, context, scm_api::status).await? {
            Ok(status) => Ok(Ok(status)),
            Err(ScmError { code: ERROR_SERVICE_DOES_NOT_EXIST, .. }) => {
                Ok(Err(ManagedServiceState::Missing(format!("service {name} does not exist"))))
            }
            Err(ScmError { code: ERROR_SERVICE_MARKED_FOR_DELETE, .. }) => {
                Ok(Err(ManagedServiceState::Missing("the service is marked for deletion".to_owned())))
            }
            Err(error) => Err(scm_fault(name, &error)),
        }
    }

    /// Fails if a Windows failover cluster manages the service.
    async fn ensure_not_clustered(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let clustered = call_scm(name, context, |name| Ok(cluster::resource_of(name))).await?;
        let Ok(Some(resource)) = clustered else { return Ok(()) };
        let message = format!(
            "service {name} is managed by a failover cluster as resource {resource:?}; the cluster would undo the change."
        );
        let remedy = "Use exec.powershell with Stop-ClusterResource or Start-ClusterResource.";
        Err(Fault::new("BTN-0565", message, remedy))
    }

    /// Repeats the stop request until the service accepts it. Succeeds at once if the service is already stopped.
    async fn stop_one(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        if let Ok(status) = self.status(name, context).await? {
            let pid = status.dwProcessId.cast_signed();
            self.stopped_processes.lock().unwrap_or_else(PoisonError::into_inner).extend(processes::read_process(pid));
        }
        loop {
            match request_control(name, context, scm_api::stop).await? {
                Ok(()) | Err(ScmError { code: ERROR_SERVICE_NOT_ACTIVE, .. }) => return Ok(()),
                // The service is starting or stopping.
                Err(error) if error.code == ERROR_SERVICE_CANNOT_ACCEPT_CTRL => {
                    if let Ok(status) = self.status(name, context).await?
                        && !matches!(
                            state_of(&status),
                            ManagedServiceState::Transitioning(_) | ManagedServiceState::Running(_)
                        )
                    {
                        return Ok(());
                    }
                    if !context.sleep(POLL_INTERVAL).await {
                        return Err(ActionFailure::Failed(scm_fault(name, &error)));
                    }
                }
                Err(error) => return Err(ActionFailure::Failed(scm_fault(name, &error))),
            }
        }
    }

    /// Waits until the service has stopped or the task times out.
    async fn wait_until_stopped(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        while let Ok(status) = self.status(name, context).await? {
            let state = state_of(&status);
            if let ManagedServiceState::Stopped(_) = state {
                break;
            }
            if !context.sleep(POLL_INTERVAL).await {
                let message = format!("service {name} did not stop in time; last seen: {}.", state.text());
                let remedy = "Check the service's log on the host, then retry the step.";
                return Err(ActionFailure::Failed(Fault::new("BTN-0504", message, remedy)));
            }
        }
        Ok(())
    }

    async fn start_one(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        loop {
            match request_control(name, context, scm_api::start).await? {
                Ok(()) => break,
                Err(ScmError { code: ERROR_SERVICE_ALREADY_RUNNING, .. }) => {
                    // The Service Control Manager also returns "already running" for a service that is still stopping.
                    let state = self.status(name, context).await?.map(|status| status.dwCurrentState);
                    if !matches!(state, Ok(SERVICE_STOP_PENDING | SERVICE_STOPPED)) {
                        break;
                    }
                }
                Err(error) => return Err(ActionFailure::Failed(scm_fault(name, &error))),
            }
            if !context.sleep(POLL_INTERVAL).await {
                return Ok(());
            }
        }
        while let Ok(status) = self.status(name, context).await? {
            match state_of(&status) {
                ManagedServiceState::Transitioning(_) => {}
                ManagedServiceState::Stopped(state) => {
                    let message = format!("service {name} stopped again after starting: {state}.");
                    let remedy = "Check the service's log on the host, then retry the step.";
                    return Err(ActionFailure::Failed(Fault::new("BTN-0503", message, remedy)));
                }
                _ => break,
            }
            // Stop waiting if the task is cancelled or times out. No error is needed, because the caller checks the
            // service next and reports its state.
            if !context.sleep(POLL_INTERVAL).await {
                break;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl ServiceManager for Scm {
    async fn state(&self, name: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        Ok(self.status(name, context).await?.map_or_else(|missing| missing, |status| state_of(&status)))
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
        let stopped_dependents =
            std::mem::take(&mut *self.stopped_dependents.lock().unwrap_or_else(PoisonError::into_inner));
        for dependent in stopped_dependents.iter().rev() {
            self.start_one(dependent, context).await?;
        }
        Ok(ServiceStartOutcome::LongRunning)
    }

    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure> {
        self.ensure_not_clustered(name, context).await?;
        let dependents = call_scm(name, context, scm_api::dependents).await?.unwrap_or_default();
        // Check that every dependent service may be stopped before stopping any of them.
        for dependent in &dependents {
            context.policy().check_service(dependent).map_err(|mut fault| {
                fault.message = format!("{dependent} depends on {name} and would stop with it: {}", fault.message);
                fault
            })?;
            self.ensure_not_clustered(dependent, context).await?;
        }
        for dependent in &dependents {
            self.stop_one(dependent, context).await?;
            self.wait_until_stopped(dependent, context).await?;
            self.stopped_dependents.lock().unwrap_or_else(PoisonError::into_inner).push(dependent.clone());
        }
        self.stop_one(name, context).await?;
        Ok((!dependents.is_empty()).then(|| format!("also stopped its dependent services {}", dependents.join(", "))))
    }

    async fn leftover_processes(&self, _: &str, _: &ActionContext) -> Result<Vec<String>, Fault> {
        let stopped_processes = self.stopped_processes.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(stopped_processes.iter().filter(|process| process.is_alive()).map(ProcessInfo::to_string).collect())
    }

    /// Kills the service's process, unless other services share it.
    async fn kill(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let Ok(status) = self.status(name, context).await? else { return Ok(()) };
        let pid = status.dwProcessId.cast_signed();
        if pid == 0 {
            return Ok(());
        }
        if status.dwServiceType & SERVICE_WIN32_OWN_PROCESS == 0 {
            return Err(untracked_processes_error(name));
        }
        let Some(process) = processes::read_process(pid) else { return Ok(()) };
        let killed = ProcessHandle::open(&process)
            .and_then(|handle| handle.map_or(Ok(()), |handle| handle.signal(Signal::KILL)));
        killed.map_err(|error| {
            let message = format!("cannot terminate {process}, the process of {name}: {error}");
            Fault::new(
                "BTN-0564",
                message,
                "Grant the agent's user permission to terminate it, or terminate it manually.",
            )
        })
    }

    async fn changes(&self, name: &str, _: &ActionContext) -> Result<Option<ServiceStateChangeStream>, Fault> {
        Ok(Some(ServiceStateChangeStream { name: name.to_owned(), last_state: None }))
    }
}

/// Watches a service's state by polling.
pub struct ServiceStateChangeStream {
    name: String,
    last_state: Option<String>,
}

impl ServiceStateChangeStream {
    /// Returns the current state first, then each change, formatted like [`ManagedServiceState::text`]; `None` if the SCM stops
    /// responding. Cancel safe.
    pub async fn next(&mut self) -> Option<String> {
        loop {
            let name = self.name.clone();
            let status =
                run_blocking_call(STATUS_TIMEOUT, move |_: &BlockingCallHandle| scm_api::status(&name)).await.ok()?;
            let now = state_of(&status.ok()?).text().to_owned();
            if self.last_state.as_ref() != Some(&now) {
                self.last_state = Some(now.clone());
                return Some(now);
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Forgets the last state, so that [`ServiceStateChangeStream::next`] returns the current state even if it has not
    /// changed.
    pub fn discard_pending(&mut self) -> bool {
        self.last_state = None;
        true
    }
}
