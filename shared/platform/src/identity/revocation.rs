//! Certificate revocation.
//!
//! A revocation applies to a subject, such as `agent/db1`, and has a random ID. Afterwards, a certificate for that
//! subject is accepted only if it contains the ID. An earlier certificate cannot contain it, so no clock is needed to
//! tell old certificates from new ones.
//!
//! A CA that cannot reach the coordinators does not know the ID. When it replaces a certificate, it writes a
//! [`ReplacementTime`] instead, which must be later than the revocation. Renewals copy that time, so a certificate that
//! was renewed from a revoked one is revoked too.
//!
//! Revocations made by older Baton versions have a timestamp instead of an ID. They reject the certificates issued
//! before that time.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::{CertificateValidity, Identity, IdentityName};
use crate::ca::CLOCK_SKEW_MAX;
use crate::random::RandomSource;

/// The subject of a certificate, without a role: `agent/db1`, `coordinator/c1`, `operator/ana`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateSubject(String);

/// The error for a string that is not a valid certificate subject.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid certificate subject `{0}`: expected agent/HOST, coordinator/NAME or operator/NAME")]
pub struct SubjectParseError(String);

impl CertificateSubject {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Identity {
    /// The subject of this identity's certificates, such as `agent/db1`. For an invitation, it is the subject of the
    /// invited agent or coordinator.
    pub fn subject(&self) -> CertificateSubject {
        match self {
            Identity::Invited { invitee } => invitee.subject(),
            identity => CertificateSubject(format!("{}/{}", identity.kind(), identity.name())),
        }
    }
}

impl fmt::Display for CertificateSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for CertificateSubject {
    type Err = SubjectParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('/').filter(|(kind, _)| ["agent", "coordinator", "operator"].contains(kind));
        let is_valid = parts.is_some_and(|(_, name)| name.parse::<IdentityName>().is_ok());
        if is_valid { Ok(Self(text.to_owned())) } else { Err(SubjectParseError(text.to_owned())) }
    }
}

/// The suffix that turns a [`RevocationId`] into a DNS name for use in a certificate. On renewal, even older versions
/// of the CA copy DNS names to the new certificate, so an ID stored this way is not lost.
const REVOCATION_DOMAIN: &str = ".revocation.baton.invalid";

/// Identifies one revocation: eight hexadecimal digits. It is not a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationId(u32);

/// The error for a string that is not a valid [`RevocationId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a revocation ID: expected eight hexadecimal digits, such as 3fa85f64")]
pub struct RevocationIdError(String);

impl RevocationId {
    /// The ID of a new revocation.
    pub fn generate(random: &RandomSource) -> Self {
        Self(u32::from_be_bytes(random.bytes()))
    }

    /// Returns the DNS name that marks a certificate as issued after this revocation.
    pub fn dns_name(self) -> String {
        format!("{self}{REVOCATION_DOMAIN}")
    }

    pub(super) fn from_dns_name(name: &str) -> Option<Self> {
        name.strip_suffix(REVOCATION_DOMAIN)?.parse().ok()
    }
}

impl fmt::Display for RevocationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for RevocationId {
    type Err = RevocationIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_id = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u32::from_str_radix(text, 16).ok().filter(|_| is_id).map(Self).ok_or_else(|| RevocationIdError(text.to_owned()))
    }
}

/// When a CA that did not know the revocations replaced a certificate, in Unix milliseconds by the CA's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplacementTime(pub u64);

impl ReplacementTime {
    const PREFIX: &str = "replaced-";

    /// Returns the DNS name that records this time in a certificate.
    pub fn dns_name(self) -> String {
        format!("{}{}{REVOCATION_DOMAIN}", Self::PREFIX, self.0)
    }

    pub(super) fn from_dns_name(name: &str) -> Option<Self> {
        name.strip_prefix(Self::PREFIX)?.strip_suffix(REVOCATION_DOMAIN)?.parse().ok().map(Self)
    }
}

/// The latest revocation of each certificate subject.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationList {
    /// Revocation times in Unix milliseconds.
    times: BTreeMap<CertificateSubject, u64>,
    ids: BTreeMap<CertificateSubject, RevocationId>,
}

impl RevocationList {
    /// Creates a list from subjects, such as `agent/db1`, and their revocation times in Unix milliseconds. Malformed
    /// subjects are skipped.
    pub fn from_times_ms(times: impl IntoIterator<Item = (impl AsRef<str>, u64)>) -> Self {
        let times = times.into_iter().filter_map(|(subject, since)| Some((subject.as_ref().parse().ok()?, since)));
        Self { times: times.collect(), ids: BTreeMap::new() }
    }

    /// Adds revocations, each given as a subject and a revocation ID, such as `("agent/db1", "3fa85f64")`. Malformed
    /// pairs are skipped.
    pub fn with_ids(mut self, ids: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        for (subject, id) in ids {
            if let (Ok(subject), Ok(id)) = (subject.as_ref().parse(), id.as_ref().parse()) {
                self.ids.insert(subject, id);
            }
        }
        self
    }

    /// Whether nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.times.is_empty() && self.ids.is_empty()
    }

    /// Returns the ID of the identity's latest revocation, if any. Certificates that carry it are accepted.
    pub fn id_of(&self, identity: &Identity) -> Option<RevocationId> {
        self.ids.get(&identity.subject()).copied()
    }

    /// Whether this certificate is revoked.
    pub fn covers(&self, identity: &Identity, validity: CertificateValidity) -> bool {
        if self.is_empty() {
            return false;
        }
        let since = self.times.get(&identity.subject()).copied();
        if let Some(id) = self.id_of(identity) {
            let is_replacement = validity.replaced_at.zip(since).is_some_and(|(replaced, since)| replaced.0 > since);
            return validity.after_revocation != Some(id) && !is_replacement;
        }
        // Compute when the certificate was really issued. Its `notBefore` time is backdated by `CLOCK_SKEW_MAX`.
        let issued_at = validity.begins_unix_s.saturating_add(CLOCK_SKEW_MAX.as_secs() as i64);
        since.is_some_and(|since| to_milliseconds(issued_at) < since)
    }
}

fn to_milliseconds(unix_s: i64) -> u64 {
    u64::try_from(unix_s).unwrap_or_default().saturating_mul(1_000)
}

/// Collects revocation times in Unix seconds.
impl FromIterator<(CertificateSubject, i64)> for RevocationList {
    fn from_iter<T: IntoIterator<Item = (CertificateSubject, i64)>>(all: T) -> Self {
        let times = all.into_iter().map(|(subject, since)| (subject, to_milliseconds(since)));
        Self { times: times.collect(), ids: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_without_id_affects_only_previously_issued_certificates() {
        let [since, hour] = [1_800_000_000, 3_600];
        let revoked = RevocationList::from_iter([("operator/ana".parse().unwrap(), since)]);
        let covers = |identity: &str, issued_at: i64| {
            let validity = CertificateValidity {
                begins_unix_s: issued_at - hour,
                ends_unix_s: issued_at + 90 * 86_400,
                after_revocation: None,
                replaced_at: None,
            };
            revoked.covers(&identity.parse().unwrap(), validity)
        };
        assert!(
            covers("baton://operator/ana?role=admin", since - 1) && covers("baton://operator/ana?role=viewer", 5_000)
        );
        assert!(!covers("baton://operator/ana?role=admin", since));
        assert!(!covers("baton://agent/ana", since - 1), "a different kind with the same name");
        let invited = RevocationList::from_iter([("agent/db1".parse().unwrap(), since)]);
        let validity = CertificateValidity {
            begins_unix_s: since - hour - 1,
            ends_unix_s: since + 9,
            after_revocation: None,
            replaced_at: None,
        };
        assert!(invited.covers(&"baton://invited/agent/db1".parse().unwrap(), validity), "invitations are revoked too");
    }

    #[test]
    fn only_certificates_carrying_the_revocation_id_are_valid_after_revocation() {
        let since = 1_800_000_000;
        let revoked =
            RevocationList::from_iter([("agent/db1".parse().unwrap(), since)]).with_ids([("agent/db1", "0000002a")]);
        for issued_at in [since - 86_400, since, since + 86_400] {
            let covers = |id: Option<u32>| {
                let after_revocation = id.map(RevocationId);
                let validity = CertificateValidity {
                    begins_unix_s: issued_at,
                    ends_unix_s: issued_at + 60,
                    after_revocation,
                    replaced_at: None,
                };
                revoked.covers(&"baton://agent/db1".parse().unwrap(), validity)
            };
            assert_eq!([None, Some(41), Some(42), Some(43)].map(covers), [true, true, false, true]);
        }
    }

    #[test]
    fn replacement_time_counts_instead_of_the_time_of_a_renewal() {
        let since = 1_800_000_000_500;
        let revoked = RevocationList::from_times_ms([("agent/db1", since)]).with_ids([("agent/db1", "0000002a")]);
        let covers = |replaced_at: u64| {
            let replaced_at = ReplacementTime::from_dns_name(&ReplacementTime(replaced_at).dns_name());
            let renewed = 1_900_000_000;
            let validity = CertificateValidity {
                begins_unix_s: renewed,
                ends_unix_s: renewed,
                after_revocation: None,
                replaced_at,
            };
            revoked.covers(&"baton://agent/db1".parse().unwrap(), validity)
        };
        assert_eq!([since - 1, since, since + 1].map(covers), [true, true, false]);
    }

    #[test]
    fn certificate_subject_must_be_identity_kind_and_valid_name() {
        for good in ["agent/db1.example.org", "coordinator/c1", "operator/ana"] {
            assert_eq!(good.parse::<CertificateSubject>().unwrap().to_string(), good);
        }
        for bad in ["db1", "agent/", "agent/DB1", "invited/agent/db1", "baton://agent/db1", "operator/ana?role=admin"] {
            assert!(bad.parse::<CertificateSubject>().is_err(), "{bad}");
        }
    }
}
