//! Protects other groups' servers on the same host from being stopped along with this component.
//!
//! One systemd unit can cover several servers, as Debian's `postgresql` unit does. If another group uses a more
//! specific unit, such as `postgresql@15-main`, that unit is not stopped. If both groups use the very same unit, the
//! agent leaves it running and reports the conflict. When the lease expires, the agent stops that unit anyway, because
//! the new primary will not wait for this host.

use std::time::Duration;

use baton_model::{
    action::{Action, service::is_same_unit},
    assignment::ComponentHealth,
    outcome::Fault,
};

use super::{ComponentSupervisor, RETRY_MAX};
use crate::{
    assignments::ComponentHostResources,
    host_state::{ComponentStopReason, ComponentSupervisorAction},
};

impl ComponentSupervisor {
    /// Refreshes the list of systemd units that belong to other groups on this host.
    pub(super) fn refresh_shared_units(&mut self) {
        let index = self.host_state.read(|state, _| (state.assigned().generation, state.assigned().index));
        if self.shared_units_version != Some(index) {
            self.shared_units_version = Some(index);
            self.performer.host.other_groups_units = self.host_state.other_groups_units(&self.recorder.key.0);
        }
    }

    /// Returns an error if stopping this component would also stop a server that another group may run on this host.
    /// Returns `None` if the stop is needed for fencing, because another host may already be taking over.
    pub(super) fn shared_unit_conflict(&self, reason: ComponentStopReason) -> Option<Fault> {
        let stop = self.watched.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
        let Some(Action::ServiceStop(stop)) = stop else { return None };
        let own = &self.recorder.key.0;
        let (group, component) = self.host_state.read(|state, now_ms| {
            if state.is_stop_assumed(own, reason, now_ms) {
                return None;
            }
            let other = state.supervisor_actions(now_ms).into_iter().find(|((group, _), watched, duty)| {
                let may_run = group != own && watched.exclusive && matches!(duty, ComponentSupervisorAction::Probe(_));
                may_run && ComponentHostResources::of(watched).units().iter().any(|unit| is_same_unit(unit, &stop.name))
            });
            other.map(|(key, _, _)| key)
        })?;
        let message = format!(
            "not stopping service {}: it is also component {component} of group {group}, and that component \
             is allowed to run on this host",
            stop.name
        );
        Some(Fault::new(
            btn::UNIT_OF_OTHER_GROUP,
            message,
            "Give each group its own systemd unit, such as postgresql@15-main.",
        ))
    }

    /// Skips the stop and reports `fault` instead. This happens if the component's state is unknown, or if stopping it
    /// would affect another group.
    pub(super) fn skip_stop(&mut self, fault: &Fault) -> Duration {
        self.stop_required_since_ms = None;
        self.host_state.set_preflight_result(&self.recorder.key, Some(fault.to_string()));
        self.report_health(ComponentHealth::Unknown, &fault.to_string(), None);
        self.probe_interval().min(RETRY_MAX)
    }
}
