//! Tests for certificate enrollment: what the CA signs, and that relays cannot tamper with requests.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use baton_platform::address::HostPort;
use baton_platform::ca::{
    CaError, CaLedger, CertificateOptions, CertificateSigningDecision, CertificateSigningRejection,
    EnrollmentInvitation, KeyAwaitingCertificate,
};
use baton_platform::clock::{Clock, ManualClock, SystemClock};
use baton_platform::enrolment;
use baton_platform::identity::Identity;
use baton_platform::tls::{PemCredentials, ReloadableTlsIdentity, TlsMaterial};
use baton_proto::v1::certificates_server::Certificates;
use baton_proto::v1::{AskReply, AskRequest, CertificateRequest, SignReply, SignRequest};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::installation::*;

const DAY: Duration = Duration::from_secs(86_400);

fn parse_identity(text: &str) -> Identity {
    text.parse().unwrap()
}

impl TestPki {
    fn ledger(&self) -> CaLedger {
        CaLedger::open(&self.path().join("ca")).unwrap()
    }

    fn invite(&self, invitee: &str, addresses: &[&str], coordinators: &[HostPort]) -> String {
        let addresses: Vec<String> = addresses.iter().map(|&address| address.to_owned()).collect();
        let options = CertificateOptions { validity: DAY };
        let (mut ledger, clock) = (self.ledger(), SystemClock::new());
        self.ca
            .invite(&parse_identity(invitee), &addresses, coordinators, &options, &mut ledger, &clock)
            .unwrap()
            .as_str()
            .to_owned()
    }

    fn answer(&self, request: &CertificateRequest) -> Result<String, CertificateSigningRejection> {
        match self.ca.process_request(request, &mut self.ledger(), DAY * 90, &SystemClock::new()).unwrap() {
            CertificateSigningDecision::Signed(issued) => Ok(issued.certificate_pem().to_owned()),
            CertificateSigningDecision::Refused(refusal) => Err(refusal),
        }
    }
}

fn example_coordinators() -> [HostPort; 1] {
    ["c1.example.org:7400".parse().unwrap()]
}

#[test]
fn enrollment_invitation_can_be_reused_only_with_same_private_key() {
    let installation = TestPki::new();
    let token = installation.invite("baton://agent/db1", &[], &example_coordinators());
    // Simulate a line break inserted by a chat client.
    let (begin, end) = token.split_at(100);
    let invitation = EnrollmentInvitation::decode(&format!(" {begin}\n{end}\n")).unwrap();
    assert_eq!(invitation.coordinators, example_coordinators());
    let [first, second] = ["first", "second"].map(|dir_name| installation.path().join(dir_name));

    let pending_key = KeyAwaitingCertificate::new(&invitation.credentials, &first).unwrap();
    assert_eq!(*pending_key.identity(), parse_identity("baton://agent/db1"));
    installation.answer(pending_key.request()).unwrap();
    // Simulate a lost response: the CA signed the request, but the host never got the certificate. The restarted host
    // sends the request again with the same key.
    let again = KeyAwaitingCertificate::new(&invitation.credentials, &first).unwrap();
    let answer = installation.answer(again.request()).unwrap();
    again.accept_certificate(&answer, SystemTime::now()).unwrap().write(&installation.path().join("db1")).unwrap();
    let made = TlsMaterial::load(&installation.path().join("db1")).unwrap();
    assert_eq!(*made.identity(), parse_identity("baton://agent/db1"));

    let other = KeyAwaitingCertificate::new(&invitation.credentials, &second).unwrap();
    let refused = installation.answer(other.request()).unwrap_err();
    assert_eq!(refused, CertificateSigningRejection::Used(parse_identity("baton://agent/db1")));
    // Delete the CA's ledger of issued certificates. The CA then cannot know whether the invitation was already used.
    std::fs::remove_file(installation.path().join("ca/issued.jsonl")).unwrap();
    assert_eq!(
        installation.answer(pending_key.request()).unwrap_err(),
        CertificateSigningRejection::Unknown(parse_identity("baton://agent/db1"))
    );
}

#[test]
fn truncated_or_damaged_invitation_is_rejected() {
    let installation = TestPki::new();
    let coordinators = ["c1.example.org:7400", "c2.example.org:7400"].map(|text| text.parse::<HostPort>().unwrap());
    let token = installation.invite("baton://agent/db1", &[], &coordinators);
    assert_eq!(EnrollmentInvitation::decode(&token).unwrap().coordinators, coordinators);
    let key_ends = token.find('@').unwrap();
    for broken in [
        token[..token.len() - 2].to_owned(),
        token[..token.len() - ",c2.example.org:7400".len()].to_owned(),
        token.replace("c2.example.org", "<c2.example.org>"),
        format!("{}{}", &token[..300], &token[340..]),
        format!("{}{}", &token[..key_ends - 40], &token[key_ends..]),
    ] {
        let Err(refused) = EnrollmentInvitation::decode(&broken) else {
            panic!("a damaged invitation was accepted: {broken}")
        };
        let refused = refused.to_string();
        assert!(refused.starts_with("BTN-0326 ") && refused.contains("truncated or altered in transit"), "{refused}");
    }

    // Build an invitation in the old format, whose certificate does not list the coordinator addresses.
    let directory = installation.identity_directory("baton://invited/agent/db1", &[]);
    let [ca, certificate, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| {
        let pem = std::fs::read_to_string(directory.join(name)).unwrap();
        pem.lines().filter(|token| !token.starts_with("-----")).collect::<String>()
    });
    let token = format!("baton1.{ca}.{certificate}.{key}@c1.example.org:7400");
    assert_eq!(EnrollmentInvitation::decode(&token).unwrap().coordinators, example_coordinators());
}

#[test]
fn pasted_invitation_is_parsed_despite_line_wrapping_and_quotes() {
    let installation = TestPki::new();
    let coordinators = ["c1.example.org:7400", "c2.example.org:7400"].map(|text| text.parse::<HostPort>().unwrap());
    let token = installation.invite("baton://agent/db1", &[], &coordinators);
    let narrow: Vec<&str> = token.as_bytes().chunks(30).map(|part| std::str::from_utf8(part).unwrap()).collect();
    for carried in [
        narrow.join("\n"),
        format!("> {}\r\n", narrow.join("\r\n> ")),
        format!("From ops@example.org:\nbaton-agent join \"{token}\"\n"),
        format!("“{token}”\n"),
    ] {
        let read = enrolment::read_pasted_invitation(&mut carried.as_bytes(), || {}).unwrap();
        assert_eq!(EnrollmentInvitation::decode(&read).unwrap().coordinators, coordinators, "{carried}");
    }
    let cut = format!("{}\n\nand more\n", &token[..token.len() - 25]);
    let read = enrolment::read_pasted_invitation(&mut cut.as_bytes(), || {}).unwrap();
    assert!(EnrollmentInvitation::decode(&read).is_err() && !read.contains("and more"), "{read}");
}

#[test]
fn tampered_certificate_request_or_response_is_rejected() {
    let (installation, other) = (TestPki::new(), TestPki::new());
    let pending_key = |installation: &TestPki, invitee: &str, addresses: &[&str]| {
        let present = PemCredentials::read(&installation.identity_directory(invitee, addresses)).unwrap();
        let next = installation.path().join(format!("next-{}", invitee.replace('/', "-")));
        KeyAwaitingCertificate::new(&present, &next).unwrap()
    };
    let [db1, db2] = ["baton://agent/db1", "baton://agent/db2"].map(|invitee| pending_key(&installation, invitee, &[]));
    let (good, thief) = (db1.request(), db2.request());
    let swapped = [
        ("another key", CertificateRequest { request: thief.request.clone(), ..good.clone() }),
        (
            "another key, signed by its own",
            CertificateRequest { request: thief.request.clone(), signature: thief.signature.clone(), ..good.clone() },
        ),
        ("another name", CertificateRequest { certificate: thief.certificate.clone(), ..good.clone() }),
        ("of another authority", pending_key(&other, "baton://agent/db1", &[]).request().clone()),
        ("nothing", CertificateRequest::default()),
    ];
    for (case, request) in swapped {
        assert!(
            matches!(installation.answer(&request), Err(CertificateSigningRejection::Unauthenticated(_))),
            "{case}"
        );
    }
    let (answer, another) = (installation.answer(good).unwrap(), installation.answer(thief).unwrap());
    let foreign = other.answer(pending_key(&other, "baton://agent/db1", &[]).request()).unwrap();
    db1.accept_certificate(&answer, SystemTime::now()).unwrap();
    for wrong in [another.as_str(), foreign.as_str(), "nonsense"] {
        assert!(matches!(db1.accept_certificate(wrong, SystemTime::now()), Err(CaError::InvalidResponse(_))));
    }
    assert!(matches!(db1.accept_certificate(&answer, SystemTime::now() + DAY * 91), Err(CaError::InvalidResponse(_))));
}

#[test]
fn renewed_certificate_keeps_its_identity_and_addresses() {
    let installation = TestPki::new();
    let directory = installation.identity_directory("baton://coordinator/c1", &["c1.example.org", "10.1.2.3", "::1"]);
    let pending_key = KeyAwaitingCertificate::new(&PemCredentials::read(&directory).unwrap(), &directory).unwrap();
    let ask = |clock: &ManualClock| {
        installation.ca.process_request(pending_key.request(), &mut installation.ledger(), DAY * 90, clock).unwrap()
    };
    let clock = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms());
    let CertificateSigningDecision::Signed(issued) = ask(&clock) else { panic!("refused") };
    let renewed = installation.path().join("renewed");
    pending_key.accept_certificate(issued.certificate_pem(), SystemTime::now()).unwrap().write(&renewed).unwrap();
    let names = |directory: &PathBuf| {
        let der = certificates(&directory.join("cert.pem")).remove(0);
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        format!("{:?}", certificate.subject_alternative_name().unwrap().unwrap().value)
    };
    assert_eq!(names(&renewed), names(&directory));
    clock.advance_ms(366 * 86_400_000);
    assert!(matches!(
        ask(&clock),
        CertificateSigningDecision::Refused(CertificateSigningRejection::Unauthenticated(_))
    ));
}

#[test]
fn coordinator_certificate_matches_only_listed_addresses() {
    let installation = TestPki::new();
    let directory = installation.identity_directory("baton://coordinator/c1", &["c1.example.org", "10.1.2.3"]);
    let is_for = |host: &str| TlsMaterial::is_valid_for_host(&directory, host).unwrap();
    assert!(["c1.example.org", "10.1.2.3"].into_iter().all(is_for));
    assert!(!["c2.example.org", "10.1.2.4", "no name"].into_iter().any(is_for));
}

#[test]
fn operator_certificate_is_not_renewed_automatically() {
    let installation = TestPki::new();
    let directory = installation.identity_directory("baton://operator/ana?role=viewer", &[]);
    let pending_key = KeyAwaitingCertificate::new(&PemCredentials::read(&directory).unwrap(), &directory).unwrap();
    let refused = installation.answer(pending_key.request()).unwrap_err().to_string();
    assert!(
        refused.contains("the certificate of baton://operator/ana?role=viewer must be renewed manually"),
        "{refused}"
    );
}

#[test]
fn interrupted_certificate_renewal_leaves_usable_identity() {
    let installation = TestPki::new();
    let directory = installation.identity_directory("baton://agent/db1", &[]);
    let old_key = std::fs::read(directory.join("key.pem")).unwrap();
    let pending_key = KeyAwaitingCertificate::new(&PemCredentials::read(&directory).unwrap(), &directory).unwrap();
    let new_key = std::fs::read(directory.join("next-key.pem")).unwrap();
    // The directory must still load while the new key waits for its certificate. The old key is still in use.
    TlsMaterial::load(&directory).unwrap();
    let answer = installation.answer(pending_key.request()).unwrap();
    std::fs::write(directory.join("cert.pem"), &answer).unwrap();
    TlsMaterial::load(&directory).unwrap();
    pending_key.accept_certificate(&answer, SystemTime::now()).unwrap().replace(&directory).unwrap();
    assert!(!directory.join("next-key.pem").exists());
    assert_eq!(std::fs::read(directory.join("key.pem")).unwrap(), new_key);
    assert_ne!(old_key, new_key);
    TlsMaterial::load(&directory).unwrap();
}

/// A fake coordinator that signs certificate requests directly.
struct FakeSigningCoordinator {
    installation: Arc<TestPki>,
    request_count: Mutex<usize>,
}

#[async_trait::async_trait]
impl Certificates for FakeSigningCoordinator {
    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        let request = request.into_inner().request.unwrap_or_default();
        let mut request_count = self.request_count.lock().unwrap();
        *request_count += 1;
        // Leave the first request pending, as if the CA host had not fetched it yet.
        if *request_count == 1 {
            return Ok(Response::new(AskReply::default()));
        }
        Ok(Response::new(match self.installation.answer(&request) {
            Ok(certificate) => AskReply { certificate, ..AskReply::default() },
            Err(refusal) => AskReply { refusal: refusal.to_string(), ..AskReply::default() },
        }))
    }

    async fn sign(&self, _: Request<SignRequest>) -> Result<Response<SignReply>, Status> {
        Err(Status::unimplemented("not here"))
    }
}

async fn start_fake_coordinator(installation: &Arc<TestPki>) -> HostPort {
    let coordinator = FakeSigningCoordinator { installation: installation.clone(), request_count: Mutex::default() };
    serve_certificates(installation.coordinator(), coordinator).await
}

#[tokio::test]
async fn invitation_cannot_be_reused_to_enroll_a_different_key() {
    let installation = Arc::new(TestPki::new());
    let address = start_fake_coordinator(&installation).await;
    let token = installation.invite("baton://agent/db1", &[], std::slice::from_ref(&address));
    let directory = installation.path().join("joined");
    let mut messages = Vec::new();
    let mut join = async |kind: &str, directory: &PathBuf| {
        enrolment::join(&token, kind, directory, |waits| messages.push(waits.to_owned())).await
    };
    assert!(matches!(join("coordinator", &directory).await, Err(CaError::Invitation(_))));
    let joined = join("agent", &directory).await.unwrap();
    assert_eq!((joined.identity, joined.coordinators), (parse_identity("baton://agent/db1"), vec![address.clone()]));
    assert_eq!(*TlsMaterial::load(&directory).unwrap().identity(), parse_identity("baton://agent/db1"));
    // Enrolling again with the same token and directory changes nothing. Enrolling in another directory generates a
    // second key, and the CA refuses to issue a certificate for it.
    join("agent", &directory).await.unwrap();
    let refused = join("agent", &installation.path().join("elsewhere")).await.unwrap_err().to_string();
    assert!(refused.starts_with("BTN-0329 "), "{refused}");
    let taken = installation.identity_directory("baton://agent/db2", &[]);
    assert!(matches!(join("agent", &taken).await, Err(CaError::Exists(_))));
    assert!(messages.iter().all(|waits| waits.contains("baton ca sign")) && !messages.is_empty(), "{messages:?}");
}

#[test]
fn agent_on_coordinator_host_gets_separate_identity_directory() {
    let installation = TestPki::new();
    let at = |name: &str| installation.path().join(name);
    let dir_name = |kind: &str| enrolment::default_identity_dir(&at("agent.toml"), kind);
    assert_eq!(dir_name("agent"), at("identity"), "the host has none yet");
    std::fs::rename(installation.identity_directory("baton://coordinator/c1", &["127.0.0.1"]), at("identity")).unwrap();
    assert_eq!([dir_name("agent"), dir_name("coordinator")], [at("agent-identity"), at("identity")]);
}

#[tokio::test]
async fn enrollment_error_shows_invitation_validity_period_if_clock_is_wrong() {
    let installation = TestPki::new();
    let (invitee, options) = (parse_identity("baton://agent/db1"), CertificateOptions { validity: DAY });
    // Give the CA a clock that is nine days ahead of the host's, so that the invitation is not yet valid on the host.
    let clock = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() + 9 * 86_400_000);
    let token = installation
        .ca
        .invite(&invitee, &[], &example_coordinators(), &options, &mut installation.ledger(), &clock)
        .unwrap();
    let refused = enrolment::join(&token, "agent", &installation.path().join("db1"), |_| {}).await.unwrap_err();
    assert!(matches!(refused, CaError::Outdated { .. }), "{refused}");
}

#[tokio::test]
async fn enrolling_with_new_invitation_discards_old_pending_key() {
    let installation = Arc::new(TestPki::new());
    let address = start_fake_coordinator(&installation).await;
    let directory = installation.path().join("db1");
    let before = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() - 40 * 86_400_000);
    let host = "db1".parse().unwrap();
    let issued = installation.ca.issue_agent(&host, &CertificateOptions { validity: DAY * 90 }, &before).unwrap();
    issued.write(&directory).unwrap();
    KeyAwaitingCertificate::new(&PemCredentials::read(&directory).unwrap(), &directory).unwrap();
    let next = directory.join("next-key.pem");
    std::fs::File::options().write(true).open(&next).unwrap().set_modified(SystemTime::now() - DAY * 9).unwrap();
    let waited = std::fs::read(&next).unwrap();

    let token = installation.invite("baton://agent/db1", &[], std::slice::from_ref(&address));
    enrolment::join(&token, "agent", &directory, |_| {}).await.unwrap();
    assert_ne!(std::fs::read(directory.join("key.pem")).unwrap(), waited);
    TlsMaterial::load(&directory).unwrap();
}

#[tokio::test]
async fn certificate_is_renewed_automatically_after_one_third_of_its_lifetime() {
    let installation = Arc::new(TestPki::new());
    let address = start_fake_coordinator(&installation).await;
    let directory = installation.path().join("db1");
    let before = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() - 40 * 86_400_000);
    let host = "db1".parse().unwrap();
    let issued = installation.ca.issue_agent(&host, &CertificateOptions { validity: DAY * 90 }, &before).unwrap();
    issued.write(&directory).unwrap();
    let tls = ReloadableTlsIdentity::load(&directory).unwrap();
    let (old, stop) = (tls.certificate_ends_unix_s(), CancellationToken::new());
    let every = Duration::from_millis(10);
    let coordinators = move || vec![address.clone()];
    let renewal_task =
        enrolment::run_renewal_loop(tls.clone(), connector(tls.clone()), coordinators, every, stop.clone());
    let renewal_task = tokio::spawn(renewal_task);
    wait_until("another certificate is in use", async || tls.certificate_ends_unix_s() > old).await;
    assert!(!tls.material().is_renewal_due(SystemTime::now()));
    stop.cancel();
    renewal_task.await.unwrap();
}
