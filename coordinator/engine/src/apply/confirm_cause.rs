//! Confirms or cancels an automatic failover before its first step, depending on whether the failure that triggered it
//! still exists.

use baton_model::{ids::RunId, outcome::Fault};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{AutomaticFailoverLockout, ReplicatedState, Run, RunPhase, StepHandover, automatic::TEXT_BYTES_MAX},
};

use super::{LogApplyContext, with_run_if_known};

/// Confirms that the failure that triggered an automatic failover still exists, and lets the run proceed. Further
/// automatic failovers of the group are blocked from this point, even if this run later fails.
pub(super) fn confirm(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    evidence: &str,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        if run.phase != RunPhase::Checking {
            return Ok(ProposalResult::Already);
        }
        // Cancel the run if an operator paused automatic failover after the run started. The pause overrides the
        // coordinator's decision to fail over.
        if let Some(paused) = state.groups.get(&id.group).and_then(|group| group.automatic.paused.clone()) {
            finish_canceled(state, context, run, &format!("{} paused the group: {}", paused.who, paused.why));
            return Ok(ProposalResult::Done);
        }
        let evidence = truncate_text(evidence);
        run.record_event(context.author, format!("failure confirmed: {evidence}"));
        if let Some(group) = state.groups.get_mut(&id.group) {
            group.automatic.fired = Some(context.author.when);
            group.automatic.limited =
                Some(AutomaticFailoverLockout { by: id.clone(), since: context.author.when, why: evidence });
        }
        run.phase = RunPhase::Running;
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

pub(super) fn cancel(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    reason: &str,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        match run.phase {
            RunPhase::Checking => finish_canceled(state, context, run, reason),
            RunPhase::Running | RunPhase::Aborting if progress::is_unattended(state, run) => {
                progress::abandon(state, run, context.author, truncate_text(reason));
            }
            _ if progress::can_leave_rest_to_repairs(state, run) || progress::can_end_in_hook(state, run) => {
                run.handover = state.level.has(GatedClusterFeature::RetryOwedSteps).then_some(StepHandover::Incomplete);
                progress::abandon(state, run, context.author, truncate_text(reason));
            }
            _ if progress::can_end_for_lost_host(state, run) => {
                progress::abandon(state, run, context.author, truncate_text(reason));
            }
            _ if progress::can_roll_back_for_lost_target(state, run) => {
                progress::begin_rollback(run, truncate_text(reason), context.author, context.index);
                progress::advance(state, run, context.author, context.index);
            }
            _ => return Ok(ProposalResult::Already),
        }
        Ok(ProposalResult::Done)
    })
}

fn finish_canceled(state: &mut ReplicatedState, context: &LogApplyContext<'_>, run: &mut Run, reason: &str) {
    let note = format!("cancelled before any step ran: {reason}", reason = truncate_text(reason));
    if let Some(group) = state.groups.get_mut(&run.id.group) {
        group.automatic.record_decision(context.author.when, format!("{} {note}", run.id));
    }
    run.record_event(context.author, note.clone());
    run.phase = RunPhase::Aborted { note };
    run.ended = Some(context.author.when);
}

/// Truncates a text to keep the replicated state small.
pub(super) fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
