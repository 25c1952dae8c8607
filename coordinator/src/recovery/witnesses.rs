//! Uses the agents to find out whether other coordinators are still running. Every kind of recovery passes this check,
//! because hosts follow the recovered cluster and refuse all others from then on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_log::Log;
use baton_model::{ids::HostName, outcome::Fault};

use crate::{greetings::Greetings, replica::Replica, sessions::Sessions};

/// A coordinator without a log greets several times in this interval.
const GREETING_AGE_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub struct Witnesses {
    /// Every host that is in a group or connected, with the coordinators that it has sessions with. `None` if the
    /// host is disconnected, or its agent is too old to report them.
    pub hosts: BTreeMap<HostName, Option<Vec<String>>>,
    /// The coordinators that are no danger: this one, members that answer it, and those without a log.
    pub harmless: BTreeSet<String>,
}

impl Witnesses {
    /// `answering` has the node ids of the members that have just answered this coordinator.
    pub fn gather(
        log: &Log<Replica>,
        sessions: &Sessions,
        greetings: &Greetings,
        answering: impl Iterator<Item = u64>,
    ) -> Self {
        let in_groups: BTreeSet<HostName> = log.with(|replica| {
            replica.state.groups.values().flat_map(|group| group.definition.hosts.iter().cloned()).collect()
        });
        let with_sessions = |host: HostName| {
            let coordinators = sessions.about(&host).hears;
            (host, Some(coordinators).filter(|names| !names.is_empty()))
        };
        // This state may lack the newest groups.
        let connected = sessions.hosts().into_iter().map(with_sessions).filter(|(_, names)| names.is_some());
        let mut members = log.status().members;
        let answering = answering.chain([log.id()]).filter_map(|id| members.remove(&id)).map(|member| member.node.name);
        let greeted = greetings.heard().into_iter();
        let empty = greeted.filter(|greeted| greeted.said.empty && greeted.at.elapsed() < GREETING_AGE_MAX);
        Self {
            hosts: connected.chain(in_groups.into_iter().map(with_sessions)).collect(),
            harmless: answering.chain(empty.map(|greeted| greeted.name)).collect(),
        }
    }

    /// A host that has a session with a coordinator of another cluster, and that coordinator's name.
    pub fn other_coordinator(&self) -> Option<(&HostName, &String)> {
        let is_other = |name: &&String| !self.harmless.contains(*name);
        self.hosts.iter().find_map(|(host, names)| Some((host, names.as_ref()?.iter().find(is_other)?)))
    }

    /// The hosts that cannot report which coordinators they reach.
    pub fn silent(&self) -> Vec<&str> {
        self.hosts.iter().filter(|(_, names)| names.is_none()).map(|(host, _)| host.as_str()).collect()
    }

    /// `unheard` is the number of silent hosts that the operator accepts.
    pub fn check(&self, unheard: u32) -> Result<(), Fault> {
        if let Some((host, name)) = self.other_coordinator() {
            return Err(Fault::new(
                "BTN-0296",
                format!("the agent of {host} has a session with {name}, which may belong to a working cluster."),
                format!(
                    "If {name} has its disk, repair the network and keep using that cluster. Otherwise stop {name}."
                ),
            ));
        }
        let silent = self.silent();
        if silent.len() > usize::try_from(unheard).unwrap_or(usize::MAX) {
            return Err(Fault::new(
                "BTN-0297",
                format!(
                    "these hosts cannot confirm that no other coordinator is running, because their agents are disconnected or too old: {}.",
                    silent.join(", ")
                ),
                format!("Check that they reach no other coordinator, then give --unheard {}.", silent.len()),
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
        Witnesses { hosts, harmless: ["c3".to_owned()].into() }.check(unheard).map_err(|fault| fault.code)
    }

    #[test]
    fn session_with_another_coordinator_blocks_recovery() {
        assert_eq!(check(Some(&["c3"]), 0), Ok(()));
        assert_eq!(check(Some(&["c3", "c4"]), 9), Err("BTN-0296".to_owned()));
    }

    #[test]
    fn silent_host_needs_the_operators_acceptance() {
        assert_eq!([check(None, 0), check(None, 1)], [Err("BTN-0297".to_owned()), Ok(())]);
    }
}
