//! Checks that a coordinator exits when one of its background tasks fails.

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
use baton_coordinator::{config::CoordinatorConfig, node};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::{Clock, SystemClock},
    dial::{BoxedByteStream, TcpDialer},
    listen::ConnectionListener,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity, install_crypto_provider},
};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

/// A listener that no client connects to.
struct IdleListener {
    panics: bool,
}

#[async_trait]
impl ConnectionListener for IdleListener {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        assert!(!self.panics, "a bug in the listener");
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

/// A clock that panics once, when the monotonic time is first read. On an idle coordinator only the leader's background
/// tasks read it, so the panic occurs in one of them.
struct PanickingClock {
    system: SystemClock,
    panics: AtomicBool,
}

impl Clock for PanickingClock {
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
enum InjectedPanicLocation {
    LeaderTask,
    HttpListener,
    GrpcListener,
}

/// Runs a single-node cluster until the coordinator exits.
async fn run_with(bug: InjectedPanicLocation) -> Result<anyhow::Result<()>, JoinError> {
    install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let (identity, data) = (directory.path().join("identity"), directory.path().join("data"));
    let system = SystemClock::new();
    let options = CaOptions::named("test".parse().expect("a name"));
    let authority = CertificateAuthority::create(&directory.path().join("ca"), &options, &system).expect("a CA");
    let (name, addresses) = ("c1".parse().expect("a name"), ["127.0.0.1".to_owned()]);
    let issued = authority.issue_coordinator(&name, &addresses, &CertificateOptions::default(), &system);
    issued.expect("issued").write(&identity).expect("written");
    let tls = ReloadableTlsIdentity::load(&identity).expect("an identity");

    let sample = include_str!("../../deploy/samples/coordinator.toml").replace("c1.example.org:7400", "127.0.0.1:1");
    let mut config: CoordinatorConfig =
        baton_platform::config::parse(&sample, Path::new("coordinator.toml")).expect("valid");
    config.members.retain(|_, member| member.name == "c1");
    let dependencies = node::CoordinatorDependencies {
        clock: Arc::new(PanickingClock { system, panics: AtomicBool::new(bug == InjectedPanicLocation::LeaderTask) }),
        connector: MtlsConnector::new(Arc::new(TcpDialer), tls.clone(), ConnectOptions::default()),
        tls,
        dial: Arc::new(TcpDialer),
        listener: Box::new(IdleListener { panics: bug == InjectedPanicLocation::GrpcListener }),
        storage: node::storage(&data).expect("a data directory"),
        data: None,
        http_listener: Some(Box::new(IdleListener { panics: bug == InjectedPanicLocation::HttpListener })),
        observer: None,
    };
    let running = tokio::spawn(node::run(config, dependencies, true, CancellationToken::new()));
    tokio::time::timeout(Duration::from_secs(30), running).await.expect("the coordinator ends")
}

#[tokio::test]
async fn panic_in_leader_task_ends_coordinator_with_error() {
    let error =
        run_with(InjectedPanicLocation::LeaderTask).await.expect("no panic escapes").expect_err("it fails").to_string();
    assert!(error.starts_with("BTN-0232 background task ") && error.contains("a bug in the clock"), "{error}");
}

#[tokio::test]
async fn panic_in_http_server_ends_coordinator_with_error() {
    let error = run_with(InjectedPanicLocation::HttpListener)
        .await
        .expect("no panic escapes")
        .expect_err("it fails")
        .to_string();
    assert!(error.starts_with("BTN-0232 background task \"HTTP server\" panicked: a bug in the listener"), "{error}");
}

#[tokio::test]
async fn panic_in_grpc_listener_is_not_a_clean_shutdown() {
    assert!(run_with(InjectedPanicLocation::GrpcListener).await.expect_err("the panic reaches the caller").is_panic());
}
