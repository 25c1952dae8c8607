//! Tests the HTTP server on a real socket with valid, invalid, slow and too many clients.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use baton_platform::listen::{ConnectionListener, TcpConnectionListener};
use baton_test_kit::poll::wait_for;
use baton_web::{HostRoleProvider, HostRoleStatus, HttpConfig, HttpServerLimits, serve_with_limits};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// A timeout that no passing test comes close to.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of concurrent test clients: well above the server's connection limit, but below the usual file descriptor
/// limit.
const CLIENTS: usize = 500;

/// A fake provider of host roles for group `dm`. Host h1 (member dm1) is primary, and host h2 (member dm2) is not. Host
/// h9 belongs to no member, and the role of host h4 is unconfirmed.
#[derive(Default)]
struct FakeHostRoleProvider {
    unhealthy: AtomicBool,
    read_only: AtomicBool,
    metrics_enabled: AtomicBool,
    /// Lets a test make role lookups block. Lookups proceed while its value is `true`, and wait while it is `false`.
    gate: RoleLookupBlocker,
    lookups: AtomicUsize,
    concurrent: AtomicUsize,
    peak_concurrent: AtomicUsize,
}

struct RoleLookupBlocker(watch::Sender<bool>);

impl Default for RoleLookupBlocker {
    fn default() -> Self {
        Self(watch::Sender::new(true))
    }
}

#[async_trait]
impl HostRoleProvider for FakeHostRoleProvider {
    async fn role_status(&self, group: &str, host: Option<&str>) -> Option<HostRoleStatus> {
        self.lookups.fetch_add(1, Ordering::SeqCst);
        let at_once = self.concurrent.fetch_add(1, Ordering::SeqCst) + 1;
        self.peak_concurrent.fetch_max(at_once, Ordering::SeqCst);
        self.gate.0.subscribe().wait_for(|open| *open).await.unwrap();
        self.concurrent.fetch_sub(1, Ordering::SeqCst);
        let role_status = |member: Option<&str>, primary: bool, why_not: Option<&str>| HostRoleStatus {
            group: group.to_owned(),
            primary,
            member: member.map(str::to_owned),
            epoch: 4,
            lease_left_ms: primary.then_some(7300),
            why_not: why_not.map(str::to_owned),
            in_doubt: host == Some("h4"),
        };
        match (group, host) {
            ("dm", None | Some("h1")) => Some(role_status(Some("dm1"), true, None)),
            ("dm", Some("h2")) => Some(role_status(Some("dm2"), false, Some("dm1 is primary"))),
            ("dm", Some("h9")) => Some(role_status(None, false, None)),
            ("dm", Some("h4")) => Some(role_status(Some("dm1"), false, Some("nobody knows"))),
            _ => None,
        }
    }
    async fn check_writable(&self, _group: &str) -> Result<(), String> {
        match self.read_only.load(Ordering::SeqCst) {
            true => Err("its server only answers".to_owned()),
            false => Ok(()),
        }
    }
    async fn healthy(&self) -> Result<(), String> {
        match self.unhealthy.load(Ordering::SeqCst) {
            true => Err("no coordinator is on the line".to_owned()),
            false => Ok(()),
        }
    }
    async fn metrics(&self) -> Option<String> {
        self.metrics_enabled.load(Ordering::SeqCst).then(|| "baton_sessions 3\n".to_owned())
    }
}

struct TestHttpServer {
    address: SocketAddr,
    roles: Arc<FakeHostRoleProvider>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

impl TestHttpServer {
    async fn with(limits: HttpServerLimits) -> Self {
        let listener = TcpConnectionListener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let (address, roles, stop) =
            (listener.local_addr().unwrap(), Arc::new(FakeHostRoleProvider::default()), CancellationToken::new());
        let serving = tokio::spawn(serve_with_limits(limits, listener, roles.clone(), stop.clone()));
        Self { address, roles, stop, serving }
    }
    async fn new() -> Self {
        Self::with(HttpServerLimits::default()).await
    }
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
    /// Sends raw bytes and returns everything the server sends until it closes the connection.
    async fn send_raw(&self, bytes: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(bytes.as_bytes()).await.unwrap();
        read_until_closed(&mut stream).await
    }
    async fn request(&self, method: &str, path: &str) -> (u16, String) {
        let response =
            self.send_raw(&format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no HTTP: {response:?}"));
        (status(head), body.to_owned())
    }
}

/// Reads until the connection is closed or fails.
async fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];
    timeout(TEST_TIMEOUT, async {
        while let Ok(read @ 1..) = stream.read(&mut chunk).await {
            bytes.extend_from_slice(&chunk[..read]);
        }
    })
    .await
    .expect("the server never closes");
    String::from_utf8(bytes).unwrap()
}

fn status(head: &str) -> u16 {
    head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_else(|| panic!("no HTTP: {head:?}"))
}

#[tokio::test]
async fn role_endpoints_return_200_or_503_with_reason() {
    let server = TestHttpServer::new().await;
    let primary = r#"{"epoch":4,"group":"dm","lease_left_ms":7300,"member":"dm1","primary":true}"#;
    let standby = r#"{"epoch":4,"group":"dm","member":"dm2","primary":false}"#;
    let doubt = r#"{"epoch":4,"group":"dm","member":"dm1","primary":false,"why_not":"nobody knows"}"#;
    let table = [
        ("/groups/dm/primary", 200, primary.to_owned()),
        ("/groups/dm/primary/h1", 200, primary.to_owned()),
        ("/groups/dm/primary/h1?x=1", 200, primary.to_owned()),
        ("/groups/dm/primary/h2", 503, standby.replace('}', r#","why_not":"dm1 is primary"}"#)),
        (
            "/groups/dm/primary/h9",
            503,
            r#"{"epoch":4,"group":"dm","primary":false,"why_not":"the host is not primary"}"#.into(),
        ),
        ("/groups/dm/writable", 200, primary.to_owned()),
        ("/groups/dm/writable/h2", 503, standby.replace('}', r#","why_not":"dm1 is primary"}"#)),
        ("/groups/dm/writable/h4", 503, doubt.to_owned()),
        ("/groups/dm/standby/h2", 200, standby.to_owned()),
        ("/groups/dm/standby/h2/", 200, standby.to_owned()),
        ("/groups/dm/standby", 503, primary.replace('}', r#","why_not":"the host is primary"}"#)),
        (
            "/groups/dm/standby/h9",
            503,
            r#"{"epoch":4,"group":"dm","primary":false,"why_not":"the host does not belong to a member of the group"}"#
                .into(),
        ),
        ("/groups/dm/primary/h4", 503, doubt.to_owned()),
        ("/groups/dm/standby/h4", 503, doubt.to_owned()),
        ("/health", 200, r#"{"healthy":true}"#.to_owned()),
    ];
    for (path, status, document) in table {
        assert_eq!(server.request("GET", path).await, (status, format!("{document}\n")), "{path}");
        // HAProxy checks with OPTIONS by default. For OPTIONS and HEAD only the status matters.
        assert_eq!(server.request("OPTIONS", path).await.0, status, "{path}");
        assert_eq!(server.request("HEAD", path).await, (status, String::new()), "{path}");
    }
    // Simulate a member that Baton already records as primary, but whose database server has not been promoted yet.
    server.roles.read_only.store(true, Ordering::SeqCst);
    assert_eq!(server.request("GET", "/groups/dm/primary").await.0, 200);
    let read_only = primary.replace('}', r#","why_not":"its server only answers"}"#);
    assert_eq!(server.request("GET", "/groups/dm/writable").await, (503, format!("{read_only}\n")));
    // `OPTIONS /` is HAProxy's default health check when no URI is configured.
    assert_eq!(server.request("OPTIONS", "/").await.0, 200);
    server.roles.unhealthy.store(true, Ordering::SeqCst);
    for (method, path) in [("GET", "/health"), ("OPTIONS", "/")] {
        let (status, document) = server.request(method, path).await;
        assert_eq!((status, document.contains("no coordinator is on the line")), (503, true), "{document}");
    }
}

#[tokio::test]
async fn metrics_endpoint_serves_text_only_when_enabled() {
    let server = TestHttpServer::new().await;
    let (status, body) = server.request("GET", "/metrics").await;
    assert_eq!((status, body.contains("metrics = true")), (404, true), "{body}");
    server.roles.metrics_enabled.store(true, Ordering::SeqCst);
    let response = server.send_raw("GET /metrics HTTP/1.0\r\n\r\n").await;
    assert!(response.contains("\r\ncontent-type: text/plain; version=0.0.4; charset=utf-8\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\nbaton_sessions 3\n"), "{response}");
}

#[tokio::test]
async fn unknown_path_returns_404_and_unsupported_method_405() {
    let server = TestHttpServer::new().await;
    for path in ["/groups/other/primary", "/groups/dm/primary/h3"] {
        assert_eq!(server.request("GET", path).await.0, 404, "{path}");
    }
    let lookups = server.roles.lookups.load(Ordering::SeqCst);
    for path in ["/", "/groups/dm", "/groups/../etc/passwd", "/groups/dm/primary/../../x", "/groups/dm/primary/%2e%2e"]
    {
        assert_eq!(server.request("GET", path).await.0, 404, "{path}");
    }
    for method in ["POST", "PUT", "DELETE", "PATCH", "TRACE"] {
        assert_eq!(server.request(method, "/groups/dm/primary").await.0, 405, "{method}");
    }
    assert_eq!(server.roles.lookups.load(Ordering::SeqCst), lookups, "invalid requests cause no role lookup");
    let response = server.send_raw("POST /health HTTP/1.0\r\n\r\n").await;
    assert!(response.contains("\r\nallow: GET, HEAD, OPTIONS\r\n"), "{response}");
}

#[tokio::test]
async fn keep_alive_connection_serves_multiple_requests() {
    let server = TestHttpServer::new().await;
    let mut stream = server.connect().await;
    for _ in 0..3 {
        stream.write_all(b"HEAD /groups/dm/primary HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap());
        }
        assert_eq!(status(&String::from_utf8(response).unwrap()), 200);
    }
}

#[tokio::test]
async fn role_lookup_timeout_returns_503() {
    let server = TestHttpServer::with(HttpServerLimits {
        response_timeout: Duration::from_millis(50),
        ..HttpServerLimits::default()
    })
    .await;
    server.roles.gate.0.send_replace(false);
    let (status, document) = server.request("GET", "/groups/dm/primary").await;
    assert_eq!((status, document.as_str()), (503, "{\"error\":\"the request timed out\"}\n"));
}

#[tokio::test]
async fn slow_and_idle_clients_are_disconnected() {
    let server = TestHttpServer::with(HttpServerLimits {
        header_timeout: Duration::from_millis(300),
        ..HttpServerLimits::default()
    })
    .await;
    let mut idle = server.connect().await;
    assert_eq!(read_until_closed(&mut idle).await, "");
    let (mut reader, mut writer) = server.connect().await.into_split();
    let trickling = tokio::spawn(async move {
        writer.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n").await.unwrap();
        let mut every = tokio::time::interval(Duration::from_millis(20));
        // Keep sending headers, without ever finishing the request, until the server closes the connection.
        loop {
            every.tick().await;
            if writer.write_all(b"X: y\r\n").await.is_err() {
                return;
            }
        }
    });
    let mut response = Vec::new();
    let _ = timeout(TEST_TIMEOUT, reader.read_to_end(&mut response)).await.expect("the server never closes");
    timeout(TEST_TIMEOUT, trickling).await.expect("writes fail once the server closes the connection").unwrap();
    assert!(!String::from_utf8_lossy(&response).starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn oversized_or_malformed_requests_are_rejected() {
    let server = TestHttpServer::new().await;
    let long = "x".repeat(100_000);
    for request in [
        format!("GET /{long} HTTP/1.1\r\nHost: x\r\n\r\n"),
        format!("GET /health HTTP/1.1\r\nX: {long}\r\n\r\n"),
        format!("GET /health HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(100)),
        "SSH-2.0-x\r\n\r\n".to_owned(),
    ] {
        let mut stream = server.connect().await;
        // The server may close the connection before reading the whole request.
        let _ = stream.write_all(request.as_bytes()).await;
        let response = read_until_closed(&mut stream).await;
        assert!(response.is_empty() || (400..500).contains(&status(&response)), "{response}");
    }
    // The server neither reads nor waits for a request body.
    let mut stream = server.connect().await;
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000000\r\n\r\nx").await.unwrap();
    assert_eq!(status(&read_until_closed(&mut stream).await), 200);
}

#[tokio::test]
async fn clients_beyond_connection_limit_are_queued_and_served() {
    let server = TestHttpServer::with(HttpServerLimits {
        connections_max: 8,
        response_timeout: TEST_TIMEOUT,
        ..HttpServerLimits::default()
    })
    .await;
    server.roles.gate.0.send_replace(false);
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let address = server.address;
        clients.spawn(async move {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /groups/dm/primary HTTP/1.0\r\n\r\n").await.unwrap();
            status(&read_until_closed(&mut stream).await)
        });
    }
    wait_for(|| server.roles.lookups.load(Ordering::SeqCst) >= 8).await;
    server.roles.gate.0.send_replace(true);
    let statuses = timeout(TEST_TIMEOUT, clients.join_all()).await.expect("a client got no response");
    assert_eq!(statuses, [200; CLIENTS]);
    assert_eq!(server.roles.lookups.load(Ordering::SeqCst), CLIENTS);
    assert_eq!(server.roles.peak_concurrent.load(Ordering::SeqCst), 8);
}

#[tokio::test]
async fn shutdown_waits_for_active_http_requests() {
    let server = TestHttpServer::with(HttpServerLimits {
        response_timeout: Duration::from_millis(300),
        ..HttpServerLimits::default()
    })
    .await;
    server.roles.gate.0.send_replace(false);
    let (mut active, _idle) = (server.connect().await, server.connect().await);
    active.write_all(b"GET /groups/dm/primary HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    wait_for(|| server.roles.lookups.load(Ordering::SeqCst) == 1).await;
    server.stop.cancel();
    assert_eq!(status(&read_until_closed(&mut active).await), 503);
    timeout(TEST_TIMEOUT, server.serving).await.expect("the server shuts down before the timeout").unwrap();
    assert!(TcpStream::connect(server.address).await.is_err());
}

#[test]
fn http_config_rejects_invalid_and_unknown_keys() {
    let read = |text: &str| toml::from_str::<HttpConfig>(text);
    let plain = read("listen = \"127.0.0.1:7410\"").unwrap();
    assert_eq!((plain.listen.port(), plain.metrics), (7410, false));
    assert!(read("listen = \"127.0.0.1:7410\"\nmetrics = true").unwrap().metrics);
    for wrong in ["", "listen = \"localhost:7410\"", "listen = \"127.0.0.1:7410\"\ntls = true"] {
        assert!(read(wrong).is_err(), "{wrong}");
    }
}
