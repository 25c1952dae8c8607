//! Tests steps that check whether the coordinators can still connect to an endpoint. Results are applied once, and only
//! to the check that requested them.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    connection_check::{ConnectionOutcome, CoordinatorConnectivityReport, EndpointConnectionResult},
    due::PendingConnectionCheck,
    state::run::StepStatus,
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{PlanStep, StepFailurePolicy, StepOperation},
};

use crate::fixture::*;

pub fn probe(id: &str, from: u32, guard: Option<&str>) -> PlanStep {
    let endpoints = vec!["chat1:5041".to_owned(), "chat2:5041".to_owned()];
    step_with(id, StepOperation::ProveUnreachable { endpoints, from, guard: guard.map(str::to_owned) })
}

/// Builds one coordinator's connection report for each character of `symbols`: `-` means refused, `+` connected, and
/// `?` a local error.
pub fn connection_checks(symbols: &str) -> Vec<CoordinatorConnectivityReport> {
    let result = |symbol: char, endpoint: &str| EndpointConnectionResult {
        endpoint: endpoint.to_owned(),
        connection: match symbol {
            '+' => ConnectionOutcome::Made,
            '-' => ConnectionOutcome::NotMade { why: "refused".to_owned() },
            _ => ConnectionOutcome::CannotTell { why: "no such name".to_owned() },
        },
    };
    let build = |(n, symbol): (usize, char)| CoordinatorConnectivityReport {
        coordinator: format!("c{}", n + 1),
        endpoints: vec![result('-', "chat1:5041"), result(symbol, "chat2:5041")],
    };
    symbols.chars().enumerate().map(build).collect()
}

pub fn report(fixture: &mut EngineFixture, run: &RunId, step: &str, index: u64, symbols: &str) -> ProposalResult {
    let (run, step) = (run.clone(), StepId(step.to_owned()));
    let checks = connection_checks(symbols);
    let command = LogCommand::ReportSightings { run, step, index, sightings: checks, coordinators: 3 };
    fixture.propose_as_leader(command)
}

fn due(fixture: &EngineFixture) -> PendingConnectionCheck {
    let mut probes = fixture.due().probes;
    assert_eq!(probes.len(), 1, "{probes:?}");
    probes.remove(0)
}

fn verdict(fixture: &EngineFixture, run: &RunId) -> StepStatus {
    fixture.run(run).steps[&StepId("1".to_owned())].verdict.clone()
}

#[test]
fn step_confirms_endpoints_unreachable_once_enough_coordinators_fail_to_connect() {
    let mut fixture = EngineFixture::at_level(1);
    let run = fixture.start_steps([probe("1", 2, None), action_step("2", &["h1"])]);
    let check = due(&fixture);
    assert_eq!((check.endpoints.len(), fixture.orders().as_str()), (2, ""));
    assert_eq!(report(&mut fixture, &run, "1", check.index, "-?-"), ProposalResult::Done);
    assert_eq!((fixture.due().probes.len(), fixture.orders().as_str()), (0, "2@h1#1"));
    let StepStatus::Done { note, .. } = verdict(&fixture, &run) else { panic!("{:?}", verdict(&fixture, &run)) };
    assert!(
        note.starts_with(
            "2 of 3 coordinators could not connect to any endpoint. Results: c1: chat1:5041 unreachable (refused)"
        ),
        "{note}"
    );
    assert!(
        fixture.run(&run).history.iter().any(|line| line.what.contains(&note)),
        "the result is in the run's history"
    );
    assert_eq!(report(&mut fixture, &run, "1", check.index, "+++"), ProposalResult::Already);
}

#[test]
fn unreachability_check_halts_run_when_a_connection_succeeds() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([probe("1", 2, Some("alive")), action_step("2", &["h1"])]);
    let first = due(&fixture);
    report(&mut fixture, &run, "1", first.index, "--+");
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""));
    let why = fixture.halt_reason(&run);
    assert!(why.contains("an endpoint is still reachable: c3 connects to chat2:5041"), "{why}");
    assert_eq!(fixture.due().probes, []);
    fixture.retry(&run, None, None);
    let second = due(&fixture);
    assert!(second.index > first.index);
    assert_eq!(
        report(&mut fixture, &run, "1", first.index, "---"),
        ProposalResult::Already,
        "results of the check before the retry are ignored"
    );
    assert_eq!((fixture.orders().as_str(), due(&fixture)), ("", second.clone()));
    report(&mut fixture, &run, "1", second.index, "-");
    assert!(fixture.halt_reason(&run).contains("requires 2 coordinators, but only 1 of 3 had a conclusive result"));
    // An operator can override a safety check while the run is halted, and then retry the step.
    let override_guard = |fixture: &mut EngineFixture, guard: &str| {
        let command = LogCommand::OverrideGuard { run: run.clone(), guard: guard.to_owned() };
        fixture.propose_as(operator("ana"), "the building is on fire", None, command)
    };
    assert_eq!(code(&override_guard(&mut fixture, "dead")), "BTN-0138");
    assert_eq!(override_guard(&mut fixture, "alive"), ProposalResult::Done);
    fixture.retry(&run, None, None);
    assert_eq!(fixture.orders(), "2@h1#1");
    let why = "alive is overridden: the building is on fire".to_owned();
    assert_eq!(verdict(&fixture, &run), StepStatus::Skipped { why });
}

#[test]
fn unreachability_check_step_can_be_overridden() {
    let mut fixture = EngineFixture::new();
    let mut plan = fixture.plan(vec![vec![probe("1", 2, Some("alive"))]]);
    plan.overrides.insert("alive".to_owned(), "it is only half dead".to_owned());
    let run = started(fixture.try_start(plan));
    assert_eq!((fixture.phase(&run), fixture.due().probes.len()), ("succeeded", 0));
    let run = fixture.start_steps([probe("1", 4, None)]);
    let check = due(&fixture);
    report(&mut fixture, &run, "1", check.index, "---");
    assert!(fixture.halt_reason(&run).contains("the check requires 4 coordinators, but the cluster has 3"));
    assert_eq!(fixture.skip(&run, Some("1"), None), ProposalResult::Done, "an operator can skip the step");
    assert_eq!(fixture.phase(&run), "succeeded");
}

#[test]
fn halted_or_aborted_run_ignores_pending_connection_check() {
    let mut fixture = EngineFixture::new();
    let mut other = action_step("2", &["h1"]);
    other.on_failure = StepFailurePolicy::Halt;
    let run = fixture.start(vec![vec![probe("1", 2, None), other]]);
    let check = due(&fixture);
    fixture.report(&run, "2@h1#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.due().probes.len()), ("halted", 0));
    fixture.abort(&run);
    assert_eq!(report(&mut fixture, &run, "1", check.index, "---"), ProposalResult::Already);
    let large = "-".repeat(33);
    let run = fixture.start_steps([probe("1", 2, None)]);
    let check = due(&fixture);
    assert_eq!(code(&report(&mut fixture, &run, "1", check.index, &large)), "BTN-0120");
}
