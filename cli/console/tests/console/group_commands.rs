//! Tests the controls for schedules, drills and automatic failover.

use axum::http::{StatusCode, header};
use serde_json::json;

use crate::browser::TestBrowser;

#[tokio::test]
async fn start_time_schedules_the_displayed_plan() {
    let (browser, base) = TestBrowser::operator().await;
    browser.plan_for_standby();
    let plan = format!("{base}/group/pom/plan/switchover");
    let page = browser.get(&format!("{plan}?at=2100-01-01T00:00")).await.expect(StatusCode::OK);
    assert!(page.body.contains("Schedule switchover for 2100-01-01 00:00"), "{}", page.body);
    let response = browser.press(&page, "Schedule switchover", &[("reason", "patching")]).await;
    assert_eq!(response.header(header::LOCATION), format!("{base}/group/pom"));
    let state = browser.state();
    let [command] = state.acts.as_slice() else { panic!("{:?}", state.acts) };
    let request = command.start.as_ref().and_then(|start| start.plan.as_ref()).unwrap();
    assert_eq!(
        (command.verb.as_str(), request.at_unix_ms, request.reason.as_str()),
        ("book", 4_102_444_800_000, "patching")
    );
    assert!(state.starts.is_empty());
}

#[tokio::test]
async fn drill_page_starts_a_drill_instead_of_a_run() {
    let (browser, base) = TestBrowser::operator().await;
    browser.state().status.groups[0].tests.drill_schedule =
        serde_json::from_value(json!({ "every": "90d", "window": "nights" })).unwrap();
    let link = format!("{base}/group/pom/plan/switchover?drill=1");
    assert!(browser.get(&format!("{base}/group/pom")).await.body.contains(&link));
    let page = browser.get(&link).await.expect(StatusCode::OK);
    browser.press(&page, "Start the drill", &[("reason", "audit")]).await;
    let state = browser.state();
    let [command] = state.acts.as_slice() else { panic!("{:?}", state.acts) };
    assert_eq!([&command.verb, &command.guard, &command.group, &command.reason], ["drill", "start", "pom", "audit"]);
    assert!(command.start.is_some() && state.starts.is_empty());
}

#[tokio::test]
async fn only_the_displayed_scheduled_run_is_cancelled() {
    let (browser, base) = TestBrowser::operator().await;
    let schedule = |at: Option<u64>| {
        let mut state = browser.state();
        let view = |at| json!({ "group": "pom", "runbook": "switchover", "at": at, "by": state.run.summary.started });
        state.status.groups[0].booking = at.map(|at| serde_json::from_value(view(at)).unwrap());
    };
    schedule(Some(1000));
    let shown = browser.get(&format!("{base}/group/pom")).await.field("scheduled");
    let (path, form) =
        (format!("{base}/group/pom/command"), [("command", "schedule cancel"), ("scheduled", &shown), ("reason", "x")]);
    for (at, status, commands) in [
        (Some(2000), StatusCode::CONFLICT, 0),
        (None, StatusCode::SEE_OTHER, 0),
        (Some(1000), StatusCode::SEE_OTHER, 1),
    ] {
        schedule(at);
        browser.post(&path, &form).await.expect(status);
        assert_eq!(browser.state().acts.iter().filter(|sent| sent.verb == "unbook").count(), commands);
    }
}
