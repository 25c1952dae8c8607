//! What this coordinator confirms to an agent with each answer: the groups of which the host knows
//! the present primary.
//!
//! Every coordinator does this, but only the leader renews leases. So a host that cannot reach the
//! leader gets the confirmation from the others. It covers only what a majority has confirmed,
//! because a coordinator that was cut off may only know the old primary.

use std::time::Duration;

use baton_engine::state::Group;
use baton_log::Log;
use baton_model::ids::HostName;
use baton_proto::v1::Confirmation;

use crate::{replica::Replica, sessions::Sessions};

/// The confirmation for what the host's agent last reported. Each change of primary raises a group's epoch.
pub fn of(log: &Log<Replica>, sessions: &Sessions, host: &HostName) -> Confirmation {
    // This comes before the look at the state, which is then no older than this time.
    let Some(ago) = log.majority_ago() else { return Confirmation::default() };
    let lease_reports = sessions.lease_reports(host);
    let groups = log.with(|replica| {
        let present = lease_reports.iter().filter(|lease_report| {
            let group = replica.state.groups.get(&lease_report.group).filter(|group| group.unsettled.is_none());
            // Before the cluster began anew, another member may have been primary in the same epoch.
            let is_of_now =
                |group: &Group| group.epoch == lease_report.epoch && lease_report.index >= replica.state.begun;
            group.is_some_and(|group| is_of_now(group) && group.definition.hosts.contains(host))
        });
        present.map(|lease_report| lease_report.group.to_string()).collect()
    });
    Confirmation { groups, majority_ago_ms: u64::try_from(ago.as_millis()).unwrap_or(u64::MAX) }
}

/// A coordinator that was cut off for longer may have an outdated list.
const LATELY: Duration = Duration::from_secs(15);

/// The addresses of all coordinators, for agents whose configuration is older than the cluster.
/// Empty if no majority has confirmed the state recently, or if it is a restored backup that has not taken over.
pub fn coordinators(log: &Log<Replica>) -> Vec<String> {
    if log.majority_ago().is_none_or(|ago| ago > LATELY) || log.with(|replica| replica.state.is_provisional()) {
        return Vec::new();
    }
    log.status().members.into_values().map(|member| member.node.address).collect()
}
