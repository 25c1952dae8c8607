//! Lists Windows services, which `windows-service` cannot do.

use std::{io, ptr};

use windows_service::service::ServiceAccess;
use windows_sys::{
    Win32::{
        Foundation::{ERROR_INSUFFICIENT_BUFFER, ERROR_MORE_DATA},
        System::Services::{
            CloseServiceHandle, ENUM_SERVICE_STATUS_PROCESSW, ENUM_SERVICE_STATUSW, EnumDependentServicesW,
            EnumServicesStatusExW, OpenSCManagerW, SC_ENUM_PROCESS_INFO, SC_MANAGER_CONNECT,
            SC_MANAGER_ENUMERATE_SERVICE, SERVICE_ACTIVE, SERVICE_ENUMERATE_DEPENDENTS, SERVICE_STATE_ALL,
            SERVICE_WIN32,
        },
    },
    core::PCWSTR,
};

use super::scm_api::open_service;

/// The services that depend on this one, in the order in which they must stop.
pub fn dependents(name: &str) -> io::Result<Vec<String>> {
    let service = open_service(name, ServiceAccess::from_bits_retain(SERVICE_ENUMERATE_DEPENDENTS))?;
    let enumerate = |buffer: *mut u8, capacity: u32, needed: &mut u32, count: &mut u32| {
        // SAFETY: the service is open, and the buffer is as long as stated.
        unsafe {
            EnumDependentServicesW(service.raw_handle(), SERVICE_STATE_ALL, buffer.cast(), capacity, needed, count)
        }
    };
    // SAFETY: each entry begins with its NUL-terminated name.
    list(enumerate, |entry: &ENUM_SERVICE_STATUSW| Some(unsafe { text(entry.lpServiceName) }))
}

/// Returns the name of the service that runs in process `pid`. If several services share the process, returns the
/// first.
pub fn service_of(pid: i32) -> Option<String> {
    // SAFETY: null means this machine and its active services.
    let manager =
        unsafe { OpenSCManagerW(ptr::null(), ptr::null(), SC_MANAGER_CONNECT | SC_MANAGER_ENUMERATE_SERVICE) };
    if manager.is_null() {
        return None;
    }
    let enumerate = |buffer: *mut u8, capacity: u32, needed: &mut u32, count: &mut u32| {
        let (from, group) = (ptr::null_mut(), ptr::null());
        // SAFETY: the manager is open, and the buffer is as long as stated.
        unsafe {
            EnumServicesStatusExW(
                manager,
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
    let names = list(enumerate, name_of);
    // SAFETY: the handle is open, and nothing uses it any more.
    unsafe { CloseServiceHandle(manager) };
    names.ok()?.into_iter().next()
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
