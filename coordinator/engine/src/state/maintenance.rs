//! Members that a run has taken out of service on purpose.
//!
//! The work on such a member, such as a package installation, can take long and must not be cut short. It concerns no
//! other member, so a failover or a repair may end its run, but leaves the member and its task alone.

use std::collections::BTreeSet;

use baton_model::{
    action::Capability,
    ids::{GroupName, HostName, MemberName},
    plan::{PlanStep, StepOperation},
};

use super::{MemberUnavailability, ReplicatedState, Run, RunPhase};
use crate::level::GatedClusterFeature;

impl ReplicatedState {
    /// A member that a failed run has left behind is merely detached, so that the repairs bring it back. That is not so
    /// if a program may still be running there.
    pub fn drained_members(&self, name: &GroupName) -> BTreeSet<MemberName> {
        let standings = self.groups.get(name).into_iter().flat_map(|group| &group.standings);
        let drained = standings.filter_map(|(member, standing)| {
            let MemberUnavailability::Detached { by, .. } = standing else { return None };
            let run = self.runs.get(by)?;
            // The member may have been renamed since the run was planned.
            let host = self.groups.get(name)?.definition.replication.as_ref().and_then(|rule| rule.hosts.get(member));
            let planned = host.and_then(|host| run.plan.member_of(host)).unwrap_or_else(|| member.clone());
            let is_kept = !run.phase.is_finished() || run.phase == RunPhase::Succeeded || run.has_program_on(&planned);
            (is_kept && run.plan.members_taken_out().any(|own| *own == planned)).then(|| member.clone())
        });
        drained.collect()
    }

    /// Whether a host of the run's group belongs to a member that is out of service.
    pub(crate) fn is_host_drained(&self, run: &Run, host: &HostName) -> bool {
        run.plan.member_of(host).is_some_and(|member| self.drained_members(&run.id.group).contains(&member))
    }

    /// The [floor](Self::run_number_floor) to announce to one host, which ends the tasks of all runs below it.
    pub fn run_number_floor_on(&self, name: &GroupName, host: &HostName) -> u64 {
        let standings = self.groups.get(name).into_iter().flat_map(|group| &group.standings);
        let installing = standings.filter_map(|(member, standing)| {
            let MemberUnavailability::Detached { by, .. } = standing else { return None };
            let run = self.runs.get(by).filter(|run| run.plan.member_of(host).as_ref() == Some(member))?;
            (run.has_program_on(member) && run.plan.members_taken_out().any(|own| own == member)).then_some(by.number)
        });
        installing.fold(self.run_number_floor(name), u64::min)
    }

    /// Whether the group's unfinished run waits only for a member that it has taken out of service.
    pub fn awaits_drained_member(&self, name: &GroupName) -> bool {
        let run = self.open_run(name).filter(|run| !run.phase.is_abort());
        let Some(run) = run.filter(|_| self.level.has(GatedClusterFeature::PlannedStops)) else { return false };
        let current = run.plan.stage_steps(run.stage);

        let is_awaited = |step: &PlanStep| {
            let member = run.maintenance_steps().find(|(own, _)| own.id == step.id).map(|(_, member)| member);
            let mut owners = step.tasks().iter().map(|task| run.plan.member_of(&task.host));
            !step.tasks().is_empty() && member.is_some() && owners.all(|owner| owner.as_ref() == member)
        };
        !current.is_empty() && current.iter().all(is_awaited)
    }
}

impl Run {
    /// The steps from the one that takes a member out of service to the one that puts it back, each with that member.
    pub(crate) fn maintenance_steps(&self) -> impl Iterator<Item = (&PlanStep, &MemberName)> {
        let mut drained = None;
        self.plan.steps().filter_map(move |step| {
            let member = match &step.work {
                StepOperation::Detach { member, maintenance: true, .. } => Some(*drained.insert(member)),
                StepOperation::Rejoin { .. } => drained.take(),
                _ => drained,
            };
            Some((step, member?))
        })
    }

    fn has_program_on(&self, member: &MemberName) -> bool {
        self.planned_tasks().any(|(_, task)| {
            task.may_be_running()
                && task.spec().has(Capability::RunsProgram)
                && self.plan.member_of(&task.host).as_ref() == Some(member)
        })
    }
}
