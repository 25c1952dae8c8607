//! Implements the Windows service control protocol. When started manually, the agent runs on the console.
//!
//! A service has no stderr, so it logs to a file (16 to 32 MiB are retained) and writes startup errors to the event
//! log.

use std::{
    ffi::c_void,
    fs,
    path::{Path, PathBuf},
    process, ptr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicPtr, Ordering},
    },
    thread,
    time::Duration,
};

use baton_platform::{
    error_chain, os,
    shutdown::{self, ProcessSignal},
    telemetry::{self, LogTarget},
};
use windows_sys::{
    Win32::{
        Foundation::{
            ERROR_CALL_NOT_IMPLEMENTED, ERROR_FAILED_SERVICE_CONTROLLER_CONNECT, ERROR_SERVICE_SPECIFIC_ERROR, NO_ERROR,
        },
        System::{
            EventLog::{DeregisterEventSource, EVENTLOG_ERROR_TYPE, RegisterEventSourceW, ReportEventW},
            Services::{
                RegisterServiceCtrlHandlerExW, SERVICE_ACCEPT_PARAMCHANGE, SERVICE_ACCEPT_PRESHUTDOWN,
                SERVICE_ACCEPT_STOP, SERVICE_CONTROL_INTERROGATE, SERVICE_CONTROL_PARAMCHANGE,
                SERVICE_CONTROL_PRESHUTDOWN, SERVICE_CONTROL_STOP, SERVICE_RUNNING, SERVICE_STATUS,
                SERVICE_STOP_PENDING, SERVICE_STOPPED, SERVICE_TABLE_ENTRYW, SERVICE_WIN32_OWN_PROCESS,
                SetServiceStatus, StartServiceCtrlDispatcherW,
            },
        },
    },
    core::PWSTR,
};

use crate::host::{processes, services::scm::scm_api};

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
/// The handle for status reports to the service manager; null if not running as a service.
static STATUS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

fn take<T>(slot: &Mutex<Option<T>>) -> Option<T> {
    slot.lock().unwrap_or_else(PoisonError::into_inner).take()
}

fn put<T>(slot: &Mutex<Option<T>>, value: T) {
    *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
}

fn wide(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}

/// Runs the agent: as a service if the service manager has started this process, and otherwise on this thread.
pub fn serve(agent_main: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> anyhow::Result<()> {
    let agent_main: AgentMainFn = Box::new(agent_main);
    put(&AGENT_MAIN, agent_main);
    if let Err(error) = processes::enable_debug_privilege() {
        report_to_event_log(&format!(
            "baton-agent: cannot acquire the privilege to inspect and stop other users' processes: {error}"
        ));
    }
    let mut name = wide(NAME);
    let entry = SERVICE_TABLE_ENTRYW { lpServiceName: name.as_mut_ptr(), lpServiceProc: Some(service_main) };
    let table = [entry, SERVICE_TABLE_ENTRYW::default()];
    // SAFETY: the table ends with an empty entry, and outlives the call.
    if unsafe { StartServiceCtrlDispatcherW(table.as_ptr()) } != 0 {
        return take(&RESULT).unwrap_or(Ok(()));
    }
    let error = std::io::Error::last_os_error();
    match (error.raw_os_error().map(i32::cast_unsigned), take(&AGENT_MAIN)) {
        (Some(ERROR_FAILED_SERVICE_CONTROLLER_CONNECT), Some(agent_main)) => agent_main(),
        _ => Err(error.into()),
    }
}

/// The service manager calls this on a new thread.
unsafe extern "system" fn service_main(_: u32, _: *mut PWSTR) {
    let name = wide(NAME);
    // SAFETY: the name is NUL-terminated, and the function is static.
    let status = unsafe { RegisterServiceCtrlHandlerExW(name.as_ptr(), Some(control_handler), ptr::null()) };
    STATUS.store(status, Ordering::SeqCst);
    report_status(SERVICE_RUNNING, NO_ERROR);
    if let Err(error) = scm_api::set_preshutdown_timeout(NAME, STOP_TIMEOUT) {
        report_to_event_log(&format!(
            "baton-agent: cannot set the preshutdown timeout; a host shutdown may kill the agent before it \
         stops its components: {error}"
        ));
    }
    let result = take(&AGENT_MAIN).map_or(Ok(()), |agent_main| agent_main());
    if let Err(error) = &result {
        report_to_event_log(&format!("baton-agent: {}", error_chain::format_error_chain(error.as_ref())));
    }
    // The service manager restarts the agent every second if it exits with an error. Report success if the agent has no
    // configuration yet, so that the service stays stopped.
    let stays_stopped = result.as_ref().err().is_none_or(super::is_unconfigured);
    let code = if stays_stopped { NO_ERROR } else { ERROR_SERVICE_SPECIFIC_ERROR };
    put(&RESULT, result);
    report_status(SERVICE_STOPPED, code);
}

/// Handles control requests from the service manager.
unsafe extern "system" fn control_handler(control: u32, _: u32, _: *mut c_void, _: *mut c_void) -> u32 {
    match control {
        SERVICE_CONTROL_STOP | SERVICE_CONTROL_PRESHUTDOWN => {
            report_status(SERVICE_STOP_PENDING, NO_ERROR);
            if !shutdown::forward_signal(ProcessSignal::Terminate { signal: TERMINATE }) {
                // Exit at once. The agent has not installed its signal handler yet, so it has not started any work.
                report_status(SERVICE_STOPPED, NO_ERROR);
                process::exit(0);
            }
            NO_ERROR
        }
        SERVICE_CONTROL_PARAMCHANGE => {
            shutdown::forward_signal(ProcessSignal::Reload);
            NO_ERROR
        }
        SERVICE_CONTROL_INTERROGATE => NO_ERROR,
        _ => ERROR_CALL_NOT_IMPLEMENTED,
    }
}

fn report_status(state: u32, code: u32) {
    let is_running = state == SERVICE_RUNNING;
    let accepts = SERVICE_ACCEPT_STOP | SERVICE_ACCEPT_PRESHUTDOWN | SERVICE_ACCEPT_PARAMCHANGE;
    let status = SERVICE_STATUS {
        dwServiceType: SERVICE_WIN32_OWN_PROCESS,
        dwCurrentState: state,
        dwControlsAccepted: if is_running { accepts } else { 0 },
        dwWin32ExitCode: code,
        dwServiceSpecificExitCode: u32::from(code != NO_ERROR),
        dwCheckPoint: u32::from(state == SERVICE_STOP_PENDING),
        dwWaitHint: if state == SERVICE_STOP_PENDING { STOP_TIMEOUT.as_millis() as u32 } else { 0 },
    };
    // SAFETY: the handle is the service manager's, or null, which the call refuses.
    unsafe { SetServiceStatus(STATUS.load(Ordering::SeqCst), &status) };
}

/// Writes to the event log, where administrators look first if a service did not start.
fn report_to_event_log(text: &str) {
    let (source, text) = (wide(NAME), wide(text));
    // SAFETY: the name is NUL-terminated.
    let log = unsafe { RegisterEventSourceW(ptr::null(), source.as_ptr()) };
    if log.is_null() {
        return;
    }
    let line = text.as_ptr();
    // SAFETY: the log is open, and its one text is NUL-terminated.
    unsafe {
        ReportEventW(log, EVENTLOG_ERROR_TYPE, 0, 1, ptr::null_mut(), 1, 0, &line, ptr::null());
        DeregisterEventSource(log);
    }
}

/// Returns the log target. `file` comes from the configuration. A service defaults to a file in the `log` directory
/// next to the configuration.
pub fn log_target(file: Option<PathBuf>) -> LogTarget {
    let is_service = !STATUS.load(Ordering::SeqCst).is_null();
    let default_file = || Path::new(os::AGENT_CONFIGURATION).with_file_name("log").join("agent.log");
    let Some(file) = file.or_else(|| is_service.then(default_file)) else { return LogTarget::Stderr };
    if let Some(directory) = file.parent() {
        // If this fails, opening the file reports the reason.
        let _ = fs::create_dir_all(directory);
    }
    let path = file.clone();
    let spawned = thread::Builder::new().name("log-size".to_owned()).spawn(move || rotate_log(&path));
    if let Err(error) = spawned {
        report_to_event_log(&format!("baton-agent: cannot start the log rotation thread: {error}"));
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
