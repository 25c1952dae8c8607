//! Lost and rolled-back disks, and clusters that replace an earlier one.

use std::collections::BTreeSet;
use std::time::Instant;

use baton_log::{Application as _, Beginning, Estranged, Storage, begin_anew, node_id, read_archive};

use crate::disk::Disk;
use crate::ledger::Ledger;
use crate::members::{Cluster, LONG, Member, Place, block_on, propose, steady, wait_applied, wait_leadership};

/// Waits until the node refuses exactly these others.
fn wait_estranged(member: &Member, expected: &[(u64, Estranged)]) {
    let mut estranged = member.log().estranged();
    let wait = estranged.wait_for(|known| known.iter().map(|(id, why)| (*id, *why)).eq(expected.iter().copied()));
    let seen = block_on(async { tokio::time::timeout(LONG, wait).await.map(|seen| seen.is_ok()) });
    assert_eq!(seen, Ok(true), "{}: never {expected:?}", member.node.name);
}

/// Waits until the leader knows that the node has this entry.
fn wait_matched(cluster: &Cluster, id: u64, index: u64) {
    let deadline = Instant::now() + LONG;
    while cluster.leader().log().status().members[&id].matched < Some(index) {
        assert!(Instant::now() < deadline, "node {id} never has entry {index}");
        std::thread::yield_now();
    }
}

#[test]
fn emptied_disk_is_reported_and_receives_no_entries() {
    let mut cluster = Cluster::on_disks(3, steady);
    let (leader, old) = (cluster.leader().id, cluster.followers()[0].id);
    let index = cluster.propose(b"acknowledged by all").index;
    wait_matched(&cluster, old, index);
    let member = cluster.member_mut(old);
    member.lose_disk();
    let new = member.id;
    wait_estranged(cluster.member(leader), &[(old, Estranged::Disk)]);
    wait_estranged(cluster.member(new), &[(new, Estranged::Disk)]);
    cluster.propose(b"the others go on");
    assert_eq!(cluster.leader().id, leader);
    assert_eq!(cluster.member(new).log().status().last_index, 0);
}

#[test]
fn log_keeps_its_node_id_across_restarts() {
    let mut cluster = Cluster::on_disks(1, |_| {});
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
fn change_based_on_outdated_members_is_refused() {
    let mut cluster = Cluster::on_disks(3, steady);
    let (leader, spare) = (cluster.leader().id, cluster.add(4).node.clone());
    let log = cluster.member(leader).log();
    let before = log.status().membership_version;
    block_on(log.add_learner(4, spare, LONG)).expect("a fourth one joins");
    block_on(log.change_members_if(before, [leader].into(), LONG)).expect_err("the members have changed");
    assert_eq!(log.status().members.values().filter(|member| member.voter).count(), 3);
}

#[test]
fn removed_voter_learns_of_its_removal() {
    let mut cluster = Cluster::on_disks(3, |_| {});
    let removed = cluster.followers()[0].id;
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, removed, index);
    cluster.member_mut(removed).kill();
    let others = [1, 2, 3].into_iter().filter(|id| *id != removed).collect();
    block_on(cluster.leader().log().change_members(others, LONG)).expect("it is removed");
    cluster.member_mut(removed).start();
    wait_estranged(cluster.member(removed), &[(removed, Estranged::Removed)]);
}

/// The virtual machine of a coordinator was put back to a snapshot.
#[test]
fn rolled_back_disk_stays_excluded_under_the_next_leader() {
    let mut cluster = Cluster::on_disks(3, steady);
    let (leader, put_back) = (cluster.leader().id, cluster.followers()[0].id);
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, put_back, index);
    let member = cluster.member_mut(put_back);
    member.kill();
    let Place::Disk(disk) = &member.place else { panic!("it has a disk") };
    let snapshot = disk.copy();
    member.start();
    let index = cluster.propose(b"acknowledged by all").index;
    wait_matched(&cluster, put_back, index);

    let member = cluster.member_mut(put_back);
    member.kill();
    member.place = Place::Disk(snapshot);
    member.start();
    wait_estranged(cluster.member(leader), &[(put_back, Estranged::PutBack)]);
    let index = cluster.propose(b"the others go on").index;
    assert_eq!(cluster.leader().id, leader, "nobody died of it");

    wait_estranged(cluster.member(put_back), &[(put_back, Estranged::PutBack)]);
    cluster.member_mut(put_back).kill();
    cluster.member_mut(put_back).start();
    let other = cluster.followers().iter().map(|m| m.id).find(|id| *id != put_back).expect("a third one");
    wait_matched(&cluster, other, index);
    block_on(cluster.member(leader).log().transfer_leadership(Some(other))).expect("it leads");
    wait_estranged(cluster.member(other), &[(put_back, Estranged::PutBack)]);
    assert!(!cluster.member(put_back).log().with(|ledger| ledger.has(b"the others go on")));
}

#[test]
fn learner_that_missed_a_replacement_follows_the_new_node() {
    let mut cluster = Cluster::on_disks(3, steady);
    let old = cluster.followers()[0].id;
    let spare = cluster.add(4).node.clone();
    block_on(cluster.leader().log().add_learner(4, spare, LONG)).expect("a fourth one joins");
    let index = cluster.propose(b"before").index;
    wait_matched(&cluster, 4, index);
    cluster.member_mut(4).kill();

    let member = cluster.member_mut(old);
    member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    let mut voters: BTreeSet<u64> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
    block_on(cluster.leader().log().change_members(voters.clone(), LONG)).expect("the old node leaves");
    block_on(cluster.leader().log().add_learner(new, node, LONG)).expect("the new one joins");
    wait_applied(cluster.member(new).log(), "it has caught up", |l| l.has(b"before"));
    wait_estranged(cluster.member(new), &[]);
    voters.insert(new);
    block_on(cluster.leader().log().change_members(voters, LONG)).expect("it votes");
    let index = cluster.propose(b"meanwhile").index;
    wait_matched(&cluster, new, index);
    block_on(cluster.leader().log().transfer_leadership(Some(new))).expect("it leads");

    cluster.member_mut(4).start();
    cluster.propose(b"after");
    wait_applied(cluster.member(4).log(), "it follows", |l| l.has(b"after"));
    assert_eq!(cluster.leader().id, new);
}

/// The state comes from a backup, for example. The other node still exists, and has the longer log.
#[test]
fn a_node_begins_anew_with_what_it_is_given_and_lets_in_nobody_of_the_time_before() {
    let mut cluster = Cluster::on_disks(2, |_| {});
    let before = cluster.propose(b"before").index;
    cluster.propose(b"not in the backup");
    let member = cluster.member_mut(1);
    member.kill();
    let disk = Disk::default();
    let state = Ledger { lines: vec![(before, b"before".to_vec())] }.snapshot();
    let (cluster_name, node, left) = ("baton".to_owned(), member.node.clone(), Vec::new());
    let beginning = Beginning { cluster: cluster_name, node_id: 1, node, index: 1 << 40, state, left };
    block_on(begin_anew(Storage::backend(disk.open()), beginning, None)).expect("it is written");
    member.place = Place::Disk(disk);
    member.start();
    let log = cluster.member(1).log();
    wait_leadership(log, "it leads alone", |l| l.is_self && l.ready);
    assert!(propose(log, b"after").expect("it needs nobody").index > 1 << 40);
    assert_eq!(log.with(|ledger| (ledger.has(b"before"), ledger.has(b"not in the backup"))), (true, false));
    wait_estranged(cluster.member(1), &[(2, Estranged::Lineage)]);

    let member = cluster.member_mut(2);
    member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    let log = cluster.member(1).log();
    block_on(log.add_learner(new, node, LONG)).expect("an empty one joins");
    block_on(log.change_members([1, new].into(), LONG)).expect("it votes");
    wait_applied(cluster.member(new).log(), "it has caught up", |ledger| ledger.has(b"before") && ledger.has(b"after"));
}

/// Node 2, with the log that it had. Node 1 was left behind, and still exists.
fn gone_on_alone() -> Cluster {
    let mut cluster = Cluster::on_disks(2, |_| {});
    cluster.propose(b"acknowledged by both");
    cluster.members.iter_mut().for_each(Member::kill);
    let member = cluster.member_mut(2);
    let Place::Disk(old) = &member.place else { panic!("it has a disk") };
    let archive = read_archive(Storage::backend(old.open())).expect("it is readable");
    let lines = archive.proposals.iter().map(|proposal| (proposal.index, proposal.payload.to_vec())).collect();
    let state = Ledger { lines }.snapshot();
    let (disk, node) = (Disk::default(), member.node.clone());
    let (cluster_name, left) = ("baton".to_owned(), Vec::new());
    let beginning = Beginning { cluster: cluster_name, node_id: 2, node, index: 1 << 40, state, left };
    block_on(begin_anew(Storage::backend(disk.open()), beginning, Some(&archive))).expect("it is written");
    member.place = Place::Disk(disk);
    cluster.start_all();
    wait_leadership(cluster.member(2).log(), "it leads alone", |l| l.is_self && l.ready);
    cluster
}

#[test]
fn a_node_that_goes_on_alone_has_everything_and_tells_the_other_that_it_is_left_behind() {
    let cluster = gone_on_alone();
    assert!(cluster.member(2).log().with(|ledger| ledger.has(b"acknowledged by both")));
    wait_estranged(cluster.member(2), &[(1, Estranged::LeftBehind)]);
    wait_estranged(cluster.member(1), &[(1, Estranged::LeftBehind)]);
}

/// The machine that was given up is repaired, but a new one has its number by now.
#[test]
fn who_was_left_behind_hears_so_although_another_disk_has_its_place() {
    let mut cluster = gone_on_alone();
    let member = cluster.member_mut(1);
    let old = member.lose_disk();
    let (new, node) = (member.id, member.node.clone());
    block_on(cluster.member(2).log().add_learner(new, node, LONG)).expect("an empty one joins");
    wait_applied(cluster.member(new).log(), "it has caught up", |ledger| ledger.has(b"acknowledged by both"));

    let member = cluster.member_mut(new);
    member.kill();
    (member.id, member.place) = (1, old);
    member.start();
    wait_estranged(cluster.member(1), &[(1, Estranged::LeftBehind), (2, Estranged::Lineage)]);
}
