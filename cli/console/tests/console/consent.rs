//! Tests that only an operator's explicit choice accepts data loss, or declares the old primary off.

use axum::http::StatusCode;
use baton_model::{outcome::Fault, plan::RunbookKind};
use baton_status::view::RunbookView;

use crate::{
    browser::{TestBrowser, TestHttpResponse},
    documents,
    text::assert_contains,
};

const ACCEPT: &str = "Plan accepting data loss";

/// Returns the URL of the plan page of a failover that loses nothing unless it accepts data loss.
async fn browser_with_failover() -> (TestBrowser, String) {
    let (browser, base) = TestBrowser::operator().await;
    {
        let mut state = browser.state();
        state.plan = documents::plan(RunbookKind::Forced);
        (state.plan.plan.runbook, state.plan.plan.loses_data) = ("failover".parse().unwrap(), false);
        let runbooks = &mut state.status.groups[0].runbooks;
        runbooks.push(RunbookView {
            name: "failover".parse().unwrap(),
            kind: RunbookKind::Forced,
            ..runbooks[0].clone()
        });
    }
    browser.plan_for_standby();
    (browser, format!("{base}/group/pom/plan/failover"))
}

async fn browser_with_site_failover() -> (TestBrowser, String) {
    let (browser, base) = TestBrowser::operator().await;
    browser.state().site_plan.forced = true;
    (browser, format!("{base}/site?from=east&to=west&kind=failover"))
}

#[track_caller]
fn assert_cannot_start(page: &TestHttpResponse) {
    assert!(!page.body.contains("name=\"plan\"") && !page.body.contains("name=\"typed\""), "{}", page.body);
}

#[tokio::test]
async fn failover_with_a_proof_starts_without_consent() {
    let (browser, url) = browser_with_failover().await;
    let page = browser.get(&url).await;

    browser.press(&page, "Start failover", &[("reason", "db1 is dead")]).await.expect(StatusCode::SEE_OTHER);

    let state = browser.state();
    assert!(state.plans.iter().chain(&state.starts[0].plan).all(|request| !request.accept_data_loss));
    assert_eq!(state.starts[0].accepted_data_loss, "");
}

#[tokio::test]
async fn lossy_failover_needs_the_choice_and_the_group_name() {
    let (browser, url) = browser_with_failover().await;
    browser.state().plan.plan.loses_data = true;
    let page = browser.get(&url).await;
    assert_cannot_start(&page);
    assert!(browser.state().plans.iter().all(|request| !request.accept_data_loss));

    let page = browser.press(&page, ACCEPT, &[]).await.expect(StatusCode::OK);
    let page = browser.press(&page, "Start failover", &[("typed", "pon")]).await.expect(StatusCode::CONFLICT);
    assert_contains(&page.body, &["BTN-0171", "data-wants=\"pom\""]);
    assert!(browser.state().starts.is_empty());

    browser.press(&page, "Start failover", &[("typed", "pom")]).await.expect(StatusCode::SEE_OTHER);
    let state = browser.state();
    assert!(state.starts[0].plan.as_ref().unwrap().accept_data_loss);
    assert_eq!(state.starts[0].accepted_data_loss, "pom");
}

#[tokio::test]
async fn choice_of_data_loss_can_be_withdrawn() {
    let (browser, url) = browser_with_failover().await;
    let lossy = browser.press(&browser.get(&url).await, ACCEPT, &[]).await;

    let safe = browser.press(&lossy, "Plan without accepting", &[("typed", "pom")]).await;
    browser.press(&safe, "Start failover", &[]).await.expect(StatusCode::SEE_OTHER);

    let state = browser.state();
    assert!(!state.starts[0].plan.as_ref().unwrap().accept_data_loss && state.starts[0].accepted_data_loss.is_empty());
}

#[tokio::test]
async fn unfenced_primary_offers_an_empty_lease_override() {
    let (browser, url) = browser_with_failover().await;
    browser.state().plan.blockers = vec![Fault::new("BTN-0854", "db1 may still be primary.", "")];
    let page = browser.get(&url).await;
    assert_contains(&page.body, &["Only if the old primary is off"]);

    browser.press(&page, ACCEPT, &[]).await;
    assert!(browser.state().plans.iter().all(|request| request.overrides.is_empty()));

    browser.press(&page, "Plan again", &[("override.lease", "unplugged")]).await;
    let request = browser.state().plans.pop().unwrap();
    assert_eq!((request.overrides["lease"].as_str(), request.accept_data_loss), ("unplugged", false));
}

#[tokio::test]
async fn site_failover_with_proofs_starts_without_consent() {
    let (browser, url) = browser_with_site_failover().await;
    let page = browser.get(&url).await;

    browser.press(&page, "Fail over", &[("reason", "flood")]).await.expect(StatusCode::SEE_OTHER);

    let state = browser.state();
    assert!(state.site_plans.iter().chain(&state.site_starts[0].plan).all(|request| !request.accept_data_loss));
}

#[tokio::test]
async fn lossy_site_failover_needs_the_choice_and_the_site_name() {
    let (browser, url) = browser_with_site_failover().await;
    browser.state().site_plan.groups[0].preview.data_at_risk = vec!["db2 lags".into()];
    let page = browser.get(&url).await;
    assert_cannot_start(&page);
    assert!(browser.state().site_plans.iter().all(|request| !request.accept_data_loss));

    let page = browser.press(&page, ACCEPT, &[("reason", "flood")]).await.expect(StatusCode::OK);
    let page = browser.press(&page, "Fail over", &[]).await.expect(StatusCode::CONFLICT);
    assert!(browser.state().site_starts.is_empty());

    browser.press(&page, "Fail over", &[("typed", "east")]).await.expect(StatusCode::SEE_OTHER);
    let start = browser.state().site_starts.remove(0);
    let request = start.plan.unwrap();
    assert_eq!(
        (start.accepted_data_loss.as_str(), request.accept_data_loss, request.reason.as_str()),
        ("east", true, "flood")
    );
}
