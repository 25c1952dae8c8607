//! Compares a standby's tables and other objects with the primary's.

use baton_model::replication::{ReplicationRole, ReplicationStatus};

use super::LastKnownPrimaryStatus;

/// Adds the database objects that the standby lacks to its `not_replicated` list. An object is lacking if the primary
/// does not replicate it, or if the primary does but the standby does not have it.
pub(super) fn add_missing_objects(standby: &mut ReplicationStatus, primary: Option<&LastKnownPrimaryStatus<'_>>) {
    let Some(LastKnownPrimaryStatus { status: primary, .. }) =
        primary.filter(|_| standby.role == ReplicationRole::Standby)
    else {
        return;
    };
    let missing = primary.objects.difference(&standby.objects).filter(|_| !standby.objects_unknown);
    standby.not_replicated.extend(missing.chain(&primary.not_replicated).cloned().collect::<Vec<_>>());

    let differs = |(table, digest): &(&String, &String)| standby.columns.get(*table).is_some_and(|own| own != *digest);
    let changed = primary.columns.iter().filter(differs).map(|(table, _)| format!("a column change of {table}"));
    standby.not_replicated.extend(changed.collect::<Vec<_>>());

    for (object, id) in &primary.newest_objects {
        let is_newer = standby.copied_up_to.is_some_and(|copied| *id > copied);
        if is_newer && !standby.copied_later.contains(object) && !standby.not_replicated.contains(object) {
            standby.not_replicated.push(format!("{object} (it was recreated or published again after its copy)"));
        }
    }

    standby.not_replicated.sort();
    standby.not_replicated.dedup();
}
