//! Tests automatic runs: they start only once, and only while nothing blocks them.

use baton_engine::{
    command::{AutomaticFailoverAction, AutomaticFailoverRule, LogCommand, ProposalResult},
    state::RunPhase,
};
use baton_model::{
    assignment::AgentIntervention,
    author::ChangeActor,
    ids::RunId,
    outcome::TaskOutcome,
    plan::StepOperation,
    time::{Moment, TimeSpan},
};

use super::fixture::*;

fn with_automatic_failover() -> EngineFixture {
    let mut world = EngineFixture::new();
    let mut definition = definition(&["db1", "db2"]);
    definition.automatic = Some(AutomaticFailoverRule { runbook: name("move"), cooldown: TimeSpan::from_secs(300) });
    assert!(matches!(
        world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None }),
        ProposalResult::Defined { .. }
    ));
    world
}

fn coordinator() -> ChangeActor {
    ChangeActor::Coordinator("c1".to_owned())
}

fn trigger_as(world: &mut EngineFixture, who: ChangeActor) -> ProposalResult {
    let plan =
        world.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)], vec![action_step("3", &["h2"])]]);
    let cause = Some("daemon on h1: dead".to_owned());
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause };
    world.propose_as(who, "", None, command)
}

fn trigger(world: &mut EngineFixture) -> RunId {
    match trigger_as(world, coordinator()) {
        ProposalResult::Started { run } => run,
        other => panic!("{other:?}"),
    }
}

fn confirm(world: &mut EngineFixture, run: &RunId) {
    world.propose_as(
        coordinator(),
        "",
        None,
        LogCommand::ConfirmCause { run: run.clone(), evidence: "dead".to_owned() },
    );
}

fn limited(world: &EngineFixture) -> bool {
    world.state.groups[&group()].automatic.limited.is_some()
}

#[test]
fn automatic_run_sends_no_tasks_until_failure_is_rechecked() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    assert_eq!(world.run(&run).phase, RunPhase::Checking);
    assert_eq!(world.due().rechecks, std::slice::from_ref(&run));
    assert!(world.due().orders.is_empty());
    assert!(!limited(&world), "it has not acted");
    confirm(&mut world, &run);
    assert_eq!(world.due().orders.len(), 1);
    assert!(limited(&world));
}

#[test]
fn automatic_failover_cooldown_expires_on_time() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    let of = |world: &EngineFixture| {
        world.state.groups[&group()].automatic.remaining_cooldown(TimeSpan::from_secs(600), world.now)
    };
    assert_eq!(of(&world), None, "it has not acted");
    confirm(&mut world, &run);
    world.advance_clock(599);
    assert_eq!(of(&world), Some(TimeSpan::from_secs(1)));
    world.advance_clock(1);
    assert_eq!(of(&world), None);
}

#[test]
fn automatic_run_is_canceled_when_cause_clears() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    world.propose_as(coordinator(), "", None, LogCommand::CallOffRun { run: run.clone(), why: "it lives".to_owned() });
    assert!(matches!(&world.run(&run).phase, RunPhase::Aborted { note } if note.contains("called off")));
    assert!(world.due().orders.is_empty() && !limited(&world));
    let state = &world.state.groups[&group()];
    assert!(state.open_run.is_none());
    assert!(state.automatic.judged.back().expect("recorded").what.contains("it lives"));
    confirm(&mut world, &run);
    assert!(world.due().orders.is_empty(), "a canceled run stays canceled");
    let again = trigger(&mut world);
    assert_eq!(world.run(&again).phase, RunPhase::Checking, "a canceled run starts no cooldown");
}

#[test]
fn automatic_failover_repeats_only_after_rearm_and_cooldown() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    confirm(&mut world, &run);
    world.report(&run, "1@h1#1", TaskOutcome::Changed);
    world.report(&run, "3@h2#1", TaskOutcome::Changed);
    assert_eq!(world.run(&run).phase, RunPhase::Succeeded);
    assert_eq!(code(&trigger_as(&mut world, coordinator())), "BTN-0183");
    let no_reason = LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm };
    assert_eq!(code(&world.propose_as(operator("anna"), "", None, no_reason)), "BTN-0122");
    world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm });
    assert!(!limited(&world));
    assert_eq!(code(&trigger_as(&mut world, coordinator())), "BTN-0184");
    world.advance_clock(300);
    let run = trigger(&mut world);
    assert_eq!(world.run(&run).phase, RunPhase::Checking);
}

#[test]
fn rearm_step_allows_automatic_failover_again() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    confirm(&mut world, &run);
    world.report(&run, "1@h1#1", TaskOutcome::Changed);
    world.report(&run, "3@h2#1", TaskOutcome::Changed);
    assert!(limited(&world));
    let back = world.start(vec![
        vec![transfer("1", false)],
        vec![action_step("2", &["h1"])],
        vec![step_with("3", StepOperation::Rearm)],
    ]);
    assert!(limited(&world), "until the switchback has ended");
    world.report(&back, "2@h1#1", TaskOutcome::Changed);
    assert!(!limited(&world));
}

/// After a manual failover, `baton status` shows automatic failover as "limited" only because a member must rejoin.
#[test]
fn rearm_step_reports_failover_already_armed_since_feature_level_5() {
    for (level, expected) in [(4, "the group was not limited"), (5, "automatic failover was armed already")] {
        let mut world = EngineFixture::at_level(level);
        let run = world.start(vec![vec![step_with("1", StepOperation::Rearm)]]);
        let history = &world.run(&run).history;
        assert!(history.iter().any(|line| line.what == expected), "{history:?}");
    }
}

#[test]
fn only_coordinator_starts_automatic_run_and_never_while_paused() {
    let mut world = with_automatic_failover();
    assert_eq!(code(&trigger_as(&mut world, operator("anna"))), "BTN-0180");
    assert_eq!(code(&trigger_as(&mut world, ChangeActor::Agent(name("h1")))), "BTN-0180");
    world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Pause });
    assert_eq!(code(&trigger_as(&mut world, coordinator())), "BTN-0182");
    world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Resume });
    let run = trigger(&mut world);
    assert_eq!(code(&trigger_as(&mut world, coordinator())), "BTN-0101", "a busy group is left alone");
    world.propose(LogCommand::AbortRun { run: run.clone() });
    assert!(world.run(&run).phase.is_finished(), "an operator may end it while it is checked");
    let mut plain = EngineFixture::new();
    assert_eq!(code(&trigger_as(&mut plain, coordinator())), "BTN-0181");
}

#[test]
fn duplicate_reports_of_agent_initiated_stop_are_recorded_once() {
    let mut world = with_automatic_failover();
    let intervention = |number| AgentIntervention {
        number,
        group: group(),
        component: None,
        at: Moment(0),
        what: "stopped it".to_owned(),
        failed: false,
    };
    let report = |world: &mut EngineFixture, host: &str, interventions: Vec<AgentIntervention>| {
        world.propose_as(
            ChangeActor::Agent(name(host)),
            "",
            None,
            LogCommand::RecordDeeds { host: name(host), deeds: interventions },
        )
    };
    assert_eq!(report(&mut world, "h1", vec![intervention(1), intervention(2)]), ProposalResult::Done);
    assert_eq!(report(&mut world, "h1", vec![intervention(1), intervention(2)]), ProposalResult::Already);
    assert_eq!(report(&mut world, "h1", vec![intervention(2), intervention(3)]), ProposalResult::Done);
    assert_eq!(report(&mut world, "h2", vec![intervention(1)]), ProposalResult::Done);
    assert_eq!(report(&mut world, "elsewhere", vec![intervention(1)]), ProposalResult::Already);
    assert_eq!(world.state.groups[&group()].alerts.latest.len(), 4);
    assert_eq!(code(&report(&mut world, "h1", (4..80).map(intervention).collect())), "BTN-0120");
}

#[test]
fn pausing_automatic_failover_cancels_pending_automatic_run() {
    let mut world = with_automatic_failover();
    let run = trigger(&mut world);
    world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Pause });
    confirm(&mut world, &run);
    assert!(matches!(&world.run(&run).phase, RunPhase::Aborted { note } if note.contains("paused the group")));
    assert!(world.due().orders.is_empty() && !limited(&world));
    world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Resume });
    let run = trigger(&mut world);
    confirm(&mut world, &run);
    world.report(&run, "1@h1#1", TaskOutcome::Changed);
    world.report(&run, "3@h2#1", TaskOutcome::Changed);
    let mut definition = (*world.state.groups[&group()].definition).clone();
    definition.first_primary = world.state.groups[&group()].primary.clone();
    world.propose(LogCommand::RemoveGroup { group: group() });
    world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None });
    assert!(limited(&world), "removing and defining it again is no rearming");
}
