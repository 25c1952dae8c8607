//! Builds warnings, shown in the run's plan, about conditions that would prevent `pg_rewind` or a new base backup.

use baton_model::action::pg::PgRejoinMethod;

use super::context::PgFollowContext;
use crate::pg::server::program::run_pg_controldata;

impl PgFollowContext<'_> {
    /// Returns warnings about conditions that would prevent `pg_rewind` or a new base backup. Each warning starts with
    /// a semicolon, so that it can be appended to a message.
    pub(super) async fn rebuild_warnings(&self) -> String {
        let mut warnings = String::new();
        if self.params.at_worst >= PgRejoinMethod::Rewind && self.is_rewind_impossible().await {
            warnings += "; pg_rewind cannot be used without wal_log_hints or data checksums, so a diverged server \
                         needs a full copy";
        }
        if self.params.at_worst >= PgRejoinMethod::Rewind
            && let Err(fault) = self.check_host_files_are_movable().await
        {
            warnings += &format!("; it cannot be rewound or copied in place: {}", fault.message);
        }
        if self.params.at_worst == PgRejoinMethod::Copy && self.copies_in_place() {
            warnings += "; a full copy stops the server first, and cannot keep old data on a mount point";
        } else if self.params.at_worst == PgRejoinMethod::Copy && !self.server.tablespaces().is_empty() {
            warnings += "; it has tablespaces, so a full copy halts until you move their directories away";
        }
        warnings
    }

    async fn is_rewind_impossible(&self) -> bool {
        let Ok(output) = run_pg_controldata(self.server, self.context).await else { return false };
        let value = |key: &str| output.lines().find_map(|line| Some(line.strip_prefix(key)?.trim()));
        value("wal_log_hints setting:") == Some("off") && value("Data page checksum version:") == Some("0")
    }
}
