//! Calls the Windows Service Control Manager, through `windows-service` where that crate has the call.

use std::{io, ptr};

use windows_registry::LOCAL_MACHINE;
use windows_service::{
    service::{Service, ServiceAccess, ServiceActionType, ServiceStartType},
    service_manager::{ServiceManager, ServiceManagerAccess},
};
use windows_sys::Win32::{
    Foundation::{ERROR_PROCESS_ABORTED, ERROR_SERVICE_NEVER_STARTED, ERROR_SERVICE_SPECIFIC_ERROR, NO_ERROR},
    System::Services::{
        ChangeServiceConfigW, QueryServiceStatusEx, SC_STATUS_PROCESS_INFO, SERVICE_ACCEPT_STOP, SERVICE_NO_CHANGE,
        SERVICE_PAUSED, SERVICE_RUNNING, SERVICE_START_PENDING, SERVICE_STATUS_PROCESS, SERVICE_STOP_PENDING,
        SERVICE_STOPPED, SERVICE_WIN32_OWN_PROCESS,
    },
};

use super::{ServiceStateChangeStream, cluster, enumerate};
use crate::system::{
    processes,
    services::scm::api::{
        ScmApi, ScmExit, ScmRestartPolicy, ScmServiceConfig, ScmServiceState, ScmServiceStatus, ScmStartType,
        ScmStopRecord,
    },
};

/// The stop record is stored in the service's own registry key, so it is written in order with the start type, and is
/// deleted with the service.
const SERVICES_KEY: &str = r"SYSTEM\CurrentControlSet\Services";
const DEPENDENTS_VALUE: &str = "BatonStoppedDependents";
const START_TYPE_VALUE: &str = "BatonPreviousStart";

/// The Service Control Manager of this machine.
#[derive(Debug)]
pub struct LocalScm;

/// Extracts the system's error, which the message of `windows_service::Error` omits.
pub fn to_io_error(error: windows_service::Error) -> io::Error {
    match error {
        windows_service::Error::Winapi(error) => error,
        other => io::Error::other(other),
    }
}

pub fn open_service(name: &str, access: ServiceAccess) -> io::Result<Service> {
    let manager = ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CONNECT);
    manager.and_then(|manager| manager.open_service(name, access)).map_err(to_io_error)
}

/// Maps a missing registry key or value to `None`.
pub(super) fn optional<T>(result: windows_registry::Result<T>) -> io::Result<Option<T>> {
    /// `ERROR_FILE_NOT_FOUND` as an `HRESULT`.
    const NOT_FOUND: u32 = 0x8007_0002;
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.code().0.cast_unsigned() == NOT_FOUND => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn encode_start_type(start_type: ScmStartType) -> u32 {
    let start_type = match start_type {
        ScmStartType::Automatic => ServiceStartType::AutoStart,
        ScmStartType::Manual => ServiceStartType::OnDemand,
        ScmStartType::Disabled => ServiceStartType::Disabled,
    };
    start_type.to_raw()
}

fn decode_start_type(start_type: ServiceStartType) -> ScmStartType {
    match start_type {
        ServiceStartType::AutoStart | ServiceStartType::SystemStart | ServiceStartType::BootStart => {
            ScmStartType::Automatic
        }
        ServiceStartType::OnDemand => ScmStartType::Manual,
        ServiceStartType::Disabled => ScmStartType::Disabled,
    }
}

fn decode_status(status: &SERVICE_STATUS_PROCESS) -> ScmServiceStatus {
    let pid =
        Some(status.dwProcessId.cast_signed()).filter(|pid| *pid != 0 && status.dwCurrentState != SERVICE_STOPPED);
    // The Service Control Manager may not have noticed yet that the process has exited.
    let is_dead = pid.is_some_and(processes::is_gone);
    let state = match status.dwCurrentState {
        _ if is_dead => ScmServiceState::Stopped,
        SERVICE_STOPPED => ScmServiceState::Stopped,
        SERVICE_START_PENDING => ScmServiceState::Starting,
        SERVICE_STOP_PENDING => ScmServiceState::Stopping,
        SERVICE_RUNNING => ScmServiceState::Running,
        SERVICE_PAUSED => ScmServiceState::Paused,
        _ => ScmServiceState::PausingOrResuming,
    };
    let exit = match status.dwWin32ExitCode {
        _ if is_dead => ScmExit::Crashed,
        NO_ERROR | ERROR_SERVICE_NEVER_STARTED => ScmExit::Clean,
        ERROR_PROCESS_ABORTED => ScmExit::Crashed,
        ERROR_SERVICE_SPECIFIC_ERROR => {
            ScmExit::Failed(format!("service-specific exit code {}", status.dwServiceSpecificExitCode))
        }
        code => ScmExit::Failed(io::Error::from_raw_os_error(code.cast_signed()).to_string()),
    };
    ScmServiceStatus {
        state,
        pid: pid.filter(|_| !is_dead),
        has_own_process: status.dwServiceType & SERVICE_WIN32_OWN_PROCESS != 0,
        accepts_stop: status.dwControlsAccepted & SERVICE_ACCEPT_STOP != 0,
        exit,
        checkpoint: status.dwCheckPoint,
    }
}

/// Not `Service::query_status`: it omits the pid unless the service is running, and a service that hangs while it
/// starts or stops must be killed too.
fn query_status(service: &Service) -> io::Result<SERVICE_STATUS_PROCESS> {
    let (mut status, mut needed) = (SERVICE_STATUS_PROCESS::default(), 0);
    let (buffer, bytes) = ((&raw mut status).cast(), size_of::<SERVICE_STATUS_PROCESS>() as u32);
    // SAFETY: the service is open, and the buffer is as long as stated.
    let result =
        unsafe { QueryServiceStatusEx(service.raw_handle(), SC_STATUS_PROCESS_INFO, buffer, bytes, &mut needed) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(status) }
}

fn restart_policy(service: &Service) -> windows_service::Result<ScmRestartPolicy> {
    let actions = service.get_failure_actions()?.actions.unwrap_or_default();
    let restarts = actions
        .iter()
        .any(|action| matches!(action.action_type, ServiceActionType::Restart | ServiceActionType::RunCommand));
    Ok(match restarts {
        false => ScmRestartPolicy::Never,
        true if service.get_failure_actions_on_non_crash_failures()? => ScmRestartPolicy::AfterAnyFailure,
        true => ScmRestartPolicy::AfterCrash,
    })
}

impl ScmApi for LocalScm {
    fn status(&self, name: &str) -> io::Result<ScmServiceStatus> {
        let service = open_service(name, ServiceAccess::QUERY_STATUS)?;
        let status = decode_status(&query_status(&service)?);
        if status.exit != ScmExit::Crashed {
            return Ok(status);
        }
        // The service may have stopped cleanly between the query and the check of its process.
        Ok(decode_status(&query_status(&service)?))
    }

    fn config(&self, name: &str) -> io::Result<ScmServiceConfig> {
        let service = open_service(name, ServiceAccess::QUERY_CONFIG)?;
        let start_type = decode_start_type(service.query_config().map_err(to_io_error)?.start_type);
        let restart = restart_policy(&service).map_err(to_io_error).unwrap_or_else(|error| {
            tracing::debug!(service = name, %error, "cannot read the service's recovery actions");
            ScmRestartPolicy::Unknown
        });
        Ok(ScmServiceConfig { start_type, restart })
    }

    fn dependents(&self, name: &str) -> io::Result<Vec<String>> {
        enumerate::dependents(name)
    }

    fn cluster_resource(&self, name: &str) -> io::Result<Option<String>> {
        cluster::resource_of(name)
    }

    fn start(&self, name: &str) -> io::Result<()> {
        open_service(name, ServiceAccess::START)?.start::<&str>(&[]).map_err(to_io_error)
    }

    fn stop(&self, name: &str) -> io::Result<()> {
        open_service(name, ServiceAccess::STOP)?.stop().map(drop).map_err(to_io_error)
    }

    /// Not `Service::change_config`: it also rewrites the command line and the account.
    fn set_start_type(&self, name: &str, start_type: ScmStartType) -> io::Result<()> {
        let service = open_service(name, ServiceAccess::CHANGE_CONFIG)?;
        let (handle, start, same) = (service.raw_handle(), encode_start_type(start_type), SERVICE_NO_CHANGE);
        let (null, no_tag) = (ptr::null(), ptr::null_mut());
        // SAFETY: the service is open, and null leaves a setting unchanged.
        let result =
            unsafe { ChangeServiceConfigW(handle, same, start, same, null, null, no_tag, null, null, null, null) };
        if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    fn read_stop_record(&self, name: &str) -> io::Result<ScmStopRecord> {
        let Some(key) = optional(LOCAL_MACHINE.open(format!(r"{SERVICES_KEY}\{name}")))? else {
            return Ok(ScmStopRecord::default());
        };
        let mut dependents = optional(key.get_multi_string(DEPENDENTS_VALUE))?.unwrap_or_default();
        dependents.retain(|dependent| !dependent.is_empty());
        let start_type = optional(key.get_u32(START_TYPE_VALUE))?.map(ServiceStartType::from_raw);
        Ok(ScmStopRecord {
            dependents,
            start_type: start_type.transpose().map_err(io::Error::other)?.map(decode_start_type),
        })
    }

    fn write_stop_record(&self, name: &str, record: &ScmStopRecord) -> io::Result<()> {
        let key = LOCAL_MACHINE.options().read().write().open(format!(r"{SERVICES_KEY}\{name}"))?;
        let dependents: Vec<&str> = record.dependents.iter().map(String::as_str).collect();
        match dependents.is_empty() {
            true => optional(key.remove_value(DEPENDENTS_VALUE)).map(drop)?,
            false => key.set_multi_string(DEPENDENTS_VALUE, &dependents)?,
        }
        match record.start_type {
            None => optional(key.remove_value(START_TYPE_VALUE)).map(drop),
            Some(start_type) => Ok(key.set_u32(START_TYPE_VALUE, encode_start_type(start_type))?),
        }
    }

    fn changes(&self, name: &str) -> Option<ServiceStateChangeStream> {
        Some(ServiceStateChangeStream::new(name))
    }
}
