use super::*;

fn voter(name: &str) -> RaftMemberState {
    RaftMemberState { name: name.to_owned(), is_voter: true, is_up: true, lag: Some(0), ..RaftMemberState::default() }
}

/// Builds a membership in which `c1` to `cN` are voters and `c1` is the leader. `waiting` names the coordinators that
/// wait to be added.
fn membership(votes: u64, waiting: &[&str]) -> ClusterMembership {
    let number = |name: &str| name[1..].parse().expect("a number");
    let joining = |name: &&str| {
        let joining =
            JoiningCoordinator { node_id: number(name), address: format!("{name}:7400"), level: FeatureLevel(7) };
        ((*name).to_owned(), joining)
    };
    ClusterMembership {
        leader: 1,
        members: (1..=votes).map(|id| (id, voter(&format!("c{id}")))).collect(),
        waiting: waiting.iter().map(joining).collect(),
        removed: BTreeSet::new(),
        level: FeatureLevel(7),
        is_joint: false,
    }
}

fn add(names: &[&str]) -> MembershipChange {
    MembershipChange::Add(names.iter().map(|name| (*name).to_owned()).collect())
}

fn replace(old: &str, new: &str) -> MembershipChange {
    MembershipChange::Replace { old: old.to_owned(), new: new.to_owned() }
}

fn remove(names: &[&str], down_to: usize) -> MembershipChange {
    MembershipChange::Remove { names: names.iter().map(|name| (*name).to_owned()).collect(), down_to }
}

fn preview_text(membership: &ClusterMembership, change: &MembershipChange) -> String {
    membership.preview(change).map_or_else(|fault| fault.to_string(), |text| text.join(" "))
}

#[test]
fn fourth_coordinator_stays_learner_until_fifth_joins() {
    let mut cluster = membership(3, &["c4", "c5"]);
    let fourth = preview_text(&cluster, &add(&["c4"]));
    let expected = "c4 at c4:7400 joins and receives the log. Unchanged afterwards (voters: 3, tolerated failures: 1). c4 \
     stays a non-voter: an even number of voters tolerates no more failures.";
    assert_eq!(fourth, expected);
    cluster.members.insert(4, RaftMemberState { is_voter: false, ..voter("c4") });
    let fifth = preview_text(&cluster, &add(&["c5"]));
    let expected = "c5 at c5:7400 joins and receives the log. c4 and c5 become voters. Changes from (voters: 3, tolerated \
     failures: 1) to (voters: 5, tolerated failures: 2).";
    assert_eq!(fifth, expected);
}

#[test]
fn member_with_lost_disk_is_removed_before_rejoining() {
    let mut cluster = membership(3, &["c2"]);
    let refused = preview_text(&cluster, &replace("c2", "c2"));
    assert!(refused.starts_with("BTN-0198 cannot replace c2: it is still a voter with its original disk"), "{refused}");
    // The remedy explains how to proceed after a disk was lost or rolled back.
    assert!(refused.contains("was rolled back, start it with an empty data directory"), "{refused}");
    let lost = RaftMemberState { disk_lost: true, is_up: false, ..voter("c2") };
    cluster.members.insert(2, lost);
    assert!(preview_text(&cluster, &add(&["c2"])).contains("baton cluster replace c2"));
    let expected = "c2 is removed. c2 at c2:7400 joins and receives the log. c2 becomes a voter. Unchanged afterwards \
     (voters: 3, tolerated failures: 1).";
    assert_eq!(preview_text(&cluster, &replace("c2", "c2")), expected);
    // Walk through the replacement step by step. Each step depends only on the current membership, not on which leader
    // took the previous step.
    cluster.members.remove(&2);
    let node = RaftNode { name: "c2".to_owned(), address: "c2:7400".to_owned() };
    assert_eq!(cluster.next_step(&replace("c2", "c2"), true), Ok(MembershipStep::AddLearner(2, node)));
    cluster.members.insert(2, RaftMemberState { is_voter: false, lag: Some(5_000), ..voter("c2") });
    let behind = MembershipStep::Wait(2, "c2 is 5000 log entries behind".to_owned());
    assert_eq!(cluster.next_step(&replace("c2", "c2"), true), Ok(behind));
    cluster.members.insert(2, RaftMemberState { is_voter: false, ..voter("c2") });
    assert_eq!(cluster.next_step(&replace("c2", "c2"), true), Ok(MembershipStep::SetVoters([1, 2, 3].into())));
    cluster.members.insert(2, voter("c2"));
    assert_eq!(cluster.next_step(&replace("c2", "c2"), true), Ok(MembershipStep::Done));
}

#[test]
fn replacement_of_disk_is_not_done_before_voter_responds_to_leader() {
    let mut cluster = membership(3, &[]);
    for silent in [RaftMemberState { lag: None, ..voter("c2") }, RaftMemberState { is_up: false, ..voter("c2") }] {
        cluster.members.insert(2, silent);
        let wait = MembershipStep::Wait(2, "c2 has not responded to the leader".to_owned());
        assert_eq!(cluster.next_step(&replace("c2", "c2"), true), Ok(wait));
    }
}

#[test]
fn replacing_leader_transfers_leadership_before_swapping_voters() {
    let cluster = membership(3, &["c4"]);
    let expected = "c4 at c4:7400 joins and receives the log. c2 becomes the leader. c4 becomes a voter, and c1 is \
     removed. Unchanged afterwards (voters: 3, tolerated failures: 1).";
    assert_eq!(preview_text(&cluster, &replace("c1", "c4")), expected);
    assert!(
        preview_text(&cluster, &replace("c7", "c4"))
            .starts_with("BTN-0150 coordinator c7 does not exist (members: c1, c2, c3).")
    );
    let mut pair = membership(2, &[]);
    pair.members.insert(3, RaftMemberState { is_voter: false, ..voter("c3") });
    assert_eq!(
        pair.next_step(&replace("c2", "c3"), true),
        Ok(MembershipStep::SetVoters([1, 3].into())),
        "the cluster keeps two voters"
    );
}

#[test]
fn sole_voter_transfers_leadership_to_its_replacement() {
    let expected = "c4 at c4:7400 joins and receives the log. c4 becomes a voter. c4 becomes the leader. c1 is removed. \
     Unchanged afterwards (voters: 1, tolerated failures: 0).";
    assert_eq!(preview_text(&membership(1, &["c4"]), &replace("c1", "c4")), expected);
}

#[test]
fn reducing_fault_tolerance_requires_explicit_confirmation_flag() {
    let mut cluster = membership(3, &[]);
    assert!(preview_text(&cluster, &remove(&["c3"], 0)).contains(
        "BTN-0196 this change reduces the number of tolerated coordinator failures from 1 to 0. To \
             accept that, pass --down-to 2 (the number of coordinators that remain)."
    ));
    assert!(preview_text(&cluster, &remove(&["c3"], 2)).starts_with("c3 is removed. Changes from (voters: 3"));
    // A member that is down adds nothing to the fault tolerance.
    cluster.members.get_mut(&3).expect("c3").is_up = false;
    assert!(preview_text(&cluster, &remove(&["c3"], 0)).starts_with("c3 is removed."));
    assert!(
        preview_text(&cluster, &remove(&["c2"], 2))
            .starts_with("BTN-0200 cannot change the membership: only 1 of the 2 remaining coordinators are up.")
    );
    assert!(preview_text(&membership(1, &[]), &remove(&["c1"], 0)).starts_with("BTN-0200"));
    // Removing a learner does not reduce fault tolerance. A learner can also take the place of a removed voter.
    let mut spare = membership(3, &[]);
    spare.members.insert(4, RaftMemberState { is_voter: false, ..voter("c4") });
    assert!(preview_text(&spare, &remove(&["c4"], 0)).starts_with("c4 is removed. Unchanged afterwards"));
    assert_eq!(spare.next_step(&remove(&["c2"], 0), true), Ok(MembershipStep::SetVoters([1, 3, 4].into())));
}

/// An operator may name an existing voter as the replacement by mistake, or the replacement may have joined already.
#[test]
fn existing_voter_cannot_replace_healthy_voter() {
    let refused = preview_text(&membership(3, &[]), &replace("c2", "c3"));
    assert!(
        refused.starts_with(
            "BTN-0196 this change reduces the number of tolerated coordinator failures from 1 to 0. Replace c2 with"
        ),
        "{refused}"
    );
    let refused = preview_text(&membership(3, &[]), &replace("c1", "c3"));
    assert!(refused.starts_with("BTN-0196"), "{refused}");
    // Coordinator c2 is down, so removing it does not reduce the fault tolerance.
    let mut cluster = membership(3, &[]);
    cluster.members.get_mut(&2).expect("c2").is_up = false;
    assert_eq!(cluster.next_step(&replace("c2", "c3"), false), Ok(MembershipStep::SetVoters([1, 3].into())));
    // Replacing c1 with the existing voter c3 is rejected, because c2 is down and the remaining voters would have no
    // quorum.
    let refused = preview_text(&cluster, &replace("c1", "c3"));
    assert!(refused.starts_with("BTN-0200") && !refused.contains("cluster remove"), "{refused}");
}

#[test]
fn interrupted_or_completed_membership_change_can_be_repeated() {
    let mut cluster = membership(4, &[]);
    cluster.members.get_mut(&4).expect("c4").is_voter = false;
    assert!(preview_text(&cluster, &remove(&["c5", "c4"], 0)).starts_with("BTN-0150 coordinator c5 does not exist "));
    cluster.removed.insert("c5".to_owned());
    assert!(preview_text(&cluster, &remove(&["c5", "c4"], 0)).starts_with("c4 is removed. Unchanged afterwards"));
    let completed = [remove(&["c5"], 0), replace("c5", "c3")].map(|change| preview_text(&cluster, &change));
    assert!(completed.iter().all(|text| text.starts_with("Nothing to do")), "{completed:?}");
}

#[test]
fn ineligible_coordinator_cannot_join_or_become_voter() {
    let mut cluster = membership(3, &[]);
    let hosts = ["db1", "db2", "db3", "db4", "db5"].map(str::to_owned).to_vec();
    cluster.members.insert(4, RaftMemberState { is_voter: false, unreachable_hosts: hosts, ..voter("c4") });
    let reason = "c4 has no session with the agents of db1, db2, db3, db4 and more".to_owned();
    cluster.members.insert(5, RaftMemberState { is_voter: false, ..voter("c5") });
    assert_eq!(cluster.next_step(&add(&["c4"]), true), Ok(MembershipStep::Wait(4, reason)));
    assert_eq!(cluster.next_step(&add(&["c5"]), true), Ok(MembershipStep::Done), "it is the fourth that could vote");
    let mut taken = membership(3, &["c9"]);
    taken.waiting.get_mut("c9").expect("a joining coordinator").node_id = 2;
    assert!(preview_text(&taken, &add(&["c9"])).starts_with("BTN-0197 c9 has member id 2, which c2 already uses."));
    let mut old = membership(3, &["c4"]);
    old.waiting.get_mut("c4").expect("a joining coordinator").level = FeatureLevel(4);
    assert!(preview_text(&old, &add(&["c4"])).starts_with("BTN-0201 cannot add c4: it runs an older version"));
    assert!(preview_text(&old, &add(&["c8"])).starts_with("BTN-0195 c8 is not waiting to join the cluster."));
}

#[test]
fn replacement_becomes_voter_in_preference_to_other_learners() {
    let mut cluster = membership(3, &[]);
    cluster.members.extend([4, 5].map(|id| (id, RaftMemberState { is_voter: false, ..voter(&format!("c{id}")) })));
    assert_eq!(cluster.next_step(&replace("c2", "c5"), false), Ok(MembershipStep::SetVoters([1, 3, 5].into())));
}

#[test]
fn learner_with_outdated_node_id_rejoins() {
    let mut cluster = membership(3, &["c4"]);
    let outdated = baton_log::node_id::generate(4);
    cluster.members.insert(outdated, RaftMemberState { is_voter: false, disk_lost: true, ..voter("c4") });
    assert_eq!(cluster.next_step(&replace("c2", "c4"), true), Ok(MembershipStep::RemoveLearner(outdated)));
}
