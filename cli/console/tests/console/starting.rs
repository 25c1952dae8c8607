//! Tests that the console starts exactly the plan that it displayed.

use axum::http::{StatusCode, header};
use baton_model::{
    ids::Epoch,
    outcome::{DryRunObservation, Fault},
    plan::{RunbookKind, StepFailurePolicy, StepOperation},
};
use baton_platform::identity::OperatorRole;

use crate::{
    browser::{TestBrowser, page_context},
    documents, text,
};

#[tokio::test]
async fn plan_page_passes_form_options_to_planner_and_shows_plan() {
    let (browser, base) = TestBrowser::operator().await;
    let query = "to=db1&input.mode=fast&input.other=&reason=patching&guard=window&because=tonight";
    let page = browser.get(&format!("{base}/group/pom/plan/switchover?{query}")).await.expect(StatusCode::OK);
    // The form shows the submitted values again.
    let expected = ["name=\"input.mode\" value=\"fast\"", "name=\"override.window\" value=\"tonight\""];
    text::assert_contains(&page.body, &expected);
    let page = text::extract_text(&page.body);
    let expected = [
        "Switchover of pom: db1 → db2\n",
        "\npom-17 is halted: no other run can start in pom until it finishes\n",
        "db2\n[change] would change:\n--- /etc/fdb.properties",
        "db1\n[crit] could not be checked: BTN-0140 host db1 is out of reach. Start its agent.\n",
        "[skipped] skipped: does not apply (input.copy_database is false)\n",
        "point of no return: db2 becomes primary, epoch 5\n",
        ", shown to ben at 20",
        "db2 becomes primary of pom instead of db1; clients of db1 are cut off.\n",
        "baton switchover pom --to db1 --input mode=fast --override window=tonight --reason …",
    ];
    text::assert_contains(&page, &expected);
    let state = browser.state();
    let [plan] = state.plans.as_slice() else { panic!("{:?}", state.plans) };
    assert_eq!((plan.to.as_str(), plan.reason.as_str(), plan.observe), ("db1", "patching", true));
    assert_eq!(
        (plan.inputs.len(), plan.inputs["mode"].as_str(), plan.overrides["window"].as_str()),
        (1, "fast", "tonight")
    );
}

#[tokio::test]
async fn plan_page_shows_stdin_parallelism_retries_and_rollback() {
    let (browser, base) = TestBrowser::operator().await;
    {
        let view = &mut browser.state().plan;
        view.observations[3].observation = Some(DryRunObservation::Differs { change: "POM is <b>active".into() });
        let step = &mut view.plan.stages[2].steps[1];
        (step.parallel, step.on_failure) = (Some(2), StepFailurePolicy::Rollback);
        let StepOperation::Act { tasks } = &mut step.work else { panic!("the step runs an action") };
        tasks[0].action = "exec.check".into();
        tasks[0].params = serde_json::json!({ "stdin": "STOP SLAVE;\nSELECT '<script>';" });
    }
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await.expect(StatusCode::OK).body;
    let expected = [
        "standard input:\nSTOP SLAVE; SELECT '<script>';\n",
        "in parallel with the rest of its block",
        "2 at a time",
        "up to 3 attempts",
        "rolls back on failure",
        "this step fails if it stays unmet: POM is <b>active",
    ];
    text::assert_contains(&text::extract_text(&page), &expected);
}

#[tokio::test]
async fn starting_displayed_plan_twice_sends_same_request_id() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await.expect(StatusCode::OK);
    let id = page.field("plan");
    for _ in 0..2 {
        let fields = [("plan", id.as_str()), ("reason", "patching pomdb1")];
        let redirect = browser.post(&format!("{base}/start"), &fields).await.expect(StatusCode::SEE_OTHER);
        assert_eq!(redirect.header(header::LOCATION), format!("{base}/run/pom-17"));
    }
    let state = browser.state();
    let mut plan = documents::plan(RunbookKind::Planned).plan;
    plan.reason = "patching pomdb1".into();
    for start in &state.starts {
        assert_eq!((&start.digest, start.accepted_data_loss.as_str()), (&plan.digest().0, ""));
        assert_eq!(start.plan.as_ref().unwrap().reason, plan.reason);
        assert_eq!(start.request_id, state.starts[0].request_id);
    }
    assert_eq!(state.starts.len(), 2);
}

#[tokio::test]
async fn resent_start_request_redirects_to_original_run() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await.expect(StatusCode::OK);
    let (id, start) = (page.field("plan"), format!("{base}/start"));
    let fields = [("plan", id.as_str()), ("reason", "patching pomdb1")];
    browser.state().rejection = Some(Fault::new("BTN-0805", "nobody can tell.", "Look."));
    let unknown = browser.post(&start, &fields).await.expect(StatusCode::SERVICE_UNAVAILABLE);
    assert!(unknown.body.contains(&format!("action=\"{start}\"")), "{}", unknown.body);
    let [plan, reason] = ["plan", "reason"].map(|name| unknown.field(name));
    assert_eq!([plan, reason], fields.map(|(_, value)| value.to_owned()), "the button resends the same fields");
    browser.state().rejection = None;
    // Simulate that the first request did start the run, and that the run has since changed the primary and the epoch.
    browser.state().plan.plan.epoch = Epoch(9);
    let redirect = browser.post(&start, &fields).await.expect(StatusCode::SEE_OTHER);
    assert_eq!(redirect.header(header::LOCATION), format!("{base}/run/pom-17"));
    let state = browser.state();
    assert_eq!(state.starts[0], state.starts[1]);
}

#[tokio::test]
async fn outdated_plan_is_redisplayed_instead_of_started() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await.expect(StatusCode::OK);
    browser.state().plan.plan.epoch = Epoch(9);
    let id = page.field("plan");
    let fields = [("plan", id.as_str()), ("reason", "patching")];
    let response = browser.post(&format!("{base}/start"), &fields).await.expect(StatusCode::CONFLICT);
    assert!(response.body.contains("BTN-0102") && response.body.contains("from epoch 9"), "{}", response.body);
    assert_ne!(response.field("plan"), id);
    let query = format!("method=\"get\" action=\"{base}/group/pom/plan/switchover\"");
    assert!(response.body.contains(&query), "the options form must target the plan page: {}", response.body);
    assert!(browser.state().starts.is_empty());
    // An unknown plan ID does not start a run either.
    let unknown = browser.post(&format!("{base}/start"), &[("plan", "0")]).await.expect(StatusCode::CONFLICT);
    assert!(unknown.body.contains("BTN-0286"), "{}", unknown.body);
}

#[tokio::test]
async fn builtin_adopt_runbook_can_be_planned_without_being_in_group_file() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/group/pom/plan/adopt")).await.expect(StatusCode::OK);
    assert!(text::extract_text(&page.body).contains("baton adopt pom --reason …"), "{}", page.body);
    assert_eq!(browser.state().plans[0].runbook, "adopt");
}

#[tokio::test]
async fn viewer_sees_plan_with_disabled_start_button() {
    let (browser, base) = TestBrowser::logged_in(page_context(OperatorRole::Viewer)).await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await.expect(StatusCode::OK);
    assert!(page.body.contains(" disabled>Start switchover</button>"), "{}", page.body);
    assert!(page.body.contains("Requires the operator role; your role is viewer"), "{}", page.body);
    let page = browser.get(&format!("{base}/group/pom/plan/switchover?accept=on")).await.expect(StatusCode::OK);
    assert!(
        page.body.contains("name=\"typed\"") && !page.body.contains("data-wants"),
        "typing the group name would enable the button: {}",
        page.body
    );
}

#[tokio::test]
async fn start_button_is_disabled_by_the_access_file() {
    let (browser, base) = TestBrowser::logged_in(page_context(OperatorRole::Admin)).await;
    browser.state().plan.refused = Some("ben may not use switchover.".into());
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await;
    text::assert_contains(&page.body, &[" disabled>Start switchover", "Not allowed: ben may not use switchover"]);
}

#[tokio::test]
async fn plan_page_marks_steps_that_overwrite_data() {
    let (browser, base) = TestBrowser::operator().await;
    let url = format!("{base}/group/pom/plan/switchover");
    assert!(!browser.get(&url).await.body.contains("OVERWRITES DATA"));
    {
        let plan = &mut browser.state().plan.plan;
        plan.scope.insert("hosts".into(), serde_json::json!({ "db1": { "member": "db1" } }));
        for step in plan.stages.iter_mut().flat_map(|stage| &mut stage.steps) {
            if let StepOperation::Act { tasks } = &mut step.work {
                tasks.iter_mut().for_each(|task| task.action = "slony.copy".into());
            }
        }
    }
    text::assert_contains(
        &browser.get(&url).await.body,
        &[">OVERWRITES DATA<", "OVERWRITES DATA: db2 becomes primary", "button danger"],
    );
}

#[tokio::test]
async fn input_form_comes_first_and_reports_errors_at_fields() {
    let (browser, base) = TestBrowser::operator().await;
    {
        let runbook = &mut browser.state().status.groups[0].runbooks[0];
        let inputs =
            r#"{"member": {"type": "member", "required": true}, "workers": {"type": "integer", "default": 2}}"#;
        (runbook.inputs, runbook.asks, runbook.transfers) =
            (serde_json::from_str(inputs).unwrap(), vec!["member".into()], false);
    }
    let url = format!("{base}/group/pom/plan/switchover");
    let page = browser.get(&url).await.expect(StatusCode::OK).body;
    assert!(!page.contains("role=\"alert\"") && !page.contains("New primary"), "{page}");
    text::assert_contains(&page, &["db1 · north · detached", "type=\"number\" name=\"input.workers\" value=\"2\""]);
    let page = browser.get(&format!("{url}?input.member=db1&input.workers=many")).await.expect(StatusCode::CONFLICT);
    text::assert_contains(&page.body, &["value=\"db1\" selected", "value=\"many\"", "is not an integer"]);
    assert!(browser.state().plans.is_empty());
}
