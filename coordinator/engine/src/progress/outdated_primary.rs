//! Detects a primary that was restarted on an older copy of its data, such as a restored backup or VM snapshot.
//!
//! Its standbys then stop replicating. Without this check, repairs would drop them from the synchronous standby set and
//! overwrite them, although they have the only copies of the newer commits.

use baton_model::{
    data_loss::{HostSamples, TimestampedHostSample},
    database::CommitEvidence,
    ids::{HostName, MemberName},
    replication::{ReplicaState, ReplicationPosition},
};

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::Group,
};

/// Marks the primary as outdated if `sample` shows it at a lower position than before its last restart. The mark stays,
/// because the server may write enough to pass that position.
pub(crate) fn detect_outdated_primary(
    group: &mut Group,
    host: &HostName,
    sample: &TimestampedHostSample,
    level: FeatureLevel,
) {
    if group.definition.replication.as_ref().is_none_or(|rule| rule.hosts.get(&group.primary) != Some(host)) {
        return;
    }
    let as_primary =
        |sample: &TimestampedHostSample| ReplicaState::from_result(&sample.data).filter(|state| state.is_primary);
    let Some(now) = as_primary(sample) else { return };
    if !group.replication.is_primary_outdated {
        group.replication.restored_timeline = None;
    }

    let stored = group.samples.values().filter_map(|hosts| hosts.get(host).and_then(HostSamples::primary));
    // Two samples of one incarnation may have been taken in either order.
    let mut earlier = stored.filter_map(as_primary).filter(|before| before.incarnation != now.incarnation);
    group.replication.is_primary_outdated |= earlier
        .any(|before| now.position.as_ref().zip(before.position).is_some_and(|(now, before)| !now.covers(&before)));

    let timeline = now.position.as_ref().map(ReplicationPosition::timeline);
    if level.has(GatedClusterFeature::DiscardPermits)
        && timeline > group.replication.last_timeline
        && timeline.is_some_and(|timeline| has_forked_too_early(group, host, sample, timeline))
    {
        group.replication.is_primary_outdated = true;
        group.replication.restored_timeline = group.replication.restored_timeline.or(timeline);
        // A failover must not start a timeline with the same number.
        group.replication.last_timeline = timeline;
    }
}

/// Whether the primary has just left its timeline before a position that it or a standby had reached. Every recovery from
/// an archive starts a timeline, so a restored backup looks newer than the data that it lacks.
fn has_forked_too_early(group: &Group, host: &HostName, sample: &TimestampedHostSample, timeline: u64) -> bool {
    let Some(fork) = CommitEvidence::of(&sample.data).forked_from else { return false };
    let is_on_parent = |position: &ReplicationPosition| position.timeline() == fork.timeline();
    let stored = group.samples.values().filter_map(|hosts| hosts.get(host).and_then(HostSamples::primary));
    let mut current = stored.filter(|before| before.seen >= group.primary_since);
    let before = current.find_map(|before| ReplicaState::from_result(&before.data)?.position);
    // Otherwise an earlier sample has shown this timeline already.
    let Some(before) = before.filter(|before| before.timeline() < timeline) else { return false };

    let is_standby = |member: &MemberName| {
        *member != group.primary
            && !group.standings.contains_key(member)
            && !group.replication.possibly_diverged.contains(member)
    };
    let members = group.definition.replication.iter().flat_map(|rule| &rule.hosts);
    let standbys = members.filter(|(member, _)| is_standby(member)).filter_map(|(_, own)| sampled_position(group, own));
    standbys.filter(is_on_parent).chain([before]).any(|reached| !fork.covers(&reached))
}

/// The position in the host's last stored sample.
pub(super) fn sampled_position(group: &Group, host: &HostName) -> Option<ReplicationPosition> {
    group.samples.values().find_map(|hosts| ReplicaState::from_result(&hosts.get(host)?.latest.data)?.position)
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
