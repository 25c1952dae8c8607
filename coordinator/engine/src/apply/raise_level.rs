//! Raises the cluster's feature level once every coordinator supports it. The new feature level applies on all nodes
//! from this log entry on. Two successive leaders may propose the same one.

use crate::{command::ProposalResult, level::FeatureLevel, state::ReplicatedState};

pub(super) fn raise(state: &mut ReplicatedState, level: FeatureLevel) -> ProposalResult {
    if level <= state.level {
        return ProposalResult::Already;
    }
    state.level = level;
    ProposalResult::Done
}
