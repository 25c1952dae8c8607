//! Tests that the CA machine fetches pending certificate requests from coordinators and returns valid certificates.

use std::{
    io::{BufRead as _, BufReader},
    time::{Duration, Instant, SystemTime},
};

use baton_model::{outcome::Fault, time::Moment};
use baton_platform::{
    ca::{
        CaOptions, CaRotation, CertificateAuthority, CertificateOptions, EnrollmentInvitation, KeyAwaitingCertificate,
    },
    clock::{Clock as _, ManualClock, SystemClock},
    tls::{PemCredentials, TlsMaterial},
};
use baton_proto::v1::Trust;

use crate::coordinator::{CliFixture, CliTestEnv, MockCoordinator};

/// Creates a certificate signing request for the agent on `host`.
fn certificate_request(env: &CliTestEnv, host: &str) -> KeyAwaitingCertificate {
    let present = PemCredentials::read(&env.identity(&format!("baton://agent/{host}"), &[])).unwrap();
    KeyAwaitingCertificate::new(&present, &env.path().join(format!("next-{host}"))).unwrap()
}

/// Returns whether the mock coordinator has received a certificate for the pending signing request.
fn is_signed(coordinator: &MockCoordinator, pending: &KeyAwaitingCertificate) -> bool {
    let script = coordinator.state.lock().unwrap();
    script.answers.iter().any(|answer| answer.request == pending.request().request && !answer.certificate.is_empty())
}

/// Returns how many days the certificate issued for `pending` is valid, or `None` if the CA has not responded yet.
fn validity_days(env: &CliTestEnv, coordinator: &MockCoordinator, pending: &KeyAwaitingCertificate) -> Option<i64> {
    let script = coordinator.state.lock().unwrap();
    let answer = script.answers.iter().find(|answer| answer.request == pending.request().request)?;
    let directory = tempfile::tempdir_in(env.path()).unwrap();
    pending.accept_certificate(&answer.certificate, SystemTime::now()).unwrap().replace(directory.path()).unwrap();
    let (identity, validity) = TlsMaterial::read_certificate(directory.path()).unwrap();
    assert_eq!(identity, *pending.identity());
    Some((validity.ends_unix_s - validity.begins_unix_s) / 86_400)
}

#[test]
fn ca_signs_pending_requests_with_requested_validity() {
    let env = CliTestEnv::new();
    std::fs::rename(env.path().join("ca"), env.path().join("own")).unwrap();
    let [db1, db2] = ["db1", "db2"].map(|host| certificate_request(&env, host));
    let coordinator = env.coordinator(|state| state.requests = vec![db1.request().clone()]);
    let sign = ["ca", "sign", "--ca", "own", "--days", "9"];
    assert_eq!(env.run(&[&coordinator], &sign).expect(0).stdout, "signed baton://agent/db1\n");
    assert_eq!(validity_days(&env, &coordinator, &db1), Some(9));
    assert_eq!(env.run(&[&coordinator], &sign).expect(0).stderr, "No certificate requests are pending.\n");

    let mut serving = env.command(&[&coordinator], &["ca", "serve", "--ca", "own", "--days", "3"]).spawn().unwrap();
    coordinator.state.lock().unwrap().requests.push(db2.request().clone());
    let started = Instant::now();
    let signed = loop {
        let signed = validity_days(&env, &coordinator, &db2);
        if signed.is_some() || started.elapsed() > Duration::from_secs(60) {
            break signed;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    serving.kill().unwrap();
    serving.wait().unwrap();
    assert_eq!(signed, Some(3));
}

/// `ca serve` must exit on an invalid configuration, or the service would appear healthy while signing nothing.
#[test]
fn ca_serve_command_exits_on_invalid_configuration() {
    let cli = CliFixture::new();
    let wrong: [(&[&str], &str); 3] = [
        (&["--ca", "nowhere"], "BTN-0318 cannot read nowhere/ca.pem"),
        (&["--identity", "nowhere"], "BTN-0303 cannot read nowhere/"),
        (&["--days", "0"], "invalid value '0' for '--days <DAYS>'"),
    ];
    for (options, expected) in wrong {
        let output = cli.run(&[&["ca", "serve"][..], options].concat()).expect(2).stderr;
        assert!(output.contains(expected), "{output}");
    }
}

#[test]
fn ca_serve_command_reports_errors_as_json() {
    let env = CliTestEnv::new();
    let mut gone = env.coordinator(|_| {});
    gone.kill();
    let mut serving = env.command(&[&gone], &["ca", "serve", "-o", "json"]).spawn().unwrap();
    let mut output = String::new();
    BufReader::new(serving.stderr.take().unwrap()).read_line(&mut output).unwrap();
    serving.kill().unwrap();
    serving.wait().unwrap();
    let output: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(output["error"]["code"], "BTN-0803");
}

#[test]
fn ca_refuses_revoked_identity_even_if_one_coordinator_missed_revocation() {
    let env = CliTestEnv::new();
    let [stolen, good] = ["db1", "db2"].map(|host| certificate_request(&env, host));
    let requests = vec![stolen.request().clone(), good.request().clone()];
    let lagging_coordinator = env.coordinator(|state| state.requests = requests);
    let since = Moment(SystemClock::new().now_unix_ms() + 1_000);
    let current_coordinator = env.coordinator(|state| state.revoked = [("agent/db1".to_owned(), since)].into());
    let output = env.run(&[&lagging_coordinator, &current_coordinator], &["ca", "sign"]).expect(0).stdout;
    assert!(
        output.starts_with("refused: BTN-0335 the client certificate of baton://agent/db1 was revoked"),
        "{output}"
    );
    assert!(output.ends_with("signed baton://agent/db2\n"), "{output}");
}

#[test]
fn ca_sign_command_tolerates_rejection_by_one_of_two_coordinators() {
    let env = CliTestEnv::new();
    let pending = certificate_request(&env, "db1");
    let rejecting_coordinator = env.coordinator(|state| state.rejection = Some(Fault::new("BTN-0305", "not you.", "")));
    let healthy = env.coordinator(|state| state.requests = vec![pending.request().clone()]);
    let signed = env.run(&[&rejecting_coordinator, &healthy], &["ca", "sign"]).expect(0);
    assert_eq!(signed.stdout, "signed baton://agent/db1\n");
    assert!(env.run(&[&rejecting_coordinator], &["ca", "sign"]).expect(5).stderr.contains("BTN-0305"));
}

/// Builds one trust report per identity in `names`. Each report says that the identity trusts the CAs in `authorities`.
fn trust(names: &[&str], authorities: &[String]) -> Vec<Trust> {
    let one = |name: &&str| Trust { identity: format!("baton://{name}"), authorities: authorities.to_vec() };
    names.iter().map(one).collect()
}

#[test]
fn ca_rotation_waits_until_hosts_report_trusting_new_ca() {
    const COORDINATORS: [&str; 3] = ["coordinator/c1", "coordinator/c2", "coordinator/c3"];
    let env = CliTestEnv::new();
    let c2 = PemCredentials::read(&env.identity("baton://coordinator/c2", &["127.0.0.1"])).unwrap();
    let c2 = KeyAwaitingCertificate::new(&c2, &env.path().join("next-c2")).unwrap();
    let db1 = certificate_request(&env, "db1");
    let requests = vec![c2.request().clone(), db1.request().clone()];
    let coordinator = env.coordinator(|state| state.requests = requests);
    let replace = |more: &[&str]| env.run(&[&coordinator], &[&["ca", "replace", "ca", "new"][..], more].concat());
    let signed = |pending: &KeyAwaitingCertificate| is_signed(&coordinator, pending);

    let output = replace(&[]).expect(3).stdout;
    assert!(output.starts_with("no report: agent/db1, agent/db2, agent/db3, coordinator/c1, "), "{output}");
    assert!(!signed(&db1));
    let refused = replace(&["--finish", "--anyway"]).expect(5).stderr;
    assert!(refused.starts_with("BTN-0340 cannot finish the CA rotation: a majority of coordinators "), "{refused}");
    let (new, c1) = (env.path().join("new"), env.path().join("coordinator-c1"));
    let rotation = CaRotation::read(&new).unwrap().unwrap();
    assert!(!rotation.is_finished());
    assert_eq!(coordinator.state.lock().unwrap().succession, rotation.to_json());
    assert!(rotation.update_trust_bundle(&c1).unwrap());
    coordinator.tls.reload();
    let mut authorities = coordinator.tls.material().authorities().to_vec();

    // Once all coordinators trust both the old and the new CA, the new CA signs the agents' certificates.
    coordinator.state.lock().unwrap().trust = trust(&COORDINATORS, &authorities);
    replace(&[]).expect(3);
    assert_eq!([signed(&db1), signed(&c2)], [true, false]);

    authorities.reverse();
    let hosts = trust(&["agent/db1", "agent/db2"], &authorities);
    coordinator.state.lock().unwrap().trust.extend(hosts);
    let refused = replace(&["--finish"]).expect(5).stderr;
    assert!(refused.starts_with("BTN-0340 ") && refused.contains("disconnected: agent/db3."), "{refused}");
    replace(&["--finish", "--anyway"]).expect(3);
    assert!(signed(&c2));

    // Simulate the coordinators reporting that they have loaded their certificates from the new CA.
    coordinator.state.lock().unwrap().trust = trust(&COORDINATORS, &authorities);
    let ca = CertificateAuthority::open(&new).unwrap();
    let (identity, addresses) = ("baton://coordinator/c1".parse().unwrap(), ["127.0.0.1".to_owned()]);
    let issued = ca.issue(identity, &addresses, &CertificateOptions::default(), &SystemClock::new()).unwrap();
    issued.replace(&c1).unwrap();
    coordinator.tls.reload();
    replace(&["--finish", "--anyway"]).expect(0);
    assert!(coordinator.state.lock().unwrap().succession.contains("\"ends\""));
    let own = TlsMaterial::load(&env.path().join("operator-ana")).unwrap();
    assert_eq!(own.authorities(), &authorities[..1], "only the new CA is trusted");
}

/// A coordinator that joins with a token must get its certificate without waiting for the CA rotation. It may be
/// replacing a lost coordinator, and the rotation cannot continue until that coordinator is replaced.
#[test]
fn new_and_expiring_certificates_are_signed_immediately_during_ca_rotation() {
    let env = CliTestEnv::new();
    let coordinator = env.coordinator(|_| {});
    let run = |arguments: &[&str], code| env.run(&[&coordinator], arguments).expect(code).stdout;
    run(&["ca", "replace", "ca", "new"], 3);
    let invite = ["ca", "invite", "coordinator", "c4", "--address", "127.0.0.1", "--ca", "new", "-o", "json"];
    let output: serde_json::Value = serde_json::from_str(&run(&invite, 0)).unwrap();
    let invitation = EnrollmentInvitation::decode(output["line"].as_str().unwrap()).unwrap();
    let c4 = KeyAwaitingCertificate::new(&invitation.credentials, &env.path().join("next-c4")).unwrap();
    let old = PemCredentials::read(&env.expiring_identity("baton://agent/db2", 9)).unwrap();
    let db2 = KeyAwaitingCertificate::new(&old, &env.path().join("next-db2")).unwrap();
    let db1 = certificate_request(&env, "db1");
    coordinator.state.lock().unwrap().requests = [&db1, &db2, &c4].map(|pending| pending.request().clone()).to_vec();
    run(&["ca", "sign", "--ca", "new"], 0);
    assert_eq!([&db1, &db2, &c4].map(|pending| is_signed(&coordinator, pending)), [false, true, true]);
}

#[test]
fn ca_serve_command_renews_own_certificate_near_ca_expiry() {
    const DAY: Duration = Duration::from_secs(86_400);
    let env = CliTestEnv::new();
    let mut gone = env.coordinator(|_| {});
    gone.kill();
    let options = CaOptions { validity: DAY * 40, ..CaOptions::named("test".parse().unwrap()) };
    let ca = CertificateAuthority::create(&env.path().join("ends"), &options, &SystemClock::new()).unwrap();
    let issue_clock = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() - 30 * 86_400_000);
    let (robot, sixty) =
        ("baton://operator/robot?role=admin".parse().unwrap(), CertificateOptions { validity: DAY * 60 });
    let identity = env.path().join("robot");
    ca.issue(robot, &[], &sixty, &issue_clock).unwrap().replace(&identity).unwrap();
    let ends = || TlsMaterial::read_certificate(&identity).unwrap().1.ends_unix_s;
    let before = ends();
    let arguments = ["ca", "serve", "--ca", "ends", "--identity", "robot"];
    let mut serving = env.command(&[&gone], &arguments).spawn().unwrap();
    // No coordinator is reachable, so `ca serve` prints an error after its first signing attempt. Wait for that error.
    let mut output = String::new();
    BufReader::new(serving.stderr.take().unwrap()).read_line(&mut output).unwrap();
    serving.kill().unwrap();
    serving.wait().unwrap();
    assert!(ends() > before, "{output}");
}
