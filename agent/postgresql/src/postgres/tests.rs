//! Tests with fake loopback servers that implement just enough of the protocol to accept any login.

use baton_action_kit::loopback::{StaticDnsResolver, UnresponsiveListener};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Starts a server without TLS that accepts every login.
async fn start_plaintext_server() -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let length = client.read_u32().await.expect("a first message");
                let mut message = vec![0; length as usize - 4];
                client.read_exact(&mut message).await.expect("the whole message");
                // A request for TLS has eight bytes; a startup message is longer, since it contains the user's
                // name.
                if length == 8 {
                    client.write_all(b"N").await.expect("the refusal of TLS is sent");
                    // A client that insists on TLS disconnects here.
                    let Ok(length) = client.read_u32().await else { return };
                    message.resize(length as usize - 4, 0);
                    client.read_exact(&mut message).await.expect("the whole startup message");
                }
                client.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").await.expect("the login reply is sent");
                // Reads until the client disconnects.
                while client.read(&mut message).await.is_ok_and(|bytes| bytes > 0) {}
            });
        }
    });
    port
}

#[tokio::test]
async fn connection_falls_back_to_plaintext_unless_verification_is_required() {
    let directory = tempfile::tempdir().expect("a directory");
    let key = rcgen::KeyPair::generate().expect("a key");
    let ca_pem = rcgen::CertificateParams::default().self_signed(&key).expect("signed").pem();
    let path = directory.path().join("ca.pem");
    std::fs::write(&path, ca_pem).expect("written");
    let path = path.to_str().expect("text").to_owned();
    let target = |encryption: PgTlsMode, port: u16| PgConnectParams {
        host: "127.0.0.1".to_owned(),
        port,
        database: "fdb".to_owned(),
        user: "baton".to_owned(),
        password: None,
        encryption,
        connect_timeout: Duration::from_secs(10),
    };
    let limits = DeadlineAndCancellation::detached(Duration::from_secs(20));
    let port = start_plaintext_server().await;
    for ca_file in [path.as_str(), "/nowhere/ca.pem"] {
        let verified = PgSession::open(&target(PgTlsMode::Verify(ca_file.to_owned()), port), &limits).await;
        assert!(verified.is_err(), "{ca_file}");
    }
    for encryption in [PgTlsMode::Off, PgTlsMode::Prefer] {
        PgSession::open(&target(encryption, port), &limits).await.expect("a plaintext connection is allowed");
    }
}

#[test]
fn server_version_strings_parse_to_version_numbers() {
    for (text, number) in [
        ("9.1.24", Some(90_124)),
        ("9.6", Some(90_600)),
        ("15.20 (Debian 15.20-0+deb12u1)", Some(150_020)),
        ("17beta1", Some(170_000)),
        ("", None),
    ] {
        assert_eq!(version_number(text), number, "{text}");
    }
}

/// Starts a server that speaks TLS with this certificate and accepts every login.
async fn start_tls_server(certificate: &rcgen::Certificate, key: &rcgen::KeyPair) -> u16 {
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("versions").with_no_client_auth();
    let config = config.with_single_cert(vec![certificate.der().clone()], key).expect("a certificate");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let mut message = vec![0; 8];
                client.read_exact(&mut message).await.expect("a request for TLS");
                client.write_all(b"S").await.expect("the acceptance of TLS is sent");
                // A client that rejects the certificate disconnects here.
                let Ok(mut client) = acceptor.accept(client).await else { return };
                let Ok(length) = client.read_u32().await else { return };
                message.resize(length as usize - 4, 0);
                client.read_exact(&mut message).await.expect("the whole startup message");
                client.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").await.expect("the login reply is sent");
                while client.read(&mut message).await.is_ok_and(|bytes| bytes > 0) {}
            });
        }
    });
    port
}

/// The test server uses a self-signed certificate like one from `openssl req -x509`. Such a certificate may have only a
/// Common Name and no Subject Alternative Name, as in the PostgreSQL manual's example.
#[tokio::test]
async fn self_signed_certificate_is_trusted_only_if_in_ca_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let self_signed = |names: Vec<String>| {
        let mut params = rcgen::CertificateParams::new(names).expect("names");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "127.0.0.1");
        let key = rcgen::KeyPair::generate().expect("a key");
        (params.self_signed(&key).expect("signed"), key)
    };
    let file = |name: &str, certificate: &rcgen::Certificate| {
        let path = directory.path().join(name);
        std::fs::write(&path, certificate.pem()).expect("written");
        path.to_str().expect("text").to_owned()
    };
    let other = file("other.pem", &self_signed(Vec::new()).0);
    for names in [vec!["127.0.0.1".to_owned()], Vec::new()] {
        let (certificate, key) = self_signed(names);
        let own = file("own.pem", &certificate);
        let target = |path: &str, port: u16| PgConnectParams {
            host: "127.0.0.1".to_owned(),
            port,
            database: "fdb".to_owned(),
            user: "baton".to_owned(),
            password: None,
            encryption: PgTlsMode::Verify(path.to_owned()),
            connect_timeout: Duration::from_secs(10),
        };
        let limits = DeadlineAndCancellation::detached(Duration::from_secs(20));
        let port = start_tls_server(&certificate, &key).await;
        PgSession::open(&target(&own, port), &limits).await.expect("the certificate in the CA file is trusted");
        let unverified = PgConnectParams { encryption: PgTlsMode::Prefer, ..target(&own, port) };
        PgSession::open(&unverified, &limits).await.expect("the certificate is not verified");
        match PgSession::open(&target(&other, port), &limits).await {
            Err(PgError::Certificate { reason, .. }) => assert!(reason.contains("CN=127.0.0.1"), "{reason}"),
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("a different certificate was trusted"),
        }
    }
}

#[tokio::test]
async fn reachable_address_is_chosen_when_host_name_has_several() {
    let unresponsive = UnresponsiveListener::start().await;
    let serving = tokio::net::TcpListener::bind("127.0.0.2:0").await.expect("a port");
    let address = serving.local_addr().expect("an address");
    let both = StaticDnsResolver(vec![unresponsive.address, address]);
    assert_eq!(pick_reachable_address(&both, "db", 5432).await.expect("one address is reachable"), Some(address.ip()));
    // No address is picked if the host name has only one, or if the host is a Unix socket path.
    assert_eq!(
        pick_reachable_address(&StaticDnsResolver(vec![unresponsive.address]), "db", 5432).await.expect("an address"),
        None
    );
    assert_eq!(
        pick_reachable_address(&StaticDnsResolver(Vec::new()), "/run/postgresql", 5432).await.expect("a path"),
        None
    );
}
