//! Reads the kernel's list of processes. It never sends signals.

use std::{collections::BTreeSet, fmt, fs, path::PathBuf};

/// A PID with its start time, which distinguishes it from a later process that reuses the PID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PidWithStartTime {
    pub pid: i32,
    /// The start time, in clock ticks since boot (field 22 of `/proc/PID/stat`).
    pub started: u64,
}

impl PidWithStartTime {
    /// The identity of the process that currently has this PID. `None` if there is none or it is a zombie.
    pub fn of(pid: i32) -> Option<Self> {
        ProcessInfo::read(pid).map(|process| process.id)
    }

    /// Whether exactly this process still runs.
    pub fn alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }
}

/// A running process, as read from `/proc`. Zombies are excluded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The PID and start time.
    pub id: PidWithStartTime,
    /// The parent PID.
    pub parent: i32,
    /// The kernel's `comm` name, at most 15 bytes.
    pub name: String,
    /// Whether it is stopped by a signal (frozen).
    pub stopped: bool,
    /// The command line.
    pub command: Vec<String>,
    /// The working directory, if readable.
    pub directory: Option<PathBuf>,
}

impl fmt::Display for ProcessInfo {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.id.pid, self.command.join(" "))
    }
}

impl ProcessInfo {
    /// Reads one process.
    pub fn read(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name is in parentheses and can itself have any character, so the last parenthesis ends it.
        let (head, tail) = stat.rsplit_once(')')?;
        let name = head.split_once('(')?.1.to_owned();
        let fields: Vec<&str> = tail.split_whitespace().collect();
        let state = *fields.first()?;
        if matches!(state, "Z" | "X") {
            return None;
        }
        let parent = fields.get(1)?.parse().ok()?;
        let started = fields.get(19)?.parse().ok()?;
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        Some(Self {
            id: PidWithStartTime { pid, started },
            parent,
            name,
            stopped: matches!(state, "T" | "t"),
            command: split(&command),
            directory: fs::read_link(format!("/proc/{pid}/cwd")).ok(),
        })
    }

    /// The initial environment, as `NAME=value`. Empty if it is unreadable or was overwritten, as PostgreSQL does to
    /// set its process title.
    pub fn environment(&self) -> Vec<String> {
        split(&fs::read(format!("/proc/{}/environ", self.id.pid)).unwrap_or_default())
    }
}

/// All processes on this machine, sorted by PID.
pub fn all() -> Vec<ProcessInfo> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids: BTreeSet<i32> =
        entries.flatten().filter_map(|entry| entry.file_name().to_str().and_then(|name| name.parse().ok())).collect();
    pids.into_iter().filter_map(ProcessInfo::read).collect()
}

/// This process and its ancestors, which must never be killed.
pub fn ancestry() -> BTreeSet<i32> {
    let mut ancestors = BTreeSet::new();
    let mut pid = i32::try_from(std::process::id()).unwrap_or_default();
    while pid > 0 && ancestors.insert(pid) {
        pid = ProcessInfo::read(pid).map_or(0, |process| process.parent);
    }
    ancestors
}

fn split(bytes: &[u8]) -> Vec<String> {
    bytes
        .split(|byte| *byte == 0)
        .filter(|part| !part.is_empty())
        .map(|part| String::from_utf8_lossy(part).into_owned())
        .collect()
}
