//! Applies a group's `automatic.unreachable_after` to its database hosts.
//!
//! Such a host counts as unreachable once its agent has sent no heartbeat for that long. Its session stays open until
//! the usual timeout, so a short stall costs neither a reconnect nor a lease.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::state::{Group, ReplicatedState};
use baton_log::RaftLog;
use baton_model::ids::HostName;

use super::sessions::AgentSessionRegistry;
use crate::state::replica::StateReplica;

/// Returns the group's `unreachable_after`, if it applies to the host.
pub fn timeout(group: &Group, host: &HostName) -> Option<Duration> {
    let rule = group.definition.replication.as_ref()?;
    Some(rule.unreachable_after.filter(|_| rule.hosts.values().any(|own| own == host))?.to_std())
}

/// Whether the host has been silent for the group's `unreachable_after`. Always false if the group does not set it.
pub fn is_silent(group: &Group, sessions: &AgentSessionRegistry, host: &HostName) -> bool {
    timeout(group, host).is_some_and(|timeout| sessions.silent_for(host) >= timeout)
}

/// Whether the host's agent has a session and is not silent.
pub fn is_responsive(group: &Group, sessions: &AgentSessionRegistry, host: &HostName) -> bool {
    sessions.session_of(host).is_some() && !is_silent(group, sessions, host)
}

/// Returns the hosts that this coordinator reports as reachable. Recent heartbeats decide for a host that has a
/// timeout. An open session decides for any other host.
pub fn reachable_hosts(log: &RaftLog<StateReplica>, sessions: &AgentSessionRegistry) -> BTreeSet<HostName> {
    let mut hosts: BTreeSet<HostName> = sessions.hosts().into_iter().collect();
    for (host, timeout) in log.with(|replica| host_timeouts(&replica.state)) {
        match sessions.last_heartbeat(&host) {
            Some(at) if at.elapsed() < timeout => hosts.insert(host),
            _ => hosts.remove(&host),
        };
    }
    hosts
}

/// Whether another coordinator may still report the host as reachable even if it is dead. That coordinator may have
/// received the last heartbeat up to one period later than this one.
pub fn may_be_reported_reachable(
    log: &RaftLog<StateReplica>,
    sessions: &AgentSessionRegistry,
    host: &HostName,
) -> bool {
    let timeout = log.with(|replica| host_timeouts(&replica.state).remove(host));
    timeout.is_some_and(|timeout| sessions.silent_for(host) < timeout * 4 / 3)
}

/// Returns the timeout of each host whose groups all set one. Reachability is reported per host, so the longest timeout
/// applies: one group's setting must not make another group fail over sooner.
pub fn host_timeouts(state: &ReplicatedState) -> BTreeMap<HostName, Duration> {
    let rules = state.groups.values().filter_map(|group| group.definition.replication.as_ref());
    let hosts = rules.filter(|rule| rule.unreachable_after.is_some()).flat_map(|rule| rule.hosts.values());
    let mut timeouts: BTreeMap<HostName, Duration> = hosts.map(|host| (host.clone(), Duration::ZERO)).collect();
    if timeouts.is_empty() {
        return timeouts;
    }
    for group in state.groups.values() {
        for host in &group.definition.hosts {
            match (timeouts.get_mut(host), timeout(group, host)) {
                (Some(longest), Some(timeout)) => *longest = timeout.max(*longest),
                (Some(_), None) => {
                    timeouts.remove(host);
                }
                (None, _) => {}
            }
        }
    }
    timeouts
}
