//! The test cycle that every action goes through: apply, repeat, undo, and crash at each failpoint.

use baton_agent::executor::failpoints::Failpoint;
use baton_model::{
    outcome::{DryRunObservation, TaskOutcome},
    time::TimeSpan,
};
use serde_json::Value;

use super::{
    agent::CrashableAgent,
    agent_process::FAILPOINTS,
    case::{ActionUndoMethod, SystemUnderTest},
    snapshot::assert_same,
};

impl CrashableAgent {
    /// Tests an action that changes something that can be observed before and after.
    pub async fn test_change(&self, action: &str, params: Value, undo: ActionUndoMethod, system: &dyn SystemUnderTest) {
        self.test_change_after(&[], action, params, undo, system).await;
    }

    /// Like [`Self::test_change`], with steps that must come first in the same run.
    pub async fn test_change_after(
        &self,
        setup_steps: &[(&str, Value)],
        action: &str,
        params: Value,
        undo: ActionUndoMethod,
        system: &dyn SystemUnderTest,
    ) {
        test_mutating_action(self, &ActionTestCase { action, params, system, setup_steps }, &undo).await;
    }

    /// Tests a read-only check. It also makes the check fail on purpose, with `fails_within` as the timeout.
    pub async fn test_check(&self, action: &str, params: Value, fails_within: TimeSpan, system: &dyn SystemUnderTest) {
        test_check_action(self, &ActionTestCase { action, params, system, setup_steps: &[] }, fails_within).await;
    }

    /// Tests an action whose effect cannot be observed.
    pub async fn test_unobservable(&self, action: &str, params: Value, system: &dyn SystemUnderTest) {
        test_unobservable_action(self, &ActionTestCase { action, params, system, setup_steps: &[] }).await;
    }
}

struct ActionTestCase<'a> {
    action: &'a str,
    params: Value,
    system: &'a dyn SystemUnderTest,
    setup_steps: &'a [(&'a str, Value)],
}

/// Starts a new run and performs the test case's setup steps. Returns a snapshot of the system afterwards.
async fn start_run(agent: &CrashableAgent, case: &ActionTestCase<'_>) -> String {
    agent.next_run();
    for (number, (action, params)) in case.setup_steps.iter().enumerate() {
        let report = agent.perform(&format!("0.{number}"), action, params).await;
        assert_eq!(report.outcome, TaskOutcome::Changed, "{}: before it, {action}: {report:?}", case.action);
    }
    case.system.snapshot(&agent.run_directory()).await
}

async fn undo_and_verify(
    agent: &CrashableAgent,
    case: &ActionTestCase<'_>,
    undo: &ActionUndoMethod,
    initial: &str,
    phase: &str,
) {
    let name = case.action;
    match undo {
        ActionUndoMethod::NextRun => return,
        // This also reverts the setup steps, which the next run repeats.
        ActionUndoMethod::RestoreFixture if !case.setup_steps.is_empty() => return case.system.undo().await,
        ActionUndoMethod::RestoreFixture => case.system.undo().await,
        ActionUndoMethod::Action(action, params) => {
            let report = agent.perform("1/undo", action, params).await;
            assert_eq!(report.outcome, TaskOutcome::Changed, "{name}, {phase}: undone by {action}: {report:?}");
            let once = case.system.snapshot(&agent.run_directory()).await;
            assert_same(&once, initial, &format!("{name}, {phase}: undone"));
            let report = agent.attempt("1/undo", 2, action, params).await;
            assert_eq!(report.outcome, TaskOutcome::Unchanged, "{name}, {phase}: undone twice by {action}: {report:?}");
        }
    }
    let after = case.system.snapshot(&agent.run_directory()).await;
    assert_same(&after, initial, &format!("{name}, {phase}: back at the beginning"));
}

async fn test_mutating_action(agent: &CrashableAgent, case: &ActionTestCase<'_>, undo: &ActionUndoMethod) {
    let name = case.action;
    let snapshot = async || case.system.snapshot(&agent.run_directory()).await;
    let initial = start_run(agent, case).await;
    let effects = || case.system.effects();
    let effects_before = effects();

    let observed = agent.observe(name, &case.params).await;
    assert!(matches!(observed, Ok(DryRunObservation::Differs { .. })), "{name}: before: {observed:?}");
    assert_same(&snapshot().await, &initial, &format!("{name}: observing changed something"));

    let report = agent.perform("1", name, &case.params).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{name}: {report:?}");
    let end = snapshot().await;
    assert_ne!(end, initial, "{name}: nothing has changed outside");
    let observed = agent.observe(name, &case.params).await;
    assert!(matches!(observed, Ok(DryRunObservation::InPlace { .. })), "{name}: after: {observed:?}");
    assert_one_more(effects_before, effects(), name, "once");
    let effects_after = effects();

    let again = agent.attempt("1", 2, name, &case.params).await;
    assert_eq!(again.outcome, TaskOutcome::Unchanged, "{name}: again: {again:?}");
    assert_same(&snapshot().await, &end, &format!("{name}: done again, it changed something"));
    assert_eq!(effects(), effects_after, "{name}: done again, it had its effect again");

    undo_and_verify(agent, case, undo, &initial, "once").await;
    let start = start_run(agent, case).await;
    assert_same(&start, &initial, &format!("{name}: the next run begins"));
    let before = effects();
    let report = agent.perform("1", name, &case.params).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{name}: after it was undone: {report:?}");
    assert_same(&snapshot().await, &end, &format!("{name}: after it was undone, done again"));
    assert_one_more(before, effects(), name, "after it was undone");
    undo_and_verify(agent, case, undo, &initial, "twice").await;

    for point in FAILPOINTS {
        let phase = format!("killed at {point:?}");
        let start = start_run(agent, case).await;
        assert_same(&start, &initial, &format!("{name}, {phase}: the run begins"));
        let before = effects();
        let report = agent.perform_with_crash(name, &case.params, point).await;
        assert_eq!(report.outcome, TaskOutcome::Changed, "{name}, {phase}: {report:?}");
        assert_same(&snapshot().await, &end, &format!("{name}, {phase}"));
        assert_one_more(before, effects(), name, &phase);
        let again = agent.attempt("1", 2, name, &case.params).await;
        assert_eq!(again.outcome, TaskOutcome::Unchanged, "{name}, {phase}: again: {again:?}");
        assert_same(&snapshot().await, &end, &format!("{name}, {phase}: done again"));
        undo_and_verify(agent, case, undo, &initial, &phase).await;
    }
}

async fn test_check_action(agent: &CrashableAgent, case: &ActionTestCase<'_>, fails_within: TimeSpan) {
    let name = case.action;
    let snapshot = async || case.system.snapshot(&agent.run_directory()).await;
    let initial = start_run(agent, case).await;
    let same = async |phase: &str| {
        assert_same(&snapshot().await, &initial, &format!("{name}: {phase}: a check changed something"));
    };
    for step in ["1", "2"] {
        let report = agent.perform(step, name, &case.params).await;
        assert_eq!(report.outcome, TaskOutcome::Unchanged, "{name}: {report:?}");
        same(step).await;
    }
    // The action is a read-only check, so it changes nothing. Crash the agent only after it has received the task, and
    // around the time it records the outcome.
    for point in [Failpoint::Received, Failpoint::BeforeFinished, Failpoint::Finished] {
        agent.next_run();
        let report = agent.perform_with_crash(name, &case.params, point).await;
        assert_eq!(report.outcome, TaskOutcome::Unchanged, "{name}, killed at {point:?}: {report:?}");
        same(&format!("{point:?}")).await;
    }
    case.system.inject_failure().await;
    let broken = snapshot().await;
    agent.next_run();
    let order = agent.order("1", 1, name, &case.params, fails_within);
    let report = agent.execute_in_process(&order, None).await.expect("the agent process is not killed");
    assert_eq!(report.outcome, TaskOutcome::Failed, "{name}: the check passed on a broken system: {report:?}");
    let fault = report.fault.as_ref().expect("a fault");
    // For older coordinators, `pgbouncer.check` appends its remedy to the message.
    let has_remedy = if name == "pgbouncer.check" { fault.message.contains(". ") } else { !fault.remedy.is_empty() };
    assert!(has_remedy, "{name}: the error has no remedy: {report:?}");
    assert_same(&snapshot().await, &broken, &format!("{name}: a check that fails changed something"));
    case.system.undo().await;
}

async fn test_unobservable_action(agent: &CrashableAgent, case: &ActionTestCase<'_>) {
    let name = case.action;
    start_run(agent, case).await;
    let effects = || case.system.effects().expect("an unobservable action must count its effects");
    let observed = agent.observe(name, &case.params).await;
    assert!(matches!(observed, Ok(DryRunObservation::CannotTell { .. })), "{name}: {observed:?}");
    for step in ["1", "2"] {
        let before = effects();
        let report = agent.perform(step, name, &case.params).await;
        assert_eq!((report.outcome, effects()), (TaskOutcome::Changed, before + 1), "{name}: {report:?}");
    }
    // The effect cannot be observed, so after a crash mid-action the outcome is *unknown*, and the agent does not retry
    // automatically.
    for (point, outcome, times) in [
        (Failpoint::Received, TaskOutcome::Changed, 1),
        (Failpoint::BeforeStarted, TaskOutcome::Changed, 1),
        (Failpoint::Started, TaskOutcome::Unknown, 0),
        (Failpoint::Acted, TaskOutcome::Unknown, 1),
        (Failpoint::BeforeFinished, TaskOutcome::Unknown, 1),
        (Failpoint::Finished, TaskOutcome::Changed, 1),
    ] {
        agent.next_run();
        let before = effects();
        let report = agent.perform_with_crash(name, &case.params, point).await;
        assert_eq!((report.outcome, effects() - before), (outcome, times), "{name}, killed at {point:?}: {report:?}");
    }
    case.system.undo().await;
}

fn assert_one_more(before: Option<usize>, after: Option<usize>, name: &str, phase: &str) {
    if let (Some(before), Some(after)) = (before, after) {
        assert_eq!(after, before + 1, "{name}, {phase}: effects");
    }
}
