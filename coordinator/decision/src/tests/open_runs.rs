//! Tests the decisions during an operator's run: its planned downtime, and the waits that must end.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    state::{Run, TaskStatus},
};
use baton_model::{action::Capability, ids::RunId, outcome::TaskOutcome, plan::PlanStep};

use super::{Server::*, failover_choice::leader_without_repairs, leader::first_recovery, *};
use crate::fixtures::RunFixture;

const HOOK: &str = "hooks: { after_promote: [{ name: Hook, on: new.database, service.restart: { name: shop } }] }\n";

/// Starts an operator's run.
pub(super) fn with_run(mut snapshot: GroupSnapshot, runbook: &str, to: Option<&str>) -> GroupSnapshot {
    let plan = snapshot.plan_for_operator(&snapshot.request(&name(runbook), to.map(name))).unwrap();
    let start =
        LogCommand::StartRun { digest: plan.digest(), plan: Box::new((*plan).clone()), acceptance: None, cause: None };

    let mut fixture = RunFixture { state: (*snapshot.state).clone(), run: RunId { group: name("orders"), number: 1 } };
    assert_eq!(fixture.apply_command("ana", start), ProposalResult::Started { run: fixture.run.clone() });
    snapshot.state = Arc::new(fixture.state);
    snapshot
}

pub(super) fn run_mut(snapshot: &mut GroupSnapshot) -> &mut Run {
    Arc::make_mut(&mut snapshot.state).runs.values_mut().next().unwrap()
}

/// Lets all tasks succeed, up to and including those of the first stage with such a step.
fn finish_through(run: &mut Run, is_last: impl Fn(&PlanStep) -> bool) {
    let last = run.plan.stages.iter().position(|stage| stage.steps.iter().any(&is_last)).unwrap();
    for step in run.plan.stages[..=last].iter().flat_map(|stage| &stage.steps) {
        for task in &mut run.steps.get_mut(&step.id).unwrap().tasks {
            (task.status, task.attempt, task.dispatched) =
                (TaskStatus::Ended { outcome: TaskOutcome::Changed }, 1, true);
        }
    }
    run.stage = last;
}

fn stops_server(step: &PlanStep) -> bool {
    step.tasks().iter().any(|task| task.spec().has(Capability::StopsServer))
}

/// Returns why the leader ends the run after this many seconds, if it does.
fn call_off_after(snapshot: GroupSnapshot, seconds: u64) -> Option<String> {
    let mut leader = ModelLeader::new(snapshot);
    leader.advance_to(LOSS_TIME.plus(TimeSpan::from_secs(seconds)));
    match decide(&leader.snapshot, &leader.health, &leader.evidence).step? {
        NextStep::EndWait(LogCommand::CallOffRun { why, .. }) => Some(why),
        other => panic!("{other:?}"),
    }
}

#[test]
fn primary_that_a_switchover_stopped_has_not_failed() {
    let mut switchover = with_run(USUAL.snapshot(), "switchover", Some("b"));
    let mut leader = ModelLeader::new(observe(&switchover, &[Down, UP, UP]));
    assert_eq!(first_recovery(&mut leader), "100: failover to b", "the run has not touched the primary");

    finish_through(run_mut(&mut switchover), stops_server);
    assert_eq!(first_recovery(&mut ModelLeader::new(observe(&switchover, &[Down, UP, UP]))), "none");
}

#[test]
fn failover_keeps_target_of_switchover_unless_it_would_serve_worse() {
    let switchover = with_run(USUAL.snapshot(), "switchover", Some("c"));
    for (target, expected) in [(UP, "100: failover to c"), (Impaired, "100: failover to b")] {
        let mut leader = ModelLeader::new(observe(&switchover, &[Down, UP, target]));
        assert_eq!(first_recovery(&mut leader), expected, "{target:?}");
    }
}

#[test]
fn planned_downtime_lasts_for_grace_period_after_its_run() {
    let mut switchover = with_run(USUAL.snapshot(), "switchover", Some("b"));
    finish_through(run_mut(&mut switchover), stops_server);
    let mut leader = leader_without_repairs(observe(&switchover, &[Down, UP, UP]));

    leader.snapshot = observe(&USUAL.snapshot(), &[Down, UP, UP]);
    for (seconds, expected) in [(0, "none"), (9, "none"), (11, "11100: failover to b")] {
        leader.advance_to(LOSS_TIME.plus(TimeSpan::from_secs(seconds)));
        assert_eq!(first_recovery(&mut leader), expected, "after {seconds} s");
    }
}

#[test]
fn switchover_ends_when_its_target_is_lost() {
    let mut switchover = with_run(USUAL.snapshot(), "switchover", Some("b"));
    finish_through(run_mut(&mut switchover), stops_server);

    for (servers, seconds, expected) in [
        ([Down, HostLost, UP], 4, None),
        ([Down, HostLost, UP], 5, Some("b is unreachable")),
        ([Down, UP, HostLost], 5, None),
    ] {
        assert_eq!(call_off_after(observe(&switchover, &servers), seconds).as_deref(), expected, "{servers:?}");
    }
}

#[test]
fn hook_ends_when_new_primary_cannot_commit() {
    // `observe` needs `a` as the primary, so the role moves there.
    let mut before = USUAL.snapshot_with(HOOK);
    group_mut(&mut before).primary = name("b");
    let mut switchover = with_run(before, "switchover", Some("a"));
    finish_through(run_mut(&mut switchover), |step| step.name == "Hook");
    run_mut(&mut switchover).transferred = true;
    group_mut(&mut switchover).primary = name("a");

    let reason = "left to catch-up: the new primary cannot commit or does not respond";
    for (primary, seconds, expected) in [(UP, 60, None), (Down, 9, None), (Down, 10, Some(reason))] {
        assert_eq!(call_off_after(observe(&switchover, &[primary, UP, UP]), seconds).as_deref(), expected);
    }

    let run = run_mut(&mut switchover).id.clone();
    let mut fixture = RunFixture { state: (*switchover.state).clone(), run: run.clone() };
    let call_off = LogCommand::CallOffRun { run: run.clone(), why: reason.to_owned() };
    assert_eq!(fixture.apply_command("c1", call_off), ProposalResult::Done);
    assert!(fixture.state.runs[&run].phase.is_finished());
}
