//! Reads the Windows process table from a snapshot, and process details through handles.
//!
//! A process is identified by its pid and start time. The start time and the time it is compared with both come from
//! the wall clock.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io,
    os::windows::{
        ffi::OsStringExt,
        io::{AsHandle, AsRawHandle, FromRawHandle, OwnedHandle},
    },
    path::{Path, PathBuf},
    ptr,
};

use baton_platform::private_files;
use windows_sys::{
    Wdk::System::Threading::{NtQueryInformationProcess, ProcessBasicInformation, ProcessCommandLineInformation},
    Win32::{
        Foundation::{
            ERROR_ACCESS_DENIED, ERROR_INVALID_PARAMETER, ERROR_NO_MORE_FILES, FILETIME, INVALID_HANDLE_VALUE, LUID,
            LocalFree, UNICODE_STRING, WAIT_OBJECT_0,
        },
        Security::{
            AdjustTokenPrivileges, LUID_AND_ATTRIBUTES, LookupPrivilegeValueW, SE_DEBUG_NAME, SE_PRIVILEGE_ENABLED,
            TOKEN_ADJUST_PRIVILEGES, TOKEN_PRIVILEGES,
        },
        System::{
            Diagnostics::ToolHelp::{
                CreateToolhelp32Snapshot, PROCESSENTRY32W, Process32FirstW, Process32NextW, TH32CS_SNAPPROCESS,
            },
            SystemInformation::GetSystemTimeAsFileTime,
            Threading::{
                GetCurrentProcess, GetProcessTimes, OpenProcess, OpenProcessToken, PROCESS_BASIC_INFORMATION,
                PROCESS_NAME_WIN32, PROCESS_QUERY_LIMITED_INFORMATION, PROCESS_SYNCHRONIZE, QueryFullProcessImageNameW,
                WaitForSingleObject,
            },
        },
        UI::Shell::CommandLineToArgvW,
    },
};

use super::ProcessInfo;
use crate::system::{real_path::PathAccessHook, services, users};

/// Access rights needed to query a process and wait for its exit.
const QUERY_ACCESS: u32 = PROCESS_QUERY_LIMITED_INFORMATION | PROCESS_SYNCHRONIZE;
/// The pids of the Windows idle process and the kernel (System) process.
const SYSTEM_PIDS: [i32; 2] = [0, 4];
/// The longest path, in UTF-16 units.
const PATH_MAX: usize = 32_768;
/// The number of `FILETIME` ticks per second. One tick is 100 ns.
const TICKS_PER_SECOND: u64 = 10_000_000;

/// The start time and state of a process.
pub struct ProcessStat {
    pub started_ticks: u64,
    has_exited: bool,
}

impl ProcessStat {
    pub fn has_exited(&self) -> bool {
        self.has_exited
    }
}

/// Enables SeDebugPrivilege, which lets the agent query and terminate the processes of all users. SYSTEM holds this
/// privilege, and administrators hold it but must enable it. For other users, this call has no effect.
pub fn enable_debug_privilege() -> io::Result<()> {
    let (mut privilege, mut token) = (LUID::default(), ptr::null_mut());
    // SAFETY: null means the local machine, the name is NUL-terminated, and the output pointer is valid.
    check_win32(unsafe { LookupPrivilegeValueW(ptr::null(), SE_DEBUG_NAME, &mut privilege) })?;
    // SAFETY: the output pointer is valid.
    check_win32(unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_ADJUST_PRIVILEGES, &mut token) })?;
    // SAFETY: the handle was opened just now, and nothing else owns it.
    let token = unsafe { OwnedHandle::from_raw_handle(token) };
    let privileges = TOKEN_PRIVILEGES {
        PrivilegeCount: 1,
        Privileges: [LUID_AND_ATTRIBUTES { Luid: privilege, Attributes: SE_PRIVILEGE_ENABLED }],
    };
    // SAFETY: the token is open and the structure is valid. The optional output pointers are null.
    check_win32(unsafe {
        AdjustTokenPrivileges(token.as_raw_handle(), 0, &privileges, 0, ptr::null_mut(), ptr::null_mut())
    })
}

/// Opens a process; `None` if no process has this pid.
pub(super) fn open(pid: i32, access: u32) -> io::Result<Option<OwnedHandle>> {
    // SAFETY: the call takes only numbers.
    let handle = unsafe { OpenProcess(access, 0, pid.cast_unsigned()) };
    if !handle.is_null() {
        // SAFETY: the handle was opened just now, and nothing else owns it.
        return Ok(Some(unsafe { OwnedHandle::from_raw_handle(handle) }));
    }
    let error = io::Error::last_os_error();
    if is_os_error(&error, ERROR_INVALID_PARAMETER) { Ok(None) } else { Err(error) }
}

fn is_os_error(error: &io::Error, code: u32) -> bool {
    error.raw_os_error().map(i32::cast_unsigned) == Some(code)
}

fn check_win32(result: i32) -> io::Result<()> {
    if result != 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub(super) fn has_exited(process: &OwnedHandle) -> bool {
    // SAFETY: the handle is open.
    unsafe { WaitForSingleObject(process.as_raw_handle(), 0) == WAIT_OBJECT_0 }
}

fn ticks(time: FILETIME) -> u64 {
    u64::from(time.dwHighDateTime) << 32 | u64::from(time.dwLowDateTime)
}

pub(super) fn start_ticks(process: &OwnedHandle) -> io::Result<u64> {
    let mut times = [FILETIME::default(); 4];
    let [creation, exit, kernel, user] = &mut times;
    // SAFETY: the process is open and the output pointers are valid.
    check_win32(unsafe { GetProcessTimes(process.as_raw_handle(), creation, exit, kernel, user) })?;
    Ok(ticks(times[0]))
}

/// Returns `None` if the process has exited or cannot be read. For callers that ignore both cases.
pub fn stat(pid: i32) -> Option<ProcessStat> {
    try_stat(pid).ok().flatten()
}

/// Returns `None` if the process has exited, and an error if it cannot be read.
pub fn try_stat(pid: i32) -> io::Result<Option<ProcessStat>> {
    let Some(process) = open(pid, QUERY_ACCESS)? else { return Ok(None) };
    Ok(Some(ProcessStat { started_ticks: start_ticks(&process)?, has_exited: has_exited(&process) }))
}

pub fn pids() -> io::Result<Vec<i32>> {
    // SAFETY: the call takes only numbers.
    let snapshot = unsafe { CreateToolhelp32Snapshot(TH32CS_SNAPPROCESS, 0) };
    if snapshot == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle was made just now, and nothing else owns it.
    let snapshot = unsafe { OwnedHandle::from_raw_handle(snapshot) };
    let mut entry = PROCESSENTRY32W { dwSize: size_of::<PROCESSENTRY32W>() as u32, ..Default::default() };
    let mut pids = Vec::new();
    // SAFETY: the snapshot is open, and the entry states its size.
    let mut has_entry = unsafe { Process32FirstW(snapshot.as_raw_handle(), &mut entry) };
    while has_entry != 0 {
        pids.push(entry.th32ProcessID.cast_signed());
        // SAFETY: as above.
        has_entry = unsafe { Process32NextW(snapshot.as_raw_handle(), &mut entry) };
    }
    let error = io::Error::last_os_error();
    if is_os_error(&error, ERROR_NO_MORE_FILES) { Ok(pids) } else { Err(error) }
}

/// Returns the pids that must never be terminated: the agent's own process, its ancestors and the Windows system
/// processes. Because pids are reused, a process counts as a parent only if it is older than the child.
pub fn protected_pids() -> BTreeSet<i32> {
    let mut protected = BTreeSet::from(SYSTEM_PIDS);
    let (mut pid, mut child_started) = (std::process::id().cast_signed(), u64::MAX);
    while !SYSTEM_PIDS.contains(&pid) {
        let Ok(Some(process)) = open(pid, QUERY_ACCESS) else { break };
        let Ok(started) = start_ticks(&process) else { break };
        if started > child_started || !protected.insert(pid) {
            break;
        }
        child_started = started;
        pid = parent(&process).unwrap_or_default();
    }
    protected
}

fn parent(process: &OwnedHandle) -> Option<i32> {
    let (mut buffer, mut length) = (PROCESS_BASIC_INFORMATION::default(), 0);
    let capacity = size_of::<PROCESS_BASIC_INFORMATION>() as u32;
    let handle = process.as_raw_handle();
    // SAFETY: the process is open, and the buffer is as long as stated.
    let status = unsafe {
        NtQueryInformationProcess(handle, ProcessBasicInformation, (&raw mut buffer).cast(), capacity, &mut length)
    };
    (status >= 0).then_some(buffer.InheritedFromUniqueProcessId as i32)
}

/// Reads one process; `None` if it has ended or this process may not read it.
pub fn read(pid: i32, _: PathAccessHook<'_>) -> io::Result<Option<ProcessInfo>> {
    if SYSTEM_PIDS.contains(&pid) {
        return Ok(None);
    }
    let process = match open(pid, QUERY_ACCESS) {
        Ok(Some(process)) if !has_exited(&process) => process,
        Ok(_) => return Ok(None),
        Err(error) if is_os_error(&error, ERROR_ACCESS_DENIED) => return Ok(None),
        Err(error) => return Err(error),
    };
    let started_ticks = start_ticks(&process)?;
    let uid =
        private_files::user_of(process.as_handle()).map(|user| users::uid_of_sid(&user)).unwrap_or(users::UNKNOWN_UID);
    let (executable, command_line) = (image(&process), command_line(&process));
    let unreadable = command_line.is_none();
    let arguments = command_line.map(|line| arguments(&line)).unwrap_or_default();
    let parent = parent(&process).unwrap_or_default();
    Ok(Some(ProcessInfo { pid, parent, group: pid, started_ticks, executable, arguments, uid, unreadable }))
}

pub fn reread_program(known: &ProcessInfo, enter: PathAccessHook<'_>) -> io::Result<Option<ProcessInfo>> {
    read(known.pid, enter)
}

/// The path of the program that a process runs.
fn image(process: &OwnedHandle) -> Option<PathBuf> {
    let (mut path, mut length) = (vec![0_u16; PATH_MAX], PATH_MAX as u32);
    let handle = process.as_raw_handle();
    // SAFETY: the process is open, and the buffer is as long as stated.
    let result = unsafe { QueryFullProcessImageNameW(handle, PROCESS_NAME_WIN32, path.as_mut_ptr(), &mut length) };
    (result != 0).then(|| OsString::from_wide(&path[..length as usize]).into())
}

/// Returns the NUL-terminated command line; `None` if the system does not provide it.
fn command_line(process: &OwnedHandle) -> Option<Vec<u16>> {
    /// The result is a `UNICODE_STRING` header followed by up to 64 KiB of text.
    const BUFFER_SIZE: usize = size_of::<UNICODE_STRING>() + (1 << 16);
    let (mut buffer, mut length) = (vec![0_u64; BUFFER_SIZE / size_of::<u64>()], 0);
    let handle = process.as_raw_handle();
    // SAFETY: the process is open, and the buffer is as long as stated.
    let status = unsafe {
        NtQueryInformationProcess(
            handle,
            ProcessCommandLineInformation,
            buffer.as_mut_ptr().cast(),
            BUFFER_SIZE as u32,
            &mut length,
        )
    };
    if status < 0 {
        return None;
    }
    // SAFETY: the buffer starts with the header, which points to text within the buffer.
    let line: &[u16] = unsafe {
        let text = *buffer.as_ptr().cast::<UNICODE_STRING>();
        if text.Buffer.is_null() { &[] } else { std::slice::from_raw_parts(text.Buffer, usize::from(text.Length / 2)) }
    };
    Some(line.iter().copied().chain([0]).collect())
}

/// Splits a command line as most programs do.
fn arguments(line: &[u16]) -> Vec<String> {
    // Return early for an empty command line, for which `CommandLineToArgvW` would return the path of the agent's own
    // executable.
    if line.len() < 2 {
        return Vec::new();
    }
    let mut count = 0;
    // SAFETY: the line is NUL-terminated and the count pointer is valid.
    let list = unsafe { CommandLineToArgvW(line.as_ptr(), &mut count) };
    if list.is_null() {
        return Vec::new();
    }
    let text = |at: usize| {
        // SAFETY: the list has `count` NUL-terminated strings.
        unsafe {
            let text = *list.add(at);
            let length = (0..).take_while(|index| *text.add(*index) != 0).count();
            String::from_utf16_lossy(std::slice::from_raw_parts(text, length))
        }
    };
    let arguments = (0..usize::try_from(count).unwrap_or_default()).map(text).collect();
    // SAFETY: the system allocated it for this call.
    unsafe { LocalFree(list.cast()) };
    arguments
}

/// Always returns true. Windows containers have their own process tables, so every listed process belongs to the host.
pub fn is_host_process(_: i32) -> bool {
    true
}

/// The time now, comparable with [`ProcessInfo::started_ticks`].
pub fn now_ticks() -> u64 {
    let mut now = FILETIME::default();
    // SAFETY: the output pointer is valid.
    unsafe { GetSystemTimeAsFileTime(&mut now) };
    ticks(now)
}

pub fn ticks_per_second() -> u64 {
    TICKS_PER_SECOND
}

/// Returns the name of the Windows service that runs in a process. If the process hosts several services, returns the
/// first.
pub fn unit_of(pid: i32) -> Option<String> {
    services::service_of(pid)
}

/// Always fails, because Windows does not expose the working directory of another process.
pub fn working_directory(_: i32) -> io::Result<PathBuf> {
    Err(io::Error::from(io::ErrorKind::Unsupported))
}

/// Always false: the working directory of another process is unknown on Windows.
pub fn has_working_directory(_: i32, _: &Path, _: PathAccessHook<'_>) -> bool {
    false
}

pub fn has_pending_kill(_: i32) -> bool {
    false
}

pub fn is_sleeping(_: i32) -> bool {
    false
}

pub fn has_pending_signal(_: i32) -> bool {
    false
}
