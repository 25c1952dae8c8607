//! Detects that an agent has seen newer state than the leader, by comparing the highest epochs, run numbers and log
//! positions that each knows.

use baton_engine::state::ReplicatedState;
use baton_model::{
    fence::LeaderTerm,
    ids::{GroupName, HostName},
};
use baton_proto::v1::{GroupMarks, HighWaterMarks};

pub(super) struct LeaderIdentity {
    pub cluster_id: Option<String>,
    pub term: LeaderTerm,
    /// Unknown while the leader is leaving the cluster, or after it has stepped down.
    pub name: Option<String>,
}

/// Returns evidence that a host has seen newer state than the leader. The text is a phrase to print after the host's
/// name.
pub(super) fn find(state: &ReplicatedState, leader: &LeaderIdentity, marks: &HighWaterMarks) -> Option<String> {
    // A restored backup is expected to be outdated, so newer state on a host is not a conflict.
    if state.is_provisional() {
        return None;
    }
    marks.groups.iter().find_map(|group| in_group(state, group)).or_else(|| in_cluster(state, leader, marks))
}

fn in_group(state: &ReplicatedState, marks: &GroupMarks) -> Option<String> {
    let (epoch, last_run) = recorded_numbers(state, marks)?;
    let GroupMarks { group, epoch: seen_epoch, last_run: seen_run, .. } = marks;
    if *seen_epoch > epoch {
        return Some(format!("has seen epoch {seen_epoch} of {group}, and the coordinators are at epoch {epoch}"));
    }
    (*seen_run > last_run).then(|| format!("has seen run {group}-{seen_run}, which the coordinators do not know"))
}

fn in_cluster(state: &ReplicatedState, leader: &LeaderIdentity, marks: &HighWaterMarks) -> Option<String> {
    let HighWaterMarks { cluster_id, generation, term, index, .. } = marks;
    let own = leader.term;
    if *generation != own.generation {
        return (*generation > own.generation)
            .then(|| format!("has seen generation {generation}, and the coordinators are at {}", own.generation));
    }
    if !cluster_id.is_empty() && leader.cluster_id.as_ref().is_some_and(|id| id != cluster_id) {
        return Some("belongs to another cluster, or to an earlier one with this name".to_owned());
    }
    let other_leader = leader.name.as_deref().filter(|name| *name != marks.leader);
    if *term > own.term || *term == own.term && other_leader.is_some() {
        let name = leader.name.as_deref().unwrap_or("this coordinator");
        return Some(format!("followed {} in term {term}, and {name} leads in term {}", marks.leader, own.term));
    }
    (*index > state.index).then(|| format!("has seen log index {index}, and the coordinators are at {}", state.index))
}

/// The group's epoch and last run number. `None` if the state does not know the group.
pub(super) fn recorded_numbers(state: &ReplicatedState, marks: &GroupMarks) -> Option<(u64, u64)> {
    let name = GroupName::new(marks.group.as_str()).ok()?;
    let present = state.groups.get(&name).map(|group| (group.epoch.0, group.last_run));
    present.or_else(|| state.removed.get(&name).map(|removed| (removed.epoch.0, removed.last_run)))
}

/// Returns the groups to block because this host has seen newer state than the coordinators. A group is included only
/// if the host belongs to it and reports on it, so that an agent cannot block unrelated groups.
pub(super) fn affected_groups<'a>(
    state: &'a ReplicatedState,
    host: &'a HostName,
    marks: &'a HighWaterMarks,
) -> impl Iterator<Item = GroupName> + 'a {
    let known = marks.groups.iter().filter_map(|marks| GroupName::new(marks.group.as_str()).ok());
    known.filter(|name| state.groups.get(name).is_some_and(|group| group.definition.hosts.contains(host)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    /// Returns a state with the group `shop` at epoch 1 after 4 runs. Also returns an agent's report of the highest
    /// counters that it has seen, which matches that state.
    pub fn in_agreement() -> (ReplicatedState, HighWaterMarks) {
        let (group, mut shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        shop.last_run = 4;
        let groups =
            vec![GroupMarks { group: "shop".to_owned(), epoch: shop.epoch.0, last_run: 4, primary: String::new() }];
        let state = ReplicatedState {
            index: 50,
            generation: 2,
            groups: [(group.name, shop)].into(),
            ..ReplicatedState::default()
        };
        let (cluster_id, leader) = ("aa".to_owned(), "c1".to_owned());
        (state, HighWaterMarks { cluster_id, generation: 2, term: 7, leader, index: 50, groups })
    }

    #[test]
    fn conflict_is_reported_only_if_agent_saw_newer_state_than_leader() {
        type Case = (fn(&mut HighWaterMarks), Option<&'static str>);
        let cases: [Case; 12] = [
            (|_| {}, None),
            (|marks| *marks = HighWaterMarks::default(), None),
            (|marks| (marks.generation, marks.term, marks.index) = (1, 99, 999), None),
            (|marks| marks.cluster_id.clear(), None),
            (
                |marks| marks.groups[0] = GroupMarks { group: "other".to_owned(), epoch: 9, ..GroupMarks::default() },
                None,
            ),
            (|marks| marks.generation = 3, Some("generation 3")),
            (|marks| marks.cluster_id = "bb".to_owned(), Some("another cluster")),
            (|marks| marks.term = 8, Some("in term 8")),
            (|marks| marks.leader = "c2".to_owned(), Some("followed c2 in term 7")),
            (|marks| marks.index = 51, Some("index 51")),
            (|marks| marks.groups[0].epoch = 2, Some("epoch 2 of shop")),
            (|marks| (marks.generation, marks.groups[0].last_run) = (1, 5), Some("run shop-5")),
        ];
        let term = LeaderTerm { generation: 2, term: 7 };
        let leader = LeaderIdentity { cluster_id: Some("aa".to_owned()), term, name: Some("c1".to_owned()) };
        for (change, expected) in cases {
            let (state, mut marks) = in_agreement();
            change(&mut marks);
            let found = find(&state, &leader, &marks);
            assert_eq!(found.is_some(), expected.is_some(), "{marks:?}: {found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()), "{marks:?}");
        }
        let (state, marks) = in_agreement();
        assert_eq!(find(&state, &LeaderIdentity { name: None, ..leader }, &marks), None);
    }

    #[test]
    fn newer_state_reported_by_host_affects_only_its_own_groups() {
        let (state, marks) = in_agreement();
        let count = |host: &str| affected_groups(&state, &host.parse().expect("a name"), &marks).count();
        assert_eq!([count("db1"), count("stranger")], [1, 0]);
    }
}
