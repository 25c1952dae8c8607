//! Tests the rule by which a failover supersedes the group's unfinished run.

use baton_engine::{
    command::{GroupDefinition, GroupLeaseSettings, LogCommand, ProposalResult},
    state::{Arbitration, ReplicatedState, RunPhase},
    supersession::{self, PlannedDowntime},
};
use baton_model::{
    group::Lease,
    ids::{HostName, RunId},
    outcome::TaskOutcome::{Changed, Failed, Unchanged},
    plan::{ExecutionPlan, PlanStep, RunbookKind},
    time::TimeSpan,
};
use serde_json::json;

use crate::{fixture::*, owed_steps::owed};

/// `h1` belongs to the primary, `h2` to the standby, and `h3` is shared.
fn plan(fixture: &EngineFixture, kind: RunbookKind, steps: Vec<PlanStep>) -> ExecutionPlan {
    let mut plan = ExecutionPlan { kind, ..fixture.plan(steps.into_iter().map(|step| vec![step]).collect()) };
    plan.scope.insert("hosts".to_owned(), json!({ "h1": { "member": "db1" }, "h2": { "member": "db2" }, "h3": {} }));
    plan
}

fn try_run(fixture: &mut EngineFixture, kind: RunbookKind, steps: Vec<PlanStep>) -> ProposalResult {
    let plan = supersession::for_operator(&fixture.state, plan(fixture, kind, steps), |_| true);
    fixture.try_start(plan)
}

fn switchover(fixture: &mut EngineFixture) -> RunId {
    let steps = vec![undoable("1", &["h3"]), undoable("2", &["h1"]), transfer("3", false), action_step("4", &["h2"])];
    started(try_run(fixture, RunbookKind::Planned, steps))
}

fn try_failover(fixture: &mut EngineFixture) -> ProposalResult {
    try_run(fixture, RunbookKind::Forced, vec![transfer("1", true), acting("promote", "h2", "exec.run")])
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
        let mut fixture = EngineFixture::new();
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
    let mut fixture = EngineFixture::new();
    let first = switchover(&mut fixture);
    let unnamed = plan(&fixture, RunbookKind::Forced, vec![transfer("1", true)]);
    let planned = ExecutionPlan { kind: RunbookKind::Planned, supersedes: Some(first), ..unnamed.clone() };
    assert_eq!([unnamed, planned].map(|plan| code(&fixture.try_start(plan)).to_owned()), ["BTN-0101"; 2]);
}

#[test]
fn failover_is_refused_below_level_8() {
    let mut fixture = EngineFixture::at_level(7);
    switchover(&mut fixture);
    assert_eq!(code(&try_failover(&mut fixture)), "BTN-0101");
}

#[test]
fn second_failover_supersedes_first_only_if_that_cannot_finish() {
    let mut fixture = EngineFixture::new();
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
    let mut fixture = EngineFixture::new();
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
    let mut fixture = EngineFixture::new();
    let first = switchover(&mut fixture);
    fixture.report(&first, "1@h3#1", Changed);
    fixture.report(&first, "2@h1#1", Failed);
    let failover = started(try_failover(&mut fixture));
    assert_eq!(describe_steps(&fixture, &failover), "exec.run@h2 service.start@h3");
}

#[test]
fn failover_starts_service_that_maintenance_run_was_to_start_later() {
    let mut fixture = EngineFixture::new();
    let start = PlanStep { id: baton_model::ids::StepId("3".to_owned()), ..acting("1", "h3", "service.start") };
    let steps = vec![action_step("1", &["h3"]), acting("2", "h1", "exec.check"), start];
    let first = started(try_run(&mut fixture, RunbookKind::Maintenance, steps));
    fixture.report(&first, "1@h3#1", Changed);
    let failover = started(try_failover(&mut fixture));
    assert_eq!(describe_steps(&fixture, &failover), "exec.run@h2 service.start@h3");
}

fn step_ids(fixture: &EngineFixture, run: &RunId) -> String {
    Vec::from_iter(fixture.run(run).plan.steps().map(|step| step.id.to_string())).join(" ")
}

#[test]
fn start_is_omitted_or_precedes_failover_steps_on_its_host() {
    let repeats_stop = vec![action_step("1", &["h3"]), transfer("2", true)];
    let reloads =
        vec![transfer("1", true), acting("promote", "h2", "exec.run"), acting("reload", "h3", "service.reload")];
    for (steps, expected) in [(repeats_stop, "1 2"), (reloads, "1 promote s2 reload")] {
        let mut fixture = EngineFixture::new();
        let first = switchover(&mut fixture);
        fixture.report(&first, "1@h3#1", Changed);
        fixture.report(&first, "2@h1#1", Failed);
        let failover = started(try_run(&mut fixture, RunbookKind::Forced, steps));
        assert_eq!(step_ids(&fixture, &failover), expected);
    }
}

/// A step whose undo action may name the old primary.
fn draining(id: &str, host: &str) -> PlanStep {
    let step = acting(id, host, "exec.run");
    PlanStep { undo: acting("undo", host, "exec.run").tasks().to_vec(), ..step }
}

#[test]
fn undo_precedes_role_transfer_and_is_not_retried() {
    let mut fixture = EngineFixture::at_level(8);
    let first = started(try_run(&mut fixture, RunbookKind::Planned, vec![draining("1", "h3"), transfer("2", false)]));
    fixture.report(&first, "1@h3#1", Failed);
    let failover = started(try_failover(&mut fixture));
    assert_eq!(step_ids(&fixture, &failover), "s2 1 promote");
    fixture.report(&failover, "s2@h3#1", Failed);
    assert!(fixture.run_to_completion());
    assert_eq!((fixture.phase(&failover), owed(&fixture).as_str()), ("succeeded", ""));
}

#[test]
fn failover_back_starts_services_of_its_target_but_undoes_nothing_else() {
    let mut fixture = EngineFixture::new();
    let steps = vec![draining("1", "h3"), undoable("2", &["h1"]), transfer("3", false), action_step("4", &["h2"])];
    let first = started(try_run(&mut fixture, RunbookKind::Planned, steps));
    for (task, outcome) in [("1@h3#1", Changed), ("2@h1#1", Changed), ("4@h2#1", Failed)] {
        fixture.report(&first, task, outcome);
    }
    let steps = vec![transfer("1", true), acting("promote", "h1", "exec.run")];
    let failover = started(try_run(&mut fixture, RunbookKind::Forced, steps));
    assert_eq!(describe_steps(&fixture, &failover), "exec.run@h1 service.start@h1");
}

/// Starts a failover that has taken over the start of a service on h3, and halts before its role transfer.
fn halted_failover(fixture: &mut EngineFixture) -> RunId {
    let first = switchover(fixture);
    fixture.report(&first, "1@h3#1", Changed);
    fixture.report(&first, "2@h1#1", Failed);
    let run =
        started(try_run(fixture, RunbookKind::Forced, vec![acting("1", "h2", "exec.check"), transfer("2", true)]));
    fixture.report(&run, "1@h2#1", Failed);
    run
}

#[test]
fn second_failover_inherits_starts_of_first() {
    let mut fixture = EngineFixture::new();
    halted_failover(&mut fixture);
    let second = started(try_failover(&mut fixture));
    assert_eq!(describe_steps(&fixture, &second), "exec.run@h2 service.start@h3");
    assert!(fixture.run_to_completion());
    assert_eq!(owed(&fixture), "");
}

#[test]
fn aborted_failover_owes_inherited_starts_also_after_next_move() {
    let mut fixture = EngineFixture::new();
    let run = halted_failover(&mut fixture);
    fixture.abort(&run);
    assert_eq!(owed(&fixture), "c2.1@h3");
    started(try_failover(&mut fixture));
    assert!(fixture.run_to_completion());
    assert_eq!(owed(&fixture), "c3.1@h3");
}

/// Lets a failover supersede a switchover that has performed `step` on the shared host.
fn supersede_after(step: PlanStep) -> (EngineFixture, RunId) {
    let mut fixture = EngineFixture::new();
    let steps = vec![step, acting("2", "h2", "exec.check"), transfer("3", false)];
    let first = started(try_run(&mut fixture, RunbookKind::Planned, steps));
    fixture.report(&first, "1@h3#1", Changed);
    fixture.report(&first, "2@h2#1", Failed);

    let failover = started(try_run(&mut fixture, RunbookKind::Forced, vec![transfer("1", false)]));
    (fixture, failover)
}

fn owed_names(fixture: &EngineFixture) -> Vec<String> {
    let steps = fixture.group().owed.iter().flat_map(|owed| owed.steps());
    steps.map(|step| step.name.clone()).collect()
}

#[test]
fn failed_undo_of_superseded_run_stays_owed_across_moves() {
    let (mut fixture, failover) = supersede_after(draining("1", "h3"));
    fixture.report(&failover, "s2@h3#1", Failed);
    assert!(fixture.run_to_completion());

    let back = started(try_run(&mut fixture, RunbookKind::Forced, vec![transfer("1", false)]));
    assert_eq!(owed_names(&fixture), [r#"Undo "step 1" of pom-1"#]);

    let catch_up = started(fixture.retry(&back, None, None));
    fixture.report(&catch_up, "r3.1@h3#1", Changed);
    assert_eq!(owed(&fixture), "");
}

#[test]
fn superseded_change_without_undo_is_owed_until_waived() {
    let (mut fixture, failover) = supersede_after(acting("1", "h3", "exec.run"));
    assert_eq!(owed_names(&fixture), [r#"Revert "step 1" of pom-1 on h3 by hand, if necessary"#]);

    assert_eq!(code(&fixture.skip(&failover, None, None)), "done");
    assert!(owed_names(&fixture).is_empty());
}

fn give_up(fixture: &mut EngineFixture, run: &RunId, task: &str) {
    let task = fixture.task(run, task);
    assert!(fixture.due().dispensable.contains(&task), "the leader waits for {task}");
    fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: true });
}

#[test]
fn skipped_start_outlasts_unrelated_run_and_move() {
    let mut fixture = EngineFixture::new();
    let first = switchover(&mut fixture);
    fixture.report(&first, "1@h3#1", Failed);
    fixture.abort(&first);
    give_up(&mut fixture, &first, "1/undo@h3#1");
    let runs = [
        (RunbookKind::Maintenance, acting("1", "h3", "exec.run"), 1),
        (RunbookKind::Forced, transfer("1", true), 1),
        (RunbookKind::Maintenance, acting("1", "h3", "service.start"), 0),
    ];
    for (kind, step, left) in runs {
        started(try_run(&mut fixture, kind, vec![step]));
        assert!(fixture.run_to_completion());
        assert_eq!(fixture.group().skipped.len(), left);
    }
}

#[test]
fn failover_does_not_wait_for_cancellation_on_unreachable_host() {
    let mut fixture = EngineFixture::new();
    switchover(&mut fixture);
    let failover = started(try_failover(&mut fixture));
    give_up(&mut fixture, &failover, "s0@h3#1");
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn rollback_halts_if_unreachable_target_may_still_write() {
    let mut fixture = EngineFixture::new();
    let start = PlanStep { undo: action_step("2", &["h2"]).tasks().to_vec(), ..acting("2", "h2", "service.start") };
    let steps = vec![undoable("1", &["h1"]), start, transfer("3", false)];
    let run = started(try_run(&mut fixture, RunbookKind::Planned, steps));
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    give_up(&mut fixture, &run, "2/undo@h2#1");
    assert!(matches!(fixture.run(&run).phase, RunPhase::AbortHalted { .. }), "{}", fixture.orders());
    fixture.skip(&run, None, None);
    assert_eq!(fixture.orders(), "1/undo@h1#1");
}

#[test]
fn former_primary_can_be_declared_lost_during_halted_failover() {
    let mut fixture = EngineFixture::new();
    let run = started(try_failover(&mut fixture));
    let lost = || LogCommand::DeclareLost { group: group(), member: name("db1") };
    assert_eq!(code(&fixture.propose(lost())), "BTN-0101");
    fixture.report(&run, "promote@h2#1", Failed);
    assert_eq!(code(&fixture.propose(lost())), "done");
}

#[test]
fn unfinished_steps_on_shared_hosts_do_not_block_automatic_failover() {
    let mut fixture = EngineFixture::new();
    let steps = vec![transfer("1", false), action_step("2", &["h1"]), action_step("3", &["h3"])];
    let run = started(try_run(&mut fixture, RunbookKind::Planned, steps));
    assert_eq!(fixture.state.arbitrate_failover(&group()), Some(Arbitration::Wait));
    fixture.report(&run, "2@h1#1", Changed);
    fixture.report(&run, "3@h3#1", Failed);
    assert_ne!(fixture.state.arbitrate_failover(&group()), Some(Arbitration::Wait));
}

fn planned_downtime(state: &ReplicatedState) -> String {
    let PlannedDowntime { stopped, rebooting } = PlannedDowntime::of(state, &group(), state.latest);
    let list =
        |hosts: std::collections::BTreeSet<HostName>| Vec::from_iter(hosts.iter().map(HostName::as_str)).join(" ");
    format!("{} / {}", list(stopped), list(rebooting))
}

#[test]
fn only_hosts_that_run_has_changed_have_planned_downtime() {
    let mut fixture = EngineFixture::new();
    let run = switchover(&mut fixture);
    assert_eq!(planned_downtime(&fixture.state), "h3 / ");
    fixture.report(&run, "1@h3#1", Changed);
    assert_eq!(planned_downtime(&fixture.state), "h1 h3 / ");
    assert_ne!(fixture.state.arbitrate_failover(&group()), Some(Arbitration::Wait));
    fixture.report(&run, "2@h1#1", Changed);
    assert_eq!(
        fixture.state.arbitrate_failover(&group()),
        Some(Arbitration::Wait),
        "no promotion of this group has a proof"
    );
}

#[test]
fn maintenance_run_may_reboot_host_until_it_halts() {
    let mut fixture = EngineFixture::new();
    let steps = vec![acting("1", "h1", "exec.run"), acting("2", "h1", "exec.check")];
    let run = started(try_run(&mut fixture, RunbookKind::Maintenance, steps));
    assert_eq!(planned_downtime(&fixture.state), "h1 / h1");
    fixture.report(&run, "1@h1#1", Changed);
    assert_eq!(planned_downtime(&fixture.state), "h1 / h1");
    fixture.report(&run, "2@h1#1", Failed);
    assert_eq!(planned_downtime(&fixture.state), "h1 / ");
}

#[test]
fn program_on_shared_host_may_stop_primary_while_it_runs() {
    let mut fixture = EngineFixture::new();
    let steps = vec![acting("1", "h3", "exec.run"), acting("2", "h3", "exec.check")];
    let run = started(try_run(&mut fixture, RunbookKind::Maintenance, steps));
    assert_eq!(planned_downtime(&fixture.state), "h1 h2 h3 / h3");
    fixture.report(&run, "1@h3#1", Changed);
    assert_eq!(planned_downtime(&fixture.state), "h3 / h3");
    let later = PlannedDowntime::of(&fixture.state, &group(), fixture.state.latest.plus(TimeSpan::from_secs(900)));
    assert!(later.rebooting.is_empty(), "no reboot takes that long");
}

#[test]
fn target_keeps_confirmation_of_lease_only_if_role_moves() {
    for moves in [true, false] {
        let mut fixture = EngineFixture::new();
        let holders = [("db1", "h1"), ("db2", "h2")].map(|(member, host)| (name(member), [name(host)].into()));
        let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(2) };
        let lease = Some(GroupLeaseSettings { lease, holders: holders.into() });
        fixture.define(GroupDefinition { lease, ..definition(&["db1", "db2"]) });
        let (epoch, index) = (fixture.primary().1, Some(fixture.state.index));
        let confirm = LogCommand::RecordHolding { group: group(), host: name("h2"), epoch, index };
        assert_eq!(code(&fixture.propose(confirm.clone())), "already", "no run moves the role there");
        let run = fixture.start_steps([transfer("1", false)]);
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
        assert_eq!(fixture.group().holding.len(), usize::from(moves));
    }
}
