//! Tests which certificates servers and clients accept in the TLS handshake.

use std::io;
use std::path::Path;
use std::sync::Arc;

use baton_platform::address::HostPort;
use baton_platform::dial::TcpDialer;
use baton_platform::tls::{ConnectOptions, MtlsConnector, TlsAcceptOptions};
use rustls::client::Resumption;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
use rustls_pki_types::ServerName;
use tokio::io::AsyncReadExt;
use tonic::Code;

use crate::installation::*;

/// Connects with a custom TLS client configuration. Returns `Ok` only after the server has sent data. A completed
/// handshake is not enough, because a TLS 1.3 client learns only afterwards that its certificate was rejected.
async fn foreign_client(
    address: &HostPort,
    trusted: &Path,
    own: Option<&Path>,
    version: &'static SupportedProtocolVersion,
) -> io::Result<()> {
    let mut roots = RootCertStore::empty();
    roots.add(certificates(&trusted.join("ca.pem")).remove(0)).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => {
            builder.with_client_auth_cert(certificates(&own.join("cert.pem")), key(&own.join("key.pem"))).unwrap()
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connect = async {
        let stream = tokio::net::TcpStream::connect((address.host(), address.port())).await?;
        let name = ServerName::try_from(address.host().to_owned()).unwrap();
        let mut connection = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        // The server sends its HTTP/2 preface unprompted.
        connection.read_u8().await.map(drop)
    };
    tokio::time::timeout(DEADLINE, connect).await.expect("the connection attempt finishes before the deadline")
}

#[tokio::test]
async fn operator_calling_agent_method_gets_permission_denied() {
    let installation = TestPki::new();
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    let operator = installation.tls("baton://operator/ana?role=admin", &[]);
    let status = call(connector(operator).channel(&server.address)).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(
        status.message(),
        "BTN-0302 this call requires an agent, but the client certificate is for \
         baton://operator/ana?role=admin. Use the certificate of an agent, issued by \"baton ca agent \
         HOST\"."
    );
}

#[tokio::test]
async fn server_requires_tls_1_3_and_a_certificate_from_its_ca() {
    let (installation, other) = (TestPki::new(), TestPki::new());
    let own = installation.identity_directory("baton://agent/db1", &[]);
    // The other CA has the same name, so only the signature check can reject this certificate.
    let stranger = other.identity_directory("baton://agent/db1", &[]);
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    foreign_client(&server.address, &own, Some(&own), &TLS13).await.expect("a valid client is accepted");

    for (identity, version, expected) in [
        (None, &TLS13, "CertificateRequired"),
        (Some(stranger.as_path()), &TLS13, "received fatal alert"),
        (Some(own.as_path()), &TLS12, "ProtocolVersion"),
    ] {
        let error = foreign_client(&server.address, &own, identity, version).await.expect_err(expected);
        assert!(error_chain(&error).contains(expected), "no {expected} in {}", error_chain(&error));
    }
}

#[tokio::test]
async fn client_rejects_server_with_mismatched_host_name() {
    let installation = TestPki::new();
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    let by_name = HostPort::new("localhost", server.address.port()).unwrap();
    let connector = connector(installation.agent());
    let error = connector.connect(&by_name).await.unwrap_err();
    assert!(error_chain(&error).contains("not valid for name"), "{}", error_chain(&error));
    let status = call(connector.channel(&by_name)).await.unwrap_err();
    assert!(error_chain(&status).contains("not valid for name"), "{}", error_chain(&status));
    // Override the server name to verify, as an operator would for a coordinator behind NAT.
    let options = ConnectOptions { server_name: Some("127.0.0.1".into()), ..ConnectOptions::default() };
    connector.with_options(options).connect(&by_name).await.unwrap();
}

#[tokio::test]
async fn client_rejects_unexpected_coordinator_identity() {
    let installation = TestPki::new();
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    let expecting = |name: &str| {
        let options = ConnectOptions { coordinator: Some(name.parse().unwrap()), ..ConnectOptions::default() };
        MtlsConnector::new(Arc::new(TcpDialer), installation.agent(), options)
    };
    expecting("c1").connect(&server.address).await.unwrap();
    let error = expecting("c2").connect(&server.address).await.unwrap_err().to_string();
    assert!(error.contains("baton://coordinator/c1") && error.contains("baton://coordinator/c2"), "{error}");
}

#[tokio::test]
async fn client_rejects_server_without_coordinator_certificate_from_its_ca() {
    let (installation, other) = (TestPki::new(), TestPki::new());
    // This certificate has the right CA and address, but its extended key usage does not allow server authentication.
    let agent = installation.tls("baton://agent/db1", &["127.0.0.1"]);
    for (case, tls) in [("an agent", agent), ("another CA", other.coordinator())] {
        let server = TestGrpcServer::start(tls, TlsAcceptOptions::default()).await;
        let error = connector(installation.agent()).connect(&server.address).await.expect_err(case);
        assert!(error_chain(&error).contains("invalid peer certificate"), "{case}: {}", error_chain(&error));
    }
}

#[tokio::test]
async fn server_never_resumes_tls_sessions() {
    let installation = TestPki::new();
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    // Use a client that would store session tickets.
    let mut config = (*installation.agent().client_config()).clone();
    config.resumption = Resumption::in_memory_sessions(8);
    let config = Arc::new(config);
    for turn in 0..2 {
        let address = &server.address;
        let stream = tokio::net::TcpStream::connect((address.host(), address.port())).await.unwrap();
        let name = ServerName::try_from(address.host().to_owned()).unwrap();
        let connecting = tokio_rustls::TlsConnector::from(config.clone()).connect(name, stream);
        let mut connection = connecting.await.unwrap();
        // Read the first byte of HTTP/2 data. Any session tickets would have arrived before it.
        connection.read_u8().await.unwrap();
        assert_ne!(connection.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed), "connection {turn}");
    }
}
