//! Tells each agent which role its host has in every group. These role assignments are sent on every change and in
//! every new session.
//!
//! Role assignments are derived from the replicated state, whether or not a run is active. The dispatcher sends them
//! before any tasks derived from the same state, so that nothing is started on a host that still considers itself a
//! standby.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use baton_engine::{assign, lease, state};
use baton_log::RaftLog;
use baton_model::{
    assignment::{GROUPS_MAX, HostRole, RoleAssignment, RoleAssignmentList, SupervisionSettings},
    fence::FencingToken,
    ids::{Epoch, GroupName, HostName, MemberName},
    plan::RunbookKind,
    replication::CommitQuorum,
    time::Moment,
};
use baton_wire::assignment::assign as message;

use super::{renewal::LeaseRenewalManager, start_steps};
use crate::{
    agents::sessions::{AgentSessionRegistry, SessionId},
    blocking,
    state::{definitions, replica::StateReplica},
};

/// Computes each host's role assignments and sends them to the agents during one leader term.
#[derive(Default)]
pub struct RoleAssignmentSender {
    /// The role assignments of each group's hosts, with the inputs they were computed from.
    cache: BTreeMap<GroupName, CachedRoleAssignments>,
    /// For each host, the sorted groups in which it has a role assignment.
    groups: BTreeMap<HostName, Vec<GroupName>>,
    /// The role assignments last sent to each host. A new session receives them all again.
    sent: HashMap<HostName, SentRoleAssignments>,
    /// Hosts whose role assignments have changed and must be sent.
    changed: BTreeSet<HostName>,
}

struct CachedRoleAssignments {
    revision: u64,
    /// See [`index_to_confirm`].
    definition_index: u64,
    /// The other inputs of [`assign::supervision`] that change without a new revision.
    supervision: (Option<CommitQuorum>, bool),
    epoch: Epoch,
    yielding: bool,
    /// See [`assign::replaced_members`].
    replaced: BTreeMap<MemberName, Moment>,
    hosts: BTreeMap<HostName, Arc<RoleAssignment>>,
    /// Hosts that must receive no new role assignments, for any group, and so keep their last ones. After a disaster
    /// recovery, this lists all of the group's hosts until its primary is confirmed. Otherwise it is empty.
    withheld_hosts: BTreeSet<HostName>,
    /// Hosts of a group whose stored YAML no longer parses. They keep their last role assignment for this group, but
    /// still get updates for other groups.
    unparsable_group_hosts: BTreeSet<HostName>,
    /// Whether the group was removed. Its role assignments then only tell the agents to stop managing it.
    removed: bool,
}

impl CachedRoleAssignments {
    /// Builds role assignments that tell agents to stop managing a removed group. If the group were simply omitted, the
    /// agents would assume that the primary role has moved, and would stop the components that are running.
    fn released(group: &GroupName, removed: &state::RemovedGroup, hosts: &BTreeSet<HostName>) -> Self {
        let release = RoleAssignment {
            group: group.clone(),
            epoch: removed.epoch,
            index: 0,
            member: None,
            part: HostRole::Shared,
            lease: None,
            components: Vec::new(),
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        Self {
            revision: removed.revision,
            supervision: Default::default(),
            definition_index: 0,
            epoch: removed.epoch,
            yielding: false,
            replaced: BTreeMap::new(),
            hosts: share_equal(hosts.iter().map(|host| (host.clone(), release.clone()))),
            withheld_hosts: BTreeSet::new(),
            unparsable_group_hosts: BTreeSet::new(),
            removed: true,
        }
    }
}

struct SentRoleAssignments {
    session: SessionId,
    index: u64,
    list: HostRoleAssignments,
}

/// The role assignments of one host. The list may be incomplete.
#[derive(Debug, Clone, PartialEq)]
struct HostRoleAssignments {
    assignments: Vec<RoleAssignment>,
    /// Whether the list covers all of the host's groups. If false, the host keeps its last role assignment for every
    /// unlisted group.
    is_complete: bool,
}

impl RoleAssignmentSender {
    /// Recomputes the role assignments of the groups that have changed, and returns the Raft log index of the state
    /// that was read. Group files are parsed outside the state lock, so that applying log entries is not delayed.
    pub fn refresh(&mut self, log: &RaftLog<StateReplica>) -> u64 {
        let (changed, removed, index, recovery) = log.with(|replica| {
            let removed = newly_removed_groups(&replica.state, &self.cache);
            let changed: Vec<_> = replica
                .state
                .groups
                .iter()
                .filter_map(|(name, group)| {
                    let yielding = assign::is_demoting(&replica.state, name);
                    let defined = index_to_confirm(group, replica.state.open_run(name));
                    let supervision = supervision_inputs(group);
                    let replaced = assign::replaced_members(group, replica.state.open_run(name));
                    let now = (group.revision, group.epoch, yielding, defined, &supervision, &replaced);
                    let known = self.cache.get(name).map(|own| {
                        (own.revision, own.epoch, own.yielding, own.definition_index, &own.supervision, &own.replaced)
                    });
                    let forced = yielding
                        && replica.state.open_run(name).is_some_and(|run| run.plan.kind == RunbookKind::Forced);
                    (known != Some(now)).then(|| (name.clone(), group.clone(), yielding, forced, defined, replaced))
                })
                .collect();
            (changed, removed, replica.state.index, replica.state.last_recovery)
        });
        for (name, released) in removed {
            self.replace(&name, released);
        }
        for (name, group, yielding, forced, defined, replaced) in changed {
            let (mut withheld_hosts, mut unparsable) = (BTreeSet::new(), BTreeSet::new());
            let hosts = match definitions::group_of(&group) {
                // The group's primary is unconfirmed, so the roles of its hosts are unknown.
                _ if group.unsettled.is_some() => {
                    if group.blocks_assignments(recovery) {
                        withheld_hosts = group.definition.hosts.clone();
                    }
                    BTreeMap::new()
                }
                Ok(parsed) => {
                    let situation = definitions::situation_of(&group);
                    let drained = log.with(|replica| replica.state.drained_members(&name));
                    let part = |member: Option<&_>| assign::host_role_with(&group, yielding, member);
                    let mut hosts = blocking::run_now(|| baton_planner::assign::assignments(&parsed, &situation, part));
                    hosts.values_mut().for_each(|host| host.forced = forced && host.part == HostRole::Yielding);
                    for (host, assignment) in &mut hosts {
                        assignment.supervision = SupervisionSettings {
                            server_probes: std::mem::take(&mut assignment.supervision.server_probes),
                            is_drained: assignment.member.as_ref().is_some_and(|member| drained.contains(member)),
                            start_steps: start_steps::plan(&group, &parsed, host, assignment).unwrap_or_default(),
                            ..assign::supervision(&group, host, assignment.member.as_ref())
                        };
                        if let Some(since) = assignment.member.as_ref().and_then(|member| replaced.get(member)) {
                            baton_planner::assign::add_replaced_components(
                                &parsed, &situation, host, *since, assignment,
                            );
                        }
                    }
                    for (host, standbys) in &group.replication.failsafe {
                        if let Some(assignment) = hosts.get_mut(host) {
                            assignment.failsafe_standbys = standbys.assigned.clone();
                        }
                    }
                    share_equal(hosts)
                }
                Err(fault) => {
                    tracing::error!(group = %name, %fault, "cannot parse the group file; its hosts keep their last assignments for this group");
                    unparsable = hosts_keeping_assignment(&group);
                    BTreeMap::new()
                }
            };
            let (revision, epoch) = (group.revision, group.epoch);
            self.replace(
                &name,
                CachedRoleAssignments {
                    revision,
                    definition_index: defined,
                    supervision: supervision_inputs(&group),
                    epoch,
                    yielding,
                    replaced,
                    hosts,
                    withheld_hosts,
                    unparsable_group_hosts: unparsable,
                    removed: false,
                },
            );
        }
        index
    }

    fn replace(&mut self, name: &GroupName, cached: CachedRoleAssignments) {
        let before = self.cache.remove(name);
        let old: BTreeSet<HostName> = before.iter().flat_map(|cached| cached.hosts.keys().cloned()).collect();
        let new: BTreeSet<HostName> = cached.hosts.keys().cloned().collect();
        for host in old.difference(&new) {
            if let Some(groups) = self.groups.get_mut(host) {
                groups.retain(|group| group != name);
            }
        }
        for host in &new {
            let groups = self.groups.entry(host.clone()).or_insert_with(|| Vec::with_capacity(1));
            if let Err(position) = groups.binary_search(name) {
                groups.insert(position, name.clone());
            }
        }
        self.changed.extend(old.union(&new).cloned());
        self.cache.insert(name.clone(), cached);
    }

    /// Marks a host for a full resend after its new session has acknowledged the leader term.
    pub fn mark_for_resend(&mut self, host: &HostName) {
        self.changed.insert(host.clone());
    }

    /// Sends changed role assignments to hosts whose session has acknowledged the leader term.
    pub fn send(
        &mut self,
        fence: FencingToken,
        acknowledged: impl Fn(&HostName) -> Option<SessionId>,
        sessions: &AgentSessionRegistry,
        lease_renewal: &LeaseRenewalManager,
    ) {
        for host in std::mem::take(&mut self.changed) {
            // Skip a disconnected host. It receives its role assignments when it connects.
            let Some(session) = acknowledged(&host) else { continue };
            let Some((list, defined)) = self.assignments_for(&host) else { continue };
            let sent = self.sent.get(&host).filter(|sent| sent.session == session && sent.index >= defined);
            if sent.is_some_and(|sent| sent.list == list) {
                continue;
            }
            // Record the lease as granted before telling a host that it is primary. The host may start serving right
            // away, before its first lease renewal.
            for assignment in list.assignments.iter().filter(|assignment| assignment.part == HostRole::Primary) {
                if let Some(lease) = &assignment.lease {
                    lease_renewal.record_grant(&assignment.group, &host, lease);
                }
            }
            let indexed = list.assignments.iter().map(|one| RoleAssignment { index: fence.index, ..one.clone() });
            let (request, assignments) = (sessions.next_request(), indexed.collect());
            let assigning = RoleAssignmentList { request, fence, assignments, is_complete: list.is_complete };
            if sessions.send(&host, session, message(&assigning)) {
                self.sent.insert(host, SentRoleAssignments { session, index: fence.index, list });
            }
        }
    }

    /// Returns the host's role assignments, and the Raft log index of the newest group file that they depend on.
    /// Returns `None` if no assignments may be sent to this host.
    ///
    /// The caller resends the assignments whenever that index increases, even if the roles are unchanged. The host's
    /// later reports then show the leader that the host has received the new group file.
    fn assignments_for(&self, host: &HostName) -> Option<(HostRoleAssignments, u64)> {
        // Send nothing if the primary of one of the host's groups is unconfirmed. A list without that group would make
        // the agent stop the group's running components.
        if self.cache.values().any(|cached| cached.withheld_hosts.contains(host)) {
            return None;
        }
        let groups = self.groups.get(host).into_iter().flatten();
        let cached: Vec<&CachedRoleAssignments> = groups.filter_map(|group| self.cache.get(group)).collect();
        let assignments = cached.iter().filter_map(|cached| cached.hosts.get(host).map(Arc::as_ref).cloned()).collect();
        let assignments = truncate_to_group_limit(host, assignments);
        let is_whole = !self.cache.values().any(|cached| cached.unparsable_group_hosts.contains(host));
        if !is_whole && assignments.is_empty() {
            return None;
        }
        let defined = cached.iter().map(|cached| cached.definition_index).max().unwrap_or(0);
        Some((HostRoleAssignments { assignments, is_complete: is_whole }, defined))
    }
}

fn supervision_inputs(group: &state::Group) -> (Option<CommitQuorum>, bool) {
    (group.has_quorum_fencing().then(|| group.replication.set.quorum()), group.is_primary_lost())
}

/// Stores equal assignments once. The hosts of a member usually have the same one.
fn share_equal(hosts: impl IntoIterator<Item = (HostName, RoleAssignment)>) -> BTreeMap<HostName, Arc<RoleAssignment>> {
    let mut latest = BTreeMap::new();
    let share = |(host, assignment): (HostName, RoleAssignment)| {
        let equal = latest.get(&assignment.member).filter(|known: &&Arc<RoleAssignment>| ***known == assignment);
        let shared = equal.cloned().unwrap_or_else(|| Arc::new(assignment));
        latest.insert(shared.member.clone(), shared.clone());
        (host, shared)
    };
    hosts.into_iter().map(share).collect()
}

/// Returns the Raft log index that the group's agents must confirm in their lease reports: that of its definition, of a
/// change of its failsafe standbys or suspensions, or of a wait for its leases. One wait can follow another without a
/// change of roles, as when a failover supersedes a run at its role transfer.
fn index_to_confirm(group: &state::Group, run: Option<&state::Run>) -> u64 {
    let waits = run.into_iter().flat_map(|run| run.steps.values()).filter_map(|step| match step.verdict {
        state::run::StepStatus::AwaitsLease { index, .. } => Some(index),
        _ => None,
    });
    group
        .replication
        .failsafe
        .values()
        .map(|standbys| standbys.index)
        .chain(waits)
        .fold(group.defined.max(group.suspension.index), u64::max)
}

/// Finds the removed groups whose hosts have not yet been told to stop managing them, and builds those role
/// assignments.
fn newly_removed_groups(
    state: &state::ReplicatedState,
    cached: &BTreeMap<GroupName, CachedRoleAssignments>,
) -> Vec<(GroupName, CachedRoleAssignments)> {
    let is_new = |name: &GroupName| cached.get(name).is_none_or(|cached| !cached.removed);
    let new = state.removed.iter().filter(|(name, _)| is_new(name));
    let released = new.map(|(name, removed)| {
        // Also add the hosts that this leader has cached for the group. An older Raft log format (below feature level
        // 4) does not record the hosts of a removed group, so they are known only to the coordinator that was leader at
        // the removal.
        let known = cached.get(name).into_iter().flat_map(|cached| cached.hosts.keys());
        let hosts: BTreeSet<HostName> = removed.hosts.iter().chain(known).cloned().collect();
        (name.clone(), CachedRoleAssignments::released(name, removed, &hosts))
    });
    released.collect()
}

/// Returns the hosts that must keep their last role assignment when the group file no longer parses.
///
/// If the group uses a lease, returns the hosts that hold it, because they would otherwise stop their running
/// components. If the group has no lease, returns all of its hosts, because any of them may run primary-only services.
fn hosts_keeping_assignment(group: &state::Group) -> BTreeSet<HostName> {
    match group.definition.lease {
        Some(_) => lease::lease_holders(group).cloned().collect(),
        None => group.definition.hosts.clone(),
    }
}

/// Truncates the role assignments to the maximum number of groups that an agent accepts. An agent that receives more
/// closes its session. Groups in which the host may serve are always kept, and removed groups are dropped first.
fn truncate_to_group_limit(host: &HostName, mut assignments: Vec<RoleAssignment>) -> Vec<RoleAssignment> {
    if assignments.len() > GROUPS_MAX {
        tracing::error!(%host, groups = assignments.len(), "host belongs to too many groups; sending only {GROUPS_MAX} assignments, including all groups in \
         which it may serve");
        assignments.sort_by_key(|assignment| match assignment.part {
            HostRole::Primary | HostRole::Yielding => 0,
            HostRole::Shared if assignment.components.is_empty() => 2,
            HostRole::Standby | HostRole::Shared => 1,
        });
        assignments.truncate(GROUPS_MAX);
    }
    assignments
}

#[cfg(test)]
mod tests {
    use baton_engine::{
        apply::{LogPosition, apply},
        command::{LogCommand, Proposal, ProposalResult},
        level::FeatureLevel,
    };
    use baton_model::{
        author::{ChangeActor, ChangeAuthor},
        time::Moment,
    };

    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    #[test]
    fn unparsable_group_file_revokes_role_assignments_except_on_possible_primaries() {
        let runbook = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
        let names = |file: &str| -> Vec<String> {
            hosts_keeping_assignment(&stored(file, runbook).1).iter().map(ToString::to_string).collect()
        };
        assert_eq!(names(UNFENCED), ["db1", "db2"]);
        let leased = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        assert_eq!(names(&leased), ["db1"], "the standby receives a list without the group");
    }

    /// The host belongs to two groups. The file of one group no longer parses, while the other group is moving its
    /// primary off the host. The host must still learn that it has to demote.
    #[test]
    fn unparsable_group_does_not_block_role_assignments_of_other_groups() {
        let host: HostName = "db1".parse().expect("a name");
        let (known, unparsable): (GroupName, GroupName) =
            ("known".parse().expect("a name"), "unread".parse().expect("a name"));
        let yields = RoleAssignment {
            group: known.clone(),
            epoch: Epoch(1),
            index: 0,
            member: None,
            part: HostRole::Yielding,
            lease: None,
            components: Vec::new(),
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let cached = |hosts: BTreeMap<HostName, RoleAssignment>| CachedRoleAssignments {
            revision: 1,
            definition_index: 7,
            supervision: Default::default(),
            epoch: Epoch(1),
            yielding: true,
            hosts: share_equal(hosts),
            replaced: BTreeMap::new(),
            withheld_hosts: BTreeSet::new(),
            unparsable_group_hosts: BTreeSet::new(),
            removed: false,
        };
        let mut assigner = RoleAssignmentSender::default();
        let none = || cached(BTreeMap::new());
        assigner.replace(
            &unparsable,
            CachedRoleAssignments { unparsable_group_hosts: BTreeSet::from([host.clone()]), ..none() },
        );
        assert_eq!(assigner.assignments_for(&host), None, "there is nothing to send");
        assigner.replace(&known, cached(BTreeMap::from([(host.clone(), yields.clone())])));
        let amended = HostRoleAssignments { assignments: vec![yields.clone()], is_complete: false };
        assert_eq!(assigner.assignments_for(&host), Some((amended, 7)));
        // Simulate a corrected group file that no longer lists the host.
        assigner.replace(&unparsable, none());
        assert_eq!(
            assigner.assignments_for(&host),
            Some((HostRoleAssignments { assignments: vec![yields], is_complete: true }, 7))
        );
        // If a group's primary is not confirmed, the host gets no assignments at all.
        assigner
            .replace(&unparsable, CachedRoleAssignments { withheld_hosts: BTreeSet::from([host.clone()]), ..none() });
        assert_eq!(assigner.assignments_for(&host), None);
    }

    #[test]
    fn host_in_too_many_groups_keeps_its_primary_role_assignments() {
        let host: HostName = "h1".parse().expect("a name");
        let sent = |number: usize, part: HostRole| RoleAssignment {
            group: format!("g{number}").parse().expect("a name"),
            epoch: Epoch(1),
            index: 0,
            member: None,
            part,
            lease: None,
            components: Vec::new(),
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let all: Vec<RoleAssignment> = (0..GROUPS_MAX).map(|number| sent(number, HostRole::Standby)).collect();
        assert_eq!(truncate_to_group_limit(&host, all.clone()), all);
        let more: Vec<RoleAssignment> = all.into_iter().chain([sent(999, HostRole::Primary)]).collect();
        let retained = truncate_to_group_limit(&host, more);
        assert_eq!((retained.len(), retained[0].group.as_str()), (GROUPS_MAX, "g999"));
    }

    /// A new leader has no cached role assignments for the removed group, so it must get the hosts from the Raft log.
    #[test]
    fn new_leader_tells_hosts_to_stop_managing_removed_group() {
        let (group, stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let groups = BTreeMap::from([(group.name.clone(), stored)]);
        let mut state = state::ReplicatedState {
            level: FeatureLevel::SUPPORTED,
            index: 1,
            groups,
            ..state::ReplicatedState::default()
        };
        let author = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
        let command = LogCommand::RemoveGroup { group: group.name.clone() };
        let answer = apply(&mut state, LogPosition { index: 2, term: 1 }, &Proposal { author, request: None, command });
        assert_eq!(answer, ProposalResult::Done);
        let mut cached: BTreeMap<GroupName, CachedRoleAssignments> =
            newly_removed_groups(&state, &BTreeMap::new()).into_iter().collect();
        let sent: Vec<(&str, HostRole, usize)> = cached[&group.name]
            .hosts
            .iter()
            .map(|(host, sent)| (host.as_str(), sent.part, sent.components.len()))
            .collect();
        assert_eq!(sent, [("db1", HostRole::Shared, 0), ("db2", HostRole::Shared, 0)]);
        assert!(newly_removed_groups(&state, &cached).is_empty(), "the release is computed only once");
        // Simulate an older cluster (below feature level 4). Its Raft log does not record the removed group's hosts, so
        // only the former leader knows them.
        state.removed.get_mut(&group.name).expect("a removed group").hosts.clear();
        cached.get_mut(&group.name).expect("a cache entry").removed = false;
        assert_eq!(newly_removed_groups(&state, &cached)[0].1.hosts.len(), 2);
    }
}
