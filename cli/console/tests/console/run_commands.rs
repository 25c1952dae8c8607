//! Tests the commands that run page buttons send to the coordinators.

use axum::http::{StatusCode, header};
use baton_console::page::PageRenderContext;
use baton_model::outcome::Fault;
use baton_platform::identity::OperatorRole;

use crate::{
    browser::{TestBrowser, page_context},
    documents,
    text::assert_contains,
};

#[tokio::test]
async fn repeated_button_press_sends_same_request_id() {
    let (browser, base) = TestBrowser::operator().await;
    let run = format!("{base}/run/pom-17");
    let page = browser.get(&run).await.expect(StatusCode::OK);
    let (name, command) = (page.field("page"), page.field("word"));
    let fields = [("page", name.as_str()), ("word", command.as_str()), ("reason", "disk was full")];
    for _ in 0..2 {
        let response = browser.post(&format!("{run}/say"), &fields).await.expect(StatusCode::SEE_OTHER);
        assert_eq!(response.header(header::LOCATION), run);
    }
    // Reloading the page gives it a new ID, so its button sends a new request.
    assert_ne!(browser.get(&run).await.field("page"), name);
    let state = browser.state();
    let acts = &state.acts;
    let actual = [&acts[0].run, &acts[0].verb, &acts[0].reason].map(String::as_str);
    assert_eq!(actual, ["pom-17", "retry", "disk was full"]);
    assert_eq!(acts[0].request_id, acts[1].request_id);
}

#[tokio::test]
async fn irreversible_command_requires_confirmation() {
    let (browser, base) = TestBrowser::operator().await;
    let command_url = format!("{base}/run/pom-17/say");
    let confirmation =
        browser.post(&command_url, &[("word", "verb=abort"), ("reason", "over")]).await.expect(StatusCode::OK);
    assert!(confirmation.body.contains("Undo what was done, and end"), "{}", confirmation.body);
    assert!(browser.state().acts.is_empty());
    // The coordinators reject this command without a reason.
    assert!(confirmation.body.contains("name=\"reason\" value=\"over\" required"), "{}", confirmation.body);
    let [page, command, token] = ["page", "word", "sure"].map(|name| confirmation.field(name));
    let fields = [("page", page.as_str()), ("word", command.as_str()), ("reason", "over"), ("sure", token.as_str())];
    browser.post(&command_url, &fields).await.expect(StatusCode::SEE_OTHER);
    assert_eq!(browser.state().acts[0].verb, "abort");
    // If the run no longer accepts the command, the console sends nothing and redirects to the run page.
    let gone = browser.post(&command_url, &[("word", "verb=skip&step=9")]).await.expect(StatusCode::SEE_OTHER);
    assert_eq!(gone.header(header::LOCATION), format!("{base}/run/pom-17"));
    assert_eq!(browser.state().acts.len(), 1);
}

#[tokio::test]
async fn confirmation_is_invalidated_when_run_state_changes() {
    let (browser, base) = TestBrowser::operator().await;
    let command_url = format!("{base}/run/pom-17/say");
    let confirmation = browser.post(&command_url, &[("word", "verb=abort")]).await.expect(StatusCode::OK);
    assert!(confirmation.body.contains("pom-17 is halted"), "{}", confirmation.body);
    browser.state().run = documents::running();
    let token = confirmation.field("sure");
    let fields = [("word", "verb=abort"), ("reason", "over"), ("sure", token.as_str())];
    let again = browser.post(&command_url, &fields).await.expect(StatusCode::OK);
    assert!(again.body.contains("pom-17 is running"), "{}", again.body);
    assert!(browser.state().acts.is_empty());
    let token = again.field("sure");
    browser.post(&command_url, &[("word", "verb=abort"), ("sure", token.as_str())]).await.expect(StatusCode::SEE_OTHER);
    assert_eq!(browser.state().acts.len(), 1);
}

#[tokio::test]
async fn commands_are_rejected_from_other_origins_and_in_read_only_mode() {
    let (browser, base) = TestBrowser::operator().await;
    let (command_url, fields) = (format!("{base}/run/pom-17/say"), [("word", "verb=retry")]);
    for origin in ["http://example.org", "http://127.0.0.1:80", "null"] {
        let refused = browser.post_from_origin(&command_url, &fields, origin).await.expect(StatusCode::FORBIDDEN);
        assert!(refused.body.starts_with("BTN-0282 "), "{}", refused.body);
    }
    assert!(browser.state().acts.is_empty());
    let (browser, base) =
        TestBrowser::logged_in(PageRenderContext { read_only: true, ..page_context(OperatorRole::Admin) }).await;
    let refused = browser.post(&format!("{base}/run/pom-17/say"), &fields).await.expect(StatusCode::FORBIDDEN);
    assert!(refused.body.starts_with("BTN-0284 "), "{}", refused.body);
    assert!(browser.state().acts.is_empty());
}

#[tokio::test]
async fn unanswered_command_is_resent_with_same_request_id() {
    let (browser, base) = TestBrowser::operator().await;
    let command_url = format!("{base}/run/pom-17/say");
    // Both errors can be retried: BTN-0805 means that the outcome is unknown, and BTN-0803 that no coordinator is
    // reachable.
    for code in ["BTN-0805", "BTN-0803"] {
        browser.state().rejection = Some(Fault::new(code, "no answer came.", "Look."));
        let unknown = browser.post(&command_url, &[("page", "P"), ("word", "verb=retry")]).await;
        let unknown = unknown.expect(StatusCode::SERVICE_UNAVAILABLE);
        assert!(unknown.body.contains(&format!("action=\"{command_url}\"")), "{}", unknown.body);
        let [page, command] = ["page", "word"].map(|name| unknown.field(name));
        browser.post(&command_url, &[("page", page.as_str()), ("word", command.as_str())]).await;
    }
    let state = browser.state();
    assert_eq!(state.acts.len(), 4);
    assert!(state.acts.iter().all(|act| *act == state.acts[0]));
}

#[tokio::test]
async fn rejected_command_shows_error_code_and_remedy() {
    let (browser, base) = TestBrowser::operator().await;
    browser.state().rejection = Some(Fault::new("BTN-0177", "two steps hold it up.", "Name one."));
    let response = browser.post(&format!("{base}/run/pom-17/say"), &[("word", "verb=retry")]).await;
    let response = response.expect(StatusCode::CONFLICT);
    assert_contains(&response.body, &["two steps hold it up.", "Name one.", "BTN-0177"]);
}
