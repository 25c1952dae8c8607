//! Invariant: all coordinators apply the same Raft log entries. They must have the same audit trail digest at each log
//! index, and the same final state.

use std::collections::BTreeMap;

use baton_engine::state::ReplicatedState;
use baton_model::digest::Digest;

use super::InvariantViolation;

pub type AuditDigestsByIndex = BTreeMap<u64, Digest>;

pub fn check(
    chain: &mut AuditDigestsByIndex,
    coordinator: &str,
    state: &ReplicatedState,
) -> Option<InvariantViolation> {
    let known = chain.entry(state.index).or_insert_with(|| state.audit.digest.clone());
    (*known != state.audit.digest).then(|| {
        InvariantViolation::new(
            "agreement",
            format!("{coordinator} applied a different entry at index {}", state.index),
        )
    })
}

/// Compares the final states of all coordinators.
pub fn check_end(states: &BTreeMap<&String, &ReplicatedState>) -> Option<InvariantViolation> {
    let mut all = states.iter();
    let (first, state) = all.next()?;
    let other = all.find(|(_, other)| *other != state)?;
    Some(InvariantViolation::new("agreement", format!("{first} and {} have different final states", other.0)))
}
