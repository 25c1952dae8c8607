//! Elections while only some of the nodes reach each other.

use std::time::{Duration, Instant};

use crate::members::{TIMEOUT, TestCluster, block_on, propose, wait_applied};

/// One of five nodes is down. The leader can reach only one of the three remaining followers, but those three can all
/// reach each other.
#[test]
fn majority_elects_new_leader_when_old_leader_reaches_one_follower() {
    let mut cluster = TestCluster::on_disks(5, |_| {});
    cluster.propose(b"before the partition");
    let old = cluster.leader().id;
    let others: Vec<u64> = (1..=5).filter(|id| *id != old).collect();
    let (down, majority) = (others[0], &others[1..]);
    cluster.member_mut(down).kill();
    for id in &majority[1..] {
        cluster.member(old).address_book.block(*id);
        cluster.member(*id).address_book.block(old);
    }
    let deadline = Instant::now() + TIMEOUT;
    while !majority.iter().any(|id| propose(cluster.member(*id).log(), b"during the partition").is_ok()) {
        assert!(Instant::now() < deadline, "nodes {majority:?} reach each other, but elected no leader");
        // Keep sending reads and writes to the old leader. They must not prevent its one reachable follower from voting
        // for a new leader.
        let log = cluster.member(old).log();
        let requests = async { tokio::join!(log.read_index(), log.propose(b"to the old leader".to_vec(), TIMEOUT)) };
        let _ = block_on(async { tokio::time::timeout(Duration::from_millis(50), requests).await });
    }
}

#[test]
fn cluster_commits_again_when_lost_quorum_returns() {
    let mut cluster = TestCluster::on_disks(3, |_| {});
    cluster.propose(b"before");
    let leader = cluster.leader().id;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| cluster.member_mut(*id).kill());
    block_on(cluster.member(leader).log().read_index()).expect_err("there is no quorum");
    cluster.member_mut(followers[0]).start();
    cluster.propose(b"after");
    assert!(cluster.read().log().with(|ledger| ledger.has(b"before") && ledger.has(b"after")));
}

/// No election timeout can expire during the test.
fn endless_election_timeouts(options: &mut baton_log::RaftOptions) {
    (options.election_min_ms, options.election_max_ms) = (600_000, 700_000);
}

#[test]
fn killed_leader_is_replaced_without_election_timeout() {
    let mut cluster = TestCluster::on_disks(5, endless_election_timeouts);
    for payload in [b"one", b"two"] {
        let index = cluster.propose(payload).index;
        for member in cluster.running() {
            let mut applied = member.log().applied();
            block_on(applied.wait_for(|applied| *applied >= index)).expect("the node runs");
        }
        let leader = cluster.leader().id;
        cluster.member_mut(leader).kill();
    }
    assert!(cluster.read().log().with(|ledger| ledger.has(b"one") && ledger.has(b"two")));
}

/// Cuts a node off without refusing connections.
fn isolate(cluster: &TestCluster, node: u64) {
    for id in (1..=3).filter(|id| *id != node) {
        cluster.member(node).address_book.block(id);
        cluster.member(id).address_book.block(node);
    }
}

fn wait_for_successor(cluster: &TestCluster, old: u64, deadline: Duration) -> u64 {
    let elections = (1..=3).filter(|id| *id != old).map(|id| {
        let mut leadership = cluster.member(id).log().leadership();
        Box::pin(async move { leadership.wait_for(|state| state.ready).await.map(|_| id).expect("the node runs") })
    });
    block_on(async { tokio::time::timeout(deadline, futures::future::select_all(elections)).await })
        .expect("a new leader is elected")
        .0
}

#[test]
fn new_leader_counts_silence_from_last_contact_of_any_voter() {
    let cluster = TestCluster::on_disks(3, |_| {});
    cluster.propose(b"before");
    // A follower whose log is still empty cannot vote.
    for member in cluster.running() {
        wait_applied(member.log(), "the entry", |ledger| ledger.has(b"before"));
    }
    let old = cluster.leader().id;
    // This follower's election timeout expires first, and it hears nothing of the confirmations that follow.
    let early = (1..=3).find(|id| *id != old).expect("a follower");
    cluster.member(old).address_book.block(early);
    let (cut, mut last_confirmed) = (Instant::now(), Instant::now());
    while cut.elapsed() < Duration::from_secs(2) {
        let begun = Instant::now();
        if block_on(cluster.member(old).log().read_index()).is_ok() {
            last_confirmed = begun;
        }
    }
    // It may have lost its leadership by now. Isolating its successor would leave no connected majority.
    isolate(&cluster, old);
    let log = cluster.member(wait_for_successor(&cluster, old, TIMEOUT)).log();
    let term = log.leadership().borrow().term;
    let silent_for = log.earlier_leaders_silent_for(term);
    assert!(!silent_for.is_zero() && silent_for <= last_confirmed.elapsed(), "{silent_for:?}");
}

#[test]
fn silent_leader_is_replaced_after_the_shorter_timeout() {
    // An ordinary election begins after the sum of both timeouts.
    let cluster =
        TestCluster::on_disks(3, |options| (options.election_min_ms, options.election_max_ms) = (4_999, 5_000));
    cluster.propose(b"before");
    // A follower that the leader has not reached yet knows no leader to replace.
    cluster.running().for_each(|member| wait_applied(member.log(), "it follows", |ledger| ledger.has(b"before")));
    let old = cluster.leader().id;
    // In the other order, one late heartbeat would start an election before the cut.
    isolate(&cluster, old);
    cluster.running().for_each(|member| member.log().set_leader_timeout(Some(Duration::from_millis(1))));
    let log = cluster.member(wait_for_successor(&cluster, old, Duration::from_millis(9_500))).log();
    let term = log.leadership().borrow().term;
    assert!(log.earlier_leaders_silent_for(term) >= Duration::from_secs(5), "election_max_ms is the minimum");
}
