//! Revokes all certificates issued to an identity so far, because its key may be compromised.

use baton_model::{outcome::Fault, time::Moment};

use super::LogApplyContext;
use crate::{
    command::ProposalResult,
    state::{REVOKED_MAX, ReplicatedState},
};

/// Maximum number of superseded revocations stored per identity.
const SUPERSEDED_MAX: usize = 64;

/// Revokes all certificates issued to `identity` up to now. Revoking an identity again moves the cutoff time forward,
/// because a certificate issued in between may be compromised too. Only a request with the same revocation ID is
/// ignored as a duplicate.
pub(super) fn revoke(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    identity: &str,
    id: Option<&String>,
    replaced_until: Option<Moment>,
) -> Result<ProposalResult, Fault> {
    if id.is_some() && state.revocation_ids.get(identity) == id {
        return Ok(ProposalResult::Already);
    }
    if let Some(id) = id.filter(|id| state.superseded_revocations.get(identity).is_some_and(|ids| ids.contains(id))) {
        return Err(Fault::new(
            btn::REVOCATION_SUPERSEDED,
            format!(
                "revocation {id} of {identity} is superseded: repeating it would make revoked certificates valid again."
            ),
            "Nothing was changed. The later revocation is in force, so this one needs no repetition.",
        ));
    }
    if state.revoked.len() >= REVOKED_MAX && !state.revoked.contains_key(identity) {
        return Err(Fault::new(
            btn::TOO_MANY_REVOCATIONS,
            format!("cannot revoke {identity}: the limit of {REVOKED_MAX} revoked identities has been reached."),
            "Nothing was changed. Rotate the certificate authority as described in docs/security.md.",
        ));
    }
    let now = context.author.when;
    state.revoked.insert(identity.to_owned(), replaced_until.map_or(now, |until| until.max(now)));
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
    Ok(ProposalResult::Done)
}
