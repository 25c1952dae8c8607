//! Tracks the leases of the old primary's hosts during a change of primary. Records that a lease has ended, is held
//! again, or did not end in time. The primary role moves only after all these leases have ended.

use std::sync::Arc;

use baton_model::{
    ids::{HostName, RunId, StepId},
    outcome::Fault,
};

use super::{LogApplyContext, with_run_if_known};
use crate::{
    command::ProposalResult,
    lease, progress,
    state::{ReplicatedState, RunPhase, run::StepStatus},
};

pub(super) fn end(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    step: &StepId,
    since: u64,
    host: &HostName,
    how: &str,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        if run.phase.is_finished() || run.phase.is_abort() {
            return Ok(ProposalResult::Already);
        }
        let Some(StepStatus::AwaitsLease { index, ended, .. }) = run.steps.get_mut(step).map(|step| &mut step.verdict)
        else {
            return Ok(ProposalResult::Already);
        };
        // Ignore a duplicate report that the lease has ended. Also ignore a report that belongs to an earlier attempt
        // to move the primary role, because the lease has been renewed since then.
        if *index != since || ended.contains_key(host) {
            return Ok(ProposalResult::Already);
        }
        let Some(group) = state.groups.get(&id.group) else { return Ok(ProposalResult::Already) };
        if !lease::hosts_to_fence(group).any(|holder| holder == host) {
            return Ok(ProposalResult::Already);
        }
        ended.insert(host.clone(), how.to_owned());
        let all = lease::hosts_to_fence(group).all(|holder| ended.contains_key(holder));
        let event = match group.is_fenced_by_standbys() {
            true => format!("{host} is fenced: {how}"),
            false => format!("the lease of {host} has ended: {how}"),
        };
        run.record_event(context.author, event);
        if all {
            let plan = Arc::clone(&run.plan);
            if let Some(planned) = plan.steps().find(|planned| planned.id == *step) {
                progress::transfer_now(state, run, planned, context.author);
            }
        }
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

pub(super) fn reopen(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    step: &StepId,
    since: u64,
    host: &HostName,
    why: &str,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |_, run| {
        if run.phase.is_finished() || run.phase.is_abort() {
            return Ok(ProposalResult::Already);
        }
        let Some(StepStatus::AwaitsLease { index, ended, .. }) = run.steps.get_mut(step).map(|step| &mut step.verdict)
        else {
            return Ok(ProposalResult::Already);
        };
        if *index != since || ended.remove(host).is_none() {
            return Ok(ProposalResult::Already);
        }
        run.record_event(context.author, format!("waiting again for the lease of {host} to end: {why}"));
        Ok(ProposalResult::Done)
    })
}

pub(super) fn give_up(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    step: &StepId,
    since: u64,
    why: &str,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        let Some(current) = run.steps.get_mut(step) else { return Ok(ProposalResult::Already) };
        let waits = matches!(current.verdict, StepStatus::AwaitsLease { index, .. } if index == since);
        if !waits || !matches!(run.phase, RunPhase::Running | RunPhase::Halted { .. }) {
            return Ok(ProposalResult::Already);
        }
        current.verdict = StepStatus::Failed { why: why.to_owned() };
        current.ended = Some(context.author.when);
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
