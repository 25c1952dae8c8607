//! Raises the cluster generation after a permanent loss of quorum. The generation is a number that increases with each
//! disaster recovery.

use baton_model::outcome::Fault;

use crate::{command::ProposalResult, state::ReplicatedState};

pub(super) fn raise(state: &mut ReplicatedState, generation: u64) -> Result<ProposalResult, Fault> {
    if generation <= state.generation {
        return Err(Fault::new(
            btn::GENERATION_TOO_LOW,
            text!(
                state.level,
                generation_too_low,
                "generation {generation} is not higher than the current generation {current}.",
                generation,
                current = state.generation
            ),
            "Choose a higher one.",
        ));
    }
    state.generation = generation;
    Ok(ProposalResult::Done)
}
