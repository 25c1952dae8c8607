//! Detects a primary that was restarted on an older copy of its data, such as a restored backup or VM snapshot.
//!
//! Its standbys then stop replicating. Without this check, repairs would drop them from the synchronous standby set and
//! overwrite them, although they have the only copies of the newer commits.

use baton_model::{
    data_loss::{HostSamples, TimestampedHostSample},
    ids::HostName,
    replication::ReplicaState,
};

use crate::state::Group;

/// Marks the primary as outdated if `sample` shows it at a lower position than before its last restart. The mark stays,
/// because the server may write enough to pass that position.
pub(crate) fn detect_outdated_primary(group: &mut Group, host: &HostName, sample: &TimestampedHostSample) {
    if group.definition.replication.as_ref().is_none_or(|rule| rule.hosts.get(&group.primary) != Some(host)) {
        return;
    }
    let as_primary =
        |sample: &TimestampedHostSample| ReplicaState::from_result(&sample.data).filter(|state| state.is_primary);
    let Some(now) = as_primary(sample) else { return };
    let stored = group.samples.values().filter_map(|hosts| hosts.get(host).and_then(HostSamples::primary));
    // Two samples of one incarnation may have been taken in either order.
    let mut earlier = stored.filter_map(as_primary).filter(|before| before.incarnation != now.incarnation);
    group.replication.is_primary_outdated |= earlier
        .any(|before| now.position.as_ref().zip(before.position).is_some_and(|(now, before)| !now.covers(&before)));
}

/// Fails while the primary is outdated. `host` is the primary's database host.
pub(super) fn require_current_data(group: &Group, host: &HostName) -> Result<(), String> {
    match group.replication.is_primary_outdated {
        true => Err(format!("{host} was restarted on an old copy of its data")),
        false => Ok(()),
    }
}

/// Records that an operator keeps the outdated primary, and has overwritten a standby with its data.
pub(super) fn accept(group: &mut Group) {
    if std::mem::take(&mut group.replication.is_primary_outdated) {
        let others = group.definition.members.iter().filter(|member| **member != group.primary);
        group.replication.possibly_diverged.extend(others.cloned());
        // The set describes commits that the primary no longer has.
        group.replication.set.weaken(&Default::default());
        group.replication.set.baseline = None;
    }
}
