//! Stores the access control rules in the replicated state. The rules are enforced before a Raft log entry is proposed,
//! not in the engine.

use std::sync::Arc;

use baton_model::access::AccessRules;

use crate::{command::ProposalResult, state::ReplicatedState};

pub(super) fn define(state: &mut ReplicatedState, access: &AccessRules) -> ProposalResult {
    // An empty access file is the same as none.
    let access = (*access != AccessRules::default()).then(|| Arc::new(access.clone()));
    if access == state.access {
        return ProposalResult::Already;
    }
    state.access = access;
    ProposalResult::Done
}
