//! Creates and opens the CA, and issues certificates.

use std::fs::File;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
    SigningKey as _,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use zeroize::Zeroizing;

use super::{
    CA_CERTIFICATE_FILE, CA_KEY_FILE, CA_VALIDITY_DEFAULT, CERTIFICATE_VALIDITY_DEFAULT, CLOCK_SKEW_MAX, CaError,
    IssuedCertificate, issued,
};
use crate::clock::Clock;
use crate::identity::{Identity, IdentityName, OperatorRole, format_unix_time};
use crate::private_files;
use crate::random::RandomSource;

/// The OID of the subject's `description` attribute (RFC 4519, 2.5).
const DESCRIPTION_OID: [u64; 4] = [2, 5, 4, 13];
/// A marker file in a replaced CA's directory that holds the new CA's path.
pub(super) const REPLACED_FILE: &str = "replaced-by";

/// Options for creating a CA.
#[derive(Debug, Clone)]
pub struct CaOptions {
    /// Shown as the issuer in every certificate.
    pub name: IdentityName,
    /// The validity period of the CA certificate.
    pub validity: Duration,
}

impl CaOptions {
    /// Options for a CA with this name and the default validity.
    pub fn named(name: IdentityName) -> Self {
        Self { name, validity: CA_VALIDITY_DEFAULT }
    }
}

/// Options for issuing a certificate.
#[derive(Debug, Clone)]
pub struct CertificateOptions {
    /// The validity period of the certificate.
    pub validity: Duration,
}

impl Default for CertificateOptions {
    fn default() -> Self {
        Self { validity: CERTIFICATE_VALIDITY_DEFAULT }
    }
}

/// A CA certificate and its signing key.
#[derive(Debug)]
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    not_after_unix_s: i64,
}

impl CertificateAuthority {
    /// Creates a CA in `directory`, creating the directory if needed. Never overwrites files. If an interrupted call
    /// left a key without a certificate, that key is reused.
    pub fn create(directory: &Path, options: &CaOptions, clock: &dyn Clock) -> Result<Self, CaError> {
        let (key_path, certificate_path) = (directory.join(CA_KEY_FILE), directory.join(CA_CERTIFICATE_FILE));
        let has_key = key_path.symlink_metadata().is_ok();
        if certificate_path.symlink_metadata().is_ok() {
            return Err(CaError::Exists(if has_key { key_path } else { certificate_path }));
        }
        let (not_before, not_after) = validity_period(options.validity, clock)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(options.name.as_str(), "certificate authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_period(&mut params, (not_before, not_after));
        let fail = |verb| {
            let path = key_path.clone();
            move |source| CaError::File { verb, path, source }
        };
        let key = if has_key {
            KeyPair::from_pem(&Zeroizing::new(std::fs::read_to_string(&key_path).map_err(fail("read"))?))?
        } else {
            KeyPair::generate()?
        };
        let certificate_pem = params.self_signed(&key)?.pem();
        let key_pem = Zeroizing::new(key.serialize_pem());

        issued::create_directory(directory)?;
        // Write the key first: a CA certificate without its key would look complete but could not sign.
        if !has_key {
            issued::write_new(&key_path, key_pem.as_bytes(), 0o600)?;
        }
        // Give the key to the directory's owner, because `baton ca serve` runs as that user and must read the key.
        let given = File::open(&key_path).and_then(|key| private_files::leave_to_owner_of(directory, &key));
        given.map_err(fail("set the owner of"))?;
        issued::write_new(&certificate_path, certificate_pem.as_bytes(), 0o644)?;
        Self::open(directory)
    }

    /// Opens the CA stored in `directory`.
    pub fn open(directory: &Path) -> Result<Self, CaError> {
        let (key_path, certificate_path) = (directory.join(CA_KEY_FILE), directory.join(CA_CERTIFICATE_FILE));
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|source| CaError::File { verb: "read", path: path.into(), source })
        };
        if let Ok(by) = std::fs::read_to_string(directory.join(REPLACED_FILE)) {
            return Err(CaError::Replaced { authority: directory.into(), by: by.trim_end().into() });
        }
        let certificate_pem = read(&certificate_path)?;
        let key_pem = Zeroizing::new(read(&key_path)?);
        let unusable = |path: &Path, reason: String| CaError::Unusable { path: path.into(), reason };

        let key =
            KeyPair::from_pem(&key_pem).map_err(|error| unusable(&key_path, format!("no private key: {error}")))?;
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|error| unusable(&certificate_path, format!("no certificate: {error}")))?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der)
            .map_err(|error| unusable(&certificate_path, format!("no certificate: {error}")))?;
        if !parsed.is_ca() {
            return Err(unusable(&certificate_path, "it is not a CA certificate".into()));
        }
        if parsed.public_key().raw != key.subject_public_key_info() {
            return Err(unusable(&certificate_path, format!("it does not match the key in {}", key_path.display())));
        }
        let not_after_unix_s = parsed.validity().not_after.timestamp();
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(Self { issuer, certificate_pem, not_after_unix_s })
    }

    /// The trusted CA certificates (PEM). This CA's certificate comes first. During a CA rotation, the old CA's
    /// certificate follows it.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA's expiry time, in Unix seconds.
    pub fn not_after_unix_s(&self) -> i64 {
        self.not_after_unix_s
    }

    /// Returns certificate options with the given validity, shortened if needed so that the certificate does not
    /// outlive the CA.
    pub fn options_within(&self, validity: Duration, clock: &dyn Clock) -> CertificateOptions {
        let left = self.not_after_unix_s - i64::try_from(clock.now_unix_ms() / 1_000).unwrap_or(i64::MAX);
        // Subtract a second, because the clock may tick before the certificate is created.
        CertificateOptions { validity: validity.min(Duration::from_secs(u64::try_from(left - 1).unwrap_or(0))) }
    }

    /// Issues a coordinator certificate for `addresses`, which are DNS names or IP addresses.
    pub fn issue_coordinator(
        &self,
        name: &IdentityName,
        addresses: &[String],
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        self.issue(Identity::Coordinator { name: name.clone() }, addresses, options, clock)
    }

    /// Issues the certificate of a host's agent.
    pub fn issue_agent(
        &self,
        host: &IdentityName,
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        self.issue(Identity::Agent { host: host.clone() }, &[], options, clock)
    }

    /// Issues an operator's certificate, with a role.
    pub fn issue_operator(
        &self,
        name: &IdentityName,
        role: OperatorRole,
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        self.issue(Identity::Operator { name: name.clone(), role }, &[], options, clock)
    }

    /// Generates a key and issues a certificate for any identity.
    pub fn issue(
        &self,
        identity: Identity,
        addresses: &[String],
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        let key = KeyPair::generate()?;
        let certificate_pem = self.sign(&identity, addresses, options, clock, &key)?;
        Ok(IssuedCertificate::new(identity, self.certificate_pem.clone(), certificate_pem, Some(key.serialize_pem())))
    }

    /// Issues a certificate for a certificate signing request, so that the private key never leaves its host. Only the
    /// request's public key is used. Any names in the request are ignored.
    pub fn issue_for_request(
        &self,
        request_pem: &str,
        identity: Identity,
        addresses: &[String],
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        let request = CertificateSigningRequestParams::from_pem(request_pem)
            .map_err(|error| CaError::Request(error.to_string()))?;
        let certificate_pem = self.sign(&identity, addresses, options, clock, &request.public_key)?;
        Ok(IssuedCertificate::new(identity, self.certificate_pem.clone(), certificate_pem, None))
    }

    /// Issues the single-use certificate that is embedded in an invitation token. The certificate holds a signed copy
    /// of the coordinator addresses. With it, the invited host can detect that the token's address list was truncated
    /// or altered.
    pub(super) fn issue_invitation(
        &self,
        invitee: &Identity,
        addresses: &[String],
        coordinators: &str,
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<IssuedCertificate, CaError> {
        let invited = Identity::Invited { invitee: Box::new(invitee.clone()) };
        let mut params = self.params(&invited, addresses, options, clock)?;
        params.distinguished_name.push(DnType::CustomDnType(DESCRIPTION_OID.to_vec()), coordinators);
        let key = KeyPair::generate()?;
        let certificate_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(IssuedCertificate::new(invited, self.certificate_pem.clone(), certificate_pem, Some(key.serialize_pem())))
    }

    /// Signs a message with the CA key. The message must start with a prefix that names its purpose (domain
    /// separation), so that the signature is not valid for any other purpose.
    pub(super) fn sign_message(&self, message: &[u8]) -> Result<Vec<u8>, CaError> {
        Ok(self.issuer.key().sign(message)?)
    }

    pub(super) fn sign(
        &self,
        identity: &Identity,
        addresses: &[String],
        options: &CertificateOptions,
        clock: &dyn Clock,
        key: &impl PublicKeyData,
    ) -> Result<String, CaError> {
        Ok(self.params(identity, addresses, options, clock)?.signed_by(key, &self.issuer)?.pem())
    }

    fn params(
        &self,
        identity: &Identity,
        addresses: &[String],
        options: &CertificateOptions,
        clock: &dyn Clock,
    ) -> Result<CertificateParams, CaError> {
        let (not_before, not_after) = validity_period(options.validity, clock)?;
        if not_after > self.not_after_unix_s {
            return Err(CaError::OutlivesAuthority {
                wanted: format_unix_time(not_after),
                authority: format_unix_time(self.not_after_unix_s),
            });
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(identity.name().as_str(), identity.kind());
        params.serial_number = Some(serial());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_period(&mut params, (not_before, not_after));
        params.extended_key_usages = match identity {
            Identity::Coordinator { .. } if addresses.is_empty() => return Err(CaError::NoAlternativeName),
            // A coordinator's certificate also needs client authentication usage, because coordinators connect to each
            // other.
            Identity::Coordinator { .. } => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            // Agent, operator and invitation certificates allow only client authentication, so that they cannot be used
            // to impersonate a coordinator.
            Identity::Agent { .. } | Identity::Operator { .. } | Identity::Invited { .. } => {
                vec![ExtendedKeyUsagePurpose::ClientAuth]
            }
        };
        params.subject_alt_names =
            addresses.iter().map(|text| parse_subject_alt_name(text)).collect::<Result<_, _>>()?;
        params
            .subject_alt_names
            .push(SanType::URI(Ia5String::try_from(identity.to_string()).expect("names and roles are plain ASCII")));
        Ok(params)
    }
}

fn subject(common_name: &str, unit: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, "Baton");
    subject.push(DnType::OrganizationalUnitName, unit);
    subject.push(DnType::CommonName, common_name);
    subject
}

fn parse_subject_alt_name(text: &str) -> Result<SanType, CaError> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let refuse = || CaError::AlternativeName(text.to_owned());
    // Use rustls's rules for DNS names, because rustls will verify the certificate.
    rustls_pki_types::DnsName::try_from(text).map_err(|_| refuse())?;
    Ok(SanType::DnsName(Ia5String::try_from(text).map_err(|_| refuse())?))
}

/// Returns the `not_before` and `not_after` times in Unix seconds.
fn validity_period(validity: Duration, clock: &dyn Clock) -> Result<(i64, i64), CaError> {
    const SHORTEST: Duration = Duration::from_secs(60);
    const LONGEST: Duration = Duration::from_secs(100 * 366 * 86_400);
    if validity < SHORTEST || validity > LONGEST {
        return Err(CaError::Validity(validity));
    }
    let now = (clock.now_unix_ms() / 1_000) as i64;
    Ok(((now - CLOCK_SKEW_MAX.as_secs() as i64).max(0), now + validity.as_secs() as i64))
}

/// Sets the certificate's validity period. Each time is built by adding seconds to 1970-01-01, so that this crate need
/// not depend on the date library that rcgen uses.
fn set_period(params: &mut CertificateParams, (not_before, not_after): (i64, i64)) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(not_before.unsigned_abs());
    params.not_after = epoch + Duration::from_secs(not_after.unsigned_abs());
}

/// Generates a random certificate serial number. By default rcgen derives the serial from the key, so two certificates
/// for the same key would share it.
fn serial() -> SerialNumber {
    SerialNumber::from_slice(&RandomSource::from_system().bytes::<16>())
}
