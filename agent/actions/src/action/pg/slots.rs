//! Replication slots that nobody uses. Such a slot keeps the server's log until its disk is full.
//!
//! Yet it may belong to a backup tool that comes back for it. So only one is dropped, after a move: that of the server's
//! former standby, which is its upstream now. A person is told of the others.

use baton_model::{outcome::Fault, size::Size};

use super::{login::Login, refused, upstream::former_slot};
use crate::{
    action::Context,
    host::{postgres::Session, postmaster::Server},
};

/// Unused physical slots, and all logical ones. A slot that was never used keeps nothing, and has no position.
const SLOTS: &str = "SELECT slot_name::text, slot_type = 'logical', coalesce(pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery()
    THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_lsn() END, restart_lsn), 0)::int8
    FROM pg_replication_slots WHERE slot_type = 'logical' OR NOT active ORDER BY 1";

/// A slot's name, and how many bytes of log it keeps.
type Unused = (String, i64);

/// The unused physical slots, and a warning for each logical slot.
async fn read_slots(server: &str, session: &Session) -> Result<(Vec<Unused>, Vec<String>), Fault> {
    let rows = session.rows(SLOTS, &[]).await.map_err(|error| refused(&error))?;
    let (logical, physical): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.get(1));
    let warnings = logical.iter().map(|row| logical_warning(server, row.get(0), row.get(2)));
    Ok((physical.iter().map(|row| (row.get(0), row.get(2))).collect(), warnings.collect()))
}

pub(super) fn logical_warning(server: &str, slot: &str, retained_bytes: i64) -> String {
    format!(
        "the logical replication slot {slot} does not move with the primary role, and retains {} of WAL on {server}; \
         after a move, recreate it on the new primary and run here: SELECT pg_drop_replication_slot('{slot}')",
        Size(u64::try_from(retained_bytes).unwrap_or(0)).rough()
    )
}

/// What a person should know of an unused slot; `None` if it keeps nothing.
pub(super) fn told(server: &str, slot: &str, keeps: i64) -> Option<String> {
    let keeps = u64::try_from(keeps).ok().filter(|bytes| *bytes > 0)?;
    Some(format!(
        "nobody uses the replication slot {slot}, and {server} keeps {} of its log for it; unless a backup tool needs it: \
         SELECT pg_drop_replication_slot('{slot}')",
        Size(keeps).rough()
    ))
}

/// The same of all its unused and logical slots, each behind a semicolon, to follow another sentence. An error does not matter there.
pub(super) async fn all_told(server: &str, session: &Session) -> String {
    let (unused, logical) = read_slots(server, session).await.unwrap_or_default();
    let warnings = unused.iter().filter_map(|(slot, keeps)| told(server, slot, *keeps)).chain(logical);
    warnings.map(|warning| format!("; {warning}")).collect()
}

/// Drops the slot that the upstream had used here, and names the unused ones that stay.
pub(super) async fn drop_unneeded(
    server: &Server,
    login: &Login<'_>,
    session: &Session,
    context: &Context,
) -> Result<(), Fault> {
    let (unused, logical) = read_slots(&server.name, session).await?;
    for warning in logical {
        context.output().line(warning);
    }
    if unused.is_empty() {
        return Ok(());
    }
    let former = former_slot(server, login, context).await?;
    let (unneeded, others) = divided(unused, &former);
    for (slot, _) in unneeded {
        session.rows("SELECT pg_drop_replication_slot($1)", &[&slot]).await.map_err(|error| refused(&error))?;
        context.output().line(format!("dropped the replication slot {slot}, which {} had used", login.upstream.host));
    }
    for told in others.iter().filter_map(|(slot, keeps)| told(&server.name, slot, *keeps)) {
        context.output().line(told);
    }
    Ok(())
}

/// The slots that are not needed any more, and those that stay.
fn divided(unused: Vec<Unused>, former: &str) -> (Vec<Unused>, Vec<Unused>) {
    unused.into_iter().partition(|(slot, _)| slot == former)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Barman's slot was once dropped after every move, and its backups had a gap.
    #[test]
    fn only_the_slot_of_the_former_standby_goes() {
        let named = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), 1)).collect::<Vec<Unused>>();
        let unused = || named(&["barman", "pg2", "pg3"]);
        assert_eq!(divided(unused(), "pg2"), (named(&["pg2"]), named(&["barman", "pg3"])));
        assert_eq!(divided(unused(), ""), (vec![], unused()), "its former standby had used none");
    }

    #[test]
    fn a_slot_that_fills_the_disk_is_named_with_its_size_and_what_to_type() {
        let said = told("15/main", "patroni_b", 3 << 30).expect("it keeps log");
        for part in ["slot patroni_b", "15/main keeps 3.0 GiB", "SELECT pg_drop_replication_slot('patroni_b')"] {
            assert!(said.contains(part), "{part}: {said}");
        }
        assert_eq!(told("15/main", "new", 0), None);
    }
}
