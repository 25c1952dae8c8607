//! Sends agents the part of their host in each of its groups, whenever it has changed and in every new session.
//!
//! An assignment follows from the state, whether or not a run is open. The dispatcher's loop sends
//! it before the orders that follow from the same state, so that nothing is started on a host that
//! still considers itself a standby.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use baton_engine::{assign, state};
use baton_log::Log;
use baton_model::{
    assignment::{Assigning, Assignment, GROUPS_MAX, Part},
    fence::Fence,
    ids::{Epoch, GroupName, HostName},
    plan::Kind,
};
use baton_wire::assignment::assign as message;

use super::LeaseRenewal;
use crate::{
    aside, definitions,
    replica::Replica,
    sessions::{SessionId, Sessions},
};

/// What the assigner remembers in one leader term.
#[derive(Default)]
pub struct Assigner {
    /// The assignments of each group's hosts, with the data from which they were made.
    made: BTreeMap<GroupName, Made>,
    /// Hosts, with the groups that have an assignment for them.
    groups: BTreeMap<HostName, BTreeSet<GroupName>>,
    /// What was last sent in a host's session. A new session gets everything again.
    told: HashMap<HostName, Told>,
    /// Hosts whose assignments have changed.
    changed: BTreeSet<HostName>,
}

struct Made {
    revision: u64,
    /// The index of the group's definition.
    defined: u64,
    epoch: Epoch,
    yielding: bool,
    hosts: BTreeMap<HostName, Assignment>,
    /// Hosts of a group whose primary is not confirmed. They get no assignments at all, and keep
    /// their last ones.
    silent: BTreeSet<HostName>,
    /// Hosts of a group whose file is no longer understood. For this group alone they keep their
    /// last assignment.
    unread: BTreeSet<HostName>,
    /// The group was removed, and its hosts are told so.
    removed: bool,
}

impl Made {
    /// The assignment for hosts of a removed group. If the group were only missing in their list,
    /// that would mean that the role is elsewhere, and the agents would stop components that serve.
    fn released(group: &GroupName, removed: &state::Removed, hosts: &BTreeSet<HostName>) -> Self {
        let free = Assignment {
            group: group.clone(),
            epoch: removed.epoch,
            index: 0,
            member: None,
            part: Part::Shared,
            lease: None,
            components: Vec::new(),
            forced: false,
        };
        Self {
            revision: removed.revision,
            defined: 0,
            epoch: removed.epoch,
            yielding: false,
            hosts: hosts.iter().map(|host| (host.clone(), free.clone())).collect(),
            silent: BTreeSet::new(),
            unread: BTreeSet::new(),
            removed: true,
        }
    }
}

struct Told {
    session: SessionId,
    index: u64,
    list: List,
}

/// The assignments of a host, as far as they are known.
#[derive(Debug, Clone, PartialEq)]
struct List {
    assignments: Vec<Assignment>,
    /// If this is false, the host keeps its last assignment for every group that is not in the list.
    is_whole: bool,
}

impl Assigner {
    /// Updates everything that has changed in the state. Groups are read outside of its lock, so
    /// that entries need not wait for it. Returns the index up to which it has looked.
    pub fn look(&mut self, log: &Log<Replica>) -> u64 {
        let (changed, removed, index, anew) = log.with(|replica| {
            let removed = removed(&replica.state, &self.made);
            let changed: Vec<(GroupName, state::Group, bool, bool)> = replica
                .state
                .groups
                .iter()
                .filter_map(|(name, group)| {
                    let yielding = assign::yielding(&replica.state, name);
                    let now = (group.revision, group.epoch, yielding);
                    let known = self.made.get(name).map(|known| (known.revision, known.epoch, known.yielding));
                    let forced =
                        yielding && replica.state.open_run(name).is_some_and(|run| run.plan.kind == Kind::Forced);
                    (known != Some(now)).then(|| (name.clone(), group.clone(), yielding, forced))
                })
                .collect();
            (changed, removed, replica.state.index, replica.state.anew)
        });
        for (name, released) in removed {
            self.replace(&name, Some(released));
        }
        for (name, group, yielding, forced) in changed {
            let (mut silent, mut unread) = (BTreeSet::new(), BTreeSet::new());
            let hosts = match definitions::group_of(&group) {
                // The group's primary is not confirmed, so nobody knows the parts of its hosts.
                _ if group.unsettled.is_some() => {
                    if group.silences_hosts(anew) {
                        silent = group.definition.hosts.clone();
                    }
                    BTreeMap::new()
                }
                Ok(parsed) => {
                    let situation = definitions::situation_of(&group);
                    let part = |member: Option<&_>| assign::part(&group, yielding, member);
                    let mut hosts = aside::now(|| baton_planner::assign::assignments(&parsed, &situation, part));
                    hosts.values_mut().for_each(|host| host.forced = forced && host.part == Part::Yielding);
                    hosts
                }
                Err(fault) => {
                    tracing::error!(group = %name, %fault, "its hosts are told nothing of it, and go by what they were told last");
                    unread = left_alone(&group);
                    BTreeMap::new()
                }
            };
            let (revision, defined, epoch) = (group.revision, group.defined, group.epoch);
            self.replace(
                &name,
                Some(Made { revision, defined, epoch, yielding, hosts, silent, unread, removed: false }),
            );
        }
        index
    }

    fn replace(&mut self, name: &GroupName, made: Option<Made>) {
        let before = self.made.remove(name);
        let old: BTreeSet<HostName> = before.iter().flat_map(|made| made.hosts.keys().cloned()).collect();
        let new: BTreeSet<HostName> = made.iter().flat_map(|made| made.hosts.keys().cloned()).collect();
        for host in old.difference(&new) {
            if let Some(groups) = self.groups.get_mut(host) {
                groups.remove(name);
            }
        }
        for host in &new {
            self.groups.entry(host.clone()).or_default().insert(name.clone());
        }
        self.changed.extend(old.union(&new).cloned());
        if let Some(made) = made {
            self.made.insert(name.clone(), made);
        }
    }

    /// A session is new and has acknowledged the leader term, so it gets everything.
    pub fn greet(&mut self, host: &HostName) {
        self.changed.insert(host.clone());
    }

    /// Sends what has changed to the hosts whose session has acknowledged the leader term.
    pub fn send(
        &mut self,
        fence: Fence,
        acknowledged: impl Fn(&HostName) -> Option<SessionId>,
        sessions: &Sessions,
        lease_renewal: &LeaseRenewal,
    ) {
        for host in std::mem::take(&mut self.changed) {
            // A host without a session gets it when it connects.
            let Some(session) = acknowledged(&host) else { continue };
            let Some((list, defined)) = self.list(&host) else { continue };
            let told = self.told.get(&host).filter(|told| told.session == session && told.index >= defined);
            if told.is_some_and(|told| told.list == list) {
                continue;
            }
            // A primary may serve for a moment before its first renewal. So its lease counts as
            // granted before the assignment is sent.
            for assignment in list.assignments.iter().filter(|assignment| assignment.part == Part::Primary) {
                if let Some(lease) = &assignment.lease {
                    lease_renewal.promise(&assignment.group, &host, lease);
                }
            }
            let indexed = list.assignments.iter().map(|one| Assignment { index: fence.index, ..one.clone() });
            let (request, assignments) = (sessions.next_request(), indexed.collect());
            let assigning = Assigning { request, fence, assignments, is_whole: list.is_whole };
            if sessions.send(&host, session, message(&assigning)) {
                self.told.insert(host, Told { session, index: fence.index, list });
            }
        }
    }

    /// The host's assignments, and the index of the newest definition behind them. After each new
    /// definition the host gets its assignments again, even if they are the same: the index that it
    /// then reports shows that it knows the new file. `None` if nothing can be said.
    fn list(&self, host: &HostName) -> Option<(List, u64)> {
        // A list without the group would make the agent stop components that serve there.
        if self.made.values().any(|made| made.silent.contains(host)) {
            return None;
        }
        let groups = self.groups.get(host).into_iter().flatten();
        let made: Vec<&Made> = groups.filter_map(|group| self.made.get(group)).collect();
        let assignments = made.iter().filter_map(|made| made.hosts.get(host).cloned()).collect();
        let assignments = within_limit(host, assignments);
        let is_whole = !self.made.values().any(|made| made.unread.contains(host));
        if !is_whole && assignments.is_empty() {
            return None;
        }
        let defined = made.iter().map(|made| made.defined).max().unwrap_or(0);
        Some((List { assignments, is_whole }, defined))
    }
}

/// Groups that were removed, and whose hosts must still be told.
fn removed(state: &state::State, made: &BTreeMap<GroupName, Made>) -> Vec<(GroupName, Made)> {
    let is_new = |name: &GroupName| made.get(name).is_none_or(|made| !made.removed);
    let new = state.removed.iter().filter(|(name, _)| is_new(name));
    let released = new.map(|(name, removed)| {
        // Before level 4 the log does not say which hosts the group had, but the leader of that time knows it.
        let known = made.get(name).into_iter().flat_map(|made| made.hosts.keys());
        let hosts: BTreeSet<HostName> = removed.hosts.iter().chain(known).cloned().collect();
        (name.clone(), Made::released(name, removed, &hosts))
    });
    released.collect()
}

/// Hosts for which a list without this group would be harmful, because the group's file is no longer
/// understood. With a lease these are its holders: they would stop components that serve, while the other
/// hosts go on guarding exclusive ones. Without a lease nobody knows where exclusive components are.
fn left_alone(group: &state::Group) -> BTreeSet<HostName> {
    match group.definition.lease {
        Some(_) => assign::holders(group).cloned().collect(),
        None => group.definition.hosts.clone(),
    }
}

/// An agent that gets more groups than it accepts ends its session, and then serves none of them.
/// `baton apply` refuses more, except for groups that were stored before. Groups in which the host
/// may serve are always included, and removed groups come last.
fn within_limit(host: &HostName, mut assignments: Vec<Assignment>) -> Vec<Assignment> {
    if assignments.len() > GROUPS_MAX {
        tracing::error!(%host, groups = assignments.len(), "it is told of {GROUPS_MAX} groups, of all in which it may serve");
        assignments.sort_by_key(|assignment| match assignment.part {
            Part::Primary | Part::Yielding => 0,
            Part::Shared if assignment.components.is_empty() => 2,
            Part::Standby | Part::Shared => 1,
        });
        assignments.truncate(GROUPS_MAX);
    }
    assignments
}

#[cfg(test)]
mod tests {
    use baton_engine::{
        apply::{Position, apply},
        command::{Answer, Command, Proposal},
        level::Level,
    };
    use baton_model::{
        author::{Actor, Author},
        time::Moment,
    };

    use super::*;
    use crate::definitions::tests::{UNFENCED, stored};

    #[test]
    fn a_group_that_is_no_longer_understood_leaves_alone_who_serves_there_and_not_its_neighbours() {
        let runbook = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
        let names = |file: &str| -> Vec<String> {
            left_alone(&stored(file, runbook).1).iter().map(ToString::to_string).collect()
        };
        assert_eq!(names(UNFENCED), ["db1", "db2"]);
        let leased = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        assert_eq!(names(&leased), ["db1"], "the standby is told a list without it");
    }

    /// The host belongs to two groups. The file of one is no longer understood, and the role of the
    /// other leaves the host: its primary must learn that it has to yield.
    #[test]
    fn who_serves_in_a_group_that_is_no_longer_understood_hears_of_its_other_groups() {
        let host: HostName = "db1".parse().expect("a name");
        let (known, unread): (GroupName, GroupName) =
            ("known".parse().expect("a name"), "unread".parse().expect("a name"));
        let yields = Assignment {
            group: known.clone(),
            epoch: Epoch(1),
            index: 0,
            member: None,
            part: Part::Yielding,
            lease: None,
            components: Vec::new(),
            forced: false,
        };
        let made = |hosts: BTreeMap<HostName, Assignment>| Made {
            revision: 1,
            defined: 7,
            epoch: Epoch(1),
            yielding: true,
            hosts,
            silent: BTreeSet::new(),
            unread: BTreeSet::new(),
            removed: false,
        };
        let mut assigner = Assigner::default();
        let none = || made(BTreeMap::new());
        assigner.replace(&unread, Some(Made { unread: BTreeSet::from([host.clone()]), ..none() }));
        assert_eq!(assigner.list(&host), None, "there is nothing to say");
        assigner.replace(&known, Some(made(BTreeMap::from([(host.clone(), yields.clone())]))));
        let amended = List { assignments: vec![yields.clone()], is_whole: false };
        assert_eq!(assigner.list(&host), Some((amended, 7)));
        // The file was corrected, and no longer names the host.
        assigner.replace(&unread, Some(none()));
        assert_eq!(assigner.list(&host), Some((List { assignments: vec![yields], is_whole: true }, 7)));
        // If a group's primary is not confirmed, the host gets no assignments at all.
        assigner.replace(&unread, Some(Made { silent: BTreeSet::from([host.clone()]), ..none() }));
        assert_eq!(assigner.list(&host), None);
    }

    #[test]
    fn a_host_of_too_many_groups_is_told_of_those_in_which_it_may_serve() {
        let host: HostName = "h1".parse().expect("a name");
        let told = |number: usize, part: Part| Assignment {
            group: format!("g{number}").parse().expect("a name"),
            epoch: Epoch(1),
            index: 0,
            member: None,
            part,
            lease: None,
            components: Vec::new(),
            forced: false,
        };
        let all: Vec<Assignment> = (0..GROUPS_MAX).map(|number| told(number, Part::Standby)).collect();
        assert_eq!(within_limit(&host, all.clone()), all);
        let more: Vec<Assignment> = all.into_iter().chain([told(999, Part::Primary)]).collect();
        let kept = within_limit(&host, more);
        assert_eq!((kept.len(), kept[0].group.as_str()), (GROUPS_MAX, "g999"));
    }

    /// The next leader has never seen the group.
    #[test]
    fn a_group_that_is_removed_lets_its_hosts_go_whoever_leads_then() {
        let (group, stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let groups = BTreeMap::from([(group.name.clone(), stored)]);
        let mut state = state::State { level: Level::OURS, index: 1, groups, ..state::State::default() };
        let author = Author { who: Actor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
        let command = Command::RemoveGroup { group: group.name.clone() };
        let answer = apply(&mut state, Position { index: 2, term: 1 }, &Proposal { author, request: None, command });
        assert_eq!(answer, Answer::Done);
        let mut made: BTreeMap<GroupName, Made> = removed(&state, &BTreeMap::new()).into_iter().collect();
        let told: Vec<(&str, Part, usize)> = made[&group.name]
            .hosts
            .iter()
            .map(|(host, told)| (host.as_str(), told.part, told.components.len()))
            .collect();
        assert_eq!(told, [("db1", Part::Shared, 0), ("db2", Part::Shared, 0)]);
        assert!(removed(&state, &made).is_empty(), "it is made once");
        // Below that level only the former leader remembers the group's hosts.
        state.removed.get_mut(&group.name).expect("it was removed").hosts.clear();
        made.get_mut(&group.name).expect("it was made").removed = false;
        assert_eq!(removed(&state, &made)[0].1.hosts.len(), 2);
    }
}
