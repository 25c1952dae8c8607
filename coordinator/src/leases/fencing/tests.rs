//! Fencing tests with a real single-node Raft log. Agent reports are injected into the sessions, and the tests advance
//! the clock manually.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    str::FromStr,
    sync::Arc,
};

use baton_engine::{
    command::{DefinitionSource, GroupDefinition, GroupLeaseSettings},
    due::{self, PendingTaskOrder},
    lease,
    level::FeatureLevel,
    state::{TaskState, TaskStatus},
};
use baton_log::{RaftNode, RaftOptions, StorageOptions};
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult, LeaseReport},
    group::Lease,
    ids::{StepId, TaskId},
    plan::UnreachableHostPolicy,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::ManualClock;
use baton_proto::v1::Hello;
use serde_json::Value;
use tempfile::TempDir;

use super::*;
use crate::{
    fixtures::{group_file, planned},
    proposer::RaftProposer,
};

/// The lease used in these tests. Its stop timeout is so long that it never elapses in real time.
const LEASE: Lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(3_600) };

fn name<T: FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a valid name")
}

/// A group whose primary has hosts `h1` and `h2`, with its committed state.
struct FencingFixture {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    clock: ManualClock,
    _directory: TempDir,
}

impl FencingFixture {
    async fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.path().join("log.redb"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
            .await
            .expect("the Raft log opens");
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node)].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
        let proposer = RaftProposer::standalone(log.clone(), "c1");
        let fixture = Self { log, proposer, clock: ManualClock::default(), _directory: directory };
        fixture.define(Some(LEASE)).await;
        fixture
    }

    async fn define(&self, lease: Option<Lease>) {
        self.define_on(lease, &["h1", "h2"]).await;
    }

    /// Defines the test group. `hosts` are the primary's hosts that run primary-only components and therefore hold the
    /// lease.
    async fn define_on(&self, lease: Option<Lease>, hosts: &[&str]) {
        let held = hosts.iter().map(|host| name(host)).collect();
        let holders = BTreeMap::from([(name("a"), held), (name("b"), BTreeSet::from([name("h3")]))]);
        let definition = GroupDefinition {
            replication: None,
            members: [name("a"), name("b")].into(),
            first_primary: name("a"),
            hosts: ["h1", "h2", "h3"].into_iter().map(name).collect(),
            source: DefinitionSource { path: "g.yaml".to_owned(), text: "group: g".to_owned() },
            runbooks: BTreeMap::new(),
            automatic: None,
            lease: lease.map(|lease| GroupLeaseSettings { lease, holders }),
            depends_on: Default::default(),
        };
        self.propose(LogCommand::DefineGroup { group: name("g"), definition, as_before: None }).await;
    }

    async fn propose(&self, command: LogCommand) {
        self.proposer.propose(self.proposer.local_actor(), "", None, command).await.expect("the command is accepted");
    }

    fn group(&self) -> Group {
        self.log.with(|replica| replica.state.groups[&name::<GroupName>("g")].clone())
    }

    fn index(&self) -> u64 {
        self.log.with(|replica| replica.state.index)
    }

    /// Advances the clock until every lease has expired.
    fn expire_leases(&self) {
        self.clock.advance_ms(LEASE.guaranteed_expiry().as_millis() * 2);
    }

    /// Simulates a newly elected leader that has not received any agent reports.
    fn leader(&self) -> FencingTestLeader {
        let (sessions, _) = AgentSessionRegistry::new();
        let (lease_renewal, _) =
            LeaseRenewalManager::new(self.log.clone(), sessions.clone(), Arc::new(self.clock.clone()));
        let term = self.log.leadership().borrow().term;
        lease_renewal.set_term(Some(term));
        FencingTestLeader { sessions, lease_renewal, term, fencing: FencingTracker::default() }
    }

    /// Returns a leader that has recorded that `h1` holds its lease.
    async fn leader_with_h1_holding(&self) -> FencingTestLeader {
        let mut leader = self.leader();
        leader.receive_report("h1", self.index(), 5, false);
        assert_eq!(leader.tick(self, None).await, "h1 holds");
        leader
    }

    /// Builds a role transfer that starts waiting now for the leases of `hosts`. The leases of `ended` have already
    /// ended.
    fn transfer(&self, hosts: &[&str], ended: &[&str]) -> PendingLeaseExpiryWait {
        let names = |hosts: &[&str]| -> Vec<HostName> { hosts.iter().map(|host| name(host)).collect() };
        PendingLeaseExpiryWait {
            run: name("g-1"),
            step: StepId("1".to_owned()),
            index: self.index() + 1,
            hosts: names(hosts),
            ended: names(ended),
            run_for: TimeSpan::from_secs(60),
            overridden: None,
            give_up: false,
        }
    }
}

struct FencingTestLeader {
    sessions: AgentSessionRegistry,
    lease_renewal: LeaseRenewalManager,
    term: u64,
    fencing: FencingTracker,
}

impl FencingTestLeader {
    fn context<'a>(&'a self, fixture: &'a FencingFixture) -> FencingContext<'a> {
        FencingContext {
            log: &fixture.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: self.term,
        }
    }

    fn receive_report(&self, host: &str, index: u64, lease_left: u64, quiet: bool) {
        self.receive_full_report(
            host,
            LeaseReport { lease_left: TimeSpan::from_secs(lease_left), quiet, ..lease_report(index) },
        );
    }

    fn receive_full_report(&self, host: &str, lease_report: LeaseReport) {
        let host = name(host);
        let hello = || Hello { boot: "1".to_owned(), ..Hello::default() };
        let session = self.sessions.session_of(&host).unwrap_or_else(|| self.sessions.open(&host, hello()).id);
        self.sessions.record_lease_reports(&host, session, vec![lease_report]);
    }

    fn observe_running(&self, host: &str) {
        let host = name(host);
        let session = self.sessions.session_of(&host).expect("the host is connected");
        let (health, what, moment) = (ComponentHealth::Intruding, "it runs".to_owned(), Moment(0));
        let observation = ComponentProbeResult {
            repairable: false,
            evidence: Default::default(),
            group: name("g"),
            component: name("engine"),
            health,
            since: moment,
            at: moment,
            what,
        };
        self.sessions.record_observations(&host, session, vec![observation]);
    }

    fn disconnect(&self, host: &str) {
        let host = name(host);
        let session = self.sessions.session_of(&host).expect("the host is connected");
        self.sessions.close(&host, session);
    }

    /// Evaluates fencing once and commits the resulting commands.
    async fn tick(&mut self, fixture: &FencingFixture, transfer: Option<&PendingLeaseExpiryWait>) -> String {
        let context = FencingContext {
            log: &fixture.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: self.term,
        };
        let commands = self.fencing.evaluate(&context, transfer.map_or(&[][..], slice::from_ref), true);
        let descriptions: Vec<String> = commands.iter().map(describe_command).collect();
        for command in commands {
            fixture.propose(command).await;
        }
        descriptions.join(", ")
    }
}

/// Builds the report of a host that has a valid lease and is able to stop its primary-only components.
fn lease_report(index: u64) -> LeaseReport {
    let (group, lease_left) = (name("g"), TimeSpan::from_secs(5));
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
        http_endpoint: None,
        wants_suspension: false,
        is_suspended: false,
        emergency: None,
    }
}

fn describe_command(command: &LogCommand) -> String {
    match command {
        LogCommand::RecordHolding { host, .. } => format!("{host} holds"),
        LogCommand::DoubtHolding { host, .. } => format!("{host} is doubted"),
        LogCommand::EndLease { host, .. } => format!("{host} has ended"),
        LogCommand::ReopenLease { host, .. } => format!("{host} has not ended"),
        LogCommand::ForgetLease { .. } => "forgotten".to_owned(),
        other => format!("{other:?}"),
    }
}

#[tokio::test]
async fn retry_or_leader_change_does_not_make_host_count_as_fenced() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader_with_h1_holding().await;
    let transfer = fixture.transfer(&["h1"], &[]);
    leader.receive_report("h1", transfer.index, 0, false);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "", "the stop timeout has not elapsed");
    leader.disconnect("h1");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 is doubted");
    // Reconnect and disconnect without a heartbeat. Such a session must not change what the leader knows about the
    // host.
    leader.sessions.open(&name("h1"), Hello::default());
    leader.disconnect("h1");
    let retry = fixture.transfer(&["h1"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&retry)).await, "");
    let mut next = fixture.leader();
    fixture.expire_leases();
    assert_eq!(next.tick(&fixture, Some(&retry)).await, "");
    next.receive_report("h1", retry.index, 0, true);
    assert_eq!(next.tick(&fixture, Some(&retry)).await, "h1 holds, h1 has ended");
}

#[tokio::test]
async fn disconnected_host_counts_as_fenced_once_its_lease_expires() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader_with_h1_holding().await;
    leader.disconnect("h1");
    let transfer = fixture.transfer(&["h1", "h2"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "", "the granted lease may still be valid");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 has ended", "h2 has never reported");
}

#[tokio::test]
async fn lengthening_the_lease_invalidates_earlier_agent_reports() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    let before = fixture.index();
    leader.receive_report("h1", before, 5, false);
    assert_eq!(leader.tick(&fixture, None).await, "h1 holds");
    fixture.define(Some(Lease { lasts: TimeSpan::from_secs(20), ..LEASE })).await;
    leader.receive_report("h1", before, 5, false);
    assert_eq!(leader.tick(&fixture, None).await, "", "the host has not received the new file");
    leader.disconnect("h1");
    fixture.expire_leases();
    let transfer = fixture.transfer(&["h1"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "");
    let mut next = fixture.leader();
    next.receive_report("h1", fixture.group().defined, 5, false);
    assert_eq!(next.tick(&fixture, None).await, "h1 holds");
}

#[tokio::test]
async fn host_with_nothing_to_stop_still_blocks_failover_until_lease_expires() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    fixture.define_on(Some(LEASE), &["h1"]).await;
    leader.receive_report("h2", fixture.index(), 0, false);
    assert_eq!(leader.tick(&fixture, None).await, "h2 holds");
    leader.disconnect("h2");
    let transfer = fixture.transfer(&["h2"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "", "an earlier lease may still be valid");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h2 has ended");
}

#[tokio::test]
async fn lease_expiry_does_not_fence_host_that_cannot_stop_components() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader_with_h1_holding().await;
    let unable =
        LeaseReport { unable: Some("its policy does not allow it".to_owned()), ..lease_report(fixture.index()) };
    leader.receive_full_report("h1", unable.clone());
    leader.receive_full_report("h2", unable);
    assert_eq!(leader.tick(&fixture, None).await, "h1 is doubted, h2 is doubted");
    assert!(fixture.group().holding.is_empty());
    assert!(fixture.group().doubted.values().all(|why| why.contains("policy")), "{:?}", fixture.group().doubted);
}

#[tokio::test]
async fn restarted_agent_can_still_be_fenced_by_lease_expiry() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader_with_h1_holding().await;
    // Simulate a restart of both agents: their lease reports say that they have not yet checked whether they can stop
    // their components.
    let untried = LeaseReport { untried: true, ..lease_report(fixture.index()) };
    leader.receive_full_report("h1", untried.clone());
    leader.receive_full_report("h2", untried);
    assert_eq!(leader.tick(&fixture, None).await, "");
    leader.disconnect("h1");
    leader.disconnect("h2");
    fixture.expire_leases();
    let transfer = fixture.transfer(&["h1", "h2"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 has ended");
}

#[tokio::test]
async fn lease_status_update_is_not_proposed_while_previous_one_is_uncommitted() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    leader.receive_report("h1", fixture.index(), 5, false);
    let (sessions, lease_renewal) = (leader.sessions.clone(), leader.lease_renewal.clone());
    let context =
        FencingContext { log: &fixture.log, sessions: &sessions, lease_renewal: &lease_renewal, term: leader.term };
    let first = leader.fencing.evaluate(&context, &[], true);
    leader.receive_full_report(
        "h1",
        LeaseReport { unable: Some("no watchdog".to_owned()), ..lease_report(fixture.index()) },
    );
    assert!(leader.fencing.evaluate(&context, &[], false).is_empty(), "the first record is still in flight");
    for command in first {
        assert!(is_holder_record(&command), "{command:?}");
        fixture.propose(command).await;
    }
    assert_eq!(leader.tick(&fixture, None).await, "h1 is doubted");
}

/// Builds a pending task on `host`. The task may be skipped if the host is unreachable, and no leader has dispatched it
/// yet.
fn order_on(host: &str) -> PendingTaskOrder {
    PendingTaskOrder {
        task: TaskId { run: name("g-1"), step: StepId("1".to_owned()), host: name(host), attempt: 1 },
        index: 1,
        action: "service.stop".to_owned(),
        params: Value::Null,
        timeout: TimeSpan::from_secs(60),
        discard_permits: None,
        is_planned_move: false,
        since: Moment(0),
        unreachable: UnreachableHostPolicy::Skip,
        dispatched: false,
        needs_record: false,
    }
}

/// Regression test: no event signals a lease expiry, so failovers used to continue up to a second late.
#[tokio::test]
async fn task_on_unreachable_host_is_skipped_exactly_at_lease_expiry() {
    let fixture = FencingFixture::new().await;
    let leader = fixture.leader_with_h1_holding().await;
    leader.lease_renewal.record_grant(&name("g"), &name("h1"), &LEASE);
    leader.disconnect("h1");
    let skip_delay =
        |host: &str| leader.fencing.skip_delay(&leader.context(&fixture), &order_on(host), Duration::from_secs(7));
    let expiry = LEASE.guaranteed_expiry().to_std();
    assert_eq!(skip_delay("h1"), Some(expiry));
    fixture.clock.advance_ms(expiry.as_millis() as u64 - 1);
    assert_eq!(skip_delay("h1"), Some(Duration::from_millis(1)));
    fixture.clock.advance_ms(1);
    assert_eq!(skip_delay("h1"), Some(Duration::ZERO));
    assert_eq!(skip_delay("h2"), None, "h2 never acknowledged its lease, and waiting does not change that");
    assert_eq!(skip_delay("h3"), Some(Duration::from_secs(7)), "a standby has no lease");
}

#[tokio::test]
async fn dispatched_task_timeout_allows_for_slow_host_clock() {
    let fixture = FencingFixture::new().await;
    let leader = fixture.leader();
    let context = leader.context(&fixture);
    let timeout = TimeSpan(LEASE.stop_within.0 * 2);
    let order = PendingTaskOrder { timeout, dispatched: true, ..order_on("h1") };
    // Advance to the worst case: the task started at the very end of the lease, and the host's clock runs slow by one
    // twelfth.
    fixture.clock.advance_ms((LEASE.lasts.0 + timeout.0) * 12 / 11);
    assert!(!has_task_stopped(&context, &order));
    fixture.clock.advance_ms(timeout.0 / 10);
    assert!(has_task_stopped(&context, &order));
}

/// Scenario: the host loses its network connection some time after it receives the task. The lease settings are those
/// of the Teradata Data Mover group file that ships with Baton.
#[test]
fn task_on_unreachable_host_can_be_skipped_before_it_times_out() {
    let lease = Lease { lasts: TimeSpan::from_secs(15), stop_within: TimeSpan::from_secs(15) };
    let task = TaskState {
        host: name("dm1"),
        action: "service.stop".to_owned(),
        params: Value::Null,
        timeout: TimeSpan::from_secs(60),
        attempt: 1,
        spent: 0,
        status: TaskStatus::Due { index: 1, since: Moment(0), not_before: Moment(0) },
        dispatched: true,
        report: None,
    };
    let left = unreachable_host::task_time_after_expiry(task.timeout, Some(lease));
    let proven_ms = 14_000 + lease.guaranteed_expiry().0 + left.0;
    let unknown = due::expiry_deadline(&task, FeatureLevel::SUPPORTED).expect("the task has a deadline");
    assert!(proven_ms < unknown.0, "{proven_ms} {unknown:?}");
}

#[tokio::test]
async fn operator_override_of_lease_wait_applies_only_to_unreachable_hosts() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    let overridden = Some("db1 has no power".to_owned());
    let transfer = PendingLeaseExpiryWait { overridden, ..fixture.transfer(&["h1"], &[]) };
    leader.receive_report("h1", transfer.index, 0, false);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "");
    leader.receive_report("h1", transfer.index, 0, true);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 holds, h1 has ended");
}

#[tokio::test]
async fn restarted_component_on_old_primary_blocks_role_transfer() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    let transfer = fixture.transfer(&["h2"], &["h1"]);
    leader.receive_report("h1", transfer.index, 0, false);
    leader.receive_report("h2", transfer.index, 0, true);
    assert_eq!(
        leader.tick(&fixture, Some(&transfer)).await,
        "h2 holds",
        "h1 has a new assignment and is still checking"
    );
    leader.observe_running("h1");
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 has not ended");
    leader.receive_report("h1", transfer.index, 0, true);
    let both = PendingLeaseExpiryWait { hosts: vec![name("h1"), name("h2")], ended: Vec::new(), ..transfer };
    assert_eq!(leader.tick(&fixture, Some(&both)).await, "h1 holds, h1 has ended, h2 has ended");
}

#[tokio::test]
async fn switchover_waits_if_required_host_disconnects_during_run() {
    let fixture = FencingFixture::new().await;
    let leased = group_file().replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
    let steps = "steps:\n  - role.transfer: {}\n  - { name: Start, on: new.database, service.start: { name: db } }\n";
    let (group, plan) = planned(&leased, steps);
    let (shop, definition) = (plan.group.clone(), (*group.definition).clone());
    fixture.propose(LogCommand::DefineGroup { group: shop.clone(), definition, as_before: None }).await;
    let (digest, plan) = (plan.digest(), Box::new(plan));
    fixture.propose(LogCommand::StartRun { plan, digest, acceptance: None, cause: None }).await;
    let transfer = PendingLeaseExpiryWait { run: name("shop-1"), ..fixture.transfer(&["db1"], &[]) };
    let mut leader = fixture.leader();
    let quiet = LeaseReport { group: shop, lease_left: TimeSpan(0), quiet: true, ..lease_report(transfer.index) };
    leader.receive_full_report("db1", quiet.clone());
    leader.receive_full_report("db2", quiet.clone());
    leader.disconnect("db2");
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "db1 holds", "db2 disconnected only a moment ago");
    // Simulate a host that was lost before the run started. The operator started the run knowingly, so the transfer
    // does not wait.
    let begun = PendingLeaseExpiryWait { run_for: TimeSpan(0), ..transfer.clone() };
    assert_eq!(leader.tick(&fixture, Some(&begun)).await, "db1 has ended");
    let mut next = fixture.leader();
    next.receive_full_report("db1", quiet.clone());
    next.receive_full_report("db2", quiet.clone());
    next.disconnect("db2");
    assert_eq!(next.tick(&fixture, Some(&transfer)).await, "");
    next.receive_full_report("db2", quiet.clone());
    assert_eq!(next.tick(&fixture, Some(&transfer)).await, "db2 holds, db1 has ended");
    // Simulate a run that has already halted once for the lost host and that an operator has retried. The transfer does
    // not wait again.
    let mut next = fixture.leader();
    next.receive_full_report("db1", quiet.clone());
    next.receive_full_report("db2", quiet);
    next.disconnect("db2");
    next.fencing.halted.insert(transfer.run.clone(), transfer.index - 1);
    assert_eq!(next.tick(&fixture, Some(&transfer)).await, "db1 has ended");
}

#[tokio::test]
async fn disabled_lease_is_tracked_until_already_granted_leases_expire() {
    let fixture = FencingFixture::new().await;
    let mut leader = fixture.leader();
    fixture.define(None).await;
    assert_eq!(lease::lease_holders(&fixture.group()).count(), 2, "a granted lease may still be valid");
    assert_eq!(leader.tick(&fixture, None).await, "");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, None).await, "forgotten");
    assert_eq!(lease::lease_holders(&fixture.group()).count(), 0);
}

/// Redefines the test group with `h1` as the primary's database host, and `h3` as the standby's.
async fn set_failsafe_mode(fixture: &FencingFixture, failsafe_mode: bool) {
    let rule = baton_engine::state::ReplicationRule {
        keeps_count: false,
        sites: Default::default(),
        hosts: [(name("a"), name("h1")), (name("b"), name("h3"))].into(),
        synchronous: Default::default(),
        fencing: Default::default(),
        failsafe_mode,
        unreachable_after: None,
    };
    let definition = GroupDefinition { replication: Some(Box::new(rule)), ..(*fixture.group().definition).clone() };
    fixture.propose(LogCommand::DefineGroup { group: name("g"), definition, as_before: None }).await;
}

#[tokio::test]
async fn failsafe_lease_does_not_expire_while_standbys_replicate() {
    let fixture = FencingFixture::new().await;
    set_failsafe_mode(&fixture, true).await;
    let mut leader = fixture.leader_with_h1_holding().await;
    leader.disconnect("h1");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, Some(&fixture.transfer(&["h1"], &[]))).await, "");
}

#[tokio::test]
async fn disabling_failsafe_mode_needs_confirmation_and_one_more_lease() {
    let fixture = FencingFixture::new().await;
    set_failsafe_mode(&fixture, true).await;
    set_failsafe_mode(&fixture, false).await;
    let mut leader = fixture.leader();
    fixture.expire_leases();
    leader.receive_report("h1", fixture.index(), 5, false);
    assert_eq!(leader.tick(&fixture, None).await, "h1 holds");
    leader.disconnect("h1");
    let transfer = fixture.transfer(&["h1"], &[]);
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "", "the agent may have just extended its lease");
    fixture.expire_leases();
    assert_eq!(leader.tick(&fixture, Some(&transfer)).await, "h1 has ended");
}
