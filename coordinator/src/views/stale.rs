//! Marks the views that a coordinator without a quorum builds, and removes from them what only a leader can know.
//!
//! Component health and leases stay: the agents report them to every coordinator.

use baton_log::RaftLog;
use baton_model::{
    replication::{MemberReplicationStatus, ReplicationStatus, StandbyProblem, StandbyPromotionReadiness},
    time::Moment,
};
use baton_status::view::{ClusterView, GroupView, StaleStateView};

use crate::{peers::reachability::ReachabilitySnapshot, state::replica::StateReplica};

pub fn view(log: &RaftLog<StateReplica>, survey: &ReachabilitySnapshot, now: Moment) -> StaleStateView {
    let status = log.status();
    let as_of = match log.quorum_confirmation_age() {
        Some(age) => Moment(now.0.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))),
        // After a restart, only the time of the last applied entry is known.
        None => log.with(|replica| replica.state.latest),
    };
    let voters = status.members.values().filter(|member| member.voter).map(|member| member.node.name.clone());
    let mut unreachable: Vec<String> = voters.filter(|name| !survey.connected_hosts.contains_key(name)).collect();
    unreachable.sort();
    StaleStateView {
        coordinator: status.members.get(&status.node_id).map(|own| own.node.name.clone()).unwrap_or_default(),
        as_of,
        age_ms: now.since(as_of).as_millis(),
        unreachable,
        last_leader: status.leader_id.and_then(|id| status.members.get(&id)).map(|leader| leader.node.address.clone()),
    }
}

pub fn mark_cluster(view: &mut ClusterView) {
    view.leader = None;
    for member in &mut view.members {
        (member.leader, member.matched) = (false, None);
    }
}

/// Every field of a group's view that needs a leader's samples or checks is cleared here.
pub fn mark_group(view: &mut GroupView, stale: &StaleStateView, survey: &ReachabilitySnapshot) {
    view.stale = Some(stale.clone());
    view.forecast.clear();
    view.runbooks.iter_mut().for_each(|runbook| runbook.ready = None);
    for member in &mut view.members {
        member.lag_history_ms.clear();
        member.replication = member.replication.take().map(|known| without_sample(known, member.primary));
    }
    // The agents need some seconds to connect to a coordinator that has just started.
    let of_members = view.members.iter_mut().flat_map(|member| &mut member.hosts);
    for host in of_members.chain(view.roles.values_mut().flatten()) {
        host.not_reached_by.retain(|coordinator| survey.warmed_up.contains(coordinator));
    }
}

fn without_sample(known: MemberReplicationStatus, is_primary: bool) -> MemberReplicationStatus {
    let problem = (!is_primary).then_some(StandbyProblem::NotSampled);
    MemberReplicationStatus {
        status: ReplicationStatus { reason: "not sampled without a quorum".to_owned(), ..ReplicationStatus::default() },
        assessment: problem.map(|_| StandbyPromotionReadiness::Unknown),
        problem,
        blocked_commits: None,
        cannot_commit: None,
        asynchronous_fallback: None,
        cannot_follow: None,
        blocked_log_truncation: None,
        archive_failure: None,
        shared_standby_names: Default::default(),
        ..known
    }
}
