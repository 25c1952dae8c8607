//! Builds the role confirmation that is sent to an agent with each response. It names the groups in which the primary
//! is still the one that the host knows of.
//!
//! Every coordinator sends this confirmation, so a host gets it even if it cannot reach the leader, which alone renews
//! leases. It is built only from state that a quorum has confirmed, because a partitioned coordinator may not know of a
//! new primary.

use std::time::Duration;

use baton_engine::state::Group;
use baton_log::RaftLog;
use baton_model::ids::HostName;
use baton_proto::v1::Confirmation;

use crate::{agents::sessions::AgentSessionRegistry, state::replica::StateReplica};

/// Returns the groups for which the host's information about the primary is still current. That is the case if the
/// epoch in the host's last lease report equals the group's epoch, which increases with each change of primary.
pub fn for_host(log: &RaftLog<StateReplica>, sessions: &AgentSessionRegistry, host: &HostName) -> Confirmation {
    // Read the age of the quorum confirmation before reading the state, so that the state is at least that fresh.
    let Some(ago) = log.quorum_confirmation_age() else { return Confirmation::default() };
    let lease_reports = sessions.lease_reports(host);
    let groups = log.with(|replica| {
        let current = lease_reports.iter().filter(|lease_report| {
            let group = replica.state.groups.get(&lease_report.group).filter(|group| group.unsettled.is_none());
            // The host's role assignment must also be newer than the last disaster recovery. Before the recovery, a
            // different member may have been primary with the same epoch number.
            let is_current =
                |group: &Group| group.epoch == lease_report.epoch && lease_report.index >= replica.state.begun;
            group.is_some_and(|group| is_current(group) && group.definition.hosts.contains(host))
        });
        current.map(|lease_report| lease_report.group.to_string()).collect()
    });

    let status = log.status();
    let is_voter = status.members.get(&status.node_id).is_some_and(|own| own.voter);
    let voters = status.members.values().filter(|member| is_voter && member.voter).count() as u32;
    Confirmation { groups, majority_ago_ms: u64::try_from(ago.as_millis()).unwrap_or(u64::MAX), voters: Some(voters) }
}

/// The list of coordinators is sent to agents only if a quorum has confirmed this node's state within this time. After
/// a longer network partition, the list may be stale.
const MEMBERSHIP_AGE_MAX: Duration = Duration::from_secs(15);

/// Returns the addresses of all coordinators, for agents whose configuration is out of date. The list is empty if no
/// quorum has confirmed this node's state recently, or if the cluster was restored from a backup and has not taken over
/// yet.
pub fn coordinators(log: &RaftLog<StateReplica>) -> Vec<String> {
    if log.quorum_confirmation_age().is_none_or(|ago| ago > MEMBERSHIP_AGE_MAX)
        || log.with(|replica| replica.state.is_provisional())
    {
        return Vec::new();
    }
    log.status().members.into_values().map(|member| member.node.address).collect()
}
