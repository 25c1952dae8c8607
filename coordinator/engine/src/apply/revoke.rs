//! Revokes every certificate that an identity has had until now, because its key may be in other hands.

use baton_model::outcome::Fault;

use super::Context;
use crate::{
    command::Answer,
    state::{REVOKED_MAX, State},
};

/// Earlier revocations of one identity that are remembered.
const SUPERSEDED_MAX: usize = 64;

/// A repeated revocation counts from now: a certificate that was made in between may be stolen too. Only
/// a revocation with the same ID is the same one.
pub(super) fn revoke(
    state: &mut State,
    context: &Context<'_>,
    identity: &str,
    id: Option<&String>,
) -> Result<Answer, Fault> {
    if id.is_some() && state.revocation_ids.get(identity) == id {
        return Ok(Answer::Already);
    }
    if let Some(id) = id.filter(|id| state.superseded_revocations.get(identity).is_some_and(|ids| ids.contains(id))) {
        return Err(Fault::new(
            "BTN-0345",
            format!(
                "revocation {id} of {identity} is superseded: repeating it would make revoked certificates valid again."
            ),
            "Nothing was changed. The later revocation is in force, so this one needs no repetition.",
        ));
    }
    if state.revoked.len() >= REVOKED_MAX && !state.revoked.contains_key(identity) {
        return Err(Fault::new(
            "BTN-0337",
            format!("certificates of {REVOKED_MAX} others are revoked already, and no more are remembered."),
            "Nothing was changed. Replace the authority: docs/security.md says how.",
        ));
    }
    state.revoked.insert(identity.to_owned(), context.author.when);
    let superseded = match id {
        Some(id) => state.revocation_ids.insert(identity.to_owned(), id.clone()),
        None => state.revocation_ids.remove(identity),
    };
    if let Some(superseded) = superseded {
        let ids = state.superseded_revocations.entry(identity.to_owned()).or_default();
        if ids.len() == SUPERSEDED_MAX {
            ids.pop_front();
        }
        ids.push_back(superseded);
    }
    Ok(Answer::Done)
}
