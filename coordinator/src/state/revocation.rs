//! Propagates certificate revocations from the Raft log to the TLS layer. A revoked certificate is rejected as soon as
//! its entry is applied.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use baton_engine::state::ReplicatedState;
use baton_log::RaftLog;
use baton_model::time::Moment;
use baton_platform::{identity::RevocationList, tls::ReloadableTlsIdentity};
use tokio_util::sync::CancellationToken;

use crate::state::replica::StateReplica;

/// Passes certificate revocations from the Raft log to the TLS layer until `stop` is cancelled.
pub async fn propagate(log: RaftLog<StateReplica>, tls: Arc<ReloadableTlsIdentity>, stop: CancellationToken) {
    let mut applied = log.applied();
    let (mut times, mut ids) = (BTreeMap::new(), BTreeMap::new());
    loop {
        applied.mark_unchanged();
        let new = log.with(|replica| {
            let ReplicatedState { revoked, revocation_ids, .. } = &replica.state;
            (*revoked != times || *revocation_ids != ids).then(|| (revoked.clone(), revocation_ids.clone()))
        });
        if let Some(new) = new {
            (times, ids) = new;
            let times = times.iter().map(|(subject, since)| (subject, since.0));
            tls.revoke(RevocationList::from_times_ms(times).with_ids(&ids));
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}

/// The revoked coordinators by name, each with its revocation time in Unix seconds. Agents need only this list, because
/// they connect only to coordinators.
pub fn coordinators(revoked: &BTreeMap<String, Moment>) -> HashMap<String, u64> {
    let convert = |(subject, since): (&String, &Moment)| {
        Some((subject.strip_prefix("coordinator/")?.to_owned(), since.0.div_ceil(1_000)))
    };
    revoked.iter().filter_map(convert).collect()
}

/// Returns the id of each coordinator certificate revocation, keyed by coordinator name.
pub fn coordinator_ids(ids: &BTreeMap<String, String>) -> HashMap<String, String> {
    ids.iter()
        .filter_map(|(subject, id)| Some((subject.strip_prefix("coordinator/")?.to_owned(), id.clone())))
        .collect()
}
