//! Identifies one start of a server. After another start, its data may have been replaced by an older copy.

use std::fs;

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

    /// Keeps the incarnation across a restart that a single action has performed without touching the data.
    pub fn continue_incarnation(&self, before: &LocalPgServerStatus, after: &LocalPgServerStatus) -> Result<(), Fault> {
        let Some((own, earlier)) = postmaster_identity(after).zip(self.incarnation(before)) else { return Ok(()) };
        let written = self.write_file(&self.data.join(CONTINUED_FILE), format!("{own} {earlier}").as_bytes());
        written.map_err(|error| self.file_access_fault(&error))
    }
}
