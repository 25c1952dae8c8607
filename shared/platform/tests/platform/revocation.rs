//! Tests certificate revocation on open and new connections.

use std::time::{Duration, SystemTime};

use baton_platform::ca::CertificateOptions;
use baton_platform::clock::ManualClock;
use baton_platform::identity::RevocationList;
use baton_platform::tls::{ReloadableTlsIdentity, TlsAcceptOptions};
use tokio::time::timeout;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::installation::*;

/// Builds a revocation list that covers all of the subject's certificates issued so far.
fn revoked(bearer: &str) -> (RevocationList, u64) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    (RevocationList::from_iter([(bearer.parse().unwrap(), now as i64 + 1)]), now + 1)
}

#[tokio::test]
async fn client_with_revoked_certificate_is_rejected_until_reissued() {
    let installation = TestPki::new();
    let coordinator = installation.coordinator();
    let server = TestGrpcServer::start(coordinator.clone(), TlsAcceptOptions::default()).await;
    let channel = connector(installation.agent()).channel(&server.address);
    let watching = HealthClient::new(channel.clone()).watch(HealthCheckRequest::default()).await;
    let mut watching = watching.unwrap().into_inner();
    watching.message().await.unwrap().expect("the initial health status");

    let (revoked, since) = revoked("agent/db1");
    coordinator.revoke(revoked);
    let ended = timeout(DEADLINE, watching.message()).await.expect("the stream ends after revocation");
    assert!(ended.is_err(), "{ended:?}");
    // Retry, because the first call may still use the closed connection and fail with a different error.
    wait_until("the call is rejected with the reason", async || {
        let status = call(channel.clone()).await.unwrap_err();
        status.message().starts_with("BTN-0335 the client certificate of baton://agent/db1 was revoked")
    })
    .await;
    call(connector(installation.tls("baton://agent/db2", &[])).channel(&server.address)).await.unwrap();

    let later = ManualClock::at_unix_ms(since * 1_000);
    let options = CertificateOptions { validity: Duration::from_secs(3_600) };
    let another = installation.path().join("another");
    installation.ca.issue_agent(&"db1".parse().unwrap(), &options, &later).unwrap().write(&another).unwrap();
    call(connector(ReloadableTlsIdentity::load(&another).unwrap()).channel(&server.address)).await.unwrap();
}

#[tokio::test]
async fn client_rejects_revoked_coordinator() {
    let installation = TestPki::new();
    let server = TestGrpcServer::start(installation.coordinator(), TlsAcceptOptions::default()).await;
    let agent = installation.agent();
    let connector = connector(agent.clone());
    call(connector.channel(&server.address)).await.unwrap();
    agent.revoke(revoked("coordinator/c1").0);
    let status = call(connector.channel(&server.address)).await.unwrap_err();
    assert!(error_chain(&status).contains("whose certificate was revoked"), "{}", error_chain(&status));
}
