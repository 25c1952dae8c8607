//! The rule of consent for a run that loses its old primary after the start.

use baton_engine::{
    command::TaskSelector,
    level::FeatureLevel,
    state::{Group, ReplicatedState, Run, TaskStatus},
};
use baton_model::{
    action::Capability,
    ids::{HostName, RunId, TaskId},
    outcome::Fault,
    plan::RunbookKind,
    runbook::ADOPT,
    time::Moment,
};

use super::{AdvanceConsent, hosts_without_fence, is_power_off, unfenced_hosts};
use crate::definitions;

/// A run that moves the role, and is not being aborted.
struct OpenMove<'s> {
    group: &'s Group,
    run: &'s Run,
}

impl<'s> OpenMove<'s> {
    fn find(state: &'s ReplicatedState, id: &RunId) -> Option<Self> {
        let run = state.runs.get(id).filter(|run| run.plan.transfer_stage().is_some() && !run.phase.is_abort())?;
        // Below that level, an operator could not give the override that a refusal asks for.
        let group = state.groups.get(&id.group).filter(|_| state.level >= FeatureLevel(10))?;
        Some(Self { group, run })
    }

    fn is_of_old_primary(&self, host: &HostName) -> bool {
        self.run.plan.member_of(host).as_ref() == Some(&self.run.plan.old)
    }

    fn hosts_without_fence(&self) -> Vec<&'s HostName> {
        match self.run.overridden("lease") {
            Some(_) => Vec::new(),
            None => hosts_without_fence(self.group, &self.run.plan, self.run.cause.is_some()),
        }
    }

    fn has_succeeded_on(&self, host: &HostName) -> bool {
        let steps = self.run.plan.steps_before_transfer().filter_map(|step| self.run.steps.get(&step.id));
        let mut own =
            steps.flat_map(|step| &step.tasks).filter(|task| task.host == *host && !task.spec().is_read_only());
        own.any(|task| matches!(task.status, TaskStatus::Ended { outcome } if outcome.is_success()))
    }

    /// Refuses to go on without an unreachable host of the old primary that may have the only copy of a write.
    fn check_loss(&self, host: &HostName) -> Result<(), Fault> {
        let Self { group, run } = self;
        let has_data = group.samples.is_empty() || group.samples.values().any(|hosts| hosts.contains_key(host));
        let has_limit = || definitions::group_of(group).is_ok_and(|own| AdvanceConsent::of(&own, true).is_some());
        // Admission has asked every forced run for a proof or consent.
        let has_consent = run.plan.kind == RunbookKind::Forced
            || run.plan.scope.get("accepted_data_loss").is_some_and(|flag| *flag == true)
            || (run.cause.is_some() && has_limit());
        if !has_data || has_consent || run.plan.verifies_no_loss() || run.plan.is_stateless() {
            return Ok(());
        }

        Err(Fault::new(
            btn::LOSS_NOT_ACCEPTED,
            format!("{host} is unreachable, so nothing proves that the new primary has all of its writes."),
            format!(
                "Run \"baton failover {} --accept-data-loss\", or abort the run and start it with that option.",
                run.id.group
            ),
        ))
    }

    fn unfenced_fault(&self, host: &HostName, verb: &str) -> Fault {
        let id = &self.run.id;
        Fault::new(
            btn::OLD_PRIMARY_UNFENCED,
            format!(
                "{host} is unreachable and may still be primary of {}: nothing keeps it from committing.",
                id.group
            ),
            format!("Make sure that {host} is off, run \"baton override {id} lease --reason …\", and {verb} the step."),
        )
    }
}

/// Refuses to skip a task on an unreachable host of the old primary, although its step allows that.
pub fn check_automatic_skip(state: &ReplicatedState, task: &TaskId) -> Result<(), Fault> {
    let Some(open) = OpenMove::find(state, &task.run) else { return Ok(()) };
    if open.run.transferred || !open.run.plan.can_pass_old_primary() || !open.is_of_old_primary(&task.host) {
        return Ok(());
    }

    open.check_loss(&task.host)?;
    match open.hosts_without_fence().contains(&&task.host) {
        true => Err(open.unfenced_fault(&task.host, "retry")),
        false => Ok(()),
    }
}

/// Refuses the steps after a role transfer that has passed an old primary which nothing has stopped. `was_lost_at` says
/// whether a host has been unreachable ever since that time.
pub fn check_passed_primary(
    state: &ReplicatedState,
    id: &RunId,
    was_lost_at: impl Fn(&HostName, Moment) -> bool,
) -> Result<(), Fault> {
    let Some(open) = OpenMove::find(state, id).filter(|open| open.run.transferred) else { return Ok(()) };
    let mut hosts = open.hosts_without_fence().into_iter();
    let passed = hosts.find(|host| was_lost_at(host, open.group.primary_since) && !open.has_succeeded_on(host));
    passed.map_or(Ok(()), |host| Err(open.unfenced_fault(host, "retry")))
}

/// Refuses an operator's skip of a step on an unreachable primary, or of its power-off, without the consent that a
/// failover needs.
pub fn check_skip(
    state: &ReplicatedState,
    id: &RunId,
    target: &TaskSelector,
    is_reachable: impl Fn(&HostName) -> bool,
) -> Result<(), Fault> {
    let Some(open) = OpenMove::find(state, id) else { return Ok(()) };
    let OpenMove { group, run } = open;
    if run.plan.runbook.as_str() == ADOPT || run.plan.runs(Capability::DemotesOldPrimary) {
        return Ok(());
    }

    let current = run.current_steps();
    let steps = Vec::from_iter(run.plan.steps_before_transfer().filter(|step| current.contains(&step.id)));
    let is_passed = |host: &&HostName| {
        let mut tasks = steps.iter().flat_map(|step| step.tasks().iter().map(|task| (&step.id, task)));
        tasks.any(|(step, task)| target.covers(step, &task.host) && (task.host == **host || is_power_off(task, host)))
    };

    let lost = group.definition.hosts.iter().filter(|host| open.is_of_old_primary(host) && !is_reachable(host));
    for host in lost.filter(is_passed) {
        open.check_loss(host)?;
        if run.overridden("lease").is_none() && unfenced_hosts(group, &run.plan).any(|own| own == host) {
            return Err(open.unfenced_fault(host, "skip"));
        }
    }
    Ok(())
}
