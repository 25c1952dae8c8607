//! Finds unused replication slots, which retain WAL until the disk is full.
//!
//! When a primary and its standby swap roles, Baton drops only the slot that this standby was using. Other unused slots
//! are reported to the operator, because they may belong to a backup tool that will reconnect.

use baton_agent_host::action::ActionContext;
use baton_model::{outcome::Fault, size::ByteSize};

use super::upstream::UpstreamClient;
use crate::{postgres::PgSession, postmaster::LocalPgServer};

/// Lists inactive physical slots and all logical slots, except permanent ones. A slot that was never used has no LSN
/// and retains no WAL.
const UNUSED_SLOTS_QUERY: &str = "SELECT slot_name::text, slot_type = 'logical', coalesce(pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery()
    THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_lsn() END, restart_lsn), 0)::int8
    FROM pg_replication_slots WHERE (slot_type = 'logical' OR NOT active)
    AND slot_name <> ALL(string_to_array(coalesce(current_setting('baton.permanent_slots', true), ''), ',')) ORDER BY 1";

/// A slot's name and the bytes of WAL that it retains.
type UnusedReplicationSlot = (String, i64);

/// Most servers have no replication slot, and need no session to show that.
pub fn may_have_slots(server: &LocalPgServer) -> bool {
    !server.data.join("pg_replslot").read_dir().is_ok_and(|mut slots| slots.next().is_none())
}

/// Returns the server's unused physical replication slots, and a warning for each logical slot.
async fn read_slots(server: &str, session: &PgSession) -> Result<(Vec<UnusedReplicationSlot>, Vec<String>), Fault> {
    let rows = session.rows(UNUSED_SLOTS_QUERY, &[]).await?;
    let (logical, physical): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.get(1));
    let warnings = logical.iter().map(|row| logical_warning(server, row.get(0), row.get(2)));
    Ok((physical.iter().map(|row| (row.get(0), row.get(2))).collect(), warnings.collect()))
}

pub fn logical_warning(server: &str, slot: &str, retained_bytes: i64) -> String {
    format!(
        "the logical replication slot {slot} does not move with the primary role, and retains {} of WAL on {server}; \
         before a move, list it in vars.permanent_slots or vars.disposable_slots; after one, run here: \
         SELECT pg_drop_replication_slot('{slot}')",
        ByteSize(u64::try_from(retained_bytes).unwrap_or(0)).format_rounded()
    )
}

/// The warning for an unused slot, or `None` if it retains no WAL.
pub fn unused_slot_warning(server: &str, slot: &str, retained_bytes: i64) -> Option<String> {
    let retained_bytes = u64::try_from(retained_bytes).ok().filter(|bytes| *bytes > 0)?;
    Some(format!(
        "the unused replication slot {slot} retains {} of WAL on {server}; unless a backup tool needs it, \
         run: SELECT pg_drop_replication_slot('{slot}')",
        ByteSize(retained_bytes).format_rounded()
    ))
}

/// Warnings for all unused and logical slots, each prefixed with a semicolon for appending to a message. Query errors
/// are ignored.
pub async fn format_slot_warnings(server: &str, session: &PgSession) -> String {
    let (unused, logical) = read_slots(server, session).await.unwrap_or_default();
    let warnings = unused
        .iter()
        .filter_map(|(slot, retained_bytes)| unused_slot_warning(server, slot, *retained_bytes))
        .chain(logical);
    warnings.map(|warning| format!("; {warning}")).collect()
}

/// Drops the leftover replication slot after a role swap, and warns about other unused slots. The leftover slot is the
/// one that the new upstream used when it was still a standby of this server.
pub async fn drop_unneeded(
    server: &LocalPgServer,
    upstream: &UpstreamClient<'_>,
    session: &PgSession,
    context: &ActionContext,
) -> Result<(), Fault> {
    let (unused, logical) = read_slots(&server.name, session).await?;
    for warning in logical {
        context.output().line(warning);
    }
    if unused.is_empty() {
        return Ok(());
    }
    // PostgreSQL keeps `primary_slot_name` after a promotion.
    let former = upstream.show_setting("primary_slot_name").await?;
    let (unneeded, others) = partition_slots(unused, &former);
    for (slot, _) in unneeded {
        session.rows("SELECT pg_drop_replication_slot($1)", &[&slot]).await?;
        context
            .output()
            .line(format!("dropped replication slot {slot}, formerly used by {}", upstream.conninfo.upstream.host));
    }
    for message in
        others.iter().filter_map(|(slot, retained_bytes)| unused_slot_warning(&server.name, slot, *retained_bytes))
    {
        context.output().line(message);
    }
    Ok(())
}

/// Splits the slots into those to drop and those to keep.
fn partition_slots(
    unused: Vec<UnusedReplicationSlot>,
    former: &str,
) -> (Vec<UnusedReplicationSlot>, Vec<UnusedReplicationSlot>) {
    unused.into_iter().partition(|(slot, _)| slot == former)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: Barman's slot was dropped after every switchover, which left gaps in its backups.
    #[test]
    fn only_replication_slot_of_former_standby_is_dropped() {
        let named =
            |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), 1)).collect::<Vec<UnusedReplicationSlot>>();
        let unused = || named(&["barman", "pg2", "pg3"]);
        assert_eq!(partition_slots(unused(), "pg2"), (named(&["pg2"]), named(&["barman", "pg3"])));
        assert_eq!(partition_slots(unused(), ""), (vec![], unused()), "the former standby used no slot");
    }

    #[test]
    fn unused_slot_warning_shows_size_and_drop_command() {
        let warning = unused_slot_warning("15/main", "patroni_b", 3 << 30).expect("the slot retains WAL");
        for part in
            ["slot patroni_b", "retains 3.0 GiB of WAL on 15/main", "SELECT pg_drop_replication_slot('patroni_b')"]
        {
            assert!(warning.contains(part), "{part}: {warning}");
        }
        assert_eq!(unused_slot_warning("15/main", "new", 0), None);
    }
}
