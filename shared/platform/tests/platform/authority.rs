//! Tests for the files and certificates that the CA creates.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_platform::ca::{CaError, CaOptions, CertificateAuthority, CertificateOptions, IssuedCertificate};
use baton_platform::clock::{ManualClock, SystemClock};
use baton_platform::identity::{self, CertificateIdentityError, Identity, IdentityName, OperatorRole};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::installation::TestPki;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o7777
}

fn name(text: &str) -> IdentityName {
    text.parse().unwrap()
}

fn der(issued: &IssuedCertificate) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(issued.certificate_pem().as_bytes()).unwrap()
}

fn usages(certificate: &X509Certificate<'_>) -> (bool, bool) {
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    (usage.server_auth, usage.client_auth)
}

#[test]
fn issued_certificates_have_correct_identity_and_key_usage() {
    let installation = TestPki::new();
    let (ca, options, clock) = (&installation.ca, CertificateOptions::default(), SystemClock::new());
    let addresses = ["c1.example.org".to_owned(), "10.1.2.3".to_owned(), "::1".to_owned()];
    let made = [
        (
            ca.issue_coordinator(&name("c1"), &addresses, &options, &clock).unwrap(),
            "baton://coordinator/c1",
            (true, true),
        ),
        (
            ca.issue_agent(&name("pomdb1.example.org"), &options, &clock).unwrap(),
            "baton://agent/pomdb1.example.org",
            (false, true),
        ),
        (
            ca.issue_operator(&name("ana"), OperatorRole::Approver, &options, &clock).unwrap(),
            "baton://operator/ana?role=approver",
            (false, true),
        ),
    ];
    for (issued, uri, usage) in &made {
        let der = der(issued);
        assert_eq!(identity::of_certificate(&der).unwrap(), *issued.identity());
        assert_eq!(issued.identity().to_string(), *uri);
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(usages(&certificate), *usage, "{uri}");
        assert!(!certificate.is_ca());
    }
    let der = der(&made[0].0);
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    let names: Vec<String> = certificate
        .subject_alternative_name()
        .unwrap()
        .unwrap()
        .value
        .general_names
        .iter()
        .map(|name| match name {
            GeneralName::DNSName(name) | GeneralName::URI(name) => (*name).to_owned(),
            GeneralName::IPAddress(bytes) => format!("{bytes:?}"),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        names,
        [
            "c1.example.org",
            "[10, 1, 2, 3]",
            "[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]",
            "baton://coordinator/c1"
        ]
    );
}

#[test]
fn ca_writes_private_keys_with_owner_only_permissions() {
    let installation = TestPki::new();
    let ca_directory = installation.path().join("ca");
    assert_eq!(mode(&ca_directory), 0o700);
    assert_eq!((mode(&ca_directory.join("ca-key.pem")), mode(&ca_directory.join("ca.pem"))), (0o600, 0o644));
    let before = std::fs::read(ca_directory.join("ca-key.pem")).unwrap();
    let options = CaOptions::named(name("again"));
    let error = CertificateAuthority::create(&ca_directory, &options, &SystemClock::new()).unwrap_err();
    assert!(matches!(&error, CaError::Exists(path) if path.ends_with("ca-key.pem")), "{error}");
    // The CA also cannot be created in a directory that has a CA certificate but no key.
    std::fs::remove_file(ca_directory.join("ca-key.pem")).unwrap();
    CertificateAuthority::create(&ca_directory, &options, &SystemClock::new()).unwrap_err();
    assert!(!ca_directory.join("ca-key.pem").exists());
    std::fs::write(ca_directory.join("ca-key.pem"), before).unwrap();

    let issued =
        installation.ca.issue_agent(&name("db1"), &CertificateOptions::default(), &SystemClock::new()).unwrap();
    let directory = installation.path().join("new/db1");
    issued.write(&directory).unwrap();
    assert_eq!(mode(&directory), 0o700);
    assert_eq!(["ca.pem", "cert.pem", "key.pem"].map(|file| mode(&directory.join(file))), [0o644, 0o644, 0o600]);
    assert!(matches!(issued.write(&directory).unwrap_err(), CaError::Exists(_)));
    assert!(!format!("{issued:?}").contains("PRIVATE"));
}

#[test]
fn ca_key_created_by_root_belongs_to_directory_owner() {
    const NOBODY: u32 = 65_534;
    let directory = tempfile::tempdir().unwrap();
    // Skip the test if it does not run as root, because only root can chown the directory.
    if chown(directory.path(), Some(NOBODY), Some(NOBODY)).is_err() {
        assert!(std::env::var_os("CI").is_none(), "changing the owner of a directory requires root");
        eprintln!("NOT TRIED: to give a directory away needs root");
        return;
    }
    let options = CaOptions::named(name("test"));
    CertificateAuthority::create(directory.path(), &options, &SystemClock::new()).unwrap();
    assert_eq!(directory.path().join("ca-key.pem").metadata().unwrap().uid(), NOBODY);
}

#[test]
fn reopened_ca_issues_verifiable_certificates() {
    let installation = TestPki::new();
    let again = CertificateAuthority::open(&installation.path().join("ca")).unwrap();
    assert_eq!(again.certificate_pem(), installation.ca.certificate_pem());
    let directory = installation.path().join("db1");
    again
        .issue_agent(&name("db1"), &CertificateOptions::default(), &SystemClock::new())
        .unwrap()
        .write(&directory)
        .unwrap();
    // `load` fails unless the certificate is signed by the CA.
    baton_platform::tls::TlsMaterial::load(&directory).unwrap();
}

#[test]
fn opening_ca_rejects_mismatched_key_or_leaf_certificate() {
    let (one, other) = (TestPki::new(), TestPki::new());
    let directory = one.path().join("ca");
    std::fs::copy(other.path().join("ca/ca-key.pem"), directory.join("ca-key.pem")).unwrap();
    let error = CertificateAuthority::open(&directory).unwrap_err().to_string();
    assert!(error.starts_with("BTN-0316") && error.contains("does not match the key in"), "{error}");
    let agent = other.identity_directory("baton://agent/db1", &[]);
    std::fs::copy(agent.join("cert.pem"), directory.join("ca.pem")).unwrap();
    let error = CertificateAuthority::open(&directory).unwrap_err().to_string();
    assert!(error.contains("not a CA certificate"), "{error}");
}

#[test]
fn certificate_start_time_is_backdated_for_clock_skew() {
    let directory = tempfile::tempdir().unwrap();
    let clock = ManualClock::at_unix_ms(1_800_000_000_000);
    let day = Duration::from_secs(86_400);
    let options = CaOptions { name: name("short"), validity: day * 30 };
    let ca = CertificateAuthority::create(directory.path(), &options, &clock).unwrap();
    assert_eq!(ca.not_after_unix_s(), 1_800_000_000 + 30 * 86_400);

    let issued = ca.issue_agent(&name("db1"), &CertificateOptions { validity: day * 7 }, &clock).unwrap();
    let der = der(&issued);
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    let validity = certificate.validity();
    assert_eq!(validity.not_before.timestamp(), 1_800_000_000 - 3_600);
    assert_eq!(validity.not_after.timestamp(), 1_800_000_000 + 7 * 86_400);
    assert!(certificate.issuer().to_string().contains("CN=short"), "{}", certificate.issuer());

    let error =
        ca.issue_agent(&name("db1"), &CertificateOptions { validity: day * 31 }, &clock).unwrap_err().to_string();
    assert!(error.contains("2027-02-15") && error.contains("2027-02-14"), "{error}");
    for impossible in [Duration::ZERO, Duration::MAX] {
        let error = ca.issue_agent(&name("db1"), &CertificateOptions { validity: impossible }, &clock).unwrap_err();
        assert!(matches!(error, CaError::Validity(_)), "{error}");
    }
}

#[test]
fn coordinator_certificate_rejects_invalid_or_missing_address() {
    let installation = TestPki::new();
    let issue = |addresses: &[&str]| {
        let addresses: Vec<String> = addresses.iter().map(|&text| text.to_owned()).collect();
        installation.ca.issue_coordinator(&name("c1"), &addresses, &CertificateOptions::default(), &SystemClock::new())
    };
    for bad in ["", "a b", "host:7400", "https://host", "-host", "*"] {
        assert!(matches!(issue(&[bad]).unwrap_err(), CaError::AlternativeName(text) if text == bad), "{bad:?}");
    }
    assert!(matches!(issue(&[]).unwrap_err(), CaError::NoAlternativeName));
}

#[test]
fn signed_certificate_ignores_names_requested_in_csr() {
    let installation = TestPki::new();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["c1.example.org".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("baton://operator/eve?role=admin".try_into().unwrap()));
    let request = params.serialize_request(&key).unwrap().pem().unwrap();

    let host = Identity::Agent { host: name("db1") };
    let sign = |request: &str| {
        let options = CertificateOptions::default();
        installation.ca.issue_for_request(request, host.clone(), &[], &options, &SystemClock::new())
    };
    let issued = sign(&request).unwrap();
    assert!(issued.key_pem().is_none());
    assert_eq!(identity::of_certificate(&der(&issued)).unwrap(), host);
    // Writing the signed certificate into the directory that holds its private key makes a complete identity directory.
    let directory = installation.path().join("joined");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("key.pem"), key.serialize_pem()).unwrap();
    issued.replace(&directory).unwrap();
    assert_eq!(*baton_platform::tls::TlsMaterial::load(&directory).unwrap().identity(), host);
    // Installing the certificate fails in a directory that holds a different private key.
    let other = installation.identity_directory("baton://agent/db2", &[]);
    let error = issued.replace(&other).unwrap_err();
    assert!(matches!(&error, CaError::KeyMismatch(path) if path.ends_with("key.pem")), "{error}");
    assert_eq!(baton_platform::tls::TlsMaterial::load(&other).unwrap().identity().to_string(), "baton://agent/db2");
    // Without its key, a certificate can still be read.
    let signed = installation.path().join("signed");
    issued.replace(&signed).unwrap();
    let (identity, validity) = baton_platform::tls::TlsMaterial::read_certificate(&signed).unwrap();
    assert_eq!(identity, host);
    assert_eq!(validity.ends_unix_s, baton_platform::tls::TlsMaterial::load(&directory).unwrap().not_after_unix_s());

    // A tampered request no longer has a valid signature.
    assert!(matches!(sign("nonsense").unwrap_err(), CaError::Request(_)));
    let mut other =
        rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap().serialize_request(&key).unwrap().der().to_vec();
    let last = other.len() - 1;
    other[last] ^= 1;
    let tampered = format!(
        "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
        STANDARD.encode(&other)
    );
    assert!(matches!(sign(&tampered).unwrap_err(), CaError::Request(_)));
}

#[test]
fn certificate_renewed_with_same_key_gets_new_serial() {
    let installation = TestPki::new();
    let key = rcgen::KeyPair::generate().unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let serial = || {
        let (host, options) = (Identity::Agent { host: name("db1") }, CertificateOptions::default());
        let issued = installation.ca.issue_for_request(&request, host, &[], &options, &SystemClock::new()).unwrap();
        let der = der(&issued);
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        certificate.raw_serial().to_vec()
    };
    let (first, second) = (serial(), serial());
    assert_ne!(first, second);
    // Both serial numbers must be positive and at most 20 bytes long, as RFC 5280 requires.
    assert!([first, second].iter().all(|serial| serial[0] < 0x80 && serial.len() <= 20));
}

fn with_uris(uris: &[&str]) -> Vec<u8> {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["db1".to_owned()]).unwrap();
    params.subject_alt_names.extend(uris.iter().map(|&uri| rcgen::SanType::URI(uri.try_into().unwrap())));
    params.self_signed(&key).unwrap().der().to_vec()
}

#[test]
fn certificate_needs_exactly_one_identity_uri() {
    let read = |uris: &[&str]| identity::of_certificate(&with_uris(uris));
    assert!(matches!(read(&[]).unwrap_err(), CertificateIdentityError::Missing { .. }));
    assert!(matches!(read(&["https://example.org"]).unwrap_err(), CertificateIdentityError::Missing { .. }));
    let two = ["baton://agent/db1", "baton://operator/eve?role=admin"];
    assert_eq!(read(&two).unwrap_err(), CertificateIdentityError::Several { found: two.map(str::to_owned).to_vec() });
    assert!(matches!(read(&["baton://agent/DB1"]).unwrap_err(), CertificateIdentityError::Unreadable(_)));
    // URIs with a scheme other than `baton://` are ignored.
    let mixed = read(&["https://example.org", "baton://agent/db1"]).unwrap();
    assert_eq!(mixed, Identity::Agent { host: name("db1") });
    assert!(matches!(identity::of_certificate(b"no DER").unwrap_err(), CertificateIdentityError::Malformed(_)));
}
