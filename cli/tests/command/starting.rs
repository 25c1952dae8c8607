//! Tests starting a run from the CLI: each start needs confirmation, `baton switchover` rejects a forced runbook, and a
//! retried request does not start a second run.

use baton_model::plan::RunbookKind;

use crate::{coordinator::CliFixture, documents, text::assert_contains};

#[test]
fn non_interactive_start_requires_yes_flag() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    let refused = cli.run(&["switchover", "pom", "--to", "db2"]).expect(5);
    assert_contains(&refused.stderr, &["BTN-0807", "db2 becomes primary"]);
    assert!(refused.stderr.contains("point of no return"), "the plan was shown\n{}", refused.stderr);
    // With JSON output, stderr contains only the JSON error, and the plan is not printed.
    let refused = cli.run(&["switchover", "pom", "--to", "db2", "--output", "json"]).expect(5);
    let error: serde_json::Value = serde_json::from_str(&refused.stderr).expect("one document");
    assert_eq!((&error["error"]["code"], refused.stdout.as_str()), (&"BTN-0807".into(), ""));
    assert!(cli.state().starts.is_empty());
}

#[test]
fn unanswered_start_is_retried_with_same_request_id() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    cli.state().starts_unanswered = 2;
    let arguments = ["switchover", "pom", "--to", "db2", "-i", "copy_database=false", "-r", "patching", "--yes"];
    let done = cli.run(&arguments).expect(0);
    assert!(done.stdout.contains("pom-17 has succeeded"), "{}", done.stdout);
    let script = cli.state();
    assert_eq!(script.starts.len(), 3);
    assert!(script.starts.iter().all(|start| *start == script.starts[0]), "all three use the same request ID");
    let start = &script.starts[0];
    assert_eq!(start.digest, documents::plan(RunbookKind::Planned).digest.0);
    let plan = start.plan.as_ref().unwrap();
    assert_eq!((plan.inputs["copy_database"].as_str(), plan.to.as_str(), plan.observe), ("false", "db2", false));
}

#[test]
fn non_interactive_switchover_is_rejected_if_plan_predicts_failing_step() {
    let begin = |kind: RunbookKind| {
        let cli = CliFixture::with_plan(documents::plan(kind));
        let expected = "step 7 \"Tell the proxy\" on web1: BTN-0140 web1 is out of reach.";
        cli.state().plan.as_mut().unwrap().fails_after_move = vec![expected.into()];
        cli
    };
    let planned = begin(RunbookKind::Planned);
    let refused = planned.run(&["switchover", "pom", "--yes"]).expect(5).stderr;
    let (plan, error) = refused.split_once("BTN-0818").expect("refused");
    assert!(error.contains("step 7") && error.contains("--anyway"), "{refused}");
    assert!(
        plan.find("step 7").expect("the plan mentions step 7") < plan.find("prechecks").expect("a plan"),
        "{refused}"
    );
    assert!(planned.state().starts.is_empty());
    planned.run(&["plan", "pom", "switchover"]).expect(0);
    planned.run(&["switchover", "pom", "--yes", "--anyway"]).expect(0);
    // A forced failover starts even though a step is predicted to fail. With the old primary lost, a partial failover
    // is better than none.
    begin(RunbookKind::Forced).run(&["failover", "pom", "--yes"]).expect(0);
}

#[test]
fn switchover_and_failover_commands_reject_wrong_runbook_kind() {
    let forced = CliFixture::with_plan(documents::plan(RunbookKind::Forced));
    let refused = forced.run(&["switchover", "pom", "--yes"]).expect(5);
    assert!(refused.stderr.contains("BTN-0808") && refused.stderr.contains("baton failover pom"), "{}", refused.stderr);
    let planned = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    assert!(planned.run(&["failover", "pom", "--yes"]).expect(5).stderr.contains("BTN-0808"));
    let detached = forced.run(&["failover", "pom", "--yes", "--detach"]).expect(0);
    assert_eq!(detached.stdout, "pom-17\n");
    assert_eq!(forced.state().starts.len(), 1);
}

#[test]
fn switchover_refuses_runbook_without_role_transfer() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    {
        let mut state = cli.state();
        let plan = &mut state.plan.as_mut().unwrap().plan;
        plan.stages.remove(plan.transfer_stage().unwrap());
    }
    assert!(cli.run(&["switchover", "pom", "--yes"]).expect(5).stderr.contains("no role.transfer step"));
    assert!(cli.state().starts.is_empty());
}

#[test]
fn conflicting_input_values_are_rejected_before_planning() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    let refused = cli.run(&["plan", "pom", "switchover", "-i", "hosts=a", "-i", "hosts=b"]).expect(2);
    let expected = "input hosts is given twice";
    assert!(refused.stderr.contains("BTN-0817") && refused.stderr.contains(expected), "{}", refused.stderr);
    assert!(cli.state().plans.is_empty());
    let same = ["plan", "pom", "switchover", "-i", "hosts=a,b", "--input", "hosts=a,b", "-i", "mode=fast"];
    cli.run(&same).expect(0);
    assert_eq!(cli.state().plans[0].inputs.len(), 2);
}

#[test]
fn overriding_safety_check_twice_joins_both_reasons() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
    let reasons = ["plan", "pom", "switchover", "--override", "window=no power", "--override", "window=the boss"];
    cli.run(&reasons).expect(0);
    let script = cli.state();
    assert_eq!(script.plans[0].overrides["window"], "no power; the boss");
}

mod slow {
    use super::*;

    #[test]
    fn unanswered_start_is_reported_as_unknown_outcome() {
        let cli = CliFixture::with_plan(documents::plan(RunbookKind::Planned));
        cli.state().starts_unanswered = usize::MAX;
        let unknown = cli.run(&["switchover", "pom", "--yes", "--timeout", "10s"]).expect(6);
        assert!(
            unknown.stderr.contains("BTN-0805 no response within 10s; the change may or may not"),
            "{}",
            unknown.stderr
        );
    }
}
