//! Identifies one start of a server. After another start, its data may have been replaced by an older copy.

use std::{fs, path::PathBuf, time::UNIX_EPOCH};

use baton_agent_host::system::file_identity;
use baton_model::outcome::Fault;
use baton_platform::os;

use super::{LocalPgServer, LocalPgServerStatus};

/// Holds the identity of a postmaster, and the incarnation that it continues.
const CONTINUED_FILE: &str = "baton.incarnation";

fn postmaster_identity(status: &LocalPgServerStatus) -> Option<String> {
    status.postmaster().map(|postmaster| format!("{}/{}/{}", os::boot_id(), postmaster.pid, postmaster.started_ticks))
}

impl LocalPgServer {
    /// `None` while the server is down.
    pub fn incarnation(&self, status: &LocalPgServerStatus) -> Option<String> {
        let own = postmaster_identity(status)?;
        // Without a readable file, the coordinators see a restart and do not rely on the server.
        let continued = fs::read_to_string(self.data.join(CONTINUED_FILE)).unwrap_or_default();
        Some(continued.strip_prefix(&format!("{own} ")).map_or(own, str::to_owned))
    }

    /// Identifies this copy of the data across restarts. PostgreSQL overwrites `pg_control` in place, and a restore from
    /// a backup recreates it. A new file may reuse the inode, so its creation time is needed too.
    pub fn data_identity(&self) -> Option<String> {
        let control = fs::metadata(self.data.join("global/pg_control")).ok()?;
        let created = control.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(format!("{}/{}", file_identity::of(&control), created.as_nanos()))
    }

    /// Whether a WAL segment is as it was when the server started. Streaming modifies the file, and `restore_command`
    /// replaces it. The postmaster writes `postmaster.opts` once, before it starts either.
    pub fn wal_predates_start(&self, segment: &str) -> bool {
        let last_change = |path: PathBuf| {
            let file = fs::symlink_metadata(path).ok()?;
            Some(file.modified().ok()?.max(file.created().ok()?))
        };
        let started = last_change(self.data.join("postmaster.opts"));
        last_change(self.data.join("pg_wal").join(segment)).is_some_and(|changed| Some(changed) < started)
    }

    /// Keeps the incarnation across a restart that a single action has performed without touching the data.
    pub fn continue_incarnation(&self, before: &LocalPgServerStatus, after: &LocalPgServerStatus) -> Result<(), Fault> {
        let Some((own, earlier)) = postmaster_identity(after).zip(self.incarnation(before)) else { return Ok(()) };
        let written = self.write_file(&self.data.join(CONTINUED_FILE), format!("{own} {earlier}").as_bytes());
        written.map_err(|error| self.file_access_fault(&error))
    }
}
