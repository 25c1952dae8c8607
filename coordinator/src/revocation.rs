//! Passes revoked certificates from the log to every connection. From its entry on, a revoked
//! certificate is refused.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use baton_engine::state::State;
use baton_log::Log;
use baton_model::time::Moment;
use baton_platform::{
    identity::{Bearer, Revoked},
    tls::ReloadableTls,
};
use tokio_util::sync::CancellationToken;

use crate::replica::Replica;

/// Runs until `stop`.
pub async fn follow(log: Log<Replica>, tls: Arc<ReloadableTls>, stop: CancellationToken) {
    let mut applied = log.applied();
    let (mut times, mut ids) = (BTreeMap::new(), BTreeMap::new());
    loop {
        applied.mark_unchanged();
        let new = log.with(|replica| {
            let State { revoked, revocation_ids, .. } = &replica.state;
            (*revoked != times || *revocation_ids != ids).then(|| (revoked.clone(), revocation_ids.clone()))
        });
        if let Some(new) = new {
            (times, ids) = new;
            tls.revoke(believed(&times).with_ids(&ids));
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}

fn believed(revoked: &BTreeMap<String, Moment>) -> Revoked {
    // Rounded up, because the stolen certificate may have been made in that very second.
    let seconds = |since: &Moment| i64::try_from(since.0.div_ceil(1_000)).unwrap_or(i64::MAX);
    let one = |(bearer, since): (&String, &Moment)| Some((bearer.parse::<Bearer>().ok()?, seconds(since)));
    revoked.iter().filter_map(one).collect()
}

/// The revoked coordinators by name, each with the second. Agents get this list, because they call
/// coordinators only.
pub fn coordinators(revoked: &BTreeMap<String, Moment>) -> HashMap<String, u64> {
    let one = |(bearer, since): (&String, &Moment)| {
        Some((bearer.strip_prefix("coordinator/")?.to_owned(), since.0.div_ceil(1_000)))
    };
    revoked.iter().filter_map(one).collect()
}

/// The IDs of the revocations in [`coordinators`], by name.
pub fn coordinator_ids(ids: &BTreeMap<String, String>) -> HashMap<String, String> {
    ids.iter().filter_map(|(bearer, id)| Some((bearer.strip_prefix("coordinator/")?.to_owned(), id.clone()))).collect()
}
