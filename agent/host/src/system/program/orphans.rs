//! Kills programs that kept running after the agent was killed.
//!
//! Each program's Unix session is recorded in the task's directory when it starts. A restarted agent kills those
//! sessions before it checks what the interrupted task did. Otherwise a leftover process could change the host after
//! the check.

use std::{
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use baton_model::ids::TaskId;
use rustix::process::{Pid, Signal};

use crate::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        files::if_found,
        processes::{self, signal_session},
    },
};

const FILE_NAME: &str = "sessions";
/// Environment variable that passes the task id to every process the task starts.
pub const TASK_ENV_VAR: &str = "BATON_TASK";

fn task_env_entry(task: &TaskId) -> String {
    format!("{TASK_ENV_VAR}={task}")
}

/// Writes the id of a program's Unix session to the task's directory, so that a restarted agent can kill the session.
/// Does nothing in a dry run, which has no task directory.
pub fn record_session(context: &ActionContext, leader: Pid) {
    let Some(directory) = context.directory() else { return };
    let line = format!("{} {}\n", leader.as_raw_nonzero(), boot_id());
    let written = fs::OpenOptions::new()
        .append(true)
        .create(true)
        .open(directory.join(FILE_NAME))
        .and_then(|mut file| io::Write::write_all(&mut file, line.as_bytes()));
    if let Err(error) = written {
        tracing::warn!(%error, "cannot record the program's session; it will be orphaned if the agent is killed now");
    }
}

/// Records a program's Unix session in the task's directory before the program runs. The recorder must be created
/// before the fork.
///
/// The child process writes the record, not the agent. Otherwise the agent could be killed between spawning and
/// writing, and the restarted agent would never find the program.
pub struct ProcessSessionRecorder {
    file: fs::File,
    /// The part of the session record that is written after the pid.
    rest: Vec<u8>,
}

impl ProcessSessionRecorder {
    /// Opens the task's file of session records. Returns `None` in a dry run, which has no task directory.
    pub fn open(context: &ActionContext) -> io::Result<Option<Self>> {
        let Some(directory) = context.directory() else { return Ok(None) };
        let file = fs::OpenOptions::new().append(true).create(true).open(directory.join(FILE_NAME))?;
        Ok(Some(Self { file, rest: format!(" {}\n", boot_id()).into_bytes() }))
    }

    /// Records the calling process. It runs between fork and exec, so it allocates nothing and makes one system call
    /// besides `getpid`.
    pub fn record_current_process(&self) -> io::Result<()> {
        let mut line = [0u8; 128];
        let mut digits = [0u8; 10];
        let mut number = std::process::id();
        let mut first = digits.len();
        loop {
            first -= 1;
            digits[first] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        let count = digits.len() - first;
        let end = count + self.rest.len();
        if end > line.len() {
            return Err(io::Error::from(io::ErrorKind::InvalidData));
        }
        line[..count].copy_from_slice(&digits[first..]);
        line[count..end].copy_from_slice(&self.rest);
        match rustix::io::write(&self.file, &line[..end]) {
            Ok(written) if written == end => Ok(()),
            Ok(_) => Err(io::Error::from(io::ErrorKind::WriteZero)),
            Err(error) => Err(error.into()),
        }
    }
}

/// Kills every session started by the task in this directory and waits until they are gone. Returns the number of
/// processes killed.
pub async fn kill_orphans(directory: &Path, task: &TaskId, timeout: Duration) -> io::Result<usize> {
    let Some(text) = if_found(fs::read_to_string(directory.join(FILE_NAME)))? else { return Ok(0) };
    let boot = boot_id();
    // Ignore sessions recorded before the last reboot, because their pids may now belong to other processes.
    let recorded =
        text.lines().filter_map(|line| line.split_once(' ')).filter(|(_, recorded_boot)| *recorded_boot == boot);
    let leaders: Vec<Pid> = recorded.filter_map(|(id, _)| Pid::from_raw(id.parse().ok()?)).collect();
    let task_env = task_env_entry(task);
    let kill_all = move |call: &BlockingCallHandle| -> io::Result<usize> {
        let mut killed = 0;
        for leader in &leaders {
            killed += kill_session(*leader, &task_env, timeout, call)?;
        }
        Ok(killed)
    };
    blocking::run_blocking_io(timeout, kill_all).await
}

fn kill_session(leader: Pid, task_env: &str, timeout: Duration, call: &BlockingCallHandle) -> io::Result<usize> {
    let started = Instant::now();
    let initial_count = count_task_processes(leader, task_env, call)?;
    while count_task_processes(leader, task_env, call)? > 0 {
        signal_session(leader, Signal::KILL);
        if started.elapsed() > timeout {
            return Err(io::Error::other(format!("cannot kill the processes of session {}", leader.as_raw_nonzero())));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(initial_count)
}

/// Counts the session's live processes that have this task's id in their environment. Checking the task id avoids
/// killing an unrelated session that has reused the session id.
fn count_task_processes(leader: Pid, task_env: &str, call: &BlockingCallHandle) -> io::Result<usize> {
    let mut found = 0;
    for pid in processes::session(leader)? {
        let environment = Path::new("/proc").join(pid.to_string()).join("environ");
        // Fail if reading a process's environment hangs, because that process may belong to this task.
        call.enter(&environment)?;
        let environment = fs::read(&environment).unwrap_or_default();
        found += usize::from(environment.split(|byte| *byte == 0).any(|entry| entry == task_env.as_bytes()));
    }
    Ok(found)
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|text| text.trim().to_owned()).unwrap_or_default()
}
