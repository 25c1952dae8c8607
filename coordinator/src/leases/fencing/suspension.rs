//! Suspends a lease while its agent or an operator asks for that, and ends the suspension afterwards.

use baton_engine::{command::LogCommand, lease, state::ReplicatedState};
use baton_model::ids::{GroupName, HostName};

use super::{FencingContext, FencingTracker, should_propose};

impl FencingTracker {
    pub(super) fn suspension_change(
        &mut self,
        context: &FencingContext<'_>,
        state: &ReplicatedState,
        name: &GroupName,
        host: &HostName,
    ) -> Option<LogCommand> {
        let group = state.groups.get(name)?;
        let (report, _) = context.sessions.lease_report(host, name)?;
        let is_wanted = report.wants_suspension || group.suspension.is_requested;
        let is_due = match group.suspension.hosts.contains(host) {
            false => is_wanted && lease::may_suspend_lease(state, name, host),
            // Without a valid lease, the agent would stop the service as soon as it enforced the lease again.
            true => !is_wanted && report.lease_left.0 > 0,
        };

        let key = ((name.clone(), group.epoch, host.clone()), group.suspension.index);
        (is_due && should_propose(&mut self.suspension_proposed, key)).then(|| LogCommand::SuspendLease {
            group: name.clone(),
            host: host.clone(),
            epoch: group.epoch,
            suspended: is_wanted,
        })
    }
}
