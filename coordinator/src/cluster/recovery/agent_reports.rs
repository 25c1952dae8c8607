//! Finds out from the agents whether coordinators of another cluster are still running. Every kind of disaster recovery
//! must pass this check, because afterwards the hosts follow the recovered cluster and refuse all others.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_log::RaftLog;
use baton_model::{ids::HostName, outcome::Fault};

use crate::{
    agents::sessions::AgentSessionRegistry, peers::discovery::PeerAnnouncements, state::replica::StateReplica,
};

/// A coordinator without a Raft log announces itself to its peers several times within this interval. Older
/// announcements are ignored.
const MAX_ANNOUNCEMENT_AGE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub struct AgentConnectionReports {
    /// Maps each host to the coordinators that its agent is connected to. Includes all hosts that are in a group or
    /// connected. The value is `None` if the host is disconnected, or its agent is too old to report this.
    pub hosts: BTreeMap<HostName, Option<Vec<String>>>,
    /// The coordinators that certainly do not belong to another running cluster. These are this coordinator, the
    /// cluster members that respond to it, and coordinators that have no Raft log.
    pub known_safe: BTreeSet<String>,
}

impl AgentConnectionReports {
    /// Collects which coordinators each agent is connected to. `answering` lists the node ids of the members that have
    /// just responded to this coordinator.
    pub fn gather(
        log: &RaftLog<StateReplica>,
        sessions: &AgentSessionRegistry,
        announcements: &PeerAnnouncements,
        answering: impl Iterator<Item = u64>,
    ) -> Self {
        let in_groups: BTreeSet<HostName> = log.with(|replica| {
            replica.state.groups.values().flat_map(|group| group.definition.hosts.iter().cloned()).collect()
        });
        let with_sessions = |host: HostName| {
            let coordinators = sessions.agent_info(&host).connected_coordinators;
            (host, Some(coordinators).filter(|names| !names.is_empty()))
        };
        // Include connected hosts that are in no known group, because the recovered state may lack the newest groups.
        let connected = sessions.hosts().into_iter().map(with_sessions).filter(|(_, names)| names.is_some());
        let mut members = log.status().members;
        let answering = answering.chain([log.id()]).filter_map(|id| members.remove(&id)).map(|member| member.node.name);
        let announced = announcements.recent().into_iter();
        let empty =
            announced.filter(|announced| announced.message.empty && announced.at.elapsed() < MAX_ANNOUNCEMENT_AGE);
        Self {
            hosts: connected.chain(in_groups.into_iter().map(with_sessions)).collect(),
            known_safe: answering.chain(empty.map(|announced| announced.name)).collect(),
        }
    }

    /// A host that has a session with a coordinator of another cluster, and that coordinator's name.
    pub fn other_coordinator(&self) -> Option<(&HostName, &String)> {
        let is_other = |name: &&String| !self.known_safe.contains(*name);
        self.hosts.iter().find_map(|(host, names)| Some((host, names.as_ref()?.iter().find(is_other)?)))
    }

    /// The hosts that cannot report which coordinators they reach.
    pub fn unreporting_hosts(&self) -> Vec<&str> {
        self.hosts.iter().filter(|(_, names)| names.is_none()).map(|(host, _)| host.as_str()).collect()
    }

    /// Fails if the agents' sessions suggest that another cluster may be running. Agents that are disconnected or too
    /// old cannot report their sessions. `unheard` is how many such agents the operator is willing to ignore.
    pub fn check(&self, unheard: u32) -> Result<(), Fault> {
        if let Some((host, name)) = self.other_coordinator() {
            return Err(Fault::new(
                btn::AGENT_HAS_COORDINATOR,
                format!(
                    "cannot recover the cluster: the agent of {host} is connected to coordinator {name}, which may belong \
                 to a working cluster."
                ),
                format!(
                    "If {name} still has its data, repair the network and keep using that cluster. \
                     Otherwise stop {name}."
                ),
            ));
        }
        let unreporting = self.unreporting_hosts();
        if unreporting.len() > usize::try_from(unheard).unwrap_or(usize::MAX) {
            return Err(Fault::new(
                btn::AGENTS_UNCHECKED,
                format!(
                    "cannot rule out that these hosts reach another coordinator, because their agents are disconnected or too old: {}.",
                    unreporting.join(", ")
                ),
                format!(
                    "Check by hand that these hosts reach no other coordinator, then pass --unreachable-agents {}.",
                    unreporting.len()
                ),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(sessions: Option<&[&str]>, unheard: u32) -> Result<(), String> {
        let names = sessions.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let hosts = [("db1".parse().expect("a name"), names)].into();
        AgentConnectionReports { hosts, known_safe: ["c3".to_owned()].into() }
            .check(unheard)
            .map_err(|fault| fault.code)
    }

    #[test]
    fn recovery_is_refused_while_agent_is_connected_to_unexpected_coordinator() {
        assert_eq!(check(Some(&["c3"]), 0), Ok(()));
        assert_eq!(check(Some(&["c3", "c4"]), 9), Err("BTN-0296".to_owned()));
    }

    #[test]
    fn recovery_requires_operator_consent_if_a_host_has_not_reported() {
        assert_eq!([check(None, 0), check(None, 1)], [Err("BTN-0297".to_owned()), Ok(())]);
    }
}
