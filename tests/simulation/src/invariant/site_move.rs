//! Invariants of site moves: services stop and start in dependency order, and one request starts at most one move.
//!
//! The order is checked from the changes on the hosts, without the coordinators' state:
//!
//! - A switchover stops a service only while the services that depend on it are down.
//! - A service starts, also in a rollback, only at the site where its dependency was started and not stopped since.

use std::{collections::BTreeMap, iter::successors};

use baton_engine::state::ReplicatedState;

use super::InvariantViolation;
use crate::{
    operator::site::SiteStartRecord,
    product::site::{GROUPS, NEW_HOST, OLD_HOST, SiteScenario},
    simulated_hosts::{HostOperation, RecordedHostChange, SimulatedHosts},
};

pub struct SiteOrderChecker {
    scenario: SiteScenario,
    /// The host of each service that was started and not stopped since. A power cut does not count as a stop, because
    /// no order of steps can prevent it.
    started_on: BTreeMap<String, String>,
}

impl SiteOrderChecker {
    pub fn new(scenario: SiteScenario) -> Self {
        Self { scenario, started_on: GROUPS.map(|group| (group.to_owned(), OLD_HOST.to_owned())).into() }
    }

    /// Records a change, and returns the groups that it leaves running without their dependency.
    pub fn check(&mut self, effect: &RecordedHostChange, hosts: &SimulatedHosts) -> Vec<&'static str> {
        let (host, shape) = (&effect.host, self.scenario.shape);
        match &effect.work {
            HostOperation::Start(service) => {
                self.started_on.insert(service.clone(), host.clone());
                let is_early = shape.dependency_of(service).is_some_and(|name| self.started_on.get(name) != Some(host));
                GROUPS.into_iter().filter(|group| is_early && *group == service.as_str()).collect()
            }
            HostOperation::Stop(service) => {
                self.started_on.remove(service);
                let is_dependent = |group: &str| {
                    successors(shape.dependency_of(group), |name| shape.dependency_of(name))
                        .any(|name| name == service.as_str())
                };
                GROUPS
                    .into_iter()
                    .filter(|group| !self.scenario.forced && is_dependent(group) && hosts.runs(host, group))
                    .collect()
            }
            HostOperation::Insert(_) | HostOperation::Once(_) => Vec::new(),
        }
    }

    pub fn have_all_moved(&self) -> bool {
        self.started_on.values().filter(|host| *host == NEW_HOST).count() == GROUPS.len()
    }
}

/// Checks that a request started at most one move, and that every response after its acknowledgement named that move.
pub fn check_start(start: &SiteStartRecord, state: &ReplicatedState) -> Option<InvariantViolation> {
    let token = &start.request.reason;
    let moves = state.site_moves.iter().filter(|site_move| site_move.started.why == *token);
    let ids: Vec<_> = moves.map(|site_move| &site_move.id).collect();
    let mut responses = start.responses.iter().skip_while(|id| id.is_none());
    (ids.len() > 1 || responses.any(|id| id.as_ref() != ids.first().copied())).then(|| {
        InvariantViolation::new(
            "once",
            format!("request {token} started {ids:?}, with the responses {:?}", start.responses),
        )
    })
}
