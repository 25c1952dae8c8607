//! Test cases for actions that wait for a port, a URL or a command. An unsuccessful wait times out and changes nothing.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use async_trait::async_trait;
use baton_model::time::TimeSpan;
use serde_json::json;

use super::{agent::CrashableAgent, case::SystemUnderTest, snapshot::files_below};

rows! {
    wait_tcp_fails_when_port_is_closed("wait.tcp");
    wait_http_fails_when_server_is_down("wait.http");
    wait_log_fails_when_line_is_missing("wait.log");
    waiting_for_command_fails_when_command_keeps_failing("wait.until");
    exec_check_fails_on_unexpected_output("exec.check");
    pause_fails_when_step_timeout_is_shorter_than_pause("wait.pause");
    disk_space_check_fails_for_missing_path("host.room");
}

const SHORT: TimeSpan = TimeSpan::from_secs(2);

/// A minimal HTTP server on its own port.
struct HttpServerFixture {
    address: SocketAddr,
    open: Mutex<Option<(Arc<AtomicBool>, thread::JoinHandle<()>)>>,
}

impl HttpServerFixture {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let server = Self { address: listener.local_addr().expect("an address"), open: Mutex::default() };
        server.serve(listener);
        server
    }

    fn serve(&self, listener: TcpListener) {
        let stop = Arc::new(AtomicBool::new(false));
        let stop_flag = stop.clone();
        let serving = thread::spawn(move || {
            for stream in listener.incoming() {
                if stop_flag.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(mut stream) = stream else { continue };
                let _ = stream.read(&mut [0; 1024]);
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nready");
            }
        });
        *self.open.lock().expect("the lock is not poisoned") = Some((stop, serving));
    }

    fn close(&self) {
        if let Some((stop, serving)) = self.open.lock().expect("the lock is not poisoned").take() {
            stop.store(true, Ordering::Relaxed);
            drop(TcpStream::connect(self.address));
            serving.join().expect("it does not panic");
        }
    }
}

#[async_trait]
impl SystemUnderTest for HttpServerFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        format!("open: {}\n", TcpStream::connect(self.address).is_ok())
    }

    async fn inject_failure(&self) {
        self.close();
        // Wait for the port to close, because a child process that is being spawned may briefly hold the socket open.
        baton_test_kit::poll::until("it is closed", || TcpStream::connect(self.address).is_err()).await;
    }
}

impl Drop for HttpServerFixture {
    fn drop(&mut self) {
        self.close();
    }
}

async fn wait_tcp_fails_when_port_is_closed(action: &'static str) {
    let server = HttpServerFixture::new();
    let params = json!({ "host": "127.0.0.1", "port": server.address.port(), "every": "100ms" });
    CrashableAgent::new().test_check(action, params, SHORT, &server).await;
}

async fn wait_http_fails_when_server_is_down(action: &'static str) {
    let server = HttpServerFixture::new();
    let params = json!({ "url": format!("http://{}/", server.address), "body_contains": "ready", "every": "100ms" });
    CrashableAgent::new().test_check(action, params, SHORT, &server).await;
}

/// A directory with a marker file that a command checks for.
struct MarkerFileFixture(tempfile::TempDir);

impl MarkerFileFixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().expect("a directory"));
        fs::write(fixture.mark(), "").expect("written");
        fixture
    }

    fn mark(&self) -> PathBuf {
        self.0.path().join("ready")
    }
}

#[async_trait]
impl SystemUnderTest for MarkerFileFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        files_below(self.0.path())
    }

    async fn inject_failure(&self) {
        fs::remove_file(self.mark()).expect("removed");
    }
}

async fn waiting_for_command_fails_when_command_keeps_failing(action: &'static str) {
    let fixture = MarkerFileFixture::new();
    let params =
        json!({ "argv": ["/bin/sh", "-c", format!("test -e '{}'", fixture.mark().display())], "every": "100ms" });
    CrashableAgent::new().test_check(action, params, SHORT, &fixture).await;
}

async fn wait_log_fails_when_line_is_missing(action: &'static str) {
    let (agent, fixture) = (CrashableAgent::new(), MarkerFileFixture::new());
    fs::write(fixture.mark(), "starting\n").expect("written");
    let end = agent.perform("0", action, &json!({ "path": fixture.mark() })).await;
    fs::write(fixture.mark(), "starting\nstarted\n").expect("written");
    let params = json!({ "path": fixture.mark(), "matches": "started", "since": end.data["offset"] });
    agent.test_check(action, params, TimeSpan(300), &fixture).await;
}

async fn exec_check_fails_on_unexpected_output(action: &'static str) {
    let fixture = MarkerFileFixture::new();
    let params = json!({ "argv": ["/bin/ls", fixture.0.path()], "expect": "output == 'ready'" });
    CrashableAgent::new().test_check(action, params, SHORT, &fixture).await;
}

async fn disk_space_check_fails_for_missing_path(action: &'static str) {
    let fixture = MarkerFileFixture::new();
    let params = json!({ "path": fixture.mark(), "free": "1KiB", "memory": "1KiB" });
    CrashableAgent::new().test_check(action, params, SHORT, &fixture).await;
}

async fn pause_fails_when_step_timeout_is_shorter_than_pause(action: &'static str) {
    let fixture = MarkerFileFixture::new();
    // A pause action can fail only if the step's timeout is shorter than the pause.
    let too_short = TimeSpan(100);
    CrashableAgent::new().test_check(action, json!({ "lasts": "200ms" }), too_short, &fixture).await;
}
