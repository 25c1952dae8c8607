//! Trusts a synchronous standby again after a restart, if its data shows that it has lost nothing.
//!
//! Otherwise only the primary could end the outage after a power cut.

use baton_model::{
    data_loss::TimestampedHostSample,
    database::{CommitEvidence, DurableLog},
    ids::HostName,
    replication::{ReplicaState, ReplicationPosition},
};

use crate::state::{Group, TrustedLog};

/// Records how far the durable log of a trusted standby reaches. Moves the trust to a new incarnation that started from
/// a log with that record in it, once it has replayed that far. The position alone proves nothing: a server could fetch
/// the log up to the record, and still lack the commits that were confirmed after it.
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
        let kept = log.as_ref().zip(recorded).and_then(|(log, own)| kept_end(log, own));
        match kept.map(|end| position.has_reached(end)) {
            Some(true) => *trusted = Some(incarnation.clone()),
            // A server streams only after it has replayed all of its own log.
            Some(false) if !is_streaming => return,
            _ => {
                replication.trusted_logs.remove(host);
                return;
            }
        }
    }
    let end = log.as_ref().and_then(|log| log.end_in(&incarnation)).cloned();
    match log.zip(end) {
        Some((DurableLog { identity, .. }, end)) => {
            replication.trusted_logs.insert(host.clone(), TrustedLog { incarnation, identity, end })
        }
        None => replication.trusted_logs.remove(host),
    };
}

/// Returns how far `log` reached in the trusted incarnation, unless it is another or an older copy.
fn kept_end<'a>(log: &'a DurableLog, trusted: &TrustedLog) -> Option<&'a ReplicationPosition> {
    log.end_in(&trusted.incarnation).filter(|end| log.identity == trusted.identity && end.has_reached(&trusted.end))
}
