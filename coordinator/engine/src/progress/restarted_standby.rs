//! Trusts a synchronous standby again after a restart, if its data shows that it has lost nothing.
//!
//! Otherwise only the primary could end the outage after a power cut.

use baton_model::{
    data_loss::TimestampedHostSample,
    database::CommitEvidence,
    ids::HostName,
    replication::{ReplicaState, ReplicationPosition},
};

use crate::state::{Group, TrustedLog};

/// Records how far the durable log of a trusted standby reaches. Moves the trust to a new incarnation that has the same
/// copy of the data, and has replayed that far from its own disk. Forgets the record once an incarnation may have lost
/// commits: it could fetch the log up to the record, and still lack those that were confirmed after it.
pub(crate) fn track_standby_log(group: &mut Group, host: &HostName, sample: &TimestampedHostSample) {
    let replication = &mut group.replication;
    replication.trusted_logs.retain(|host, _| replication.set.standbys.contains_key(host));
    let Some(trusted) = replication.set.standbys.get_mut(host) else { return };
    let Some(ReplicaState { incarnation: Some(incarnation), position, is_streaming, .. }) =
        ReplicaState::from_result(&sample.data)
    else {
        return;
    };
    // A server that is still starting has nothing to compare.
    let Some(position) = position else { return };
    let log = CommitEvidence::of(&sample.data).durable_log;

    if trusted.as_ref() != Some(&incarnation) {
        let recorded = replication.trusted_logs.get(host).filter(|own| trusted.as_ref() == Some(&own.incarnation));
        let same_copy = recorded.filter(|own| log.as_ref().is_some_and(|log| log.identity == own.log.identity));
        let is_own_log = log.as_ref().is_some_and(|log| log.predates_start);
        match same_copy.map(|own| has_reached(&position, &own.log.end)) {
            Some(true) if is_own_log => *trusted = Some(incarnation.clone()),
            // A server streams only after it has replayed all of its own log. It may restore earlier parts of that.
            Some(false) if !is_streaming => return,
            _ => {
                replication.trusted_logs.remove(host);
                return;
            }
        }
    }
    match log {
        Some(log) => replication.trusted_logs.insert(host.clone(), TrustedLog { incarnation, log }),
        None => replication.trusted_logs.remove(host),
    };
}

/// A later timeline may have left this one before `end`.
fn has_reached(position: &ReplicationPosition, end: &ReplicationPosition) -> bool {
    position.timeline() == end.timeline() && position.covers(end)
}
