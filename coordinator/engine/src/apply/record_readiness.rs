//! Records whether each runbook of a group is ready to run. The group's revision is not incremented, because a
//! read-only check must not invalidate existing plans.

use std::collections::BTreeMap;

use baton_model::{
    ids::{GroupName, RunbookName},
    outcome::Fault,
    readiness::{LatestRunbookReadiness, RunbookReadiness},
};

use crate::{command::ProposalResult, level::GatedClusterFeature, state::ReplicatedState};

use super::{LogApplyContext, confirm_cause::truncate_text, group_not_found};

pub(super) fn record(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    readiness: &BTreeMap<RunbookName, RunbookReadiness>,
) -> Result<ProposalResult, Fault> {
    if !state.level.has(GatedClusterFeature::RunbookReadiness) {
        return Ok(ProposalResult::Already);
    }
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let definition = group.definition.clone();
    let mut answer = ProposalResult::Already;
    // A runbook may have been removed since it was checked.
    for (runbook, readiness) in readiness.iter().filter(|(runbook, _)| definition.runbooks.contains_key(*runbook)) {
        let readiness = truncate_readiness(readiness);
        let existing = group.readiness.get(runbook);
        if existing.is_some_and(|existing| existing.readiness == readiness) {
            continue;
        }
        // If only the reason changed, keep the time since which the runbook has been in this readiness state.
        let since =
            existing.filter(|existing| existing.readiness.has_same_state(&readiness)).map(|existing| existing.since);
        let verdict = LatestRunbookReadiness { since: since.unwrap_or(context.author.when), readiness };
        group.readiness.insert(runbook.clone(), verdict);
        answer = ProposalResult::Done;
    }
    Ok(answer)
}

fn truncate_readiness(readiness: &RunbookReadiness) -> RunbookReadiness {
    match readiness {
        RunbookReadiness::Ready => RunbookReadiness::Ready,
        RunbookReadiness::NotReady { because: Fault { code, message, remedy } } => {
            RunbookReadiness::NotReady { because: Fault::new(code, truncate_text(message), truncate_text(remedy)) }
        }
        RunbookReadiness::NotTried { because } => RunbookReadiness::NotTried { because: truncate_text(because) },
    }
}
