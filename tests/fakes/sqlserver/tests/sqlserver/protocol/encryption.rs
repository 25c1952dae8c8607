//! Tests every combination of client and server encryption settings.

use baton_sqlserver::tds::ServerEncryptionMode;
use tiberius::{AuthMethod, Client, Config, EncryptionLevel};
use tokio::net::TcpStream;
use tokio_util::compat::{Compat, TokioAsyncWriteCompatExt as _};

use super::stub_engine::{PASSWORD, StubEngineEvent, StubTdsServer, USER};
use crate::test_ca::TestCertificateAuthority;

pub type TiberiusClient = Client<Compat<TcpStream>>;

pub fn config(instance: &StubTdsServer, level: EncryptionLevel) -> Config {
    let mut config = Config::new();
    config.host("localhost");
    config.port(instance.address.port());
    config.authentication(AuthMethod::sql_server(USER, PASSWORD));
    config.application_name("a test");
    config.encryption(level);
    config
}

pub async fn connect(instance: &StubTdsServer, config: Config) -> tiberius::Result<TiberiusClient> {
    let socket = TcpStream::connect(instance.address).await.unwrap();
    socket.set_nodelay(true).unwrap();
    Client::connect(config, socket.compat_write()).await
}

/// Connects without TLS.
pub async fn connect_plain(instance: &StubTdsServer) -> TiberiusClient {
    connect(instance, config(instance, EncryptionLevel::NotSupported)).await.unwrap()
}

pub async fn select_one(client: &mut TiberiusClient) -> i32 {
    let row = client.simple_query("SELECT 1").await.unwrap().into_row().await.unwrap().unwrap();
    row.try_get::<i32, _>(0).unwrap().unwrap()
}

fn last_login_was_encrypted(instance: &StubTdsServer) -> bool {
    let of = |event: &StubEngineEvent| match event {
        StubEngineEvent::LoggedIn(_, login) => Some(login.encrypted),
        _ => None,
    };
    instance.engine.events().iter().rev().find_map(of).expect("a client logged in")
}

/// Returns whether the whole session is encrypted, or `None` if the login fails.
async fn negotiate_encryption(server: ServerEncryptionMode, client: EncryptionLevel) -> Option<bool> {
    let authority = TestCertificateAuthority::new();
    let instance = StubTdsServer::start(server, Some(authority.server())).await;
    let mut config = config(&instance, client);
    config.trust_cert_ca(authority.certificate.path().to_str().unwrap());
    match connect(&instance, config).await {
        Ok(mut client) => {
            assert_eq!(select_one(&mut client).await, 1);
            // A second request must work like the first.
            assert_eq!(select_one(&mut client).await, 1);
            Some(last_login_was_encrypted(&instance))
        }
        Err(_) => {
            assert!(instance.engine.sessions().is_empty());
            None
        }
    }
}

#[tokio::test]
async fn encryption_negotiation_matches_tds_specification() {
    use EncryptionLevel::{NotSupported, Off, On, Required, Strict};
    let expected = [
        (ServerEncryptionMode::Available, Off, Some(false)),
        (ServerEncryptionMode::Available, On, Some(true)),
        (ServerEncryptionMode::Available, NotSupported, Some(false)),
        (ServerEncryptionMode::Available, Required, Some(true)),
        (ServerEncryptionMode::Available, Strict, Some(true)),
        (ServerEncryptionMode::Forced, Off, Some(true)),
        (ServerEncryptionMode::Forced, On, Some(true)),
        (ServerEncryptionMode::Forced, NotSupported, None),
        (ServerEncryptionMode::Forced, Required, Some(true)),
        (ServerEncryptionMode::Forced, Strict, Some(true)),
        // This login fails, because tiberius starts TLS even though the server does not support it.
        (ServerEncryptionMode::None, Off, None),
        (ServerEncryptionMode::None, On, None),
        (ServerEncryptionMode::None, NotSupported, Some(false)),
        (ServerEncryptionMode::None, Required, None),
        (ServerEncryptionMode::None, Strict, None),
    ];
    for (server, client, outcome) in expected {
        assert_eq!(negotiate_encryption(server, client).await, outcome, "server {server:?}, client {client:?}");
    }
}

#[tokio::test]
async fn client_rejects_certificate_from_untrusted_ca() {
    let (ours, other) = (TestCertificateAuthority::new(), TestCertificateAuthority::new());
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, Some(ours.server())).await;
    for level in [EncryptionLevel::Required, EncryptionLevel::Strict] {
        let mut config = config(&instance, level);
        config.trust_cert_ca(other.certificate.path().to_str().unwrap());
        let error = connect(&instance, config).await.unwrap_err();
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    assert_eq!(instance.engine.events(), []);
}

#[tokio::test]
async fn client_rejects_certificate_with_wrong_hostname() {
    let authority = TestCertificateAuthority::new();
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, Some(authority.server())).await;
    let mut config = config(&instance, EncryptionLevel::Required);
    config.host("elsewhere");
    config.trust_cert_ca(authority.certificate.path().to_str().unwrap());
    let error = connect(&instance, config).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[tokio::test]
async fn instance_generates_self_signed_certificate_if_none_is_configured() {
    let instance = StubTdsServer::start(ServerEncryptionMode::Forced, None).await;
    let mut config = config(&instance, EncryptionLevel::Required);
    config.trust_cert();
    assert_eq!(select_one(&mut connect(&instance, config).await.unwrap()).await, 1);
}

/// This test makes many logins in order to trigger a race. The client's first TLS record after the handshake may arrive
/// in the same read as its last handshake record. Only the handshake record is wrapped in a TDS packet, so the server
/// must check each record separately.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_logins_succeed_in_every_encryption_mode() {
    let authority = TestCertificateAuthority::new();
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, Some(authority.server())).await;
    for level in
        [EncryptionLevel::Off, EncryptionLevel::Required, EncryptionLevel::Strict, EncryptionLevel::NotSupported]
    {
        let logins = (0..25).map(|_| {
            let mut config = config(&instance, level);
            config.trust_cert_ca(authority.certificate.path().to_str().unwrap());
            async { select_one(&mut connect(&instance, config).await.unwrap()).await }
        });
        assert_eq!(futures::future::join_all(logins).await, [1; 25], "{level:?}");
    }
}
