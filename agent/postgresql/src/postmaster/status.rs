//! Derives a server's state from its `pg_control`, pid file and processes.

use std::path::PathBuf;

use baton_agent_host::system::processes::{self, ProcessInfo};
use baton_model::database::PgServerRole;

use super::{Lsn, PgControlData, PgControlState};

/// Whether a server is down, read-only or writable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PgServerMode {
    /// None of the server's processes is running.
    Down,
    /// The server is, or is starting as, a read-only standby. Also covers single-user mode, as used by `pg_rewind`,
    /// where no client can connect.
    ReadOnly,
    /// The server accepts writes or soon will, or has a leftover process that may still write.
    Writable,
}

/// A server's state, read from its files and processes without connecting.
#[derive(Debug, Clone)]
pub struct LocalPgServerStatus {
    pub control: PgControlData,
    /// The server's running processes. [`super::LocalPgServer::inspect_postmaster`] may list only one.
    pub processes: Vec<ProcessInfo>,
    /// Whether processes remain, and all of them have been killed. They can acknowledge no commit, but a write that
    /// they began may still reach the WAL.
    pub is_killed: bool,
    /// Whether the last sample found that [a lock on a system catalog](super::catalog_lock) blocks queries.
    pub is_locked: bool,
    /// Whether `standby.signal` exists.
    pub has_standby_signal: bool,
    /// The pid and start time of the postmaster that was asked to promote, as read from [`super::PROMOTION_MARKER_FILE`].
    pub(super) promoted: Option<String>,
    pub(super) lock: PostmasterPidFile,
}

/// The contents of `postmaster.pid`: the pid, the port and socket, and the startup status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PostmasterPidFile {
    pub(super) pid: Option<i32>,
    pub(super) port: Option<u16>,
    pub(super) socket: Option<PathBuf>,
    pub(super) status: String,
}

impl PostmasterPidFile {
    pub(super) fn parse(text: &str) -> Self {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let line = |number: usize| lines.get(number).copied().unwrap_or_default();
        let socket = Some(line(4)).filter(|directory| directory.starts_with('/')).map(PathBuf::from);
        Self { pid: line(0).parse().ok(), port: line(3).parse().ok(), socket, status: line(7).to_owned() }
    }
}

impl LocalPgServerStatus {
    pub fn mode(&self) -> PgServerMode {
        if self.processes.is_empty() {
            return PgServerMode::Down;
        }
        if self.is_single_user_mode() {
            return PgServerMode::ReadOnly;
        }
        let is_starting = self.is_starting();
        match self.control.state {
            _ if self.is_promotion_requested() => PgServerMode::Writable,
            PgControlState::InRecovery if self.postmaster().is_some() => PgServerMode::ReadOnly,
            // The server is a standby that is shutting down.
            PgControlState::StoppedInRecovery if !is_starting => PgServerMode::ReadOnly,
            // The server is starting as a standby. Ignore `pg_control`, which shows the state of the previous run until
            // the server has read `standby.signal`.
            _ if is_starting && self.has_standby_signal => PgServerMode::ReadOnly,
            _ => PgServerMode::Writable,
        }
    }

    /// Whether the server runs in single-user mode. Such a server has no postmaster, and writes its pid to the pid file
    /// as a negative number.
    fn is_single_user_mode(&self) -> bool {
        let own = self.lock.pid.filter(|pid| *pid < 0).and_then(i32::checked_neg);
        own.is_some_and(|own| self.processes.iter().all(|process| process.pid == own))
    }

    /// Whether the server is still starting. A postmaster writes its pid file first, and adds its status only once
    /// shared memory and sockets are set up.
    pub fn is_starting(&self) -> bool {
        self.postmaster().is_some() && matches!(self.lock.status.as_str(), "" | "starting")
    }

    /// Whether the server has begun to shut down.
    pub fn is_stopping(&self) -> bool {
        self.lock.status == "stopping"
    }

    pub fn is_stopping_primary(&self) -> bool {
        self.mode() == PgServerMode::Writable && self.is_stopping() && self.postmaster().is_some()
    }

    pub fn is_stopping_standby(&self) -> bool {
        self.mode() == PgServerMode::ReadOnly && self.is_stopping()
    }

    /// Whether promotion was requested for the running postmaster. Once it has been requested, only a shutdown can
    /// prevent the promotion.
    pub fn is_promotion_requested(&self) -> bool {
        self.postmaster().is_some_and(|process| self.promoted.as_deref() == Some(identity(process).as_str()))
    }

    /// Whether the server already accepts writes.
    pub fn accepts_writes(&self) -> bool {
        self.accepts_connections() && self.control.state == PgControlState::InProduction
    }

    pub fn accepts_connections(&self) -> bool {
        self.lock.status == "ready" && self.postmaster().is_some()
    }

    /// Whether the server is a standby that can be queried.
    pub fn is_running_standby(&self) -> bool {
        self.mode() == PgServerMode::ReadOnly && self.accepts_connections() && !self.is_locked
    }

    /// Whether the server is in recovery as a standby, and cannot be queried until it replays more WAL.
    pub fn is_closed_standby(&self) -> bool {
        (self.is_starting() || self.is_locked)
            && self.control.state == PgControlState::InRecovery
            && self.child("startup").is_some()
    }

    /// Finds an auxiliary process by its title, which is `postgres: [CLUSTER: ]NAME [ACTIVITY]`. A client could have
    /// that title too, so use this only while the server cannot be queried.
    pub fn child(&self, name: &str) -> Option<&ProcessInfo> {
        let is_named = |part: &str| part.split_whitespace().next() == Some(name);
        self.processes.iter().find(|process| process.command_line().rsplit(": ").next().is_some_and(is_named))
    }

    /// Returns the server's role as one word. For a server that is down, this is `stopped` (a cleanly shut down
    /// primary), `ended` (a former standby) or `dead` (a crashed primary).
    pub fn role(&self) -> PgServerRole {
        match (self.mode(), self.control.state) {
            (PgServerMode::Writable, _) => PgServerRole::Primary,
            (PgServerMode::ReadOnly, _) => PgServerRole::Standby,
            (PgServerMode::Down, PgControlState::Stopped) => PgServerRole::StoppedPrimary,
            (PgServerMode::Down, _) if self.was_standby() => PgServerRole::StoppedStandby,
            (PgServerMode::Down, _) => PgServerRole::CrashedPrimary,
        }
    }

    /// Whether the server is a primary that crashed and has no processes left.
    pub fn has_crashed(&self) -> bool {
        self.role() == PgServerRole::CrashedPrimary
    }

    /// Whether the server last ran as a standby. It may then lack transactions that other servers have.
    pub fn was_standby(&self) -> bool {
        matches!(self.control.state, PgControlState::StoppedInRecovery | PgControlState::InRecovery)
    }

    /// Whether the server last ran as a standby, and will start as one. A recovery target is then the DBA's, and no
    /// leftover.
    pub fn stays_standby(&self) -> bool {
        self.was_standby() && self.has_standby_signal
    }

    /// Returns an LSN just past the start of the last WAL record (its start LSN plus one). A standby whose replay
    /// reaches this LSN has replayed all WAL.
    ///
    /// Returns `None` unless the server is a cleanly shut down primary. Only then is the last checkpoint known to be
    /// the last record.
    pub fn wal_end(&self) -> Option<Lsn> {
        let is_known = self.mode() == PgServerMode::Down && self.control.state == PgControlState::Stopped;
        is_known.then(|| Lsn(self.control.checkpoint.0 + 1))
    }

    /// The postmaster process, if it is running.
    pub fn postmaster(&self) -> Option<&ProcessInfo> {
        let pid = self.lock.pid?;
        self.processes.iter().find(|process| process.pid == pid)
    }

    /// The port in `postmaster.pid`.
    pub fn port(&self) -> Option<u16> {
        self.lock.port
    }

    /// Whether the postmaster has exited but is still a zombie process. Some container init processes take seconds to
    /// reap it, and PostgreSQL refuses to start until then.
    pub fn has_zombie_postmaster(&self) -> bool {
        self.lock.pid.is_some_and(processes::is_zombie)
    }

    /// A one-line description of the state, for the operator.
    pub fn describe(&self) -> String {
        let state = match self.control.state {
            PgControlState::New => "starting up",
            PgControlState::Stopped => "shut down",
            PgControlState::StoppedInRecovery => "shut down in recovery",
            PgControlState::Stopping => "shutting down",
            PgControlState::InCrashRecovery => "in crash recovery",
            PgControlState::InRecovery => "in archive recovery",
            PgControlState::InProduction => "in production",
        };
        let mode = match (self.mode(), self.processes.len()) {
            (PgServerMode::Down, _) => "not running".to_owned(),
            (_, number) if self.is_killed => format!("killed, but {number} processes are stuck in disk I/O"),
            _ if self.is_single_user_mode() => "running in single-user mode".to_owned(),
            _ if self.is_promotion_requested() && !self.accepts_writes() => "promotion in progress".to_owned(),
            (_, number) if self.postmaster().is_none() => format!("{number} processes running without a postmaster"),
            (PgServerMode::ReadOnly, _) if self.is_locked => "running as a standby with a locked catalog".to_owned(),
            (PgServerMode::ReadOnly, _) => "running as a read-only standby".to_owned(),
            (PgServerMode::Writable, _) => "running as a primary".to_owned(),
        };
        if self.control == PgControlData::MISSING {
            return format!("{mode}; pg_control is missing");
        }
        format!("{mode}; pg_control: {state}, timeline {}", self.control.timeline)
    }
}

/// Returns a process's pid and start time as text, which identifies the process even if its pid is reused later.
pub(super) fn identity(process: &ProcessInfo) -> String {
    format!("{} {}", process.pid, process.started_ticks)
}
