//! Overrides a safety check of a run in progress. The override applies to that run only, requires a reason and is
//! recorded.

use baton_model::{group::DEPENDENCIES, ids::RunId, outcome::Fault, plan::StepOperation};

use crate::{
    assign,
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{ReplicatedState, Run},
};

use super::{LogApplyContext, retry_tasks::run_finished_error, with_run};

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
                text!(
                    context.level,
                    no_such_safety_check,
                    "{id} has no safety check {guard:?} that can be overridden during the run (available: {available}).",
                    id,
                    guard,
                    available
                ),
                format!("See \"baton show {id}\"."),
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
    let moves = !run.transferred && run.plan.steps().any(|step| matches!(step.work, StepOperation::Transfer { .. }));
    let has_lease_holders =
        state.groups.get(&run.plan.group).is_some_and(|group| assign::lease_holders(group).next().is_some());
    if state.level.has(GatedClusterFeature::LeaseOverridePerHost) && moves && has_lease_holders {
        guards.push("lease".to_owned());
    }
    guards.extend(dependency_gate(run).map(|_| DEPENDENCIES.to_owned()));
    guards
}

fn dependency_gate(run: &Run) -> Option<usize> {
    run.current_gate_index().filter(|index| !run.gates[*index].is_pause())
}
