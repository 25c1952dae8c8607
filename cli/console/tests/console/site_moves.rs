//! Tests the preview, start and control of a site move.

use axum::http::{StatusCode, header};
use baton_model::{ids::StepId, outage::Outage, outcome::Fault, plan::RunbookKind, time::TimeSpan};
use baton_status::view::{
    GroupPhases, RoleTransferView, RunSummary, SiteMovePhase, SiteMoveView, SitePlanGroupView, SitePlanView,
};

use crate::{
    browser::TestBrowser,
    documents::{self, at},
    text::{assert_contains, extract_text},
};

/// `web` depends on `pom`.
pub fn plan() -> SitePlanView {
    let group = |name: &str, depends_on: &[&str]| {
        let mut preview = documents::plan(RunbookKind::Planned);
        preview.plan.group = name.parse().unwrap();
        preview.digest = preview.plan.digest();
        SitePlanGroupView {
            group: name.parse().unwrap(),
            order: depends_on.len() + 1,
            depends_on: depends_on.iter().map(|name| name.parse().unwrap()).collect(),
            last_downtime: None,
            last_phases: None,
            rto: Some(TimeSpan::from_secs(45)),
            preview,
        }
    };
    SitePlanView {
        from: "east".parse().unwrap(),
        to: "west".parse().unwrap(),
        forced: false,
        groups: vec![group("pom", &[]), group("web", &["pom"])],
        blocked: Default::default(),
        excluded: Default::default(),
        unfinished: Vec::new(),
        at: None,
        drill_stay: None,
        warnings: Vec::new(),
    }
}

pub fn progress() -> SiteMoveView {
    SiteMoveView {
        id: "site/east-3".parse().unwrap(),
        from: "east".parse().unwrap(),
        to: "west".parse().unwrap(),
        forced: false,
        phase: SiteMovePhase::Running,
        started: documents::ana(0, "drill"),
        aborted: None,
        ended: None,
        groups: Vec::new(),
        left_behind: Default::default(),
        now: at(9),
        refused: None,
    }
}

/// A run with 2 s of prechecks, 10 s to stop and 20 s to start.
fn last_switchover() -> GroupPhases {
    let transfer = RoleTransferView {
        from: "db2".parse().unwrap(),
        to: "db1".parse().unwrap(),
        step: StepId("2".into()),
        prechecks_ended: Some(at(2)),
        stop_began: Some(at(2)),
        stop_ended: Some(at(12)),
        at: Some(at(12)),
        outage: Some(Outage { from: at(2), to: Some(at(32)), within: TimeSpan(0) }),
    };
    let run =
        RunSummary { ended: Some(at(32)), transfer: Some(transfer), ..documents::view("succeeded", vec![]).summary };
    GroupPhases::of_run(&run, at(32))
}

#[tokio::test]
async fn estimated_downtime_includes_the_wait_for_dependencies() {
    let (browser, base) = TestBrowser::operator().await;
    let url = format!("{base}/site?from=east&to=west");
    assert_contains(
        &extract_text(&browser.get(&url).await.body),
        &["Phases, not to scale", "Estimated duration\nNot measured"],
    );
    for group in &mut browser.state().site_plan.groups {
        group.last_phases = Some(last_switchover());
    }
    let expected = ["Estimated duration\n1 min 2 s", "1 min for web", "Exceeds the RTO of web", "30 s RTO 45 s"];
    assert_contains(&extract_text(&browser.get(&url).await.body), &expected);
}

#[tokio::test]
async fn resent_site_start_carries_the_displayed_plans() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/site?from=east&to=west&chat:except=on&pom:override.window=is+ok")).await;
    assert_contains(&extract_text(&page.body), &["--except chat --override 'pom:window=is ok' --reason …"]);
    let reason = [("reason", "power work")];
    browser.state().rejection = Some(Fault::new("BTN-0805", "the outcome is unknown.", ""));
    let unknown = browser.press(&page, "Switch over", &reason).await.expect(StatusCode::SERVICE_UNAVAILABLE);
    browser.state().rejection = None;
    assert_eq!(browser.press(&unknown, "Retry", &[]).await.header(header::LOCATION), format!("{base}/site/east-3"));
    let mut expected = plan().groups.remove(0).preview.plan;
    expected.reason = "power work".into();
    let starts = &browser.state().site_starts;
    assert_eq!((&starts[0], &starts[0].shown["pom"].digest), (&starts[1], &expected.digest().0));
}

#[tokio::test]
async fn second_abort_needs_its_own_confirmation() {
    let (browser, base) = TestBrowser::operator().await;
    let url = format!("{base}/site/east-3/say");
    let token = browser.post(&url, &[("word", "verb=abort")]).await.expect(StatusCode::OK).field("sure");
    browser.state().site_move.aborted = Some(documents::ana(5, "mistake"));
    let token =
        browser.post(&url, &[("word", "verb=abort"), ("sure", &token)]).await.expect(StatusCode::OK).field("sure");
    assert!(browser.state().acts.is_empty());
    browser.post(&url, &[("word", "verb=abort"), ("sure", &token)]).await.expect(StatusCode::SEE_OTHER);
    assert_eq!(browser.state().acts[0].run, "site/east-3");
}

#[tokio::test]
async fn abort_is_confirmed_again_after_first_group_has_moved() {
    let (browser, base) = TestBrowser::operator().await;
    let url = format!("{base}/site/east-3/say");
    let group = serde_json::json!({
        "group": "pom", "order": 1, "depends_on": [], "run": "pom-17", "runbook": "switchover",
        "old": "db1", "new": "db2", "state": "running", "detail": "", "transferred": false,
    });
    browser.state().site_move.groups.push(serde_json::from_value(group).unwrap());
    let token = browser.post(&url, &[("word", "verb=abort")]).await.expect(StatusCode::OK).field("sure");
    browser.state().site_move.groups[0].transferred = true;
    browser.post(&url, &[("word", "verb=abort"), ("sure", &token)]).await.expect(StatusCode::OK);
    assert!(browser.state().acts.is_empty());
}

#[tokio::test]
async fn plan_for_other_sites_keeps_only_the_excluded_groups() {
    let (browser, base) = TestBrowser::operator().await;
    let page = browser.get(&format!("{base}/site?from=east&to=west&chat:except=on&web:to=db2&accept=on")).await;

    browser.press(&page, "New plan", &[("to", "south")]).await.expect(StatusCode::OK);

    let request = browser.state().site_plans.pop().unwrap();
    assert_eq!((request.to.as_str(), request.except), ("south", vec!["chat".to_owned()]));
    assert!(request.options.is_empty() && !request.accept_data_loss);
}
