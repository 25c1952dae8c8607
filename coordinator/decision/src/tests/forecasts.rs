//! Tests the forecast and the advice in states that the generated outages do not reach.

use baton_engine::state::{RunPhase, TaskStatus};
use baton_model::outcome::TaskOutcome;
use baton_status::forecast::{ForecastOutcome, LossScope, Recovery};

use super::{
    Server::*,
    generated::{check_admitted, forecast_of},
    open_runs::{run_mut, with_run},
    *,
};

const PAIR: Setup = Setup { servers: 2, ..USUAL };

fn automatic_runbook(outcome: &ForecastOutcome) -> Option<&str> {
    outcome.runbook.as_ref().filter(|_| outcome.recovery == Recovery::Automatic).map(|runbook| runbook.as_str())
}

#[test]
fn restart_is_forecast_while_grace_period_delays_failover() {
    for (primary_since, expected) in [(Moment(1), "failover"), (LOSS_TIME, "start")] {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, UP]);
        group_mut(&mut snapshot).primary_since = primary_since;
        assert_eq!(automatic_runbook(&forecast_of(&snapshot, LossScope::Server)), Some(expected));
    }
}

#[test]
fn forecast_restart_names_paused_standby_that_would_block_commits() {
    for (min, expected) in [(0, None), (1, Some("WAL replay resumes on b, or commits stay blocked"))] {
        let mut snapshot = observe(&PAIR.snapshot(), &[UP, Paused]);
        Arc::make_mut(&mut group_mut(&mut snapshot).definition).replication.as_mut().unwrap().synchronous.min = min;

        let outcome = forecast_of(&snapshot, LossScope::Server);
        assert_eq!((automatic_runbook(&outcome), outcome.assumes.as_deref()), (Some("start"), expected), "{outcome}");
    }
}

#[test]
fn restart_without_repairs_also_needs_adjustment_below_minimum() {
    let blocked = "WAL replay resumes on b and you run adjust-synchronous, or commits stay blocked";
    for (min, expected) in [(0, None), (1, Some(blocked))] {
        let mut snapshot = observe(&Setup { automation: Automation::Paused, ..PAIR }.snapshot(), &[UP, Paused]);
        Arc::make_mut(&mut group_mut(&mut snapshot).definition).replication.as_mut().unwrap().synchronous.min = min;

        let outcome = forecast_of(&snapshot, LossScope::Server);
        assert_eq!(outcome.command.as_deref(), Some("baton run orders start"), "{outcome}");
        assert_eq!(outcome.assumes.as_deref(), expected, "{outcome}");
    }
}

/// Without a `replication` section, no run removes a standby from the synchronous set.
#[test]
fn restart_of_classic_primary_needs_its_paused_synchronous_standby() {
    let mut snapshot = observe(&Setup { automation: Automation::Paused, ..PAIR }.snapshot(), &[UP, Paused]);
    Arc::make_mut(&mut group_mut(&mut snapshot).definition).replication = None;

    let outcome = forecast_of(&snapshot, LossScope::Server);
    assert_eq!(outcome.assumes.as_deref(), Some("WAL replay resumes on b, or commits stay blocked"), "{outcome}");
}

#[test]
fn forecast_names_hook_that_has_ended_automatic_failover() {
    let hook = "hooks: { fence: [{ name: Power off, on: new.database, exec.run: { argv: [/bin/false] } }] }\n";
    let base = PAIR.snapshot_with(hook);
    let mut run = run_mut(&mut with_run(base.clone(), "failover", Some("b"))).clone();
    let step = run.plan.steps().find(|step| step.name.contains("Power off")).unwrap().id.clone();
    for task in &mut run.steps.get_mut(&step).unwrap().tasks {
        task.status = TaskStatus::Ended { outcome: TaskOutcome::Failed };
    }
    run.cause = Some("a is lost".to_owned());
    run.started.when = LOSS_TIME.plus(TimeSpan(1));
    run.phase = RunPhase::Aborted { note: String::new() };
    run.settled = true;

    let mut snapshot = observe(&base, &[HostLost, UP]);
    Arc::make_mut(&mut snapshot.state).runs.insert(run.id.clone(), run);

    let outcome = forecast_of(&snapshot, LossScope::Host);
    assert_eq!(outcome.recovery, Recovery::Manual, "{outcome}");
    assert!(outcome.reason.as_ref().is_some_and(|reason| reason.contains("Power off")), "{outcome}");
}

#[test]
fn last_standby_is_advised_although_its_sample_fails() {
    let snapshot = observe(&PAIR.snapshot(), &[HostLost, Silent]);

    let outcome = forecast_of(&snapshot, LossScope::Host);
    let command = outcome.command.as_deref().unwrap_or_default();
    assert!(command.starts_with("baton failover orders --to b --accept-data-loss"), "{outcome}");
    check_admitted(&snapshot, command);
}

#[test]
fn failover_is_advised_once_primary_has_failed_to_start() {
    let base = Setup { is_synchronous: false, ..PAIR }.snapshot();
    let mut snapshot = observe(&with_run(base, "start", None), &[Down, UP]);
    let run = run_mut(&mut snapshot);
    for task in run.steps.values_mut().flat_map(|step| &mut step.tasks) {
        task.status = TaskStatus::Ended { outcome: TaskOutcome::Failed };
    }
    run.started.when = LOSS_TIME.plus(TimeSpan(1));
    run.phase = RunPhase::Aborted { note: String::new() };
    group_mut(&mut snapshot).open_run = None;

    let outcome = forecast_of(&snapshot, LossScope::Server);
    assert_eq!(outcome.command.as_deref(), Some("baton failover orders --to b --accept-data-loss"), "{outcome}");
    assert!(outcome.reason.unwrap().starts_with("orders-1 could not start the server on a"));
    check_admitted(&snapshot, &outcome.command.unwrap());
}

#[test]
fn failover_is_advised_when_switchover_loses_primary() {
    let base = Setup { automation: Automation::Observe, ..USUAL }.snapshot();
    let snapshot = observe(&with_run(base, "switchover", Some("b")), &[HostLost, UP, UP]);

    let command = forecast_of(&snapshot, LossScope::Host).command.unwrap();
    assert_eq!(command, "baton failover orders --to b");
    check_admitted(&snapshot, &command);
}
