//! Resumes a halted run after a late report showed that the blocking task succeeded.

use baton_model::{ids::RunId, outcome::Fault};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{ReplicatedState, RunPhase},
};

use super::{LogApplyContext, retry_tasks::not_halted_error, with_run};

pub(super) fn resume(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        if run.pause().is_some() && !run.phase.is_halted() {
            return Ok(super::gate::end_pause(state, context, run));
        }
        if !run.phase.is_halted() {
            return Err(not_halted_error(run, "resume"));
        }
        if progress::is_blocked(run, state.level) {
            let why = match &run.phase {
                RunPhase::Halted { why } | RunPhase::AbortHalted { why } => why.clone(),
                _ => String::new(),
            };
            let options = format!(
                "\"baton retry {id}\", or \"baton skip {id} STEP --reason …\", or \"baton abort {id} --reason …\"."
            );
            return Err(if state.level.has(GatedClusterFeature::DetailedHistory) {
                let message = text!(
                    context.level,
                    cannot_resume,
                    "cannot resume {id}: {reason}.",
                    id,
                    reason = why.trim_end_matches('.')
                );
                Fault::new(
                    btn::CANNOT_RESUME,
                    message,
                    text!(context.level, cannot_resume_remedy, "Run {options}", options),
                )
            } else {
                Fault::new(
                    btn::CANNOT_RESUME,
                    format!(released!(cannot_resume_before_level_4), id = id, why = why),
                    options,
                )
            });
        }
        run.phase = if run.phase.is_abort() { RunPhase::Aborting } else { RunPhase::Running };
        run.record_event(context.author, "resumed");
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
