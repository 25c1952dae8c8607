//! Lists this host's processes from /proc and signals them safely despite pid reuse.
//!
//! A pid may be reused between listing and signalling, so a handle to the process is opened first (`handle.rs`) and its
//! start time is compared before the signal. The agent, its ancestors and pid 1 are never signalled. Processes in
//! containers are listed separately from the host's, even if they run the same program.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_platform::os;

use super::{
    blocking::{BlockingCallError, BlockingCallHandle, detect_hung_paths, run_blocking_call, run_skipping_hung_paths},
    paths,
    program::line,
    real_path::{PathAccessHook, allow_any_path, real_path},
    users,
};

#[cfg_attr(windows, path = "processes/windows/handle.rs")]
mod handle;
mod matcher;
mod shared_scan;
#[cfg_attr(windows, path = "processes/windows/table.rs")]
mod table;
#[cfg(unix)]
mod tree;

pub use handle::{ProcessExitWaiter, ProcessHandle, Signal, signal_if};
pub use matcher::{ProcessMatcher, ProcessSelectorError};
#[cfg(unix)]
pub use rustix::process::Pid;
#[cfg(windows)]
pub use table::enable_debug_privilege;
pub use table::{now_ticks, unit_of, working_directory};
#[cfg(unix)]
pub use tree::{ProcessTree, session, signal_session};

use table::{protected_pids, stat};

/// Timeout for reading a process's command line from /proc. The read either returns at once or hangs.
const PROC_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// A snapshot of one process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessInfo {
    pub pid: i32,
    pub parent: i32,
    pub group: i32,
    /// Start time in clock ticks since boot. Together with the pid it identifies a process.
    pub started_ticks: u64,
    /// The executable; `None` for kernel threads and if the agent may not read it.
    pub executable: Option<PathBuf>,
    pub arguments: Vec<String>,
    pub uid: u32,
    /// The process hangs in the kernel, so its arguments cannot be read.
    pub unreadable: bool,
}

/// Formats the process as its program name and pid, for example `slon[4711]`.
impl std::fmt::Display for ProcessInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let named = self.script().or(self.arguments.first().map(String::as_str)).or(self.executable());
        let name = named.unwrap_or("?");
        write!(f, "{}[{}]", paths::last_component(name), self.pid)
    }
}

impl ProcessInfo {
    /// Returns the full command line, including any passwords. Use it only for matching. For display, `program/line.rs`
    /// builds a redacted one.
    pub fn command_line(&self) -> String {
        self.arguments.join(" ")
    }

    /// Formats the pid, user and redacted command line, so that an operator can identify the process.
    pub fn describe(&self) -> String {
        format!("process {} of user {} ({})", self.pid, users::display_name(self.uid), line::brief(&self.arguments))
    }

    /// Whether the same process still exists and is not a zombie. A process whose main thread has exited is alive while
    /// any other thread runs. An unreadable process counts as alive.
    pub fn is_alive(&self) -> bool {
        self.try_is_alive().unwrap_or(true)
    }

    /// Whether the process has been killed. It may be stuck in I/O for any time, but never runs its own code again.
    pub fn is_killed(&self) -> bool {
        table::has_pending_kill(self.pid)
    }

    /// Whether the process has yet to handle a signal, for example because it is stuck in I/O.
    pub fn has_pending_signal(&self) -> bool {
        table::has_pending_signal(self.pid)
    }

    /// Whether the process waits for an event. It then has run the handlers of all signals that it has taken.
    pub fn is_sleeping(&self) -> bool {
        table::is_sleeping(self.pid)
    }

    fn try_is_alive(&self) -> io::Result<bool> {
        is_process_alive(self.pid, self.started_ticks)
    }

    fn is_interpreter(&self) -> bool {
        const INTERPRETERS: [&str; 12] =
            ["sh", "bash", "dash", "ash", "ksh", "zsh", "python", "perl", "ruby", "tclsh", "node", "php"];
        let name = self.executable.as_deref().and_then(Path::file_name).and_then(|name| name.to_str());
        name.is_some_and(|name| {
            INTERPRETERS.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-'))
        })
    }

    /// The script that an interpreter was started with, as in `bash /opt/app/watchdog.sh`.
    fn script(&self) -> Option<&str> {
        if !self.is_interpreter() {
            return None;
        }
        // Find the interpreter's first argument that is not an option. If `-c` comes first, the interpreter runs an
        // inline command and has no script.
        let mut rest = self.arguments.iter().skip(1);
        let first = rest.find(|argument| !argument.starts_with('-') || argument.as_str() == "-c")?;
        (first != "-c").then_some(first.as_str())
    }

    /// Returns the files the process really runs, regardless of `argv[0]`: its executable and, for an interpreter, the
    /// script.
    pub fn executed_files(&self, enter: PathAccessHook<'_>) -> Vec<PathBuf> {
        let executable = self.executable().map(PathBuf::from);
        // A relative path starts at the process's working directory; `join` leaves an absolute one as it is.
        let cwd = || working_directory(self.pid).unwrap_or_default();
        let script = self.script().map(|script| cwd().join(script)).filter(|script| script.is_absolute());
        let script = script.and_then(|script| real_path(&script, enter).ok()).filter(|script| {
            // If no file exists at this path, the argument was not a script, so leave it out. On any other error keep
            // the path, because the script may be on an unresponsive network share.
            let metadata = enter(script).and_then(|()| script.symlink_metadata());
            !metadata.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        });
        executable.into_iter().chain(script).collect()
    }

    /// Whether the executable was replaced or removed after the program had started.
    pub fn is_executable_deleted(&self) -> bool {
        self.executable.as_deref().and_then(Path::to_str) != self.executable()
    }

    /// The path of the executable, if it is readable.
    pub fn executable(&self) -> Option<&str> {
        let executable = self.executable.as_deref().and_then(Path::to_str)?;
        // Linux appends " (deleted)" if the executable was replaced while the program ran, for example by an upgrade.
        Some(executable.strip_suffix(" (deleted)").unwrap_or(executable))
    }

    /// Whether this process runs `program`. If `program` is a path, `resolved_path` is that path with symlinks
    /// resolved.
    pub fn is_program(&self, program: &str, resolved_path: Option<&Path>) -> bool {
        let executable = self.executable();
        let named = [executable, self.arguments.first().map(String::as_str), self.script()];
        let by_path = paths::has_directory(program);
        named.into_iter().flatten().any(|name| match by_path {
            true => {
                paths::is_same(name, program)
                    || resolved_path.is_some_and(|real| paths::is_same_path(real, Path::new(name)))
            }
            // Compare the name with the executable's file name, and not only with the arguments, because a process can
            // rewrite its arguments. Examples are `postgres: checkpointer` and a login shell's `-bash`.
            false => paths::is_same(paths::program_name(paths::last_component(name)), paths::program_name(program)),
        })
    }
}

/// The processes that match a selector.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ProcessMatches {
    pub matching: Vec<ProcessInfo>,
    /// Hung processes that cannot be read and might also match.
    pub unreadable: Vec<ProcessInfo>,
    /// Matching processes that run in containers.
    pub in_containers: Vec<ProcessInfo>,
    /// Why the path of the selector's program could not be resolved.
    pub resolve_errors: Vec<String>,
}

impl ProcessMatches {
    /// Returns why it is unknown whether any process matches; `None` if the result is certain.
    pub fn uncertainty(&self) -> Option<String> {
        let hung = self
            .unreadable
            .iter()
            .map(|process| format!("{process} is hung in the kernel and its command line cannot be read"));
        let reasons: Vec<String> = self.resolve_errors.iter().cloned().chain(hung).collect();
        (self.matching.is_empty() && !reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Returns a warning if the only matching processes run in containers. In that case it is unknown whether the
    /// intended process is running: it may be one of them, or they may all be unrelated.
    pub fn container_uncertainty(&self) -> Option<String> {
        // Name only the first process in the message, because a server's child processes all look the same.
        let process = self.in_containers.first().filter(|_| self.matching.is_empty())?;
        Some(format!("{} runs in a container: identify it by a command or a service instead", process.describe()))
    }
}

/// Returns this host's matching processes, sorted by pid. Excludes the agent, its ancestors, pid 1, kernel threads and
/// zombies.
pub async fn find(matcher: &ProcessMatcher) -> Result<ProcessMatches, ProcessSelectorError> {
    let uid = matcher.uid().await?;
    let candidates = shared_scan::read_process_table().await?;
    let matcher = matcher.clone();
    let scan = move |call: &BlockingCallHandle| -> io::Result<ProcessMatches> {
        let enter = |path: &Path| call.enter(path);
        let resolved = matcher.resolved(uid, &enter);
        let resolve_errors = resolved.resolve_error.iter().cloned().collect();
        let mut found = ProcessMatches { resolve_errors, ..ProcessMatches::default() };
        for process in candidates.iter() {
            let list = match (resolved.matches(process), resolved.may_match(process)) {
                (false, false) => continue,
                _ if !table::is_host_process(process.pid) => &mut found.in_containers,
                (true, _) => &mut found.matching,
                (false, true) => &mut found.unreadable,
            };
            list.push(process.clone());
        }
        Ok(found)
    };
    Ok(scan_processes(scan).await?)
}

/// Whether all of these processes, which [`find`] returned earlier, still match. One that has hung since then counts as
/// matching. The caller must check afterwards that none has exited, because its pid may have been reused.
pub async fn still_match(matcher: &ProcessMatcher, known: Vec<ProcessInfo>) -> Result<bool, ProcessSelectorError> {
    let (uid, matcher) = (matcher.uid().await?, matcher.clone());
    let scan = move |call: &BlockingCallHandle| -> io::Result<bool> {
        let enter = |path: &Path| call.enter(path);
        let resolved = matcher.resolved(uid, &enter);
        for process in &known {
            let now =
                if uid.is_some() { table::read(process.pid, &enter) } else { table::reread_program(process, &enter) };
            if !now?.is_some_and(|now| resolved.matches(&now) || resolved.may_match(&now)) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    Ok(scan_processes(scan).await?)
}

/// All processes of this host outside of containers, by pid.
pub async fn all() -> Result<Vec<ProcessInfo>, BlockingCallError> {
    let scan = |call: &BlockingCallHandle| -> io::Result<Vec<ProcessInfo>> {
        let ours = table::pids()?.into_iter().filter(|pid| table::is_host_process(*pid));
        read_all(ours, &|path| call.enter(path))
    };
    scan_processes(scan).await
}

/// Scans the process table, skipping processes whose /proc files hang when read. After the first hang, all processes
/// are checked concurrently to find any others that hang. A dead network share can hang a hundred processes, so waiting
/// for each in turn would be too slow.
async fn scan_processes<T: Send + 'static>(
    scan: impl Fn(&BlockingCallHandle) -> io::Result<T> + Clone + Send + 'static,
) -> Result<T, BlockingCallError> {
    loop {
        match run_blocking_call(PROC_READ_TIMEOUT, scan.clone()).await {
            Err(BlockingCallError::Hung(path)) if path.starts_with("/proc") => {
                let read = |call: &BlockingCallHandle, pid: i32| drop(table::read(pid, &|path| call.enter(path)));
                detect_hung_paths(PROC_READ_TIMEOUT, table::pids().unwrap_or_default(), read).await;
            }
            Err(BlockingCallError::Hung(_)) => {}
            result => return result?.map_err(|error| BlockingCallError::Processes(error.to_string())),
        }
    }
}

fn read_all(pids: impl IntoIterator<Item = i32>, enter: PathAccessHook<'_>) -> io::Result<Vec<ProcessInfo>> {
    let mut processes: Vec<ProcessInfo> = Vec::new();
    for pid in pids {
        processes.extend(table::read(pid, enter)?);
    }
    processes.sort_by_key(|process| process.pid);
    Ok(processes)
}

/// Returns the processes that run one of these programs in this working directory, regardless of parent. This finds a
/// server's children after the server has died. With `only`, no other process is considered.
pub async fn find_by_working_directory(
    directory: &Path,
    programs: &'static [&'static str],
    only: Option<i32>,
) -> Result<Vec<ProcessInfo>, BlockingCallError> {
    let directory = directory.to_owned();
    let scan = move |call: &BlockingCallHandle| -> io::Result<Vec<ProcessInfo>> {
        let has_cwd =
            |pid: &i32| table::has_working_directory(*pid, &directory, &|accessed_path| call.enter(accessed_path));
        let runs = |process: &ProcessInfo| {
            process.executable().is_some_and(|path| programs.contains(&paths::last_component(path)))
        };
        let pids = only.map_or_else(table::pids, |pid| Ok(vec![pid]))?;
        let found = read_all(pids.into_iter().filter(has_cwd), &|accessed_path| call.enter(accessed_path))?;
        Ok(found.into_iter().filter(runs).collect())
    };
    scan_processes(scan).await
}

/// Reads one process; `None` if it has exited, is a zombie or is a kernel thread. Blocks if the process is hung, so do
/// not call it on threads that must stay responsive.
pub fn read_process(pid: i32) -> Option<ProcessInfo> {
    table::read(pid, &allow_any_path).ok().flatten()
}

/// Whether the process with this pid and start time is alive; an error if it cannot be read.
fn is_process_alive(pid: i32, started_ticks: u64) -> io::Result<bool> {
    Ok(table::try_stat(pid)?.is_some_and(|stat| stat.started_ticks == started_ticks && !stat.has_exited()))
}

/// Whether no live process has this pid. An unreadable process counts as alive.
pub fn is_gone(pid: i32) -> bool {
    table::try_stat(pid).is_ok_and(|found| found.is_none_or(|stat| stat.has_exited()))
}

/// Whether the process is a zombie. Its pid stays in use until the parent reaps it.
pub fn is_zombie(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| stat.has_exited())
}

/// Returns the start time of the live process with this pid, if any.
pub fn start_ticks(pid: i32) -> Option<u64> {
    stat(pid).filter(|stat| !stat.has_exited()).map(|stat| stat.started_ticks)
}

/// Returns the age of the live process with this pid, if any.
pub fn age(pid: i32) -> Option<Duration> {
    let ticks = now_ticks().saturating_sub(start_ticks(pid)?);
    Some(Duration::from_millis(ticks * 1_000 / table::ticks_per_second()))
}

/// Returns the given processes that are in the middle of exiting. Such a process still exists, but its command line and
/// executable can no longer be read.
pub async fn filter_exiting(processes: Vec<ProcessInfo>) -> Result<Vec<ProcessInfo>, BlockingCallError> {
    let scan = move |call: &BlockingCallHandle| -> Vec<ProcessInfo> {
        let is_unnamed = |process: &ProcessInfo| matches!(table::read(process.pid, &|path| call.enter(path)), Ok(None));
        let leaves = |process: &&ProcessInfo| process.is_alive() && is_unnamed(process);
        processes.iter().filter(leaves).cloned().collect()
    };
    run_skipping_hung_paths(PROC_READ_TIMEOUT, scan).await
}

/// Returns the system uptime, including time suspended.
pub fn uptime() -> Duration {
    Duration::from_millis(os::boot_ms())
}

/// Describes what started a process: its parent process, or its systemd unit if the parent is systemd.
pub async fn describe_origin(process: &ProcessInfo) -> String {
    let unit = unit_of(process.pid);
    let pid = process.parent;
    let read = move |call: &BlockingCallHandle| table::read(pid, &|path| call.enter(path)).ok().flatten();
    let parent = run_skipping_hung_paths(PROC_READ_TIMEOUT, read).await;
    match (pid, unit, parent.ok().flatten()) {
        (0 | 1, Some(unit), _) => format!("the unit {unit}"),
        (0 | 1, None, _) => "init or a process that has since exited".to_owned(),
        (_, _, Some(parent)) => format!("{parent} ({})", line::short(&parent.arguments)),
        (pid, _, None) => format!("process {pid}, which has exited"),
    }
}

#[cfg(test)]
mod tests;
