//! Tests a webhook's route and credentials: a real tinyproxy, the system trust store, headers and `Retry-After`.

use std::process::Stdio;

use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::*;

const ACCEPTED: &str = "200 OK\r\ncontent-length: 0\r\n\r\n";

fn yaml_channel(fields: &str) -> NotificationChannel {
    let file = parse_notices("n", &format!("notices: shop\nchannels: {{ c: {{ {fields} }} }}\n"));
    file.unwrap_or_else(|faults| panic!("{faults:#?}")).channels["c"].clone()
}

/// Starts a proxy that requires the login `ana` with `hunter2`. Returns the process and its port.
async fn tinyproxy(directory: &Path) -> (Child, u16) {
    let port = TcpListener::bind("127.0.0.1:0").await.expect("a port").local_addr().expect("an address").port();
    let config = directory.join("tinyproxy.conf");
    fs::write(&config, format!("Listen 127.0.0.1\nPort {port}\nBasicAuth ana hunter2\n")).expect("written");
    let mut command = Command::new("tinyproxy");
    command.args(["-d", "-c"]).arg(&config).stdout(Stdio::null()).kill_on_drop(true);
    let mut proxy = command.spawn().expect("tests/run installs tinyproxy");
    while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
        assert_eq!(proxy.try_wait().expect("a status"), None, "tinyproxy has exited");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    (proxy, port)
}

#[tokio::test]
async fn secrets_in_headers_and_body_are_sent_but_never_quoted() {
    let directory = tempfile::tempdir().expect("a directory");
    let stored = [("token", "hunter2"), ("key", "hun\"ter3"), ("lines", "a\r\nx-other: b")];
    let sender = test_sender(&secrets_table(directory.path(), &stored));
    let (port, received) = receiver("401 No\r\ncontent-length: 24\r\n\r\nBearer hunter2 hun\\\"ter3", None).await;
    let to = |secret: &str| {
        yaml_channel(&format!(
            r#"webhook: "http://127.0.0.1:{port}/",
            headers: {{ Authorization: "Bearer ${{secret('{secret}')}}", Content-Type: application/x-alert }},
            body: {{ auth: ["${{secret('key')}}"], note: "${{notice.says}}" }}"#
        ))
    };
    let alert = [AlertNotification { message: "${secret('token')}".to_owned(), ..notification() }];
    let refused = sender.send(&to("token"), &alert).await.expect_err("refused").to_string();
    assert!(refused.contains(": Bearer [secret] [secret]."), "{refused}");
    let received = received.await.expect("a request");
    let (head, body) = received.split_once("\r\n\r\n").expect("a request");
    assert!(head.contains("authorization: Bearer hunter2") && head.contains("content-type: application/x-alert"));
    assert_eq!(head.matches("content-type").count(), 1, "{head}");
    let body: Value = serde_json::from_str(body).expect("a document");
    assert_eq!(body, json!({ "auth": ["hun\"ter3"], "note": "${secret('token')}" }));
    assert_eq!(sender.send(&to("lines"), &alert).await.expect_err("two lines").fault.code, "BTN-0254");
}

#[tokio::test]
async fn refused_webhook_returns_the_delay_in_retry_after() {
    // The sender's clock reads 01:01:00.
    for (response, seconds) in [
        ("429 Slow\r\nRetry-After: 60\r\ncontent-length: 0\r\n\r\n", Some(60)),
        ("503 Busy\r\nRetry-After: Sun, 22 Nov 2026 01:03:00 GMT\r\ncontent-length: 0\r\n\r\n", Some(120)),
        ("429 Slow\r\nRetry-After: soon\r\ncontent-length: 0\r\n\r\n", None),
    ] {
        let (port, _received) = receiver(response, None).await;
        let to = channel(json!({ "webhook": format!("http://127.0.0.1:{port}/") }));
        let refused = test_sender("").send(&to, &[notification()]).await.expect_err("refused");
        assert_eq!(refused.retry_after, seconds.map(Duration::from_secs), "{response}");
    }
}

#[tokio::test]
async fn webhook_trusts_the_system_cas_outside_debians_bundle() {
    let directory = tempfile::tempdir().expect("a directory");
    let (port, _received) = receiver(ACCEPTED, Some(private_ca_tls(directory.path()))).await;
    let mut helper = Command::new(std::env::current_exe().expect("the test program"));
    helper.args(["--ignored", "helper_process_sends_a_webhook"]);
    helper.env("SSL_CERT_FILE", directory.path().join("pager/ca.pem"));
    let output =
        helper.env("BATON_TEST_WEBHOOK", format!("https://127.0.0.1:{port}/")).output().await.expect("started");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[tokio::test]
#[ignore = "helper process for another test"]
async fn helper_process_sends_a_webhook() {
    let to = channel(json!({ "webhook": std::env::var("BATON_TEST_WEBHOOK").expect("a URL") }));
    test_sender("").send(&to, &[notification()]).await.expect("the webhook is delivered");
}

#[tokio::test]
async fn escalation_opens_a_new_incident_and_then_closes_the_old() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/alerts", listener.local_addr().expect("an address"));
    let (requests, mut received) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let mut io: BoxedByteStream = Box::new(listener.accept().await.expect("a client connects").0);
            requests.send(read_request(&mut io).await).expect("the test is running");
            io.write_all(format!("HTTP/1.1 {ACCEPTED}").as_bytes()).await.expect("answered");
        }
    });
    let escalated = [AlertNotification { escalation: AlertEscalation::Pending, ..notification() }];
    for (form, expected) in [
        ("pagerduty", &[r#"db:critical","event_action":"trigger""#, r#"db","event_action":"resolve""#][..]),
        ("opsgenie", &[r#""alias":"shop/orders/serving/db:critical""#, "%2Fdb/close?identifierType=alias"]),
        ("slack", &["*CRITICAL*"]),
    ] {
        let to = channel(json!({ "webhook": url, "form": form, "secret": "key" }));
        test_sender("").send(&to, &escalated).await.expect("the webhook is delivered");
        for part in expected {
            let request = received.try_recv().expect("another request");
            assert!(request.contains(part), "no {part} in {request}");
        }
        assert!(received.is_empty(), "{form}");
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn webhook_passes_a_proxy_only_with_its_login() {
        let directory = tempfile::tempdir().expect("a directory");
        let (tls, (_proxy, proxy)) = (private_ca_tls(directory.path()), tinyproxy(directory.path()).await);
        let secrets = secrets_table(directory.path(), &[("proxy", "hunter2")]);
        let ca_file = directory.path().join("pager/ca.pem");
        let tables = format!("{secrets}[notices]\nproxy = '127.0.0.1:{proxy}'\nno_proxy = []\nca_file = {ca_file:?}\n");
        let login = format!("{tables}proxy_login = {{ user = 'ana', password_secret = 'proxy' }}\n");
        for (scheme, tls) in [("http", None), ("https", Some(tls))] {
            let (port, received) = receiver(ACCEPTED, tls).await;
            let to = channel(json!({ "webhook": format!("{scheme}://127.0.0.1:{port}/alerts") }));
            let refused = test_sender(&tables).send(&to, &[notification()]).await.expect_err("no login").to_string();
            assert!(refused.starts_with("BTN-0252") && refused.contains("responded with 407"), "{refused}");
            test_sender(&login).send(&to, &[notification()]).await.expect("the webhook is delivered");
            let received = received.await.expect("a request").to_lowercase();
            assert!(received.starts_with("post /alerts ") && !received.contains("proxy-authorization"), "{received}");
        }
    }

    #[tokio::test]
    async fn webhook_to_this_host_bypasses_the_proxy_by_default() {
        let directory = tempfile::tempdir().expect("a directory");
        let ((_proxy, proxy), (port, _received)) = (tinyproxy(directory.path()).await, receiver(ACCEPTED, None).await);
        let to = channel(json!({ "webhook": format!("http://127.0.0.1:{port}/") }));
        let sender = test_sender(&format!("[notices]\nproxy = '127.0.0.1:{proxy}'\n"));
        sender.send(&to, &[notification()]).await.expect("the proxy, which needs a login, is not asked");
    }
}
