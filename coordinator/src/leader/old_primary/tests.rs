//! These tests use a real log of one coordinator. Agents' reports are handed to the sessions, and
//! only the tests move the clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    str::FromStr,
    sync::Arc,
};

use baton_engine::{
    command::{Definition, LeaseRule, Source},
    due::{self, DueOrder},
    state::{TaskState, TaskStatus},
};
use baton_log::{Node, Options, Storage};
use baton_model::{
    assignment::{Health, LeaseReport, Seen},
    group::Lease,
    ids::{StepId, TaskId},
    plan::Unreachable,
    time::{Moment, Span},
};
use baton_platform::clock::ManualClock;
use baton_proto::v1::Hello;
use serde_json::Value;
use tempfile::TempDir;

use super::*;
use crate::{
    proposer::Proposer,
    views::tests::{group_file, planned},
};

/// Stopping may take so long that no test waits for it.
const LEASE: Lease = Lease { lasts: Span::from_secs(10), stop_within: Span::from_secs(3_600) };

fn name<T: FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a valid name")
}

/// A group whose primary has `h1` and `h2`, with its committed state.
struct World {
    log: Log<Replica>,
    proposer: Proposer,
    clock: ManualClock,
    _directory: TempDir,
}

impl World {
    async fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = Storage::file(directory.path().join("log.redb"));
        let log = Log::open(Options::new(1, "c1"), storage, Replica::default(), nobody).await.expect("it opens");
        let node = Node { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node)].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("it leads");
        let proposer = Proposer::alone(log.clone(), "c1");
        proposer.require(Level(3)).await.expect("nobody is older");
        let world = Self { log, proposer, clock: ManualClock::default(), _directory: directory };
        world.define(Some(LEASE)).await;
        world
    }

    async fn define(&self, lease: Option<Lease>) {
        self.define_on(lease, &["h1", "h2"]).await;
    }

    /// Defines the group with exclusive components on these hosts of the primary.
    async fn define_on(&self, lease: Option<Lease>, hosts: &[&str]) {
        let held = hosts.iter().map(|host| name(host)).collect();
        let holders = BTreeMap::from([(name("a"), held), (name("b"), BTreeSet::from([name("h3")]))]);
        let definition = Definition {
            members: [name("a"), name("b")].into(),
            first_primary: name("a"),
            hosts: ["h1", "h2", "h3"].into_iter().map(name).collect(),
            source: Source { path: "g.yaml".to_owned(), text: "group: g".to_owned() },
            runbooks: BTreeMap::new(),
            automatic: None,
            lease: lease.map(|lease| LeaseRule { lease, holders }),
        };
        self.propose(Command::DefineGroup { group: name("g"), definition, as_before: None }).await;
    }

    async fn propose(&self, command: Command) {
        self.proposer.propose(self.proposer.itself(), "", None, command).await.expect("it is taken");
    }

    fn group(&self) -> Group {
        self.log.with(|replica| replica.state.groups[&name::<GroupName>("g")].clone())
    }

    fn index(&self) -> u64 {
        self.log.with(|replica| replica.state.index)
    }

    /// Moves the clock until every lease has expired.
    fn much_later(&self) {
        self.clock.advance_ms(LEASE.surely_over().as_millis() * 2);
    }

    /// A leader that has heard nobody yet.
    fn leader(&self) -> Leader {
        let (sessions, _) = Sessions::new();
        let (lease_renewal, _) = LeaseRenewal::new(self.log.clone(), sessions.clone(), Arc::new(self.clock.clone()));
        let term = self.log.leadership().borrow().term;
        lease_renewal.note_reign(Some(term));
        Leader { sessions, lease_renewal, term, old_primary: OldPrimary::default() }
    }

    /// A transfer that begins to wait now.
    fn transfer(&self, hosts: &[&str], ended: &[&str]) -> DueLease {
        let names = |hosts: &[&str]| -> Vec<HostName> { hosts.iter().map(|host| name(host)).collect() };
        DueLease {
            run: name("g-1"),
            step: StepId("1".to_owned()),
            index: self.index() + 1,
            hosts: names(hosts),
            ended: names(ended),
            run_for: Span::from_secs(60),
            overridden: None,
            give_up: false,
        }
    }
}

struct Leader {
    sessions: Sessions,
    lease_renewal: LeaseRenewal,
    term: u64,
    old_primary: OldPrimary,
}

impl Leader {
    fn hears(&self, host: &str, index: u64, lease_left: u64, quiet: bool) {
        self.hears_all(host, LeaseReport { lease_left: Span::from_secs(lease_left), quiet, ..lease_report(index) });
    }

    fn hears_all(&self, host: &str, lease_report: LeaseReport) {
        let host = name(host);
        let hello = || Hello { boot: "1".to_owned(), ..Hello::default() };
        let session = self.sessions.session_of(&host).unwrap_or_else(|| self.sessions.open(&host, hello()).id);
        self.sessions.stands(&host, session, vec![lease_report]);
    }

    fn sees_running(&self, host: &str) {
        let host = name(host);
        let session = self.sessions.session_of(&host).expect("it is on the line");
        let (health, what, moment) = (Health::Intruding, "it runs".to_owned(), Moment(0));
        let seen = Seen { group: name("g"), component: name("engine"), health, since: moment, at: moment, what };
        self.sessions.probed(&host, session, vec![seen]);
    }

    fn loses(&self, host: &str) {
        let host = name(host);
        let session = self.sessions.session_of(&host).expect("it is on the line");
        self.sessions.close(&host, session);
    }

    /// Looks once, and commits the commands that follow.
    async fn looks(&mut self, world: &World, transfer: Option<&DueLease>) -> String {
        let sight =
            Sight { log: &world.log, sessions: &self.sessions, lease_renewal: &self.lease_renewal, term: self.term };
        let commands = self.old_primary.judge(&sight, transfer.map_or(&[][..], slice::from_ref), true);
        let told: Vec<String> = commands.iter().map(told).collect();
        for command in commands {
            world.propose(command).await;
        }
        told.join(", ")
    }
}

/// The report of a host that holds its lease and can stop its exclusive components.
fn lease_report(index: u64) -> LeaseReport {
    let (group, lease_left) = (name("g"), Span::from_secs(5));
    let (epoch, quiet, unable, starts_at_boot, untried, outdated) = (Epoch(1), false, None, None, false, None);
    LeaseReport {
        group,
        epoch,
        index,
        lease_left,
        quiet,
        unable,
        starts_at_boot,
        untried,
        outdated,
        policy_error: None,
    }
}

fn told(command: &Command) -> String {
    match command {
        Command::RecordHolding { host, .. } => format!("{host} holds"),
        Command::DoubtHolding { host, .. } => format!("{host} is doubted"),
        Command::EndLease { host, .. } => format!("{host} has ended"),
        Command::ReopenLease { host, .. } => format!("{host} has not ended"),
        Command::ForgetLease { .. } => "forgotten".to_owned(),
        other => format!("{other:?}"),
    }
}

#[tokio::test]
async fn neither_a_retry_nor_another_leader_forgets_that_it_ran_still_when_it_was_heard_last() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    let transfer = world.transfer(&["h1"], &[]);
    leader.hears("h1", transfer.index, 0, false);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "", "it has its time to stop");
    leader.loses("h1");
    world.much_later();
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h1 is doubted");
    // A session that ends before its first heartbeat reports nothing new.
    leader.sessions.open(&name("h1"), Hello::default());
    leader.loses("h1");
    let again = world.transfer(&["h1"], &[]);
    assert_eq!(leader.looks(&world, Some(&again)).await, "");
    let mut next = world.leader();
    world.much_later();
    assert_eq!(next.looks(&world, Some(&again)).await, "");
    next.hears("h1", again.index, 0, true);
    assert_eq!(next.looks(&world, Some(&again)).await, "h1 holds, h1 has ended");
}

#[tokio::test]
async fn a_host_that_was_heard_to_go_by_its_lease_is_over_when_that_has_run_out() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    leader.loses("h1");
    let transfer = world.transfer(&["h1", "h2"], &[]);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "", "what was promised may be alive");
    world.much_later();
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h1 has ended", "h2 was never heard");
}

#[tokio::test]
async fn what_was_said_before_a_file_that_asks_more_proves_nothing() {
    let world = World::new().await;
    let mut leader = world.leader();
    let before = world.index();
    leader.hears("h1", before, 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    world.define(Some(Lease { lasts: Span::from_secs(20), ..LEASE })).await;
    leader.hears("h1", before, 5, false);
    assert_eq!(leader.looks(&world, None).await, "", "it has not heard of the new one");
    leader.loses("h1");
    world.much_later();
    let transfer = world.transfer(&["h1"], &[]);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "");
    let mut next = world.leader();
    next.hears("h1", world.group().defined, 5, false);
    assert_eq!(next.looks(&world, None).await, "h1 holds");
}

#[tokio::test]
async fn a_host_with_nothing_exclusive_any_more_holds_up_nobody() {
    let world = World::new().await;
    let mut leader = world.leader();
    world.define_on(Some(LEASE), &["h1"]).await;
    leader.hears("h2", world.index(), 0, false);
    assert_eq!(leader.looks(&world, None).await, "h2 holds");
    leader.loses("h2");
    let transfer = world.transfer(&["h2"], &[]);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "", "what was promised before may be alive");
    world.much_later();
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h2 has ended");
}

#[tokio::test]
async fn an_agent_that_cannot_stop_what_is_exclusive_proves_nothing_by_its_silence() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    let unable = LeaseReport { unable: Some("its policy does not allow it".to_owned()), ..lease_report(world.index()) };
    leader.hears_all("h1", unable.clone());
    leader.hears_all("h2", unable);
    assert_eq!(leader.looks(&world, None).await, "h1 is doubted, h2 is doubted");
    assert!(world.group().holding.is_empty());
    assert!(world.group().doubted.values().all(|why| why.contains("policy")), "{:?}", world.group().doubted);
}

#[tokio::test]
async fn a_stop_that_was_not_looked_at_yet_proves_nothing_new_and_takes_nothing_away() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    // Both agents have restarted.
    let untried = LeaseReport { untried: true, ..lease_report(world.index()) };
    leader.hears_all("h1", untried.clone());
    leader.hears_all("h2", untried);
    assert_eq!(leader.looks(&world, None).await, "");
    leader.loses("h1");
    leader.loses("h2");
    world.much_later();
    let transfer = world.transfer(&["h1", "h2"], &[]);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h1 has ended");
}

#[tokio::test]
async fn a_word_on_a_holders_silence_waits_until_the_one_before_is_in_the_log() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    let (sessions, lease_renewal) = (leader.sessions.clone(), leader.lease_renewal.clone());
    let sight = Sight { log: &world.log, sessions: &sessions, lease_renewal: &lease_renewal, term: leader.term };
    let first = leader.old_primary.judge(&sight, &[], true);
    leader.hears_all("h1", LeaseReport { unable: Some("no watchdog".to_owned()), ..lease_report(world.index()) });
    assert!(leader.old_primary.judge(&sight, &[], false).is_empty(), "the first is on its way");
    for command in first {
        assert!(is_record(&command), "{command:?}");
        world.propose(command).await;
    }
    assert_eq!(leader.looks(&world, None).await, "h1 is doubted");
}

/// An order that may be left out, and that no leader has sent.
fn order_on(host: &str) -> DueOrder {
    DueOrder {
        task: TaskId { run: name("g-1"), step: StepId("1".to_owned()), host: name(host), attempt: 1 },
        index: 1,
        action: "service.stop".to_owned(),
        params: Value::Null,
        timeout: Span::from_secs(60),
        since: Moment(0),
        unreachable: Unreachable::Skip,
        dispatched: false,
    }
}

/// No event announces that moment, and failovers used to go on up to a second after it.
#[tokio::test]
async fn a_silent_holder_is_left_out_in_the_moment_in_which_its_lease_is_over() {
    let world = World::new().await;
    let mut leader = world.leader();
    leader.hears("h1", world.index(), 5, false);
    assert_eq!(leader.looks(&world, None).await, "h1 holds");
    leader.lease_renewal.promise(&name("g"), &name("h1"), &LEASE);
    leader.loses("h1");
    let left_out_in = |leader: &Leader, host: &str| {
        let sight = Sight {
            log: &world.log,
            sessions: &leader.sessions,
            lease_renewal: &leader.lease_renewal,
            term: leader.term,
        };
        leader.old_primary.left_out_in(&sight, &order_on(host), Duration::from_secs(7))
    };
    let over = LEASE.surely_over().to_std();
    assert_eq!(left_out_in(&leader, "h1"), Some(over));
    world.clock.advance_ms(over.as_millis() as u64 - 1);
    assert_eq!(left_out_in(&leader, "h1"), Some(Duration::from_millis(1)));
    world.clock.advance_ms(1);
    assert_eq!(left_out_in(&leader, "h1"), Some(Duration::ZERO));
    assert_eq!(left_out_in(&leader, "h2"), None, "it was never heard to go by its lease, and no clock mends that");
    assert_eq!(left_out_in(&leader, "h3"), Some(Duration::from_secs(7)), "a standby has no lease");
}

#[tokio::test]
async fn a_task_has_its_time_by_a_clock_that_runs_slow() {
    let world = World::new().await;
    let leader = world.leader();
    let sight =
        Sight { log: &world.log, sessions: &leader.sessions, lease_renewal: &leader.lease_renewal, term: leader.term };
    let timeout = Span(LEASE.stop_within.0 * 2);
    let order = DueOrder { timeout, dispatched: true, ..order_on("h1") };
    // The task began when the lease ended, and the host's clock is slow by a twelfth.
    world.clock.advance_ms((LEASE.lasts.0 + timeout.0) * 12 / 11);
    assert!(!is_at_work_no_more(&sight, &order));
    world.clock.advance_ms(timeout.0 / 10);
    assert!(is_at_work_no_more(&sight, &order));
}

/// The shipped group of Teradata's Data Mover. Its host is cut off some time after it got the order.
#[test]
fn what_a_silent_host_was_told_is_left_out_before_its_end_counts_as_unknown() {
    let lease = Lease { lasts: Span::from_secs(15), stop_within: Span::from_secs(15) };
    let task = TaskState {
        host: name("dm1"),
        action: "service.stop".to_owned(),
        params: Value::Null,
        timeout: Span::from_secs(60),
        attempt: 1,
        spent: 0,
        status: TaskStatus::Due { index: 1, since: Moment(0), not_before: Moment(0) },
        dispatched: true,
        report: None,
    };
    for level in [Level(2), Level(3)] {
        let left = silence::left_of_task(task.timeout, Some(lease), level);
        let proven_ms = 14_000 + lease.surely_over().0 + left.0;
        let unknown = due::gives_up(&task, level).expect("it is awaited");
        assert!(proven_ms < unknown.0, "{level}: {proven_ms} {unknown:?}");
    }
}

#[tokio::test]
async fn an_operators_word_is_about_silent_hosts_alone() {
    let world = World::new().await;
    let mut leader = world.leader();
    let overridden = Some("db1 has no power".to_owned());
    let transfer = DueLease { overridden, ..world.transfer(&["h1"], &[]) };
    leader.hears("h1", transfer.index, 0, false);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "");
    leader.hears("h1", transfer.index, 0, true);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h1 holds, h1 has ended");
}

#[tokio::test]
async fn the_last_lease_does_not_end_while_another_host_runs_again_what_it_had_stopped() {
    let world = World::new().await;
    let mut leader = world.leader();
    let transfer = world.transfer(&["h2"], &["h1"]);
    leader.hears("h1", transfer.index, 0, false);
    leader.hears("h2", transfer.index, 0, true);
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h2 holds", "h1 has been told anew, and looks");
    leader.sees_running("h1");
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "h1 has not ended");
    leader.hears("h1", transfer.index, 0, true);
    let both = DueLease { hosts: vec![name("h1"), name("h2")], ended: Vec::new(), ..transfer };
    assert_eq!(leader.looks(&world, Some(&both)).await, "h1 holds, h1 has ended, h2 has ended");
}

#[tokio::test]
async fn a_planned_move_waits_for_a_host_that_it_needs_and_that_was_lost_since_its_start() {
    let world = World::new().await;
    let leased = group_file().replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
    let steps = "steps:\n  - role.transfer: {}\n  - { name: Start, on: new.database, service.start: { name: db } }\n";
    let (group, plan) = planned(&leased, steps);
    let (shop, definition) = (plan.group.clone(), (*group.definition).clone());
    world.propose(Command::DefineGroup { group: shop.clone(), definition, as_before: None }).await;
    let (digest, plan) = (plan.digest(), Box::new(plan));
    world.propose(Command::StartRun { plan, digest, acceptance: None, cause: None }).await;
    let transfer = DueLease { run: name("shop-1"), ..world.transfer(&["db1"], &[]) };
    let mut leader = world.leader();
    let quiet = LeaseReport { group: shop, lease_left: Span(0), quiet: true, ..lease_report(transfer.index) };
    leader.hears_all("db1", quiet.clone());
    leader.hears_all("db2", quiet.clone());
    leader.loses("db2");
    assert_eq!(leader.looks(&world, Some(&transfer)).await, "db1 holds", "db2 was there a moment ago");
    // The host was lost before the run began, so an operator has started the run with that knowledge.
    let begun = DueLease { run_for: Span(0), ..transfer.clone() };
    assert_eq!(leader.looks(&world, Some(&begun)).await, "db1 has ended");
    let mut next = world.leader();
    next.hears_all("db1", quiet.clone());
    next.hears_all("db2", quiet.clone());
    next.loses("db2");
    assert_eq!(next.looks(&world, Some(&transfer)).await, "");
    next.hears_all("db2", quiet.clone());
    assert_eq!(next.looks(&world, Some(&transfer)).await, "db1 has ended");
    // The run has halted for that before, and an operator has retried it.
    let mut next = world.leader();
    next.hears_all("db1", quiet.clone());
    next.hears_all("db2", quiet);
    next.loses("db2");
    next.old_primary.halted.insert(transfer.run.clone(), transfer.index - 1);
    assert_eq!(next.looks(&world, Some(&transfer)).await, "db1 has ended");
}

#[tokio::test]
async fn a_lease_that_its_file_has_no_more_is_forgotten_once_it_has_run_out() {
    let world = World::new().await;
    let mut leader = world.leader();
    world.define(None).await;
    assert_eq!(assign::holders(&world.group()).count(), 2, "what was promised may be alive");
    assert_eq!(leader.looks(&world, None).await, "");
    world.much_later();
    assert_eq!(leader.looks(&world, None).await, "forgotten");
    assert_eq!(assign::holders(&world.group()).count(), 0);
}
