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
