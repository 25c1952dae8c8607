//! Observes and controls a local PostgreSQL server through its files and processes, without connecting to it
//! (`postgres.rs` handles connections).
//!
//! Files and processes remain readable when connections are exhausted, the server hangs or logins fail. A failed login
//! therefore never counts as a stopped server. A server is down only when all its processes have exited, because a
//! backend that outlives its postmaster can still acknowledge a commit.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::system::{
    blocking::{self, BlockingCallHandle},
    files::remove_if_found,
    ownership,
    processes::{self, ProcessHandle, ProcessInfo, Signal},
};
use baton_model::outcome::Fault;

use super::postgres::PgSocketLogin;

mod abandoned_timelines;
mod catalog_lock;
mod control;
pub mod damaged;
mod file_modes;
mod history;
mod incarnation;
mod installation;
mod lsn;
mod settings;
mod reserved_timelines;
mod wal_sources;
mod slot_files;
mod status;

pub use abandoned_timelines::HiddenTimelines;
pub use control::{PgControlData, PgControlState};
pub use history::{is_segment, switch_point, switch_points, timeline_at};
pub use lsn::Lsn;
pub use settings::{AUTO_CONF_FILE, PgSetting, quoted, with_settings};
pub use slot_files::SlotFiles;
pub use status::{LocalPgServerStatus, PgServerMode};
use status::{PostmasterPidFile, identity};

/// The directory under which Debian's tools keep each PostgreSQL cluster's configuration, for example in `15/main`.
pub const DEBIAN_CONFIG_ROOT: &str = "/etc/postgresql";
/// Server executable names: PostgreSQL's current and former name, and those of EDB Postgres Advanced Server.
pub const SERVER_PROGRAM_NAMES: [&str; 4] = ["postgres", "postmaster", "edb-postgres", "edb-postmaster"];
/// A server with this file in its data directory starts as a standby.
pub const SIGNAL_FILE: &str = "standby.signal";
/// The name of a marker file that Baton writes to record which postmaster process was asked to promote. PostgreSQL's
/// own `promote` file cannot show this, because the server deletes it immediately and may then replay WAL for minutes.
const PROMOTION_MARKER_FILE: &str = "baton.promoted";
/// Default names of host-specific files that may be in the data directory: configuration, certificate and key. A base
/// backup of another server would overwrite them.
const HOST_SPECIFIC_FILES: [&str; 9] = [
    "postgresql.conf",
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "postgresql.base.conf",
    "server.crt",
    "server.key",
    PASSFILE,
    wal_sources::SAVED_SOURCES_FILE,
];
/// Holds the password for `primary_conninfo`.
const PASSFILE: &str = "baton.pgpass";
/// The postmaster writes its command line to this file once it has loaded its configuration, libraries and
/// certificates, and has its shared memory and sockets. Recovery begins only afterwards.
pub const OPTIONS_FILE: &str = "postmaster.opts";

/// A PostgreSQL server installed on this host, running or not.
#[derive(Debug, Clone)]
pub struct LocalPgServer {
    /// The server's name: a Debian cluster name such as `15/main`, or the path of the data directory.
    pub name: String,
    pub data: PathBuf,
    /// The name of the system service that starts this server.
    pub service: String,
    pub version: u32,
    /// The OS user that the server runs as. By default, the PostgreSQL superuser has the same name.
    pub owner: String,
    /// The directory of the server's programs, if it is known.
    pub bin_dir: Option<PathBuf>,
    uid: u32,
    gid: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessListing {
    All,
    Postmaster,
}

impl LocalPgServer {
    /// Reads the server's state from its files and processes.
    pub async fn inspect(&self, io_timeout: Duration) -> Result<LocalPgServerStatus, Fault> {
        self.inspect_with(ProcessListing::All, io_timeout).await
    }

    /// Like [`Self::inspect`], but lists only the postmaster while the server accepts connections. Periodic work uses
    /// this, because reading the processes of 500 sessions takes 30 ms.
    pub async fn inspect_postmaster(&self, io_timeout: Duration) -> Result<LocalPgServerStatus, Fault> {
        self.inspect_with(ProcessListing::Postmaster, io_timeout).await
    }

    /// Reads one of the server's processes again.
    pub async fn inspect_process(&self, pid: i32) -> Result<Option<ProcessInfo>, Fault> {
        Ok(processes::find_by_working_directory(&self.data, &SERVER_PROGRAM_NAMES, Some(pid)).await?.pop())
    }

    async fn inspect_with(&self, listing: ProcessListing, io_timeout: Duration) -> Result<LocalPgServerStatus, Fault> {
        let own = ownership::effective_uid();
        if own != 0 && own != self.uid {
            let message = format!(
                "the agent lacks permission to see the processes of server {}, which runs as user {}",
                self.name, self.owner
            );
            return Err(Fault::new(btn::PG_NO_PERMISSION, message, "Run the agent as root, or as that user."));
        }
        let snapshot = self.read_snapshot(read_control_file, listing, io_timeout).await?;
        // Read the state again if a standby may have started during the first read. The files are read before the
        // processes are listed, so such a standby appears to have no postmaster. It would then count as writable and be
        // killed.
        let may_be_new =
            snapshot.has_standby_signal && snapshot.mode() == PgServerMode::Writable && snapshot.postmaster().is_none();
        if may_be_new { self.read_snapshot(read_control_file, listing, io_timeout).await } else { Ok(snapshot) }
    }

    async fn read_snapshot(
        &self,
        read_control: fn(&Path) -> io::Result<PgControlData>,
        listing: ProcessListing,
        io_timeout: Duration,
    ) -> Result<LocalPgServerStatus, Fault> {
        let data = self.data.clone();
        let read = blocking::run_blocking_call(io_timeout, move |call: &BlockingCallHandle| {
            call.enter(&data)?;
            let control = read_control(&data)?;
            let lock = fs::read_to_string(data.join("postmaster.pid")).map(|text| PostmasterPidFile::parse(&text));
            let promoted = fs::read_to_string(data.join(PROMOTION_MARKER_FILE)).ok();
            Ok::<_, io::Error>((control, lock.unwrap_or_default(), data.join(SIGNAL_FILE).exists(), promoted))
        });
        let (control, lock, is_marked, promoted) = read.await?.map_err(|error| self.file_access_fault(&error))?;
        // List the processes after reading the files. A server that starts in between is then reported as running,
        // which is safer than reporting it as down.
        let list = |only: Option<i32>| processes::find_by_working_directory(&self.data, &SERVER_PROGRAM_NAMES, only);
        let postmaster = lock.pid.filter(|_| listing == ProcessListing::Postmaster && lock.status == "ready");
        let mut processes = list(postmaster).await?;
        if postmaster.is_some() && processes.iter().all(ProcessInfo::is_killed) {
            processes = list(None).await?;
        }
        let is_killed = !processes.is_empty() && processes.iter().all(ProcessInfo::is_killed);
        let is_locked = lock.status == "ready" && self.catalog_locked_since().is_some();
        Ok(LocalPgServerStatus {
            control,
            processes,
            is_killed,
            is_locked,
            has_standby_signal: is_marked,
            promoted,
            lock,
        })
    }

    /// Reads only `pg_control`, which shows when a promotion is complete. Cheaper than a full snapshot, for polling.
    pub async fn control(&self, io_timeout: Duration) -> Result<PgControlData, Fault> {
        let data = self.data.clone();
        let read = blocking::run_blocking_call(io_timeout, move |call: &BlockingCallHandle| {
            call.enter(&data).and_then(|()| read_control_file(&data))
        });
        read.await?.map_err(|error| self.file_access_fault(&error))
    }

    pub fn file_access_fault(&self, error: &io::Error) -> Fault {
        let message = format!("cannot access the files of {}: {error}", self.name);
        Fault::new(btn::PG_NO_PERMISSION, message, format!("Check {} on the host.", self.data.display()))
    }

    /// Sets whether the server next starts as a standby or a primary. For a standby, also clears leftover recovery
    /// targets.
    pub fn set_standby_signal(&self, is_standby: bool) -> Result<(), Fault> {
        let path = self.data.join(SIGNAL_FILE);
        let done = match is_standby {
            true => self.write_file(&path, b"").and_then(|()| self.clear_recovery_targets()),
            false => remove_if_found(&path),
        };
        done.map_err(|error| self.file_access_fault(&error))
    }

    /// Like [`Self::set_standby_signal`], but gives up on a frozen disk. The file then appears after the thaw.
    pub async fn mark_as_standby(&self, io_timeout: Duration) -> Result<(), Fault> {
        let server = self.clone();
        let write = move |call: &BlockingCallHandle| {
            call.enter(&server.data.join(SIGNAL_FILE)).map_err(|error| server.file_access_fault(&error))?;
            server.set_standby_signal(true)
        };
        blocking::run_blocking_call(io_timeout, write).await?
    }

    /// Removes `postmaster.pid` if a process that does not work in the data directory has its pid, as can happen after
    /// a power cut. PostgreSQL and Debian's tools may otherwise take that process for the server, and refuse to start.
    pub fn remove_stale_lock_file(&self) -> Result<(), Fault> {
        let path = self.data.join("postmaster.pid");
        let pid = fs::read_to_string(&path).ok().and_then(|text| PostmasterPidFile::parse(&text).pid);
        match pid.and_then(|pid| fs::read_link(format!("/proc/{pid}/cwd")).ok()) {
            Some(directory) if directory != self.data => {
                remove_if_found(&path).map_err(|error| self.file_access_fault(&error))
            }
            _ => Ok(()),
        }
    }

    /// Requests promotion as `pg_ctl promote` does, without connecting or waiting. The files are not synced to disk,
    /// because that would prolong the outage.
    ///
    /// After this call, Baton counts the server as writable. That keeps other hosts from becoming primary while this
    /// one may accept writes.
    pub fn promote(&self, snapshot: &LocalPgServerStatus) -> Result<(), Fault> {
        let (marker, trigger_file) = (self.data.join(PROMOTION_MARKER_FILE), self.data.join("promote"));
        let postmaster_id = snapshot.postmaster().map(identity).unwrap_or_default();
        let written = match snapshot.is_promotion_requested() {
            // The promotion marker file already exists. Do not rewrite it: on a full disk, that would truncate the file
            // and then fail to write it.
            true => Ok(()),
            false => {
                fs::write(&marker, postmaster_id).and_then(|()| ownership::set_owner(&marker, (self.uid, self.gid)))
            }
        };
        written.and_then(|()| fs::File::create(trigger_file)).map_err(|error| self.file_access_fault(&error))?;
        self.signal(snapshot, Signal::USR1)
    }

    /// Removes Baton's promotion marker file. Call this once `pg_control` shows that the server accepts writes.
    pub fn clear_promotion_marker(&self) {
        // Ignore errors. A leftover marker file names the current postmaster process, so it has no effect after a
        // restart.
        let _ = fs::remove_file(self.data.join(PROMOTION_MARKER_FILE));
    }

    /// The server's current timeline. After a promotion `pg_control` shows the old one for a while, so the files in
    /// `pg_wal` are checked too.
    ///
    /// A standby that has replayed its own WAL past the fork point is not on the new timeline. It streams that timeline
    /// all the same if the history file came from the archive.
    pub fn timeline(&self, control: &PgControlData) -> u32 {
        let newest = history::newest(&self.wal_files()).unwrap_or(0);
        let has_diverged = |&(replayed, timeline): &(Lsn, u32)| {
            let history = fs::read_to_string(self.history_file(newest)).ok();
            history.and_then(|history| history::switch_point(&history, timeline)).is_some_and(|fork| replayed > fork)
        };
        control.min_recovery_point.filter(has_diverged).map_or(newest, |(_, timeline)| timeline).max(control.timeline)
    }

    /// The text of a timeline's history file. Timeline 1 has none.
    pub fn read_history(&self, timeline: u32) -> Option<String> {
        fs::read_to_string(self.history_file(timeline)).ok()
    }

    /// The newest timeline for which the server has a history file.
    pub fn newest_timeline(&self) -> u32 {
        history::timelines_with_history(&self.wal_files()).max().unwrap_or(0)
    }

    /// The names of all files in `pg_wal`.
    pub fn wal_files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.data.join("pg_wal")).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// How long ago a WAL segment was last written. `None` if a file's time is unreadable, or in the future.
    pub fn wal_age(&self) -> Option<Duration> {
        let segments = self.wal_files().into_iter().filter(|name| history::is_segment(name));
        let written = |name: String| fs::metadata(self.data.join("pg_wal").join(name)).ok()?.modified().ok();
        segments.map(|name| written(name)?.elapsed().ok()).min()?
    }

    /// The directories that the links in `pg_tblspc` point to.
    pub fn tablespaces(&self) -> Vec<PathBuf> {
        let links = fs::read_dir(self.data.join("pg_tblspc")).into_iter().flatten().flatten();
        links.filter_map(|link| fs::read_link(link.path()).ok()).collect()
    }

    /// Returns the path of a marker file that exists while `pg_rewind` runs. If the file remains, the rewind was
    /// interrupted and the data is inconsistent, although PostgreSQL would still start. The marker is outside the data
    /// directory, because `pg_rewind` deletes files that its source lacks.
    pub fn rewind_marker_path(&self) -> PathBuf {
        self.sibling_path("rewinding")
    }

    /// Returns the data directory's path with `.{suffix}` appended.
    pub fn sibling_path(&self, trigger_file: &str) -> PathBuf {
        PathBuf::from(format!("{}.{trigger_file}", self.data.display()))
    }

    /// A setting's value in `postgresql.auto.conf`, if it is set there.
    pub fn auto_conf_value(&self, setting: &str) -> Option<String> {
        Self::auto_conf_value_in(&self.data, setting)
    }

    /// A setting's value in the `postgresql.auto.conf` that [`LocalPgServer::copy_host_specific_files`] saved in a directory.
    pub fn auto_conf_value_in(directory: &Path, setting: &str) -> Option<String> {
        settings::value_of(&fs::read_to_string(directory.join(settings::AUTO_CONF_FILE)).ok()?, setting)
    }

    /// The Unix socket login for the server's OS user, or `None` if it has no socket.
    pub fn socket_login(&self, snapshot: &LocalPgServerStatus) -> Option<PgSocketLogin> {
        let socket = snapshot.lock.socket.as_ref()?.join(format!(".s.PGSQL.{}", snapshot.lock.port?));
        Some(PgSocketLogin {
            socket,
            user: self.owner.clone(),
            uid: self.uid,
            postmaster: snapshot.postmaster().cloned(),
            lock_timeout: None,
        })
    }

    /// Sends a signal to the postmaster.
    pub fn signal(&self, snapshot: &LocalPgServerStatus, signal: Signal) -> Result<(), Fault> {
        snapshot.postmaster().map_or(Ok(()), |postmaster| self.signal_process(postmaster, signal))
    }

    /// Sends a signal to one of the server's processes. It is not an error if the process has exited.
    pub fn signal_process(&self, process: &ProcessInfo, signal: Signal) -> Result<(), Fault> {
        let sent =
            ProcessHandle::open(process).and_then(|handle| handle.map_or(Ok(()), |handle| handle.signal(signal)));
        sent.map_err(|error| {
            let message = format!("cannot send {signal:?} to {process} of {}: {error}", self.name);
            Fault::new(btn::PG_NO_PERMISSION, message, "Run the agent as root, or as the server's own user.")
        })
    }

    /// The server's `postgresql.conf` in Debian's configuration directory, or `None` if there is none.
    pub fn configuration(&self) -> Option<PathBuf> {
        // On hosts without Debian's tools, `name` is the absolute path of the data directory. `join` replaces the base
        // path when given an absolute one, so the file is then looked up in the data directory.
        Some(Path::new(DEBIAN_CONFIG_ROOT).join(&self.name).join("postgresql.conf")).filter(|file| file.is_file())
    }

    /// Restores this server's own configuration files, certificate and key after it was cloned from another server.
    /// `from` is the previous data directory, and `to` is the cloned one.
    ///
    /// Symlinks in `to` are left alone. Cloning does not copy symlinks, so they already belong to this server.
    pub fn copy_host_specific_files(&self, from: &Path, to: &Path) -> Result<(), Fault> {
        for name in HOST_SPECIFIC_FILES.into_iter().filter(|name| !to.join(name).is_symlink()) {
            // PostgreSQL and libpq refuse these two files if the group can read them.
            let is_secret = ["server.key", PASSFILE].contains(&name);
            let mode = if is_secret { file_modes::PRIVATE_FILE } else { self.file_mode(&from.join(name)) };
            let restored = match fs::read(from.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.and_then(|bytes| self.write_with_mode(&to.join(name), &bytes, mode)),
            };
            restored.map_err(|error| self.file_access_fault(&error))?;
        }
        self.protect_copied_passfile(to)
    }
}

/// Reads `pg_control` until two reads match, because the server may be writing it.
fn read_control_file(data: &Path) -> io::Result<PgControlData> {
    let path = data.join("global/pg_control");
    let mut before =
        fs::read(&path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    loop {
        let bytes = fs::read(&path)?;
        if bytes == before {
            return PgControlData::parse(&bytes)
                .map_err(|reason| io::Error::other(format!("{}: {reason}", path.display())));
        }
        before = bytes;
    }
}

#[cfg(test)]
pub(crate) mod tests;
