//! Connectivity between instances: network links, process states and quorum. All simulation rules check it here.

use super::{InstanceProcessState, NetworkLinkState, ProcessStates, SimulationState};

impl SimulationState {
    pub fn is_cut(&self, first: &str, other: &str) -> bool {
        self.cut.contains(&ordered(first, other))
    }

    pub fn cut_link(&mut self, first: &str, other: &str) {
        self.cut.insert(ordered(first, other));
    }

    pub fn restore_link(&mut self, first: &str, other: &str) {
        self.cut.remove(&ordered(first, other));
    }

    pub fn link_state(&self, alive: &ProcessStates, first: &str, other: &str) -> NetworkLinkState {
        let process_state = |name: &str| alive.get(name).copied().unwrap_or(InstanceProcessState::Dead);
        match (process_state(first), process_state(other)) {
            _ if self.is_cut(first, other) => NetworkLinkState::Unresponsive,
            (InstanceProcessState::Dead, _) | (_, InstanceProcessState::Dead) => NetworkLinkState::Closed,
            (InstanceProcessState::Running, InstanceProcessState::Running) => NetworkLinkState::Open,
            _ => NetworkLinkState::Unresponsive,
        }
    }

    pub fn is_running(&self, alive: &ProcessStates, instance: &str) -> bool {
        alive.get(instance) == Some(&InstanceProcessState::Running)
    }

    /// Whether an instance's node belongs to a cluster with quorum.
    pub fn has_quorum(&self, instance: &str) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let Some(server) = self.servers.get(instance) else { return false };
        cluster.has_quorum(&server.node, |node| {
            self.servers.values().filter(|other| other.node == node).all(|other| !self.is_cut(instance, &other.name))
        })
    }
}

fn ordered(first: &str, other: &str) -> (String, String) {
    if first <= other { (first.to_owned(), other.to_owned()) } else { (other.to_owned(), first.to_owned()) }
}
