//! Tests how the team console identifies people. `tests/e2e/browser/team.test.mjs` uses a real proxy.

use std::{fs, io, sync::mpsc};

use axum::{
    body::Body,
    http::{Request, StatusCode},
};
use baton_console::{
    page::PageRenderContext,
    team::{ConnectAs, ConsoleOrigin, TeamConsole, TeamConsoleOptions},
};
use baton_model::time::Moment;
use baton_platform::{identity::OperatorRole, random::RandomSource};
use tempfile::TempDir;
use tokio_stream::StreamExt as _;

use crate::browser::{TestBrowser, TestHttpResponse, page_context};

const HOST: &str = "baton.example.org";
const USER: &str = "x-forwarded-email";

/// A stand-in for each certificate holds the person's name and role.
fn start(people: &[(&str, &str)]) -> (TestBrowser, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    for (address, certificate) in people {
        fs::create_dir(directory.path().join(address)).unwrap();
        fs::write(directory.path().join(address).join("cert.pem"), certificate).unwrap();
    }
    let mut browser = TestBrowser::new(page_context(OperatorRole::Viewer));
    let backend = browser.backend.clone();
    let connect: ConnectAs = Box::new(move |identity| {
        let certificate = fs::read_to_string(identity.join("cert.pem")).unwrap();
        let (user, role) = certificate.split_once(' ').unwrap();
        let expires = (user == "old").then_some(Moment(1));
        Ok((backend.clone(), PageRenderContext { user: user.into(), expires, ..page_context(role.parse().unwrap()) }))
    });
    browser.router = TeamConsole::router(TeamConsoleOptions {
        people: directory.path().to_owned(),
        origin: format!("https://{HOST}").parse().unwrap(),
        user_header: USER.parse().unwrap(),
        connect,
        random: RandomSource::from_seed(7),
    });
    (browser, directory)
}

async fn get(browser: &TestBrowser, path: &str, users: &[&str]) -> TestHttpResponse {
    let request =
        users.iter().fold(Request::get(path).header("host", HOST), |request, user| request.header(USER, *user));
    browser.request(request.body(Body::empty()).unwrap()).await
}

async fn start_plan(browser: &TestBrowser, user: &str, origin: &str, plan: &str) -> TestHttpResponse {
    let request = Request::post("/start")
        .header("host", HOST)
        .header(USER, user)
        .header("origin", origin)
        .header("content-type", "application/x-www-form-urlencoded");
    browser.request(request.body(Body::from(format!("plan={plan}"))).unwrap()).await
}

#[tokio::test]
async fn header_selects_exactly_one_listed_person() {
    let (browser, people) = start(&[("ana@example.org", "ana operator"), ("root@example.org", "root admin")]);
    let page = get(&browser, "/run/pom-17", &["Ana@Example.org"]).await.expect(StatusCode::OK);
    assert!(page.body.contains("ana (operator)") && page.body.contains("href=\"/group/pom\""), "{}", page.body);
    let path = people.path().join("ana@example.org").display().to_string();
    for users in [
        &[][..],
        &[""],
        &["ben@example.org"],
        &["ana@example.org"; 2],
        &["./ana@example.org"],
        &[&path],
        &["root@example.org"],
    ] {
        let refusal = get(&browser, "/", users).await.expect(StatusCode::FORBIDDEN);
        assert!(refusal.body.contains("BTN-0287"), "{users:?}: {}", refusal.body);
    }
    let elsewhere = Request::get("/").header("host", "other.example.org").header(USER, "ana@example.org");
    browser.request(elsewhere.body(Body::empty()).unwrap()).await.expect(StatusCode::MISDIRECTED_REQUEST);
}

#[tokio::test]
async fn changed_or_removed_certificate_applies_at_once() {
    let (browser, people) = start(&[("ana", "ana approver")]);
    assert!(!get(&browser, "/", &["ana"]).await.expect(StatusCode::OK).body.contains("certificate expires"));
    fs::write(people.path().join("ana/cert.pem"), "old viewer").unwrap();
    let page = get(&browser, "/", &["ana"]).await;
    assert!(page.body.contains("old (viewer)") && page.body.contains("Your certificate expires"), "{}", page.body);
    fs::remove_dir_all(people.path().join("ana")).unwrap();
    get(&browser, "/", &["ana"]).await.expect(StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn plan_starts_only_for_its_person_and_origin() {
    let (browser, _people) = start(&[("ana", "ana operator"), ("ben", "ben operator")]);
    let (plan, origin) =
        (get(&browser, "/group/pom/plan/switchover", &["ana"]).await.field("plan"), format!("https://{HOST}"));
    assert!(start_plan(&browser, "ben", &origin, &plan).await.body.contains("BTN-0286"));
    start_plan(&browser, "ana", &format!("http://{HOST}"), &plan).await.expect(StatusCode::FORBIDDEN);
    assert!(browser.state().starts.is_empty());
    start_plan(&browser, "ana", &origin, &plan).await.expect(StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn refused_form_is_read_to_its_end() {
    let (browser, _people) = start(&[]);
    let (sender, read) = mpsc::channel();
    let chunks = tokio_stream::iter(["plan=", "1"])
        .map(move |chunk| sender.send(chunk).map(|()| chunk).map_err(io::Error::other));
    let request = Request::post("/start").header("host", HOST).header(USER, "eve");
    browser.request(request.body(Body::from_stream(chunks)).unwrap()).await.expect(StatusCode::FORBIDDEN);
    assert_eq!(String::from_iter(read.try_iter()), "plan=1");
}

#[test]
fn url_is_normalized_as_browsers_send_it() {
    let parse = |text: &str| text.parse::<ConsoleOrigin>().map(|origin| origin.to_string()).ok();
    assert_eq!(parse("https://Baton.example.org:443/").as_deref(), Some("https://baton.example.org"));
    assert_eq!(parse("http://127.0.0.1:4180").as_deref(), Some("http://127.0.0.1:4180"));
    for invalid in [
        "baton.example.org",
        "https://baton.example.org/console",
        "https://ana@baton.example.org",
        "ftp://a",
        "https://a:99999",
    ] {
        assert_eq!(parse(invalid), None, "{invalid}");
    }
}
