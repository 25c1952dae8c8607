//! Emergency control: the agent stops nothing of a group, and only reports what it sees.

use std::collections::BTreeMap;

use baton_model::{
    assignment::{ComponentHealth, EmergencyControl, HostRole, RoleAssignment},
    ids::GroupName,
    outcome::Fault,
    time::Moment,
};

use super::{ComponentKey, HostState};

impl HostState {
    pub fn emergency(&self) -> &BTreeMap<GroupName, EmergencyControl> {
        &self.emergency
    }

    pub fn set_emergency(&mut self, group: &GroupName, control: Option<EmergencyControl>, now_ms: u64) {
        self.emergency.remove(group);
        self.emergency.extend(control.map(|control| (group.clone(), control)));
        self.end_outdated_emergency();

        let components = self.components.iter_mut().filter(|((own, _), _)| own == group);
        components.for_each(|(_, record)| record.stopped_under = None);
        self.update_possibly_running(now_ms);
    }

    /// Begins emergency control instead of stopping a database server that was a standby until now, if the primary is
    /// lost. Returns whether it has.
    pub fn spare_last_server(&mut self, key: &ComponentKey, now_ms: u64, now: Moment) -> bool {
        let health = self.components.get(key).map(|own| own.report.health);
        let last =
            self.assigned.of(&key.0).filter(|own| own.part == HostRole::Standby && own.supervision.is_primary_lost);
        // A new agent process has not seen the server yet.
        let was_standby = |own: &&RoleAssignment| {
            health == Some(ComponentHealth::Stopped)
                || (health == Some(ComponentHealth::Unknown) && own.supervision.followed_lost_primary)
        };
        let Some(epoch) = last.filter(was_standby).map(|own| own.epoch) else { return false };

        if !self.emergency.contains_key(&key.0) {
            let cause = "promoted by hand while the primary was lost".to_owned();
            self.set_emergency(&key.0, Some(EmergencyControl { since: now, cause, promoted_in: Some(epoch) }), now_ms);
        }
        true
    }

    /// A removed group leaves its hosts with the role of a shared one.
    pub(super) fn end_outdated_emergency(&mut self) {
        self.emergency.retain(|group, control| {
            self.assigned.of(group).is_none_or(|own| {
                own.part != HostRole::Shared && control.promoted_in.is_none_or(|epoch| epoch == own.epoch)
            })
        });
    }

    /// Once the coordinators know of the emergency, they send only the tasks of an adoption.
    pub fn check_no_emergency(&self, group: &GroupName) -> Result<(), Fault> {
        let is_recorded = self.assigned.of(group).is_some_and(|own| own.supervision.is_emergency_recorded);
        if is_recorded || !self.emergency.contains_key(group) {
            return Ok(());
        }
        let remedy = format!("Run \"baton-agent hand-back {group}\" on this host first.");
        Err(Fault::new(btn::EMERGENCY_CONTROL, "task not started: this host is under emergency control.", remedy))
    }

    /// Returns why the agent would stop the service if emergency control ended now.
    pub fn stop_after_hand_back(&self, assignment: &RoleAssignment, now_ms: u64) -> Option<String> {
        Some(self.stop_required_by_role(assignment, now_ms)?.reason.describe(&assignment.group))
    }
}
