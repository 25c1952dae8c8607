//! Overrides a safety check of a run in progress. The override applies to that run only, requires a reason and is
//! recorded.

use baton_model::{
    group::DEPENDENCIES,
    ids::RunId,
    outcome::Fault,
    plan::{PlanStep, StepOperation},
};

use super::{LogApplyContext, retry_tasks::run_finished_error, with_run};
use crate::{
    command::ProposalResult,
    lease,
    level::GatedClusterFeature,
    progress,
    state::{ReplicatedState, Run},
};

pub(super) fn override_guard(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    guard: &str,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        if run.phase.is_finished() {
            return Err(run_finished_error(run, "override"));
        }
        if context.author.why.trim().is_empty() {
            let message = format!("overriding {guard} in {id} needs a reason.");
            return Err(Fault::new(btn::REASON_REQUIRED, message, "Give one with --reason."));
        }
        let known = overridable_guards(state, run);
        if !known.iter().any(|known| known == guard) {
            let available = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(Fault::new(
                btn::INVALID_OVERRIDE,
                format!(
                    "{id} has no safety check {guard:?} that can be overridden during the run (available: {available})."
                ),
                format!("See \"baton show {id}\"."),
            ));
        }
        if let Some(reason) = explain_futility(state, run, guard) {
            let message = format!("overriding {guard} cannot help {id}: {reason}.");
            return Err(Fault::new(
                btn::INVALID_OVERRIDE,
                message,
                format!("See what it waits for with \"baton show {id}\"."),
            ));
        }
        // The override opens only the gate that holds the run now. A later gate needs its own.
        if let Some(gate) = dependency_gate(run).filter(|_| guard == DEPENDENCIES) {
            run.gates.remove(gate);
        } else if run.overridden(guard).is_some() {
            return Ok(ProposalResult::Already);
        }
        run.overrides.insert(guard.to_owned(), context.author.why.clone());
        run.record_event(context.author, format!("override of {guard}"));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Returns the safety checks that can still be overridden after the run has started.
fn overridable_guards(state: &ReplicatedState, run: &Run) -> Vec<String> {
    let windows = run.plan.steps().any(|step| step.window.is_some());
    let mut guards: Vec<String> = windows.then(|| "window".to_owned()).into_iter().collect();
    for step in run.plan.steps() {
        if let StepOperation::ProveUnreachable { guard: Some(guard), .. } = &step.work
            && !guards.contains(guard)
        {
            guards.push(guard.clone());
        }
    }
    let moves = !run.transferred && run.plan.transfer_stage().is_some();
    let needs_fencing =
        moves || (run.phase.is_abort() && state.level.has(GatedClusterFeature::UnreachableHostDecision));
    let has_hosts_to_fence =
        state.groups.get(&run.plan.group).is_some_and(|group| lease::hosts_to_fence(group).next().is_some());
    // Without a fence, the override is the operator's word that an unreachable primary is off.
    let may_vouch = run.plan.transfer_stage().is_some()
        && !run.phase.is_abort()
        && state.level.has(GatedClusterFeature::AdvanceConsent);
    if may_vouch || (state.level.has(GatedClusterFeature::LeaseOverridePerHost) && needs_fencing && has_hosts_to_fence)
    {
        guards.push("lease".to_owned());
    }
    guards.extend(dependency_gate(run).map(|_| DEPENDENCIES.to_owned()));
    guards
}

/// Returns why overriding a known safety check would change nothing.
fn explain_futility(state: &ReplicatedState, run: &Run, guard: &str) -> Option<&'static str> {
    let group =
        state.groups.get(&run.id.group).filter(|_| state.level.has(GatedClusterFeature::UnreachableHostDecision))?;
    let is_guarded = |step: &&PlanStep| match &step.work {
        StepOperation::ProveUnreachable { guard: Some(own), .. } if own == guard => true,
        _ => guard == "window" && step.window.is_some(),
    };
    let has_passed =
        |step: &PlanStep| run.steps.get(&step.id).is_some_and(|own| own.is_finished() && own.is_successful());
    let awaits_holder = || {
        let mut open = run.steps.values().flat_map(|step| &step.tasks).filter(|task| task.status.is_open());
        open.any(|task| lease::lease_holders(group).any(|holder| *holder == task.host))
    };
    match guard {
        DEPENDENCIES => None,
        "lease" => (run.phase.is_abort() && !awaits_holder())
            .then_some("it is being aborted, and waits for no host that holds the lease"),
        _ if run.phase.is_abort() => Some("it is being aborted, and undo steps have no such check"),
        _ => run.plan.steps().filter(is_guarded).all(has_passed).then_some("it has passed every step with that check"),
    }
}

fn dependency_gate(run: &Run) -> Option<usize> {
    run.current_gate_index().filter(|index| !run.gates[*index].is_pause())
}
