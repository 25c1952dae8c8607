//! Test cases for `http.request`, against a server that counts the POST requests that it receives.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    request_with_unless_is_sent_once("http.request");
    request_without_unless_is_not_resent_after_crash("http.request");
}

/// A server with one resource, which a POST creates. It ends with the test's runtime.
struct CountingHttpServer {
    address: SocketAddr,
    exists: AtomicBool,
    posts: AtomicUsize,
}

impl CountingHttpServer {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let server = Arc::new(Self { address, exists: AtomicBool::new(false), posts: AtomicUsize::new(0) });
        let state = server.clone();
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.expect("a request") > 0 {}
                if head.starts_with("POST ") {
                    state.posts.fetch_add(1, Ordering::SeqCst);
                    state.exists.store(true, Ordering::SeqCst);
                }
                let status = if state.exists.load(Ordering::SeqCst) { "200 OK" } else { "404 Not Found" };
                let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.expect("the agent waits for the response");
            }
        });
        server
    }

    fn url(&self) -> String {
        format!("http://{}/resource", self.address)
    }
}

#[async_trait]
impl SystemUnderTest for CountingHttpServer {
    async fn snapshot(&self, _kept: &Path) -> String {
        format!("exists: {}\n", self.exists.load(Ordering::SeqCst))
    }

    fn effects(&self) -> Option<usize> {
        Some(self.posts.load(Ordering::SeqCst))
    }

    async fn undo(&self) {
        self.exists.store(false, Ordering::SeqCst);
    }
}

async fn request_with_unless_is_sent_once(action: &'static str) {
    let server = CountingHttpServer::start().await;
    let params = json!({ "method": "POST", "url": server.url(), "unless": { "url": server.url() } });
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &*server).await;
}

async fn request_without_unless_is_not_resent_after_crash(action: &'static str) {
    let server = CountingHttpServer::start().await;
    let params = json!({ "method": "POST", "url": server.url() });
    CrashableAgent::new().test_unobservable(action, params, &*server).await;
}
