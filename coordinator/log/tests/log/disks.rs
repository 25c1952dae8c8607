//! Lost and rolled-back disks, and clusters that replace an earlier one.

use std::collections::BTreeSet;
use std::time::Instant;

use baton_log::{
    PeerQuarantineReason, RaftApplication as _, RecoveredClusterInitialState, StorageOptions, node_id, read_archive,
    write_recovery_log,
};

use crate::disk::SimulatedDisk;
use crate::ledger::RecordingRaftApplication;
use crate::members::{
    TIMEOUT, TestCluster, TestNode, TestNodeStorage, block_on, long_election_timeouts, propose, wait_applied,
    wait_leadership,
};

/// Waits until the node's list of quarantined nodes equals `expected`.
fn wait_quarantined(member: &TestNode, expected: &[(u64, PeerQuarantineReason)]) {
    let mut quarantined = member.log().quarantined();
    let wait =
        quarantined.wait_for(|known| known.iter().map(|(id, reason)| (*id, *reason)).eq(expected.iter().copied()));
    let outcome = block_on(async { tokio::time::timeout(TIMEOUT, wait).await.map(|outcome| outcome.is_ok()) });
    assert_eq!(outcome, Ok(true), "{}: never {expected:?}", member.node.name);
}

/// Waits until the leader knows that node `id` has replicated the entry at `index`.
fn wait_matched(cluster: &TestCluster, id: u64, index: u64) {
    let deadline = Instant::now() + TIMEOUT;
    while cluster.leader().log().status().members[&id].matched < Some(index) {
        assert!(Instant::now() < deadline, "node {id} never has entry {index}");
        std::thread::yield_now();
    }
}

#[test]
fn node_with_wiped_disk_receives_no_log_entries() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    let (leader, old) = (cluster.leader().id, cluster.followers()[0].id);
    let index = cluster.propose(b"acknowledged by all").index;
    wait_matched(&cluster, old, index);
    let member = cluster.member_mut(old);
    member.lose_disk();
    let new = member.id;
    wait_quarantined(cluster.member(leader), &[(old, PeerQuarantineReason::DiskReplaced)]);
    wait_quarantined(cluster.member(new), &[(new, PeerQuarantineReason::DiskReplaced)]);
    cluster.propose(b"the others go on");
    assert_eq!(cluster.leader().id, leader);
    assert_eq!(cluster.member(new).log().status().last_index, 0);
}

#[test]
fn raft_node_keeps_its_id_across_restarts() {
    let mut cluster = TestCluster::on_disks(1, |_| {});
    cluster.propose(b"something");
    let member = cluster.member_mut(1);
    member.kill();
    member.options.node_id = node_id::generate(1);
    member.start();
    assert_eq!(member.log().id(), 1);

    member.lose_disk();
    member.kill();
    member.options.node_id = node_id::generate(1);
    member.start();
    assert_eq!(member.log().id(), member.id, "an empty log keeps a generated id too");
}

#[test]
fn membership_change_based_on_outdated_membership_is_refused() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    let (leader, spare) = (cluster.leader().id, cluster.add(4).node.clone());
    let log = cluster.member(leader).log();
    let before = log.status().membership_version;
    block_on(log.add_learner(4, spare, TIMEOUT)).expect("a fourth node is added");
    block_on(log.change_members_if(before, [leader].into(), TIMEOUT)).expect_err("the members have changed");
    assert_eq!(log.status().members.values().filter(|member| member.voter).count(), 3);
}

#[test]
fn removed_voter_learns_that_it_was_removed() {
    let mut cluster = TestCluster::on_disks(3, |_| {});
    let removed = cluster.followers()[0].id;
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, removed, index);
    cluster.member_mut(removed).kill();
    let others = [1, 2, 3].into_iter().filter(|id| *id != removed).collect();
    block_on(cluster.leader().log().change_members(others, TIMEOUT)).expect("the voter is removed");
    cluster.member_mut(removed).start();
    wait_quarantined(cluster.member(removed), &[(removed, PeerQuarantineReason::Removed)]);
}

/// Simulates restoring a coordinator's VM from a snapshot.
#[test]
fn node_restored_from_old_disk_stays_quarantined_after_leader_change() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    let (leader, rolled_back) = (cluster.leader().id, cluster.followers()[0].id);
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, rolled_back, index);
    let member = cluster.member_mut(rolled_back);
    member.kill();
    let TestNodeStorage::Disk(disk) = &member.location else { panic!("it has a disk") };
    let snapshot = disk.copy();
    member.start();
    let index = cluster.propose(b"acknowledged by all").index;
    wait_matched(&cluster, rolled_back, index);

    let member = cluster.member_mut(rolled_back);
    member.kill();
    member.location = TestNodeStorage::Disk(snapshot);
    member.start();
    wait_quarantined(cluster.member(leader), &[(rolled_back, PeerQuarantineReason::RolledBack)]);
    let index = cluster.propose(b"the others go on").index;
    assert_eq!(cluster.leader().id, leader, "the leader is unaffected");

    wait_quarantined(cluster.member(rolled_back), &[(rolled_back, PeerQuarantineReason::RolledBack)]);
    cluster.member_mut(rolled_back).kill();
    cluster.member_mut(rolled_back).start();
    let other = cluster.followers().iter().map(|m| m.id).find(|id| *id != rolled_back).expect("a third node exists");
    wait_matched(&cluster, other, index);
    block_on(cluster.member(leader).log().transfer_leadership(Some(other))).expect("leadership is transferred");
    wait_quarantined(cluster.member(other), &[(rolled_back, PeerQuarantineReason::RolledBack)]);
    assert!(!cluster.member(rolled_back).log().with(|ledger| ledger.has(b"the others go on")));
}

#[test]
fn learner_accepts_leader_that_joined_while_the_learner_was_down() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    let old = cluster.followers()[0].id;
    let spare = cluster.add(4).node.clone();
    block_on(cluster.leader().log().add_learner(4, spare, TIMEOUT)).expect("a fourth node is added");
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, 4, index);
    cluster.member_mut(4).kill();

    let member = cluster.member_mut(old);
    member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    let mut voters: BTreeSet<u64> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
    block_on(cluster.leader().log().change_members(voters.clone(), TIMEOUT)).expect("the old node leaves");
    block_on(cluster.leader().log().add_learner(new, node, TIMEOUT)).expect("the new one joins");
    wait_applied(cluster.member(new).log(), "it has caught up", |l| l.has(b"before"));
    wait_quarantined(cluster.member(new), &[]);
    voters.insert(new);
    block_on(cluster.leader().log().change_members(voters, TIMEOUT)).expect("the new node becomes a voter");
    let index = cluster.propose(b"meanwhile").index;
    wait_matched(&cluster, new, index);
    block_on(cluster.leader().log().transfer_leadership(Some(new))).expect("leadership is transferred");

    cluster.member_mut(4).start();
    cluster.propose(b"after");
    wait_applied(cluster.member(4).log(), "it follows", |l| l.has(b"after"));
    assert_eq!(cluster.leader().id, new);
}

/// Scenario: a node is recovered from a backup while a node of the former cluster still runs and has a longer log.
#[test]
fn recovered_node_starts_from_backup_and_refuses_old_peers() {
    let mut cluster = TestCluster::on_disks(2, |_| {});
    let before = cluster.propose(b"before").index;
    cluster.propose(b"not in the backup");
    let member = cluster.member_mut(1);
    member.kill();
    let disk = SimulatedDisk::default();
    let state = RecordingRaftApplication { lines: vec![(before, b"before".to_vec())] }.snapshot();
    let (cluster_name, node, replaced_ids) = ("baton".to_owned(), member.node.clone(), Vec::new());
    let seed =
        RecoveredClusterInitialState { cluster: cluster_name, node_id: 1, node, index: 1 << 40, state, replaced_ids };
    block_on(write_recovery_log(StorageOptions::backend(disk.open()), seed, None))
        .expect("the recovery log is written");
    member.location = TestNodeStorage::Disk(disk);
    member.start();
    let log = cluster.member(1).log();
    wait_leadership(log, "it leads alone", |l| l.is_self && l.ready);
    assert!(propose(log, b"after").expect("a single node commits alone").index > 1 << 40);
    assert_eq!(log.with(|ledger| (ledger.has(b"before"), ledger.has(b"not in the backup"))), (true, false));
    wait_quarantined(cluster.member(1), &[(2, PeerQuarantineReason::ForeignLineage)]);

    let member = cluster.member_mut(2);
    member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    let log = cluster.member(1).log();
    block_on(log.add_learner(new, node, TIMEOUT)).expect("an empty node is added");
    block_on(log.change_members([1, new].into(), TIMEOUT)).expect("the new node becomes a voter");
    wait_applied(cluster.member(new).log(), "it has caught up", |ledger| ledger.has(b"before") && ledger.has(b"after"));
}

/// Returns a two-node cluster after a disaster recovery (force-quorum) that kept only node 2. Node 1 was excluded, but
/// is still running.
fn cluster_after_force_quorum() -> TestCluster {
    let mut cluster = TestCluster::on_disks(2, |_| {});
    cluster.propose(b"acknowledged by both");
    cluster.members.iter_mut().for_each(TestNode::kill);
    let member = cluster.member_mut(2);
    let TestNodeStorage::Disk(old) = &member.location else { panic!("it has a disk") };
    let archive = read_archive(StorageOptions::backend(old.open())).expect("it is readable");
    let lines = archive.proposals.iter().map(|proposal| (proposal.index, proposal.payload.to_vec())).collect();
    let state = RecordingRaftApplication { lines }.snapshot();
    let (disk, node) = (SimulatedDisk::default(), member.node.clone());
    let (cluster_name, replaced_ids) = ("baton".to_owned(), Vec::new());
    let seed =
        RecoveredClusterInitialState { cluster: cluster_name, node_id: 2, node, index: 1 << 40, state, replaced_ids };
    block_on(write_recovery_log(StorageOptions::backend(disk.open()), seed, Some(&archive)))
        .expect("the recovery log is written");
    member.location = TestNodeStorage::Disk(disk);
    cluster.start_all();
    wait_leadership(cluster.member(2).log(), "it leads alone", |l| l.is_self && l.ready);
    cluster
}

#[test]
fn force_quorum_recovery_notifies_the_excluded_node() {
    let cluster = cluster_after_force_quorum();
    assert!(cluster.member(2).log().with(|ledger| ledger.has(b"acknowledged by both")));
    wait_quarantined(cluster.member(2), &[(1, PeerQuarantineReason::LeftBehind)]);
    wait_quarantined(cluster.member(1), &[(1, PeerQuarantineReason::LeftBehind)]);
}

/// Disaster recovery excludes a node, and a new node takes over its member number. The excluded node then comes back
/// with its old disk.
#[test]
fn node_excluded_by_force_quorum_stays_quarantined_after_being_replaced() {
    let mut cluster = cluster_after_force_quorum();
    let member = cluster.member_mut(1);
    let old = member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    block_on(cluster.member(2).log().add_learner(new, node, TIMEOUT)).expect("an empty node is added");
    wait_applied(cluster.member(new).log(), "it has caught up", |ledger| ledger.has(b"acknowledged by both"));

    let member = cluster.member_mut(new);
    member.kill();
    (member.id, member.location) = (1, old);
    member.start();
    wait_quarantined(
        cluster.member(1),
        &[(1, PeerQuarantineReason::LeftBehind), (2, PeerQuarantineReason::ForeignLineage)],
    );
}
