//! Revokes every certificate that an identity has had until now, because its key may be in other hands.

use baton_model::outcome::Fault;

use super::Context;
use crate::{
    command::Answer,
    state::{REVOKED_MAX, State},
};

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
    if state.revoked.len() >= REVOKED_MAX && !state.revoked.contains_key(identity) {
        return Err(Fault::new(
            "BTN-0337",
            format!("certificates of {REVOKED_MAX} others are revoked already, and no more are remembered."),
            "Nothing was changed. Replace the authority: docs/security.md says how.",
        ));
    }
    state.revoked.insert(identity.to_owned(), context.author.when);
    match id {
        Some(id) => state.revocation_ids.insert(identity.to_owned(), id.clone()),
        None => state.revocation_ids.remove(identity),
    };
    Ok(Answer::Done)
}
