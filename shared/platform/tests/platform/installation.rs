//! Test fixtures: a temporary CA with identity directories, and a gRPC server for agents.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use baton_platform::address::HostPort;
use baton_platform::ca::{CaOptions, CertificateAuthority, CertificateOptions};
use baton_platform::clock::SystemClock;
use baton_platform::dial::TcpDialer;
use baton_platform::identity::{self, Identity};
use baton_platform::listen::{ConnectionListener, TcpConnectionListener};
use baton_platform::tls::{
    ConnectOptions, IncomingTlsConnections, MtlsConnector, ReloadableTlsIdentity, TlsAcceptOptions,
};
use baton_proto::v1::certificates_server::{Certificates, CertificatesServer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic_health::pb::health_client::HealthClient;

/// The timeout after which a test is considered hung.
pub const DEADLINE: Duration = Duration::from_secs(20);

pub struct TestPki {
    directory: tempfile::TempDir,
    pub ca: CertificateAuthority,
}

impl TestPki {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let options = CaOptions::named("test".parse().unwrap());
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new()).unwrap();
        Self { directory, ca }
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Creates an identity directory for a `baton://…` URI. `addresses` is used only for coordinator certificates.
    pub fn identity_directory(&self, identity: &str, addresses: &[&str]) -> PathBuf {
        let identity: Identity = identity.parse().unwrap();
        let directory = self.path().join(format!("{}-{}", identity.kind(), identity.name()));
        let addresses: Vec<String> = addresses.iter().map(|&address| address.to_owned()).collect();
        let issued = self.ca.issue(identity, &addresses, &CertificateOptions::default(), &SystemClock::new()).unwrap();
        issued.replace(&directory).unwrap();
        directory
    }

    pub fn tls(&self, identity: &str, addresses: &[&str]) -> Arc<ReloadableTlsIdentity> {
        ReloadableTlsIdentity::load(self.identity_directory(identity, addresses)).unwrap()
    }

    pub fn coordinator(&self) -> Arc<ReloadableTlsIdentity> {
        self.tls("baton://coordinator/c1", &["127.0.0.1"])
    }

    pub fn agent(&self) -> Arc<ReloadableTlsIdentity> {
        self.tls("baton://agent/db1", &[])
    }
}

/// A gRPC server whose only service requires an agent certificate.
pub struct TestGrpcServer {
    pub address: HostPort,
    pub stop: CancellationToken,
}

impl TestGrpcServer {
    pub async fn start(tls: Arc<ReloadableTlsIdentity>, options: TlsAcceptOptions) -> Self {
        let listener = TcpConnectionListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = HostPort::from(listener.local_addr().unwrap());
        Self { stop: serve(listener, tls, options), address }
    }
}

impl Drop for TestGrpcServer {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

pub fn serve(
    listener: impl ConnectionListener,
    tls: Arc<ReloadableTlsIdentity>,
    options: TlsAcceptOptions,
) -> CancellationToken {
    let stop = CancellationToken::new();
    let incoming = IncomingTlsConnections::start(listener, tls.clone(), options.clone(), stop.clone());
    let (_, health) = tonic_health::server::health_reporter();
    let for_agents = InterceptedService::new(health, move |request: tonic::Request<()>| {
        let request = tls.admit(request)?;
        identity::require_agent(&request)?;
        assert!(request.remote_addr().is_some());
        Ok(request)
    });
    let stopped = stop.clone().cancelled_owned();
    tokio::spawn(options.server().add_service(for_agents).serve_with_incoming_shutdown(incoming, stopped));
    stop
}

/// Serves a fake coordinator's certificate service, and returns its address.
pub async fn serve_certificates(tls: Arc<ReloadableTlsIdentity>, service: impl Certificates) -> HostPort {
    let listener = TcpConnectionListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = HostPort::from(listener.local_addr().unwrap());
    let options = TlsAcceptOptions::default();
    let incoming = IncomingTlsConnections::start(listener, tls, options.clone(), CancellationToken::new());
    tokio::spawn(options.server().add_service(CertificatesServer::new(service)).serve_with_incoming(incoming));
    address
}

pub fn connector(tls: Arc<ReloadableTlsIdentity>) -> MtlsConnector {
    MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default())
}

/// Makes one health check call over the channel.
pub async fn call(channel: tonic::transport::Channel) -> Result<(), tonic::Status> {
    let check = async { HealthClient::new(channel).check(tonic_health::pb::HealthCheckRequest::default()).await };
    tokio::time::timeout(DEADLINE, check).await.expect("the call finishes before the deadline").map(drop)
}

/// Formats an error with its full source chain.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

pub fn certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_file_iter(path).unwrap().collect::<Result<_, _>>().unwrap()
}

pub fn key(path: &Path) -> PrivateKeyDer<'static> {
    PrivateKeyDer::from_pem_file(path).unwrap()
}

/// Waits until the condition is true.
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, poll).await.unwrap_or_else(|_| panic!("never came true: {description}"));
}
