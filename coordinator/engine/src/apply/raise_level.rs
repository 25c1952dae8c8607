//! Raises the cluster's feature level (its log format and behaviour) once every coordinator supports the new one. The
//! new feature level applies on all nodes from this log entry on. Raising to the same feature level twice is a no-op,
//! because two successive leaders may both propose it.

use crate::{
    command::ProposalResult,
    level::{FeatureLevel, GatedClusterFeature::DiscardPermits},
    progress::discard_permits,
    state::ReplicatedState,
};

pub(super) fn raise(state: &mut ReplicatedState, level: FeatureLevel) -> ProposalResult {
    if level <= state.level {
        return ProposalResult::Already;
    }
    if level.has(DiscardPermits) && !state.level.has(DiscardPermits) {
        discard_permits::grant_for_stored_proofs(state);
    }
    state.level = level;
    ProposalResult::Done
}
