//! Tests that a start with other options than those of the displayed plan starts nothing.

use axum::http::StatusCode;

use crate::{
    browser::TestBrowser,
    text::{assert_contains, extract_text},
};

const CHANGED: &str = "the options differ from those of the plan that was shown";

/// The switchover has an input of each type.
async fn browser_with_inputs() -> (TestBrowser, String) {
    let (browser, base) = TestBrowser::operator().await;
    let inputs = r#"{
        "verify": { "type": "boolean", "default": true },
        "mode": { "type": "choice", "choices": ["fast", "safe"], "default": "safe" },
        "workers": { "type": "integer", "default": 2 },
        "tables": { "type": "list", "default": ["calls"] },
        "note": { "type": "string" }
    }"#;
    browser.state().status.groups[0].runbooks[0].inputs = serde_json::from_str(inputs).unwrap();
    browser.plan_for_standby();
    (browser, base)
}

#[track_caller]
fn assert_nothing_started(browser: &TestBrowser) {
    let state = browser.state();
    assert!(state.starts.is_empty() && state.acts.is_empty() && state.site_starts.is_empty());
}

#[tokio::test]
async fn start_with_a_new_time_shows_the_scheduled_plan() {
    let (browser, base) = browser_with_inputs().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await;

    let edits = [("at", "2100-01-01 02:00"), ("reason", "patching")];
    let page = browser.press(&page, "Start switchover", &edits).await.expect(StatusCode::CONFLICT);
    assert_contains(&page.body, &[CHANGED]);
    assert_nothing_started(&browser);

    browser.press(&page, "Schedule switchover for 2100-01-01 02:00", &[]).await.expect(StatusCode::SEE_OTHER);
    let state = browser.state();
    assert_eq!((state.acts[0].reason.as_str(), state.starts.len()), ("patching", 0));
}

#[tokio::test]
async fn incomplete_time_is_an_error_for_plan_and_start() {
    let (browser, base) = browser_with_inputs().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover")).await;
    assert!(!page.body.contains("datetime-local"), "a browser sends an incomplete value as an empty one");

    for time in ["2100-01-01", "2100-01-01 02", "2100-01-01 02:3", "2100-01-01 02:00 PM", "02:00", "2100-02-30 02:00"] {
        for button in ["Plan again", "Start switchover"] {
            let refused = browser.press(&page, button, &[("at", time)]).await.expect(StatusCode::CONFLICT);
            assert_contains(&refused.body, &["is incomplete or invalid"]);
            assert_eq!(refused.field("at"), time);
            assert!(!refused.body.contains("name=\"plan\""), "{}", refused.body);
        }
    }
    assert_nothing_started(&browser);
}

#[tokio::test]
async fn start_with_any_changed_option_is_refused() {
    let (browser, base) = browser_with_inputs().await;
    let page = browser.get(&format!("{base}/group/pom/plan/switchover?at=2100-01-01T02:00&override.window=ok")).await;

    for edit in [
        ("at", ""),
        ("at", "2100-01-02 02:00"),
        ("to", "db3"),
        ("input.verify", "false"),
        ("input.mode", "fast"),
        ("input.note", "x"),
        ("lines.tables", ""),
        ("override.window", ""),
    ] {
        let refused = browser.press(&page, "Schedule switchover", &[edit]).await.expect(StatusCode::CONFLICT);
        assert_contains(&refused.body, &[CHANGED]);
    }
    assert_nothing_started(&browser);
    browser.press(&page, "Schedule switchover", &[]).await.expect(StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn untouched_form_starts_with_default_options() {
    let (browser, base) = browser_with_inputs().await;
    for query in ["", "input.tables=a,b&input.verify=false&input.workers=2", "guard=window&because=ok&input.note=a%0Ab"]
    {
        let page = browser.get(&format!("{base}/group/pom/plan/switchover?{query}")).await;
        browser.press(&page, "Start switchover", &[]).await.expect(StatusCode::SEE_OTHER);
    }
    for query in ["", "group=pom", "group=pom&pom:input.tables=a,b&web:override.window=ok&chat:except=on"] {
        let page = browser.get(&format!("{base}/site?from=east&to=west&{query}")).await;
        browser.press(&page, "Switch over", &[("reason", "power work")]).await.expect(StatusCode::SEE_OTHER);
    }
}

#[tokio::test]
async fn site_start_with_any_changed_option_is_refused() {
    let (browser, base) = browser_with_inputs().await;
    let page = browser.get(&format!("{base}/site?from=east&to=west&group=pom")).await;

    for edit in
        [("to", "south"), ("kind", "failover"), ("pom:except", "on"), ("pom:input.mode", "fast"), ("pom:runbook", "x")]
    {
        let refused = browser.press(&page, "Switch over", &[edit]).await.expect(StatusCode::CONFLICT);
        assert_contains(&extract_text(&refused.body), &[CHANGED]);
    }
    assert_nothing_started(&browser);
}
