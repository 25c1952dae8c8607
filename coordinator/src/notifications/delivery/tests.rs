//! Tests notification delivery as the receivers see it. All receivers listen on loopback.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use baton_model::{
    notifications::{NotificationSeverity, NotificationState},
    time::Moment,
};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::{ManualClock, SystemClock},
    dial::{BoxedByteStream, TcpDialer},
};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use super::*;

mod mails;
mod webhooks;

fn notification() -> AlertNotification {
    AlertNotification {
        watch: "shop".parse().expect("a name"),
        run: None,
        link: None,
        key: "orders/serving/db".to_owned(),
        number: 7,
        turn: 1,
        state: NotificationState::Open,
        severity: NotificationSeverity::Critical,
        escalation: AlertEscalation::None,
        group: Some("orders".parse().expect("a name")),
        since: Moment(1_795_309_259_999),
        until: None,
        message: "service is down: db has failed on db1".to_owned(),
        command: Some("baton plan orders failover".to_owned()),
    }
}

/// Creates the sender of a coordinator whose configuration ends with these TOML tables.
pub fn test_sender(tables: &str) -> NotificationSender {
    let text = format!("id = 1\nlisten = \"127.0.0.1:1\"\nidentity = \"i\"\ndata = \"d\"\nmembers = {{}}\n{tables}");
    let config = baton_platform::config::parse(&text, Path::new("c")).unwrap_or_else(|error| panic!("{error}"));
    NotificationSender::new(&config, Arc::new(TcpDialer), Arc::new(ManualClock::at_unix_ms(1_795_309_260_000)))
}

fn channel(fields: Value) -> NotificationChannel {
    serde_json::from_value(fields).expect("a channel")
}

/// Stores secrets, and returns the `[secrets]` table for them.
fn secrets_table(directory: &Path, secrets: &[(&str, &str)]) -> String {
    for (name, value) in secrets {
        fs::write(directory.join(name), value).expect("written");
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o600)).expect("mode set");
    }
    format!("[secrets]\ndirectory = {directory:?}\n")
}

/// Reads one complete HTTP request.
async fn read_request(io: &mut BoxedByteStream) -> String {
    let mut read = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&read).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let head = head.to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            if body.len() >= length.map_or(0, |length| length.parse().expect("a number")) {
                return text;
            }
        }
        let mut part = [0; 4096];
        let bytes = io.read(&mut part).await.expect("the request is read");
        assert!(bytes > 0, "the request ends too early: {text}");
        read.extend(&part[..bytes]);
    }
}

/// Accepts one request and responds to it. Returns the port and a handle for the request.
async fn receiver(response: &'static str, tls: Option<TlsAcceptor>) -> (u16, JoinHandle<String>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let received = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("a client connects");
        let mut io: BoxedByteStream = match tls {
            Some(tls) => Box::new(tls.accept(stream).await.expect("TLS")),
            None => Box::new(stream),
        };
        let received = read_request(&mut io).await;
        io.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.expect("answered");
        io.flush().await.expect("answered");
        received
    });
    (port, received)
}

#[tokio::test]
async fn signed_webhook_errors_do_not_reveal_secrets() {
    let directory = tempfile::tempdir().expect("a directory");
    let sender = test_sender(&secrets_table(directory.path(), &[("path", "hunter2"), ("key", "hunter3")]));
    let (port, received) = receiver("204 No Content\r\n\r\n", None).await;
    let to = |port: u16, secret: &str| {
        let url = json!({ "pieces": [{ "text": format!("http://127.0.0.1:{port}/") }, { "secret": "path" }] });
        channel(json!({ "webhook": url, "secret": { "pieces": [{ "secret": secret }] } }))
    };
    sender.send(&to(port, "key"), &[notification()]).await.expect("the webhook is delivered");
    let received = received.await.expect("a request");
    let (head, body) = received.split_once("\r\n\r\n").expect("a request");
    assert!(head.starts_with("POST /hunter2 HTTP/1.1\r\n"), "{head}");
    for line in [
        &format!("webhook-id: {}", notification().id()),
        "webhook-timestamp: 1795309260",
        "webhook-signature: v1,",
        "content-type: application/json",
    ] {
        assert!(head.contains(line), "no {line} in {head}");
    }
    let body: Value = serde_json::from_str(body).expect("a document");
    assert_eq!((&body["state"], &body["since"]), (&json!("open"), &json!("2026-11-22T01:00:59.999Z")));

    let (port, _taken) = receiver("404 Not Found\r\ncontent-length: 22\r\n\r\nno /hunter2 of hunter3", None).await;
    let refused = sender.send(&to(port, "key"), &[notification()]).await.expect_err("refused").to_string();
    assert!(
        refused.starts_with("BTN-0243") && refused.contains("404 Not Found: no /[secret] of [secret]"),
        "{refused}"
    );
    // Secrets may also be part of the URL itself: a Teams workflow URL has one in its query string, and other URLs have
    // a user and password before the host.
    let (port, received) = receiver("403 Forbidden\r\ncontent-length: 17\r\n\r\nwrong sig=hunter4", None).await;
    let workflow = channel(json!({ "webhook": format!("http://ana:s%40fe@127.0.0.1:{port}/run?v=1&sig=hunter4") }));
    let refused = sender.send(&workflow, &[notification()]).await.expect_err("refused").to_string();
    assert!(refused.contains("403 Forbidden: wrong sig=…"), "{refused}");
    let proxied = received.await.expect("a request");
    assert!(proxied.contains("authorization: Basic YW5hOnNAZmU=\r\n"), "{proxied}");
    let (port, received) = receiver("200 OK\r\ncontent-length: 0\r\n\r\n", None).await;
    let url = to(port, "key").webhook.expect("an address");
    sender.send_ping(&url).await.expect("the ping is delivered");
    assert!(received.await.expect("a request").starts_with("GET /hunter2 HTTP/1.1\r\n"));
    let missing = sender.send(&to(port, "none"), &[notification()]).await.expect_err("no such secret");
    assert_eq!(missing.fault.code, "BTN-0420");
}

#[tokio::test]
async fn notification_program_runs_only_if_allowlisted() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("taken");
    let script_channel = |script: &str| channel(json!({ "program": ["/bin/sh", "-c", script, &file] }));
    let sender_with = |programs: &str| test_sender(&format!("[notices]\nprograms = {programs}\n"));
    let refused = sender_with("[]").send(&script_channel("cat > $0"), &[notification()]).await.expect_err("not listed");
    assert!(refused.fault.code == "BTN-0244" && !file.exists(), "{refused}");
    let sender = sender_with("[\"/bin/sh\"]");
    sender.send(&script_channel("cat > $0"), &[notification()]).await.expect("the notification is delivered");
    let received: Value =
        serde_json::from_slice(&fs::read(&file).expect("the program wrote the file")).expect("a document");
    assert_eq!(received, notification().json_payload());
    // Regression test: delivery must succeed even if the program leaves a background process running. Such
    // notifications used to be resent forever.
    sender.send(&script_channel("sleep 12 &"), &[notification()]).await.expect("the notification is delivered");
    let failed = sender
        .send(&script_channel("echo no modem >&2; exit 3"), &[notification()])
        .await
        .expect_err("the program fails");
    assert!(failed.fault.code == "BTN-0245" && failed.fault.message.contains("exit status: 3: no modem"), "{failed}");
}

/// Creates a TLS acceptor whose certificate is signed by a private CA. The CA certificate is `pager/ca.pem` in
/// `directory`.
fn private_ca_tls(directory: &Path) -> TlsAcceptor {
    let path = |name: &str| directory.join(name);
    let clock = SystemClock::new();
    let options = CaOptions::named("test".parse().expect("a name"));
    let ca = CertificateAuthority::create(&path("ca"), &options, &clock).expect("an authority");
    let (name, here) = ("pager".parse().expect("a name"), ["127.0.0.1".to_owned()]);
    let issued = ca.issue_coordinator(&name, &here, &CertificateOptions::default(), &clock).expect("issued");
    issued.write(&path("pager")).expect("written");
    let chain = CertificateDer::pem_file_iter(path("pager/cert.pem")).expect("a file");
    let key = PrivateKeyDer::from_pem_file(path("pager/key.pem")).expect("a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let tls = tls
        .with_no_client_auth()
        .with_single_cert(chain.flatten().collect(), key)
        .expect("the key matches the certificate");
    TlsAcceptor::from(Arc::new(tls))
}

#[tokio::test]
async fn webhook_with_private_ca_is_delivered_through_proxy() {
    let directory = tempfile::tempdir().expect("a directory");
    let (port, received) =
        receiver("200 OK\r\ncontent-length: 0\r\n\r\n", Some(private_ca_tls(directory.path()))).await;

    let proxy = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let tables = format!(
        "[notices]\nproxy = \"127.0.0.1:{}\"\nno_proxy = []\nca_file = {:?}\n",
        proxy.local_addr().expect("an address").port(),
        directory.path().join("pager/ca.pem")
    );
    let proxied = tokio::spawn(async move {
        let mut io: BoxedByteStream = Box::new(proxy.accept().await.expect("a client connects").0);
        let proxied = read_request(&mut io).await;
        io.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("answered");
        let mut server = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("the receiver is listening");
        // Forward data in both directions until the client or the server closes the connection.
        let _ = tokio::io::copy_bidirectional(&mut io, &mut server).await;
        proxied
    });
    let to = channel(json!({ "webhook": format!("https://127.0.0.1:{port}/alerts") }));
    test_sender(&tables).send(&to, &[notification()]).await.expect("the webhook is delivered");
    assert!(received.await.expect("a request").starts_with("POST /alerts HTTP/1.1\r\n"));
    assert!(proxied.await.expect("a request").starts_with(&format!("CONNECT 127.0.0.1:{port} HTTP/1.1\r\n")));
}
