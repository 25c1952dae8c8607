//! Records whether each coordinator could connect to the endpoints that a step must prove unreachable. Every node
//! derives the same step result from these reports.

use std::sync::Arc;

use baton_model::{
    ids::{RunId, StepId},
    outcome::Fault,
    plan::StepOperation,
};

use crate::{
    command::ProposalResult,
    connection_check::{
        CONNECTION_CHECKS_MAX, ConnectionOutcome, CoordinatorConnectivityReport, REASON_BYTES_MAX, verify_unreachable,
    },
    progress,
    state::{ReplicatedState, run::StepStatus},
};

use super::{LogApplyContext, with_run_if_known};

/// The results of one round of connection attempts, as reported by the coordinators in a Raft log entry.
pub(super) struct ConnectionCheckResults<'a> {
    pub index: u64,
    pub checks: &'a [CoordinatorConnectivityReport],
    pub coordinators: u32,
}

pub(super) fn report(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    step: &StepId,
    results: &ConnectionCheckResults<'_>,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        let plan = Arc::clone(&run.plan);
        let planned = plan.steps().find(|planned| planned.id == *step);
        let Some((endpoints, from)) = planned.and_then(|planned| match &planned.work {
            StepOperation::ProveUnreachable { endpoints, from, .. } => Some((endpoints, *from)),
            _ => None,
        }) else {
            return Ok(ProposalResult::Already);
        };
        // Ignore the results unless the step is still waiting for this round of connection attempts.
        let is_current =
            run.steps.get(step).is_some_and(|state| state.verdict == StepStatus::Probing { index: results.index });
        if !is_current || run.phase.is_finished() || run.phase.is_abort() {
            return Ok(ProposalResult::Already);
        }
        check_size(results.checks, endpoints.len())?;
        let verdict = match verify_unreachable(endpoints, results.checks, from, results.coordinators) {
            Ok(note) => StepStatus::Done { note, by: None },
            Err(why) => StepStatus::Failed { why },
        };
        if let StepStatus::Done { note: message, .. } | StepStatus::Failed { why: message } = &verdict {
            run.record_event(context.author, format!("step {step}: {message}"));
        }
        if let Some(current) = run.steps.get_mut(step) {
            current.verdict = verdict;
            current.ended = Some(context.author.when);
        }
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Rejects oversized connection check results, to keep the replicated state small. The leader truncates results before
/// it proposes them, so an oversized report indicates a bug.
fn check_size(checks: &[CoordinatorConnectivityReport], endpoints: usize) -> Result<(), Fault> {
    let long = |check: &CoordinatorConnectivityReport| {
        let why = check.endpoints.iter().map(|result| match &result.connection {
            ConnectionOutcome::Made => 0,
            ConnectionOutcome::NotMade { why } | ConnectionOutcome::CannotTell { why } => why.len(),
        });
        check.endpoints.len() > endpoints || why.max().unwrap_or(0) > REASON_BYTES_MAX
    };
    if checks.len() <= CONNECTION_CHECKS_MAX && !checks.iter().any(long) {
        return Ok(());
    }
    Err(Fault::new(
        btn::REPORT_TOO_LARGE,
        format!(
            "the connection check results of {count} coordinators for {endpoints} endpoints exceed the \
                 size limit.",
            count = checks.len()
        ),
        "This is a defect; report it.",
    ))
}
