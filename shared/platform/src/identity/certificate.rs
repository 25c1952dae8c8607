//! Reads the identity in an X.509 certificate.
//!
//! Only the `baton://` URI counts, and there must be exactly one. The common name is ignored.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::SystemTime;

use baton_encoding::to_hex;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_DESCRIPTION;

use super::{Identity, IdentityParseError, ReplacementTime, RevocationId};

/// Why no identity can be read from a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateIdentityError {
    /// Not a certificate.
    #[error("this is not an X.509 certificate: {0}")]
    Malformed(String),
    /// No `baton://` URI among the alternative names.
    #[error("the certificate of `{subject}` has no baton:// name")]
    Missing {
        /// The certificate's subject, to help identify it.
        subject: String,
    },
    /// The certificate has several `baton://` URIs. It is rejected, so that a client cannot choose between identities.
    #[error("the certificate has {} baton:// names, and must have one: {}", .found.len(), .found.join(", "))]
    Several {
        /// All `baton://` URIs in the certificate.
        found: Vec<String>,
    },
    /// The `baton://` URI is malformed.
    #[error(transparent)]
    Unreadable(#[from] IdentityParseError),
}

/// A certificate's validity period in Unix seconds, inclusive at both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateValidity {
    /// The `notBefore` time.
    pub begins_unix_s: i64,
    /// The `notAfter` time.
    pub ends_unix_s: i64,
    /// The ID of an earlier revocation, if this certificate was issued to replace the revoked ones. That revocation
    /// does not apply to this certificate.
    pub after_revocation: Option<RevocationId>,
    /// Set if this certificate, or one that it was renewed from, is a replacement from a CA that did not know the
    /// revocations.
    pub replaced_at: Option<ReplacementTime>,
}

impl CertificateValidity {
    /// Whether the certificate is valid at this time.
    pub fn is_valid_at(&self, at: SystemTime) -> bool {
        (self.begins_unix_s..=self.ends_unix_s).contains(&unix_s(at))
    }

    /// The DNS names that exempt this certificate from a revocation. A renewal must copy them.
    pub fn revocation_names(&self) -> Vec<String> {
        let id = self.after_revocation.map(RevocationId::dns_name);
        id.into_iter().chain(self.replaced_at.map(ReplacementTime::dns_name)).collect()
    }

    fn of(certificate: &X509Certificate<'_>) -> Result<Self, CertificateIdentityError> {
        let validity = certificate.validity();
        let mut names = subject_alt_names(certificate)?.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        });
        let after_revocation = names.clone().find_map(RevocationId::from_dns_name);
        let replaced_at = names.find_map(ReplacementTime::from_dns_name);
        let (begins_unix_s, ends_unix_s) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Ok(Self { begins_unix_s, ends_unix_s, after_revocation, replaced_at })
    }
}

/// The certificate fields that the CA needs for a renewal.
pub(crate) struct CertificateDetails {
    pub identity: Identity,
    /// DNS names and IP addresses, as text.
    pub addresses: Vec<String>,
    /// The raw public key from the certificate's SubjectPublicKeyInfo, without the algorithm identifier.
    pub public_key: Vec<u8>,
    /// The serial number in hex, unique within a CA.
    pub serial: String,
}

/// Converts a time to seconds since the Unix epoch.
pub(crate) fn unix_s(at: SystemTime) -> i64 {
    at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}

/// Formats Unix seconds as an RFC 3339 timestamp.
pub(crate) fn format_unix_time(unix_s: i64) -> String {
    jiff::Timestamp::from_second(unix_s).map_or_else(|_| format!("{unix_s} s after 1970"), |at| at.to_string())
}

/// The identity in a certificate (DER).
pub fn of_certificate(der: &[u8]) -> Result<Identity, CertificateIdentityError> {
    read_certificate(der).map(|(identity, _)| identity)
}

/// Returns the identity and validity period of a DER certificate.
pub fn read_certificate(der: &[u8]) -> Result<(Identity, CertificateValidity), CertificateIdentityError> {
    let certificate = parse(der)?;
    Ok((extract_identity(&certificate)?, CertificateValidity::of(&certificate)?))
}

pub(crate) fn contents(der: &[u8]) -> Result<CertificateDetails, CertificateIdentityError> {
    let certificate = parse(der)?;
    let address = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(octets) => Some(Ipv4Addr::from(octets).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|octets| Ipv6Addr::from(octets).to_string()),
        },
        _ => None,
    };
    Ok(CertificateDetails {
        identity: extract_identity(&certificate)?,
        addresses: subject_alt_names(&certificate)?.iter().filter_map(address).collect(),
        public_key: certificate.public_key().subject_public_key.data.to_vec(),
        serial: to_hex(certificate.raw_serial()),
    })
}

/// The description in a certificate's subject, if there is one.
pub(crate) fn description(der: &[u8]) -> Option<String> {
    let certificate = parse(der).ok()?;
    let found = certificate.subject().iter_by_oid(&OID_X509_DESCRIPTION).next()?.as_str().ok()?.to_owned();
    Some(found)
}

/// The public key of any certificate, including a CA's, in the format of [`CertificateDetails::public_key`].
pub(crate) fn public_key(der: &[u8]) -> Result<Vec<u8>, CertificateIdentityError> {
    parse(der).map(|certificate| certificate.public_key().subject_public_key.data.to_vec())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateIdentityError> {
    let (rest, certificate) = x509_parser::parse_x509_certificate(der)
        .map_err(|error| CertificateIdentityError::Malformed(error.to_string()))?;
    if !rest.is_empty() {
        return Err(CertificateIdentityError::Malformed(format!("{} trailing bytes", rest.len())));
    }
    Ok(certificate)
}

fn subject_alt_names<'a, 'der>(
    certificate: &'a X509Certificate<'der>,
) -> Result<&'a [GeneralName<'der>], CertificateIdentityError> {
    let extension = certificate
        .subject_alternative_name()
        .map_err(|error| CertificateIdentityError::Malformed(error.to_string()))?;
    Ok(extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default())
}

fn extract_identity(certificate: &X509Certificate<'_>) -> Result<Identity, CertificateIdentityError> {
    let mut found: Vec<String> = subject_alt_names(certificate)?
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.to_ascii_lowercase().starts_with("baton:") => Some((*uri).to_owned()),
            _ => None,
        })
        .collect();
    match found.len() {
        0 => Err(CertificateIdentityError::Missing { subject: certificate.subject().to_string() }),
        1 => Ok(found.remove(0).parse()?),
        _ => Err(CertificateIdentityError::Several { found }),
    }
}
