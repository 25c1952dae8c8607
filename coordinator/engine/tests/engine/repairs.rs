//! Tests repairs: who may start them and how often, how they are preempted, and that they never wait for an operator.

use baton_engine::{
    command::{AutomaticFailoverAction, AutomaticFailoverRule, GroupDefinition, LogCommand, ProposalResult},
    state::{ENDED_REPAIRS_MAX, ENDED_RUNS_MAX, RepairRule, RepairTarget},
};
use baton_model::{
    author::ChangeActor,
    ids::{RunId, RunbookName},
    outcome::TaskOutcome::{Changed, Failed, Unknown},
    plan::{ExecutionPlan, PlanStep, StepFailurePolicy, StepOperation, UnreachableHostPolicy},
    time::TimeSpan,
};

use crate::fixture::*;

/// Adds three repairs: `urgent` with the highest priority, `routine`, and `limited`, which may start twice an hour.
pub fn with_repairs(definition: GroupDefinition) -> GroupDefinition {
    let repairs =
        [("urgent", 2, "none"), ("routine", 1, "none"), ("limited", 1, "2/1h")].map(|(repair, priority, limit)| {
            (name(repair), RepairRule { runbook: name("move"), priority, rate_limit: name(limit) })
        });
    let rule = AutomaticFailoverRule { runbook: name("move"), cooldown: TimeSpan(0), repairs: repairs.into() };
    GroupDefinition { automatic: Some(rule), ..definition }
}

pub fn repair_command(plan: ExecutionPlan, repair: &str, member: &str) -> LogCommand {
    let repair = RepairTarget { name: name(repair), member: name(member) };
    LogCommand::StartRepair { digest: plan.digest(), plan: Box::new(plan), repair }
}

/// Starts an automatic failover, and confirms its cause.
pub fn start_failover(fixture: &mut EngineFixture, stages: Vec<Vec<PlanStep>>) -> RunId {
    let (plan, cause) = (Box::new(fixture.plan(stages)), Some("h1 is unreachable".to_owned()));
    let start = LogCommand::StartRun { digest: plan.digest(), plan, acceptance: None, cause };
    let run = started(fixture.propose_as_leader(start));
    let confirm = LogCommand::ConfirmCause { run: run.clone(), evidence: "no session".to_owned() };
    fixture.propose_as_leader(confirm);
    run
}

fn repairing() -> EngineFixture {
    define_repairs(EngineFixture::new())
}

fn define_repairs(mut fixture: EngineFixture) -> EngineFixture {
    let definition = with_repairs(definition(&["db1", "db2"]));
    assert_eq!(code(&fixture.define(definition)), "defined");
    fixture
}

fn one_step() -> Vec<Vec<PlanStep>> {
    vec![vec![undoable("1", &["h2"])]]
}

fn try_repair(fixture: &mut EngineFixture, repair: &str, member: &str) -> ProposalResult {
    let command = repair_command(fixture.plan(one_step()), repair, member);
    fixture.propose_as_leader(command)
}

fn start_repair(fixture: &mut EngineFixture, repair: &str) -> RunId {
    started(try_repair(fixture, repair, "db2"))
}

fn complete_repair(fixture: &mut EngineFixture, repair: &str) {
    let run = start_repair(fixture, repair);
    fixture.report(&run, "1@h2#1", Changed);
    assert_eq!(fixture.phase(&run), "succeeded");
}

#[track_caller]
fn assert_refused(result: ProposalResult, reason: &str) {
    assert!(matches!(&result, ProposalResult::Refused { fault } if fault.message.contains(reason)), "{result:?}");
}

#[test]
fn only_coordinator_starts_repair() {
    let mut fixture = repairing();
    for actor in [operator("anna"), ChangeActor::Agent(name("h1"))] {
        let command = repair_command(fixture.plan(one_step()), "routine", "db2");
        assert_refused(fixture.propose_as(actor, "", None, command), "only a coordinator");
    }
    complete_repair(&mut fixture, "routine");
}

#[test]
fn undeclared_repair_or_member_is_refused() {
    let mut fixture = repairing();
    assert_refused(try_repair(&mut fixture, "other", "db2"), "does not enable it");
    assert_refused(try_repair(&mut fixture, "routine", "db9"), "no such member");
}

#[test]
fn paused_group_starts_no_repair() {
    let mut fixture = repairing();
    fixture.set_automatic(AutomaticFailoverAction::Pause);
    assert_refused(try_repair(&mut fixture, "routine", "db2"), "has paused the group");
    fixture.set_automatic(AutomaticFailoverAction::Resume);
    complete_repair(&mut fixture, "routine");
}

#[test]
fn repair_cannot_move_role_or_wait_for_operator() {
    let mut fixture = repairing();
    let (confirm, approval) =
        (StepOperation::Confirm { text: "?".into() }, StepOperation::Approval { text: "?".into() });
    let steps = [transfer("1", false), step_with("1", confirm), step_with("1", approval)];
    let mut plans = steps.map(|step| fixture.plan(vec![vec![step]])).to_vec();
    plans.push(ExecutionPlan { overrides: [("lease".into(), "why".into())].into(), ..fixture.plan(one_step()) });
    for plan in plans {
        let command = repair_command(plan, "routine", "db2");
        assert_refused(fixture.propose_as_leader(command), "a repair cannot");
    }
}

#[test]
fn rate_limit_counts_starts_per_member_within_period() {
    let mut fixture = repairing();
    complete_repair(&mut fixture, "limited");
    fixture.advance_clock(1800);
    complete_repair(&mut fixture, "limited");
    fixture.advance_clock(1799);
    assert_refused(try_repair(&mut fixture, "limited", "db2"), "rate limit");
    assert_eq!(code(&try_repair(&mut fixture.clone(), "limited", "db1")), "started");
    fixture.advance_clock(1);
    complete_repair(&mut fixture, "limited");
    assert_refused(try_repair(&mut fixture, "limited", "db2"), "rate limit");
}

#[test]
fn backoff_grows_with_failures_and_ends_with_success() {
    let mut fixture = define_repairs(EngineFixture::at_level(7));
    let fail_and_wait = |fixture: &mut EngineFixture, seconds: u64| {
        let run = start_repair(fixture, "routine");
        fixture.report(&run, "1@h2#1", Failed);
        fixture.advance_clock(seconds - 1);
        assert_refused(try_repair(fixture, "routine", "db2"), "backoff");
        fixture.advance_clock(1);
    };
    for seconds in [1, 10, 60, 300, 300] {
        fail_and_wait(&mut fixture, seconds);
    }
    complete_repair(&mut fixture, "routine");
    fail_and_wait(&mut fixture, 1);
    complete_repair(&mut fixture, "routine");
}

#[test]
fn only_higher_priority_preempts_repair() {
    let mut fixture = repairing();
    let routine = start_repair(&mut fixture, "routine");
    assert_eq!(code(&try_repair(&mut fixture, "limited", "db2")), "BTN-0101");
    let urgent = start_repair(&mut fixture, "urgent");
    assert_eq!((fixture.phase(&routine), fixture.phase(&urgent)), ("aborted", "running"));
    assert_eq!(code(&try_repair(&mut fixture, "routine", "db2")), "BTN-0101");
}

#[test]
fn repair_never_preempts_operator_run() {
    let mut fixture = repairing();
    fixture.start(one_step());
    assert_eq!(code(&try_repair(&mut fixture, "urgent", "db2")), "BTN-0101");
}

#[test]
fn operator_run_preempts_repair_without_waiting_for_hosts() {
    let mut fixture = repairing();
    let repair = start_repair(&mut fixture, "urgent");
    fixture.start_steps([action_step("2", &["h1"])]);
    assert_eq!(fixture.halt_reason(&repair), "preempted by move");
    assert_eq!(fixture.orders(), "2@h1#1");
    assert!(fixture.due().fences.is_empty());
    assert_eq!(code(&fixture.report(&repair, "1@h2#1", Changed)), "already");
}

#[test]
fn automatic_failover_preempts_repair() {
    let mut fixture = repairing();
    let repair = start_repair(&mut fixture, "urgent");
    let failover = start_failover(&mut fixture, vec![vec![transfer("1", true)]]);
    assert_eq!((fixture.phase(&repair), fixture.phase(&failover)), ("aborted", "succeeded"));
}

#[test]
fn refused_run_does_not_preempt_repair() {
    let mut fixture = repairing();
    let repair = start_repair(&mut fixture, "routine");
    let plan = ExecutionPlan { new: Some(name("db1")), ..fixture.plan(vec![vec![transfer("1", false)]]) };
    assert_eq!(code(&fixture.try_start(plan)), "BTN-0115");
    assert_eq!(fixture.phase(&repair), "running");
}

#[test]
fn preempted_repair_counts_against_no_limit() {
    let mut fixture = repairing();
    for _ in 0..3 {
        start_repair(&mut fixture, "limited");
        fixture.start(vec![]);
    }
}

#[test]
fn failed_repair_ends_instead_of_halting() {
    for outcome in [Failed, Unknown] {
        let mut fixture = repairing();
        let run = start_repair(&mut fixture, "routine");
        fixture.report(&run, "1@h2#1", outcome);
        assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("aborted", ""));
        assert!(fixture.state.open_run(&group()).is_none());
        assert!(fixture.state.unresolved_aborted_run(&group()).is_none());
    }
}

#[test]
fn call_off_ends_repair_but_not_operator_run() {
    let mut fixture = repairing();
    let call_off = |run: &RunId| LogCommand::CallOffRun { run: run.clone(), why: "h2 is unreachable".to_owned() };
    let repair = start_repair(&mut fixture, "routine");
    fixture.propose_as_leader(call_off(&repair));
    assert_eq!(fixture.halt_reason(&repair), "h2 is unreachable");
    let run = fixture.start(one_step());
    assert_eq!(code(&fixture.propose_as_leader(call_off(&run))), "already");
}

#[test]
fn finished_repairs_do_not_displace_other_runs() {
    let mut fixture = repairing();
    let first = fixture.start(vec![]);
    for _ in 1..ENDED_RUNS_MAX {
        fixture.start(vec![]);
    }
    let summaries = fixture.group().ended.clone();
    for _ in 0..ENDED_REPAIRS_MAX + 2 {
        complete_repair(&mut fixture, "routine");
    }
    assert!(fixture.state.runs.contains_key(&first));
    assert_eq!(fixture.state.runs.len(), ENDED_RUNS_MAX + ENDED_REPAIRS_MAX);
    assert_eq!(fixture.group().ended, summaries);
}

#[test]
fn rejoin_by_operator_resets_rate_limit() {
    let mut fixture = repairing();
    complete_repair(&mut fixture, "limited");
    complete_repair(&mut fixture, "limited");
    fixture.start_steps([rejoin_step("1", "db2")]);
    complete_repair(&mut fixture, "limited");
}

/// Starts an operator's rejoin in a group whose repair `urgent` has another runbook.
fn start_operator_rejoin(fixture: &mut EngineFixture) -> RunId {
    let mut definition = with_repairs(definition(&["db1", "db2"]));
    let rule = serde_json::json!({ "hosts": { "db1": "h1", "db2": "h2" }, "synchronous": {}, "fencing": "lease" });
    definition.replication = Some(serde_json::from_value(rule).expect("a valid rule"));
    let repairs = &mut definition.automatic.as_mut().expect("a rule").repairs;
    repairs.get_mut(&name::<RunbookName>("urgent")).expect("a repair").runbook = name("other");
    definition.runbooks.insert(name("other"), definition.runbooks[&name::<RunbookName>("move")].clone());
    fixture.define(definition);
    fixture.start_steps([action_step("1", &["h2"]), rejoin_step("2", "db2")])
}

#[test]
fn repair_that_races_with_rejoin_by_operator_does_not_preempt_it() {
    let mut fixture = EngineFixture::new();
    let rejoin = start_operator_rejoin(&mut fixture);
    let plan = ExecutionPlan { runbook: name("other"), ..fixture.plan(one_step()) };
    let repair = repair_command(plan, "urgent", "db2");

    assert_eq!(code(&fixture.propose_as_leader(repair.clone())), "BTN-0101");
    assert_eq!(fixture.phase(&rejoin), "running");

    fixture.advance_clock(3);
    started(fixture.propose_as_leader(repair));
    assert_eq!(fixture.halt_reason(&rejoin), "preempted by other");
}

#[test]
fn rejoin_by_operator_yields_only_to_failover_and_higher_repair() {
    let mut fixture = define_repairs(EngineFixture::at_level(7));
    let rejoin = start_operator_rejoin(&mut fixture);
    for phase in ["running", "halted"] {
        assert_eq!(fixture.phase(&rejoin), phase);
        assert_eq!(code(&try_repair(&mut fixture, "routine", "db2")), "BTN-0101");
        assert_eq!(code(&fixture.try_start(fixture.plan(one_step()))), "BTN-0101");

        let mut repaired = fixture.clone();
        let plan = ExecutionPlan { runbook: name("other"), ..repaired.plan(one_step()) };
        started(repaired.propose_as_leader(repair_command(plan, "urgent", "db2")));
        assert_eq!(repaired.halt_reason(&rejoin), "preempted by other");
        let mut failed_over = fixture.clone();
        start_failover(&mut failed_over, vec![vec![action_step("1", &["h2"])], vec![transfer("2", true)]]);
        assert_eq!(failed_over.phase(&rejoin), "aborted");
        fixture.report(&rejoin, "1@h2#1", Failed);
    }
}

#[test]
fn slow_repair_yields_once_to_another_detached_member() {
    let mut fixture = EngineFixture::new();
    fixture.define(with_repairs(definition(&["db1", "db2", "db3"])));
    for member in ["db2", "db3"] {
        fixture.start_steps([detach("1", member, "replication stopped")]);
    }
    let slow = start_repair(&mut fixture, "limited");
    assert_eq!(code(&try_repair(&mut fixture, "limited", "db3")), "BTN-0101");
    fixture.advance_clock(30);
    started(try_repair(&mut fixture, "limited", "db3"));
    assert_eq!(fixture.phase(&slow), "aborted");
    fixture.advance_clock(30);
    assert_eq!(code(&try_repair(&mut fixture, "limited", "db2")), "BTN-0101");
}

#[test]
fn failover_preempts_switchover_only_if_halted_after_promotion() {
    let mut fixture = repairing();
    let steps = [transfer("1", false), acting("2", "h2", "pg.promote"), acting("3", "h1", "pg.follow")];
    let run = fixture.start(steps.map(|step| vec![step]).into());
    let mut unpromoted = fixture.clone();
    unpromoted.report(&run, "2@h2#1", Failed);
    fixture.report(&run, "2@h2#1", Changed);
    for own in [&unpromoted, &fixture] {
        assert!(own.state.open_run_class(&group()).is_some_and(|class| class.has_control()));
    }
    fixture.report(&run, "3@h1#1", Failed);
    start_failover(&mut fixture, vec![vec![transfer("1", true)]]);
    assert_eq!(fixture.halt_reason(&run), "preempted by move");
}

#[test]
fn switchover_continues_without_lost_standby() {
    let mut fixture = repairing();
    let (unreachable, on_failure) = (UnreachableHostPolicy::Skip, StepFailurePolicy::Continue);
    let follow = PlanStep { unreachable, on_failure, ..acting("2", "h1", "pg.follow") };
    let run = fixture.start_steps([transfer("1", false), follow, action_step("3", &["h2"])]);
    let step = fixture.state.runs.get_mut(&run).expect("the run").steps.values_mut().nth(1).expect("step 2");
    step.tasks[0].dispatched = true;
    let expire = LogCommand::ExpireTask { task: fixture.task(&run, "2@h1#1") };
    assert_eq!(code(&fixture.propose(expire.clone())), "already", "only a self-healing group rejoins the standby");

    let rule = serde_json::json!({ "hosts": { "db1": "h1", "db2": "h2" }, "synchronous": {}, "fencing": "lease" });
    let definition = &mut fixture.state.groups.get_mut(&group()).expect("the group").definition;
    std::sync::Arc::make_mut(definition).replication = Some(serde_json::from_value(rule).expect("a valid rule"));
    fixture.propose(expire);
    assert_eq!(fixture.orders(), "3@h2#1");
}

#[test]
fn repair_that_changes_nothing_uses_no_rate_limit() {
    let mut fixture = repairing();
    for _ in 0..3 {
        let run = start_repair(&mut fixture, "limited");
        fixture.report(&run, "1@h2#1", baton_model::outcome::TaskOutcome::Unchanged);
    }

    complete_repair(&mut fixture, "limited");
    complete_repair(&mut fixture, "limited");
    assert_refused(try_repair(&mut fixture, "limited", "db2"), "rate limit");
}
