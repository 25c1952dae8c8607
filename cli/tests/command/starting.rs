//! Tests starting a run from the CLI: each start needs confirmation, `baton switchover` rejects a forced runbook, and a
//! retried request does not start a second run.

use baton_model::plan::RunbookKind;

use crate::{
    coordinator::{CliTestEnv, MockCoordinator, MockCoordinatorState},
    documents,
};

fn leader(env: &CliTestEnv, kind: RunbookKind) -> MockCoordinator {
    let script = MockCoordinatorState {
        plan: Some(documents::plan(kind)),
        views: vec![documents::skipped()],
        ..MockCoordinatorState::default()
    };
    MockCoordinator::start(env, script)
}

#[test]
fn non_interactive_start_requires_yes_flag() {
    let env = CliTestEnv::new();
    let leader = leader(&env, RunbookKind::Planned);
    let refused = env.run(&[&leader], &["switchover", "pom", "--to", "db2"]).expect(5);
    assert!(
        refused.stderr.contains("BTN-0807") && refused.stderr.contains("db2 becomes primary"),
        "{}",
        refused.stderr
    );
    assert!(refused.stderr.contains("point of no return"), "the plan was shown\n{}", refused.stderr);
    // With JSON output, stderr contains only the JSON error, and the plan is not printed.
    let refused = env.run(&[&leader], &["switchover", "pom", "--to", "db2", "--output", "json"]).expect(5);
    let error: serde_json::Value = serde_json::from_str(&refused.stderr).expect("one document");
    assert_eq!((&error["error"]["code"], refused.stdout.as_str()), (&"BTN-0807".into(), ""));
    assert!(leader.state.lock().unwrap().starts.is_empty());
}

#[test]
fn unanswered_start_is_retried_with_same_request_id() {
    let env = CliTestEnv::new();
    let leader = leader(&env, RunbookKind::Planned);
    leader.state.lock().unwrap().starts_unanswered = 2;
    let arguments = ["switchover", "pom", "--to", "db2", "-i", "copy_database=false", "-r", "patching", "--yes"];
    let done = env.run(&[&leader], &arguments).expect(0);
    assert!(done.stdout.contains("pom-17 has succeeded"), "{}", done.stdout);
    let script = leader.state.lock().unwrap();
    assert_eq!(script.starts.len(), 3);
    assert!(script.starts.iter().all(|start| *start == script.starts[0]), "all three use the same request ID");
    let start = &script.starts[0];
    assert_eq!(start.digest, documents::plan(RunbookKind::Planned).digest.0);
    let plan = start.plan.as_ref().unwrap();
    assert_eq!((plan.inputs["copy_database"].as_str(), plan.to.as_str(), plan.observe), ("false", "db2", false));
}

#[test]
fn non_interactive_switchover_is_rejected_if_plan_predicts_failing_step() {
    let env = CliTestEnv::new();
    let begin = |kind: RunbookKind| {
        let leader = leader(&env, kind);
        let expected = "step 7 \"Tell the proxy\" on web1: BTN-0140 web1 is out of reach.";
        leader.state.lock().unwrap().plan.as_mut().unwrap().fails_after_move = vec![expected.into()];
        leader
    };
    let planned = begin(RunbookKind::Planned);
    let refused = env.run(&[&planned], &["switchover", "pom", "--yes"]).expect(5).stderr;
    let (plan, error) = refused.split_once("BTN-0818").expect("refused");
    assert!(error.contains("step 7") && error.contains("--anyway"), "{refused}");
    assert!(
        plan.find("step 7").expect("the plan mentions step 7") < plan.find("prechecks").expect("a plan"),
        "{refused}"
    );
    assert!(planned.state.lock().unwrap().starts.is_empty());
    env.run(&[&planned], &["plan", "pom", "switchover"]).expect(0);
    env.run(&[&planned], &["switchover", "pom", "--yes", "--anyway"]).expect(0);
    // A forced failover starts even though a step is predicted to fail. With the old primary lost, a partial failover
    // is better than none.
    env.run(&[&begin(RunbookKind::Forced)], &["failover", "pom", "--yes"]).expect(0);
}

#[test]
fn switchover_and_failover_commands_reject_wrong_runbook_kind() {
    let env = CliTestEnv::new();
    let forced = leader(&env, RunbookKind::Forced);
    let refused = env.run(&[&forced], &["switchover", "pom", "--yes"]).expect(5);
    assert!(refused.stderr.contains("BTN-0808") && refused.stderr.contains("baton failover pom"), "{}", refused.stderr);
    let planned = leader(&env, RunbookKind::Planned);
    assert!(env.run(&[&planned], &["failover", "pom", "--yes"]).expect(5).stderr.contains("BTN-0808"));
    let detached = env.run(&[&forced], &["failover", "pom", "--yes", "--detach"]).expect(0);
    assert_eq!(detached.stdout, "pom-17\n");
    assert_eq!(forced.state.lock().unwrap().starts.len(), 1);
}

#[test]
fn switchover_refuses_runbook_without_role_transfer() {
    let env = CliTestEnv::new();
    let leader = leader(&env, RunbookKind::Planned);
    {
        let mut state = leader.state.lock().unwrap();
        let plan = &mut state.plan.as_mut().unwrap().plan;
        plan.stages.remove(plan.transfer_stage().unwrap());
    }
    assert!(env.run(&[&leader], &["switchover", "pom", "--yes"]).expect(5).stderr.contains("no role.transfer step"));
    assert!(leader.state.lock().unwrap().starts.is_empty());
}

#[test]
fn conflicting_input_values_are_rejected_before_planning() {
    let env = CliTestEnv::new();
    let leader = leader(&env, RunbookKind::Planned);
    let refused = env.run(&[&leader], &["plan", "pom", "switchover", "-i", "hosts=a", "-i", "hosts=b"]).expect(2);
    let expected = "input hosts is given twice";
    assert!(refused.stderr.contains("BTN-0817") && refused.stderr.contains(expected), "{}", refused.stderr);
    assert!(leader.state.lock().unwrap().plans.is_empty());
    let same = ["plan", "pom", "switchover", "-i", "hosts=a,b", "--input", "hosts=a,b", "-i", "mode=fast"];
    env.run(&[&leader], &same).expect(0);
    assert_eq!(leader.state.lock().unwrap().plans[0].inputs.len(), 2);
}

#[test]
fn overriding_safety_check_twice_joins_both_reasons() {
    let env = CliTestEnv::new();
    let leader = leader(&env, RunbookKind::Planned);
    let reasons = ["plan", "pom", "switchover", "--override", "window=no power", "--override", "window=the boss"];
    env.run(&[&leader], &reasons).expect(0);
    let script = leader.state.lock().unwrap();
    assert_eq!(script.plans[0].overrides["window"], "no power; the boss");
}

mod slow {
    use super::*;

    #[test]
    fn unanswered_start_is_reported_as_unknown_outcome() {
        let env = CliTestEnv::new();
        let leader = leader(&env, RunbookKind::Planned);
        leader.state.lock().unwrap().starts_unanswered = usize::MAX;
        let unknown = env.run(&[&leader], &["switchover", "pom", "--yes", "--timeout", "10s"]).expect(6);
        assert!(
            unknown.stderr.contains("BTN-0805 no response within 10s; the change may or may not"),
            "{}",
            unknown.stderr
        );
    }
}
