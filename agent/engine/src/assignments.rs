//! Decides which role assignments this host accepts from a coordinator. An older role assignment never replaces a newer
//! one.
//!
//! A new list of assignments may omit a group that this host used to belong to, called a *former group*. That group's
//! primary-only components may still be installed with an old primary's data, and systemd or an operator could start
//! them. So the agent keeps them stopped, as it would on a standby. It does not do so for components that another group
//! now uses on this host.
//!
//! This lasts until a later list includes the group again, even if that list gives the group no primary-only
//! components. On disk, a former group is stored as an ordinary standby assignment, so older agent versions handle it
//! too.

use std::{collections::BTreeSet, sync::Arc};

use baton_model::{
    action::{Action, mysql::MySqlServer, pg::PgServer},
    assignment::{AssignedComponent, GROUPS_MAX, HostRole, LeaseSuspension, RoleAssignment, RoleAssignmentList},
    group::Lease,
    ids::GroupName,
    outcome::Fault,
    time::TimeSpan,
};

use crate::{
    decide,
    ledger::{JournalChange, JournalContents, StoredRoleAssignments},
};

mod footprint;

pub use footprint::ComponentHostResources;

/// Validates a list of role assignments. Returns the journal changes to persist before they take effect, or the reason
/// for rejecting them.
pub fn admit(
    ledger: &JournalContents,
    from: &str,
    assigning: &RoleAssignmentList,
) -> Result<Vec<JournalChange>, Fault> {
    let fence = assigning.fence;
    decide::check_leader(ledger, from, fence.leader_term())?;
    let current = &ledger.assigned;
    if (fence.generation, fence.index) < (current.generation, current.index) {
        let message = format!(
            "stale role assignment rejected: it has cluster generation {} and Raft log index {}, but this \
             host already has generation {} and index {}",
            fence.generation, fence.index, current.generation, current.index
        );
        return Err(Fault::new(btn::ASSIGNMENT_REJECTED, message, ""));
    }
    // Raft log indexes are not comparable across cluster generations, so the first update of a new generation must be a
    // complete list of role assignments.
    if !assigning.is_complete && fence.generation != current.generation && !current.list.is_empty() {
        let message = format!(
            "partial update of role assignments rejected: this host's assignments are from cluster \
             generation {}, but the update is from generation {}",
            current.generation, fence.generation
        );
        return Err(Fault::new(btn::ASSIGNMENT_REJECTED, message, ""));
    }
    let mut groups = BTreeSet::new();
    for assignment in &assigning.assignments {
        if !groups.insert(&assignment.group) {
            let message = format!("role assignments rejected: group {} appears twice in one message", assignment.group);
            return Err(Fault::new(
                btn::ASSIGNMENT_REJECTED,
                message,
                "Install the same version on agents and coordinators.",
            ));
        }
        if assignment.index > fence.index {
            let message = format!(
                "invalid role assignment for group {}: its Raft log index {} is higher than the index {} of \
                 the message that contains the assignment",
                assignment.group, assignment.index, fence.index
            );
            return Err(Fault::new(
                btn::ASSIGNMENT_REJECTED,
                message,
                "Install the same version on agents and coordinators.",
            ));
        }
        let existing = current.of(&assignment.group).filter(|_| fence.generation == current.generation);
        if let Some(existing) =
            existing.filter(|existing| assignment.index < existing.index || assignment.epoch < existing.epoch)
        {
            let message = format!(
                "stale role assignment for group {} rejected: it has Raft log index {} and epoch {}, but \
                 this host already has index {} and epoch {}",
                assignment.group, assignment.index, assignment.epoch, existing.index, existing.epoch
            );
            return Err(Fault::new(btn::ASSIGNMENT_REJECTED, message, ""));
        }
    }
    let mut list = assigning.assignments.clone();
    let in_use: Vec<ComponentHostResources> = assigning
        .assignments
        .iter()
        .flat_map(|assignment| &assignment.components)
        .map(ComponentHostResources::of)
        .collect();
    let omitted = current.list.iter().filter(|existing| !groups.contains(&existing.group));
    let retained = omitted.filter_map(|existing| {
        let is_unchanged = !assigning.is_complete && !is_former(existing);
        if is_unchanged { Some(existing.clone()) } else { former_assignment(existing, &in_use) }
    });
    // Cap the total number of groups, so that they all fit into a heartbeat. If there are too many, drop stored groups
    // that the new list of role assignments does not include.
    list.extend(retained.take(GROUPS_MAX.saturating_sub(assigning.assignments.len())));
    let assigned = StoredRoleAssignments { generation: fence.generation, index: fence.index, list };
    if assigned == **current {
        return Ok(Vec::new());
    }
    Ok(vec![JournalChange::Assignments(Arc::new(assigned))])
}

/// Returns the role assignment to retain for a group that no longer includes this host. `in_use` holds the components
/// that current groups use on this host.
fn former_assignment(existing: &RoleAssignment, in_use: &[ComponentHostResources]) -> Option<RoleAssignment> {
    let is_supervised = match existing.part {
        HostRole::Standby | HostRole::Yielding => true,
        // This host was the group's primary until it was removed from the group. Keep the components stopped only if
        // the group uses a lease. Without a lease, an old primary is not required to stop, so its components may still
        // be in use.
        HostRole::Primary => existing.lease.is_some(),
        HostRole::Shared => false,
    };
    let is_in_use = |component: &AssignedComponent| {
        let footprint = ComponentHostResources::of(component);
        in_use.iter().any(|other| other.overlaps(&footprint))
    };
    // No rejoin could end these, and the host may become the primary of another group.
    let is_lasting =
        |component: &&AssignedComponent| !existing.supervision.replaced_only.contains(&component.component);
    let exclusive = existing.components.iter().filter(|own| own.exclusive && !is_in_use(own)).filter(is_lasting);
    let components: Vec<AssignedComponent> = exclusive.cloned().collect();
    let is_supervised = is_supervised && !components.is_empty();
    is_supervised.then(|| RoleAssignment { member: None, part: HostRole::Standby, components, ..existing.clone() })
}

/// Whether the role assignment is for a former group: one that no longer includes this host, but whose primary-only
/// components are still supervised.
pub fn is_former(assignment: &RoleAssignment) -> bool {
    assignment.part == HostRole::Standby && assignment.member.is_none()
}

/// Whether the component can count as stopped while its process still runs, for example as a read-only replica. This is
/// the case if its stop action defines "stopped" in its own way. The actions for databases do so, and so does a
/// command that has an `unless` or `creates` parameter.
pub fn may_serve_stopped(component: &AssignedComponent) -> bool {
    let stop = component.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
    match stop {
        Some(Action::ExecRun(run)) => run.unless.is_some() || run.creates.is_some(),
        Some(Action::PgStop(_) | Action::MySqlStop(_)) => true,
        Some(Action::SlonyFence(_) | Action::MssqlAgFence(_) | Action::MssqlLogShippingFence(_)) => true,
        _ => false,
    }
}

/// Returns the component's PostgreSQL server, if the component's stop action is `pg.stop`. Such a server may run on
/// every host of the group, but accepts writes on only one.
pub fn server_of(component: &AssignedComponent) -> Option<PgServer> {
    match component.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok()) {
        Some(Action::PgStop(stop)) => Some(stop.server),
        _ => None,
    }
}

/// Returns the component's MariaDB or MySQL server, if its stop action is `mysql.stop`.
pub fn mysql_server_of(component: &AssignedComponent) -> Option<MySqlServer> {
    match component.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok()) {
        Some(Action::MySqlStop(stop)) => Some(stop.server),
        _ => None,
    }
}

impl StoredRoleAssignments {
    pub fn of(&self, group: &GroupName) -> Option<&RoleAssignment> {
        self.list.iter().find(|assignment| assignment.group == *group)
    }
    pub fn timeouts(&self, group: &GroupName) -> Option<Lease> {
        self.of(group).and_then(RoleAssignment::timeouts)
    }

    /// Returns the assignments that apply after a reboot, which ends every suspension of a lease.
    pub fn after_reboot(&self) -> Self {
        let mut after = self.clone();
        for assignment in after.list.iter_mut().filter(|assignment| assignment.is_lease_suspended()) {
            assignment.supervision.suspension = LeaseSuspension::Available;
            assignment.supervision.standby_fence = None;
        }
        after
    }

    pub fn lease(&self, group: &GroupName) -> Option<Lease> {
        self.of(group).and_then(|assignment| assignment.lease)
    }
}

/// Returns the systemd units of the primary-only components that other groups have on this host.
pub fn units_of_other_groups(list: &[RoleAssignment], group: &GroupName) -> Vec<String> {
    let others = list.iter().filter(|of| of.group != *group).flat_map(|of| &of.components);
    others
        .filter(|component| component.exclusive)
        .flat_map(|component| ComponentHostResources::of(component).units().to_vec())
        .collect()
}

/// The shortest lease duration among these groups, or its equivalent where the standbys fence the primary. The host
/// ignores messages older than this.
pub fn shortest_lease(list: &[RoleAssignment]) -> Option<TimeSpan> {
    list.iter().filter_map(RoleAssignment::timeouts).map(|lease| lease.lasts).min()
}

/// Returns the shortest `stop_within` timeout among the current groups that have primary-only components on this host.
pub fn shortest_stop(list: &[RoleAssignment]) -> Option<TimeSpan> {
    let must_stop = |assignment: &&RoleAssignment| assignment.components.iter().any(|component| component.exclusive);
    let present = list.iter().filter(|assignment| !is_former(assignment));
    present.filter(must_stop).filter_map(|assignment| assignment.lease).map(|lease| lease.stop_within).min()
}

#[cfg(test)]
mod tests;
