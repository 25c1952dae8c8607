//! Records how long clients were without service during a change of primary. The start and the end of the outage are
//! separate Raft log entries, so that the measurement survives a leader change. By the time the end is recorded, the
//! run may have finished or been pruned.

use baton_model::{ids::RunId, outage::Outage};

use crate::{command::ProposalResult, level::GatedClusterFeature, state::ReplicatedState};

pub(super) fn record(state: &mut ReplicatedState, id: &RunId, outage: &Outage) -> ProposalResult {
    if !state.level.has(GatedClusterFeature::OutageMeasurement) {
        return ProposalResult::Already;
    }
    let of_run = state.runs.get_mut(id).map(|run| &mut run.outage);
    let ended = state.groups.get_mut(&id.group).into_iter().flat_map(|group| &mut group.ended);
    let remembered = ended.filter(|ended| ended.number == id.number).map(|ended| &mut ended.outage);
    let mut answer = ProposalResult::Already;
    for recorded in of_run.into_iter().chain(remembered) {
        if merge_outage(recorded, outage) {
            answer = ProposalResult::Done;
        }
    }
    answer
}

/// Merges a reported outage into the recorded one, and returns whether the record changed. The recorded start time is
/// kept, because a newly elected leader knows only when the outage ended.
fn merge_outage(recorded: &mut Option<Outage>, reported: &Outage) -> bool {
    match recorded {
        None => *recorded = Some(*reported),
        Some(recorded) if recorded.to.is_none() && reported.to.is_some() => recorded.to = reported.to,
        Some(_) => return false,
    }
    true
}
