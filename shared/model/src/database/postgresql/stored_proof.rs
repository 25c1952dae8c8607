//! The stored results of `pg.synchronous`, which prove that replication is synchronous in a group without a
//! `replication` section. Groups with that section use the engine's synchronous standby set, whatever their database.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::state::{PgServerRole, PgServerState};
use crate::{ids::HostName, time::Moment};

/// The JSON key that Baton adds to a stored `pg.synchronous` result when it notices that synchronous replication is
/// off. Its value is the time when that was noticed.
const VOIDED_KEY: &str = "voided_ms";
/// The fact in which the built-in runbooks keep the current proof. If it exists, they use no other.
const CURRENT_PROOF_FACT: &str = "waited";

/// The stored result of the `pg.synchronous` action. It proves that the named standbys have every acknowledged commit.
#[derive(Deserialize)]
pub(super) struct SynchronousReplicationRecord {
    role: Option<String>,
    host: Option<String>,
    system: String,
    timeline: u32,
    standbys: Vec<String>,
    taken_ms: Option<i64>,
}

pub(super) fn valid_proof(fact: &Value) -> Option<SynchronousReplicationRecord> {
    SynchronousReplicationRecord::deserialize(fact)
        .ok()
        .filter(|proof| proof.role.is_none() && !proof.standbys.is_empty())
}

/// Whether a stored result proves that `standby` has every commit that `primary` has acknowledged.
pub fn has_stored_proof(facts: &BTreeMap<String, Value>, primary: &HostName, standby: &HostName) -> bool {
    let names =
        |proof: &SynchronousReplicationRecord, host: &HostName| proof.standbys.iter().any(|own| own == host.as_str());
    let current = facts.get(CURRENT_PROOF_FACT);
    let mut proofs =
        facts.values().filter(|fact| current.is_none_or(|current| current == *fact)).filter_map(valid_proof);
    proofs.any(|proof| {
        proof.host.as_ref().is_none_or(|host| host == primary.as_str())
            && names(&proof, standby)
            && !names(&proof, primary)
    })
}

/// Invalidates `fact` if the host's current status contradicts it. `fact` is a stored `pg.synchronous` result, which
/// proves that replication is synchronous. `data` is the `pg.state` result from `host`. Returns whether the proof was
/// invalidated. With `counts_senders`, a second server under a standby's name contradicts it too. With
/// `counts_subscriptions`, so does a subscription that does not wait for the standbys.
///
/// The proof is invalidated by adding a `role` field to it. This works with every Baton release, because all agents and
/// runbooks reject a proof that has this field. The proof is not deleted, because older runbooks would then fall back
/// to another stored result.
pub fn void_contradicted_proof(
    fact: &mut Value,
    host: &HostName,
    data: &Value,
    seen: Moment,
    counts_senders: bool,
    counts_subscriptions: bool,
) -> bool {
    let Some((proof, server)) = valid_proof(fact).zip(PgServerState::parse(data)) else { return false };
    let is_same_primary = server.role == PgServerRole::Primary
        && server.system == proof.system
        && proof.host.as_ref().map_or(server.timeline == proof.timeline, |proven| proven == host.as_str())
        && server.timeline >= proof.timeline;
    // Ignore a server status that is older than the synchronous replication proof. Both timestamps come from the same
    // host's clock, so they can be compared.
    let is_newer = proof.taken_ms.zip(server.taken_ms).is_none_or(|(proven, sampled)| sampled > proven);
    // A proof of synchronous replication is valid only on the PostgreSQL timeline on which it was taken. If the same
    // server is promoted again later, it starts a new timeline, which invalidates the proof.
    let confirms =
        |standby: &String| server.always_waits_for(standby) && !(counts_senders && server.is_name_shared(standby));
    let is_bypassed = counts_subscriptions && server.unprotected_subscription().is_some();
    let holds = server.timeline == proof.timeline && !is_bypassed && proof.standbys.iter().all(confirms);
    let is_contradicted = is_same_primary && is_newer && !holds;
    if is_contradicted {
        fact["role"] = "primary".into();
        // Record when the proof became invalid, which raises an alert that synchronous replication was turned off. Do
        // not record it if the timeline has changed, because then a promotion invalidated the proof and no setting was
        // changed.
        if server.timeline == proof.timeline {
            fact[VOIDED_KEY] = seen.0.into();
        }
    }
    is_contradicted
}

/// Invalidates `fact` if it is a proof of synchronous replication, and raises the same alert as a contradiction does.
pub fn void_proof(fact: &mut Value, now: Moment) {
    if valid_proof(fact).is_some() {
        fact["role"] = "primary".into();
        fact[VOIDED_KEY] = now.0.into();
    }
}

/// Returns when Baton last noticed that synchronous replication was turned off, according to the stored
/// `pg.synchronous` results. Returns `None` if that never happened, or if a run has since stored a new valid result.
pub fn voided_proof_time(facts: &BTreeMap<String, Value>) -> Option<Moment> {
    let voided =
        facts.values().filter_map(|fact| Some((fact.get(VOIDED_KEY)?.as_u64()?, fact.get("timeline")?.as_u64()?)));
    let (time, timeline) = voided.max()?;
    let is_replaced = facts.values().filter_map(valid_proof).any(|proof| u64::from(proof.timeline) >= timeline);
    (!is_replaced).then_some(Moment(time))
}
