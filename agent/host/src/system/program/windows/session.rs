//! A program and its descendants in one job object. Windows terminates them all if the agent dies.

use std::{
    io,
    os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle},
    ptr,
    sync::mpsc,
    time::Duration,
};

use tokio::{process::Child, time::Instant};
use windows_sys::Win32::{
    Foundation::{HANDLE, INVALID_HANDLE_VALUE},
    System::{
        Diagnostics::ToolHelp::{
            CreateToolhelp32Snapshot, TH32CS_SNAPTHREAD, THREADENTRY32, Thread32First, Thread32Next,
        },
        JobObjects::{
            AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
            JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectBasicProcessIdList, JobObjectExtendedLimitInformation,
            QueryInformationJobObject, SetInformationJobObject, TerminateJobObject,
        },
        Threading::{OpenThread, ResumeThread, THREAD_SUSPEND_RESUME},
    },
};

use crate::action::ActionContext;

/// How long terminated processes may take to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for surviving processes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of pids read from a job object.
const JOB_PIDS_MAX: usize = 256;
/// The exit code of a program that the agent terminates.
const EXIT_CODE: u32 = 1;

/// A job object whose processes are terminated on drop, unless the program was [reaped](ProgramSession::mark_reaped).
pub struct ProgramProcessSession {
    job: OwnedHandle,
    reaped: bool,
    _thread: Option<mpsc::Sender<()>>,
}

impl ProgramProcessSession {
    /// Puts a program that was just started suspended into a new job object, and resumes it.
    pub fn of(program: &Child, thread: Option<mpsc::Sender<()>>) -> io::Result<Self> {
        // SAFETY: null means default rights and no name.
        let job = owned_handle(unsafe { CreateJobObjectW(ptr::null(), ptr::null()) })?;
        let session = Self { job, reaped: false, _thread: thread };
        session.set_kill_on_close(true)?;
        let (process, pid) = program.raw_handle().zip(program.id()).expect("the child has not been reaped yet");
        // SAFETY: both handles are open.
        check_win32(unsafe { AssignProcessToJobObject(session.job.as_raw_handle(), process) })?;
        resume_main_thread(pid)?;
        Ok(session)
    }

    /// Starts tracking a program. Unlike on Linux, nothing is recorded on disk, because Windows terminates the job's
    /// processes when the agent dies.
    pub fn recorded(program: &Child, _: &ActionContext) -> io::Result<Self> {
        Self::of(program, None)
    }

    /// Marks the program as reaped. Its background processes keep running.
    pub fn mark_reaped(&mut self) {
        self.reaped = true;
        if let Err(error) = self.set_kill_on_close(false) {
            tracing::warn!(%error, "cannot detach the program's background processes; they will be terminated");
        }
    }

    /// Terminates all processes immediately, because a windowless program cannot be asked to exit. Returns the pids
    /// that survive.
    pub async fn terminate(&mut self) -> Vec<i32> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            self.kill();
            let survivors = self.live_pids();
            if survivors.is_empty() || Instant::now() >= deadline {
                return survivors;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn kill(&self) {
        // SAFETY: the handle is open. The caller rescans and then finds any process that could not be terminated.
        unsafe { TerminateJobObject(self.job.as_raw_handle(), EXIT_CODE) };
    }

    fn live_pids(&self) -> Vec<i32> {
        // The buffer holds a `JOBOBJECT_BASIC_PROCESS_ID_LIST`: two 32-bit counts in the first element, followed by the
        // pids.
        let mut result = [0_usize; JOB_PIDS_MAX + 1];
        // SAFETY: the job is open, and the buffer is as long as stated.
        unsafe {
            let (job, capacity) = (self.job.as_raw_handle(), size_of_val(&result) as u32);
            let buffer = result.as_mut_ptr().cast();
            QueryInformationJobObject(job, JobObjectBasicProcessIdList, buffer, capacity, ptr::null_mut());
        }
        result[1..].iter().take_while(|pid| **pid != 0).map(|pid| *pid as i32).collect()
    }

    fn set_kill_on_close(&self, enabled: bool) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = if enabled { JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE } else { 0 };
        let bytes = size_of::<JOBOBJECT_EXTENDED_LIMIT_INFORMATION>() as u32;
        let job = self.job.as_raw_handle();
        // SAFETY: the job is open, and the limits are as long as stated.
        check_win32(unsafe {
            SetInformationJobObject(job, JobObjectExtendedLimitInformation, (&raw const limits).cast(), bytes)
        })
    }
}

impl Drop for ProgramProcessSession {
    fn drop(&mut self) {
        if !self.reaped {
            self.kill();
        }
    }
}

/// Resumes a program that was started suspended. It has only one thread.
fn resume_main_thread(pid: u32) -> io::Result<()> {
    // SAFETY: the call takes only numbers.
    let snapshot = owned_handle(unsafe { CreateToolhelp32Snapshot(TH32CS_SNAPTHREAD, 0) })?;
    let mut entry = THREADENTRY32 { dwSize: size_of::<THREADENTRY32>() as u32, ..Default::default() };
    // SAFETY: the snapshot is open, and the entry states its size.
    let mut result = unsafe { Thread32First(snapshot.as_raw_handle(), &mut entry) };
    while result != 0 {
        if entry.th32OwnerProcessID == pid {
            // SAFETY: the call takes only numbers.
            let thread = owned_handle(unsafe { OpenThread(THREAD_SUSPEND_RESUME, 0, entry.th32ThreadID) })?;
            // SAFETY: the handle is open.
            let suspend_count = unsafe { ResumeThread(thread.as_raw_handle()) };
            return if suspend_count == u32::MAX { Err(io::Error::last_os_error()) } else { Ok(()) };
        }
        // SAFETY: as above.
        result = unsafe { Thread32Next(snapshot.as_raw_handle(), &mut entry) };
    }
    Err(io::Error::other("the suspended process has no thread"))
}

fn owned_handle(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() || handle == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle was made just now, and nothing else owns it.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}

fn check_win32(result: i32) -> io::Result<()> {
    if result != 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
