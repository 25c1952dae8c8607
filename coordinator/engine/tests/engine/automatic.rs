//! Tests runs started by automatic failover: they start only once, and only while nothing blocks them.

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
    let mut fixture = EngineFixture::new();
    let cooldown = TimeSpan::from_secs(300);
    let rule = AutomaticFailoverRule { repairs: Default::default(), runbook: name("move"), cooldown };
    fixture.redefine(|definition| definition.automatic = Some(rule));
    fixture
}

fn trigger_as(fixture: &mut EngineFixture, who: ChangeActor) -> ProposalResult {
    let plan = fixture.plan(vec![
        vec![action_step("1", &["h1"])],
        vec![transfer("2", false)],
        vec![action_step("3", &["h2"])],
    ]);
    let cause = Some("daemon on h1: dead".to_owned());
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause };
    fixture.propose_as(who, "", None, command)
}

fn trigger(fixture: &mut EngineFixture) -> RunId {
    started(trigger_as(fixture, coordinator()))
}

fn confirm(fixture: &mut EngineFixture, run: &RunId) {
    fixture.propose_as_leader(LogCommand::ConfirmCause { run: run.clone(), evidence: "dead".to_owned() });
}

fn is_locked_out(fixture: &EngineFixture) -> bool {
    fixture.group().automatic.limited.is_some()
}

#[test]
fn automatic_run_sends_no_tasks_until_failure_is_rechecked() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    assert_eq!(fixture.run(&run).phase, RunPhase::Checking);
    assert_eq!(fixture.due().rechecks, std::slice::from_ref(&run));
    assert!(fixture.due().orders.is_empty());
    assert!(!is_locked_out(&fixture), "no lockout before the failure is confirmed");
    confirm(&mut fixture, &run);
    assert_eq!(fixture.due().orders.len(), 1);
    assert!(is_locked_out(&fixture));
}

#[test]
fn automatic_failover_cooldown_expires_on_time() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    let remaining_cooldown =
        |fixture: &EngineFixture| fixture.group().automatic.remaining_cooldown(TimeSpan::from_secs(600), fixture.now);
    assert_eq!(remaining_cooldown(&fixture), None, "no cooldown before the failure is confirmed");
    confirm(&mut fixture, &run);
    fixture.advance_clock(599);
    assert_eq!(remaining_cooldown(&fixture), Some(TimeSpan::from_secs(1)));
    fixture.advance_clock(1);
    assert_eq!(remaining_cooldown(&fixture), None);
}

#[test]
fn automatic_failover_is_canceled_when_triggering_failure_clears() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    fixture.propose_as_leader(LogCommand::CallOffRun { run: run.clone(), why: "it lives".to_owned() });
    assert!(
        matches!(&fixture.run(&run).phase, RunPhase::Aborted { note } if note.contains("cancelled before any step ran"))
    );
    assert!(fixture.due().orders.is_empty() && !is_locked_out(&fixture));
    let state = fixture.group();
    assert!(state.open_run.is_none());
    assert!(state.automatic.judged.back().expect("recorded").what.contains("it lives"));
    confirm(&mut fixture, &run);
    assert!(fixture.due().orders.is_empty(), "a canceled run stays canceled");
    let again = trigger(&mut fixture);
    assert_eq!(fixture.run(&again).phase, RunPhase::Checking, "a canceled run starts no cooldown");
}

#[test]
fn automatic_failover_repeats_only_after_rearm_and_cooldown() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    confirm(&mut fixture, &run);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    fixture.report(&run, "3@h2#1", TaskOutcome::Changed);
    assert_eq!(fixture.run(&run).phase, RunPhase::Succeeded);
    assert_eq!(code(&trigger_as(&mut fixture, coordinator())), "BTN-0183");
    let no_reason = LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm };
    assert_eq!(code(&fixture.propose_as(operator("anna"), "", None, no_reason)), "BTN-0122");
    fixture.set_automatic(AutomaticFailoverAction::Rearm);
    assert!(!is_locked_out(&fixture));
    let refusal = fixture.group().cooldown_refusal(&group(), fixture.now);
    assert_eq!(refusal.map(|fault| fault.code).as_deref(), Some("BTN-0184"), "the leader decides whether it applies");
    let mut earlier_release = fixture.clone();
    earlier_release.state.level = baton_engine::level::FeatureLevel(9);
    assert_eq!(code(&trigger_as(&mut earlier_release, coordinator())), "BTN-0184");
    let run = trigger(&mut fixture);
    assert_eq!(fixture.run(&run).phase, RunPhase::Checking);
}

#[test]
fn rearm_step_allows_automatic_failover_again() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    confirm(&mut fixture, &run);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    fixture.report(&run, "3@h2#1", TaskOutcome::Changed);
    assert!(is_locked_out(&fixture));
    let back =
        fixture.start_steps([transfer("1", false), action_step("2", &["h1"]), step_with("3", StepOperation::Rearm)]);
    assert!(is_locked_out(&fixture), "until the switchback has ended");
    fixture.report(&back, "2@h1#1", TaskOutcome::Changed);
    assert!(!is_locked_out(&fixture));
}

#[test]
fn automatic_failover_cannot_start_while_paused_or_at_operator_request() {
    let mut fixture = with_automatic_failover();
    assert_eq!(code(&trigger_as(&mut fixture, operator("anna"))), "BTN-0180");
    assert_eq!(code(&trigger_as(&mut fixture, ChangeActor::Agent(name("h1")))), "BTN-0180");
    fixture.set_automatic(AutomaticFailoverAction::Pause);
    assert_eq!(code(&trigger_as(&mut fixture, coordinator())), "BTN-0182");
    fixture.set_automatic(AutomaticFailoverAction::Resume);
    let run = trigger(&mut fixture);
    assert_eq!(code(&trigger_as(&mut fixture, coordinator())), "BTN-0101", "a busy group is left alone");
    fixture.propose(LogCommand::AbortRun { run: run.clone() });
    assert!(fixture.run(&run).phase.is_finished(), "an operator can abort the run before the failure is confirmed");
    let mut plain = EngineFixture::new();
    assert_eq!(code(&trigger_as(&mut plain, coordinator())), "BTN-0181");
}

#[test]
fn duplicate_reports_of_agent_initiated_stop_are_recorded_once() {
    let mut fixture = with_automatic_failover();
    let intervention = |number| AgentIntervention {
        number,
        group: group(),
        component: None,
        at: Moment(0),
        what: "stopped it".to_owned(),
        failed: false,
    };
    let report = |fixture: &mut EngineFixture, host: &str, interventions: Vec<AgentIntervention>| {
        let command = LogCommand::RecordDeeds { host: name(host), deeds: interventions };
        fixture.propose_as(ChangeActor::Agent(name(host)), "", None, command)
    };
    assert_eq!(report(&mut fixture, "h1", vec![intervention(1), intervention(2)]), ProposalResult::Done);
    assert_eq!(report(&mut fixture, "h1", vec![intervention(1), intervention(2)]), ProposalResult::Already);
    assert_eq!(report(&mut fixture, "h1", vec![intervention(2), intervention(3)]), ProposalResult::Done);
    assert_eq!(report(&mut fixture, "h2", vec![intervention(1)]), ProposalResult::Done);
    assert_eq!(report(&mut fixture, "elsewhere", vec![intervention(1)]), ProposalResult::Already);
    assert_eq!(fixture.group().alerts.latest.len(), 4);
    assert_eq!(code(&report(&mut fixture, "h1", (4..80).map(intervention).collect())), "BTN-0120");
}

#[test]
fn pausing_automatic_failover_cancels_pending_automatic_run() {
    let mut fixture = with_automatic_failover();
    let run = trigger(&mut fixture);
    fixture.set_automatic(AutomaticFailoverAction::Pause);
    confirm(&mut fixture, &run);
    assert!(matches!(&fixture.run(&run).phase, RunPhase::Aborted { note } if note.contains("paused the group")));
    assert!(fixture.due().orders.is_empty() && !is_locked_out(&fixture));
    fixture.set_automatic(AutomaticFailoverAction::Resume);
    let run = trigger(&mut fixture);
    confirm(&mut fixture, &run);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    fixture.report(&run, "3@h2#1", TaskOutcome::Changed);
    let mut definition = (*fixture.group().definition).clone();
    definition.first_primary = fixture.group().primary.clone();
    fixture.propose(LogCommand::RemoveGroup { group: group() });
    fixture.define(definition);
    assert!(is_locked_out(&fixture), "recreating the group does not rearm automatic failover");
}
