//! The view of the coordinator cluster.

use baton_decision::forecast::VotingCoordinator;
use baton_engine::level::FeatureLevel;
use baton_log::{PeerQuarantineReason, RaftLog, node_id::member_number};
use baton_model::time::Moment;
use baton_status::view::{ClusterView, CoordinatorView, FeatureLevelUpgradeBlocker, JoiningCoordinatorView};

use crate::{
    cluster::quarantine::to_view,
    peers::{discovery::PeerAnnouncements, reachability::ReachabilitySnapshot},
    state::replica::StateReplica,
};

/// Builds the cluster view from a fresh reachability snapshot.
pub fn view(
    log: &RaftLog<StateReplica>,
    announcements: &PeerAnnouncements,
    snapshot: &ReachabilitySnapshot,
    now: Moment,
) -> ClusterView {
    let status = log.status();
    let leader = status.leader_id.and_then(|id| status.members.get(&id));
    let (generation, level, audit, revoked) = log.with(|replica| {
        let state = &replica.state;
        (state.generation, state.level, state.audit.trail.clone(), state.revoked.clone())
    });
    let revocation_ids = log.with(|replica| replica.state.revocation_ids.clone());
    let levels = &snapshot.levels;
    let quarantined = log.quarantined().borrow().clone();
    // If the cluster already uses this binary's feature level (Raft log format version), report no coordinator as too
    // old. The cluster's level never decreases, so even an unreachable coordinator must support it.
    let behind =
        |name: &str| if level < FeatureLevel::SUPPORTED { levels.behind(name, FeatureLevel::SUPPORTED) } else { None };
    let is_member = |name: &str| status.members.values().any(|member| member.node.name == name);
    let waiting = announcements
        .recent()
        .into_iter()
        .filter(|announcement| announcement.message.empty && !is_member(&announcement.name));
    let waiting = waiting
        .map(|announcement| JoiningCoordinatorView { name: announcement.name, address: announcement.message.address });
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|(id, _)| member_number(**id));
    ClusterView {
        leader: leader.map(|member| member.node.name.clone()),
        term: status.term,
        generation,
        applied: status.applied_index,
        level: Some(level.0),
        members: members
            .into_iter()
            .map(|(id, member)| CoordinatorView {
                name: member.node.name.clone(),
                address: member.node.address.clone(),
                leader: status.leader_id == Some(*id),
                spare: !member.voter,
                // The leader's own position counts entries that are not on its disk yet.
                matched: member.matched.filter(|_| !snapshot.stalled_disks.contains_key(&member.node.name)),
                disk_stalled_ms: (snapshot.stalled_disks.get(&member.node.name))
                    .map(|stalled| u64::try_from(stalled.as_millis()).unwrap_or(u64::MAX)),
                behind: behind(&member.node.name),
                apart: quarantined.get(id).map(|reason| to_view(*reason)),
                rolled_back: quarantined.get(id) == Some(&PeerQuarantineReason::RolledBack),
                diverged: snapshot.diverged.contains(&member.node.name),
                silent: levels.behind(&member.node.name, FeatureLevel::FIRST)
                    == Some(FeatureLevelUpgradeBlocker::Silent),
                certificate_ends: snapshot.certificates.get(&member.node.name).copied(),
                identity_error: snapshot.identity_errors.get(&member.node.name).cloned(),
                clock_skew_ms: snapshot.clock_skews.get(&member.node.name).copied(),
                slow_round_trip_ms: snapshot.slow_round_trips.get(&member.node.name).copied(),
                untrusted_by: snapshot.untrusted_by(&member.node.name),
            })
            .collect(),
        waiting: waiting.collect(),
        audit,
        // Left empty here. The leader's notifier later fills in the notification channels that are failing.
        mute: Vec::new(),
        now,
        revoked,
        revocation_ids,
        // Left empty here. `RecoveryStatus` later fills in the hosts that have seen a newer cluster state.
        hosts_ahead: Default::default(),
        restore_pending: None,
        recovery_obstacle: None,
    }
}

/// Lists the coordinators that count towards the quorum.
pub fn voters(log: &RaftLog<StateReplica>, snapshot: &ReachabilitySnapshot) -> Vec<VotingCoordinator> {
    let (status, quarantined) = (log.status(), log.quarantined().borrow().clone());
    let voters = status.members.iter().filter(|(_, member)| member.voter).map(|(id, member)| VotingCoordinator {
        name: member.node.name.clone(),
        address: member.node.address.clone(),
        site: snapshot.sites.get(&member.node.name).cloned(),
        is_up: snapshot.connected_hosts.contains_key(&member.node.name) && !quarantined.contains_key(id),
        is_leader: status.leader_id == Some(*id),
        missing_agents: snapshot.missing_agents.get(&member.node.name).cloned().unwrap_or_default(),
        unreachable_voters: snapshot.unreachable_voters.get(&member.node.name).cloned().unwrap_or_default(),
    });
    voters.collect()
}
