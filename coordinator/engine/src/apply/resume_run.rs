//! Resumes a halted run after a late report showed that the blocking task succeeded.

use baton_model::{ids::RunId, outcome::Fault};

use crate::{
    command::ProposalResult,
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
            let message = format!("cannot resume {id}: {}.", why.trim_end_matches('.'));
            let remedy = format!(
                "Run \"baton retry {id}\", or \"baton skip {id} STEP --reason …\", or \"baton abort {id} --reason …\"."
            );
            return Err(Fault::new(btn::CANNOT_RESUME, message, remedy));
        }
        run.phase = if run.phase.is_abort() { RunPhase::Aborting } else { RunPhase::Running };
        run.record_event(context.author, "resumed");
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
