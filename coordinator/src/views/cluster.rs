//! The coordinators as they are shown.

use baton_engine::level::Level;
use baton_log::{Estranged, Log, node_id::member_number};
use baton_model::{
    time::Moment,
    view::{Behind, ClusterView, CoordinatorView, WaitingView},
};

use crate::{estranged::apart, greetings::Greetings, leader::reachability::Survey, replica::Replica};

/// `survey` has the coordinators' answers of a moment ago.
pub fn view(log: &Log<Replica>, greetings: &Greetings, survey: &Survey, now: Moment) -> ClusterView {
    let status = log.status();
    let leader = status.leader_id.and_then(|id| status.members.get(&id));
    let (generation, level, audit, revoked) = log.with(|replica| {
        let state = &replica.state;
        (state.generation, state.level, state.audit.trail.clone(), state.revoked.clone())
    });
    let revocation_ids = log.with(|replica| replica.state.revocation_ids.clone());
    let levels = &survey.levels;
    let estranged = log.estranged().borrow().clone();
    // The cluster's level never falls, so a coordinator that is silent now does not count as behind it.
    let behind = |name: &str| if level < Level::OURS { levels.behind(name, Level::OURS) } else { None };
    let is_member = |name: &str| status.members.values().any(|member| member.node.name == name);
    let waiting = greetings.heard().into_iter().filter(|greeted| greeted.said.empty && !is_member(&greeted.name));
    let waiting = waiting.map(|greeted| WaitingView { name: greeted.name, address: greeted.said.address });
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
                matched: member.matched,
                behind: behind(&member.node.name),
                apart: estranged.get(id).map(|why| apart(*why)),
                rolled_back: estranged.get(id) == Some(&Estranged::PutBack),
                diverged: survey.diverged.contains(&member.node.name),
                silent: levels.behind(&member.node.name, Level::FIRST) == Some(Behind::Silent),
                certificate_ends: survey.certificates.get(&member.node.name).copied(),
                clock_skew_ms: survey.clock_skews.get(&member.node.name).copied(),
                untrusted_by: survey.untrusted_by(&member.node.name),
            })
            .collect(),
        waiting: waiting.collect(),
        audit,
        // The leader's notifier adds them.
        mute: Vec::new(),
        now,
        revoked,
        revocation_ids,
        // See `RecoveryStatus`.
        hosts_ahead: Default::default(),
        restore_pending: None,
    }
}
