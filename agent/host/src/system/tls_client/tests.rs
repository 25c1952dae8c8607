//! These tests use real TLS servers with certificates made here.

use std::{sync::Arc, time::Duration};

use baton_model::outcome::DryRunObservation;
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use crate::test_binder::action;
use crate::test_support::ActionTestFixture;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A private CA, as a customer would have.
struct PrivateTestCa {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, format!("page of {name}"));
    params
}

impl PrivateTestCa {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    fn issue_server_certificate(&self, params: CertificateParams) -> TestHttpsServer {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        TestHttpsServer { certificate, key }
    }
}

/// A component's HTTPS endpoint.
struct TestHttpsServer {
    certificate: Certificate,
    key: KeyPair,
}

impl TestHttpsServer {
    /// Starts serving HTTPS with the given TLS versions, and returns the port and the server task.
    async fn serve(self, versions: &[&'static rustls::SupportedProtocolVersion]) -> (u16, JoinHandle<()>) {
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(self.key.serialize_der()));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![self.certificate.der().clone()], key)
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serving = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut request = vec![0; 1024];
                let read = stream.read(&mut request).await.unwrap();
                assert!(request[..read].starts_with(b"GET /monitor HTTP/1.1\r\n"));
                let answer = "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nrunning";
                stream.write_all(answer.as_bytes()).await.unwrap();
                let _ = stream.shutdown().await;
            }
        });
        (port, serving)
    }
}

async fn observe_http(fixture: &ActionTestFixture, params: Value) -> Result<String, String> {
    match action("wait.http", params).observe(&fixture.context("1", TEST_TIMEOUT)).await.unwrap() {
        DryRunObservation::InPlace { note } => Ok(note),
        DryRunObservation::Differs { change } => Err(change),
        DryRunObservation::CannotTell { why: reason } => panic!("{reason}"),
    }
}

#[tokio::test]
async fn https_check_verifies_ca_file_and_host_name() {
    let fixture = ActionTestFixture::new();
    let authority = PrivateTestCa::new("Example Authority");
    let ca_file = fixture.file("ca.pem", authority.certificate.pem());
    let others = ["Other Authority", "Example Authority"]
        .map(|name| (name, fixture.file(name, PrivateTestCa::new(name).certificate.pem())));
    for versions in [&[&rustls::version::TLS13], &[&rustls::version::TLS12]] {
        let (port, serving) = authority.issue_server_certificate(params("localhost")).serve(versions).await;
        let url = format!("https://localhost:{port}/monitor");
        let request = |ca_file: &str| json!({ "url": url, "ca_file": ca_file, "body_contains": "running" });
        assert_eq!(observe_http(&fixture, request(&ca_file)).await, Ok(format!("{url} returned status 200")));

        for (name, other) in &others {
            let reason =
                if *name == "Other Authority" { "signed by an unknown CA" } else { "does not match the trusted CA" };
            let error = observe_http(&fixture, request(other)).await.unwrap_err();
            for part in [reason, "requested name localhost", "issued for localhost", "signed by CN=Example Authority"] {
                assert!(error.contains(part), "{part}: {error}");
            }
        }
        let elsewhere = format!("https://127.0.0.1:{port}/monitor");
        let error = observe_http(&fixture, json!({ "url": elsewhere, "ca_file": ca_file })).await.unwrap_err();
        assert!(error.contains("host name mismatch (requested name 127.0.0.1; issued for localhost,"), "{error}");
        serving.abort();
    }
}

#[tokio::test]
async fn https_check_uses_system_cas_unless_verify_is_false() {
    let fixture = ActionTestFixture::new();
    let key = KeyPair::generate().unwrap();
    let own = TestHttpsServer { certificate: params("127.0.0.1").self_signed(&key).unwrap(), key };
    let pem = fixture.file("own.pem", own.certificate.pem());
    let (port, _serving) = own.serve(rustls::ALL_VERSIONS).await;
    let url = format!("https://127.0.0.1:{port}/monitor");
    let error = observe_http(&fixture, json!({ "url": url })).await.unwrap_err();
    let reason = match baton_platform::system_roots::roots().is_ok() {
        true => "signed by an unknown CA",
        false => "set ca_file",
    };
    assert!(error.contains(reason), "{error}");
    let success = Ok(format!("{url} returned status 200"));
    assert_eq!(observe_http(&fixture, json!({ "url": url, "verify": false })).await, success);
    assert_eq!(
        observe_http(&fixture, json!({ "url": url, "ca_file": pem })).await,
        success,
        "a self-signed certificate is its own CA"
    );
}

/// `openssl req -x509` creates a self-signed CA certificate like the one in this test.
#[tokio::test]
async fn self_signed_ca_certificate_is_accepted_when_pinned() {
    let fixture = ActionTestFixture::new();
    let make_server = |name: &str| {
        let (mut params, key) = (params(name), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        TestHttpsServer { certificate: params.self_signed(&key).unwrap(), key }
    };
    let (own, other) =
        (make_server("127.0.0.1"), fixture.file("other.pem", make_server("127.0.0.1").certificate.pem()));
    let pem = fixture.file("own.pem", own.certificate.pem());
    let (port, _serving) = own.serve(rustls::ALL_VERSIONS).await;
    let request =
        |host: &str, ca_file: &str| json!({ "url": format!("https://{host}:{port}/monitor"), "ca_file": ca_file });
    let success = Ok(format!("https://127.0.0.1:{port}/monitor returned status 200"));
    assert_eq!(observe_http(&fixture, request("127.0.0.1", &pem)).await, success);
    let error = observe_http(&fixture, request("127.0.0.1", &other)).await.unwrap_err();
    assert!(error.contains("only if ca_file contains this exact certificate"), "{error}");
    let error = observe_http(&fixture, request("localhost", &pem)).await.unwrap_err();
    assert!(error.contains("host name mismatch (requested name localhost"), "{error}");
}

#[tokio::test]
async fn expired_certificate_error_shows_expiry_date() {
    let fixture = ActionTestFixture::new();
    let authority = PrivateTestCa::new("Example Authority");
    let ca_file = fixture.file("ca.pem", authority.certificate.pem());
    let mut old = params("localhost");
    (old.not_before, old.not_after) = (rcgen::date_time_ymd(2020, 1, 1), rcgen::date_time_ymd(2021, 2, 3));
    let (port, _serving) = authority.issue_server_certificate(old).serve(rustls::ALL_VERSIONS).await;
    let url = format!("https://localhost:{port}/monitor");
    let error = observe_http(&fixture, json!({ "url": url, "ca_file": ca_file })).await.unwrap_err();
    assert!(error.contains("it has expired") && error.contains("valid until Feb  3 "), "{error}");
}

#[tokio::test]
async fn plaintext_port_and_empty_ca_file_have_distinct_errors() {
    let fixture = ActionTestFixture::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://127.0.0.1:{}/", listener.local_addr().unwrap().port());
    let plain = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        listener
    });
    let error = observe_http(&fixture, json!({ "url": url, "verify": false })).await.unwrap_err();
    assert!(error.contains("TLS handshake failed"), "{error}");
    let _listener = plain.await.unwrap();
    let empty = fixture.file("empty.pem", "");
    let error = observe_http(&fixture, json!({ "url": url, "ca_file": empty })).await.unwrap_err();
    assert!(error.contains(&format!("cannot use CA file {empty}: the file contains no certificate")), "{error}");
}

#[tokio::test]
async fn https_check_trusts_system_cas_outside_debians_bundle() {
    let (fixture, ca) = (ActionTestFixture::new(), PrivateTestCa::new("site"));
    let (port, _serving) = ca.issue_server_certificate(params("127.0.0.1")).serve(rustls::ALL_VERSIONS).await;
    // The trust store is cached for the whole process, so another process runs the check.
    let mut helper = tokio::process::Command::new(std::env::current_exe().unwrap());
    helper.args(["--ignored", "helper_process_runs_https_check"]);
    helper.env("SSL_CERT_FILE", fixture.file("ca.pem", ca.certificate.pem()));
    let output = helper.env("BATON_TEST_URL", format!("https://127.0.0.1:{port}/monitor")).output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[tokio::test]
#[ignore = "helper process for another test"]
async fn helper_process_runs_https_check() {
    let url = std::env::var("BATON_TEST_URL").unwrap();
    observe_http(&ActionTestFixture::new(), json!({ "url": url })).await.unwrap();
}
