//! Tests the coordinators' connection checks: results apply once, and only to the check that requested them.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    connection_check::{ConnectionOutcome, CoordinatorConnectivityReport, EndpointConnectionResult},
    due::PendingConnectionCheck,
    state::run::StepVerdict,
};
use baton_model::{
    author::ChangeActor,
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{PlanStep, StepFailurePolicy, StepOperation},
};

use crate::fixture::{EngineFixture, action_step, code, operator, step_with};

pub fn probe(id: &str, from: u32, guard: Option<&str>) -> PlanStep {
    let endpoints = vec!["chat1:5041".to_owned(), "chat2:5041".to_owned()];
    step_with(id, StepOperation::ProveUnreachable { endpoints, from, guard: guard.map(str::to_owned) })
}

/// Builds one coordinator's result per character: `-` no connection, `+` connected, `?` local error.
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

pub fn report(world: &mut EngineFixture, run: &RunId, step: &str, index: u64, symbols: &str) -> ProposalResult {
    let (run, step) = (run.clone(), StepId(step.to_owned()));
    let checks = connection_checks(symbols);
    let command = LogCommand::ReportSightings { run, step, index, sightings: checks, coordinators: 3 };
    world.propose_as(ChangeActor::Coordinator("c1".to_owned()), "", None, command)
}

fn due(world: &EngineFixture) -> PendingConnectionCheck {
    let mut probes = world.due().probes;
    assert_eq!(probes.len(), 1, "{probes:?}");
    probes.remove(0)
}

fn verdict(world: &EngineFixture, run: &RunId) -> StepVerdict {
    world.run(run).steps[&StepId("1".to_owned())].verdict.clone()
}

#[test]
fn unreachability_check_step_waits_for_enough_failed_connections() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![probe("1", 2, None)], vec![action_step("2", &["h1"])]]);
    let check = due(&world);
    assert_eq!((check.endpoints.len(), world.orders().as_str()), (2, ""));
    assert_eq!(report(&mut world, &run, "1", check.index, "-?-"), ProposalResult::Done);
    assert_eq!((world.due().probes.len(), world.orders().as_str()), (0, "2@h1#1"));
    let StepVerdict::Done { note, .. } = verdict(&world, &run) else { panic!("{:?}", verdict(&world, &run)) };
    assert!(
        note.starts_with("2 of 3 coordinators could connect to nothing. Seen: c1: chat1:5041 not (refused)"),
        "{note}"
    );
    assert!(world.run(&run).history.iter().any(|line| line.what.contains(&note)), "in the record");
    assert_eq!(report(&mut world, &run, "1", check.index, "+++"), ProposalResult::Already);
}

#[test]
fn unreachability_check_halts_run_when_a_connection_succeeds() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![probe("1", 2, Some("alive"))], vec![action_step("2", &["h1"])]]);
    let first = due(&world);
    report(&mut world, &run, "1", first.index, "--+");
    assert_eq!((world.phase(&run), world.orders().as_str()), ("halted", ""));
    let why = world.halt_reason(&run);
    assert!(why.contains("it is not unreachable: c3 connects to chat2:5041"), "{why}");
    assert_eq!(world.due().probes, []);
    world.retry(&run, None, None);
    let second = due(&world);
    assert!(second.index > first.index);
    assert_eq!(report(&mut world, &run, "1", first.index, "---"), ProposalResult::Already, "asked before the retry");
    assert_eq!((world.orders().as_str(), due(&world)), ("", second.clone()));
    report(&mut world, &run, "1", second.index, "-");
    assert!(world.halt_reason(&run).contains("the word of 2 coordinators is wanted, and 1 of 3 could tell"));
    // An operator can override a safety check while the run is halted, and then retry the step.
    let override_guard = |world: &mut EngineFixture, guard: &str| {
        let command = LogCommand::OverrideGuard { run: run.clone(), guard: guard.to_owned() };
        world.propose_as(operator("ana"), "the building is on fire", None, command)
    };
    assert_eq!(code(&override_guard(&mut world, "dead")), "BTN-0138");
    assert_eq!(override_guard(&mut world, "alive"), ProposalResult::Done);
    world.retry(&run, None, None);
    assert_eq!(world.orders(), "2@h1#1");
    let why = "alive is overridden: the building is on fire".to_owned();
    assert_eq!(verdict(&world, &run), StepVerdict::Skipped { why });
}

#[test]
fn unreachability_check_step_can_be_overridden() {
    let mut world = EngineFixture::new();
    let mut plan = world.plan(vec![vec![probe("1", 2, Some("alive"))]]);
    plan.overrides.insert("alive".to_owned(), "it is only half dead".to_owned());
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    let ProposalResult::Started { run } = world.propose(command) else { panic!("not started") };
    assert_eq!((world.phase(&run), world.due().probes.len()), ("succeeded", 0));
    let run = world.start(vec![vec![probe("1", 4, None)]]);
    let check = due(&world);
    report(&mut world, &run, "1", check.index, "---");
    assert!(world.halt_reason(&run).contains("it takes the word of 4 coordinators, and the cluster has 3"));
    assert_eq!(world.skip(&run, Some("1"), None), ProposalResult::Done, "an operator can skip the step");
    assert_eq!(world.phase(&run), "succeeded");
}

#[test]
fn halted_or_aborted_run_ignores_connection_checks() {
    let mut world = EngineFixture::new();
    let mut other = action_step("2", &["h1"]);
    other.on_failure = StepFailurePolicy::Halt;
    let run = world.start(vec![vec![probe("1", 2, None), other]]);
    let check = due(&world);
    world.report(&run, "2@h1#1", Failed);
    assert_eq!((world.phase(&run), world.due().probes.len()), ("halted", 0));
    world.abort(&run);
    assert_eq!(report(&mut world, &run, "1", check.index, "---"), ProposalResult::Already);
    let large = "-".repeat(33);
    let run = world.start(vec![vec![probe("1", 2, None)]]);
    let check = due(&world);
    assert_eq!(code(&report(&mut world, &run, "1", check.index, &large)), "BTN-0120");
}
