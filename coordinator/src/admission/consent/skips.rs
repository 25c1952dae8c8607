//! The rule of consent for a run that loses its old primary after the start, and so would skip a step there.

use baton_engine::{
    command::TaskSelector,
    level::GatedClusterFeature,
    state::{Group, ReplicatedState, Run},
};
use baton_model::{
    action::Capability,
    ids::{HostName, RunId, TaskId},
    outcome::Fault,
    plan::RunbookKind,
    runbook::ADOPT,
};

use super::{AdvanceConsent, hosts_without_fence, is_power_off, unfenced_hosts};
use crate::state::definitions;

fn find_pending_move<'s>(state: &'s ReplicatedState, id: &RunId) -> Option<(&'s Group, &'s Run)> {
    let is_pending = |run: &&Run| run.plan.transfer_stage().is_some() && !run.transferred && !run.phase.is_abort();
    state.groups.get(&id.group).zip(state.runs.get(id).filter(is_pending))
}

/// Whether the leader must not skip the task when its host is unreachable, although its step allows that.
pub fn forbids_automatic_skip(state: &ReplicatedState, task: &TaskId) -> bool {
    let Some((group, run)) = find_pending_move(state, &task.run) else { return false };
    let (plan, is_automatic) = (&run.plan, run.cause.is_some());
    if !plan.can_pass_old_primary() || plan.member_of(&task.host).as_ref() != Some(&plan.old) {
        return false;
    }

    let is_fenced =
        run.overridden("lease").is_some() || !hosts_without_fence(group, plan, is_automatic).contains(&&task.host);
    let has_limit = || definitions::group_of(group).is_ok_and(|own| AdvanceConsent::of(&own, true).is_some());
    // Admission has asked every forced run for a proof or consent.
    let may_pass = plan.kind == RunbookKind::Forced
        || run.accepted_loss.is_some()
        || plan.verifies_no_loss()
        || plan.is_stateless()
        || (is_automatic && has_limit());
    !(is_fenced && may_pass)
}

/// Refuses an operator's skip of the step that would stop an unreachable primary, unless something else fences it.
pub fn check_skip(
    state: &ReplicatedState,
    id: &RunId,
    target: &TaskSelector,
    is_reachable: impl Fn(&HostName) -> bool,
) -> Result<(), Fault> {
    let Some((group, run)) = find_pending_move(state, id) else { return Ok(()) };
    let plan = &run.plan;
    let needs_no_fence = plan.runbook.as_str() == ADOPT || plan.runs(Capability::DemotesOldPrimary);
    // Below that level, the override that a refusal would ask for does not exist.
    if needs_no_fence || run.overridden("lease").is_some() || !state.level.has(GatedClusterFeature::AdvanceConsent) {
        return Ok(());
    }

    let current = run.current_steps();
    let steps = Vec::from_iter(plan.steps_before_transfer().filter(|step| current.contains(&step.id)));
    let is_passed = |host: &HostName| {
        let mut tasks = steps.iter().flat_map(|step| step.tasks().iter().map(|task| (&step.id, task)));
        tasks.any(|(step, task)| target.covers(step, &task.host) && (task.host == *host || is_power_off(task, host)))
    };
    let Some(host) = unfenced_hosts(group, plan).find(|host| !is_reachable(host) && is_passed(host)) else {
        return Ok(());
    };

    Err(Fault::new(
        btn::OLD_PRIMARY_UNFENCED,
        format!("{host} is unreachable and may still be primary of {}: nothing keeps it from committing.", id.group),
        format!("Make sure that {host} is off, run \"baton override {id} lease --reason …\", and skip the step again."),
    ))
}
