//! Reads the process table in /proc.
//!
//! Reads of kernel-owned data (`stat`, `status`, namespaces) never block. Reads of `cmdline`, `environ` and, on old
//! kernels, `exe` need the process's memory. They block while that memory is locked, for example when the process waits
//! for a network share. Before each of these reads, the `enter` callback is called with the path, so that the caller
//! can detect a hang.
//!
//! An agent that has run out of file descriptors cannot read any process. That is reported as an error, never as "no
//! process is running".

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use rustix::io::Errno;

use super::ProcessInfo;
use crate::system::real_path::PathAccessHook;

/// Errors from /proc that mean the process has exited or this user may not read it.
const NOT_VISIBLE_ERRORS: [Errno; 4] = [Errno::NOENT, Errno::SRCH, Errno::ACCESS, Errno::PERM];

/// The fields of `/proc/PID/stat` that the agent uses.
pub struct ProcessStat {
    pub state: char,
    pub parent: i32,
    pub group: i32,
    pub session: i32,
    pub threads: u32,
    pub started_ticks: u64,
}

impl ProcessStat {
    pub fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x') && self.threads <= 1
    }
}

/// Returns `None` if the process has exited or cannot be read. For callers that ignore both cases.
pub fn stat(pid: i32) -> Option<ProcessStat> {
    try_stat(pid).ok().flatten()
}

/// Returns `None` if the process has exited, and an error if it cannot be read.
pub fn try_stat(pid: i32) -> io::Result<Option<ProcessStat>> {
    let raw = none_if_gone(read_file(format!("/proc/{pid}/stat")))?;
    Ok(raw.and_then(|raw| parse(&String::from_utf8_lossy(&raw))))
}

/// Files in /proc have size 0, so `fs::read` would need many small reads.
fn read_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let (mut file, mut buffer, mut contents) = (fs::File::open(path)?, [0; 4096], Vec::new());
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(contents),
            Ok(length) => contents.extend_from_slice(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Converts the errors in `NOT_VISIBLE_ERRORS` to `None`. Any other error is passed on, because it does not show that
/// the process has exited.
fn none_if_gone<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(error) if NOT_VISIBLE_ERRORS.iter().any(|known| error.raw_os_error() == Some(known.raw_os_error())) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn parse(text: &str) -> Option<ProcessStat> {
    // Start parsing after the last `)`, because the process name in parentheses may itself contain spaces and
    // parentheses.
    let mut fields = text[text.rfind(')')? + 1..].split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    let session = fields.next()?.parse().ok()?;
    let threads = fields.nth(13)?.parse().ok()?;
    let started_ticks = fields.nth(1)?.parse().ok()?;
    Some(ProcessStat { state, parent, group, session, threads, started_ticks })
}

pub fn pids() -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        pids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()));
    }
    Ok(pids)
}

/// Every process with its pid.
pub fn all() -> io::Result<Vec<(i32, ProcessStat)>> {
    let mut all = Vec::new();
    for pid in pids()? {
        all.extend(try_stat(pid)?.map(|stat| (pid, stat)));
    }
    Ok(all)
}

/// Returns the pids of the live processes in a Unix session. The kernel does not reuse a session id until the session
/// leader has been reaped and all other members have exited.
pub fn session_pids(session: i32) -> io::Result<Vec<i32>> {
    let alive = all()?.into_iter().filter(|(_, stat)| stat.session == session && !stat.has_exited());
    Ok(alive.map(|(pid, _)| pid).collect())
}

/// Returns the pids that must never be signalled: the agent's own process, its ancestors and pid 1.
pub fn protected_pids() -> BTreeSet<i32> {
    let mut protected = BTreeSet::from([1]);
    let mut pid = std::process::id() as i32;
    while pid > 1 && protected.insert(pid) {
        pid = stat(pid).map_or(0, |stat| stat.parent);
    }
    protected
}

/// Reads one process from /proc. Returns `None` if it has exited, is a zombie or is a kernel thread, and an error if it
/// cannot be read. If the `enter` hook times out, the process is marked `unreadable`.
pub fn read(pid: i32, enter: PathAccessHook<'_>) -> io::Result<Option<ProcessInfo>> {
    let Some(stat) = try_stat(pid)?.filter(|stat| !stat.has_exited()) else { return Ok(None) };
    let directory = PathBuf::from(format!("/proc/{pid}"));
    // Decode `status` lossily, because Linux may truncate the process name in the middle of a UTF-8 character.
    let status = none_if_gone(read_file(directory.join("status")))?.unwrap_or_default();
    let Some(uid) = parse_effective_uid(&String::from_utf8_lossy(&status)) else { return Ok(None) };
    let ProcessStat { parent, group, started_ticks, .. } = stat;
    reread_program(
        &ProcessInfo {
            pid,
            parent,
            group,
            started_ticks,
            executable: None,
            arguments: Vec::new(),
            uid,
            unreadable: false,
        },
        enter,
    )
}

/// Like [`read`], but only for the executable and arguments. It does not detect that the pid was reused.
pub fn reread_program(known: &ProcessInfo, enter: PathAccessHook<'_>) -> io::Result<Option<ProcessInfo>> {
    let directory = PathBuf::from(format!("/proc/{}", known.pid));
    let command_line = directory.join("cmdline");
    let (raw, unreadable) = match enter(&command_line).and_then(|()| read_file(&command_line)) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => (Vec::new(), true),
        read => match none_if_gone(read)? {
            Some(raw) => (raw, false),
            None => return Ok(None),
        },
    };
    let mut arguments: Vec<String> =
        raw.split(|byte| *byte == 0).map(|part| String::from_utf8_lossy(part).into_owned()).collect();
    if arguments.last().is_some_and(String::is_empty) {
        arguments.pop();
    }
    let link = directory.join("exe");
    let executable = enter(&link).and_then(|()| fs::read_link(&link)).ok();
    if arguments.is_empty() && executable.is_none() && !unreadable {
        return Ok(None);
    }
    Ok(Some(ProcessInfo { executable, arguments, unreadable, ..*known }))
}

fn parse_effective_uid(status: &str) -> Option<u32> {
    let numbers = status.lines().find_map(|protected| protected.strip_prefix("Uid:"))?;
    numbers.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Whether the process has SIGKILL pending. False if it cannot be read.
pub fn has_pending_kill(pid: i32) -> bool {
    pending_signals(pid) & (1 << (libc::SIGKILL - 1)) != 0
}

/// Whether the process has not yet handled a signal. False if it cannot be read.
pub fn has_pending_signal(pid: i32) -> bool {
    pending_signals(pid) != 0
}

/// Whether the process is in an interruptible sleep. False if it cannot be read.
pub fn is_sleeping(pid: i32) -> bool {
    read_file(format!("/proc/{pid}/status"))
        .is_ok_and(|status| String::from_utf8_lossy(&status).contains("\nState:\tS"))
}

fn pending_signals(pid: i32) -> u128 {
    let status = read_file(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
    masks.filter_map(|mask| u128::from_str_radix(mask.trim(), 16).ok()).fold(0, |all, mask| all | mask)
}

/// Whether a process runs on the host itself instead of in a container. /proc lists both kinds.
///
/// This compares the pid namespace of the process with that of the agent. If the namespace link in /proc is unreadable,
/// it compares how deeply the two namespaces are nested.
///
/// Kernels before 4.1 do not report that depth. The process is then assumed to run on the host, so that a running
/// service never looks stopped. This assumption cannot get a container's process killed: an agent that may not read the
/// namespace link may not read the executable's path either.
pub fn is_host_process(pid: i32) -> bool {
    static OWN: LazyLock<(Option<PathBuf>, usize)> = LazyLock::new(|| {
        let own = Path::new("/proc/self");
        (namespace(own), depth(own))
    });
    let process = PathBuf::from(format!("/proc/{pid}"));
    match (namespace(&process), &OWN.0) {
        (Some(theirs), Some(own)) => theirs == *own,
        _ => depth(&process) <= OWN.1,
    }
}

fn namespace(process: &Path) -> Option<PathBuf> {
    fs::read_link(process.join("ns/pid")).ok()
}

/// The number of pid namespaces in which the process has a pid.
fn depth(process: &Path) -> usize {
    let status = fs::read_to_string(process.join("status")).unwrap_or_default();
    let numbers = status.lines().find_map(|protected| protected.strip_prefix("NSpid:"));
    numbers.map_or(1, |numbers| numbers.split_ascii_whitespace().count())
}

/// Clock ticks since boot, comparable with [`ProcessInfo::started_ticks`].
pub fn now_ticks() -> u64 {
    let boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let per_second = ticks_per_second();
    boot.tv_sec as u64 * per_second + boot.tv_nsec as u64 * per_second / 1_000_000_000
}

pub fn ticks_per_second() -> u64 {
    rustix::param::clock_ticks_per_second()
}

/// The systemd service that a process belongs to.
pub fn unit_of(pid: i32) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let mut names = groups.lines().filter_map(|protected| protected.rsplit('/').next());
    names.find(|name| name.ends_with(".service")).map(str::to_owned)
}

/// The working directory of a process. Relative paths in its arguments start there.
pub fn working_directory(pid: i32) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/{pid}/cwd"))
}

/// Whether `directory` is the working directory of a process. The path must not contain symlinks.
pub fn has_working_directory(pid: i32, directory: &Path, enter: PathAccessHook<'_>) -> bool {
    let link = PathBuf::from(format!("/proc/{pid}/cwd"));
    let is_named = fs::read_link(&link).is_ok_and(|location| location == directory);
    // A directory in a container may have the same path as one on the host, so compare the inodes too. If access to the
    // directory hangs, rely on the path alone.
    is_named && (enter(directory).is_err() || is_same_inode(&link, directory))
}

fn is_same_inode(one: &Path, other: &Path) -> bool {
    let location = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino()));
    matches!((location(one), location(other)), (Ok(one), Ok(other)) if one == other)
}
