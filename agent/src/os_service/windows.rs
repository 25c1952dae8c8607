//! Implements the Windows service control protocol. When started manually, the agent runs on the console.
//!
//! A service has no stderr, so it logs to a file (16 to 32 MiB are retained) and writes startup errors to the event
//! log.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use baton_platform::{
    error_chain, os,
    shutdown::{self, ProcessSignal},
    telemetry::{self, LogTarget},
};
use parking_lot::Mutex;
use windows_service::{
    define_windows_service,
    service::{
        ServiceAccess, ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState, ServiceStatus, ServiceType,
    },
    service_control_handler::{self, ServiceControlHandlerResult, ServiceStatusHandle},
    service_dispatcher,
};
use windows_sys::Win32::Foundation::ERROR_FAILED_SERVICE_CONTROLLER_CONNECT;

use crate::system::{
    event_log::{self, AgentEvent, AgentEventKind},
    processes,
    services::{open_service, to_io_error},
};

mod measure;

pub use measure::{measure, restart_time_problem};

/// The service's name, as in the installer.
const NAME: &str = "BatonAgent";
/// Time allowed for stopping primary-only components before the agent exits, including at system shutdown. It exceeds
/// the longest stop timeout that a lease allows (ten minutes), and matches `TimeoutStopSec` in the systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_mins(11);
/// The number of SIGTERM. A service stop request is logged as this signal, as it is on Unix.
const TERMINATE: i32 = 15;

const LOG_BYTES_MAX: u64 = 16 << 20;
/// Interval between log size checks.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(30);

type AgentMainFn = Box<dyn FnOnce() -> anyhow::Result<()> + Send>;

/// The agent's main function, handed to the thread that the service manager starts.
static AGENT_MAIN: Mutex<Option<AgentMainFn>> = Mutex::new(None);
/// The result of the agent's main function.
static RESULT: Mutex<Option<anyhow::Result<()>>> = Mutex::new(None);
/// The handle for status reports to the service manager; unset if not running as a service.
static STATUS: OnceLock<ServiceStatusHandle> = OnceLock::new();

fn take<T>(slot: &Mutex<Option<T>>) -> Option<T> {
    slot.lock().take()
}

fn put<T>(slot: &Mutex<Option<T>>, value: T) {
    *slot.lock() = Some(value);
}

/// Runs the agent: as a service if the service manager has started this process, and otherwise on this thread.
pub fn serve(agent_main: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> anyhow::Result<()> {
    let agent_main: AgentMainFn = Box::new(agent_main);
    put(&AGENT_MAIN, agent_main);
    if let Err(error) = processes::enable_debug_privilege() {
        report_error(&format!("cannot acquire the privilege to inspect and stop other users' processes: {error}"));
    }
    let result = match service_dispatcher::start(NAME, service_entry_point).map_err(to_io_error) {
        Ok(()) => take(&RESULT).unwrap_or(Ok(())),
        Err(error) => match (error.raw_os_error().map(i32::cast_unsigned), take(&AGENT_MAIN)) {
            (Some(ERROR_FAILED_SERVICE_CONTROLLER_CONNECT), Some(agent_main)) => agent_main(),
            _ => Err(error.into()),
        },
    };
    event_log::flush();
    result
}

define_windows_service!(service_entry_point, service_main);

/// The service manager calls this on a new thread.
fn service_main(_: Vec<OsString>) {
    match service_control_handler::register(NAME, handle_control).map_err(to_io_error) {
        Ok(handle) => STATUS.get_or_init(|| handle),
        Err(error) => {
            report_error(&format!("cannot register with the service manager: {error}"));
            event_log::flush();
            process::exit(1);
        }
    };
    report_status(ServiceState::Running, ServiceExitCode::NO_ERROR);
    let service = open_service(NAME, ServiceAccess::CHANGE_CONFIG);
    if let Err(error) = service.and_then(|service| service.set_preshutdown_timeout(STOP_TIMEOUT).map_err(to_io_error)) {
        report_error(&format!(
            "cannot set the preshutdown timeout; a host shutdown may kill the agent before it stops its \
             components: {error}"
        ));
    }
    let result = take(&AGENT_MAIN).map_or(Ok(()), |agent_main| agent_main());
    if let Err(error) = &result {
        report_error(&error_chain::format_error_chain(error.as_ref()));
    }
    // The service manager restarts the agent every second if it exits with an error. Report success if the agent has no
    // configuration yet, so that the service stays stopped.
    let stays_stopped = result.as_ref().err().is_none_or(super::is_unconfigured);
    let exit_code = if stays_stopped { ServiceExitCode::NO_ERROR } else { ServiceExitCode::ServiceSpecific(1) };
    put(&RESULT, result);
    // Windows may end the process as soon as the service has stopped.
    event_log::flush();
    report_status(ServiceState::Stopped, exit_code);
}

/// Must not become a closure with state: `windows-service` frees that state after the first stop request.
fn handle_control(control: ServiceControl) -> ServiceControlHandlerResult {
    match control {
        ServiceControl::Stop | ServiceControl::Preshutdown => {
            IS_SYSTEM_STOPPING.fetch_or(matches!(control, ServiceControl::Preshutdown), Ordering::SeqCst);
            report_status(ServiceState::StopPending, ServiceExitCode::NO_ERROR);
            if !shutdown::forward_signal(ProcessSignal::Terminate { signal: TERMINATE }) {
                // Exit at once. The agent has not installed its signal handler yet, so it has not started any work.
                report_status(ServiceState::Stopped, ServiceExitCode::NO_ERROR);
                process::exit(0);
            }
        }
        ServiceControl::ParamChange => {
            shutdown::forward_signal(ProcessSignal::Reload);
        }
        ServiceControl::Interrogate => {}
        _ => return ServiceControlHandlerResult::NotImplemented,
    }
    ServiceControlHandlerResult::NoError
}

fn report_status(state: ServiceState, exit_code: ServiceExitCode) {
    let accepted = ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN | ServiceControlAccept::PARAM_CHANGE;
    let is_stopping = state == ServiceState::StopPending;
    let status = ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: state,
        controls_accepted: if state == ServiceState::Running { accepted } else { ServiceControlAccept::empty() },
        exit_code,
        checkpoint: u32::from(is_stopping),
        wait_hint: if is_stopping { STOP_TIMEOUT } else { Duration::ZERO },
        process_id: None,
    };
    if let Some(Err(error)) = STATUS.get().map(|handle| handle.set_service_status(status)) {
        report_error(&format!("cannot report the state {state:?} to the service manager: {}", to_io_error(error)));
    }
}

fn report_error(text: &str) {
    event_log::report(AgentEvent { kind: AgentEventKind::AgentFailed, text: format!("baton-agent: {text}") });
}

/// Returns the log target. `file` comes from the configuration. A service defaults to a file in the `log` directory
/// next to the configuration.
pub fn log_target(file: Option<PathBuf>) -> LogTarget {
    let is_service = STATUS.get().is_some();
    let default_file = || Path::new(os::AGENT_CONFIGURATION).with_file_name("log").join("agent.log");
    let Some(file) = file.or_else(|| is_service.then(default_file)) else { return LogTarget::Stderr };
    if let Some(directory) = file.parent() {
        // If this fails, opening the file reports the reason.
        let _ = fs::create_dir_all(directory);
    }
    let path = file.clone();
    let spawned = thread::Builder::new().name("log-size".to_owned()).spawn(move || rotate_log(&path));
    if let Err(error) = spawned {
        report_error(&format!("cannot start the log rotation thread: {error}"));
    }
    LogTarget::File(file)
}

/// Renames the log when it is large, because Windows has no logrotate.
fn rotate_log(file: &Path) {
    let rotated = file.with_extension("old.log");
    loop {
        thread::sleep(LOG_CHECK_INTERVAL);
        if !file.metadata().is_ok_and(|found| found.len() > LOG_BYTES_MAX) {
            continue;
        }
        match fs::rename(file, &rotated) {
            Ok(()) => telemetry::reopen(),
            Err(error) => tracing::warn!(%error, "cannot rotate the log file; it will keep growing"),
        }
    }
}

static IS_SYSTEM_STOPPING: AtomicBool = AtomicBool::new(false);

/// Whether the host is shutting down or rebooting.
pub async fn is_system_stopping() -> bool {
    IS_SYSTEM_STOPPING.load(Ordering::SeqCst)
}
