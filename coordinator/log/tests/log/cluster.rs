//! Tests of the log's guarantees, with three nodes in one process over real gRPC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use baton_log::{ProposeError, RaftLogError, RaftRole};

use crate::members::{
    TIMEOUT, TestCluster, TestNode, TestNodeStorage, block_on, long_election_timeouts, propose, retry, wait_applied,
    wait_leadership,
};

#[test]
fn proposals_replicate_and_followers_redirect_to_leader() {
    let cluster = TestCluster::on_files(3, long_election_timeouts);
    let leader = cluster.leader();
    let first = propose(leader.log(), b"one").expect("the leader accepts");
    let second = propose(leader.log(), b"two").expect("the leader accepts");
    assert_eq!(first.response, 1u64.to_be_bytes());
    assert_eq!(second.response, 2u64.to_be_bytes());
    assert_eq!((second.index, second.term), (first.index + 1, leader.log().leadership().borrow().term));
    for member in cluster.running() {
        wait_applied(member.log(), "both applied", |l| l.lines.len() == 2);
        let lines = member.log().with(|l| l.lines.clone());
        assert_eq!(lines, [(first.index, b"one".to_vec()), (second.index, b"two".to_vec())]);
    }
    for follower in cluster.followers() {
        let refusal = propose(follower.log(), b"three").expect_err("a follower refuses");
        assert_eq!(refusal, ProposeError::NotLeader { leader: Some(leader.node.clone()) });
        let refusal = block_on(follower.log().read_index()).expect_err("a follower refuses");
        assert_eq!(refusal, ProposeError::NotLeader { leader: Some(leader.node.clone()) });
    }
    let status = leader.log().status();
    assert_eq!(status.role, RaftRole::Leader);
    assert_eq!(status.members.len(), 3);
    assert!(status.members.values().all(|m| m.voter));
    let again = block_on(leader.log().initialize([(leader.id, leader.node.clone())].into()));
    assert!(matches!(again, Err(RaftLogError::AlreadyInitialized)), "{again:?}");
}

#[test]
fn linearizable_read_sees_all_acknowledged_writes() {
    let cluster = TestCluster::on_files(3, |_| {});
    for i in 0..50u32 {
        let payload = i.to_be_bytes();
        cluster.propose(&payload);
        let leader = cluster.read();
        assert!(leader.log().with(|l| l.has(&payload)), "{i} was acknowledged but is missing from the leader's state");
    }
}

#[test]
fn proposal_is_refused_only_when_it_exceeds_size_limit() {
    let cluster = TestCluster::on_files(3, |o| o.payload_bytes_max = 3 * 1024 * 1024);
    let limit = 3 * 1024 * 1024;
    let refusal = propose(cluster.leader().log(), &vec![0; limit + 1]).expect_err("too large");
    assert_eq!(refusal, ProposeError::TooLarge { bytes: limit + 1, limit });
    for _ in 0..4 {
        cluster.propose(&vec![7; limit]);
    }
    for member in cluster.running() {
        wait_applied(member.log(), "four large entries", |l| {
            l.lines.iter().filter(|(_, p)| p.len() == limit).count() == 4
        });
    }
}

/// Sends proposals to the current leader until `stop` is set, and records the payloads that were acknowledged.
fn write_until(cluster: &Mutex<TestCluster>, stop: &AtomicBool, writer: u8, acknowledged: &Mutex<BTreeSet<Vec<u8>>>) {
    let mut n = 0u32;
    while !stop.load(Ordering::SeqCst) {
        let logs: Vec<_> = {
            let cluster = cluster.lock().expect("no panic");
            cluster.running().filter(|m| m.log().leadership().borrow().is_self).map(|m| m.log().clone()).collect()
        };
        for log in logs {
            n += 1;
            let payload = [&[writer][..], &n.to_be_bytes()].concat();
            if block_on(log.propose(payload.clone(), Duration::from_secs(1))).is_ok() {
                acknowledged.lock().expect("no panic").insert(payload);
            }
        }
        std::thread::yield_now();
    }
}

fn with_writers(
    cluster: TestCluster,
    scenario: impl FnOnce(&Mutex<TestCluster>, &dyn Fn(usize)),
) -> (TestCluster, BTreeSet<Vec<u8>>) {
    let cluster = Mutex::new(cluster);
    let acknowledged = Mutex::new(BTreeSet::new());
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn({
                let (cluster, stop, acknowledged) = (&cluster, &stop, &acknowledged);
                move || write_until(cluster, stop, writer, acknowledged)
            });
        }
        let wait_for_more = |more: usize| {
            let target = acknowledged.lock().expect("no panic").len() + more;
            let deadline = Instant::now() + TIMEOUT;
            while acknowledged.lock().expect("no panic").len() < target {
                if Instant::now() > deadline {
                    stop.store(true, Ordering::SeqCst);
                    panic!("proposals are no longer acknowledged");
                }
                std::thread::yield_now();
            }
        };
        scenario(&cluster, &wait_for_more);
        stop.store(true, Ordering::SeqCst);
    });
    (cluster.into_inner().expect("no panic"), acknowledged.into_inner().expect("no panic"))
}

fn assert_no_writes_lost(cluster: &TestCluster, acknowledged: &BTreeSet<Vec<u8>>) {
    let leader = cluster.read();
    let stored: BTreeSet<Vec<u8>> = leader.log().with(|l| l.lines.iter().map(|(_, p)| p.clone()).collect());
    let lost: Vec<_> = acknowledged.difference(&stored).collect();
    assert!(lost.is_empty(), "lost {} of {} acknowledged", lost.len(), acknowledged.len());
    let index = *leader.log().applied().borrow();
    let lines = leader.log().with(|l| l.lines.clone());
    for member in cluster.running() {
        wait_applied(member.log(), "the same state", |l| l.lines.len() >= lines.len());
        let theirs = member.log().with(|l| l.lines.iter().filter(|(i, _)| *i <= index).cloned().collect::<Vec<_>>());
        let ours: Vec<_> = lines.iter().filter(|(i, _)| *i <= index).cloned().collect();
        assert!(theirs == ours, "{} has another history", member.node.name);
    }
}

#[test]
fn leader_crash_loses_no_acknowledged_writes() {
    let cluster = TestCluster::on_disks(3, |_| {});
    let (cluster, acknowledged) = with_writers(cluster, |cluster, wait_for_more| {
        for _ in 0..2 {
            wait_for_more(50);
            let killed = {
                let mut cluster = cluster.lock().expect("no panic");
                let leader = cluster.leader().id;
                cluster.member_mut(leader).kill();
                leader
            };
            wait_for_more(50);
            cluster.lock().expect("no panic").member_mut(killed).start();
        }
        wait_for_more(50);
    });
    assert!(acknowledged.len() >= 250);
    assert_no_writes_lost(&cluster, &acknowledged);
}

#[test]
fn power_cut_of_all_nodes_loses_no_acknowledged_writes() {
    let cluster = TestCluster::on_disks(3, |o| {
        o.snapshot_every = 60;
        o.keep_entries = 20;
    });
    let (cluster, acknowledged) = with_writers(cluster, |cluster, wait_for_more| {
        for _ in 0..3 {
            wait_for_more(100);
            let mut cluster = cluster.lock().expect("no panic");
            for member in &mut cluster.members {
                member.kill();
            }
            cluster.start_all();
        }
        wait_for_more(20);
    });
    assert!(acknowledged.len() >= 320);
    assert_no_writes_lost(&cluster, &acknowledged);
    assert!(cluster.leader().log().status().snapshot_index > 0, "no snapshot was taken, so none was tested");
}

#[test]
fn follower_with_slow_disk_still_acknowledges_entries() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    cluster.propose(b"something");
    let (slow, dead) = (cluster.followers()[0].id, cluster.followers()[1].id);
    cluster.member_mut(dead).kill();
    let TestNodeStorage::Disk(disk) = &cluster.member(slow).location else {
        panic!("the node must use a simulated disk")
    };
    let leader = cluster.leader();
    disk.slow_down(3 * Duration::from_millis(leader.options.heartbeat_ms));
    let before = leader.log().leadership().borrow().term;
    for payload in [b"one", b"two"] {
        let proposed = propose(leader.log(), payload).expect("the slow follower acknowledges the entry");
        assert_eq!(proposed.term, before, "a slow disk does not cause an election");
    }
}

#[test]
fn follower_behind_purged_log_receives_snapshot() {
    let mut cluster = TestCluster::on_files(3, |o| {
        o.snapshot_every = 20;
        o.keep_entries = 5;
        // Set a snapshot timeout that is too short, to simulate a slow link. The transfer must still succeed, because
        // the timeout is extended in proportion to the snapshot's size.
        o.snapshot_deadline_ms = 1;
    });
    let follower = cluster.followers()[0].id;
    cluster.propose(b"before");
    cluster.member_mut(follower).kill();
    // Write enough data that the snapshot is sent in several parts.
    for i in 0..60u8 {
        cluster.propose(&[i; 100_000]);
    }
    let deadline = Instant::now() + TIMEOUT;
    while cluster.leader().log().status().purged_index < 30 {
        assert!(Instant::now() < deadline, "the log is never purged");
        std::thread::yield_now();
    }
    cluster.member_mut(follower).start();
    let last = cluster.propose(b"after");
    let member = cluster.member(follower);
    wait_applied(member.log(), "caught up", |l| l.lines.last().is_some_and(|(index, _)| *index == last.index));
    assert!(member.log().status().snapshot_index > 30, "it caught up without a snapshot");
    assert!(member.log().with(|l| l.lines.clone()) == cluster.leader().log().with(|l| l.lines.clone()));

    // Restart the follower to check that the snapshot it received was saved to disk.
    cluster.member_mut(follower).stop();
    cluster.member_mut(follower).start();
    let last = cluster.propose(b"at the end");
    wait_applied(cluster.member(follower).log(), "caught up again", |l| {
        l.lines.len() == 63 && l.lines.last().is_some_and(|(index, _)| *index == last.index)
    });
}

/// Waits until the age of the node's quorum confirmation satisfies `condition`.
fn wait_quorum_age(member: &TestNode, description: &str, condition: impl Fn(Duration) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !member.log().quorum_confirmation_age().is_some_and(&condition) {
        let age = member.log().quorum_confirmation_age();
        assert!(Instant::now() < deadline, "{}: {description}: {age:?}", member.node.name);
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn follower_detects_quorum_loss_despite_reachable_leader() {
    const THRESHOLD: Duration = Duration::from_secs(2);
    let mut cluster = TestCluster::on_files(5, long_election_timeouts);
    cluster.propose(b"something");
    for member in cluster.running() {
        wait_quorum_age(member, "the quorum is confirmed", |ago| ago < THRESHOLD);
    }
    let (leader, follower) = (cluster.leader().id, cluster.followers()[0].id);
    for member in cluster.members.iter_mut().filter(|member| ![leader, follower].contains(&member.id)) {
        member.kill();
    }
    for id in [leader, follower] {
        wait_quorum_age(cluster.member(id), "the quorum is lost", |ago| ago > THRESHOLD);
        assert_eq!(
            cluster.member(id).log().leadership().borrow().leader_id,
            Some(leader),
            "the node still recognizes the same leader"
        );
    }
}

#[test]
fn graceful_stop_transfers_leadership() {
    let mut cluster = TestCluster::on_files(3, long_election_timeouts);
    for _ in 0..3 {
        cluster.propose(b"something");
        let leader = cluster.leader();
        let (id, before) = (leader.id, leader.log().leadership().borrow().clone());
        cluster.member_mut(id).stop();
        // A graceful stop transfers leadership. So a new leader must exist in the next term as soon as `stop` returns.
        // The other follower may not know that leader yet.
        let successor =
            cluster.running().map(|m| m.log().leadership().borrow().clone()).max_by_key(|l| (l.term, l.leader_id));
        let successor = successor.expect("two nodes run");
        assert_eq!(successor.term, before.term + 1);
        assert!(successor.leader_id.is_some_and(|leader| leader != id), "{successor:?}");
        cluster.propose(b"goes on");
        cluster.member_mut(id).start();
        wait_leadership(cluster.member(id).log(), "the node is back", |l| l.leader_id.is_some());
    }
}

#[test]
fn graceful_restart_of_all_nodes_preserves_entries() {
    let mut cluster = TestCluster::on_files(3, |_| {});
    for i in 0..20u8 {
        cluster.propose(&[i]);
    }
    for member in &mut cluster.members {
        member.stop();
    }
    cluster.start_all();
    let leader = cluster.read();
    let stored: Vec<Vec<u8>> = leader.log().with(|l| l.lines.iter().map(|(_, p)| p.clone()).collect());
    assert_eq!(stored, (0..20u8).map(|i| vec![i]).collect::<Vec<_>>());
}

#[test]
fn leadership_transfers_to_requested_node() {
    let cluster = TestCluster::on_files(3, |_| {});
    cluster.propose(b"something");
    for to in [1, 2, 3, 1] {
        let leader = cluster.leader();
        if leader.id == to {
            continue;
        }
        // A transfer to a lagging follower is refused, so retry until the follower has caught up.
        retry("the leadership moves", || block_on(cluster.leader().log().transfer_leadership(Some(to))));
        wait_leadership(cluster.member(to).log(), "the target becomes leader", |l| l.ready);
    }
    let follower = cluster.followers()[0];
    wait_leadership(follower.log(), "it knows the leader", |l| l.leader_id.is_some());
    let refusal = block_on(follower.log().transfer_leadership(None));
    assert!(matches!(refusal, Err(RaftLogError::NotLeader { leader: Some(_) })), "{refusal:?}");
}

#[test]
fn leadership_transfer_to_learner_is_refused() {
    let mut cluster = TestCluster::on_files(1, long_election_timeouts);
    let spare = cluster.add(2).node.clone();
    block_on(cluster.leader().log().add_learner(2, spare, TIMEOUT)).expect("the learner is added");
    cluster.propose(b"something");
    wait_applied(cluster.member(2).log(), "the learner has caught up", |l| l.has(b"something"));
    let refusal = block_on(cluster.leader().log().transfer_leadership(Some(2)));
    assert!(matches!(refusal, Err(RaftLogError::Refused(_))), "{refusal:?}");
    assert_eq!(cluster.leader().id, 1);
}

/// A transfer to a stopped node would leave the cluster without a leader until the next election.
#[test]
fn leadership_transfer_to_stopped_node_is_refused() {
    let mut cluster = TestCluster::on_files(3, long_election_timeouts);
    cluster.propose(b"something");
    let down = cluster.followers()[0].id;
    cluster.member_mut(down).kill();
    let leader = cluster.leader();
    let before = leader.log().leadership().borrow().clone();
    let refusal = block_on(leader.log().transfer_leadership(Some(down)));
    assert!(matches!(refusal, Err(RaftLogError::IneligibleLeader(_))), "{refusal:?}");
    assert_eq!(
        block_on(leader.log().transfer_leadership(Some(leader.id))).expect("a transfer to the current leader succeeds"),
        before
    );
    propose(leader.log(), b"at once").expect("the leader still accepts proposals");
    assert_eq!(*leader.log().leadership().borrow(), before);
}

#[test]
fn restarted_leader_is_reelected_in_a_higher_term() {
    let mut cluster = TestCluster::on_disks(1, |_| {});
    cluster.propose(b"something");
    let before = cluster.leader().log().leadership().borrow().term;
    cluster.member_mut(1).kill();
    cluster.member_mut(1).start();
    let after = wait_leadership(cluster.member(1).log(), "it leads again", |l| l.ready).term;
    assert!(
        after > before,
        "term {after} after {before}: a command sent before the restart would still have a valid fencing token"
    );
    assert!(cluster.member(1).log().with(|l| l.has(b"something")), "ready before the state is complete");
}

#[test]
fn leader_without_quorum_cannot_serve_reads_or_commit_writes() {
    let mut cluster = TestCluster::on_files(3, |o| o.read_deadline_ms = 800);
    cluster.propose(b"something");
    let leader = cluster.leader().id;
    let followers: Vec<u64> = cluster.followers().iter().map(|m| m.id).collect();
    for id in &followers {
        cluster.member_mut(*id).kill();
    }
    let log = cluster.member(leader).log();
    let read = block_on(log.read_index()).expect_err("no quorum confirms the leadership");
    assert!(matches!(read, ProposeError::NoQuorum | ProposeError::NotLeader { .. }), "{read:?}");
    let write =
        block_on(log.propose(b"lonely".to_vec(), Duration::from_millis(800))).expect_err("no quorum stores the entry");
    assert!(!matches!(write, ProposeError::Stopped(_)), "{write:?}");
    assert!(!log.with(|l| l.has(b"lonely")), "applied without a majority");
}

#[test]
fn new_node_joins_as_learner_then_replaces_voter() {
    let mut cluster = TestCluster::on_disks(3, long_election_timeouts);
    cluster.propose(b"before it came");
    let node = cluster.add(4).node.clone();
    let leader = cluster.leader();
    block_on(leader.log().add_learner(4, node, TIMEOUT)).expect("the learner is added");
    wait_applied(cluster.member(4).log(), "it has caught up", |l| l.has(b"before it came"));
    let leaves = cluster.followers().iter().find(|m| m.id != 4).expect("a follower").id;
    let voters: BTreeSet<u64> = [1, 2, 3, 4].into_iter().filter(|id| *id != leaves).collect();
    block_on(cluster.leader().log().change_members(voters.clone(), TIMEOUT)).expect("the learner becomes a voter");
    let members = cluster.leader().log().status().members;
    assert_eq!(members.keys().copied().collect::<BTreeSet<_>>(), voters);
    assert!(members.values().all(|m| m.voter));
}

#[test]
fn leader_backs_off_when_reconnecting_to_stopped_node() {
    let mut cluster = TestCluster::on_files(3, |_| {});
    let down = cluster.followers()[0].id;
    cluster.member_mut(down).kill();
    cluster.propose(b"something");
    // Listen on the stopped node's address to count connection attempts. Only the leader connects to it.
    let address = cluster.member(down).node.address.clone();
    let listener = retry("the address is free", || std::net::TcpListener::bind(&address));
    let started = Instant::now();
    for _ in 0..30 {
        drop(listener.accept().expect("the leader keeps trying"));
    }
    // With backoff, the leader connects about fifteen times per second. Without backoff it would connect thousands of
    // times.
    assert!(started.elapsed() > Duration::from_millis(600), "30 connections in {:?}", started.elapsed());
}

#[test]
fn cluster_survives_address_change_of_all_nodes() {
    let mut cluster = TestCluster::on_files(3, |_| {});
    cluster.propose(b"at the old addresses");
    cluster.change_addresses(&[1, 2, 3]);
    cluster.propose(b"at the new ones");
    for id in [1, 2, 3] {
        let node = cluster.member(id).node.clone();
        retry("the address is recorded", || block_on(cluster.leader().log().set_node(id, node.clone(), TIMEOUT)));
    }
    for member in &mut cluster.members {
        member.stop();
        member.address_book.write(BTreeMap::new());
    }
    cluster.start_all();
    cluster.propose(b"known from the log alone");
}

#[test]
fn leader_reaches_follower_at_new_address() {
    let mut cluster = TestCluster::on_files(3, long_election_timeouts);
    cluster.propose(b"before");
    let (leader, moved) = (cluster.leader().id, cluster.followers()[0].id);
    cluster.change_addresses(&[moved]);
    let last = cluster.propose(b"after");
    assert_eq!(cluster.leader().id, leader);
    wait_applied(cluster.member(moved).log(), "it is sent the log", |l| {
        l.lines.last().is_some_and(|(index, _)| *index == last.index)
    });
}
