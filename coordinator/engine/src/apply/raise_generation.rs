//! Raises the cluster generation after a permanent loss of quorum. The generation is a number that increases with each
//! disaster recovery.

use baton_model::outcome::Fault;

use crate::{command::ProposalResult, state::ReplicatedState};

pub(super) fn raise(state: &mut ReplicatedState, generation: u64) -> Result<ProposalResult, Fault> {
    if generation <= state.generation {
        return Err(Fault::new(
            btn::GENERATION_TOO_LOW,
            format!(
                "generation {generation} is not higher than the current generation {current}.",
                current = state.generation
            ),
            "Choose a higher one.",
        ));
    }
    state.generation = generation;
    Ok(ProposalResult::Done)
}
