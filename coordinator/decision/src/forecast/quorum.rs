//! Counts the coordinators that survive a loss.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use baton_model::{
    group::Group,
    ids::{HostName, SiteName},
};
use baton_status::forecast::{DataLoss, ForecastOutcome, Recovery};

use super::site_of_host;

/// A coordinator that counts towards the quorum.
#[derive(Debug, Clone, Default)]
pub struct VotingCoordinator {
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
    /// The site in its configuration file.
    pub site: Option<SiteName>,
    pub is_up: bool,
    pub is_leader: bool,
    /// The hosts whose agents it lacks, although other voters reach them.
    pub missing_agents: Arc<BTreeSet<HostName>>,
    /// The voters that do not respond on its Raft connections.
    pub unreachable_voters: Vec<String>,
}

impl VotingCoordinator {
    /// The group's host that this coordinator runs on, recognized by its name or address. A loopback address says
    /// nothing, because every machine has one.
    fn host<'a>(&self, definition: &'a Group) -> Option<&'a HostName> {
        let address = self.address.rsplit_once(':').map_or("", |(host, _port)| host).trim_matches(['[', ']']);
        let is_loopback = address.parse::<IpAddr>().map_or(address == "localhost", |ip| ip.is_loopback());
        let first_label = address.split('.').next().unwrap_or_default();
        let mut hosts = definition.hosts.iter().filter(|_| !is_loopback);
        let (name, _) = hosts.find(|(name, host)| {
            host.address.eq_ignore_ascii_case(address)
                || [address, first_label, &self.name].iter().any(|own| own.eq_ignore_ascii_case(name.as_str()))
        })?;
        Some(name)
    }
}

pub(super) struct QuorumAfterLoss<'a> {
    all: &'a [VotingCoordinator],
    survivors: Vec<&'a str>,
    /// The survivors that may be at the lost site after all: the group has no such site, or they have none.
    unplaced: Vec<String>,
}

impl<'a> QuorumAfterLoss<'a> {
    pub fn count(
        all: &'a [VotingCoordinator],
        definition: &Group,
        lost_hosts: &BTreeSet<HostName>,
        lost_site: Option<&SiteName>,
    ) -> Self {
        let mut quorum = Self { all, survivors: Vec::new(), unplaced: Vec::new() };
        for coordinator in all.iter().filter(|coordinator| coordinator.is_up) {
            let host = coordinator.host(definition);
            let site = coordinator.site.as_ref().or_else(|| site_of_host(definition, host?));
            let is_at_lost_site =
                lost_site.zip(site).is_some_and(|(lost, own)| own.as_str().eq_ignore_ascii_case(lost.as_str()));
            if !is_at_lost_site && !host.is_some_and(|host| lost_hosts.contains(host)) {
                quorum.survivors.push(&coordinator.name);
                let is_known = site.is_some_and(|site| {
                    definition.all_hosts().any(|host| site_of_host(definition, host) == Some(site))
                });
                let place = site.map_or_else(|| "no site".to_owned(), |site| format!("site {site}"));
                quorum
                    .unplaced
                    .extend((lost_site.is_some() && !is_known).then(|| format!("{} ({place})", coordinator.name)));
            }
        }
        quorum
    }

    pub fn loses_leader(&self) -> bool {
        self.all.iter().any(|own| own.is_leader && !self.survivors.contains(&own.name.as_str()))
    }

    /// The survivors that reach a majority of the voters.
    fn possible_leaders(&self) -> impl Iterator<Item = &VotingCoordinator> {
        self.all.iter().filter(|own| {
            let votes = self.survivors.iter().filter(|name| own.unreachable_voters.iter().all(|other| other != **name));
            self.survivors.contains(&own.name.as_str()) && votes.count() > self.all.len() / 2
        })
    }

    /// Returns the group's hosts that the leader may lack after the loss. There are none if a survivor that can lead
    /// reaches all remaining agents, because leadership moves there.
    pub fn hosts_missed_by_leader(&self, definition: &Group, lost_hosts: &BTreeSet<HostName>) -> BTreeSet<HostName> {
        let mut missed = BTreeSet::new();
        // What the current leader lacks has been observed.
        for own in self.possible_leaders().filter(|_| self.loses_leader()) {
            if own.missing_agents.is_subset(lost_hosts) {
                return BTreeSet::new();
            }
            missed.extend(definition.all_hosts().filter(|host| own.missing_agents.contains(*host)).cloned());
        }
        missed
    }

    /// Corrects an outcome that assumes working coordinators.
    pub fn apply_to(&self, outcome: ForecastOutcome) -> ForecastOutcome {
        let (left, voters) = (self.survivors.len(), self.all.len());
        if left > voters / 2 && outcome.recovery != Recovery::None && self.possible_leaders().next().is_none() {
            let reason = format!("the coordinators {} cannot reach each other", self.survivors.join(", "));
            return ForecastOutcome { loses_quorum: true, ..ForecastOutcome::blocked(reason) };
        }
        if outcome.recovery == Recovery::None || left - self.unplaced.len() > voters / 2 {
            return ForecastOutcome { loses_quorum: left <= voters / 2, ..outcome };
        }
        if left > voters / 2 {
            let assumes = Some(format!("the quorum survives with {}", self.unplaced.join(", ")));
            return ForecastOutcome { assumes, ..outcome };
        }
        let Some(survivor) = self.survivors.first() else {
            let reason = "no coordinator survives, so they must first be restored from a backup";
            return ForecastOutcome { loses_quorum: true, ..ForecastOutcome::blocked(reason) };
        };
        let gone = self.all.iter().map(|own| own.name.as_str()).filter(|name| !self.survivors.contains(name));
        let gone = gone.collect::<Vec<_>>().join(",");
        ForecastOutcome {
            recovery: Recovery::Manual,
            loses_quorum: true,
            command: Some(format!(
                "baton cluster force-quorum {survivor} --gone {gone} --unreachable-agents … --reason …"
            )),
            // The survivor's log may lack the last change of the synchronous standbys.
            data_loss: Some(DataLoss::Possible),
            downtime: None,
            timed: false,
            reason: Some(format!("the coordinators lose their quorum, with {left} of {voters} left")),
            ..outcome
        }
    }
}
