//! Reads the identity in an X.509 certificate.
//!
//! Only the `baton://` URI counts, and there must be exactly one. The common name is ignored.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::SystemTime;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_DESCRIPTION;

use super::{Identity, ParseError, RevocationId};

/// Why a certificate names no identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Not a certificate.
    #[error("this is not an X.509 certificate: {0}")]
    Malformed(String),
    /// No `baton://` URI among the alternative names.
    #[error("the certificate of `{subject}` has no baton:// name")]
    Missing {
        /// The subject, to find the certificate again.
        subject: String,
    },
    /// More than one, so the caller could choose who it is.
    #[error("the certificate has {} baton:// names, and must have one: {}", .found.len(), .found.join(", "))]
    Several {
        /// All of them.
        found: Vec<String>,
    },
    /// One, but not of a known form.
    #[error(transparent)]
    Unreadable(#[from] ParseError),
}

/// From when to when a certificate is valid, in seconds since 1970. Both are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub begins_unix_s: i64,
    /// The last second.
    pub ends_unix_s: i64,
    /// The revocation of its owner after which it was issued.
    pub after_revocation: Option<RevocationId>,
}

impl Validity {
    /// Whether it is valid at this time.
    pub fn holds_at(&self, at: SystemTime) -> bool {
        (self.begins_unix_s..=self.ends_unix_s).contains(&unix_s(at))
    }

    fn of(certificate: &X509Certificate<'_>) -> Result<Self, IdentityError> {
        let validity = certificate.validity();
        let after_revocation = alternatives(certificate)?.iter().find_map(|name| match name {
            GeneralName::DNSName(name) => RevocationId::from_dns_name(name),
            _ => None,
        });
        let (begins_unix_s, ends_unix_s) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Ok(Self { begins_unix_s, ends_unix_s, after_revocation })
    }
}

/// What the authority reads in a certificate before it renews it.
pub(crate) struct Contents {
    pub identity: Identity,
    /// DNS names and IP addresses, as text.
    pub addresses: Vec<String>,
    /// As in SubjectPublicKeyInfo, without the algorithm.
    pub public_key: Vec<u8>,
    /// In hexadecimal digits; no two certificates of an authority have the same.
    pub serial: String,
}

/// Seconds since 1970.
pub(crate) fn unix_s(at: SystemTime) -> i64 {
    at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}

/// For people.
pub(crate) fn shown(unix_s: i64) -> String {
    jiff::Timestamp::from_second(unix_s).map_or_else(|_| format!("{unix_s} s after 1970"), |at| at.to_string())
}

/// The identity in a certificate (DER).
pub fn of_certificate(der: &[u8]) -> Result<Identity, IdentityError> {
    read_certificate(der).map(|(identity, _)| identity)
}

/// Who a certificate (DER) names, and from when to when it is valid.
pub fn read_certificate(der: &[u8]) -> Result<(Identity, Validity), IdentityError> {
    let certificate = parse(der)?;
    Ok((named(&certificate)?, Validity::of(&certificate)?))
}

pub(crate) fn contents(der: &[u8]) -> Result<Contents, IdentityError> {
    let certificate = parse(der)?;
    let address = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(octets) => Some(Ipv4Addr::from(octets).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|octets| Ipv6Addr::from(octets).to_string()),
        },
        _ => None,
    };
    Ok(Contents {
        identity: named(&certificate)?,
        addresses: alternatives(&certificate)?.iter().filter_map(address).collect(),
        public_key: certificate.public_key().subject_public_key.data.to_vec(),
        serial: certificate.raw_serial().iter().map(|byte| format!("{byte:02x}")).collect(),
    })
}

/// The description in a certificate's subject, if there is one.
pub(crate) fn description(der: &[u8]) -> Option<String> {
    let certificate = parse(der).ok()?;
    let found = certificate.subject().iter_by_oid(&OID_X509_DESCRIPTION).next()?.as_str().ok()?.to_owned();
    Some(found)
}

/// The key of any certificate, an authority's included, as in [`Contents::public_key`].
pub(crate) fn public_key(der: &[u8]) -> Result<Vec<u8>, IdentityError> {
    parse(der).map(|certificate| certificate.public_key().subject_public_key.data.to_vec())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IdentityError> {
    let (rest, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|error| IdentityError::Malformed(error.to_string()))?;
    if !rest.is_empty() {
        return Err(IdentityError::Malformed(format!("{} bytes follow it", rest.len())));
    }
    Ok(certificate)
}

fn alternatives<'a, 'der>(certificate: &'a X509Certificate<'der>) -> Result<&'a [GeneralName<'der>], IdentityError> {
    let extension =
        certificate.subject_alternative_name().map_err(|error| IdentityError::Malformed(error.to_string()))?;
    Ok(extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default())
}

fn named(certificate: &X509Certificate<'_>) -> Result<Identity, IdentityError> {
    let mut found: Vec<String> = alternatives(certificate)?
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.to_ascii_lowercase().starts_with("baton:") => Some((*uri).to_owned()),
            _ => None,
        })
        .collect();
    match found.len() {
        0 => Err(IdentityError::Missing { subject: certificate.subject().to_string() }),
        1 => Ok(found.remove(0).parse()?),
        _ => Err(IdentityError::Several { found }),
    }
}
