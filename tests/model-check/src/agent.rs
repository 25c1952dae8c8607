//! The first primary's agent, for the models that need no journal: its real state, and a supervisor that acts at once.

use std::sync::Arc;

use baton_agent_engine::{
    host_state::{ComponentSupervisorAction, HostState},
    ledger::{AcceptedLeader, StoredRoleAssignments},
};
use baton_engine::{assign, state::Group};
use baton_model::{
    assignment::{ComponentHealth, RoleAssignment},
    fence::LeaderTerm,
    ids::HostName,
};

use crate::{
    lease::host::watched,
    procedure::{NOW, group_name, member},
};

pub const COMPONENT: &str = "server";
pub const LEADER: &str = "c1";

/// Returns the assignments of the first member's host. The epoch serves as the log index.
pub fn assignments(group: &Group, host: &HostName) -> Arc<StoredRoleAssignments> {
    let index = group.epoch.0;
    let assignment = RoleAssignment {
        group: group_name(),
        epoch: group.epoch,
        index,
        member: Some(member(0)),
        part: assign::host_role_with(group, false, Some(&member(0))),
        lease: group.definition.lease.as_ref().map(|rule| rule.lease),
        components: vec![watched(COMPONENT, true)],
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: assign::supervision(group, host, Some(&member(0))),
    };
    Arc::new(StoredRoleAssignments { generation: 1, index, list: vec![assignment] })
}

pub fn start(assigned: Arc<StoredRoleAssignments>, now_ms: u64) -> HostState {
    let leader = AcceptedLeader { term: LeaderTerm { generation: 1, term: 1 }, coordinator: LEADER.to_owned() };
    HostState::new(assigned, leader, now_ms, now_ms, NOW)
}

/// Probes the component, or stops it if it must not run. Returns whether it runs afterwards.
pub fn supervise(state: &mut HostState, is_running: bool, now_ms: u64) -> bool {
    let (key, _, action) = state.supervisor_actions(now_ms).remove(0);
    let (health, stopped_under) = match action {
        ComponentSupervisorAction::Probe(_) if is_running => (ComponentHealth::Healthy, None),
        ComponentSupervisorAction::Probe(_) => (ComponentHealth::Failed, None),
        ComponentSupervisorAction::Stop(stopping) => {
            if is_running {
                state.record_agent_stop(&key, &stopping, NOW);
            }
            (ComponentHealth::Stopped, Some(stopping.index))
        }
    };

    state.record_observation(&key, health, String::new(), stopped_under, now_ms, NOW);
    health == ComponentHealth::Healthy
}
