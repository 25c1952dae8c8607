//! Tests which CAs are trusted during and after a CA rotation.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use baton_platform::address::HostPort;
use baton_platform::ca::{
    CaError, CaLedger, CaOptions, CaRotation, CaTrustState, CertificateAuthority, CertificateOptions,
    CertificateSigningDecision, EnrollmentInvitation, KeyAwaitingCertificate,
};
use baton_platform::clock::SystemClock;
use baton_platform::enrolment;
use baton_platform::identity::Identity;
use baton_platform::tls::{ReloadableTlsIdentity, TlsMaterial};
use baton_proto::v1::certificates_server::Certificates;
use baton_proto::v1::{AskReply, AskRequest, SignReply, SignRequest};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::installation::*;

const DAY: Duration = Duration::from_secs(86_400);

/// A test PKI whose CA is being replaced by a new CA, stored in the subdirectory `new`.
struct CaRotationFixture {
    installation: TestPki,
    rotation: Mutex<CaRotation>,
}

impl CaRotationFixture {
    fn begin() -> Self {
        let installation = TestPki::new();
        let options = CaOptions::named("test".parse().unwrap());
        let [old, new] = ["ca", "new"].map(|name| installation.path().join(name));
        let succession = CaRotation::begin(&old, &new, &options, &SystemClock::new()).unwrap();
        Self { installation, rotation: Mutex::new(succession) }
    }

    fn new_authority(&self) -> PathBuf {
        self.installation.path().join("new")
    }

    fn follow(&self, directory: &Path) -> bool {
        self.rotation.lock().unwrap().update_trust_bundle(directory).unwrap()
    }

    fn progress(&self, directory: &Path) -> (CaTrustState, usize) {
        let material = TlsMaterial::load(directory).unwrap();
        (self.rotation.lock().unwrap().progress(material.authorities()), material.authorities().len())
    }

    /// Reissues an identity's certificate with the new CA.
    fn renew(&self, identity: &str, addresses: &[&str], directory: &Path) {
        let addresses: Vec<String> = addresses.iter().map(|&address| address.to_owned()).collect();
        let (identity, options): (Identity, _) = (identity.parse().unwrap(), CertificateOptions::default());
        let authority = CertificateAuthority::open(&self.new_authority()).unwrap();
        authority.issue(identity, &addresses, &options, &SystemClock::new()).unwrap().replace(directory).unwrap();
    }

    fn end(&self) {
        self.rotation.lock().unwrap().finish(&self.new_authority()).unwrap();
    }
}

#[test]
fn host_trusts_old_and_new_ca_until_rotation_finishes() {
    let fixture = CaRotationFixture::begin();
    let db1 = fixture.installation.identity_directory("baton://agent/db1", &[]);
    assert_eq!(fixture.progress(&db1), (CaTrustState::Old, 1));
    assert!(fixture.follow(&db1) && !fixture.follow(&db1));
    assert_eq!(fixture.progress(&db1), (CaTrustState::Both, 2));
    fixture.renew("baton://agent/db1", &[], &db1);
    assert!(!fixture.follow(&db1));
    assert_eq!(fixture.progress(&db1), (CaTrustState::New, 2));
    // The agent db2 still has a certificate from the old CA, so it must keep trusting that CA even after the CA
    // rotation has finished.
    let db2 = fixture.installation.identity_directory("baton://agent/db2", &[]);
    fixture.end();
    assert!(fixture.follow(&db1) && fixture.follow(&db2) && !fixture.follow(&db2));
    assert_eq!([fixture.progress(&db1), fixture.progress(&db2)], [(CaTrustState::New, 1), (CaTrustState::Both, 2)]);
}

#[test]
fn forged_ca_rotation_record_is_ignored() {
    let fixture = CaRotationFixture::begin();
    let [db1, db2] = ["baton://agent/db1", "baton://agent/db2"]
        .map(|identity| fixture.installation.identity_directory(identity, &[]));
    fixture.follow(&db2);
    fixture.renew("baton://agent/db2", &[], &db2);
    let path = fixture.new_authority().join("succession.json");
    let mut forged: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    // Forge the record's `ends` signature, which finishes the CA rotation. The forgery is a copy of the valid `follows`
    // signature, which started the rotation.
    forged["ends"] = forged["follows"].clone();
    forged["follows"] = serde_json::json!([1, 2, 3]);
    std::fs::write(&path, forged.to_string()).unwrap();
    let forged = CaRotation::read(&fixture.new_authority()).unwrap().unwrap();
    assert!(!forged.update_trust_bundle(&db1).unwrap() && !forged.update_trust_bundle(&db2).unwrap());
    let other = TestPki::new();
    assert!(!fixture.follow(&other.identity_directory("baton://agent/db1", &[])), "of another installation");
}

#[test]
fn starting_ca_rotation_stops_old_ca_from_signing() {
    let fixture = CaRotationFixture::begin();
    let [old, new, third] = ["ca", "new", "third"].map(|name| fixture.installation.path().join(name));
    let begin = |old: &Path, new: &Path| {
        let options = CaOptions::named("test".parse().unwrap());
        CaRotation::begin(old, new, &options, &SystemClock::new())
    };
    assert_eq!(begin(&old, &new).unwrap(), *fixture.rotation.lock().unwrap());
    let refused = CertificateAuthority::open(&old).unwrap_err().to_string();
    assert!(refused.starts_with("BTN-0338 ") && refused.contains(new.to_str().unwrap()), "{refused}");
    assert!(matches!(begin(&old, &third), Err(CaError::Replaced { .. })), "the old CA has already been replaced");
    assert!(matches!(begin(&new, &third), Err(CaError::Rotation(_))), "the current rotation must finish first");
    fixture.end();
    begin(&new, &third).unwrap();
    let other = TestPki::new();
    let own = other.path().join("ca");
    assert!(matches!(begin(&own, &own), Err(CaError::Rotation(_))));
}

#[test]
fn interrupted_ca_rotation_resumes_on_next_call() {
    let installation = TestPki::new();
    let [old, new] = ["ca", "new"].map(|name| installation.path().join(name));
    let options = CaOptions::named("test".parse().unwrap());
    let begin = || CaRotation::begin(&old, &new, &options, &SystemClock::new()).unwrap();
    begin();
    // Simulate a rotation that was interrupted after writing only the new CA's key.
    let key = std::fs::read(new.join("ca-key.pem")).unwrap();
    for file in [old.join("replaced-by"), new.join("ca.pem"), new.join("succession.json")] {
        std::fs::remove_file(file).unwrap();
    }
    let mut succession = begin();
    assert_eq!(std::fs::read(new.join("ca-key.pem")).unwrap(), key);
    // Simulate a crash during `finish`: the old CA is recorded as retired, but `ca.pem` still lists both CAs.
    let both = std::fs::read(new.join("ca.pem")).unwrap();
    succession.finish(&new).unwrap();
    std::fs::write(new.join("ca.pem"), both).unwrap();
    assert!(begin().is_finished());
    assert_eq!(certificates(&new.join("ca.pem")).len(), 1);
}

#[test]
fn host_invited_during_rotation_trusts_both_cas() {
    let fixture = CaRotationFixture::begin();
    let authority = CertificateAuthority::open(&fixture.new_authority()).unwrap();
    let mut ledger = CaLedger::open(&fixture.new_authority()).unwrap();
    let (db7, c1): (Identity, HostPort) = ("baton://agent/db7".parse().unwrap(), "c1:7400".parse().unwrap());
    let (options, clock) = (CertificateOptions::default(), SystemClock::new());
    let line = authority.invite(&db7, &[], &[c1], &options, &mut ledger, &clock).unwrap();
    let credentials = EnrollmentInvitation::decode(&line).unwrap().credentials;
    let pending_key = KeyAwaitingCertificate::new(&credentials, &fixture.installation.path().join("db7")).unwrap();
    let answer = authority.process_request(pending_key.request(), &mut ledger, DAY * 90, &clock).unwrap();
    let CertificateSigningDecision::Signed(issued) = answer else { panic!("refused") };
    let directory = fixture.installation.path().join("joined");
    pending_key.accept_certificate(issued.certificate_pem(), SystemTime::now()).unwrap().write(&directory).unwrap();
    assert_eq!(fixture.progress(&directory), (CaTrustState::New, 2));
}

/// A fake coordinator that signs with the new CA and relays the rotation record.
struct FakeRotationCoordinator(Arc<CaRotationFixture>);

#[async_trait::async_trait]
impl Certificates for FakeRotationCoordinator {
    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        let succession = self.0.rotation.lock().unwrap().to_json().into();
        let Some(request) = request.into_inner().request else {
            return Ok(Response::new(AskReply { succession, ..AskReply::default() }));
        };
        let directory = self.0.new_authority();
        let (authority, mut ledger) =
            (CertificateAuthority::open(&directory).unwrap(), CaLedger::open(&directory).unwrap());
        let answer = authority.process_request(&request, &mut ledger, DAY * 90, &SystemClock::new()).unwrap();
        let CertificateSigningDecision::Signed(issued) = answer else { panic!("refused") };
        let certificate = issued.certificate_pem().to_owned();
        Ok(Response::new(AskReply { certificate, succession, ..AskReply::default() }))
    }

    async fn sign(&self, _: Request<SignRequest>) -> Result<Response<SignReply>, Status> {
        Err(Status::unimplemented("not here"))
    }
}

#[tokio::test]
async fn renewal_loop_completes_ca_rotation_automatically() {
    let fixture = Arc::new(CaRotationFixture::begin());
    let addresses = ["127.0.0.1"];
    let c1 = fixture.installation.identity_directory("baton://coordinator/c1", &addresses);
    // Make the coordinator trust the new CA first, before that CA issues any certificate.
    fixture.follow(&c1);
    let server = ReloadableTlsIdentity::load(&c1).unwrap();
    let address = serve_certificates(server.clone(), FakeRotationCoordinator(fixture.clone())).await;

    let (tls, stop) = (fixture.installation.agent(), CancellationToken::new());
    let every = Duration::from_millis(10);
    let coordinators = move || vec![address.clone()];
    tokio::spawn(enrolment::run_renewal_loop(tls.clone(), connector(tls.clone()), coordinators, every, stop.clone()));
    let has_progress = |wanted: (CaTrustState, usize)| {
        let (material, succession) = (tls.material(), fixture.rotation.lock().unwrap());
        (succession.progress(material.authorities()), material.authorities().len()) == wanted
    };
    wait_until("the agent has a certificate from the new CA", async || has_progress((CaTrustState::New, 2))).await;
    fixture.renew("baton://coordinator/c1", &addresses, &c1);
    server.reload();
    fixture.end();
    wait_until("the agent trusts only the new CA", async || has_progress((CaTrustState::New, 1))).await;
    stop.cancel();
}
