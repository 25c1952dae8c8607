//! Wrappers for the Windows Service Control Manager API. Each call opens and closes the handles it needs.

use std::{io, ptr, time::Duration};

use windows_sys::{
    Win32::{
        Foundation::{ERROR_INSUFFICIENT_BUFFER, ERROR_MORE_DATA},
        System::Services::{
            ChangeServiceConfig2W, CloseServiceHandle, ControlService, ENUM_SERVICE_STATUS_PROCESSW,
            ENUM_SERVICE_STATUSW, EnumDependentServicesW, EnumServicesStatusExW, OpenSCManagerW, OpenServiceW,
            QueryServiceStatusEx, SC_ENUM_PROCESS_INFO, SC_HANDLE, SC_MANAGER_CONNECT, SC_MANAGER_ENUMERATE_SERVICE,
            SC_STATUS_PROCESS_INFO, SERVICE_ACTIVE, SERVICE_CHANGE_CONFIG, SERVICE_CONFIG_PRESHUTDOWN_INFO,
            SERVICE_CONTROL_STOP, SERVICE_ENUMERATE_DEPENDENTS, SERVICE_PRESHUTDOWN_INFO, SERVICE_QUERY_STATUS,
            SERVICE_START, SERVICE_STATUS, SERVICE_STATUS_PROCESS, SERVICE_STOP, SERVICE_WIN32, StartServiceW,
        },
    },
    core::PCWSTR,
};

/// A Service Control Manager handle that is closed on drop.
struct ScmHandle(SC_HANDLE);

impl Drop for ScmHandle {
    fn drop(&mut self) {
        // SAFETY: the handle is open, and nothing uses it any more.
        unsafe { CloseServiceHandle(self.0) };
    }
}

fn checked_handle(handle: SC_HANDLE) -> io::Result<ScmHandle> {
    if handle.is_null() { Err(io::Error::last_os_error()) } else { Ok(ScmHandle(handle)) }
}

fn check_win32(result: i32) -> io::Result<()> {
    if result != 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn manager(access: u32) -> io::Result<ScmHandle> {
    // SAFETY: null means this machine and its active services.
    checked_handle(unsafe { OpenSCManagerW(ptr::null(), ptr::null(), access) })
}

fn service(name: &str, access: u32) -> io::Result<ScmHandle> {
    let manager = manager(SC_MANAGER_CONNECT)?;
    let name: Vec<u16> = name.encode_utf16().chain([0]).collect();
    // SAFETY: the manager is open and the name is NUL-terminated.
    checked_handle(unsafe { OpenServiceW(manager.0, name.as_ptr(), access) })
}

pub fn status(name: &str) -> io::Result<SERVICE_STATUS_PROCESS> {
    let service = service(name, SERVICE_QUERY_STATUS)?;
    let (mut status, mut needed) = (SERVICE_STATUS_PROCESS::default(), 0);
    let bytes = size_of::<SERVICE_STATUS_PROCESS>() as u32;
    // SAFETY: the service is open, and the buffer is as long as stated.
    check_win32(unsafe {
        QueryServiceStatusEx(service.0, SC_STATUS_PROCESS_INFO, (&raw mut status).cast(), bytes, &mut needed)
    })?;
    Ok(status)
}

/// Requests a start of the service. Returns as soon as the start has begun.
pub fn start(name: &str) -> io::Result<()> {
    let service = service(name, SERVICE_START)?;
    // SAFETY: the service is open, and null means no arguments.
    check_win32(unsafe { StartServiceW(service.0, 0, ptr::null()) })
}

/// Requests a stop of the service. Returns as soon as the service has received the request.
pub fn stop(name: &str) -> io::Result<()> {
    let (service, mut status) = (service(name, SERVICE_STOP)?, SERVICE_STATUS::default());
    // SAFETY: the service is open and the output pointer is valid.
    check_win32(unsafe { ControlService(service.0, SERVICE_CONTROL_STOP, &mut status) })
}

/// Sets how long the system waits for the service when it shuts down. The default is ten seconds.
pub fn set_preshutdown_timeout(name: &str, timeout: Duration) -> io::Result<()> {
    let service = service(name, SERVICE_CHANGE_CONFIG)?;
    let info = SERVICE_PRESHUTDOWN_INFO { dwPreshutdownTimeout: timeout.as_millis() as u32 };
    // SAFETY: the service is open, and the structure fits the requested setting.
    check_win32(unsafe { ChangeServiceConfig2W(service.0, SERVICE_CONFIG_PRESHUTDOWN_INFO, (&raw const info).cast()) })
}

/// The running services that depend on this one, in the order in which they must stop.
pub fn dependents(name: &str) -> io::Result<Vec<String>> {
    let service = service(name, SERVICE_ENUMERATE_DEPENDENTS)?;
    let enumerate = |buffer: *mut u8, capacity: u32, needed: &mut u32, count: &mut u32| {
        // SAFETY: the service is open, and the buffer is as long as stated.
        unsafe { EnumDependentServicesW(service.0, SERVICE_ACTIVE, buffer.cast(), capacity, needed, count) }
    };
    // SAFETY: each entry begins with its NUL-terminated name.
    list(enumerate, |entry: &ENUM_SERVICE_STATUSW| Some(unsafe { text(entry.lpServiceName) }))
}

/// Returns the name of the service that runs in process `pid`. If several services share the process, returns the
/// first.
pub fn service_of(pid: i32) -> Option<String> {
    let manager = manager(SC_MANAGER_CONNECT | SC_MANAGER_ENUMERATE_SERVICE).ok()?;
    let enumerate = |buffer: *mut u8, capacity: u32, needed: &mut u32, count: &mut u32| {
        let (from, group) = (ptr::null_mut(), ptr::null());
        // SAFETY: the manager is open, and the buffer is as long as stated.
        unsafe {
            EnumServicesStatusExW(
                manager.0,
                SC_ENUM_PROCESS_INFO,
                SERVICE_WIN32,
                SERVICE_ACTIVE,
                buffer,
                capacity,
                needed,
                count,
                from,
                group,
            )
        }
    };
    let name_of = |entry: &ENUM_SERVICE_STATUS_PROCESSW| {
        let is_match = entry.ServiceStatusProcess.dwProcessId.cast_signed() == pid;
        // SAFETY: each entry begins with its NUL-terminated name.
        is_match.then(|| unsafe { text(entry.lpServiceName) })
    };
    list(enumerate, name_of).ok()?.into_iter().next()
}

/// Lists service names with a Win32 enumeration function, growing the buffer until all entries fit.
fn list<T>(
    call: impl Fn(*mut u8, u32, &mut u32, &mut u32) -> i32,
    name_of: impl Fn(&T) -> Option<String>,
) -> io::Result<Vec<String>> {
    let mut buffer: Vec<u64> = vec![0; 8 * 1024];
    loop {
        let (capacity, mut needed, mut count) = (size_of_val(buffer.as_slice()) as u32, 0, 0);
        if call(buffer.as_mut_ptr().cast(), capacity, &mut needed, &mut count) != 0 {
            // SAFETY: the call has written `count` entries, with their texts behind them.
            let entries = unsafe { std::slice::from_raw_parts(buffer.as_ptr().cast::<T>(), count as usize) };
            return Ok(entries.iter().filter_map(name_of).collect());
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error().map(i32::cast_unsigned) {
            Some(ERROR_MORE_DATA | ERROR_INSUFFICIENT_BUFFER) => {
                buffer.resize(buffer.len() + needed as usize / size_of::<u64>() + 1024, 0);
            }
            _ => return Err(error),
        }
    }
}

/// # Safety
/// `buffer` must point to a NUL-terminated UTF-16 string.
unsafe fn text(buffer: PCWSTR) -> String {
    // SAFETY: the caller guarantees it.
    unsafe {
        let length = (0..).take_while(|at| *buffer.add(*at) != 0).count();
        String::from_utf16_lossy(std::slice::from_raw_parts(buffer, length))
    }
}
