//! Decides whether clients cannot commit, and what keeps a repair from ending that.

use baton_engine::{
    progress,
    state::{self},
};
use baton_model::{
    ids::{GroupName, RunId},
    replication::ReplicationRole,
};

use super::RepairMonitor;

impl RepairMonitor {
    pub(super) fn find_hook_in_outage(&self, name: &GroupName, group: &state::Group) -> Option<RunId> {
        let run = self.log.with(|replica| {
            let run = replica.state.open_run(name)?;
            progress::can_end_in_hook(&replica.state, run).then(|| run.id.clone())
        })?;
        let is_silent = self.sampler.replication(name).get(&group.primary).is_some_and(|own| own.problem.is_some());
        (is_silent || self.has_write_outage(name, group)).then_some(run)
    }

    /// While a run works on a drained member, blocked commits need a repair only if another standby has failed. Below
    /// `synchronous.min`, no repair unblocks them, but the run does when it puts its member back into service.
    pub(super) fn can_end_write_outage(&self, name: &GroupName, group: &state::Group) -> bool {
        let members = self.sampler.replication(name);
        let is_primary_up = members.get(&group.primary).is_some_and(|own| own.status.role == ReplicationRole::Primary);
        let in_service =
            members.iter().filter(|(member, _)| **member != group.primary && !group.standings.contains_key(*member));
        let (healthy, failed): (Vec<_>, Vec<_>) = in_service.partition(|(_, own)| own.problem.is_none());
        let min = group.definition.replication.as_ref().map_or(0, |rule| usize::from(rule.synchronous.min));

        let needs_run = is_primary_up
            && (failed.is_empty() || healthy.len() < min)
            && self.log.with(|replica| replica.state.awaits_drained_member(name));
        self.has_write_outage(name, group) && !needs_run
    }

    pub(super) fn has_write_outage(&self, name: &GroupName, group: &state::Group) -> bool {
        self.sampler.replication(name).get(&group.primary).is_some_and(|primary| {
            primary.blocked_commits.is_some()
                || matches!(primary.status.role, ReplicationRole::Down | ReplicationRole::Standby)
        })
    }
}
