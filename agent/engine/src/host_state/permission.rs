//! Decides whether a component may start on this host, whether through Baton, systemd or an operator.
//!
//! A coordinator must first confirm the host's role, because after a boot the role assignment on disk may be stale. The
//! decision is published as a file (see `start_permits.rs`), so that systemd does not need to query the agent.

use std::collections::BTreeMap;

use baton_model::{
    assignment::{AssignedComponent, RoleAssignment},
    ids::GroupName,
};

use super::{ComponentKey, ComponentStopReason, HostState};
use crate::lease::is_leased;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentStartPermission {
    /// The supervisor allows the component to start, and a coordinator has confirmed the role assignment since this
    /// host booted.
    Granted,
    /// The stored role assignment allows the component to start, but no coordinator has confirmed that assignment yet.
    /// The agent does not create the start permit file. If a previous agent process created the file, it is kept.
    Unconfirmed,
    /// The supervisor would stop the component.
    Denied(ComponentStopReason),
}

impl HostState {
    /// Records that a coordinator has confirmed this host's role assignments in these groups since boot.
    pub fn mark_confirmed(&mut self, groups: impl IntoIterator<Item = GroupName>) {
        self.confirmed_groups.extend(groups);
    }

    /// Returns the start permission of every component on this host.
    pub fn permissions(&self, now_ms: u64) -> Vec<(ComponentKey, ComponentStartPermission)> {
        let of = |assignment: &RoleAssignment| {
            let key = |watched: &AssignedComponent| (assignment.group.clone(), watched.component.clone());
            let each = assignment.components.iter();
            each.map(|watched| (key(watched), self.permission_in(assignment, watched, now_ms))).collect::<Vec<_>>()
        };
        self.assigned.list.iter().flat_map(of).collect()
    }

    /// Returns the start permission of one component, or `None` if this host has no such component.
    pub fn permission(&self, (group, component): &ComponentKey, now_ms: u64) -> Option<ComponentStartPermission> {
        let assignment = self.assigned.of(group)?;
        let watched = assignment.components.iter().find(|watched| watched.component == *component)?;
        Some(self.permission_in(assignment, watched, now_ms))
    }

    /// Records which exclusive components are enabled at boot, each with a description.
    pub fn set_enabled_at_boot(&mut self, found: BTreeMap<ComponentKey, String>) {
        self.start_at_boot = found;
    }

    pub(super) fn describe_warnings(&self, group: &GroupName) -> Option<String> {
        let at_boot = self.start_at_boot.iter().filter(|((of, _), _)| of == group).map(|(_, description)| description);
        let descriptions: Vec<&str> = self.disk_problem.iter().chain(at_boot).map(String::as_str).collect();
        (!descriptions.is_empty()).then(|| descriptions.join("; "))
    }

    fn permission_in(
        &self,
        assignment: &RoleAssignment,
        watched: &AssignedComponent,
        now_ms: u64,
    ) -> ComponentStartPermission {
        match self.stop_requirement(assignment, now_ms) {
            Some(stopping) if watched.exclusive => ComponentStartPermission::Denied(stopping.reason),
            _ if self.is_confirmed(assignment, now_ms) || self.emergency.contains_key(&assignment.group) => {
                ComponentStartPermission::Granted
            }
            _ => ComponentStartPermission::Unconfirmed,
        }
    }

    /// Whether the role assignment has been confirmed since boot. For a primary that needs a lease, this means holding
    /// a valid lease, which only the leader grants. For any other assignment, a confirmation from any coordinator is
    /// enough.
    fn is_confirmed(&self, assignment: &RoleAssignment, now_ms: u64) -> bool {
        if is_leased(assignment) {
            self.leases.remaining(&assignment.group, now_ms).0 > 0
        } else {
            self.confirmed_groups.contains(&assignment.group)
        }
    }
}

impl ComponentStopReason {
    /// Explains why the group's component must not run on this host.
    pub fn describe(self, group: &GroupName) -> String {
        match self {
            ComponentStopReason::Standby => format!("this host is not primary of {group}"),
            ComponentStopReason::Yielding => format!("this host is giving up the primary role of {group}"),
            ComponentStopReason::LeaseExpired => format!("this host does not hold the lease for {group}"),
            ComponentStopReason::Unconfirmed => format!("nothing confirms that this host is primary of {group}"),
            ComponentStopReason::GateBypassed => format!("a client wrote while the primary of {group} was closed"),
            ComponentStopReason::AgentShutdown => "the agent is shutting down".to_owned(),
        }
    }
}
