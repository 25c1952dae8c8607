//! Records which copies of logical slots may need catalog rows that the primary has removed.
//!
//! The primary keeps those rows only while the standby's slot there holds their `catalog_xmin`. A standby has no such
//! slot after it has changed its upstream. Before version 16, PostgreSQL does not notice that the rows are gone, and
//! would decode with the wrong table definitions.

use baton_model::outcome::Fault;

use super::server::PERMANENT_SETTING;
use crate::{pg::server::ConnectedServer, postmaster::LocalPgServer};

/// Lists the unverified copies. It may also name physical slots, and slots that do not exist.
pub(super) const UNVERIFIED_SETTING: &str = "baton.unverified_slots";
/// From this version on, a standby invalidates a slot when it replays the removal of rows that the slot needs.
const SELF_INVALIDATING_VERSION: u32 = 16;

/// Returns the setting that marks every copy as unverified, if the server has permanent slots.
pub fn mark_all_unverified(server: &LocalPgServer) -> Option<(&'static str, String)> {
    server.auto_conf_value(PERMANENT_SETTING).filter(|names| !names.is_empty()).map(|names| (UNVERIFIED_SETTING, names))
}

/// Drops the unverified copies before a promotion, so that their consumers get an error instead of wrong data.
pub async fn drop_unverified_copies(standby: &ConnectedServer<'_>) -> Result<(), Fault> {
    let ConnectedServer { server, status, session, context } = standby;
    let Some(names) = server.auto_conf_value(UNVERIFIED_SETTING).filter(|names| !names.is_empty()) else {
        return Ok(());
    };
    if server.version < SELF_INVALIDATING_VERSION {
        let sql = "SELECT slot_name::text, pg_drop_replication_slot(slot_name) FROM pg_replication_slots
            WHERE slot_type = 'logical' AND slot_name = ANY(string_to_array($1, ','))";
        for row in session.rows(sql, &[&names]).await? {
            let name: String = row.get(0);
            context.output().line(format!(
                "dropped the unverified copy of replication slot {name}: VACUUM may have removed catalog rows that it needs"
            ));
        }
    }
    server.write_settings(status, &[(UNVERIFIED_SETTING, "")])
}
