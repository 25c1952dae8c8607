//! A coordinator does not stay up without one of its background tasks.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use baton_coordinator::{config::Config, node};
use baton_platform::{
    ca::{CertificateAuthority, CreateOptions, IssueOptions},
    clock::{Clock, SystemClock},
    dial::{BoxedIo, TcpDial},
    listen::Listen,
    tls::{ConnectOptions, Connector, ReloadableTls, install_crypto_provider},
};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

/// A listener that no client connects to.
struct IdleListener {
    panics: bool,
}

#[async_trait]
impl Listen for IdleListener {
    async fn accept(&mut self) -> io::Result<(BoxedIo, SocketAddr)> {
        assert!(!self.panics, "a bug in the listener");
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

/// Panics once, when the monotonic time is first read. Only leader tasks read it on an idle coordinator.
struct FaultyClock {
    system: SystemClock,
    panics: AtomicBool,
}

impl Clock for FaultyClock {
    fn now_unix_ms(&self) -> u64 {
        self.system.now_unix_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        assert!(!self.panics.swap(false, Ordering::SeqCst), "a bug in the clock");
        self.system.monotonic_ms()
    }

    fn boot_ms(&self) -> u64 {
        self.system.boot_ms()
    }
}

#[derive(PartialEq)]
enum Bug {
    LeaderTask,
    HttpListener,
    GrpcListener,
}

/// Runs a cluster of one coordinator until it ends by itself.
async fn run_with(bug: Bug) -> Result<anyhow::Result<()>, JoinError> {
    install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let (identity, data) = (directory.path().join("identity"), directory.path().join("data"));
    let system = SystemClock::new();
    let options = CreateOptions::named("test".parse().expect("a name"));
    let authority = CertificateAuthority::create(&directory.path().join("ca"), &options, &system).expect("a CA");
    let (name, addresses) = ("c1".parse().expect("a name"), ["127.0.0.1".to_owned()]);
    let issued = authority.issue_coordinator(&name, &addresses, &IssueOptions::default(), &system);
    issued.expect("issued").write(&identity).expect("written");
    let tls = ReloadableTls::load(&identity).expect("an identity");

    let sample = include_str!("../../deploy/samples/coordinator.toml").replace("c1.example.org:7400", "127.0.0.1:1");
    let mut config: Config = baton_platform::config::parse(&sample, Path::new("coordinator.toml")).expect("valid");
    config.members.retain(|_, member| member.name == "c1");
    let world = node::World {
        clock: Arc::new(FaultyClock { system, panics: AtomicBool::new(bug == Bug::LeaderTask) }),
        connector: Connector::new(Arc::new(TcpDial), tls.clone(), ConnectOptions::default()),
        tls,
        dial: Arc::new(TcpDial),
        listener: IdleListener { panics: bug == Bug::GrpcListener },
        storage: node::storage(&data).expect("a data directory"),
        data: None,
        pages: Some(IdleListener { panics: bug == Bug::HttpListener }),
        observer: None,
    };
    let running = tokio::spawn(node::run(config, world, true, CancellationToken::new()));
    tokio::time::timeout(Duration::from_secs(30), running).await.expect("the coordinator ends")
}

#[tokio::test]
async fn panic_in_leader_task_ends_coordinator_with_error() {
    let error = run_with(Bug::LeaderTask).await.expect("no panic escapes").expect_err("it fails").to_string();
    assert!(error.starts_with("BTN-0232 background task ") && error.contains("a bug in the clock"), "{error}");
}

#[tokio::test]
async fn panic_in_http_server_ends_coordinator_with_error() {
    let error = run_with(Bug::HttpListener).await.expect("no panic escapes").expect_err("it fails").to_string();
    assert!(error.starts_with("BTN-0232 background task \"HTTP server\" panicked: a bug in the listener"), "{error}");
}

#[tokio::test]
async fn panic_in_grpc_listener_is_not_a_clean_shutdown() {
    assert!(run_with(Bug::GrpcListener).await.expect_err("the panic reaches the caller").is_panic());
}
