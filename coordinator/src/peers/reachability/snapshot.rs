//! The result of a reachability poll. A host counts as unreachable only if a majority agrees, so a network failure on
//! one coordinator is not enough.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_decision::{GroupSnapshot, definitions};
use baton_engine::failure_detection::CoordinatorHealthReport;
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    ids::{HostName, SiteName},
    time::Moment,
};

use crate::peers::{feature_levels::MemberFeatureLevels, missing_agents::MissingAgents};

/// The responses of all coordinators to one reachability poll.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReachabilitySnapshot {
    /// For each coordinator that responded, the hosts whose agents are connected to it.
    pub connected_hosts: BTreeMap<String, BTreeSet<HostName>>,
    /// For each non-voting coordinator, the hosts whose agents are connected to it. They matter because the coordinator
    /// may be promoted to voter.
    pub learner_hosts: BTreeMap<String, BTreeSet<HostName>>,
    /// The agents that a voter has lacked for some time, although other voters reach them.
    pub missing_agents: MissingAgents,
    /// For each peer that responded, the voters that do not respond on its Raft connections.
    pub unreachable_voters: BTreeMap<String, Vec<String>>,
    /// The Raft log index that each voter had applied before it listed its hosts. Only `poll_until` sets it.
    pub applied: BTreeMap<String, u64>,
    /// The wall clock time of each coordinator that responded.
    pub clocks: BTreeMap<String, Moment>,
    /// For each coordinator, the component health that agents have reported to it.
    pub observations: BTreeMap<String, BTreeMap<HostName, Vec<ComponentProbeResult>>>,
    /// Coordinators that have been running long enough for all agents to connect. A missing agent connection counts as
    /// evidence that the host is unreachable only on these coordinators.
    pub warmed_up: BTreeSet<String>,
    /// The expiry time of each coordinator's certificate, if the coordinator reported it.
    pub certificates: BTreeMap<String, Moment>,
    /// For each coordinator that cannot load its identity files, the reason.
    pub identity_errors: BTreeMap<String, String>,
    /// Coordinators whose replicated state differs from this coordinator's state at the same Raft log index.
    pub diverged: BTreeSet<String>,
    /// For each coordinator whose disk has stalled, how long its current write has taken.
    pub stalled_disks: BTreeMap<String, Duration>,
    /// For each coordinator, the CAs that it reports as trusted. The first CA signed the coordinator's own certificate.
    pub trusted_cas: BTreeMap<String, Vec<String>>,
    /// For each coordinator with a large clock skew, how many milliseconds its clock is ahead of the majority's time.
    pub clock_skews: BTreeMap<String, i64>,
    /// The round-trip time in milliseconds to each coordinator that is too far away for the Raft timeouts.
    pub slow_round_trips: BTreeMap<String, u64>,
    /// The hosts whose agents last connected to this coordinator with a certificate that is revoked.
    pub revoked_hosts: BTreeSet<HostName>,
    /// The feature level (Raft log format version) that each coordinator supports.
    pub levels: MemberFeatureLevels,
    /// The site of each coordinator that responded and has one.
    pub sites: BTreeMap<String, SiteName>,
    /// The number of voting coordinators.
    pub coordinators: usize,
}

impl ReachabilitySnapshot {
    /// Replaces a voter's report.
    pub(super) fn record(
        &mut self,
        coordinator: &str,
        hosts: BTreeSet<HostName>,
        observations: BTreeMap<HostName, Vec<ComponentProbeResult>>,
        is_warmed_up: bool,
    ) {
        self.connected_hosts.insert(coordinator.to_owned(), hosts);
        self.observations.insert(coordinator.to_owned(), observations);
        if is_warmed_up {
            self.warmed_up.insert(coordinator.to_owned());
        } else {
            self.warmed_up.remove(coordinator);
        }
    }

    pub fn reached_by(&self, host: &HostName) -> Vec<String> {
        self.connected_hosts.iter().filter(|(_, hosts)| hosts.contains(host)).map(|(name, _)| name.clone()).collect()
    }

    pub fn not_reached_by(&self, host: &HostName) -> Vec<String> {
        self.connected_hosts.iter().filter(|(_, hosts)| !hosts.contains(host)).map(|(name, _)| name.clone()).collect()
    }

    /// Whether the voter reaches a majority of the voters, itself included.
    pub fn can_lead(&self, voter: &str) -> bool {
        let unreachable = self.unreachable_voters.get(voter).map_or(0, Vec::len);
        self.coordinators.saturating_sub(unreachable) > self.coordinators / 2
    }

    /// Returns the coordinators that would reject a new connection from `coordinator`, because they do not trust its
    /// CA.
    pub fn untrusted_by(&self, coordinator: &str) -> Vec<String> {
        let Some(signer) = self.trusted_cas.get(coordinator).and_then(|trusted| trusted.first()) else {
            return Vec::new();
        };
        self.trusted_cas.iter().filter(|(_, trusted)| !trusted.contains(signer)).map(|(name, _)| name.clone()).collect()
    }

    /// What each coordinator that responded reports about this group. Passwords are masked, because the decisions store
    /// the output of failed probes.
    pub fn reports_about(&self, group: &GroupSnapshot) -> Vec<CoordinatorHealthReport> {
        let hosts = &group.group().definition.hosts;
        let passwords = LazyCell::new(|| definitions::passwords(&group.group().definition).mask());
        let mask = |mut probe: ComponentProbeResult| {
            if probe.health == ComponentHealth::Failed {
                passwords.mask_text(&mut probe.what);
            }
            probe
        };
        let report = |(name, reached): (&String, &BTreeSet<HostName>)| {
            let observations = hosts.iter().filter_map(|host| {
                let probes = self.observations.get(name)?.get(host)?.iter();
                Some((host.clone(), probes.filter(|probe| probe.group == *group.name()).cloned().map(mask).collect()))
            });
            CoordinatorHealthReport {
                coordinator: name.clone(),
                is_warmed_up: self.warmed_up.contains(name),
                connected: hosts & reached,
                observations: observations.collect(),
            }
        };
        self.connected_hosts.iter().map(report).collect()
    }

    /// Returns the highest time that a majority of the coordinators' clocks has reached. A single wrong clock therefore
    /// cannot change the result. Returns `None` if too few coordinators responded.
    pub fn time(&self) -> Option<Moment> {
        let mut clocks: Vec<Moment> = self.clocks.values().copied().collect();
        clocks.sort_unstable();
        clocks.into_iter().rev().nth(self.coordinators / 2)
    }

    /// Whether a majority of the coordinators' clocks has reached this time.
    pub fn is_past(&self, moment: Moment) -> bool {
        self.time().is_some_and(|time| time >= moment)
    }

    /// If a majority of the coordinators has no connection to the host's agent, the host counts as unreachable, and
    /// this returns those coordinators. Otherwise returns `None`.
    pub fn unreachable(&self, host: &HostName) -> Option<Vec<String>> {
        let without = self.not_reached_by(host);
        (without.len() > self.coordinators / 2).then_some(without)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot_with_connections(connected_hosts: &[(&str, &[&str])], coordinators: usize) -> ReachabilitySnapshot {
        let host = |name: &&str| HostName::new(*name).expect("a valid host name");
        let connected_hosts = connected_hosts
            .iter()
            .map(|(name, hosts)| ((*name).to_owned(), hosts.iter().map(host).collect()))
            .collect();
        ReachabilitySnapshot { connected_hosts, coordinators, ..ReachabilitySnapshot::default() }
    }

    /// Cluster time must not follow a single fast clock. Otherwise a leader with such a clock would start scheduled
    /// runs early, or skip them as overdue.
    #[test]
    fn single_fast_clock_does_not_advance_cluster_time() {
        let is_past = |clocks: &[u64]| {
            let clocks = clocks.iter().enumerate().map(|(at, clock)| (format!("c{at}"), Moment(*clock))).collect();
            ReachabilitySnapshot { clocks, coordinators: 3, ..ReachabilitySnapshot::default() }.is_past(Moment(100))
        };
        assert!(!is_past(&[7_200, 99, 99]));
        assert!(!is_past(&[7_200]), "no other coordinator responds");
        assert!(is_past(&[7_200, 100, 99]));
    }

    #[test]
    fn host_is_unreachable_only_if_majority_agrees() {
        let host = HostName::new("db1").expect("a valid host name");
        assert_eq!(
            snapshot_with_connections(&[("c1", &[]), ("c2", &["db1"]), ("c3", &["db1"])], 3).unreachable(&host),
            None
        );
        // The peers do not respond, and one coordinator of three is not a majority.
        assert_eq!(snapshot_with_connections(&[("c1", &[])], 3).unreachable(&host), None);
        let agreed = snapshot_with_connections(&[("c1", &[]), ("c2", &[]), ("c3", &["db1"])], 3).unreachable(&host);
        assert_eq!(agreed, Some(vec!["c1".to_owned(), "c2".to_owned()]));
    }
}
