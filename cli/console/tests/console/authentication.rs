//! Console authentication and security headers.

use axum::{
    body::Body,
    http::{Request, StatusCode, header},
};

use crate::browser::{HOST, TestBrowser, operator_context};

#[tokio::test]
async fn reused_login_url_is_rejected_with_warning() {
    let browser = TestBrowser::new(operator_context());
    // A prefetch does not consume the login URL.
    let prefetch =
        Request::get(browser.login_path.as_str()).header(header::HOST, HOST).header("sec-purpose", "prefetch");
    browser.request(prefetch.body(Body::empty()).unwrap()).await.expect(StatusCode::SERVICE_UNAVAILABLE);
    let head = Request::head(browser.login_path.as_str()).header(header::HOST, HOST);
    browser.request(head.body(Body::empty()).unwrap()).await.expect(StatusCode::SERVICE_UNAVAILABLE);
    let redirect = browser.get(&browser.login_path).await.expect(StatusCode::SEE_OTHER);
    let page = browser.get(redirect.header(header::LOCATION)).await.expect(StatusCode::OK);
    assert!(page.body.contains("Proactive Outreach Manager"));
    assert!(browser.state().messages.is_empty());
    let gone = browser.get(&browser.login_path).await.expect(StatusCode::GONE).body;
    let messages = browser.state().messages.join("\n");
    // Opening the login URL a second time must warn that someone else has access. An intruder may have used the URL
    // first, in which case the real operator sees this response.
    assert!(gone.starts_with("BTN-0280 ") && gone.contains("someone else has"), "{gone}");
    assert!(
        messages.contains("a second time") && messages.contains("someone else has access to the console"),
        "{messages}"
    );
}

#[tokio::test]
async fn request_without_secret_key_or_with_unexpected_host_header_is_rejected() {
    let (browser, base) = TestBrowser::operator().await;
    // Login URLs start with `/once/`. The console must not accept `once` in place of its secret key.
    let under_once = ["/once", "/once/", "/once/run/pom-17", "/once/group/pom", "/once/live/groups", "/once/0/hosts"];
    for path in ["/", "/favicon.ico", "/0/", "/run/pom-17", "/once/0"].into_iter().chain(under_once) {
        assert!(browser.get(path).await.expect(StatusCode::NOT_FOUND).body.starts_with("BTN-0283 "), "{path}");
    }
    browser.post("/once/run/pom-17/say", &[("word", "verb=retry")]).await.expect(StatusCode::NOT_FOUND);
    assert!(browser.state().acts.is_empty());
    // A missing page has a back link and no live updates.
    let absent = ["/nothing", "/run/pom", "/run/pom-99", "/group/none", "/group/pom/plan/none", "/help/BTN-9999"];
    for path in absent.into_iter().chain(["/live/nothing"]) {
        let absent = browser.get(&format!("{base}{path}")).await.expect(StatusCode::NOT_FOUND);
        assert!(absent.body.contains("Back") && !absent.body.contains("data-live"), "{}", absent.body);
    }
    let foreign = Request::get(format!("{base}/")).header(header::HOST, "127.0.0.1.example.org");
    let refused = browser.request(foreign.body(Body::empty()).unwrap()).await.expect(StatusCode::MISDIRECTED_REQUEST);
    assert!(refused.body.starts_with("BTN-0281 "), "{}", refused.body);
}

#[tokio::test]
async fn http_get_on_form_submission_url_redirects_to_related_page() {
    let (browser, base) = TestBrowser::operator().await;
    for (address, page) in [("", "/"), ("/start", "/"), ("/run/pom-17/say", "/run/pom-17")] {
        let redirect = browser.get(&format!("{base}{address}")).await.expect(StatusCode::SEE_OTHER);
        assert_eq!(redirect.header(header::LOCATION), format!("{base}{page}"));
    }
}

#[tokio::test]
async fn responses_forbid_external_resources_and_caching() {
    let (browser, base) = TestBrowser::operator().await;
    for path in ["/", "/run/pom-17", "/baton.css", "/baton.js", "/nothing"] {
        let response = browser.get(&format!("{base}{path}")).await;
        assert!(response.header(header::CONTENT_SECURITY_POLICY).starts_with("default-src 'none'; "), "{path}");
        assert_eq!(response.header(header::CACHE_CONTROL), "no-store", "{path}");
        assert_eq!(response.header(header::REFERRER_POLICY), "same-origin", "{path}");
    }
}
