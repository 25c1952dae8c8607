//! Tests `http.request`, and `headers` and `expect` of `wait.http`, against a real nginx on loopback.

use std::{fs, net::TcpListener, process::Stdio, time::Duration};

use baton_model::{
    action::Action,
    outcome::DryRunObservation,
    policy::{PolicyRequirement, policy_requirements},
};
use baton_test_kit::poll::wait_for;
use serde_json::{Value, json};

use crate::test_support::ActionTestFixture;
use crate::{
    action::{ActionFailure, ActionSuccess},
    test_binder::action,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// `/store/` keeps what is PUT there, and needs the token.
const CONFIG: &str = r#"
daemon off; master_process off; pid nginx.pid; events {}
http {
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    log_format short '$request_method $uri $status'; access_log access.log short;
    server {
        listen 127.0.0.1:PLAIN_PORT; listen 127.0.0.1:TLS_PORT ssl;
        ssl_certificate certificate.pem; ssl_certificate_key key.pem; root .;
        location /store/ {
            if ($http_authorization != "Bearer hunter2") { return 401 "wrong login: $http_authorization"; }
            dav_methods PUT DELETE; create_full_put_path on;
        }
        location /echo { return 200 '{"seen": "$http_authorization", "length": "$content_length", "token": "t0p"}'; }
        location /moved { return 302 /echo; }
        location /drop { return 444; }
    }
}
"#;

struct NginxFixture {
    _server: tokio::process::Child,
    fixture: ActionTestFixture,
    plain: String,
    tls: String,
}

impl NginxFixture {
    async fn start() -> Self {
        let mut fixture = ActionTestFixture::new();
        fixture.secrets.insert("api".into(), "hunter2".into());
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fixture.file("certificate.pem", identity.cert.pem());
        fixture.file("key.pem", identity.signing_key.serialize_pem());
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [plain, tls] = listeners.map(|listener| listener.local_addr().unwrap().port().to_string());
        let config = fixture.file("nginx.conf", CONFIG.replace("PLAIN_PORT", &plain).replace("TLS_PORT", &tls));
        let mut command = tokio::process::Command::new("/usr/sbin/nginx");
        command.arg("-p").arg(fixture.path("")).args(["-e", "stderr", "-c", &config]);
        let server = command.stdin(Stdio::null()).kill_on_drop(true).spawn().expect("tests/run installs nginx");
        // nginx writes its pid file after it has opened its ports.
        wait_for(|| fixture.path("nginx.pid").exists()).await;
        let (plain, tls) = (format!("http://127.0.0.1:{plain}"), format!("https://127.0.0.1:{tls}"));
        Self { _server: server, fixture, plain, tls }
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.plain)
    }

    async fn send(&self, params: Value) -> Result<ActionSuccess, ActionFailure> {
        action("http.request", params).act(&self.fixture.context("1", TIMEOUT)).await
    }

    async fn observe(&self, name: &str, params: Value) -> DryRunObservation {
        action(name, params).observe(&self.fixture.context("1", TIMEOUT)).await.unwrap()
    }

    /// Waits until nginx has logged exactly these requests.
    async fn assert_requests(&self, expected: &[&str]) {
        let logged = || fs::read_to_string(self.fixture.path("access.log")).unwrap();
        wait_for(|| logged().lines().count() >= expected.len()).await;
        assert_eq!(logged().lines().collect::<Vec<_>>(), expected);
    }
}

fn login() -> Value {
    json!({ "Authorization": { "pieces": [{ "text": "Bearer " }, { "secret": "api" }] } })
}

fn failure_text(result: Result<ActionSuccess, ActionFailure>) -> String {
    match result {
        Err(ActionFailure::Failed(fault)) => fault.to_string(),
        other => panic!("expected a failure: {other:?}"),
    }
}

#[tokio::test]
async fn observing_a_request_sends_only_the_unless_check() {
    let nginx = NginxFixture::start().await;
    let url = nginx.url("/store/primary");
    let mut params = json!({ "method": "PUT", "url": url, "headers": login(), "body": r#"{"host": "pg2"}"# });
    let observed = nginx.observe("http.request", params.clone()).await;
    let shown = format!(r#"send PUT {url} with the body {{"host": "pg2"}}"#);
    assert!(matches!(&observed, DryRunObservation::CannotTell { why } if why.starts_with(&shown)), "{observed:?}");

    params["unless"] = json!({ "url": url, "expect": "json.host == 'pg2'" });
    let (request, context) = (action("http.request", params), nginx.fixture.context("1", TIMEOUT));
    assert!(matches!(request.observe(&context).await, Ok(DryRunObservation::Differs { .. })));
    assert_eq!(request.act(&context).await.unwrap().data, json!({ "status": 201, "json": null }));
    let stored = nginx.fixture.path("store/primary");
    assert_eq!(fs::read_to_string(&stored).unwrap(), r#"{"host": "pg2"}"#);
    assert!(matches!(request.observe(&context).await, Ok(DryRunObservation::InPlace { .. })));
    assert_eq!(request.unchanged_data(&context).await.unwrap(), json!({ "status": 200, "json": { "host": "pg2" } }));
    fs::write(&stored, r#"{"host": "pg1"}"#).unwrap();
    assert!(matches!(request.observe(&context).await, Ok(DryRunObservation::Differs { .. })));
    let get = "GET /store/primary 200";
    nginx.assert_requests(&["GET /store/primary 404", "PUT /store/primary 201", get, get]).await;
}

#[tokio::test]
async fn rejected_unless_check_leaves_the_state_unknown() {
    let nginx = NginxFixture::start().await;
    let url = nginx.url("/store/primary");
    let observed =
        nginx.observe("http.request", json!({ "method": "PUT", "url": url, "unless": { "url": url } })).await;
    assert!(matches!(&observed, DryRunObservation::CannotTell { why } if why.contains("status 401")), "{observed:?}");
}

#[tokio::test]
async fn unless_check_on_another_server_gets_no_headers() {
    let nginx = NginxFixture::start().await;
    let unless = json!({ "url": nginx.url("/echo"), "expect": "json.seen == ''" });
    let params =
        json!({ "method": "POST", "url": format!("{}/echo", nginx.tls), "headers": login(), "unless": unless });
    assert!(matches!(nginx.observe("http.request", params).await, DryRunObservation::InPlace { .. }));
}

#[tokio::test]
async fn redirect_fails_unless_expect_accepts_its_status() {
    let nginx = NginxFixture::start().await;
    let mut params = json!({ "method": "POST", "url": nginx.url("/moved") });
    let text = failure_text(nginx.send(params.clone()).await);
    assert!(text.contains("BTN-0575") && text.contains("status 302, expected 2xx; response: <html>"), "{text}");
    params["expect"] = json!("status == 302 && body.contains('Found')");
    nginx.send(params).await.unwrap();
    nginx.assert_requests(&["POST /moved 302"; 2]).await;
}

#[tokio::test]
async fn request_without_response_has_unknown_outcome() {
    let nginx = NginxFixture::start().await;
    let result = nginx.send(json!({ "method": "POST", "url": nginx.url("/drop") })).await;
    assert!(matches!(&result, Err(ActionFailure::UnknownOutcome(fault)) if fault.code == "BTN-0574"), "{result:?}");
    nginx.assert_requests(&["POST /drop 444"]).await;
}

#[tokio::test]
async fn refused_connection_is_a_definite_failure() {
    // A bound socket that does not listen refuses connections, and keeps other tests off its port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let params = json!({ "method": "POST", "url": format!("http://{}/", socket.local_addr().unwrap()) });
    let fixture = ActionTestFixture::new();
    let text = failure_text(action("http.request", params).act(&fixture.context("1", TIMEOUT)).await);
    assert!(text.contains("BTN-0573"), "{text}");
}

#[tokio::test]
async fn https_request_needs_a_trusted_certificate() {
    let nginx = NginxFixture::start().await;
    let mut params = json!({ "method": "POST", "url": format!("{}/echo", nginx.tls), "expect": "json.length == '0'" });
    let text = failure_text(nginx.send(params.clone()).await);
    assert!(text.contains("BTN-0573") && text.contains("not trusted"), "{text}");
    params["ca_file"] = json!(nginx.fixture.path("certificate.pem"));
    nginx.send(params).await.unwrap();
    nginx.assert_requests(&["POST /echo 200"]).await;
}

#[tokio::test]
async fn results_and_errors_contain_no_credentials() {
    let mut nginx = NginxFixture::start().await;
    let echoed = nginx.send(json!({ "method": "GET", "url": nginx.url("/echo"), "headers": login() })).await.unwrap();
    assert_eq!(echoed.data["json"], json!({ "seen": "Bearer [secret api]", "length": "", "token": "[hidden]" }));
    for (secret, expected) in [("hunter3", "wrong login: Bearer [secret api]"), ("hunter\nKey: 1", "BTN-0572")] {
        nginx.fixture.secrets.insert("api".into(), secret.into());
        let params = json!({ "method": "DELETE", "url": nginx.url("/store/a"), "headers": login() });
        let text = failure_text(nginx.send(params).await);
        assert!(text.contains(expected) && !text.contains("hunter"), "{text}");
    }
}

#[tokio::test]
async fn large_json_response_is_checked_but_not_registered() {
    let nginx = NginxFixture::start().await;
    nginx.fixture.file("large", json!({ "text": "x".repeat(20_000), "ready": true }).to_string());
    let success = nginx.send(json!({ "method": "GET", "url": nginx.url("/large"), "expect": "json.ready" })).await;
    assert_eq!(success.unwrap().data, json!({ "status": 200, "json": null }));
}

#[test]
fn only_repeatable_request_is_resent_without_a_check() {
    let url = "http://127.0.0.1/";
    for (mut params, expected) in [
        (json!({}), (false, false)),
        (json!({ "unless": { "url": url } }), (true, false)),
        (json!({ "repeatable": true }), (true, true)),
    ] {
        params["method"] = json!("POST");
        params["url"] = json!(url);
        let request = action("http.request", params);
        assert_eq!((request.repeatable(), request.repeatable_without_check()), expected);
    }
}

#[tokio::test]
async fn wait_http_sends_headers_and_evaluates_expect() {
    let nginx = NginxFixture::start().await;
    for (path, expect, is_met) in [
        ("/echo", "json.seen.startsWith('Bearer')", true),
        ("/echo", "json.seen == ''", false),
        ("/echo", "json.absent", false),
        ("/store/absent", "status == 404", true),
        ("/store/absent", "body != ''", false),
    ] {
        let params = json!({ "url": nginx.url(path), "headers": login(), "expect": expect });
        let observed = nginx.observe("wait.http", params).await;
        assert_eq!(matches!(observed, DryRunObservation::InPlace { .. }), is_met, "{expect}: {observed:?}");
    }
}

#[test]
fn requests_and_waits_with_headers_need_listed_urls() {
    let (url, other) = ("https://lb.example/a", "https://lb.example/b");
    let requirements = |name: &str, params: Value| policy_requirements(&Action::parse(name, &params).unwrap());
    let (listed, secret) = (|url: &str| PolicyRequirement::Url(url.into()), PolicyRequirement::Secret("api".into()));
    assert!(requirements("wait.http", json!({ "url": url, "expect": "true" })).is_empty());
    assert_eq!(requirements("wait.http", json!({ "url": url, "headers": login() })), [listed(url), secret.clone()]);
    let request = json!({ "method": "PUT", "url": url, "body": login()["Authorization"], "unless": { "url": other } });
    assert_eq!(requirements("http.request", request), [listed(url), listed(other), secret]);
}

#[tokio::test]
async fn https_request_passes_a_proxy_only_with_its_login() {
    let mut nginx = NginxFixture::start().await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config =
        nginx.fixture.file("tinyproxy.conf", format!("Listen 127.0.0.1\nPort {port}\nBasicAuth ana hunter3\n"));
    let mut command = tokio::process::Command::new("tinyproxy");
    command.args(["-d", "-c", &config]).stdout(Stdio::null()).kill_on_drop(true);
    let _proxy = command.spawn().expect("tests/run installs tinyproxy");
    wait_for(|| std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    nginx.fixture.secrets.insert("proxy".into(), "hunter3".into());
    // Runbooks may use no secret, not even the proxy's.
    nginx.fixture.policy = "paths = ['/**']";
    let ca_file = nginx.fixture.path("certificate.pem");
    let https = json!({ "method": "GET", "url": format!("{}/echo", nginx.tls), "ca_file": ca_file });
    let plain = json!({ "method": "GET", "url": nginx.url("/echo") });
    for (settings, request, is_refused) in [
        ("no_proxy = []", &https, true),
        ("no_proxy = []\nproxy_login = { user = 'ana', password_secret = 'proxy' }", &https, false),
        ("no_proxy = []", &plain, false),
        ("", &https, false),
    ] {
        let table = format!("proxy = '127.0.0.1:{port}'\n{settings}");
        let proxy = baton_platform::config::parse(&table, std::path::Path::new("agent.toml")).unwrap();
        nginx.fixture.host.https_proxy = Some(std::sync::Arc::new(proxy));
        let result = nginx.send(request.clone()).await;
        if is_refused {
            let error = failure_text(result);
            assert!(error.starts_with("BTN-0573") && error.contains("responded with 407"), "{error}");
        } else {
            assert_eq!(result.unwrap().data["status"], 200, "{settings}");
        }
    }
}
