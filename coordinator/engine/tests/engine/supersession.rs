//! Tests the rule by which a failover supersedes the group's unfinished run.

use baton_engine::{
    command::{GroupDefinition, GroupLeaseSettings, LogCommand, ProposalResult},
    state::ReplicatedState,
    supersession::{self, PlannedDowntime},
};
use baton_model::{
    group::Lease,
    ids::{HostName, RunId},
    outcome::TaskOutcome::{Changed, Failed, Unchanged},
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepOperation},
    time::TimeSpan,
};
use serde_json::json;

use crate::{fixture::*, repairs::started};

/// `h1` belongs to the primary, `h2` to the standby, and `h3` is shared.
fn plan(fixture: &EngineFixture, kind: RunbookKind, steps: Vec<PlanStep>) -> ExecutionPlan {
    let mut plan = ExecutionPlan { kind, ..fixture.plan(steps.into_iter().map(|step| vec![step]).collect()) };
    plan.scope.insert("hosts".to_owned(), json!({ "h1": { "member": "db1" }, "h2": { "member": "db2" }, "h3": {} }));
    plan
}

fn start(fixture: &mut EngineFixture, plan: ExecutionPlan) -> ProposalResult {
    fixture.propose(LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None })
}

fn try_run(fixture: &mut EngineFixture, kind: RunbookKind, steps: Vec<PlanStep>) -> ProposalResult {
    let plan = supersession::for_operator(&fixture.state, plan(fixture, kind, steps), |_| true);
    start(fixture, plan)
}

fn switchover(fixture: &mut EngineFixture) -> RunId {
    let steps = vec![undoable("1", &["h3"]), undoable("2", &["h1"]), transfer("3", false), action_step("4", &["h2"])];
    started(try_run(fixture, RunbookKind::Planned, steps))
}

fn try_failover(fixture: &mut EngineFixture) -> ProposalResult {
    try_run(fixture, RunbookKind::Forced, vec![transfer("1", true), acting("promote", "h2", "exec.run")])
}

fn acting(id: &str, host: &str, action: &str) -> PlanStep {
    let mut step = action_step(id, &[host]);
    if let StepOperation::Act { tasks } = &mut step.work {
        tasks[0].action = action.to_owned();
    }
    step
}

fn describe_steps(fixture: &EngineFixture, run: &RunId) -> String {
    let tasks = fixture.run(run).planned_tasks().map(|(_, task)| format!("{}@{}", task.action, task.host));
    tasks.collect::<Vec<_>>().join(" ")
}

#[test]
fn failover_supersedes_running_halted_and_aborting_run() {
    let prepare: [fn(&mut EngineFixture, &RunId); 3] = [
        |_, _| (),
        |fixture, run| drop(fixture.report(run, "1@h3#1", Failed)),
        |fixture, run| drop(fixture.abort(run)),
    ];
    for prepare in prepare {
        let mut fixture = EngineFixture::at_level(8);
        let first = switchover(&mut fixture);
        prepare(&mut fixture, &first);
        let failover = started(try_failover(&mut fixture));
        assert_eq!(fixture.run(&failover).plan.supersedes.as_ref(), Some(&first));
        assert_eq!(fixture.halt_reason(&first), "superseded by pom-2; not undone: 1/undo on h3");
        assert!(fixture.run_to_completion());
        assert_eq!((fixture.phase(&failover), fixture.primary().0.as_str()), ("succeeded", "db2"));
    }
}

#[test]
fn only_failover_that_names_run_supersedes_it() {
    let mut fixture = EngineFixture::at_level(8);
    let first = switchover(&mut fixture);
    let unnamed = plan(&fixture, RunbookKind::Forced, vec![transfer("1", true)]);
    let planned = ExecutionPlan { kind: RunbookKind::Planned, supersedes: Some(first), ..unnamed.clone() };
    assert_eq!([unnamed, planned].map(|plan| code(&start(&mut fixture, plan)).to_owned()), ["BTN-0101"; 2]);
}

#[test]
fn failover_is_refused_below_level_8() {
    let mut fixture = EngineFixture::at_level(7);
    switchover(&mut fixture);
    assert_eq!(code(&try_failover(&mut fixture)), "BTN-0101");
}

#[test]
fn second_failover_supersedes_first_only_if_that_cannot_finish() {
    let mut fixture = EngineFixture::at_level(8);
    let first =
        started(try_run(&mut fixture, RunbookKind::Forced, vec![action_step("1", &["h2"]), transfer("2", true)]));
    assert_eq!(code(&try_failover(&mut fixture)), "BTN-0101");
    let second = plan(&fixture, RunbookKind::Forced, vec![transfer("1", true)]);
    assert_eq!(
        supersession::for_operator(&fixture.state, second, |host| host != &name::<HostName>("h2")).supersedes,
        Some(first.clone())
    );
    fixture.report(&first, "1@h2#1", Failed);
    assert_eq!(code(&try_failover(&mut fixture)), "started");
}

#[test]
fn role_moves_only_after_superseded_tasks_have_ended() {
    let mut fixture = EngineFixture::at_level(8);
    let first = switchover(&mut fixture);
    let failover = started(try_failover(&mut fixture));
    assert_eq!((fixture.orders().as_str(), fixture.primary().0.as_str()), ("s0@h3#1", "db1"));
    let cancelled: Vec<_> =
        fixture.due().cancellations.into_iter().map(|request| (request.run, request.host)).collect();
    assert_eq!(cancelled, [(first.clone(), name("h3"))]);
    assert_eq!(code(&fixture.report(&first, "1@h3#1", Changed)), "already");
    fixture.report(&failover, "s0@h3#1", Unchanged);
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn failover_starts_what_was_stopped_except_on_old_primary() {
    let mut fixture = EngineFixture::at_level(8);
    let first = switchover(&mut fixture);
    fixture.report(&first, "1@h3#1", Changed);
    fixture.report(&first, "2@h1#1", Failed);
    let failover = started(try_failover(&mut fixture));
    assert_eq!(describe_steps(&fixture, &failover), "exec.run@h2 service.start@h3");
}

#[test]
fn failover_starts_service_that_maintenance_run_was_to_start_later() {
    let mut fixture = EngineFixture::at_level(8);
    let start = PlanStep { id: baton_model::ids::StepId("3".to_owned()), ..acting("1", "h3", "service.start") };
    let steps = vec![action_step("1", &["h3"]), acting("2", "h1", "exec.check"), start];
    let first = started(try_run(&mut fixture, RunbookKind::Maintenance, steps));
    fixture.report(&first, "1@h3#1", Changed);
    let failover = started(try_failover(&mut fixture));
    assert_eq!(describe_steps(&fixture, &failover), "exec.run@h2 service.start@h3");
}

#[test]
fn undo_is_omitted_or_precedes_failover_step_that_changes_same_thing() {
    let repeats_stop = vec![action_step("1", &["h3"]), transfer("2", true)];
    let starts_other =
        vec![transfer("1", true), acting("other", "h3", "service.start"), acting("promote", "h2", "exec.run")];
    for (steps, expected) in [(repeats_stop, "1 2"), (starts_other, "1 s2 other promote")] {
        let mut fixture = EngineFixture::at_level(8);
        let first = switchover(&mut fixture);
        fixture.report(&first, "1@h3#1", Changed);
        fixture.report(&first, "2@h1#1", Failed);
        let failover = started(try_run(&mut fixture, RunbookKind::Forced, steps));
        let ids: Vec<String> = fixture.run(&failover).plan.steps().map(|step| step.id.to_string()).collect();
        assert_eq!(ids.join(" "), expected);
    }
}

fn planned_downtime(state: &ReplicatedState) -> String {
    let PlannedDowntime { stopped, rebooting } = PlannedDowntime::of(state, &group());
    let list =
        |hosts: std::collections::BTreeSet<HostName>| Vec::from_iter(hosts.iter().map(HostName::as_str)).join(" ");
    format!("{} / {}", list(stopped), list(rebooting))
}

#[test]
fn only_hosts_that_run_has_changed_have_planned_downtime() {
    let mut fixture = EngineFixture::at_level(8);
    let run = switchover(&mut fixture);
    assert_eq!(planned_downtime(&fixture.state), "h3 / ");
    fixture.report(&run, "1@h3#1", Changed);
    assert_eq!(planned_downtime(&fixture.state), "h1 h3 / ");
    assert!(!fixture.state.blocks_automatic_failover(&group()));
    fixture.report(&run, "2@h1#1", Changed);
    assert!(fixture.state.blocks_automatic_failover(&group()), "no promotion of this group has a proof");
}

#[test]
fn maintenance_run_may_reboot_host_until_it_halts() {
    let mut fixture = EngineFixture::at_level(8);
    let steps = vec![acting("1", "h1", "exec.run"), acting("2", "h1", "exec.check")];
    let run = started(try_run(&mut fixture, RunbookKind::Maintenance, steps));
    assert_eq!(planned_downtime(&fixture.state), "h1 / ");
    fixture.report(&run, "1@h1#1", Changed);
    assert_eq!(planned_downtime(&fixture.state), "h1 / h1");
    fixture.report(&run, "2@h1#1", Failed);
    assert_eq!(planned_downtime(&fixture.state), "h1 / ");
}

#[test]
fn target_keeps_confirmation_of_lease_only_if_role_moves() {
    for moves in [true, false] {
        let mut fixture = EngineFixture::at_level(8);
        let holders = [("db1", "h1"), ("db2", "h2")].map(|(member, host)| (name(member), [name(host)].into()));
        let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(2) };
        let lease = Some(GroupLeaseSettings { lease, holders: holders.into() });
        let definition = GroupDefinition { lease, ..definition(&["db1", "db2"]) };
        fixture.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None });
        let (epoch, index) = (fixture.primary().1, Some(fixture.state.index));
        let confirm = LogCommand::RecordHolding { group: group(), host: name("h2"), epoch, index };
        assert_eq!(code(&fixture.propose(confirm.clone())), "already", "no run moves the role there");
        let run = fixture.start(vec![vec![transfer("1", false)]]);
        assert_eq!(code(&fixture.propose(confirm)), "done");
        let wait = fixture.due().leases.remove(0);
        let end = LogCommand::EndLease {
            run: run.clone(),
            step: wait.step,
            index: wait.index,
            host: name("h1"),
            how: String::new(),
        };
        fixture.propose(if moves { end } else { LogCommand::AbortRun { run } });
        assert_eq!(fixture.state.groups[&group()].holding.len(), usize::from(moves));
    }
}
